//! The Service and the EndpointSlices of each Gateway. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_proto::model::gateway::{GATEWAY_NAME_LABEL, Gateway, TARGET_PORTS, service_name};
use skiff_proto::model::{
    Endpoint, EndpointConditions, EndpointPort, EndpointSlice, Node, SERVICE_NAME_LABEL, Service,
    ServicePort, ends_ingress_tls,
};
use skiff_proto::resource::{ENDPOINT_SLICES, SERVICES};
use skiff_proto::{IntOrString, Object, ObjectKey, ObjectMeta, Resource};

use crate::backends::slice::{Content, MANAGED_BY_LABEL};
use crate::caches::store::revision_of;
use crate::config::Config;
use crate::ownership::controller_reference;

const MANAGER: &str = "gateway-controller.skiff.dev";
const REQUESTED_ADDRESSES: &str = "metallb.io/loadBalancerIPs";
/// These annotations list the keys that come from the Gateway, so that other keys are preserved.
const MANAGED_LABELS: &str = "skiff.dev/managed-labels";
const MANAGED_ANNOTATIONS: &str = "skiff.dev/managed-annotations";
const MAX_LABEL_CHARS: usize = 63;
const MAX_SLICE_ENDPOINTS: usize = 1000;

pub struct Observed<'a> {
    /// Their listeners include those of the ListenerSets that they allow.
    pub gateways: Vec<Entry<Gateway>>,
    /// The names of skiff's GatewayClasses.
    pub classes: BTreeSet<String>,
    pub services: Vec<Entry<Service>>,
    pub port_history: &'a PortHistory,
    pub nodes: Vec<Entry<Node>>,
    /// The slices of a Service, sorted by name.
    pub slices: &'a dyn Fn(&ObjectKey) -> Vec<Entry<EndpointSlice>>,
}

#[derive(Debug)]
pub enum Action {
    Create(Resource, Value),
    Update(Resource, Arc<Object>, Value),
    Delete(Resource, Arc<Object>),
    /// An Event's reason and message.
    Warn(&'static str, String),
}

/// Each action comes with its Gateway.
pub fn plan(mut observed: Observed<'_>, config: &Config) -> Vec<(Arc<Object>, Action)> {
    observed.gateways.sort_by_cached_key(|gateway| gateway.object.key());
    observed.nodes.sort_by_cached_key(|node| node.object.key());
    let mut allocator = Allocator::new(&observed, config);
    let services: BTreeMap<_, _> = (observed.services.iter())
        .map(|service| ((service.object.namespace(), service.object.name()), service))
        .collect();
    let mut all = Vec::new();
    for gateway in observed.gateways.iter().filter(|gateway| !gateway.object.is_terminating()) {
        let name = service_name(gateway.object.name());
        let service = services.get(&(gateway.object.namespace(), name.as_str())).copied();
        let actions = plan_one(gateway, service, &observed, &mut allocator, config);
        all.extend(actions.into_iter().map(|action| (gateway.object.clone(), action)));
    }
    all
}

fn plan_one(
    gateway: &Entry<Gateway>,
    service: Option<&Entry<Service>>,
    observed: &Observed<'_>,
    allocator: &mut Allocator,
    config: &Config,
) -> Vec<Action> {
    let owner = service.and_then(|service| service.value.metadata.controller());
    let is_owned = owner.is_some_and(|owner| owner.uid == gateway.object.uid());
    if service.is_some_and(|service| service.object.is_terminating()) {
        return Vec::new();
    }
    if !observed.classes.contains(&gateway.value.spec.gateway_class_name) {
        let owned = service.filter(|_| is_owned).into_iter();
        return owned.map(|service| Action::Delete(SERVICES, service.object.clone())).collect();
    }
    if let Some(service) = service.filter(|_| !is_owned) {
        // The garbage collector removes the Service of a deleted Gateway of the same name.
        if owner.is_some_and(|owner| owner.kind == "Gateway" && owner.name == gateway.object.name())
        {
            return Vec::new();
        }
        let message = format!(
            "The Gateway is not served, because the Service {} exists and does not belong to it: delete the Service or rename the Gateway",
            service.object.name()
        );
        return vec![Action::Warn("ServiceConflict", message)];
    }

    let mut actions = Vec::new();
    let has_pool = !config.load_balancer_pool.is_empty();
    let mut ports = Vec::new();
    for (port, protocol) in listener_ports(&gateway.value) {
        let target = match port {
            _ if has_pool => allocator.allocate(service, port, protocol, observed.port_history),
            80 if protocol == "TCP" => Some(config.ingress_http_port),
            443 if protocol == "TCP" => Some(config.ingress_https_port),
            port => Some(port),
        };
        let Some(target) = target else {
            let message = format!(
                "Port {port}/{protocol} is not served, because Gateways use all of the node ports {} to {}",
                TARGET_PORTS.start(),
                TARGET_PORTS.end()
            );
            actions.push(Action::Warn("NoFreePort", message));
            continue;
        };
        ports.push(ServicePort {
            name: format!("{}-{port}", protocol.to_lowercase()),
            protocol: protocol.into(),
            port,
            target_port: Some(IntOrString::Int(target.into())),
            ..ServicePort::default()
        });
    }
    if ports.is_empty() {
        return actions;
    }

    let requested = if has_pool { requested_addresses(&gateway.value) } else { Vec::new() };
    // The pool assigns nothing if any address is outside it, even one that would not be used.
    let mut families = BTreeSet::new();
    let (addresses, ignored): (Vec<&str>, Vec<&str>) =
        requested.into_iter().partition(|address| families.insert(address.contains(':')));
    if !ignored.is_empty() {
        let message = "Only the first address of each IP family in spec.addresses is used";
        actions.push(Action::Warn("AddressesIgnored", message.into()));
    }

    let current = service.and_then(|service| service.object.parse::<Value>().ok());
    let mut wanted = current.clone().unwrap_or_else(|| new_service(&gateway.object));
    let metadata = service.map(|service| service.value.metadata.clone()).unwrap_or_default();
    set_metadata(&mut wanted, metadata, &gateway.value, &addresses);
    set_spec(&mut wanted["spec"], &ports, has_pool);
    let Some(service) = service else {
        actions.push(Action::Create(SERVICES, wanted));
        return actions;
    };
    if current.as_ref() != Some(&wanted) {
        actions.push(Action::Update(SERVICES, service.object.clone(), wanted));
    }
    actions.extend(plan_slices(&gateway.value, service, &ports, observed));
    actions
}

fn listener_ports(gateway: &Gateway) -> BTreeSet<(u16, &'static str)> {
    let transport = |protocol: &str| if protocol == "UDP" { "UDP" } else { "TCP" };
    let listeners = gateway.spec.listeners.iter();
    listeners.map(|listener| (listener.port, transport(&listener.protocol))).collect()
}

fn requested_addresses(gateway: &Gateway) -> Vec<&str> {
    let addresses = gateway.spec.addresses.iter();
    let addresses = addresses.filter(|address| matches!(&*address.type_, "" | "IPAddress"));
    addresses.map(|address| &*address.value).filter(|value| !value.is_empty()).collect()
}

fn new_service(gateway: &Object) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {
            "name": service_name(gateway.name()),
            "namespace": gateway.namespace(),
            "ownerReferences": [controller_reference(gateway)],
        },
        "spec": {"ipFamilyPolicy": "PreferDualStack"},
    })
}

fn set_metadata(service: &mut Value, current: ObjectMeta, gateway: &Gateway, addresses: &[&str]) {
    let mut own_labels = gateway.spec.infrastructure.labels.clone();
    let name: String = gateway.metadata.name.chars().take(MAX_LABEL_CHARS).collect();
    own_labels.insert(GATEWAY_NAME_LABEL.into(), name.trim_end_matches(['-', '.']).into());
    let mut own_annotations = gateway.spec.infrastructure.annotations.clone();
    if !addresses.is_empty() {
        own_annotations.insert(REQUESTED_ADDRESSES.into(), addresses.join(","));
    }

    let ObjectMeta { mut labels, mut annotations, .. } = current;
    let [old_labels, old_annotations] = [MANAGED_LABELS, MANAGED_ANNOTATIONS]
        .map(|record| annotations.remove(record).unwrap_or_default());
    labels.retain(|key, _| !old_labels.split(',').any(|old| old == key));
    annotations.retain(|key, _| !old_annotations.split(',').any(|old| old == key));
    labels.extend(own_labels.clone());
    annotations.extend(own_annotations.clone());
    for (record, own) in [(MANAGED_LABELS, own_labels), (MANAGED_ANNOTATIONS, own_annotations)] {
        if !own.is_empty() {
            annotations.insert(record.into(), own.into_keys().collect::<Vec<_>>().join(","));
        }
    }
    service["metadata"]["labels"] = json!(labels);
    service["metadata"]["annotations"] = json!(annotations);
}

/// The API server clears the fields of a load balancer when the type changes to `ClusterIP`.
fn set_spec(spec: &mut Value, ports: &[ServicePort], has_pool: bool) {
    spec["ports"] = json!(ports);
    spec["type"] = json!(if has_pool { "LoadBalancer" } else { "ClusterIP" });
    if has_pool {
        spec["externalTrafficPolicy"] = json!("Local");
        spec["allocateLoadBalancerNodePorts"] = json!(false);
    }
    if let Some(spec) = spec.as_object_mut() {
        spec.remove("selector");
    }
}

fn target_port(port: &ServicePort) -> Option<u16> {
    match port.target_port {
        Some(IntOrString::Int(number)) => number.try_into().ok(),
        _ => None,
    }
}

/// When a Service last had each target port.
///
/// A node's rules lead to a port for a moment after its Service is deleted, and for as long as an
/// orphaned Service exists. The port is reused last, so that this traffic reaches no other Gateway.
#[derive(Default)]
pub struct PortHistory {
    observations: u64,
    last_seen: BTreeMap<u16, u64>,
}

impl PortHistory {
    pub fn observe(&mut self, services: &[Entry<Service>]) {
        self.observations += 1;
        let ports = services.iter().flat_map(|service| &service.value.spec.ports);
        let ports = ports.filter_map(target_port).filter(|port| TARGET_PORTS.contains(port));
        self.last_seen.extend(ports.map(|port| (port, self.observations)));
    }
}

/// Assigns the ports in `TARGET_PORTS`. The Services are the only record of them.
struct Allocator {
    /// For each port in use, the UID of the Service that may keep it, if any.
    holders: BTreeMap<u16, Option<String>>,
}

impl Allocator {
    fn new(observed: &Observed<'_>, config: &Config) -> Self {
        let services = &observed.services;
        let ports = services.iter().flat_map(|service| &service.value.spec.ports);
        let listening = config.listening.iter().map(|(_, address)| address.port());
        let reserved = ports.map(|port| port.node_port).chain(listening);
        let mut holders: BTreeMap<_, _> = reserved.map(|port| (port, None)).collect();
        // Any user can write an owner reference, so only the Services that this plan controls count.
        let gateways = observed
            .gateways
            .iter()
            .filter(|gateway| observed.classes.contains(&gateway.value.spec.gateway_class_name));
        let own: BTreeMap<_, _> = gateways
            .map(|Entry { object, .. }| {
                (object.uid(), ObjectKey::new(object.namespace(), service_name(object.name())))
            })
            .collect();
        let is_of_gateway = |service: &&Entry<Service>| {
            let owner = service.value.metadata.controller();
            owner.and_then(|owner| own.get(&*owner.uid)) == Some(&service.object.key())
        };
        let mut services: Vec<_> = services.iter().filter(is_of_gateway).collect();
        // If a Service was edited to have another one's port, it is the one that loses it.
        services.sort_by_key(|service| revision_of(&service.object));
        for service in services {
            for port in service.value.spec.ports.iter().filter_map(target_port) {
                holders.entry(port).or_insert_with(|| Some(service.object.uid().to_owned()));
            }
        }
        Self { holders }
    }

    fn allocate(
        &mut self,
        service: Option<&Entry<Service>>,
        port: u16,
        protocol: &str,
        history: &PortHistory,
    ) -> Option<u16> {
        let kept = service.and_then(|service| {
            let mut ports = service.value.spec.ports.iter();
            let target = target_port(ports.find(|p| p.port == port && p.protocol == protocol)?)?;
            let is_holder = self.holders.get(&target)?.as_deref() == Some(service.object.uid());
            (is_holder && TARGET_PORTS.contains(&target)).then_some(target)
        });
        let free = TARGET_PORTS.filter(|port| !self.holders.contains_key(port));
        let target = kept.or_else(|| free.min_by_key(|port| history.last_seen.get(port)))?;
        self.holders.insert(target, None);
        Some(target)
    }
}

/// The node's endpoint in an IP family. `None` if it has no such address or runs no ingress.
pub fn endpoint(node: &Node, family: &str) -> Option<Endpoint> {
    node.ingress_ports().next()?;
    let internal = node.status.addresses.iter().filter(|address| address.type_ == "InternalIP");
    let mut addresses = internal.filter_map(|address| address.address.parse::<IpAddr>().ok());
    // An EndpointSlice cannot have a loopback address.
    let address = addresses.find(|ip| ip.is_ipv4() == (family == "IPv4") && !ip.is_loopback())?;
    let ready = Some(node.has_ready_ingress());
    Some(Endpoint {
        addresses: vec![address.to_string()],
        conditions: EndpointConditions { ready, serving: ready, terminating: Some(false) },
        node_name: Some(node.metadata.name.clone()),
        ..Endpoint::default()
    })
}

fn plan_slices(
    gateway: &Gateway,
    service: &Entry<Service>,
    ports: &[ServicePort],
    observed: &Observed<'_>,
) -> Vec<Action> {
    let labels = [(SERVICE_NAME_LABEL, service.object.name()), (MANAGED_BY_LABEL, MANAGER)];
    let labels = BTreeMap::from(labels.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let slice_port = |port: &ServicePort| EndpointPort {
        name: port.name.clone(),
        protocol: port.protocol.clone(),
        port: target_port(port).unwrap_or_default(),
        app_protocol: None,
    };
    let ports: Vec<EndpointPort> = ports.iter().map(slice_port).collect();
    let mut slices = (observed.slices)(&service.object.key());
    slices.retain(|slice| {
        let owner = slice.value.metadata.controller();
        owner.is_some_and(|owner| owner.uid == service.object.uid())
            && slice.object.labels().get(MANAGED_BY_LABEL).is_some_and(|by| by == MANAGER)
    });

    let mut actions = Vec::new();
    let mut tls = gateway.spec.listeners.iter().filter_map(|listener| listener.tls.as_ref());
    let needs_secrets = tls.any(|tls| !tls.certificate_refs.is_empty());
    let families = &service.value.spec.ip_families;
    for family in ["IPv4", "IPv6"] {
        let is_served = families.iter().any(|served| served == family)
            || (families.is_empty() && family == "IPv4");
        let nodes = observed
            .nodes
            .iter()
            .filter(|node| is_served && (!needs_secrets || ends_ingress_tls(&node.object)));
        let endpoints: Vec<_> = nodes.filter_map(|node| endpoint(&node.value, family)).collect();
        let mut existing = slices.iter().filter(|slice| slice.value.address_type == family);
        for endpoints in endpoints.chunks(MAX_SLICE_ENDPOINTS) {
            let content = Content {
                labels: labels.clone(),
                address_type: family,
                ports: ports.clone(),
                endpoints: endpoints.to_vec(),
            };
            match existing.next() {
                None => actions.push(Action::Create(ENDPOINT_SLICES, content.new_slice(service))),
                Some(slice) if slice.value.ports == ports && slice.value.endpoints == endpoints => {
                }
                Some(slice) => {
                    let mut value = slice.object.parse().unwrap_or_default();
                    content.write(&mut value);
                    actions.push(Action::Update(ENDPOINT_SLICES, slice.object.clone(), value));
                }
            }
        }
        actions.extend(existing.map(|slice| Action::Delete(ENDPOINT_SLICES, slice.object.clone())));
    }
    actions
}
