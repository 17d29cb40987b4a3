//! Reads the kernel's routes and links, and applies the plan's changes.

use std::io;
use std::net::IpAddr;

use skiff_host::netlink::ignore;
use skiff_host::rtnetlink::{Address, KernelRoute, Link, NODE_ROUTE_PROTOCOL, Netlink};
use skiff_requirements::{Cause, Requirement, Unmet};

use super::model::{Backend, Peer, VXLAN_LINK, WIREGUARD_LINK};
use super::plan::{Change, Hop, State, default_mtu};
use crate::error::{CniError, kernel};
use crate::names::{POD_BRIDGE, POD_NETWORK, stable_mac};

/// Ethernet's, where the node's address is on none of its links, as behind a cloud's NAT.
const USUAL_MTU: u32 = 1500;

/// The MTU of pods on a node with this address, unless the user sets one.
pub fn pod_mtu(backend: Backend, address: IpAddr, has_ipv6: bool) -> Result<u32, CniError> {
    let link_mtu = link_of(&mut open()?, address)?.map_or(USUAL_MTU, |link| link.mtu);
    Ok(default_mtu(link_mtu, backend.overhead(address), has_ipv6))
}

pub fn open() -> Result<Netlink, CniError> {
    Netlink::open().map_err(kernel("open", "a netlink socket"))
}

/// The link that has this address.
pub fn link_of(netlink: &mut Netlink, address: IpAddr) -> Result<Option<Link>, CniError> {
    let link = netlink.addresses().and_then(|all| {
        let found = all.iter().find(|found| found.cidr.addr() == address);
        found.map_or(Ok(None), |found| netlink.link_at(found.link))
    });
    link.map_err(kernel("look up the link of", "the node"))
}

pub fn find(netlink: &mut Netlink, name: &str) -> Result<Option<Link>, CniError> {
    netlink.link(name).map_err(kernel("look up link", name))
}

pub fn observe(netlink: &mut Netlink) -> Result<State, CniError> {
    let mut look = || -> io::Result<State> {
        let mut state = State::default();
        let tunnel = netlink.tunnel(VXLAN_LINK)?;
        let vxlan = tunnel.as_ref().map(|(index, _)| *index);
        let wireguard = netlink.index(WIREGUARD_LINK).ok();
        for KernelRoute { dst, gateway, link, protocol, .. } in netlink.routes()? {
            let hop = match gateway {
                _ if protocol != NODE_ROUTE_PROTOCOL => continue,
                Some(end) if Some(link) == vxlan => Hop::Vxlan(end),
                Some(node) => Hop::Direct(node),
                None if Some(link) == wireguard => Hop::Wireguard,
                None => Hop::Unreachable,
            };
            state.routes.insert(dst, hop);
        }
        if let Some((index, tunnel)) = tunnel {
            (state.neighbours, state.forwards) = netlink.entries(index)?;
            state.tunnel = Some(tunnel);
        }
        Ok(state)
    };
    look().map_err(kernel("inspect", "the routes to other nodes"))
}

/// Appends the changes that succeed to `done`. A failure, such as one unreachable peer, does not stop the others.
pub fn apply(
    netlink: &mut Netlink,
    changes: Vec<Change>,
    peers: &[Peer],
    done: &mut Vec<Change>,
) -> Result<(), CniError> {
    let mut errors = Vec::new();
    for change in changes {
        let Err(error) = carry_out(netlink, &change) else {
            done.push(change);
            continue;
        };
        // The link is gone: its pod has ended, or an earlier change failed, or a notification is on its way.
        if error.raw_os_error() != Some(libc::ENODEV) {
            errors.push(explain(&change, peers, error));
        }
    }
    CniError::gather(errors)
}

fn carry_out(netlink: &mut Netlink, change: &Change) -> io::Result<()> {
    let link = match change {
        Change::SetMtu(name, _)
        | Change::SetUp(name)
        | Change::AddAddress(name, _)
        | Change::RemoveAddress(name, _)
        | Change::AttachPort { name, .. } => netlink.index(name)?,
        Change::SetForward(..)
        | Change::RemoveForward(..)
        | Change::SetNeighbour(..)
        | Change::RemoveNeighbour(_)
        | Change::SetRoute(_, Hop::Vxlan(_)) => netlink.index(VXLAN_LINK)?,
        Change::SetRoute(_, Hop::Wireguard) => netlink.index(WIREGUARD_LINK)?,
        _ => 0,
    };
    match change {
        Change::RemoveLink(name) => netlink.delete_link(name).map(drop),
        Change::AddTunnel(tunnel) => netlink.add_tunnel(VXLAN_LINK, tunnel),
        Change::AddWireguard { mtu } => netlink.create_wireguard(WIREGUARD_LINK, *mtu),
        Change::AddBridge { mtu } => add_bridge(netlink, *mtu),
        Change::AttachPort { alias, isolated, .. } => {
            let bridge = netlink.index(POD_BRIDGE)?;
            netlink.attach_port(link, alias, bridge)?;
            if *isolated {
                netlink.set_isolated(link)?;
            }
            netlink.set_hairpin(link)
        }
        Change::SetMtu(_, mtu) => netlink.set_mtu(link, *mtu),
        Change::SetUp(_) => netlink.set_up(link),
        Change::AddAddress(_, address) => {
            netlink.add_address(Address { skip_dad: true, ..Address::new(link, *address) })
        }
        Change::RemoveAddress(_, address) => netlink.remove_address(link, *address),
        Change::SetForward(mac, node) => netlink.set_forward(link, *mac, *node),
        Change::RemoveForward(mac, node) => netlink.remove_forward(link, *mac, *node),
        Change::SetNeighbour(end, mac) => netlink.set_neighbour(link, *end, *mac),
        Change::RemoveNeighbour(end) => netlink.remove_neighbour(link, *end),
        Change::SetRoute(pods, hop) => match hop {
            Hop::Direct(node) => netlink.set_node_route(*pods, Some(*node), None),
            Hop::Vxlan(end) => netlink.set_node_route(*pods, Some(*end), Some(link)),
            Hop::Wireguard => netlink.set_node_route(*pods, None, Some(link)),
            Hop::Unreachable => netlink.set_unreachable(*pods),
        },
        Change::RemoveRoute(pods) => netlink.remove_node_route(*pods),
    }
}

/// As the plugin creates it. The hardware address is the same, so the pods' neighbour entries stay valid.
fn add_bridge(netlink: &mut Netlink, mtu: u32) -> io::Result<()> {
    let mac = stable_mac(&["bridge", POD_NETWORK, POD_BRIDGE]);
    netlink.create_bridge(POD_BRIDGE, mac, mtu, true)?;
    let accept_ra = format!("/proc/sys/net/ipv6/conf/{POD_BRIDGE}/accept_ra");
    ignore(&[libc::ENOENT], std::fs::write(accept_ra, "0"))
}

fn explain(change: &Change, peers: &[Peer], error: io::Error) -> CniError {
    let message = match (change, error.raw_os_error().unwrap_or_default()) {
        (Change::AddTunnel(_), libc::EOPNOTSUPP) => {
            let fix = Unmet::new(Requirement::Vxlan, Cause::NoModule).fix;
            format!("this kernel has no VXLAN (CONFIG_VXLAN): {fix}")
        }
        (Change::AddWireguard { .. }, libc::EOPNOTSUPP) => {
            let fix = Unmet::new(Requirement::Wireguard, Cause::NoModule).fix;
            format!(
                "this kernel has no WireGuard (CONFIG_WIREGUARD), so traffic to the pods of other nodes is blocked: {fix}"
            )
        }
        (Change::AddTunnel(_), libc::EADDRINUSE) => port_in_use(Backend::Vxlan),
        (Change::SetUp(_), libc::EADDRINUSE) => port_in_use(Backend::Wireguard),
        (Change::SetRoute(pods, Hop::Direct(gateway)), libc::ENETUNREACH | libc::EHOSTUNREACH) => {
            let peer = peers.iter().find(|peer| peer.pods.contains(pods));
            format!(
                "node {} at {gateway} is not on a directly connected network, so host-gw cannot reach its pods: start the server with --network-backend vxlan",
                peer.map_or("?", |peer| &peer.name)
            )
        }
        _ => return kernel("update the pod network:", &format!("{change:?}"))(error),
    };
    CniError::Conflict(message)
}

fn port_in_use(backend: Backend) -> String {
    let port = backend.udp_port().unwrap_or_default();
    format!("another program uses UDP port {port}, which the {backend} backend needs")
}
