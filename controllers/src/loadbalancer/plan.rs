//! Which Services have the nodes' addresses, and why others have none. Pure.
//!
//! A port belongs to one Service on all nodes. Who has it keeps it; of those that wait the oldest
//! comes first. A Service gets all of its ports or no address: half of one would look healthy.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use skiff_client::cache::Entry;
use skiff_proto::ObjectKey;
use skiff_proto::model::{
    LoadBalancerIngress, Node, Service, TO_BE_DELETED_TAINT, TUNNEL_PORT, WIREGUARD_PORT,
};

/// The `spec.loadBalancerClass` of this controller, which also serves those that name none.
const CLASS: &str = "skiff.dev/node";
/// A node with this label, whatever its value, gets no traffic from outside.
const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
/// A Service with this annotation, whatever its value, is left to another controller.
pub const EXTERNAL: &str = "skiff.dev/external-load-balancer";

/// What there is.
#[derive(Default)]
pub struct Observed {
    pub services: Vec<Entry<Service>>,
    pub nodes: Vec<Entry<Node>>,
    /// Of Services that are served only where they have endpoints: the names of those nodes.
    pub endpoints: BTreeMap<ObjectKey, BTreeSet<String>>,
    /// Whether Services that name no class have addresses of the pool instead.
    pub has_pool: bool,
}

#[derive(Debug, PartialEq)]
pub enum Action {
    /// Write these addresses into the status; none: take away those there are.
    Publish(ObjectKey, Vec<LoadBalancerIngress>),
    /// Tell why it has no address.
    Refuse(ObjectKey, String),
}

impl Action {
    pub fn service(&self) -> &ObjectKey {
        match self {
            Self::Publish(service, _) | Self::Refuse(service, _) => service,
        }
    }
}

/// A port of the nodes, by protocol and number.
type Port = (String, u16);

/// `listening` are the cluster's own sockets, each with whose it is: `the ingress`.
pub fn plan(observed: &Observed, listening: &[(String, SocketAddr)]) -> Vec<Action> {
    let mut taken = taken_by_the_cluster(listening, &observed.nodes);
    let mut services: Vec<&Entry<Service>> =
        observed.services.iter().filter(|service| is_ours(service, observed.has_pool)).collect();
    services.sort_by_cached_key(|service| {
        let has_none = service.value.status.load_balancer.ingress.is_empty();
        (has_none, service.value.metadata.creation_timestamp, service.object.key())
    });
    let node_ports = node_ports(&observed.services);
    let mut actions = Vec::new();
    for service in services {
        let key = service.object.key();
        let holder = |port: &Port| {
            let on_nodes = node_ports.get(port).filter(|owner| **owner != key);
            let on_nodes = on_nodes.map(|owner| format!("a node port of service {owner}"));
            taken.get(port).cloned().or(on_nodes)
        };
        let conflict = ports(service).find_map(|port| Some((holder(&port)?, port)));
        let ingress = match &conflict {
            Some(_) => Vec::new(),
            None => {
                taken.extend(ports(service).map(|port| (port, format!("in use by service {key}"))));
                addresses(service, observed)
            }
        };
        if service.value.status.load_balancer.ingress != ingress {
            actions.push(Action::Publish(key.clone(), ingress));
        }
        if let Some((holder, (protocol, number))) = conflict {
            let why =
                format!("port {number}/{protocol} on the nodes is {holder}. {}", remedies(&holder));
            actions.push(Action::Refuse(key, why));
        }
    }
    let left = observed.services.iter().filter(|service| has_left(service));
    actions.extend(left.map(|service| Action::Publish(service.object.key(), Vec::new())));
    actions
}

/// How to resolve a port conflict with `holder`.
fn remedies(holder: &str) -> String {
    const FLAGS: [(&str, &str); 4] = [
        ("the ingress", "--ingress-http-port and --ingress-https-port, or --disable ingress"),
        ("the API server", "--https-listen-port"),
        ("the kubelet", "--kubelet-port"),
        ("the store", "--store-peer-port"),
    ];
    let free = FLAGS.iter().find(|(component, _)| holder.contains(component));
    let free = free.map(|(_, flags)| format!(" free the port with {flags},")).unwrap_or_default();
    format!(
        "Use another port,{free} or give each Service its own address with skiff server --load-balancer-pool"
    )
}

/// Whether a Service shows addresses of the time when it was a load balancer.
fn has_left(service: &Entry<Service>) -> bool {
    service.value.spec.type_ != "LoadBalancer"
        && !service.value.status.load_balancer.ingress.is_empty()
        && !service.object.is_terminating()
}

pub fn is_ours(service: &Entry<Service>, has_pool: bool) -> bool {
    let class = &*service.value.spec.load_balancer_class;
    needs_address(service) && (class == CLASS || class.is_empty() && !has_pool)
}

/// True if the built-in controller for the Service's class should assign it an address.
pub fn needs_address(service: &Entry<Service>) -> bool {
    service.value.spec.type_ == "LoadBalancer"
        && !service.value.metadata.annotations.contains_key(EXTERNAL)
        && !service.object.is_terminating()
}

/// Whether it is served only by nodes that have an endpoint of it.
pub fn is_local(service: &Entry<Service>) -> bool {
    service.value.spec.external_traffic_policy == "Local"
}

/// Whether a node takes traffic for Services from outside.
pub fn takes_traffic(node: &Entry<Node>) -> bool {
    node.value.is_ready()
        && !node.object.labels().contains_key(EXCLUDED)
        && !node.value.spec.taints.iter().any(|taint| taint.key == TO_BE_DELETED_TAINT)
}

/// A node's addresses of one type: `InternalIP` or `ExternalIP`.
pub fn node_ips(node: &Entry<Node>, type_: &str) -> Vec<IpAddr> {
    let addresses = node.value.status.addresses.iter().filter(|address| address.type_ == type_);
    addresses.filter_map(|address| address.address.parse().ok()).collect()
}

/// Whether a change of a node may change what Services have.
pub fn matters(old: Option<&Entry<Node>>, new: Option<&Entry<Node>>) -> bool {
    let of = |node: Option<&Entry<Node>>| {
        let node = node.filter(|node| takes_traffic(node))?;
        let ingress_ports: Vec<u16> = node.value.ingress_ports().collect();
        Some((node_ips(node, "InternalIP"), node_ips(node, "ExternalIP"), ingress_ports))
    };
    of(old) != of(new)
}

/// The addresses of the nodes that serve it. As k3s' ServiceLB does: where one of them has an
/// external address, others' internal ones are of no use to who comes from outside.
fn addresses(service: &Entry<Service>, observed: &Observed) -> Vec<LoadBalancerIngress> {
    let endpoints = observed.endpoints.get(&service.object.key());
    let has_endpoint = |node: &&Entry<Node>| {
        !is_local(service) || endpoints.is_some_and(|nodes| nodes.contains(node.object.name()))
    };
    let families = &service.value.spec.ip_families;
    let is_served = |address: &IpAddr| {
        let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
        families.is_empty() || families.iter().any(|served| served == family)
    };
    let nodes = observed.nodes.iter().filter(|node| takes_traffic(node)).filter(has_endpoint);
    let nodes: Vec<&Entry<Node>> = nodes.collect();
    let of = |type_: &str| -> BTreeSet<IpAddr> {
        nodes.iter().flat_map(|node| node_ips(node, type_)).filter(is_served).collect()
    };
    let external = of("ExternalIP");
    let addresses = if external.is_empty() { of("InternalIP") } else { external };
    let entry = |address: IpAddr| LoadBalancerIngress {
        ip: address.to_string(),
        ip_mode: "VIP".into(),
        ..Default::default()
    };
    addresses.into_iter().map(entry).collect()
}

pub fn ports(service: &Entry<Service>) -> impl Iterator<Item = Port> {
    service.value.spec.ports.iter().map(|port| (protocol(&port.protocol), port.port))
}

fn protocol(given: &str) -> String {
    if given.is_empty() { "TCP".into() } else { given.into() }
}

/// What listens on a loopback address alone is in nobody's way.
fn taken_by_the_cluster(
    listening: &[(String, SocketAddr)],
    nodes: &[Entry<Node>],
) -> BTreeMap<Port, String> {
    let of_node = |node: &Entry<Node>| {
        let whose = format!("in use by the ingress on {}", node.object.name());
        let ports = node.value.ingress_ports().map(|port| (("TCP".into(), port), whose.clone()));
        ports.collect::<Vec<_>>()
    };
    let outside = listening.iter().filter(|(_, at)| !at.ip().is_loopback());
    let outside =
        outside.map(|(whose, at)| (("TCP".into(), at.port()), format!("in use by {whose}")));
    let tunnel = |port| (("UDP".into(), port), "in use by the pod network".into());
    nodes
        .iter()
        .flat_map(of_node)
        .chain(outside)
        .chain([TUNNEL_PORT, WIREGUARD_PORT].map(tunnel))
        .collect()
}

fn node_ports(services: &[Entry<Service>]) -> BTreeMap<Port, ObjectKey> {
    let of = |service: &Entry<Service>| {
        let key = service.object.key();
        let ports = service.value.spec.ports.iter().filter(|port| port.node_port != 0);
        let ports = ports.map(|port| (protocol(&port.protocol), port.node_port));
        ports.map(|port| (port, key.clone())).collect::<Vec<_>>()
    };
    services.iter().flat_map(of).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use skiff_proto::model::INGRESS_PORTS;

    use super::*;
    use crate::testing::entry;

    /// Created at this second of a minute.
    fn service(name: &str, second: u8, ports: &[u16], spec: Value) -> Entry<Service> {
        let ports: Vec<Value> = ports.iter().map(|port| json!({"port": port})).collect();
        let mut service = json!({
            "metadata": {"name": name, "namespace": "shop",
                "creationTimestamp": format!("2026-01-01T00:00:{second:02}Z")},
            "spec": {"type": "LoadBalancer", "ports": ports},
        });
        for (field, value) in spec.as_object().expect("fields") {
            service["spec"][field] = value.clone();
        }
        entry(service)
    }

    /// As the service is once this is written.
    fn with_addresses(service: &Entry<Service>, addresses: &[&str]) -> Entry<Service> {
        let mut value: Value = service.object.parse().expect("JSON");
        value["status"]["loadBalancer"]["ingress"] = json!(ingress(addresses));
        entry(value)
    }

    fn node(name: &str, address: &str, ready: &str, labels: Value) -> Entry<Node> {
        entry(json!({
            "metadata": {"name": name, "labels": labels},
            "status": {
                "conditions": [{"type": "Ready", "status": ready}],
                "addresses": [{"type": "InternalIP", "address": address},
                              {"type": "Hostname", "address": name}],
            },
        }))
    }

    fn ingress(addresses: &[&str]) -> Vec<LoadBalancerIngress> {
        let entry = |ip: &&str| LoadBalancerIngress {
            ip: (*ip).into(),
            ip_mode: "VIP".into(),
            ..Default::default()
        };
        addresses.iter().map(entry).collect()
    }

    fn publish(name: &str, addresses: &[&str]) -> Action {
        Action::Publish(ObjectKey::new("shop", name), ingress(addresses))
    }

    fn refuse(name: &str, port: &str, holder: &str) -> Action {
        let why = format!("port {port} on the nodes is {holder}. {}", remedies(holder));
        Action::Refuse(ObjectKey::new("shop", name), why)
    }

    fn nodes() -> Vec<Entry<Node>> {
        vec![
            node("a", "192.0.2.1", "True", json!({})),
            node("b", "192.0.2.2", "True", json!({})),
            node("silent", "192.0.2.3", "Unknown", json!({})),
            node("kept-out", "192.0.2.4", "True", json!({EXCLUDED: ""})),
        ]
    }

    fn of(services: Vec<Entry<Service>>) -> Vec<Action> {
        plan(&Observed { services, nodes: nodes(), ..Default::default() }, &[])
    }

    #[test]
    fn ready_nodes_answer() {
        let web = service("web", 1, &[8080], json!({"allocateLoadBalancerNodePorts": false}));
        assert_eq!(of(vec![web.clone()]), [publish("web", &["192.0.2.1", "192.0.2.2"])]);
        assert_eq!(of(vec![with_addresses(&web, &["192.0.2.1", "192.0.2.2"])]), []);
        let six = service("six", 1, &[8080], json!({"ipFamilies": ["IPv6"]}));
        assert_eq!(of(vec![with_addresses(&six, &["192.0.2.1"])]), [publish("six", &[])]);
        let changed = service("web", 1, &[8080], json!({"type": "ClusterIP"}));
        assert_eq!(of(vec![with_addresses(&changed, &["192.0.2.1"])]), [publish("web", &[])]);
    }

    #[test]
    fn where_a_node_has_an_external_address_internal_ones_are_not_published() {
        let plain = node("a", "192.0.2.1", "True", json!({}));
        let mut public: Value = plain.object.parse().expect("JSON");
        let external = json!({"type": "ExternalIP", "address": "198.51.100.7"});
        public["status"]["addresses"].as_array_mut().expect("addresses").push(external);
        let six = json!({"type": "InternalIP", "address": "fd00::1"});
        public["status"]["addresses"].as_array_mut().expect("addresses").push(six);
        let nodes = vec![entry(public), node("b", "192.0.2.2", "True", json!({}))];
        let of = |spec: Value, endpoints: &[&str]| {
            let endpoints = endpoints.iter().map(|node| (*node).to_owned()).collect();
            let observed = Observed {
                services: vec![service("web", 1, &[8080], spec)],
                nodes: nodes.clone(),
                endpoints: [(ObjectKey::new("shop", "web"), endpoints)].into(),
                has_pool: false,
            };
            plan(&observed, &[])
        };
        assert_eq!(of(json!({}), &[]), [publish("web", &["198.51.100.7"])]);
        let local = json!({"externalTrafficPolicy": "Local"});
        assert_eq!(of(local.clone(), &["a", "b"]), [publish("web", &["198.51.100.7"])]);
        assert_eq!(of(local, &["b"]), [publish("web", &["192.0.2.2"])], "it serves alone");
        let six = json!({"ipFamilies": ["IPv6"]});
        assert_eq!(of(six, &[]), [publish("web", &["fd00::1"])], "no external one would do");
    }

    #[test]
    fn others_classes_and_types_are_left_alone() {
        let plain = service("plain", 1, &[8080], json!({"type": "ClusterIP"}));
        let cloud = service("cloud", 1, &[8080], json!({"loadBalancerClass": "example.com/lb"}));
        let cloud = with_addresses(&cloud, &["203.0.113.9"]);
        let named = service("named", 2, &[8080], json!({"loadBalancerClass": CLASS}));
        let all = vec![plain, cloud, named];
        assert_eq!(of(all.clone()), [publish("named", &["192.0.2.1", "192.0.2.2"])]);
        let classless = service("classless", 1, &[8081], json!({}));
        let services = all.into_iter().chain([classless]).collect();
        let observed = Observed { services, nodes: nodes(), has_pool: true, ..Observed::default() };
        assert_eq!(plan(&observed, &[]), [publish("named", &["192.0.2.1", "192.0.2.2"])]);
    }

    #[test]
    fn the_policy_local_wants_an_endpoint_on_the_node() {
        let web = service("web", 1, &[8080], json!({"externalTrafficPolicy": "Local"}));
        let mut observed = Observed { services: vec![web], nodes: nodes(), ..Observed::default() };
        assert_eq!(plan(&observed, &[]), []);
        let on = BTreeSet::from(["b".to_owned(), "silent".to_owned()]);
        observed.endpoints.insert(ObjectKey::new("shop", "web"), on);
        assert_eq!(plan(&observed, &[]), [publish("web", &["192.0.2.2"])]);
    }

    #[test]
    fn the_older_wins_and_who_has_a_port_keeps_it() {
        let both = ["192.0.2.1", "192.0.2.2"];
        let old = service("old", 1, &[8080], json!({}));
        let new = service("new", 2, &[8080, 8443], json!({}));
        // It asks for nothing that anybody got.
        let third = service("third", 3, &[8443], json!({}));
        let taken = "in use by service shop/old";
        assert_eq!(
            of(vec![third, new.clone(), old.clone()]),
            [publish("old", &both), refuse("new", "8080/TCP", taken), publish("third", &both)]
        );
        let taken = "in use by service shop/new";
        let holding = with_addresses(&new, &both);
        assert_eq!(of(vec![old, holding]), [refuse("old", "8080/TCP", taken)]);
        assert_eq!(of(vec![new]), [publish("new", &both)]);
    }

    #[test]
    fn ports_that_the_cluster_needs_are_not_given_away() {
        let listening = [("the ingress", "0.0.0.0:80"), ("the store", "127.0.0.1:2379")]
            .map(|(whose, at)| (whose.to_owned(), at.parse().expect("an address")));
        let node_port = json!({"type": "NodePort", "ports": [{"port": 1, "nodePort": 30080}]});
        let services = vec![
            with_addresses(&service("web", 1, &[80], json!({})), &["192.0.2.1"]),
            service("etcd", 2, &[2379], json!({})),
            service("high", 3, &[30080], json!({})),
            service("other", 4, &[], node_port),
            service("quic", 5, &[], json!({"ports": [{"port": 80, "protocol": "UDP"}]})),
            service("there", 6, &[8000], json!({})),
        ];
        let mut nodes = nodes();
        let mut other: Value = nodes[1].object.parse().expect("JSON");
        other["metadata"]["annotations"] = json!({INGRESS_PORTS: "8000"});
        nodes[1] = entry(other);
        let observed = Observed { services, nodes, ..Default::default() };
        let both = ["192.0.2.1", "192.0.2.2"];
        assert_eq!(
            plan(&observed, &listening),
            [
                publish("web", &[]),
                refuse("web", "80/TCP", "in use by the ingress"),
                publish("etcd", &both),
                refuse("high", "30080/TCP", "a node port of service shop/other"),
                publish("quic", &both),
                refuse("there", "8000/TCP", "in use by the ingress on b"),
            ]
        );
    }
}
