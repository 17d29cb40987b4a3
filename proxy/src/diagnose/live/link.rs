//! Routes, and the links of pods.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use skiff_host::rtnetlink::Netlink;
use skiff_proto::model::TracedRoute;

use super::pod::within;

/// What a pod's link is called within it, by every plugin that follows CNI's convention.
const POD_LINK: &str = "eth0";

/// How the node sends to an address.
pub fn route(to: IpAddr) -> io::Result<TracedRoute> {
    let route = Netlink::open()?.route_to(to)?;
    Ok(TracedRoute {
        device: name_of(route.link),
        gateway: route.gateway.map(|gateway| gateway.to_string()).unwrap_or_default(),
        source: route.source.map(|source| source.to_string()).unwrap_or_default(),
        local: route.is_local,
        listens: None,
    })
}

/// The link to which the node forwards a packet between two of its pods. A routing rule may select
/// another one than for the node's own packets.
pub fn between_pods(from: IpAddr, to: IpAddr) -> Option<String> {
    let mut netlink = Netlink::open().ok()?;
    let bridge = netlink.index(skiff_cni::names::POD_BRIDGE).ok()?;
    let mut is_pod = |address| netlink.route_to(address).is_ok_and(|route| route.link == bridge);
    if !is_pod(from) || !is_pod(to) {
        return None;
    }
    skiff_cni::routing::forwards_to(bridge, from, to).map(name_of)
}

fn name_of(index: u32) -> String {
    nix::net::if_::if_indextoname(index).unwrap_or_default().to_string_lossy().into_owned()
}

/// The node's end of the link of a pod, and the bridge that it is a port of.
pub fn of_pod(network: &Path) -> io::Result<(String, String)> {
    let missing = || io::Error::from_raw_os_error(libc::ENODEV);
    let inside = within(network, || Netlink::open()?.link(POD_LINK))?.ok_or_else(missing)?;
    let peer =
        inside.peer.ok_or_else(|| io::Error::other("the interface is not part of a veth pair"))?;
    let outside = Netlink::open()?.link_at(peer)?.ok_or_else(missing)?;
    Ok((outside.name, outside.controller.map(name_of).unwrap_or_default()))
}
