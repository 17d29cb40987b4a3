//! The backends and the nodes that they connect. Pure.

use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::str::FromStr;

use super::wireguard::PublicKey;
use crate::addr::Cidr;

pub const VXLAN_LINK: &str = "skiff-vxlan";
pub const WIREGUARD_LINK: &str = "skiff-wg";
/// Distinguishes skiff's tunnel from other tunnels between the same hosts.
pub const VNI: u32 = 21355;
/// The port that Linux, flannel and k3s use, so that firewalls which know those need no new rule.
pub const VXLAN_PORT: u16 = 8472;
/// Not WireGuard's usual 51820, which a VPN on the same host is likely to have.
pub const WIREGUARD_PORT: u16 = 51871;
/// Linux turns IPv6 off on a link with a smaller MTU.
pub const IPV6_MIN_MTU: u32 = 1280;

const IPV4_BYTES: u32 = 20;
const IPV6_BYTES: u32 = 40;
/// The inner Ethernet header, VXLAN and UDP.
const VXLAN_BYTES: u32 = 14 + 8 + 8;
/// WireGuard's header, its authentication tag and UDP.
const WIREGUARD_BYTES: u32 = 16 + 16 + 8;

/// How packets get from node to node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Backend {
    /// By a route to the node itself: nothing is added to a packet, and all nodes must share a link.
    HostGw,
    /// In UDP packets: works wherever the nodes reach each other.
    #[default]
    Vxlan,
    /// By a route between two nodes that share a link, in UDP packets between others.
    Auto,
    /// In encrypted UDP packets. One node of each pair must be reachable.
    Wireguard,
}

impl Backend {
    /// The port on which a node receives tunnel packets.
    pub fn udp_port(self) -> Option<u16> {
        match self {
            Backend::HostGw => None,
            Backend::Vxlan | Backend::Auto => Some(VXLAN_PORT),
            Backend::Wireguard => Some(WIREGUARD_PORT),
        }
    }

    pub fn uses_vxlan(self) -> bool {
        matches!(self, Backend::Vxlan | Backend::Auto)
    }

    /// How many bytes the backend adds to a packet, on a node with this address.
    pub fn overhead(self, address: IpAddr) -> u32 {
        match self {
            Backend::HostGw => 0,
            Backend::Vxlan | Backend::Auto if address.is_ipv4() => VXLAN_BYTES + IPV4_BYTES,
            Backend::Vxlan | Backend::Auto => VXLAN_BYTES + IPV6_BYTES,
            // A peer may connect over either family.
            Backend::Wireguard => WIREGUARD_BYTES + IPV6_BYTES,
        }
    }
}

impl FromStr for Backend {
    type Err = String;

    fn from_str(text: &str) -> Result<Backend, String> {
        match text {
            "host-gw" => Ok(Backend::HostGw),
            "vxlan" => Ok(Backend::Vxlan),
            "auto" => Ok(Backend::Auto),
            "wireguard" => Ok(Backend::Wireguard),
            _ => Err("expected vxlan, host-gw, auto or wireguard".to_owned()),
        }
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Backend::HostGw => "host-gw",
            Backend::Vxlan => "vxlan",
            Backend::Auto => "auto",
            Backend::Wireguard => "wireguard",
        })
    }
}

/// This node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub backend: Backend,
    pub address: IpAddr,
    /// The ranges of its pods, one a family; the first names its end of the tunnel.
    pub pods: Vec<Cidr>,
    /// The ranges of all pods of the cluster.
    pub cluster: Vec<Cidr>,
    /// Of new pods, and of the tunnel.
    pub mtu: u32,
    /// Its pods' ports are isolated from each other, and it routes the packets between them.
    pub routes_between_pods: bool,
}

impl Node {
    /// The addresses of its end of the tunnel.
    pub(super) fn tunnel_addresses(&self) -> BTreeSet<Cidr> {
        self.pods.iter().map(|pods| pods.network().into()).collect()
    }

    /// A peer's pod CIDRs, except those that would draw other traffic away: the ones outside the cluster
    /// CIDR, and the ones that overlap this node's.
    pub(super) fn ranges_of(&self, peer: &Peer) -> impl Iterator<Item = Cidr> {
        peer.pods.iter().map(Cidr::truncated).filter(|pods| {
            self.cluster.iter().any(|cluster| cluster.contains(&pods.trunc()))
                && !self.pods.iter().any(|own| own.overlaps(pods))
        })
    }
}

/// Another node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    /// Its InternalIPs, one a family.
    pub addresses: Vec<IpAddr>,
    pub external_addresses: Vec<IpAddr>,
    pub pods: Vec<Cidr>,
    /// `None` until it has published one. Earlier releases do not.
    pub backend: Option<Backend>,
    pub public_key: Option<PublicKey>,
    /// Where else its WireGuard port may be reachable, for example through a NAT.
    pub endpoints: Vec<SocketAddr>,
}

impl Peer {
    pub(super) fn address(&self, is_ipv4: bool) -> Option<IpAddr> {
        self.addresses.iter().copied().find(|address| address.is_ipv4() == is_ipv4)
    }
}

#[cfg(test)]
pub(super) mod fixtures {
    use super::*;

    pub fn cidr(text: &str) -> Cidr {
        text.parse().unwrap()
    }

    pub fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    pub fn node(backend: Backend) -> Node {
        Node {
            backend,
            address: ip("192.168.56.10"),
            pods: vec![cidr("10.42.0.0/24")],
            cluster: vec![cidr("10.42.0.0/16")],
            mtu: 1450,
            routes_between_pods: false,
        }
    }

    pub fn peer(last: u8, pods: &str) -> Peer {
        let addresses = vec![IpAddr::from([192, 168, 56, last])];
        Peer { name: format!("node-{last}"), addresses, pods: vec![cidr(pods)], ..Peer::default() }
    }
}
