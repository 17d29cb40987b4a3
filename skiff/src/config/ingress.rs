//! The configuration of the ingress.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use skiff_proto::model::{TUNNEL_PORT, WIREGUARD_PORT};

use super::Common;

#[derive(Debug)]
pub struct Ingress {
    /// Without `tls`, which needs the node's certificates.
    pub config: skiff_ingress::Config,
    pub tls_listen: Vec<SocketAddr>,
}

pub(super) fn config(common: &Common) -> Ingress {
    let config = skiff_ingress::Config {
        listen: common.ports.ingress.clone(),
        reserved_ports: reserved_ports(common, &[]),
        give_back_memory: skiff_kit::memory::give_back,
        health: common.ports.ingress_health,
        // A server publishes its addresses in the status of Ingresses while it leads.
        node_addresses: if common.enabled.apiserver {
            common.addresses.node_ips()
        } else {
            Vec::new()
        },
        node_name: common.node_name.clone(),
        cluster_domain: common.cluster_domain.clone(),
        ..Default::default()
    };
    Ingress { config, tls_listen: common.ports.ingress_tls.clone() }
}

/// The ports of this process and of other skiff nodes, which a Gateway's listener must not take.
pub(super) fn reserved_ports(common: &Common, more: &[u16]) -> Vec<u16> {
    let mut ports: BTreeSet<u16> = common.listeners().iter().map(|l| l.address.port()).collect();
    ports.extend(more.iter().chain([&TUNNEL_PORT, &WIREGUARD_PORT]));
    if common.enabled.cluster_dns {
        ports.extend([skiff_dns::host::REWRITTEN_PORT, skiff_dns::host::DIRECT_PORT]);
    }
    ports.difference(&common.ingress_ports()).copied().collect()
}
