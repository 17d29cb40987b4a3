//! Brings the kernel to what the plan wants, and takes all of it away again.

use std::io;
use std::net::IpAddr;

use skiff_host::rtnetlink::{KernelRoute, Link, NODE_ROUTE_PROTOCOL, Netlink};

use super::plan::{Backend, Change, Hop, Node, Peer, State, changes, inner_mtu, wanted_on};
use crate::error::CniError;
use crate::exec::kernel;

const TUNNEL: &str = "skiff-vxlan";
/// Ethernet's, where the node's address is on none of its links, as behind a cloud's NAT.
const USUAL_MTU: u32 = 1500;

/// What packets of pods may have, with this backend, on a node with this address.
pub fn mtu(backend: Backend, address: IpAddr) -> Result<u32, CniError> {
    let link = link_of(&mut open()?, address)?;
    Ok(inner_mtu(backend, address, link.map_or(USUAL_MTU, |link| link.mtu)))
}

/// Makes the way to all peers, and removes that to all others. Says what was changed. One peer that cannot be
/// reached keeps no other from it.
pub fn apply(backend: Backend, node: &Node, peers: &[Peer]) -> Result<Vec<Change>, CniError> {
    let mtu = mtu(backend, node.address)?;
    let mut netlink = open()?;
    let networks =
        link_of(&mut netlink, node.address)?.map(|link| link.addresses).unwrap_or_default();
    let wanted = wanted_on(&networks, backend, node, mtu, peers);
    let found = observe(&mut netlink)?;
    let (mut done, mut errors) = (Vec::new(), Vec::new());
    for change in changes(found, &wanted) {
        match carry_out(&mut netlink, &change) {
            Ok(()) => done.push(change),
            Err(error) => errors.push(explain(&change, peers, error)),
        }
    }
    CniError::gather(errors).map(|()| done)
}

/// The link that has this address.
fn link_of(netlink: &mut Netlink, address: IpAddr) -> Result<Option<Link>, CniError> {
    let link = netlink.addresses().and_then(|all| {
        let found = all.iter().find(|found| found.cidr.addr() == address);
        found.map_or(Ok(None), |found| netlink.link_at(found.link))
    });
    link.map_err(kernel("look up the link of", "the node"))
}

/// Takes tunnel and routes away; nothing there is fine. Says whether there was anything.
pub fn remove() -> Result<bool, CniError> {
    let mut netlink = open()?;
    let found = observe(&mut netlink)?;
    let (mut errors, mut removed) = (Vec::new(), false);
    for change in changes(found, &State::default()) {
        match carry_out(&mut netlink, &change) {
            Ok(()) => removed = true,
            Err(error) => errors.push(explain(&change, &[], error)),
        }
    }
    CniError::gather(errors).map(|()| removed)
}

fn open() -> Result<Netlink, CniError> {
    Netlink::open().map_err(kernel("open", "a netlink socket"))
}

fn observe(netlink: &mut Netlink) -> Result<State, CniError> {
    let mut look = || -> io::Result<State> {
        let mut state = State::default();
        let tunnel = netlink.tunnel(TUNNEL)?;
        let index = tunnel.as_ref().map(|(index, _)| *index);
        for KernelRoute { dst, gateway, link, protocol, .. } in netlink.routes()? {
            if let Some(gateway) = gateway.filter(|_| protocol == NODE_ROUTE_PROTOCOL) {
                state.routes.insert(dst, Hop { gateway, tunnel: Some(link) == index });
            }
        }
        if let Some((index, tunnel)) = tunnel {
            (state.neighbours, state.forwards) = netlink.entries(index)?;
            state.tunnel = Some(tunnel);
        }
        Ok(state)
    };
    look().map_err(kernel("inspect", "the routes to other nodes"))
}

fn carry_out(netlink: &mut Netlink, change: &Change) -> io::Result<()> {
    match change {
        Change::RemoveTunnel => netlink.delete_link(TUNNEL).map(drop),
        Change::AddTunnel(tunnel) => netlink.add_tunnel(TUNNEL, tunnel),
        Change::SetForward(mac, node) => {
            let tunnel = netlink.index(TUNNEL)?;
            netlink.set_forward(tunnel, *mac, *node)
        }
        Change::RemoveForward(mac, node) => {
            let tunnel = netlink.index(TUNNEL)?;
            netlink.remove_forward(tunnel, *mac, *node)
        }
        Change::SetNeighbour(end, mac) => {
            let tunnel = netlink.index(TUNNEL)?;
            netlink.set_neighbour(tunnel, *end, *mac)
        }
        Change::RemoveNeighbour(end) => {
            let tunnel = netlink.index(TUNNEL)?;
            netlink.remove_neighbour(tunnel, *end)
        }
        Change::SetRoute(pods, hop) => {
            let tunnel = if hop.tunnel { Some(netlink.index(TUNNEL)?) } else { None };
            netlink.set_node_route(*pods, hop.gateway, tunnel)
        }
        Change::RemoveRoute(pods) => netlink.remove_node_route(*pods),
    }
}

fn explain(change: &Change, peers: &[Peer], error: io::Error) -> CniError {
    match change {
        Change::AddTunnel(_) if error.raw_os_error() == Some(libc::EOPNOTSUPP) => CniError::Conflict(
            "this kernel has no VXLAN (CONFIG_VXLAN): where all nodes share a link, start the server with \
             --network-backend host-gw"
                .to_owned(),
        ),
        Change::SetRoute(pods, hop)
            if !hop.tunnel
                && matches!(error.raw_os_error(), Some(libc::ENETUNREACH | libc::EHOSTUNREACH)) =>
        {
            let name = peers.iter().find(|peer| peer.pods.contains(pods)).map_or("?", |peer| &peer.name);
            CniError::Conflict(format!(
                "node {name} at {} is not on a directly connected network, so host-gw cannot reach its pods: start the server with --network-backend vxlan",
                hop.gateway
            ))
        }
        _ => kernel("update the routes to other nodes:", &format!("{change:?}"))(error),
    }
}

#[cfg(test)]
mod tests {
    mod as_root {
        use nix::sched::{CloneFlags, unshare};
        use skiff_host::netns::on_new_thread;
        use skiff_host::program::Program;

        use super::super::*;

        fn ip(script: &str) -> String {
            Program::new("ip", ["-batch", "-"]).input(script).run().unwrap()
        }

        #[test]
        fn routes_to_other_nodes_are_added_once_and_removed() {
            let cidrs = |list: &str| list.split(',').map(|text| text.parse().unwrap()).collect();
            let node = Node {
                address: "192.0.2.1".parse().unwrap(),
                pods: cidrs("10.42.0.0/24,fd42::/64"),
                cluster: cidrs("10.42.0.0/16,fd42::/56"),
            };
            let peer = |address: &str, pods| Peer {
                name: address.to_owned(),
                addresses: vec![address.parse().unwrap()],
                pods: cidrs(pods),
            };
            let peers = [
                peer("192.0.2.2", "10.42.1.0/24"),
                peer("198.51.100.2", "10.42.2.0/24,fd42:0:0:2::/64"),
            ];
            let check = || {
                unshare(CloneFlags::CLONE_NEWNET)?;
                ip(
                    "link add up0 mtu 1400 up type veth peer up1\nlink set up1 up\naddress add 192.0.2.1/24 dev up0\n",
                );
                assert_eq!(mtu(Backend::Auto, node.address).unwrap(), 1350);
                apply(Backend::Auto, &node, &peers).unwrap();
                let routes = ip("route show proto 83\n");
                assert_eq!(
                    Vec::from_iter(routes.lines().map(str::trim)),
                    [
                        "10.42.1.0/24 via 192.0.2.2 dev up0",
                        "10.42.2.0/24 via 10.42.2.0 dev skiff-vxlan onlink"
                    ]
                );
                assert_eq!(apply(Backend::Auto, &node, &peers).unwrap(), []);
                assert!(!apply(Backend::Auto, &node, &peers[..1]).unwrap().is_empty());
                assert_eq!(apply(Backend::Auto, &node, &peers[..1]).unwrap(), []);
                assert!(remove().unwrap() && !remove().unwrap());
                assert_eq!(ip("route show proto 83\n"), "");
                Ok(())
            };
            on_new_thread(check).unwrap();
        }
    }
}
