//! skiff's DNS server and ingress as peers of NetworkPolicies. Pure.
//!
//! Both run in the node's network namespace, but policies are written for clusters that run them as pods. So selectors
//! match them as pods in `kube-system`. They are only peers: no policy restricts their own traffic.

use std::net::{IpAddr, SocketAddr};

use skiff_proto::ObjectKey;
use skiff_proto::model::Node;
use skiff_proto::selector::Labels;

use super::cluster::Cluster;
use super::model::Peer;
use crate::model::Protocol;
use crate::model::builtins::NAMESPACE;
pub use crate::model::builtins::{Builtins, DNS_DIRECT_PORT};
use crate::model::range::Range;

const NAMESPACE_NAME_LABEL: &str = "kubernetes.io/metadata.name";
const INGRESS_NAME: &str = "skiff-ingress";

pub const DNS_PORT: u16 = 53;
/// The names that CoreDNS pods give to port 53.
pub const DNS_PORT_NAMES: [(&str, Protocol); 2] =
    [("dns", Protocol::Udp), ("dns-tcp", Protocol::Tcp)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Builtin {
    Dns,
    Ingress,
}

/// A node that runs the ingress.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IngressNode {
    /// Where its ingress listens.
    pub listeners: Vec<SocketAddr>,
    /// The addresses from which it connects to pods on other nodes: its own, and its end of the VXLAN tunnel.
    pub sources: Vec<IpAddr>,
}

impl IngressNode {
    /// Returns `None` if the node runs no ingress.
    pub fn read(node: &Node) -> Option<IngressNode> {
        node.ingress_ports().next()?;
        let addresses = |type_: &'static str| {
            let of_type = node.status.addresses.iter().filter(move |at| at.type_ == type_);
            of_type.filter_map(|at| at.address.parse::<IpAddr>().ok())
        };
        let listeners = addresses("InternalIP")
            .chain(addresses("ExternalIP"))
            .flat_map(|ip| node.ingress_ports().map(move |port| SocketAddr::new(ip, port)));
        let pod_cidrs = node.spec.pod_cidrs.iter().chain([&node.spec.pod_cidr]);
        let tunnel = pod_cidrs.filter_map(|cidr| Some(Range::of_prefix(cidr)?.first));
        Some(IngressNode {
            listeners: listeners.collect(),
            sources: addresses("InternalIP").chain(tunnel).collect(),
        })
    }
}

/// The key under which the set elements of all built-in components are tracked. No pod has it.
pub fn key() -> ObjectKey {
    ObjectKey::new("", "")
}

fn labels(pairs: &[(&str, &str)]) -> Labels {
    pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

impl Cluster {
    /// Whether a peer of a policy in the namespace `from` matches a built-in component.
    pub fn selects_builtin(&self, peer: &Peer, from: &str, builtin: Builtin) -> bool {
        let Peer::Pods { namespaces, pods } = peer else { return false };
        let in_namespace = |name: &str| {
            let Some(selector) = namespaces else { return name == from };
            // An additional namespace of the ingress does not have to exist.
            let mut labels = self.namespaces.get(name).cloned().unwrap_or_default();
            labels.insert(NAMESPACE_NAME_LABEL.to_owned(), name.to_owned());
            selector.matches(&labels)
        };
        let ingress_named = |name: &str| {
            let component = ("app.kubernetes.io/component", "controller");
            pods.matches(&labels(&[("app.kubernetes.io/name", name), component]))
        };
        match builtin {
            Builtin::Dns => {
                in_namespace(NAMESPACE) && pods.matches(&labels(&[("k8s-app", "kube-dns")]))
            }
            Builtin::Ingress => {
                let in_additional = |name: &String| {
                    in_namespace(name) && (ingress_named(INGRESS_NAME) || ingress_named(name))
                };
                (in_namespace(NAMESPACE) && ingress_named(INGRESS_NAME))
                    || self.builtins.ingress_namespaces.iter().any(in_additional)
            }
        }
    }

    /// The built-in component that listens at an address, on any node.
    pub fn builtin_at(&self, at: SocketAddr, protocol: Protocol) -> Option<Builtin> {
        let is_dns = [DNS_PORT, DNS_DIRECT_PORT].contains(&at.port())
            && self.builtins.dns_addresses.contains(&at.ip());
        let is_gateway = self.all_gateway_ports().any(|port| port == (protocol, at.port()));
        let is_ingress = |listener: &SocketAddr| {
            listener.ip() == at.ip() && (is_gateway || (protocol, at) == (Protocol::Tcp, *listener))
        };
        if is_dns && protocol != Protocol::Sctp {
            return Some(Builtin::Dns);
        }
        let mut listeners = self.ingress_nodes.values().flat_map(|node| &node.listeners);
        listeners.any(is_ingress).then_some(Builtin::Ingress)
    }

    pub fn all_gateway_ports(&self) -> impl Iterator<Item = (Protocol, u16)> {
        self.gateway_ports.values().flatten().copied()
    }

    pub fn is_ingress_source(&self, address: IpAddr) -> bool {
        self.ingress_nodes.values().any(|node| node.sources.contains(&address))
    }
}
