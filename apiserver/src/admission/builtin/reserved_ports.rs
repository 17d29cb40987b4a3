//! The ports that the cluster itself listens on. A Service at one of them, or a pod with it as its
//! `hostPort`, would take the connections away: their rules come before any socket, and then not
//! even a removal reaches the API.

use std::net::{IpAddr, SocketAddr};

use serde_json::Value;
use skiff_kinds::FieldError;
use skiff_proto::model::Node;
use skiff_proto::resource::NODES;

use super::Env;
use crate::config::SERVICE_PORT;
use crate::service_cidrs::ServiceCidrs;

/// One port at one address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OwnPort {
    /// `the API server`, `the kubelet of n1`
    pub whose: String,
    pub at: SocketAddr,
}

impl Env {
    /// Of this process at all addresses of its node, of all nodes their kubelets and ingresses, and the
    /// API server's own Service.
    pub(super) fn own_ports(&self) -> Vec<OwnPort> {
        self.own_ports_of(&self.nodes())
    }

    fn nodes(&self) -> Vec<Node> {
        let mut nodes: Vec<Node> = Vec::new();
        if let Some(cache) = self.cache(&NODES) {
            cache.visit("", |entry| nodes.extend(entry.object.parse::<Node>().ok()));
        }
        nodes
    }

    fn own_ports_of(&self, nodes: &[Node]) -> Vec<OwnPort> {
        let service = SocketAddr::new(self.config.service_ip(), SERVICE_PORT);
        let mut own = vec![OwnPort { whose: "the Service default/kubernetes".into(), at: service }];
        let Some((address, port)) = self.config.advertise else { return own };
        let virtual_ip =
            self.config.join.as_ref().and_then(|join| join.virtual_ip.borrow().address);
        for ip in [address].into_iter().chain(virtual_ip) {
            own.push(OwnPort { whose: "the API server".into(), at: SocketAddr::new(ip, port) });
        }
        let here: Vec<IpAddr> = nodes
            .iter()
            .map(addresses_of)
            .find(|addresses| addresses.contains(&address))
            .unwrap_or_else(|| vec![address]);
        own.extend(of_sockets(&self.config.sockets, &here));
        own.extend(nodes.iter().flat_map(of_node));
        once(own)
    }

    /// Why a pod may not be on a node. Only there it is known whose ports it meets.
    pub(super) fn host_port_fault(&self, pod: &Value, node: &str) -> Option<String> {
        let wanted = host_ports(pod);
        if wanted.is_empty() {
            return None;
        }
        let known: Node = self.look(&NODES, "", node)?.object.parse().ok()?;
        let here = addresses_of(&known);
        let own = self.own_ports_of(&[known]);
        let own = meets(&wanted, &here, &own)?;
        let (port, whose) = (own.at.port(), &own.whose);
        Some(format!(
            "hostPort {port} is reserved for {whose} on node {node}; choose another port or another node"
        ))
    }
}

/// The TCP ports of a node that a pod asks for, and at which address; none: at all.
fn host_ports(pod: &Value) -> Vec<(Option<IpAddr>, u64)> {
    let spec = &pod["spec"];
    // Such a pod listens by itself, and cannot where somebody else does.
    if spec["hostNetwork"] == true {
        return Vec::new();
    }
    let lists = [&spec["containers"], &spec["initContainers"]].into_iter();
    let containers = lists.filter_map(Value::as_array).flatten();
    let ports = containers.filter_map(|container| container["ports"].as_array()).flatten();
    let ports = ports.filter(|port| port["protocol"].as_str().unwrap_or("TCP") == "TCP");
    let ip = |port: &Value| port["hostIP"].as_str().and_then(|ip| ip.parse().ok());
    ports.filter_map(|port| Some((ip(port), port["hostPort"].as_u64()?))).collect()
}

/// Whose port it is that a pod would take on the node with these addresses.
fn meets<'o>(
    wanted: &[(Option<IpAddr>, u64)],
    node: &[IpAddr],
    own: &'o [OwnPort],
) -> Option<&'o OwnPort> {
    // Who listens at the node's addresses mostly does so at its loopback, too.
    let at = |asked: &Option<IpAddr>, ip: IpAddr| {
        asked.is_none_or(|asked| asked.is_unspecified() || asked.is_loopback() || asked == ip)
    };
    own.iter().filter(|own| node.contains(&own.at.ip())).find(|own| {
        wanted.iter().any(|(ip, port)| *port == u64::from(own.at.port()) && at(ip, own.at.ip()))
    })
}

/// What the server's own sockets are at its addresses: one that listens everywhere is at each.
pub fn of_sockets(sockets: &[(String, SocketAddr)], addresses: &[IpAddr]) -> Vec<OwnPort> {
    let mut own = Vec::new();
    for (whose, socket) in sockets {
        let everywhere = socket.ip().is_unspecified();
        let at = if everywhere { addresses } else { &[socket.ip()][..] };
        own.extend(
            at.iter().map(|ip| OwnPort {
                whose: whose.clone(),
                at: SocketAddr::new(*ip, socket.port()),
            }),
        );
    }
    own
}

/// The addresses that a node says it has.
pub fn addresses_of(node: &Node) -> Vec<IpAddr> {
    node.status.addresses.iter().filter_map(|a| a.address.parse().ok()).collect()
}

/// Where a node's kubelet and its ingress listen.
pub fn of_node(node: &Node) -> Vec<OwnPort> {
    let kubelet = node.status.daemon_endpoints.kubelet_endpoint.port;
    let kubelet = (kubelet != 0).then_some(("kubelet", kubelet)).into_iter();
    let parts = kubelet.chain(node.ingress_ports().map(|port| ("ingress", port)));
    let addresses = addresses_of(node);
    let of_part = |(part, port): (&str, u16)| {
        let whose = format!("the {part} of {}", node.metadata.name);
        let at = addresses.iter().map(move |ip| SocketAddr::new(*ip, port));
        at.map(|at| OwnPort { whose: whose.clone(), at }).collect::<Vec<_>>()
    };
    parts.flat_map(of_part).collect()
}

/// Why a Service may not be: an external address of it with a port of it is somebody's own.
pub fn errors(service: &Value, own: &[OwnPort]) -> Vec<FieldError> {
    let list = |pointer: &str| service.pointer(pointer).and_then(Value::as_array);
    let external = list("/spec/externalIPs").into_iter().flatten().enumerate();
    let external = external.map(|(n, ip)| (format!("spec.externalIPs[{n}]"), ip));
    let balanced = list("/status/loadBalancer/ingress").into_iter().flatten().enumerate();
    let balanced =
        balanced.map(|(n, entry)| (format!("status.loadBalancer.ingress[{n}].ip"), &entry["ip"]));
    let ports: Vec<u16> = list("/spec/ports")
        .into_iter()
        .flatten()
        .filter(|port| port["protocol"].as_str().unwrap_or("TCP") == "TCP")
        .filter_map(|port| u16::try_from(port["port"].as_i64()?).ok())
        .collect();
    let mut errors = Vec::new();
    for (field, address) in external.chain(balanced) {
        let Some(ip) = address.as_str().and_then(|text| text.parse::<IpAddr>().ok()) else {
            continue;
        };
        let taken = |own: &&OwnPort| own.at.ip() == ip && ports.contains(&own.at.port());
        for own in own.iter().filter(taken) {
            let message = format!(
                "Invalid value: {address}: port {} at this address is reserved for {}; choose another port or another address",
                own.at.port(),
                own.whose
            );
            errors.push(FieldError { field: field.clone(), reason: "FieldValueInvalid", message });
        }
    }
    errors
}

/// External addresses within the ranges of Services would take another's connections.
pub fn inside(service: &Value, ranges: &ServiceCidrs) -> Vec<FieldError> {
    let listed = service.pointer("/spec/externalIPs").and_then(Value::as_array);
    let listed = listed.into_iter().flatten().enumerate();
    let within = |address: &Value| {
        let ip = address.as_str().and_then(|text| text.parse().ok());
        ip.is_some_and(|ip| ranges.contains(ip))
    };
    let inside = listed.filter(|(_, address)| within(address));
    let error = |(n, address): (usize, &Value)| FieldError {
        field: format!("spec.externalIPs[{n}]"),
        reason: "FieldValueInvalid",
        message: format!(
            "Invalid value: {address}: may not be an address of the cluster's Services"
        ),
    };
    inside.map(error).collect()
}

/// Each port once, by its first name: the API server's address is mostly one of its sockets', too.
pub fn once(own: Vec<OwnPort>) -> Vec<OwnPort> {
    let mut seen = std::collections::HashSet::new();
    own.into_iter().filter(|own| seen.insert(own.at)).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_proto::model::INGRESS_PORTS;

    use super::*;

    fn own() -> Vec<OwnPort> {
        let sockets = [
            ("the API server".to_owned(), "0.0.0.0:6443".parse().expect("an address")),
            ("the store".to_owned(), "127.0.0.1:2379".parse().expect("an address")),
        ];
        of_sockets(&sockets, &["10.0.0.1".parse().expect("an address")])
    }

    #[test]
    fn nobody_takes_the_address_of_another_service() {
        let service = json!({"spec": {"externalIPs": ["192.0.2.1", "10.43.7.7", "fd43::7"]}});
        let ranges = ServiceCidrs::new("10.43.0.0/16,fd43::/112".parse().expect("two ranges"));
        let refused = inside(&service, &ranges);
        let fields: Vec<&str> = refused.iter().map(|e| &*e.field).collect();
        assert_eq!(fields, ["spec.externalIPs[1]", "spec.externalIPs[2]"]);
    }

    #[test]
    fn a_socket_that_listens_everywhere_is_at_each_address() {
        let at: Vec<String> = own().iter().map(|own| own.at.to_string()).collect();
        assert_eq!(at, ["10.0.0.1:6443", "127.0.0.1:2379"]);
    }

    #[test]
    fn a_pod_meets_only_what_listens_on_its_node() {
        let here: Vec<IpAddr> = vec!["10.0.0.1".parse().expect("an address")];
        let there: Vec<IpAddr> = vec!["10.0.0.2".parse().expect("an address")];
        let pod = |list: &str, port: Value| json!({"spec": {list: [{"ports": [port]}]}});
        let met = |pod: &Value, node: &[IpAddr]| {
            meets(&host_ports(pod), node, &own()).map(|own| own.at.to_string())
        };
        let api = Some("10.0.0.1:6443".to_owned());
        for (port, expected) in [
            (json!({"hostPort": 6443}), &api),
            (json!({"hostPort": 6443, "hostIP": "0.0.0.0", "protocol": "TCP"}), &api),
            (json!({"hostPort": 6443, "hostIP": "127.0.0.1"}), &api),
            (json!({"hostPort": 6443, "hostIP": "10.0.0.1"}), &api),
            (json!({"hostPort": 6443, "hostIP": "10.0.0.9"}), &None),
            (json!({"hostPort": 6443, "protocol": "UDP"}), &None),
            (json!({"hostPort": 8443}), &None),
            (json!({"containerPort": 6443}), &None),
        ] {
            assert_eq!(met(&pod("containers", port.clone()), &here), *expected, "{port}");
            assert_eq!(met(&pod("initContainers", port.clone()), &here), *expected, "{port}");
            assert_eq!(met(&pod("containers", port.clone()), &there), None, "{port}");
        }
        let mut host = pod("containers", json!({"hostPort": 6443}));
        host["spec"]["hostNetwork"] = json!(true);
        assert_eq!(met(&host, &here), None);
    }

    #[test]
    fn a_port_is_told_once() {
        let address = "10.0.0.1:6443".parse().expect("an address");
        let mut twice = vec![OwnPort { whose: "the API".into(), at: address }];
        twice.extend(own());
        let kept: Vec<String> =
            once(twice).iter().map(|own| format!("{} {}", own.whose, own.at)).collect();
        assert_eq!(kept, ["the API 10.0.0.1:6443", "the store 127.0.0.1:2379"]);
    }

    #[test]
    fn kubelet_and_ingress_are_where_their_node_says() {
        let metadata = json!({"name": "n1", "annotations": {INGRESS_PORTS: "80 443"}});
        let node: Node = serde_json::from_value(json!({"metadata": metadata, "status": {
            "addresses": [{"type": "InternalIP", "address": "10.0.0.2"},
                          {"type": "Hostname", "address": "n1"}],
            "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}},
        }}))
        .expect("a node");
        let own = of_node(&node).into_iter().map(|own| format!("{} {}", own.whose, own.at));
        assert_eq!(
            own.collect::<Vec<_>>(),
            [
                "the kubelet of n1 10.0.0.2:10250",
                "the ingress of n1 10.0.0.2:80",
                "the ingress of n1 10.0.0.2:443",
            ]
        );
    }

    #[test]
    fn only_the_same_port_at_the_same_address_is_refused() {
        let service = |ip: &str, port: i64, protocol: &str| {
            json!({"spec": {"externalIPs": ["192.0.2.1", ip],
                            "ports": [{"port": 80}, {"port": port, "protocol": protocol}]}})
        };
        let refused = errors(&service("10.0.0.1", 6443, "TCP"), &own());
        assert_eq!(refused.len(), 1);
        assert_eq!(refused[0].field, "spec.externalIPs[1]");
        assert_eq!(
            refused[0].message,
            r#"Invalid value: "10.0.0.1": port 6443 at this address is reserved for the API server; choose another port or another address"#
        );
        for fine in [
            service("10.0.0.1", 6444, "TCP"),
            service("10.0.0.1", 6443, "UDP"),
            service("10.0.0.9", 6443, "TCP"),
            json!({"spec": {}}),
        ] {
            assert_eq!(errors(&fine, &own()), Vec::new(), "{fine}");
        }
        let balanced = json!({"spec": {"ports": [{"port": 6443}]},
                              "status": {"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}});
        assert_eq!(errors(&balanced, &own())[0].field, "status.loadBalancer.ingress[0].ip");
    }
}
