//! What the kernel must have for the other nodes, and what to change for it. Pure.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

pub use skiff_host::rtnetlink::Tunnel;

use crate::addr::Cidr;

/// Tells our tunnel's packets from those of other tunnels between the same machines.
const VNI: u32 = 21355;
/// The port that Linux, flannel and k3s use, so that firewalls which know those need no new rule.
const PORT: u16 = 8472;
/// What a packet grows by in the tunnel: the inner Ethernet header, VXLAN and UDP; and IPv4 or IPv6.
const TUNNEL_BYTES: u32 = 14 + 8 + 8;
const IPV4_BYTES: u32 = 20;
const IPV6_BYTES: u32 = 40;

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
}

impl FromStr for Backend {
    type Err = String;

    fn from_str(text: &str) -> Result<Backend, String> {
        match text {
            "host-gw" => Ok(Backend::HostGw),
            "vxlan" => Ok(Backend::Vxlan),
            "auto" => Ok(Backend::Auto),
            _ => Err("expected vxlan, host-gw or auto".to_owned()),
        }
    }
}

impl fmt::Display for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Backend::HostGw => "host-gw",
            Backend::Vxlan => "vxlan",
            Backend::Auto => "auto",
        })
    }
}

/// This node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Node {
    pub address: IpAddr,
    /// The ranges of its pods, one a family; the first names its end of the tunnel.
    pub pods: Vec<Cidr>,
    /// The ranges of all pods of the cluster.
    pub cluster: Vec<Cidr>,
}

/// Another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    pub name: String,
    /// One a family.
    pub addresses: Vec<IpAddr>,
    pub pods: Vec<Cidr>,
}

impl Peer {
    fn address(&self, is_ipv4: bool) -> Option<IpAddr> {
        self.addresses.iter().copied().find(|address| address.is_ipv4() == is_ipv4)
    }
}

/// Where packets for a range of pods go next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hop {
    pub gateway: IpAddr,
    pub tunnel: bool,
}

/// All that is ours in the kernel.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct State {
    pub tunnel: Option<Tunnel>,
    pub routes: BTreeMap<Cidr, Hop>,
    /// Of the tunnel: which hardware address an address inside has.
    pub neighbours: BTreeMap<IpAddr, [u8; 6]>,
    /// Of the tunnel: behind which node a hardware address is.
    pub forwards: BTreeMap<[u8; 6], IpAddr>,
}

/// One step; each replaces what is there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Takes its routes and entries with it.
    RemoveTunnel,
    AddTunnel(Tunnel),
    RemoveForward([u8; 6], IpAddr),
    SetForward([u8; 6], IpAddr),
    RemoveNeighbour(IpAddr),
    SetNeighbour(IpAddr, [u8; 6]),
    RemoveRoute(Cidr),
    SetRoute(Cidr, Hop),
}

/// The MTU inside, on a link with this one, between nodes with addresses like this.
pub fn inner_mtu(backend: Backend, address: IpAddr, link_mtu: u32) -> u32 {
    let header = if address.is_ipv4() { IPV4_BYTES } else { IPV6_BYTES };
    match backend {
        Backend::HostGw => link_mtu,
        Backend::Vxlan | Backend::Auto => link_mtu.saturating_sub(TUNNEL_BYTES + header),
    }
}

/// On a link with these networks. Where routes are enough the tunnel is there all the same: a peer may see it otherwise.
pub fn wanted_on(
    networks: &[Cidr],
    backend: Backend,
    node: &Node,
    mtu: u32,
    peers: &[Peer],
) -> State {
    if backend != Backend::Auto {
        return wanted(backend, node, mtu, peers);
    }
    let shares_link = |peer: &&Peer| {
        let mut ways = peer.pods.iter().map(|pods| peer.address(pods.is_ipv4()));
        ways.all(|way| way.is_some_and(|way| networks.iter().any(|network| network.contains(&way))))
    };
    let near: Vec<Peer> = peers.iter().filter(shares_link).cloned().collect();
    let mut state = wanted(Backend::Vxlan, node, mtu, peers);
    state.routes.extend(wanted(Backend::HostGw, node, mtu, &near).routes);
    state
}

/// A node alone needs nothing. A range that is not a part of the cluster's own is left out: it would draw other packets
/// away. A tunnel carries both families between two addresses of the one that the cluster prefers.
fn wanted(backend: Backend, node: &Node, mtu: u32, peers: &[Peer]) -> State {
    let mut state = State::default();
    for peer in peers.iter().filter(|peer| !peer.addresses.contains(&node.address)) {
        let (behind, mac) = (peer.address(node.address.is_ipv4()), mac(&peer.pods));
        for pods in peer.pods.iter().filter(|pods| is_sound(node, pods)).map(Cidr::truncated) {
            let end = pods.network();
            let hop = match (backend, peer.address(pods.is_ipv4()), behind) {
                (Backend::HostGw, Some(gateway), _) => Hop { gateway, tunnel: false },
                (Backend::Vxlan, _, Some(behind)) => {
                    state.neighbours.insert(end, mac);
                    state.forwards.insert(mac, behind);
                    Hop { gateway: end, tunnel: true }
                }
                // The two have no family in common.
                _ => continue,
            };
            state.routes.insert(pods, hop);
        }
    }
    if !state.forwards.is_empty() {
        let end = |pods: &Cidr| Cidr::new(pods.network(), pods.max_prefix_len());
        state.tunnel = Some(Tunnel {
            vni: VNI,
            port: PORT,
            local: node.address,
            addresses: node.pods.iter().map(end).collect(),
            mac: mac(&node.pods),
            mtu,
        });
    }
    state
}

fn is_sound(node: &Node, pods: &Cidr) -> bool {
    let within = |cluster: &Cidr| cluster.contains(&pods.trunc());
    node.cluster.iter().any(within) && !node.pods.iter().any(|own| own.overlaps(pods))
}

/// Locally administered, and unique as the first range of the node's pods is: of IPv6 the last 32 bits of the prefix,
/// in which the nodes of a cluster differ.
fn mac(pods: &[Cidr]) -> [u8; 6] {
    let number = pods.first().map_or(0, |pods| match pods.network() {
        IpAddr::V4(address) => address.to_bits(),
        IpAddr::V6(address) => {
            address.to_bits().checked_shr(128 - u32::from(pods.prefix_len())).unwrap_or(0) as u32
        }
    });
    let [a, b, c, d] = number.to_be_bytes();
    [0x0a, 0x53, a, b, c, d]
}

/// In an order in which a packet always finds all it needs behind its route.
pub fn changes(mut found: State, wanted: &State) -> Vec<Change> {
    let mut changes = Vec::new();
    if found.tunnel != wanted.tunnel {
        if found.tunnel.is_some() {
            changes.push(Change::RemoveTunnel);
            found.routes.retain(|_, hop| !hop.tunnel);
            found.neighbours.clear();
            found.forwards.clear();
        }
        changes.extend(wanted.tunnel.clone().map(Change::AddTunnel));
    }
    let gone = found.routes.keys().filter(|pods| !wanted.routes.contains_key(pods));
    changes.extend(gone.map(|pods| Change::RemoveRoute(*pods)));
    let gone = found.neighbours.keys().filter(|end| !wanted.neighbours.contains_key(end));
    changes.extend(gone.map(|end| Change::RemoveNeighbour(*end)));
    let gone = found.forwards.iter().filter(|(mac, _)| !wanted.forwards.contains_key(*mac));
    changes.extend(gone.map(|(mac, node)| Change::RemoveForward(*mac, *node)));
    let new = wanted.forwards.iter().filter(|(mac, node)| found.forwards.get(*mac) != Some(node));
    changes.extend(new.map(|(mac, node)| Change::SetForward(*mac, *node)));
    let new = wanted.neighbours.iter().filter(|(end, mac)| found.neighbours.get(*end) != Some(mac));
    changes.extend(new.map(|(end, mac)| Change::SetNeighbour(*end, *mac)));
    let new = wanted.routes.iter().filter(|(pods, hop)| found.routes.get(*pods) != Some(hop));
    changes.extend(new.map(|(pods, hop)| Change::SetRoute(*pods, *hop)));
    changes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cidr(text: &str) -> Cidr {
        text.parse().unwrap()
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn node() -> Node {
        let address = ip("192.168.56.10");
        Node { address, pods: vec![cidr("10.42.0.0/24")], cluster: vec![cidr("10.42.0.0/16")] }
    }

    fn peer(last: u8, pods: &str) -> Peer {
        let addresses = vec![IpAddr::from([192, 168, 56, last])];
        Peer { name: format!("node-{last}"), addresses, pods: vec![cidr(pods)] }
    }

    const MAC: [u8; 6] = [0x0a, 0x53, 10, 42, 1, 0];

    #[test]
    fn a_peer_on_the_link_is_the_next_hop() {
        let state = wanted(Backend::HostGw, &node(), 1500, &[peer(11, "10.42.1.0/24")]);
        let hop = Hop { gateway: ip("192.168.56.11"), tunnel: false };
        assert_eq!(
            changes(State::default(), &state),
            [Change::SetRoute(cidr("10.42.1.0/24"), hop)]
        );
        assert_eq!(changes(state.clone(), &state), []);
        assert_eq!(changes(state, &State::default()), [Change::RemoveRoute(cidr("10.42.1.0/24"))]);
    }

    #[test]
    fn a_tunnel_is_made_with_the_first_peer_and_its_entries_come_before_the_route() {
        assert_eq!(wanted(Backend::Vxlan, &node(), 1450, &[]), State::default());
        let state = wanted(Backend::Vxlan, &node(), 1450, &[peer(11, "10.42.1.0/24")]);
        let end = ip("10.42.1.0");
        let tunnel = Tunnel {
            vni: VNI,
            port: PORT,
            local: node().address,
            addresses: [cidr("10.42.0.0/32")].into(),
            mac: [0x0a, 0x53, 10, 42, 0, 0],
            mtu: 1450,
        };
        let hop = Hop { gateway: end, tunnel: true };
        let entries = [
            Change::SetForward(MAC, ip("192.168.56.11")),
            Change::SetNeighbour(end, MAC),
            Change::SetRoute(cidr("10.42.1.0/24"), hop),
        ];
        let all = [&[Change::AddTunnel(tunnel.clone())][..], &entries].concat();
        assert_eq!(changes(State::default(), &state), all);
        // With another address of this node the tunnel is made anew, and all its entries.
        let mut moved = state.clone();
        let tunnel = Tunnel { local: ip("192.168.56.99"), ..tunnel };
        moved.tunnel = Some(tunnel.clone());
        let all = [&[Change::RemoveTunnel, Change::AddTunnel(tunnel)][..], &entries].concat();
        assert_eq!(changes(state, &moved), all);
    }

    #[test]
    fn a_peer_that_moved_changes_one_entry_and_one_that_left_takes_its_own_along() {
        let of = |peers: &[Peer]| wanted(Backend::Vxlan, &node(), 1450, peers);
        let (one, other) = (peer(11, "10.42.1.0/24"), peer(12, "10.42.2.0/24"));
        let both = of(&[one.clone(), other.clone()]);
        let moved = Peer { addresses: vec![ip("192.168.56.50")], ..one };
        assert_eq!(
            changes(both.clone(), &of(&[moved.clone(), other.clone()])),
            [Change::SetForward(MAC, moved.addresses[0])]
        );
        assert_eq!(
            changes(both, &of(&[other])),
            [
                Change::RemoveRoute(cidr("10.42.1.0/24")),
                Change::RemoveNeighbour(ip("10.42.1.0")),
                Change::RemoveForward(MAC, ip("192.168.56.11")),
            ]
        );
    }

    #[test]
    fn a_range_that_is_not_the_clusters_draws_nothing_away() {
        for pods in ["0.0.0.0/0", "10.0.0.0/8", "10.43.0.0/24", "10.42.0.128/25", "fd00::/64"] {
            let state = wanted(Backend::HostGw, &node(), 1500, &[peer(11, pods)]);
            assert_eq!(state, State::default(), "{pods}");
        }
        let own = Peer { addresses: vec![node().address], ..peer(11, "10.42.1.0/24") };
        assert_eq!(wanted(Backend::Vxlan, &node(), 1450, &[own]), State::default());
    }

    #[test]
    fn only_who_is_on_another_link_is_behind_the_tunnel() {
        let far = Peer { addresses: vec![ip("172.16.0.12")], ..peer(12, "10.42.2.0/24") };
        let peers = [peer(11, "10.42.1.0/24"), far];
        let state = wanted_on(&[cidr("192.168.56.10/24")], Backend::Auto, &node(), 1450, &peers);
        let near = Hop { gateway: ip("192.168.56.11"), tunnel: false };
        let far = Hop { gateway: ip("10.42.2.0"), tunnel: true };
        let routes = [(cidr("10.42.1.0/24"), near), (cidr("10.42.2.0/24"), far)];
        assert_eq!(state.routes, routes.into());
        assert_eq!(state.forwards.len(), 2, "the near one may send through it");
        assert_eq!(inner_mtu(Backend::Auto, ip("192.0.2.1"), 1500), 1450);
    }

    fn dual_node() -> Node {
        let mut node = node();
        node.pods.push(cidr("fd42::/64"));
        node.cluster.push(cidr("fd42::/56"));
        node
    }

    fn dual_peer() -> Peer {
        let mut peer = peer(11, "10.42.1.0/24");
        peer.addresses.push(ip("fd01::11"));
        peer.pods.push(cidr("fd42:0:0:1::/64"));
        peer
    }

    #[test]
    fn both_families_go_by_the_nodes_addresses_of_the_same() {
        let state = wanted(Backend::HostGw, &dual_node(), 1500, &[dual_peer()]);
        let hop = |gateway: &str| Hop { gateway: ip(gateway), tunnel: false };
        assert_eq!(
            changes(State::default(), &state),
            [
                Change::SetRoute(cidr("10.42.1.0/24"), hop("192.168.56.11")),
                Change::SetRoute(cidr("fd42:0:0:1::/64"), hop("fd01::11")),
            ]
        );
        let lame = Peer { addresses: vec![ip("192.168.56.11")], ..dual_peer() };
        let state = wanted(Backend::HostGw, &dual_node(), 1500, &[lame]);
        assert_eq!(state.routes.len(), 1, "no way for IPv6 to a node that has no such address");
    }

    #[test]
    fn one_tunnel_carries_both_families() {
        // Even to a node without an IPv6 address of its own.
        let peer = Peer { addresses: vec![ip("192.168.56.11")], ..dual_peer() };
        let state = wanted(Backend::Vxlan, &dual_node(), 1450, &[peer]);
        let tunnel = state.tunnel.clone().unwrap();
        assert_eq!(tunnel.addresses, [cidr("10.42.0.0/32"), cidr("fd42::/128")].into());
        assert_eq!(state.forwards, [(MAC, ip("192.168.56.11"))].into());
        assert_eq!(state.neighbours, [(ip("10.42.1.0"), MAC), (ip("fd42:0:0:1::"), MAC)].into());
        let hop = Hop { gateway: ip("fd42:0:0:1::"), tunnel: true };
        assert_eq!(state.routes[&cidr("fd42:0:0:1::/64")], hop);
    }

    #[test]
    fn a_cluster_of_ipv6_alone() {
        let node = Node {
            address: ip("fd01::10"),
            pods: vec![cidr("fd42:0:0:7::/64")],
            cluster: vec![cidr("fd42::/56")],
        };
        let peer = Peer {
            name: "b".into(),
            addresses: vec![ip("fd01::11")],
            pods: vec![cidr("fd42:0:0:8::/64")],
        };
        let state = wanted(Backend::Vxlan, &node, 1430, &[peer]);
        assert_eq!(state.tunnel.unwrap().mac, [0x0a, 0x53, 0, 0, 0, 7]);
        assert_eq!(state.forwards, [([0x0a, 0x53, 0, 0, 0, 8], ip("fd01::11"))].into());
        assert_eq!(inner_mtu(Backend::Vxlan, node.address, 1500), 1430);
        assert_eq!(inner_mtu(Backend::Vxlan, ip("192.0.2.1"), 1500), 1450);
    }
}
