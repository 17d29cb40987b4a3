//! Where the relay listens, and to whom it sends who asks there. Pure.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::{IpAddr, SocketAddr};

use skiff_proto::ObjectKey;
use skiff_proto::fnv;

use crate::backend::LeftOut;
use crate::model::range::Range;
use crate::model::settings::Settings;
use crate::model::table::{Reach, ServicePort, Table};
use crate::model::{Policy, Protocol};

/// Where connections to one address and port go.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// For who asks from a pod or from the node.
    pub inside: Vec<SocketAddr>,
    pub outside: Vec<SocketAddr>,
    /// Where pods are.
    pods: Option<Range>,
    /// Who may ask; none: everybody.
    allowed: Option<Vec<Range>>,
    keeps_clients: bool,
}

/// Everything to listen on.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    pub routes: BTreeMap<(Protocol, SocketAddr), Route>,
    /// Addresses of services, which the node has to have to hear them.
    pub addresses: BTreeSet<IpAddr>,
    /// The Services' ports at `addresses`, including those without endpoints.
    pub ports: BTreeSet<(Protocol, SocketAddr)>,
    pub left_out: LeftOut,
}

impl Plan {
    /// Plans one family. `node` are the node's own addresses, without those of services.
    pub fn add(&mut self, table: &Table, settings: &Settings, node: &BTreeSet<IpAddr>) {
        for key in table.services() {
            for port in table.ports_of(key) {
                match settings.reserved.admit(port.service, port.port) {
                    None => self.port(&port, settings, node),
                    Some(admitted) => {
                        self.refuse(key, admitted.refused);
                        let (service, allowed) = (&admitted.service, &admitted.port);
                        let port = ServicePort { service, port: allowed, ..port.clone() };
                        self.port(&port, settings, node);
                    }
                }
            }
        }
    }

    fn refuse(&mut self, key: &ObjectKey, refused: Vec<String>) {
        self.left_out.refused.extend(refused.into_iter().map(|words| (key.clone(), words)));
    }

    fn port(&mut self, port: &ServicePort, settings: &Settings, node: &BTreeSet<IpAddr>) {
        if port.port.protocol == Protocol::Sctp {
            let words = format!("port {}: userspace mode relays TCP and UDP only", port.port.port);
            return self.refuse(port.key, vec![words]);
        }
        let all = targets(port, Policy::Cluster, settings);
        for (front, reach) in port.fronts() {
            let (policy, restricted) = match reach {
                Reach::Cluster => (port.service.internal, false),
                Reach::External { restricted } => (port.service.external, restricted),
            };
            let outside = targets(port, policy, settings);
            let ranges = port.service.source_ranges.iter();
            let route = Route {
                inside: if reach == Reach::Cluster { outside.clone() } else { all.clone() },
                outside,
                pods: Range::of_prefix(&settings.cluster_cidr),
                allowed: restricted
                    .then(|| ranges.filter_map(|text| Range::of_prefix(text)).collect()),
                keeps_clients: port.service.affinity_seconds.is_some(),
            };
            let is_served = |address: &&IpAddr| {
                settings.serves_node_ports(**address) && !is_link_local(**address)
            };
            let own = || node.iter().filter(is_served);
            let addresses: Vec<IpAddr> = match front.address {
                Some(address) => vec![address],
                None => own().copied().collect(),
            };
            for address in addresses.into_iter().filter(|address| settings.family.holds(*address)) {
                let at = (port.port.protocol, SocketAddr::new(address, front.port));
                if front.address.is_some() && !node.contains(&address) {
                    self.addresses.insert(address);
                    self.ports.insert(at);
                }
                // Where nobody listens, the kernel refuses.
                if !all.is_empty() {
                    self.routes.entry(at).or_insert_with(|| route.clone());
                }
            }
        }
    }
}

/// Such an address is one only together with its link, and each pod brings the node one more of them.
fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

fn targets(port: &ServicePort, policy: Policy, settings: &Settings) -> Vec<SocketAddr> {
    let targets = port.endpoints(policy).iter().map(|endpoint| endpoint.target);
    targets.filter(|target| settings.family.holds(target.ip())).collect()
}

impl Route {
    /// Where a client goes, in the order to try; `lot` is any number.
    pub fn candidates(&self, client: IpAddr, is_node: bool, lot: u64) -> Vec<SocketAddr> {
        let client = client.to_canonical();
        let is_in = |range: &Range| range.has(client);
        if self.allowed.as_ref().is_some_and(|allowed| !allowed.iter().any(is_in)) {
            return Vec::new();
        }
        let inside = is_node || self.pods.as_ref().is_some_and(is_in);
        let mut targets = if inside { self.inside.clone() } else { self.outside.clone() };
        if self.keeps_clients {
            // The highest of the numbers that a client has with each endpoint: it stays the same whoever else comes or
            // goes.
            let rank = |target: &SocketAddr| fnv::hash64(format!("{client} {target}"));
            targets.sort_by_key(|target| std::cmp::Reverse(rank(target)));
        } else if !targets.is_empty() {
            let first = (lot % targets.len() as u64) as usize;
            targets.rotate_left(first);
        }
        targets
    }

    /// Whether a flow that leads there may go on.
    pub fn leads_to(&self, target: SocketAddr) -> bool {
        self.inside.contains(&target) || self.outside.contains(&target)
    }
}

/// What to stop and what to begin, of what is listened on.
pub fn differences<'a, K: Ord + Clone + std::hash::Hash + 'a>(
    there: impl Iterator<Item = &'a K>,
    wanted: impl Iterator<Item = &'a K>,
) -> (Vec<K>, Vec<K>) {
    let (there, wanted): (HashSet<&K>, HashSet<&K>) = (there.collect(), wanted.collect());
    let gone = there.difference(&wanted).map(|key| (*key).clone()).collect();
    let new = wanted.difference(&there).map(|key| (*key).clone()).collect();
    (gone, new)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;

    use super::*;
    use crate::model::reserved::Reserved;
    use crate::model::settings::Family;
    use crate::model::tracker::Changes;
    use crate::model::{ServiceInfo, SliceInfo};

    /// `fe80::1` is on several links: who listens there has to say on which.
    #[test]
    fn node_ports_are_not_at_addresses_of_one_link() {
        let service = json!({"spec": {"type": "NodePort", "clusterIP": "fd43::10",
            "ports": [{"port": 80, "nodePort": 30080}]}});
        let slice = json!({
            "metadata": {"name": "web-x", "labels": {"kubernetes.io/service-name": "web"}},
            "addressType": "IPv6", "ports": [{"port": 8080}], "endpoints": [{"addresses": ["fd42::5"]}],
        });
        let service = ServiceInfo::read(&serde_json::from_value(service).expect("a Service"));
        let slice = SliceInfo::read(&serde_json::from_value(slice).expect("a slice"), "n1");
        let mut table = Table::new("n1");
        table.apply(Changes {
            services: vec![(ObjectKey::new("", "web"), Some(Arc::new(service)))],
            slices: vec![(ObjectKey::new("", "web-x"), Some(Arc::new(slice)))],
            ..Changes::default()
        });
        let settings = Settings {
            family: Family::Ipv6,
            cluster_cidr: "fd42::/56".to_owned(),
            node_port_cidrs: Vec::new(),
            localhost_node_ports: false,
            reserved: Reserved::default(),
        };
        let node = ["fd92::1", "fe80::1"].map(|address| address.parse().expect("an address"));
        let mut plan = Plan::default();
        plan.add(&table, &settings, &node.into());
        let at: Vec<String> = plan.routes.keys().map(|(_, at)| at.to_string()).collect();
        assert_eq!(at, ["[fd43::10]:80", "[fd92::1]:30080"]);
    }
}
