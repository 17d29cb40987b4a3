//! Which slices to create, change and delete for one Service, with as few writes as can
//! be: a slice whose endpoints stay is not touched. Pure.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;

use skiff_client::cache::Entry;
use skiff_proto::model::{
    Endpoint, EndpointConditions, EndpointHints, EndpointPort, EndpointSlice, HintedName, Node,
    SERVICE_NAME_LABEL, Service,
};

use crate::backends::members;
use crate::backends::slice::{self, Content, MANAGED_BY_LABEL, same_ports};
use crate::caches::pod::{Pod, controller_of};

pub const MANAGER: &str = "endpointslice-controller.k8s.io";
/// Upstream's `--max-endpoints-per-slice`.
pub const SLICE_ENDPOINTS: usize = 100;
const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

pub struct Observed<'a> {
    pub service: &'a Entry<Service>,
    /// Those that the Service selects.
    pub pods: Vec<Pod>,
    /// All that carry the Service's name.
    pub slices: Vec<Entry<EndpointSlice>>,
    pub node: &'a dyn Fn(&str) -> Option<Entry<Node>>,
}

pub type Action = slice::Action<Content>;

/// Endpoints that share ports, by the pod's uid; in the pods' order.
type Group = (Vec<EndpointPort>, Vec<Endpoint>);

pub fn plan(observed: Observed<'_>) -> Vec<Action> {
    let Observed { service, pods, slices, node } = observed;
    let ours = |slice: &Entry<EndpointSlice>| {
        slice.object.labels().get(MANAGED_BY_LABEL).is_some_and(|by| by == MANAGER)
            && !slice.object.is_terminating()
    };
    let is_owned = |slice: &Entry<EndpointSlice>| {
        controller_of(&slice.object).is_some_and(|owner| owner.uid == service.object.uid())
    };
    // The others are left from an earlier Service of this name, and would not be deleted with this one.
    let (slices, left_over): (Vec<_>, Vec<_>) = slices.into_iter().filter(ours).partition(is_owned);
    let families = families(&service.value);
    let labels = labels(service);
    let mut actions: Vec<Action> = slices
        .iter()
        .filter(|slice| !families.contains(&&*slice.value.address_type))
        .map(|slice| Action::Delete(slice.object.key()))
        .collect();
    for family in families {
        let existing: Vec<&Entry<EndpointSlice>> =
            slices.iter().filter(|slice| slice.value.address_type == family).collect();
        let groups = groups(service, &pods, family, node);
        actions.extend(reconcile(existing, groups, family, &labels));
    }
    // Last, so that the Service always has endpoints. A deletion that orphans them keeps them.
    if !service.object.is_terminating() {
        actions.extend(left_over.iter().map(|slice| Action::Delete(slice.object.key())));
    }
    actions
}

fn families(service: &Service) -> Vec<&'static str> {
    let mut families: Vec<&'static str> = service
        .spec
        .ip_families
        .iter()
        .filter_map(|family| match family.as_str() {
            "IPv4" => Some("IPv4"),
            "IPv6" => Some("IPv6"),
            _ => None,
        })
        .collect();
    if families.is_empty() {
        families.push("IPv4");
    }
    families
}

fn labels(service: &Entry<Service>) -> BTreeMap<String, String> {
    let mut labels = service.object.labels().clone();
    labels.retain(|key, _| ![SERVICE_NAME_LABEL, MANAGED_BY_LABEL].contains(&key.as_str()));
    labels.insert(SERVICE_NAME_LABEL.into(), service.object.name().into());
    labels.insert(MANAGED_BY_LABEL.into(), MANAGER.into());
    if members::is_headless(&service.value) {
        labels.insert(members::HEADLESS_LABEL.into(), String::new());
    } else {
        labels.remove(members::HEADLESS_LABEL);
    }
    labels
}

fn groups(
    service: &Entry<Service>,
    pods: &[Pod],
    family: &str,
    node: &dyn Fn(&str) -> Option<Entry<Node>>,
) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for pod in pods.iter().filter(|pod| members::is_member(pod)) {
        let Some(endpoint) = endpoint(service, pod, family, node) else { continue };
        let ports = members::ports(&service.value, pod);
        match groups.iter_mut().find(|(known, _)| *known == ports) {
            Some((_, endpoints)) => endpoints.push(endpoint),
            None => groups.push((ports, vec![endpoint])),
        }
    }
    groups
}

fn endpoint(
    service: &Entry<Service>,
    pod: &Pod,
    family: &str,
    node: &dyn Fn(&str) -> Option<Entry<Node>>,
) -> Option<Endpoint> {
    let of_family = |text: &&String| match text.parse::<IpAddr>() {
        Ok(ip) => ip.is_ipv4() == (family == "IPv4"),
        Err(_) => false,
    };
    let address = pod.value.ips.iter().find(of_family)?;
    let serving = pod.value.ready;
    let terminating = pod.object.is_terminating();
    let ready = service.value.spec.publish_not_ready_addresses || (serving && !terminating);
    let node_name = Some(pod.value.node_name.clone()).filter(|name| !name.is_empty());
    let zone = node_name.as_deref().and_then(node);
    let zone = zone.and_then(|node| node.object.labels().get(ZONE_LABEL).cloned());
    let distribution = &service.value.spec.traffic_distribution;
    Some(Endpoint {
        addresses: vec![address.clone()],
        conditions: EndpointConditions {
            ready: Some(ready),
            serving: Some(serving),
            terminating: Some(terminating),
        },
        hostname: members::hostname(service, pod),
        target_ref: members::reference(pod),
        hints: hints(distribution, zone.as_ref(), node_name.as_ref()).filter(|_| ready),
        node_name,
        zone,
    })
}

/// Whose clients go to an endpoint first: those of its zone, or of its node.
fn hints(
    distribution: &str,
    zone: Option<&String>,
    node: Option<&String>,
) -> Option<EndpointHints> {
    let only = |name: Option<&String>| {
        name.map(|name| HintedName { name: name.clone() }).into_iter().collect()
    };
    let for_nodes = match distribution {
        "PreferSameNode" => only(node),
        "PreferClose" | "PreferSameZone" => Vec::new(),
        _ => return None,
    };
    let hints = EndpointHints { for_zones: only(zone), for_nodes };
    (hints != EndpointHints::default()).then_some(hints)
}

fn uid(endpoint: &Endpoint) -> &str {
    endpoint.target_ref.as_ref().map_or("", |r| &r.uid)
}

/// A slice being worked on.
struct Draft<'a> {
    slice: &'a Entry<EndpointSlice>,
    endpoints: Vec<Endpoint>,
    changed: bool,
}

fn reconcile(
    existing: Vec<&Entry<EndpointSlice>>,
    mut groups: Vec<Group>,
    family: &'static str,
    labels: &BTreeMap<String, String>,
) -> Vec<Action> {
    if groups.is_empty() {
        // A slice without endpoints tells proxies that there is nothing, rather than
        // nothing known yet.
        groups.push((Vec::new(), Vec::new()));
    }
    let content = |ports: &[EndpointPort], endpoints: Vec<Endpoint>| {
        let (labels, ports) = (labels.clone(), ports.to_vec());
        Box::new(Content { labels, address_type: family, ports, endpoints })
    };
    let (mut actions, mut missing, mut surplus) = (Vec::new(), Vec::new(), Vec::new());
    let mut unused = existing;
    for (ports, endpoints) in groups {
        let same = |slice: &&Entry<EndpointSlice>| same_ports(&slice.value.ports, &ports);
        let (mine, others): (Vec<_>, Vec<_>) = unused.into_iter().partition(same);
        unused = others;
        let placeholder = endpoints.is_empty();
        let (drafts, rest) = place(mine, endpoints);
        let mut kept = 0;
        for draft in drafts {
            if draft.endpoints.is_empty() && !(placeholder && kept == 0) {
                surplus.push(draft.slice);
                continue;
            }
            kept += 1;
            if draft.changed || draft.slice.object.labels() != labels {
                let content = content(&ports, draft.endpoints);
                actions.push(Action::Update(draft.slice.object.key(), content));
            }
        }
        for chunk in rest.chunks(SLICE_ENDPOINTS) {
            missing.push(content(&ports, chunk.to_vec()));
        }
        if placeholder && kept == 0 {
            missing.push(content(&ports, Vec::new()));
        }
    }
    surplus.extend(unused);
    // One that would go takes the place of one that would come: one write instead of two.
    let mut surplus = surplus.into_iter().map(|slice| slice.object.key());
    actions.extend(missing.into_iter().map(|content| match surplus.next() {
        Some(slice) => Action::Update(slice, content),
        None => Action::Create(content),
    }));
    actions.extend(surplus.map(Action::Delete));
    actions
}

/// Keeps endpoints in their slices, and puts new ones where a write is due anyway, then
/// where there is room; the rest needs slices of its own.
fn place<'a>(
    slices: Vec<&'a Entry<EndpointSlice>>,
    endpoints: Vec<Endpoint>,
) -> (Vec<Draft<'a>>, Vec<Endpoint>) {
    let order: Vec<String> = endpoints.iter().map(|e| uid(e).to_owned()).collect();
    let mut wanted: HashMap<String, Endpoint> =
        endpoints.into_iter().map(|e| (uid(&e).to_owned(), e)).collect();
    let mut drafts: Vec<Draft<'a>> = slices
        .into_iter()
        .map(|slice| {
            let old = &slice.value.endpoints;
            let kept: Vec<Endpoint> = old.iter().filter_map(|e| wanted.remove(uid(e))).collect();
            let changed = kept != *old;
            Draft { slice, endpoints: kept, changed }
        })
        .collect();
    let mut rest = order.iter().filter_map(|uid| wanted.remove(uid)).peekable();
    // The fullest first, so that slices fill up.
    drafts.sort_by_key(|draft| (!draft.changed, std::cmp::Reverse(draft.endpoints.len())));
    for draft in &mut drafts {
        while draft.endpoints.len() < SLICE_ENDPOINTS && rest.peek().is_some() {
            draft.endpoints.extend(rest.next());
            draft.changed = true;
        }
    }
    (drafts, rest.collect())
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
