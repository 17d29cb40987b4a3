//! Addresses and ports that no Service may take from the node. Pure.
//!
//! The API server refuses such Services. But a store may hold older ones, and a rule for `127.0.0.1` or for the
//! port of the API server would lock everybody out who could mend it. So the proxy leaves these rules out by itself.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use skiff_kit::address::is_special;
use skiff_proto::model::{TUNNEL_PORT, WIREGUARD_PORT};

use crate::model::{PortInfo, Protocol, ServiceInfo};

/// What the node needs for itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reserved {
    /// Where programs of the node listen, by TCP; an unspecified address stands for all of the node's.
    pub listening: Vec<SocketAddr>,
    pub node_addresses: BTreeSet<IpAddr>,
}

/// A port of a Service without what it must not have.
pub struct Admitted {
    pub service: ServiceInfo,
    pub port: PortInfo,
    /// What was left out, each in words.
    pub refused: Vec<String>,
}

impl Reserved {
    /// `None`: nothing is wrong with it.
    pub fn admit(&self, service: &ServiceInfo, port: &PortInfo) -> Option<Admitted> {
        let mut refused = Vec::new();
        let mut keep = |field: &str, addresses: &[IpAddr]| -> Vec<IpAddr> {
            let mut kept = addresses.to_vec();
            kept.retain(|address| match self.refuses(*address, port) {
                None => true,
                Some(why) => {
                    refused.push(format!("{field} {address}, port {}: {why}", port.port));
                    false
                }
            });
            kept
        };
        let cluster_ips = keep("clusterIP", &service.cluster_ips);
        let external_ips = keep("externalIP", &service.external_ips);
        let load_balancer_ips = keep("load balancer address", &service.load_balancer_ips);
        let mut port = port.clone();
        if self.is_taken(port.node_port, port.protocol) {
            refused.push(format!(
                "nodePort {}: the port is in use by a program on this node",
                port.node_port
            ));
            port.node_port = 0;
        }
        (!refused.is_empty()).then(|| Admitted {
            service: ServiceInfo {
                cluster_ips,
                external_ips,
                load_balancer_ips,
                ..service.clone()
            },
            port,
            refused,
        })
    }

    fn refuses(&self, address: IpAddr, port: &PortInfo) -> Option<&'static str> {
        if is_special(address) {
            return Some("the address is special (loopback, link-local, multicast or unspecified)");
        }
        if matches!((port.protocol, port.port), (Protocol::Udp, TUNNEL_PORT | WIREGUARD_PORT))
            && self.node_addresses.contains(&address)
        {
            return Some("the port is in use by the pod network's tunnel");
        }
        let here = |listening: &SocketAddr| {
            let ip = listening.ip();
            listening.port() == port.port
                && (ip == address
                    || (ip.is_unspecified() && self.node_addresses.contains(&address)))
        };
        let taken = port.protocol == Protocol::Tcp && self.listening.iter().any(here);
        taken.then_some("the port is in use by a program on this node")
    }

    /// A node port is on every address of the node, 127.0.0.1 included.
    fn is_taken(&self, node_port: u16, protocol: Protocol) -> bool {
        let taken = self.listening.iter().any(|listening| listening.port() == node_port);
        node_port != 0 && protocol == Protocol::Tcp && taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reserved() -> Reserved {
        Reserved {
            listening: ["0.0.0.0:6443", "127.0.0.1:2379", "192.0.2.1:80"]
                .map(|text| text.parse().unwrap())
                .to_vec(),
            node_addresses: ["192.0.2.1", "198.51.100.7"].map(|text| text.parse().unwrap()).into(),
        }
    }

    fn refused(external: &str, number: u16, node_port: u16, protocol: Protocol) -> Vec<String> {
        let port = PortInfo { name: String::new(), protocol, port: number, node_port };
        let service = ServiceInfo {
            cluster_ips: vec!["10.43.0.5".parse().unwrap()],
            external_ips: vec![external.parse().unwrap()],
            ports: vec![port.clone()],
            ..ServiceInfo::default()
        };
        match reserved().admit(&service, &port) {
            None => Vec::new(),
            Some(admitted) => {
                assert_eq!(admitted.service.cluster_ips, service.cluster_ips);
                assert!(admitted.service.external_ips.is_empty() || admitted.port.node_port == 0);
                admitted.refused
            }
        }
    }

    #[test]
    fn what_the_node_needs_is_not_given_away() {
        let taken = "the port is in use by a program on this node";
        for (address, port) in [("192.0.2.1", 6443), ("198.51.100.7", 6443), ("192.0.2.1", 80)] {
            let words = format!("externalIP {address}, port {port}: {taken}");
            assert_eq!(refused(address, port, 0, Protocol::Tcp), [words]);
            assert!(refused(address, port, 0, Protocol::Udp).is_empty());
        }
        for (address, port) in [("203.0.113.9", 6443), ("198.51.100.7", 80), ("192.0.2.1", 443)] {
            assert!(refused(address, port, 30080, Protocol::Tcp).is_empty(), "{address}:{port}");
        }
        for address in ["127.0.0.1", "0.0.0.0", "169.254.169.254", "224.0.0.1"] {
            assert_eq!(refused(address, 443, 0, Protocol::Udp).len(), 1, "{address}");
        }
        assert_eq!(
            refused("203.0.113.9", 443, 2379, Protocol::Tcp),
            [format!("nodePort 2379: {taken}")]
        );
    }
}
