//! The table of service ports and their endpoints: what every mode renders, and nothing of any mode.
//!
//! Which endpoints take traffic is `skiff_proto::endpoints`' to say; for the policy `Local` it is asked again about this
//! node's own.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use skiff_kit::cidr::Cidr;
use skiff_proto::ObjectKey;
use skiff_proto::endpoints::{Location, Nearness, Readiness, nearest, taking_traffic};

use crate::model::tracker::Changes;
use crate::model::{Endpoint, Front, Locality, Policy, PortInfo, Protocol, ServiceInfo, SliceInfo};

/// All Services with their EndpointSlices, as of the last changes applied.
pub struct Table {
    /// Of this node.
    location: Location,
    services: BTreeMap<Arc<ObjectKey>, Known>,
    slices: BTreeMap<ObjectKey, Arc<SliceInfo>>,
    /// Services that are not as they were when this was last taken.
    changed: BTreeSet<ObjectKey>,
    /// Services that could not be rendered when it was last tried.
    left_out: BTreeSet<ObjectKey>,
    /// Packets to these ranges are dropped unless a Service or the node has their address.
    pub service_cidrs: Vec<Cidr>,
}

/// A Service with its slices; either may come first.
#[derive(Default)]
struct Known {
    info: Option<Arc<ServiceInfo>>,
    slices: Vec<Arc<SliceInfo>>,
}

/// What load balancers ask this node.
pub type HealthChecks = BTreeMap<u16, (ObjectKey, usize)>;

/// One port of one Service, with the endpoints that take its traffic, in order and without doubles.
#[derive(Clone, Debug)]
pub struct ServicePort<'a> {
    pub key: &'a ObjectKey,
    pub service: &'a ServiceInfo,
    pub port: &'a PortInfo,
    /// For the policy Cluster.
    pub cluster: Vec<Endpoint>,
    /// For the policy Local.
    pub local: Vec<Endpoint>,
}

/// Who uses a front.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// Clients in the cluster, by the cluster IP.
    Cluster,
    /// Clients outside; `restricted` to the Service's source ranges.
    External { restricted: bool },
}

impl ServicePort<'_> {
    /// Where it is asked for: cluster IPs, outer addresses, the node port.
    pub fn fronts(&self) -> Vec<(Front, Reach)> {
        let front = |address, port| Front { address, protocol: self.port.protocol, port };
        let internal = self.service.cluster_ips.iter();
        let internal =
            internal.map(|address| (front(Some(*address), self.port.port), Reach::Cluster));
        let external = self.external_addresses().map(|(address, restricted)| {
            (front(Some(address), self.port.port), Reach::External { restricted })
        });
        let on_nodes = (front(None, self.port.node_port), Reach::External { restricted: false });
        let on_nodes = Some(on_nodes).filter(|(front, _)| front.port != 0);
        internal.chain(external).chain(on_nodes).collect()
    }

    /// `shop/web:http`, as messages and comments name it.
    pub fn id(&self) -> String {
        if self.port.name.is_empty() {
            self.key.to_string()
        } else {
            format!("{}:{}", self.key, self.port.name)
        }
    }

    pub fn endpoints(&self, policy: Policy) -> &[Endpoint] {
        match policy {
            Policy::Cluster => &self.cluster,
            Policy::Local => &self.local,
        }
    }

    /// Addresses that clients outside the cluster use, with whether sources are restricted.
    pub fn external_addresses(&self) -> impl Iterator<Item = (IpAddr, bool)> + '_ {
        let restricted = !self.service.source_ranges.is_empty();
        let external = self.service.external_ips.iter().map(|address| (*address, false));
        external
            .chain(self.service.load_balancer_ips.iter().map(move |address| (*address, restricted)))
    }
}

impl Table {
    pub fn new(node_name: &str) -> Table {
        Table {
            location: Location { node: node_name.to_owned(), ..Location::default() },
            services: BTreeMap::new(),
            slices: BTreeMap::new(),
            changed: BTreeSet::new(),
            left_out: BTreeSet::new(),
            service_cidrs: Vec::new(),
        }
    }

    /// Applies changes, and says what connection tracking may have to forget because of them.
    pub fn apply(&mut self, changes: Changes) -> Retired {
        let mut retired = Retired::default();
        for (key, info) in changes.services {
            retired.merge(self.apply_service(key, info));
        }
        for (key, info) in changes.slices {
            retired.merge(self.apply_slice(key, info));
        }
        retired
    }

    pub fn apply_service(&mut self, key: ObjectKey, info: Option<Arc<ServiceInfo>>) -> Retired {
        let mut retired = Retired::default();
        self.changed.insert(key.clone());
        retired.udp_changed |= info.as_deref().is_some_and(has_udp);
        let mut old = None;
        self.edit(key, |known| old = std::mem::replace(&mut known.info, info));
        if let Some(old) = old {
            retired.add(&old);
        }
        retired
    }

    pub fn apply_slice(&mut self, key: ObjectKey, info: Option<Arc<SliceInfo>>) -> Retired {
        let serves = info.as_deref().is_some_and(serves_udp);
        let old = self.replace_slice(key, info);
        let served = old.is_some_and(|old| serves_udp(&old));
        Retired { udp_changed: serves || served, ..Retired::default() }
    }

    fn replace_slice(
        &mut self,
        key: ObjectKey,
        new: Option<Arc<SliceInfo>>,
    ) -> Option<Arc<SliceInfo>> {
        let old = self.slices.remove(&key);
        if let Some(old) = &old
            && let Some(service) = owner(&key, old)
        {
            self.changed.insert(service.clone());
            self.edit(service, |known| known.slices.retain(|slice| !Arc::ptr_eq(slice, old)));
        }
        if let Some(new) = new {
            if let Some(service) = owner(&key, &new) {
                self.changed.insert(service.clone());
                self.edit(service, |known| known.slices.push(new.clone()));
            }
            self.slices.insert(key, new);
        }
        old
    }

    /// A Service of which nothing is left is forgotten.
    fn edit(&mut self, service: ObjectKey, edit: impl FnOnce(&mut Known)) {
        let known = self.services.remove_entry(&service);
        let (name, mut known) = known.unwrap_or_else(|| (Arc::new(service), Known::default()));
        edit(&mut known);
        if known.info.is_some() || !known.slices.is_empty() {
            self.services.insert(name, known);
        }
    }

    fn slices_of(&self, service: &ObjectKey) -> impl Iterator<Item = &SliceInfo> {
        let known = self.services.get(service).into_iter();
        known.flat_map(|known| &known.slices).map(|slice| &**slice)
    }

    /// What hints mean here depends on the node's zone, which a label says.
    pub fn move_to(&mut self, location: Location) {
        if location.zone == self.location.zone {
            return;
        }
        self.location.zone = location.zone;
        let hinted = |slice: &SliceInfo| slice.endpoints.iter().any(|e| e.hints.is_some());
        let slices = self.slices.iter().filter(|(_, slice)| hinted(slice));
        let services = slices.filter_map(|(key, slice)| owner(key, slice));
        self.changed.extend(services);
    }

    /// The Services whose ports or endpoints changed since this was last asked; some may be gone.
    pub fn take_changed(&mut self) -> BTreeSet<ObjectKey> {
        std::mem::take(&mut self.changed)
    }

    /// Every Service, sorted by name, whether it can be rendered or not.
    pub fn services(&self) -> impl Iterator<Item = &ObjectKey> {
        self.infos().map(|(key, _)| key)
    }

    fn infos(&self) -> impl Iterator<Item = (&ObjectKey, &ServiceInfo)> {
        self.services.iter().filter_map(|(key, known)| Some((&**key, known.info.as_deref()?)))
    }

    /// The name of a Service, for whoever keeps it too: there are thousands.
    pub fn name(&self, service: &ObjectKey) -> Arc<ObjectKey> {
        let known = self.services.get_key_value(service);
        known.map_or_else(|| Arc::new(service.clone()), |(name, _)| name.clone())
    }

    /// Those that `ports` passes over from now on.
    pub fn leave_out(&mut self, services: BTreeSet<ObjectKey>) {
        self.left_out = services;
    }

    /// Every port of every Service that has an address, sorted by name.
    pub fn ports(&self) -> impl Iterator<Item = ServicePort<'_>> {
        let services = self.services().filter(|key| !self.left_out.contains(key));
        services.flat_map(|key| self.ports_of(key))
    }

    pub fn ports_of<'a>(&'a self, service: &ObjectKey) -> impl Iterator<Item = ServicePort<'a>> {
        let known = self.services.get_key_value(service);
        let known = known.and_then(|(key, known)| Some((&**key, known.info.as_deref()?)));
        known.into_iter().flat_map(move |(key, service)| {
            service.ports.iter().map(move |port| self.service_port(key, service, port))
        })
    }

    fn service_port<'a>(
        &'a self,
        key: &'a ObjectKey,
        service: &'a ServiceInfo,
        port: &'a PortInfo,
    ) -> ServicePort<'a> {
        let mut candidates: BTreeMap<SocketAddr, Candidate> = BTreeMap::new();
        for slice in self.slices_of(key) {
            let ports = slice.ports.iter();
            let numbers = ports.filter(|p| p.name == port.name && p.protocol == port.protocol);
            for number in numbers.map(|found| found.port) {
                for endpoint in &slice.endpoints {
                    let candidate =
                        candidates.entry(SocketAddr::new(endpoint.address, number)).or_default();
                    candidate.readiness.merge(endpoint.readiness);
                    candidate.near.merge(Nearness::of(endpoint.hints.as_deref(), &self.location));
                    candidate.local |= endpoint.locality == Locality::Here;
                }
            }
        }
        let read = |(target, candidate): (SocketAddr, Candidate)| {
            (Endpoint { target, local: candidate.local }, candidate.readiness, candidate.near)
        };
        let all: Vec<(Endpoint, Readiness, Nearness)> = candidates.into_iter().map(read).collect();
        let local = all.iter().filter(|(endpoint, ..)| endpoint.local);
        let local: Vec<(Endpoint, Readiness)> =
            local.map(|(endpoint, readiness, _)| (*endpoint, *readiness)).collect();
        let (cluster, local) = (nearest(&all), taking_traffic(&local));
        ServicePort { key, service, port, cluster, local }
    }

    /// By their ports: whose each is, and how many endpoints of it on this node are ready.
    pub fn health_checks(&self) -> HealthChecks {
        let ready = |key: &ObjectKey| {
            let endpoints = self.slices_of(key).flat_map(|slice| &slice.endpoints);
            let here = endpoints
                .filter(|endpoint| endpoint.readiness.ready && endpoint.locality == Locality::Here);
            here.map(|endpoint| endpoint.address).collect::<BTreeSet<IpAddr>>().len()
        };
        let asked = self.infos().filter(|(_, service)| service.health_check_port != 0);
        asked.map(|(key, of)| (of.health_check_port, (key.clone(), ready(key)))).collect()
    }

    /// Addresses of a Service's endpoints that may be on this node: those that are, and those nobody says where
    /// they are.
    pub fn hairpin_addresses(&self, service: &ObjectKey) -> impl Iterator<Item = IpAddr> {
        let info = self.services.get(service).and_then(|known| known.info.as_ref());
        let has_ports = info.is_some_and(|service| !service.ports.is_empty());
        let slices = self.slices_of(service).filter(move |_| has_ports);
        let endpoints = slices.flat_map(|slice| &slice.endpoints);
        let here = endpoints.filter(|endpoint| {
            (endpoint.readiness.ready || endpoint.readiness.draining)
                && endpoint.locality != Locality::Elsewhere
        });
        here.map(|endpoint| endpoint.address)
    }
}

/// Where UDP services were before a change; flows to there may be stale.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Retired {
    /// A UDP port or its endpoints changed: some may have been lost, or the first gained.
    pub udp_changed: bool,
    pub addresses: BTreeSet<SocketAddr>,
    pub node_ports: BTreeSet<u16>,
}

impl Retired {
    fn add(&mut self, old: &ServiceInfo) {
        let addresses =
            || old.cluster_ips.iter().chain(&old.external_ips).chain(&old.load_balancer_ips);
        for port in old.ports.iter().filter(|port| port.protocol == Protocol::Udp) {
            self.udp_changed = true;
            self.addresses.extend(addresses().map(|address| SocketAddr::new(*address, port.port)));
            self.node_ports.extend(Some(port.node_port).filter(|number| *number != 0));
        }
    }

    /// Takes over what an earlier change left to do.
    pub fn merge(&mut self, other: Retired) {
        self.udp_changed |= other.udp_changed;
        self.addresses.extend(other.addresses);
        self.node_ports.extend(other.node_ports);
    }
}

/// A slice is of a Service in its own namespace.
fn owner(key: &ObjectKey, slice: &SliceInfo) -> Option<ObjectKey> {
    let named = !slice.service.is_empty();
    named.then(|| ObjectKey::new(&*key.namespace, &*slice.service))
}

#[derive(Clone, Copy, Default)]
struct Candidate {
    readiness: Readiness,
    near: Nearness,
    local: bool,
}

fn has_udp(service: &ServiceInfo) -> bool {
    service.ports.iter().any(|port| port.protocol == Protocol::Udp)
}

fn serves_udp(slice: &SliceInfo) -> bool {
    slice.ports.iter().any(|port| port.protocol == Protocol::Udp)
}
