//! The node's DNS server and ingress, which NetworkPolicies match as pods.

use std::collections::BTreeSet;
use std::net::IpAddr;

/// The namespace in which they match.
pub const NAMESPACE: &str = "kube-system";

/// The DNS server's port for queries that went through DNAT. For policies, it counts as port 53.
pub const DNS_DIRECT_PORT: u16 = 254;

/// The built-in components of this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Builtins {
    /// Where the DNS server listens. Empty if it is disabled.
    pub dns_addresses: Vec<IpAddr>,
    /// The TCP ports of the ingress. Empty if it is disabled.
    pub ingress_ports: BTreeSet<u16>,
    /// Namespaces besides `kube-system` in which the ingress matches as a pod.
    pub ingress_namespaces: Vec<String>,
}

impl Builtins {
    pub fn is_in_namespace(&self, namespace: &str) -> bool {
        namespace == NAMESPACE || self.ingress_namespaces.iter().any(|name| name == namespace)
    }
}
