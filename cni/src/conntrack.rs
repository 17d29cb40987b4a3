//! Deletes the connection tracking entries of UDP flows to a host port. The kernel translates a flow only by its first
//! packet, so a client that keeps sending would otherwise never reach the port's new pod.
//!
//! Source: linux/netfilter/nfnetlink_conntrack.h.

use std::io;
use std::net::IpAddr;

use skiff_host::netlink::{Connection, attribute, ignore, nested, plain, protocols};
use skiff_host::rtnetlink::Netlink;

const GET: u16 = 0x0101;
const DELETE: u16 = 0x0102;
const ORIGINAL_TUPLE: u16 = 1;
const ZONE: u16 = 18;
const TUPLE_ADDRESSES: u16 = 1;
const TUPLE_PROTOCOL: u16 = 2;
const IPV4_DESTINATION: u16 = 2;
const IPV6_DESTINATION: u16 = 4;
const PROTOCOL_NUMBER: u16 = 1;
const DESTINATION_PORT: u16 = 3;

/// Flows to the same ports of other hosts stay.
pub fn delete_udp_flows(ports: &[u16]) -> io::Result<()> {
    if ports.is_empty() {
        return Ok(());
    }
    let addresses = Netlink::open()?.addresses()?;
    let is_local =
        |ip: IpAddr| ip.is_loopback() || addresses.iter().any(|own| own.cidr.addr() == ip);
    let (mut connection, mut flows) = (Connection::open(protocols::NETLINK_NETFILTER)?, Vec::new());
    connection.dump(GET, &[libc::AF_UNSPEC as u8, 0, 0, 0], &[], |body| {
        let Some((header, entry)) = body.split_at_checked(4) else { return };
        let Some(tuple) = attribute(entry, ORIGINAL_TUPLE) else { return };
        if udp_destination(tuple).is_some_and(|(ip, port)| ports.contains(&port) && is_local(ip)) {
            let zone = attribute(entry, ZONE).map(|zone| plain(ZONE, zone)).unwrap_or_default();
            flows.push((header[0], [nested(ORIGINAL_TUPLE, tuple), zone].concat()));
        }
    })?;
    flows.iter().try_for_each(|(family, key)| {
        ignore(&[libc::ENOENT], connection.command(DELETE, 0, &[*family, 0, 0, 0], key))
    })
}

fn udp_destination(tuple: &[u8]) -> Option<(IpAddr, u16)> {
    let (addresses, protocol) =
        (attribute(tuple, TUPLE_ADDRESSES)?, attribute(tuple, TUPLE_PROTOCOL)?);
    if attribute(protocol, PROTOCOL_NUMBER)? != [libc::IPPROTO_UDP as u8] {
        return None;
    }
    let ip = match attribute(addresses, IPV4_DESTINATION) {
        Some(bytes) => <[u8; 4]>::try_from(bytes).ok()?.into(),
        None => <[u8; 16]>::try_from(attribute(addresses, IPV6_DESTINATION)?).ok()?.into(),
    };
    Some((ip, u16::from_be_bytes(attribute(protocol, DESTINATION_PORT)?.try_into().ok()?)))
}
