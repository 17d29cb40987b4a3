//! What the kernel must have for the other nodes, and what to change for it. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use skiff_host::rtnetlink::{Link, Tunnel};

use super::model::{Backend, IPV6_MIN_MTU, Node, Peer, VNI, VXLAN_LINK, VXLAN_PORT};
use crate::addr::Cidr;

/// Where packets for a range of pods go next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hop {
    /// A node on the same link.
    Direct(IpAddr),
    /// A node's end of the VXLAN tunnel.
    Vxlan(IpAddr),
    Wireguard,
    Unreachable,
}

/// The routes to other nodes, and the VXLAN tunnel.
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
    RemoveLink(&'static str),
    AddTunnel(Tunnel),
    AddWireguard {
        mtu: u32,
    },
    AddBridge {
        mtu: u32,
    },
    AttachPort {
        name: String,
        alias: String,
        isolated: bool,
    },
    SetMtu(String, u32),
    SetUp(String),
    AddAddress(String, Cidr),
    RemoveAddress(String, Cidr),
    RemoveForward([u8; 6], IpAddr),
    SetForward([u8; 6], IpAddr),
    RemoveNeighbour(IpAddr),
    SetNeighbour(IpAddr, [u8; 6]),
    RemoveRoute(Cidr),
    SetRoute(Cidr, Hop),
}

/// The largest packet that fits on the link with the backend's headers. IPv6 needs 1280 bytes even if they do
/// not fit, so the tunnel's packets are then fragmented.
pub fn default_mtu(link_mtu: u32, overhead: u32, has_ipv6: bool) -> u32 {
    link_mtu.saturating_sub(overhead).max(if has_ipv6 { IPV6_MIN_MTU } else { 0 })
}

/// `networks` are those of the node's link. A node without peers needs no VXLAN tunnel. With `auto` there is one
/// even if all peers are on the link, because a peer may see that differently.
pub fn wanted(networks: &[Cidr], node: &Node, peers: &[Peer]) -> State {
    if node.backend == Backend::Wireguard {
        let mut state = closed(&node.cluster);
        let ranges = peers.iter().flat_map(|peer| node.ranges_of(peer));
        state.routes.extend(ranges.map(|pods| (pods, Hop::Wireguard)));
        return state;
    }
    let shares_link = |peer: &Peer| {
        let mut ways = peer.pods.iter().map(|pods| peer.address(pods.is_ipv4()));
        ways.all(|way| way.is_some_and(|way| networks.iter().any(|network| network.contains(&way))))
    };
    let mut state = State::default();
    for peer in peers.iter().filter(|peer| !peer.addresses.contains(&node.address)) {
        let is_direct =
            node.backend == Backend::HostGw || (node.backend == Backend::Auto && shares_link(peer));
        // The tunnel carries both families between two addresses of the cluster's first family.
        let behind = peer.address(node.address.is_ipv4()).filter(|_| node.backend.uses_vxlan());
        for pods in node.ranges_of(peer) {
            if let Some(behind) = behind {
                state.neighbours.insert(pods.network(), mac(&peer.pods));
                state.forwards.insert(mac(&peer.pods), behind);
                state.routes.insert(pods, Hop::Vxlan(pods.network()));
            }
            if let Some(gateway) = peer.address(pods.is_ipv4()).filter(|_| is_direct) {
                state.routes.insert(pods, Hop::Direct(gateway));
            }
        }
    }
    if !state.forwards.is_empty() {
        state.tunnel = Some(Tunnel {
            vni: VNI,
            port: VXLAN_PORT,
            local: node.address,
            addresses: node.tunnel_addresses(),
            mac: mac(&node.pods),
            mtu: node.mtu,
            up: true,
        });
    }
    state
}

/// No route to the pods of other nodes, not even the default route.
pub fn closed(cluster: &[Cidr]) -> State {
    let routes = cluster.iter().map(|range| (range.truncated(), Hop::Unreachable));
    State { routes: routes.collect(), ..State::default() }
}

/// Gives a link its MTU and addresses, and brings it up. `found` is `None` for a link that is about to be created
/// with this MTU. Other addresses stay unless they are in `cluster`.
pub fn link_changes(
    name: &str,
    found: Option<&Link>,
    mtu: u32,
    addresses: &BTreeSet<Cidr>,
    cluster: &[Cidr],
) -> Vec<Change> {
    let held: &[Cidr] = found.map_or(&[], |link| &link.addresses);
    let mut changes = Vec::new();
    // First, because a link with a small MTU accepts no IPv6 address.
    if found.is_some_and(|link| link.mtu != mtu) {
        changes.push(Change::SetMtu(name.to_owned(), mtu));
    }
    if !found.is_some_and(|link| link.up) {
        changes.push(Change::SetUp(name.to_owned()));
    }
    let stale = held.iter().filter(|address| {
        !addresses.contains(address) && cluster.iter().any(|range| range.contains(&address.addr()))
    });
    changes.extend(stale.map(|address| Change::RemoveAddress(name.to_owned(), *address)));
    let missing = addresses.iter().filter(|address| !held.contains(address));
    changes.extend(missing.map(|address| Change::AddAddress(name.to_owned(), *address)));
    changes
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

/// In an order in which a packet always finds all it needs behind its route, and never takes the default
/// route if the cluster CIDR is to be unreachable.
pub fn changes(mut found: State, wanted: &State) -> Vec<Change> {
    let is_new = |(pods, hop): &(&Cidr, &Hop)| found.routes.get(*pods) != Some(hop);
    let first = wanted.routes.iter().filter(is_new).filter(|(_, hop)| **hop == Hop::Unreachable);
    let first: Vec<(Cidr, Hop)> = first.map(|(pods, hop)| (*pods, *hop)).collect();
    let mut changes = Vec::from_iter(first.iter().map(|(pods, hop)| Change::SetRoute(*pods, *hop)));
    found.routes.extend(first);
    if found.tunnel != wanted.tunnel {
        if found.tunnel.is_some() {
            changes.push(Change::RemoveLink(VXLAN_LINK));
            found.routes.retain(|_, hop| !matches!(hop, Hop::Vxlan(_)));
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
    use super::super::model::fixtures::*;
    use super::*;

    const MAC: [u8; 6] = [0x0a, 0x53, 10, 42, 1, 0];

    #[test]
    fn a_peer_on_the_link_is_the_next_hop() {
        let state = wanted(&[], &node(Backend::HostGw), &[peer(11, "10.42.1.0/24")]);
        let hop = Hop::Direct(ip("192.168.56.11"));
        assert_eq!(
            changes(State::default(), &state),
            [Change::SetRoute(cidr("10.42.1.0/24"), hop)]
        );
        assert_eq!(changes(state.clone(), &state), []);
        assert_eq!(changes(state, &State::default()), [Change::RemoveRoute(cidr("10.42.1.0/24"))]);
    }

    #[test]
    fn a_tunnel_is_made_with_the_first_peer_and_its_entries_come_before_the_route() {
        assert_eq!(wanted(&[], &node(Backend::Vxlan), &[]), State::default());
        let state = wanted(&[], &node(Backend::Vxlan), &[peer(11, "10.42.1.0/24")]);
        let end = ip("10.42.1.0");
        let tunnel = Tunnel {
            vni: VNI,
            port: VXLAN_PORT,
            local: ip("192.168.56.10"),
            addresses: [cidr("10.42.0.0/32")].into(),
            mac: [0x0a, 0x53, 10, 42, 0, 0],
            mtu: 1450,
            up: true,
        };
        let hop = Hop::Vxlan(end);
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
        let all =
            [&[Change::RemoveLink(VXLAN_LINK), Change::AddTunnel(tunnel)][..], &entries].concat();
        assert_eq!(changes(state, &moved), all);
    }

    #[test]
    fn a_peer_that_moved_changes_one_entry_and_one_that_left_takes_its_own_along() {
        let of = |peers: &[Peer]| wanted(&[], &node(Backend::Vxlan), peers);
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
            let state = wanted(&[], &node(Backend::HostGw), &[peer(11, pods)]);
            assert_eq!(state, State::default(), "{pods}");
        }
        let own = Peer { addresses: vec![ip("192.168.56.10")], ..peer(11, "10.42.1.0/24") };
        assert_eq!(wanted(&[], &node(Backend::Vxlan), &[own]), State::default());
    }

    #[test]
    fn only_who_is_on_another_link_is_behind_the_tunnel() {
        let far = Peer { addresses: vec![ip("172.16.0.12")], ..peer(12, "10.42.2.0/24") };
        let peers = [peer(11, "10.42.1.0/24"), far];
        let state = wanted(&[cidr("192.168.56.10/24")], &node(Backend::Auto), &peers);
        let near = Hop::Direct(ip("192.168.56.11"));
        let far = Hop::Vxlan(ip("10.42.2.0"));
        let routes = [(cidr("10.42.1.0/24"), near), (cidr("10.42.2.0/24"), far)];
        assert_eq!(state.routes, routes.into());
        assert_eq!(state.forwards.len(), 2, "the near one may send through it");
    }

    fn dual_node(backend: Backend) -> Node {
        let mut node = node(backend);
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
        let state = wanted(&[], &dual_node(Backend::HostGw), &[dual_peer()]);
        let hop = |gateway: &str| Hop::Direct(ip(gateway));
        assert_eq!(
            changes(State::default(), &state),
            [
                Change::SetRoute(cidr("10.42.1.0/24"), hop("192.168.56.11")),
                Change::SetRoute(cidr("fd42:0:0:1::/64"), hop("fd01::11")),
            ]
        );
        let lame = Peer { addresses: vec![ip("192.168.56.11")], ..dual_peer() };
        let state = wanted(&[], &dual_node(Backend::HostGw), &[lame]);
        assert_eq!(state.routes.len(), 1, "no way for IPv6 to a node that has no such address");
    }

    #[test]
    fn one_tunnel_carries_both_families() {
        // Even to a node without an IPv6 address of its own.
        let peer = Peer { addresses: vec![ip("192.168.56.11")], ..dual_peer() };
        let state = wanted(&[], &dual_node(Backend::Vxlan), &[peer]);
        let tunnel = state.tunnel.clone().unwrap();
        assert_eq!(tunnel.addresses, [cidr("10.42.0.0/32"), cidr("fd42::/128")].into());
        assert_eq!(state.forwards, [(MAC, ip("192.168.56.11"))].into());
        assert_eq!(state.neighbours, [(ip("10.42.1.0"), MAC), (ip("fd42:0:0:1::"), MAC)].into());
        let hop = Hop::Vxlan(ip("fd42:0:0:1::"));
        assert_eq!(state.routes[&cidr("fd42:0:0:1::/64")], hop);
    }

    #[test]
    fn a_cluster_of_ipv6_alone() {
        let node = Node {
            address: ip("fd01::10"),
            pods: vec![cidr("fd42:0:0:7::/64")],
            cluster: vec![cidr("fd42::/56")],
            ..node(Backend::Vxlan)
        };
        let peer = Peer {
            name: "b".into(),
            addresses: vec![ip("fd01::11")],
            pods: vec![cidr("fd42:0:0:8::/64")],
            ..Peer::default()
        };
        let state = wanted(&[], &node, &[peer]);
        assert_eq!(state.tunnel.unwrap().mac, [0x0a, 0x53, 0, 0, 0, 7]);
        assert_eq!(state.forwards, [([0x0a, 0x53, 0, 0, 0, 8], ip("fd01::11"))].into());
    }

    #[test]
    fn the_default_mtu_leaves_room_for_the_headers_but_keeps_ipv6_working() {
        for (backend, address, link, has_ipv6, expected) in [
            (Backend::HostGw, "192.0.2.1", 1500, false, 1500),
            (Backend::Vxlan, "192.0.2.1", 1500, true, 1450),
            (Backend::Auto, "fd01::1", 1500, true, 1430),
            (Backend::Wireguard, "192.0.2.1", 1500, false, 1420),
            (Backend::Vxlan, "192.0.2.1", 1280, false, 1230),
            (Backend::Vxlan, "192.0.2.1", 1280, true, 1280),
        ] {
            assert_eq!(default_mtu(link, backend.overhead(ip(address)), has_ipv6), expected);
        }
    }

    #[test]
    fn a_switch_to_wireguard_blocks_the_default_route_before_it_removes_the_tunnel() {
        let peers = [peer(11, "10.42.1.0/24")];
        let before = wanted(&[], &node(Backend::Vxlan), &peers);
        assert_eq!(
            changes(before, &wanted(&[], &node(Backend::Wireguard), &peers)),
            [
                Change::SetRoute(cidr("10.42.0.0/16"), Hop::Unreachable),
                Change::RemoveLink(VXLAN_LINK),
                Change::SetRoute(cidr("10.42.1.0/24"), Hop::Wireguard),
            ]
        );
    }
}
