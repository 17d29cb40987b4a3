//! Routes, and the links of pods. Source: linux/rtnetlink.h, linux/if_link.h.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use netlink_sys::protocols::NETLINK_ROUTE;
use skiff_proto::model::TracedRoute;

use super::pod::within;
use crate::netlink::{Connection, attribute, put};
use crate::nftables::wire::{put_address, read_address};

const GET_LINK: u16 = 18;
const GET_ROUTE: u16 = 26;
const ROUTE_DESTINATION: u16 = 1;
const ROUTE_DEVICE: u16 = 4;
const ROUTE_PREFERRED_SOURCE: u16 = 7;
const ROUTE_GATEWAY: u16 = 5;
const ROUTE_LOCAL: u8 = 2;
const LINK_NAME: u16 = 3;
/// The other end of a pair.
const LINK_PEER: u16 = 5;
const LINK_BRIDGE: u16 = 10;
/// What a pod's link is called within it, by every plugin that follows CNI's convention.
const POD_LINK: &str = "eth0";

struct Link {
    index: u32,
    name: String,
    peer: Option<u32>,
    bridge: Option<u32>,
}

/// How the node sends to an address.
pub fn route(to: IpAddr) -> io::Result<TracedRoute> {
    let mut connection = Connection::open(NETLINK_ROUTE)?;
    let (family, length) = if to.is_ipv4() { (libc::AF_INET, 32) } else { (libc::AF_INET6, 128) };
    // Family, lengths of the prefixes, type of service, table, protocol, scope, type, flags.
    let mut header = vec![0; 12];
    (header[0], header[1]) = (family as u8, length);
    let (mut address, mut attributes) = (Vec::new(), Vec::new());
    put_address(&mut address, &to);
    put(&mut attributes, ROUTE_DESTINATION, &address);
    let mut found = None;
    connection.ask(GET_ROUTE, &header, &attributes, |route| {
        let attributes = route.get(12..).unwrap_or_default();
        let device = attribute(attributes, ROUTE_DEVICE).and_then(number);
        let gateway = attribute(attributes, ROUTE_GATEWAY).and_then(read_address);
        let local = route.get(7) == Some(&ROUTE_LOCAL);
        let source = attribute(attributes, ROUTE_PREFERRED_SOURCE).and_then(read_address);
        found = Some((device, gateway, source, local));
    })?;
    let (device, gateway, source, local) = found.ok_or(io::ErrorKind::NotFound)?;
    Ok(TracedRoute {
        device: device.map_or_else(String::new, |device| name_of(&mut connection, device)),
        gateway: gateway.map(|gateway| gateway.to_string()).unwrap_or_default(),
        source: source.map(|source| source.to_string()).unwrap_or_default(),
        local,
        listens: None,
    })
}

fn number(bytes: &[u8]) -> Option<u32> {
    bytes.try_into().ok().map(u32::from_ne_bytes)
}

fn name_of(connection: &mut Connection, index: u32) -> String {
    link(connection, index, "").map(|link| link.name).unwrap_or_default()
}

/// The number of a link where the connection was opened.
pub fn index(connection: &mut Connection, name: &str) -> io::Result<u32> {
    link(connection, 0, name).map(|link| link.index)
}

/// By its number, or by its name.
fn link(connection: &mut Connection, index: u32, name: &str) -> io::Result<Link> {
    // Family, padding, type; number; flags and which of them are meant.
    let mut header = vec![0; 16];
    header[4..8].copy_from_slice(&index.to_ne_bytes());
    let mut attributes = Vec::new();
    if !name.is_empty() {
        put(&mut attributes, LINK_NAME, &[name.as_bytes(), &[0]].concat());
    }
    let mut found = None;
    connection.ask(GET_LINK, &header, &attributes, |message| {
        let attributes = message.get(16..).unwrap_or_default();
        let name = attribute(attributes, LINK_NAME).unwrap_or_default();
        let name = name.strip_suffix(&[0]).unwrap_or(name);
        found = Some(Link {
            index: message.get(4..8).and_then(number).unwrap_or_default(),
            name: String::from_utf8_lossy(name).into_owned(),
            peer: attribute(attributes, LINK_PEER).and_then(number),
            bridge: attribute(attributes, LINK_BRIDGE).and_then(number),
        });
    })?;
    found.ok_or_else(|| io::ErrorKind::NotFound.into())
}

/// The node's end of the link of a pod, and the bridge that it is a port of.
pub fn of_pod(network: &Path) -> io::Result<(String, String)> {
    let inside = within(network, || link(&mut Connection::open(NETLINK_ROUTE)?, 0, POD_LINK))?;
    let peer =
        inside.peer.ok_or_else(|| io::Error::other("the interface is not part of a veth pair"))?;
    let mut connection = Connection::open(NETLINK_ROUTE)?;
    let outside = link(&mut connection, peer, "")?;
    let bridge = outside.bridge.map(|bridge| name_of(&mut connection, bridge));
    Ok((outside.name, bridge.unwrap_or_default()))
}
