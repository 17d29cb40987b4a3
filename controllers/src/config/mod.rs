//! What the controllers can be told, and what of it cannot work.

pub mod acme;
mod pool;
mod selection;

use std::net::SocketAddr;
use std::time::Duration;

use skiff_kit::cidr::{Cidr, Ranges};

use tokio::sync::watch;

pub use pool::{Pool, Range};
pub use selection::{Part, Selection, SelectionError};

/// Settings of all controllers; the names follow upstream's controller manager.
#[derive(Debug, Clone)]
pub struct Config {
    /// Reconciles under way at once in each controller.
    pub workers: usize,
    pub controllers: Selection,
    /// How long a node may be silent before it counts as gone.
    pub node_monitor_grace: Duration,
    /// The node whose kubelet runs in this process, if there is one. Only this node may be silent
    /// for the duration of its Lease, because its kubelet cannot exit without the controllers.
    pub in_process_node: Option<String>,
    /// How long pods of a removed node are kept, should the node come back.
    pub pod_gc_quarantine: Duration,
    /// Of more pods that have ended than this, the oldest are removed.
    pub terminated_pod_gc_threshold: usize,
    /// The network that pods get their addresses from; `None`: nodes bring their own.
    pub cluster_cidr: Option<Ranges>,
    /// The prefix of each node's share of the IPv4 range of `cluster_cidr`, and of the IPv6 one.
    pub node_cidr_mask_size_ipv4: u8,
    pub node_cidr_mask_size_ipv6: u8,
    /// The cluster CA, published to every namespace as ConfigMap `kube-root-ca.crt`; it may change.
    pub root_ca_pem: Option<watch::Receiver<String>>,
    /// Whether Services of type LoadBalancer get addresses.
    pub load_balancer: bool,
    /// Where they come from; empty: they are the nodes' own.
    pub load_balancer_pool: Pool,
    /// Where the cluster itself listens, each with whose it is (`the ingress`): no Service gets these.
    pub listening: Vec<(String, SocketAddr)>,
    /// Where the built-in DNS server of every node takes queries from Services. Empty if it is disabled.
    pub cluster_dns: Vec<SocketAddr>,
    /// The node that the controllers run on. Empty: none.
    pub node_name: String,
    /// The nodes' ports for Gateway listeners on ports 80 and 443, if there is no pool.
    pub ingress_http_port: u16,
    pub ingress_https_port: u16,
    /// `None` disables automatic certificates.
    pub acme: Option<acme::Settings>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            workers: 4,
            controllers: Selection::default(),
            node_monitor_grace: Duration::from_secs(40),
            in_process_node: None,
            pod_gc_quarantine: Duration::from_secs(40),
            terminated_pod_gc_threshold: 12_500,
            cluster_cidr: Some(Cidr::v4([10, 42, 0, 0], 16).into()),
            node_cidr_mask_size_ipv4: 24,
            node_cidr_mask_size_ipv6: 64,
            root_ca_pem: None,
            cluster_dns: Vec::new(),
            load_balancer: true,
            load_balancer_pool: Pool::default(),
            listening: Vec::new(),
            node_name: String::new(),
            ingress_http_port: 80,
            ingress_https_port: 443,
            acme: None,
        }
    }
}

/// A cluster CIDR, and the prefix length of each node's part.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Divided {
    pub range: Cidr,
    pub bits: u8,
}

/// Every fault found, not just the first.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid controller configuration: {}", faults.join("; "))]
pub struct ConfigError {
    pub faults: Vec<String>,
}

impl Config {
    pub fn validate(&self) -> Result<(), ConfigError> {
        let mut faults = Vec::new();
        if !(1..=256).contains(&self.workers) {
            faults.push(format!("workers is {}, it must be 1 to 256", self.workers));
        }
        if self.node_monitor_grace < Duration::from_secs(1) {
            faults.push(format!(
                "node_monitor_grace is {:?}, it must be at least 1s because nodes renew their Lease every few seconds",
                self.node_monitor_grace
            ));
        }
        for Divided { range, bits } in self.divided() {
            let longest = longest_share(range);
            if !(range.prefix()..=longest).contains(&bits) {
                faults.push(format!(
                    "the prefix length of a node's pod CIDR is {bits}, it must be {} to {longest} to fit into cluster_cidr {range}",
                    range.prefix()
                ));
            }
        }
        if faults.is_empty() { Ok(()) } else { Err(ConfigError { faults }) }
    }

    /// The cluster's ranges, each with the prefix of a node's share.
    pub(crate) fn divided(&self) -> Vec<Divided> {
        let bits = |range: &Cidr| match range.is_ipv4() {
            true => self.node_cidr_mask_size_ipv4,
            false => self.node_cidr_mask_size_ipv6,
        };
        let ranges = self.cluster_cidr.iter().flat_map(Ranges::iter);
        ranges.map(|range| Divided { range, bits: bits(&range) }).collect()
    }
}

/// The longest prefix of a node's share: two bits are left for its pods, and no range has more than 65,536 shares of
/// IPv6, as upstream.
pub fn longest_share(range: Cidr) -> u8 {
    match range.is_ipv4() {
        true => 30,
        false => range.prefix().saturating_add(16).min(126),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_faults_are_reported_at_once() {
        assert_eq!(Config::default().validate(), Ok(()));
        let broken = Config {
            workers: 0,
            node_monitor_grace: Duration::ZERO,
            cluster_cidr: "10.42.0.0/16,fd42::/56".parse().ok(),
            node_cidr_mask_size_ipv6: 80,
            ..Config::default()
        };
        let error = broken.validate().expect_err("three faults");
        assert_eq!(error.faults.len(), 3, "{error}");
        let small = Config { node_cidr_mask_size_ipv4: 8, ..Config::default() };
        let error = small.validate().expect_err("a node larger than the cluster").to_string();
        assert!(error.contains("16 to 30"), "{error}");
    }
}
