//! Repairs the pods' bridge and its ports, which the plugin sets up only when a pod starts.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv6Addr};

use skiff_host::rtnetlink::{Link, LinkKind, MAIN_TABLE, Netlink};

use super::model::Node;
use super::plan::{Change, link_changes};
use crate::addr::Cidr;
use crate::error::{CniError, kernel};
use crate::names::{POD_BRIDGE, POD_NETWORK, alias_owner, host_veth};

#[derive(Debug)]
pub struct Bridge {
    link: Option<Link>,
    /// The destinations of its routes.
    routes: Vec<Cidr>,
    /// The host end of each pod's veth pair, attached or not, with the MTU that it needs.
    ports: Vec<(Link, u32)>,
}

pub fn observe(netlink: &mut Netlink, pod_mtu: u32) -> Result<Bridge, CniError> {
    let mut look = || -> io::Result<Bridge> {
        let mut ports = Vec::new();
        for port in netlink.links()?.into_iter().filter(is_pod_port) {
            // A pod keeps the MTU that it started with.
            let inside = if port.mtu < pod_mtu { netlink.peer_mtu(port.index)? } else { None };
            let mtu = inside.map_or(port.mtu, |inside| inside.clamp(port.mtu, pod_mtu));
            ports.push((port, mtu));
        }
        let link = netlink.link(POD_BRIDGE)?;
        let index = link.as_ref().map(|link| link.index);
        let routes = netlink.routes()?.into_iter();
        let routes = routes.filter(|route| Some(route.link) == index && route.table == MAIN_TABLE);
        Ok(Bridge { link, routes: routes.map(|route| route.dst).collect(), ports })
    };
    let found = look().map_err(kernel("inspect bridge", POD_BRIDGE))?;
    if found.link.as_ref().is_some_and(|link| link.kind != LinkKind::Bridge) {
        let message = format!("link {POD_BRIDGE} is not a bridge: rename or delete it");
        return Err(CniError::Conflict(message));
    }
    Ok(found)
}

fn is_pod_port(link: &Link) -> bool {
    let owner = link.alias.as_deref().and_then(|alias| alias_owner(POD_NETWORK, alias));
    owner.is_some_and(|(container, ifname)| host_veth(POD_NETWORK, container, ifname) == link.name)
}

/// Pure. A node with peers has the bridge even without pods, because they probe its gateway address.
pub fn changes(found: &Bridge, node: &Node, has_peers: bool) -> Vec<Change> {
    if found.ports.is_empty() && !has_peers {
        return Vec::new();
    }
    let bridge = found.link.as_ref();
    let mtu = match found.ports.iter().map(|(_, mtu)| *mtu).min() {
        Some(smallest) => smallest.min(node.mtu),
        // The kernel resets the MTU when the last port leaves.
        None => bridge.map_or(node.mtu, |bridge| bridge.mtu.max(node.mtu)),
    };
    let mut changes = Vec::from_iter(bridge.is_none().then_some(Change::AddBridge { mtu }));
    for (port, mtu) in &found.ports {
        if port.mtu != *mtu {
            changes.push(Change::SetMtu(port.name.clone(), *mtu));
        }
        let is_attached = bridge.is_some_and(|bridge| port.controller == Some(bridge.index));
        if !is_attached || !port.up || port.hairpin == Some(false) {
            let name = port.name.clone();
            let alias = port.alias.clone().unwrap_or_default();
            changes.push(Change::AttachPort { name, alias, isolated: node.routes_between_pods });
        }
    }
    let gateways: BTreeSet<Cidr> = node.pods.iter().map(gateway).collect();
    changes.extend(link_changes(POD_BRIDGE, bridge, mtu, &gateways, &node.cluster));
    for gateway in gateways {
        let has_address = bridge.is_some_and(|link| link.up && link.addresses.contains(&gateway));
        // The kernel adds the route with the address.
        if has_address && !found.routes.contains(&gateway.truncated()) {
            changes.push(Change::RemoveAddress(POD_BRIDGE.to_owned(), gateway));
            changes.push(Change::AddAddress(POD_BRIDGE.to_owned(), gateway));
        }
    }
    // Without a link-local address, the kernel cannot look up the pods to which it forwards IPv6.
    let is_link_local =
        |cidr: &Cidr| matches!(cidr.addr(), IpAddr::V6(ip) if ip.is_unicast_link_local());
    if node.pods.iter().any(|pods| !pods.is_ipv4())
        && !found.ports.is_empty()
        && bridge.is_some_and(|link| link.up && !link.addresses.iter().any(is_link_local))
    {
        let address = Cidr::new(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 1).into(), 64);
        changes.push(Change::AddAddress(POD_BRIDGE.to_owned(), address));
    }
    changes
}

/// The second address of a pod CIDR.
fn gateway(pods: &Cidr) -> Cidr {
    let address = match pods.network() {
        IpAddr::V4(first) => IpAddr::V4((first.to_bits() | 1).into()),
        IpAddr::V6(first) => IpAddr::V6((first.to_bits() | 1).into()),
    };
    Cidr::new(address, pods.prefix_len())
}
