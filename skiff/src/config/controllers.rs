//! The configuration of the controllers and of the scheduler.

use std::net::SocketAddr;

use super::ports::with_owners;
use super::{Common, Faults, ServerArgs, acme};

pub(super) fn config(
    args: &ServerArgs,
    common: &Common,
    faults: &mut Faults,
) -> skiff_controllers::Config {
    let Common { addresses, ports, enabled, node_name, .. } = common;
    skiff_controllers::Config {
        cluster_cidr: Some(addresses.cluster_cidr),
        node_cidr_mask_size_ipv4: addresses.node_cidr_mask_size_ipv4,
        node_cidr_mask_size_ipv6: addresses.node_cidr_mask_size_ipv6,
        load_balancer: enabled.loadbalancer,
        load_balancer_pool: common.load_balancer_pool.clone(),
        cluster_dns: super::network::dns_endpoints(common),
        listening: with_owners(common.listeners()),
        ingress_http_port: ports.ingress.first().map_or(80, SocketAddr::port),
        ingress_https_port: ports.ingress_tls.first().map_or(443, SocketAddr::port),
        acme: acme::checked(args.acme.clone(), &common.cluster_domain, faults),
        node_name: node_name.clone(),
        in_process_node: (enabled.apiserver && enabled.kubelet).then(|| node_name.clone()),
        ..Default::default()
    }
}

/// A server's scheduler keeps host ports off the server's own sockets.
pub(super) fn scheduler(common: &Common) -> skiff_scheduler::Config {
    let server = skiff_scheduler::Server {
        address: common.addresses.node_ip,
        sockets: common.own_sockets(),
    };
    skiff_scheduler::Config { server: Some(server), ..Default::default() }
}
