//! The built-in ingresses as endpoints. Pure.
//!
//! They are not pods, but a Service can select them as if they were. That is how they get a load balancer's address.

use std::net::IpAddr;
use std::sync::Arc;

use serde_json::json;
use skiff_client::cache::Entry;
use skiff_proto::model::{INGRESS_NAMESPACE, INGRESS_POD_LABELS, Node, Service, ends_ingress_tls};
use skiff_proto::{Object, ObjectReference};

use crate::caches::pod::{NamedPort, Pod, PodView};

/// No real pod can have a name with this prefix.
const NAME_PREFIX: &str = "skiff:ingress:";
/// The names of the ports, and the numbers by which a Service refers to them wherever they listen.
const PORTS: [(&str, u16); 2] = [("http", 80), ("https", 443)];

/// Where the ingresses listen, in the order of `PORTS`.
pub type Ports = [u16; 2];

/// What the node's ingress would have as a pod. `None` if the node has no ingress on these ports.
pub fn view(ports: Ports, node: &Entry<Node>) -> Option<PodView> {
    if !ports.iter().all(|port| node.value.ingress_ports().any(|own| own == *port)) {
        return None;
    }
    let addresses = node.value.status.addresses.iter().filter(|at| at.type_ == "InternalIP");
    let addresses = addresses.filter_map(|at| at.address.parse::<IpAddr>().ok());
    let named = |((name, _), port): ((&str, u16), u16)| NamedPort {
        name: name.to_owned(),
        protocol: "TCP".to_owned(),
        port,
    };
    Some(PodView {
        node_name: node.object.name().to_owned(),
        // An EndpointSlice cannot have a loopback address.
        ips: addresses.filter(|ip| !ip.is_loopback()).map(|ip| ip.to_string()).collect(),
        // A node that may not read Secrets would present the wrong certificates.
        ready: node.value.has_ready_ingress() && ends_ingress_tls(&node.object),
        ports: PORTS.into_iter().zip(ports).map(named).collect(),
        ..PodView::default()
    })
}

/// A stand-in for the node's ingress.
pub fn pod(ports: Ports, node: &Entry<Node>) -> Option<Pod> {
    let view = view(ports, node)?;
    let labels = INGRESS_POD_LABELS.map(|(key, value)| (key.to_owned(), json!(value)));
    let object = json!({"metadata": {
        "name": format!("{NAME_PREFIX}{}", node.object.name()),
        "namespace": INGRESS_NAMESPACE,
        "uid": node.object.uid(),
        "labels": serde_json::Map::from_iter(labels),
    }});
    let object = Object::from_json(object.to_string().into()).ok()?;
    Some(Entry { object: Arc::new(object), value: Arc::new(view) })
}

/// The stand-ins of all nodes, sorted by name. `nodes` is called only for a Service that selects them.
pub fn pods(
    ports: Ports,
    service: &Entry<Service>,
    nodes: impl FnOnce() -> Vec<Entry<Node>>,
) -> Vec<Pod> {
    if !service.value.selects_ingress() {
        return Vec::new();
    }
    let mut pods: Vec<Pod> = nodes().iter().filter_map(|node| pod(ports, node)).collect();
    pods.sort_by(|one, other| one.object.name().cmp(other.object.name()));
    pods
}

pub fn is_stand_in(pod: &Pod) -> bool {
    pod.object.name().starts_with(NAME_PREFIX)
}

/// The stand-in's port for a numeric target port. The node's other ports are not the ingress's to offer.
pub fn port(pod: &Pod, protocol: &str, target: u16) -> Option<u16> {
    let ports = || pod.value.ports.iter().filter(|port| port.protocol == protocol);
    let usual = PORTS.iter().find(|(_, number)| *number == target);
    let by_name = usual.and_then(|(name, _)| ports().find(|port| port.name == *name));
    by_name.or_else(|| ports().find(|port| port.port == target)).map(|port| port.port)
}

pub fn reference(pod: &Pod) -> ObjectReference {
    ObjectReference {
        kind: "Node".into(),
        name: pod.value.node_name.clone(),
        uid: pod.object.uid().into(),
        ..ObjectReference::default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use skiff_proto::model::{INGRESS_PORTS, INGRESS_TLS_LABEL};
    use skiff_proto::node::conditions::INGRESS_UNAVAILABLE;

    use super::*;
    use crate::backends::members;
    use crate::testing::entry;

    fn node(name: &str, change: impl FnOnce(&mut Value)) -> Entry<Node> {
        let mut node = json!({
            "metadata": {"name": name, "uid": name, "annotations": {INGRESS_PORTS: "8080 8443"}},
            "status": {
                "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}],
                "conditions": [{"type": "Ready", "status": "True"}, {"type": "Other"}],
            },
        });
        change(&mut node);
        entry(node)
    }

    fn service(namespace: &str, selector: Value) -> Entry<Service> {
        let ports = json!([
            {"name": "a", "port": 80},
            {"name": "b", "port": 1, "targetPort": "https"},
            {"name": "c", "port": 2, "targetPort": 8443},
            {"name": "ssh", "port": 22},
        ]);
        let metadata = json!({"name": "edge", "namespace": namespace});
        entry(json!({"metadata": metadata, "spec": {"selector": selector, "ports": ports}}))
    }

    #[test]
    fn only_a_working_ingress_is_a_ready_endpoint() {
        let failing = json!({"type": INGRESS_UNAVAILABLE, "status": "True"});
        let nodes = vec![
            node("good", |_| {}),
            node("failing", |node| node["status"]["conditions"][1] = failing),
            node("lost", |node| node["status"]["conditions"][0]["status"] = json!("Unknown")),
            node("no-keys", |node| node["metadata"]["labels"][INGRESS_TLS_LABEL] = json!("false")),
            node("without", |node| node["metadata"]["annotations"] = json!({})),
        ];
        let service = service("kube-system", json!({"app.kubernetes.io/name": "skiff-ingress"}));
        let pods = pods([8080, 8443], &service, || nodes);
        let found: Vec<_> =
            pods.iter().map(|pod| (&*pod.value.node_name, pod.value.ready)).collect();
        let expected = [("failing", false), ("good", true), ("lost", false), ("no-keys", false)];
        assert_eq!(found, expected);
        let ports = members::ports(&service.value, &pods[0]);
        let ports: Vec<_> = ports.iter().map(|port| (&*port.name, port.port)).collect();
        assert_eq!(ports, [("a", 8080), ("b", 8443), ("c", 8443)]);
    }

    #[test]
    fn other_services_do_not_get_the_nodes() {
        for (namespace, selector) in [
            ("shop", json!({"app.kubernetes.io/name": "skiff-ingress"})),
            ("kube-system", json!({"app.kubernetes.io/component": "controller"})),
            ("kube-system", json!({"app.kubernetes.io/name": "skiff-ingress", "tier": "web"})),
        ] {
            let service = service(namespace, selector);
            assert!(pods([8080, 8443], &service, || vec![node("good", |_| {})]).is_empty());
        }
    }
}
