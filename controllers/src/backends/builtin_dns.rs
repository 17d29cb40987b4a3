//! The built-in DNS server as an endpoint. Pure.
//!
//! It is not a pod, but add-ons such as NodeLocal DNSCache create Services that select CoreDNS's pods. Its address is
//! the same on every node, so each client reaches the server of its own node.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::json;
use skiff_client::cache::Entry;
use skiff_proto::Object;
use skiff_proto::model::Service;

use super::members;
use crate::caches::pod::{NamedPort, Pod, PodView};

const NAMESPACE: &str = "kube-system";
const SERVICE: &str = "kube-dns";
/// No real pod can have this name.
const NAME: &str = "skiff:dns";
const DNS_PORT: u16 = 53;

/// True for the server's own Service, which has no selector.
pub fn is_own_service(servers: &[SocketAddr], service: &Entry<Service>) -> bool {
    let is_server = |server: &SocketAddr| service.value.spec.cluster_ip.parse() == Ok(server.ip());
    (service.object.namespace(), service.object.name()) == (NAMESPACE, SERVICE)
        && service.value.spec.selector.is_empty()
        && servers.iter().any(is_server)
}

/// A stand-in for a pod of the server, if the Service is meant for one and has a port that it serves.
pub fn pod(servers: &[SocketAddr], service: &Entry<Service>) -> Option<Pod> {
    let port = servers.first().filter(|_| service.object.namespace() == NAMESPACE)?.port();
    let metadata = json!({"name": NAME, "namespace": NAMESPACE, "labels": {"k8s-app": SERVICE}});
    let object = Object::from_json(json!({"metadata": metadata}).to_string().into()).ok()?;
    let named = |(name, protocol): (&str, &str)| NamedPort {
        name: name.to_owned(),
        protocol: protocol.to_owned(),
        port,
    };
    let view = PodView {
        ips: servers.iter().map(|server| server.ip().to_string()).collect(),
        ready: true,
        ports: [("dns", "UDP"), ("dns-tcp", "TCP")].map(named).into(),
        ..PodView::default()
    };
    let pod = Entry { object: Arc::new(object), value: Arc::new(view) };
    let is_meant = is_own_service(servers, service) || members::selects(&service.value, &pod);
    (is_meant && !members::ports(&service.value, &pod).is_empty()).then_some(pod)
}

pub fn is_stand_in(pod: &Pod) -> bool {
    pod.object.name() == NAME
}

/// The stand-in's port for a numeric target port.
pub fn port(pod: &Pod, protocol: &str, target: u16) -> Option<u16> {
    let served = pod.value.ports.iter().find(|port| port.protocol == protocol);
    served.filter(|_| target == DNS_PORT).map(|port| port.port)
}
