//! Brings the kernel to what the plan wants, and takes all of it away again.

use std::io;
use std::net::IpAddr;

use super::plan::{Backend, Change, Node, Peer, State, changes, inner_mtu, wanted_on};
use crate::addr::Cidr;
use crate::error::CniError;
use crate::exec::kernel;
use crate::netlink::Netlink;

const TUNNEL: &str = "skiff-vxlan";
/// Ethernet's, where the node's address is on none of its links, as behind a cloud's NAT.
const USUAL_MTU: u32 = 1500;

/// What packets of pods may have, with this backend, on a node with this address.
pub fn mtu(backend: Backend, address: IpAddr) -> Result<u32, CniError> {
    let link = open()?.link_of(address).map_err(kernel("look up the link of", "the node"))?;
    Ok(inner_mtu(backend, address, link.map_or(USUAL_MTU, |(_, mtu)| mtu)))
}

/// Makes the way to all peers, and removes that to all others. Says what was changed. One peer that cannot be
/// reached keeps no other from it.
pub fn apply(backend: Backend, node: &Node, peers: &[Peer]) -> Result<Vec<Change>, CniError> {
    let mtu = mtu(backend, node.address)?;
    let mut netlink = open()?;
    let networks = networks_of(&mut netlink, node.address)?;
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

/// Of the link with this address.
fn networks_of(netlink: &mut Netlink, address: IpAddr) -> Result<Vec<Cidr>, CniError> {
    let failed = |error| kernel("look up the link of", "the node")(error);
    match netlink.link_of(address).map_err(failed)? {
        Some((index, _)) => netlink.addresses(index).map_err(failed),
        None => Ok(Vec::new()),
    }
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
        state.routes = netlink.routes_to_nodes(index)?;
        if let Some((index, tunnel)) = tunnel {
            (state.neighbours, state.forwards) = netlink.entries(index)?;
            state.tunnel = Some(tunnel);
        }
        Ok(state)
    };
    look().map_err(kernel("inspect", "the routes to other nodes"))
}

fn carry_out(netlink: &mut Netlink, change: &Change) -> io::Result<()> {
    let index = |netlink: &mut Netlink| {
        let link = netlink.link(TUNNEL)?;
        link.map(|link| link.index).ok_or_else(|| io::Error::from_raw_os_error(libc::ENODEV))
    };
    match change {
        Change::RemoveTunnel => netlink.delete_link(TUNNEL).map(drop),
        Change::AddTunnel(tunnel) => netlink.add_tunnel(TUNNEL, tunnel),
        Change::SetForward(mac, node) => {
            let tunnel = index(netlink)?;
            netlink.set_forward(tunnel, *mac, *node)
        }
        Change::RemoveForward(mac, node) => {
            let tunnel = index(netlink)?;
            netlink.remove_forward(tunnel, *mac, *node)
        }
        Change::SetNeighbour(end, mac) => {
            let tunnel = index(netlink)?;
            netlink.set_neighbour(tunnel, *end, *mac)
        }
        Change::RemoveNeighbour(end) => {
            let tunnel = index(netlink)?;
            netlink.remove_neighbour(tunnel, *end)
        }
        Change::SetRoute(pods, hop) => {
            let tunnel = if hop.tunnel { Some(index(netlink)?) } else { None };
            netlink.set_route(*pods, hop.gateway, tunnel)
        }
        Change::RemoveRoute(pods) => netlink.remove_route(*pods),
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
