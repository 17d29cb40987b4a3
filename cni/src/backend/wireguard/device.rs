//! Reads and configures the WireGuard device through generic netlink.
//!
//! Source: linux/wireguard.h and linux/genetlink.h.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use skiff_host::netlink::{Connection, attribute, attributes, nested, plain, protocols};

use super::plan::{Change, Found, KEEPALIVE_SECONDS};
use super::{PrivateKey, PublicKey};
use crate::addr::Cidr;
use crate::backend::WIREGUARD_LINK;

const CONTROLLER: u16 = 16;
const GET_FAMILY: [u8; 4] = [3, 1, 0, 0];
const FAMILY_ID: u16 = 1;
const FAMILY_NAME: u16 = 2;

const GET_DEVICE: [u8; 4] = [0, 1, 0, 0];
const SET_DEVICE: [u8; 4] = [1, 1, 0, 0];
const DEVICE_INDEX: u16 = 1;
const DEVICE_NAME: u16 = 2;
const DEVICE_PRIVATE_KEY: u16 = 3;
const DEVICE_PUBLIC_KEY: u16 = 4;
const DEVICE_PORT: u16 = 6;
const DEVICE_PEERS: u16 = 8;
const PEER_KEY: u16 = 1;
const PEER_FLAGS: u16 = 3;
const PEER_ENDPOINT: u16 = 4;
const PEER_KEEPALIVE: u16 = 5;
const PEER_LAST_HANDSHAKE: u16 = 6;
const PEER_ALLOWED: u16 = 9;
const REMOVE_PEER: u32 = 1;
const REPLACE_ALLOWED: u32 = 2;
const RANGE_FAMILY: u16 = 1;
const RANGE_ADDRESS: u16 = 2;
const RANGE_PREFIX: u16 = 3;

#[derive(Default)]
pub struct Device {
    pub link: u32,
    pub private_key: Option<PrivateKey>,
    pub public_key: Option<PublicKey>,
    pub port: u16,
    pub peers: BTreeMap<PublicKey, Found>,
}

pub struct Socket {
    connection: Connection,
    family: u16,
}

impl Socket {
    pub fn open() -> io::Result<Socket> {
        let mut connection = Connection::open(protocols::NETLINK_GENERIC)?;
        let mut family = None;
        connection.ask(CONTROLLER, &GET_FAMILY, &plain(FAMILY_NAME, b"wireguard\0"), |body| {
            family = array(body.get(4..).unwrap_or_default(), FAMILY_ID).map(u16::from_ne_bytes);
        })?;
        Ok(Socket { connection, family: family.ok_or(io::ErrorKind::NotFound)? })
    }

    pub fn get(&mut self) -> io::Result<Device> {
        let mut device = Device::default();
        self.connection.dump(self.family, &GET_DEVICE, &name(), |body| {
            read_device(body.get(4..).unwrap_or_default(), &mut device);
        })?;
        Ok(device)
    }

    pub fn set_identity(&mut self, key: &PrivateKey, port: u16) -> io::Result<()> {
        self.set(
            &[plain(DEVICE_PRIVATE_KEY, &key.0), plain(DEVICE_PORT, &port.to_ne_bytes())].concat(),
        )
    }

    pub fn apply(&mut self, change: &Change) -> io::Result<()> {
        let flags = |flags: u32| plain(PEER_FLAGS, &flags.to_ne_bytes());
        let (key, settings) = match change {
            Change::Remove(key) => (key, flags(REMOVE_PEER)),
            Change::SetEndpoint(key, endpoint) => (key, plain(PEER_ENDPOINT, &sockaddr(*endpoint))),
            Change::Set(key, allowed) => {
                let ranges: Vec<u8> = allowed.iter().flat_map(range).collect();
                let keepalive = plain(PEER_KEEPALIVE, &KEEPALIVE_SECONDS.to_ne_bytes());
                (key, [flags(REPLACE_ALLOWED), keepalive, nested(PEER_ALLOWED, &ranges)].concat())
            }
        };
        self.set(&nested(DEVICE_PEERS, &nested(0, &[plain(PEER_KEY, &key.0), settings].concat())))
    }

    fn set(&mut self, settings: &[u8]) -> io::Result<()> {
        self.connection.command(self.family, 0, &SET_DEVICE, &[&name()[..], settings].concat())
    }
}

fn name() -> Vec<u8> {
    plain(DEVICE_NAME, format!("{WIREGUARD_LINK}\0").as_bytes())
}

fn array<const N: usize>(bytes: &[u8], kind: u16) -> Option<[u8; N]> {
    attribute(bytes, kind)?.first_chunk().copied()
}

/// A dump has several messages. Only the first has the device's settings, and a peer may continue in the next.
fn read_device(bytes: &[u8], device: &mut Device) {
    if let Some(port) = array(bytes, DEVICE_PORT) {
        device.port = u16::from_ne_bytes(port);
        device.link = array(bytes, DEVICE_INDEX).map_or(0, u32::from_ne_bytes);
        device.private_key = array(bytes, DEVICE_PRIVATE_KEY).map(PrivateKey);
        device.public_key = array(bytes, DEVICE_PUBLIC_KEY).map(PublicKey);
    }
    for (_, bytes) in attributes(attribute(bytes, DEVICE_PEERS).unwrap_or_default()) {
        let Some(key) = array(bytes, PEER_KEY) else { continue };
        let peer = device.peers.entry(PublicKey(key)).or_default();
        if let Some(keepalive) = array(bytes, PEER_KEEPALIVE) {
            peer.keepalive_seconds = u16::from_ne_bytes(keepalive);
            peer.endpoint = attribute(bytes, PEER_ENDPOINT).and_then(read_sockaddr);
            let seconds = array(bytes, PEER_LAST_HANDSHAKE).map_or(0, u64::from_ne_bytes);
            let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_secs(seconds));
            peer.last_handshake = time.filter(|_| seconds != 0);
        }
        let ranges = attributes(attribute(bytes, PEER_ALLOWED).unwrap_or_default());
        peer.allowed.extend(ranges.filter_map(|(_, bytes)| read_range(bytes)));
    }
}

fn family_and_octets(ip: IpAddr) -> ([u8; 2], Vec<u8>) {
    match ip {
        IpAddr::V4(ip) => ((libc::AF_INET as u16).to_ne_bytes(), ip.octets().to_vec()),
        IpAddr::V6(ip) => ((libc::AF_INET6 as u16).to_ne_bytes(), ip.octets().to_vec()),
    }
}

fn read_ip(octets: &[u8]) -> Option<IpAddr> {
    let ipv4 = <[u8; 4]>::try_from(octets).ok().map(IpAddr::from);
    ipv4.or(<[u8; 16]>::try_from(octets).ok().map(IpAddr::from))
}

fn range(cidr: &Cidr) -> Vec<u8> {
    let (family, octets) = family_and_octets(cidr.addr());
    let prefix = plain(RANGE_PREFIX, &[cidr.prefix_len()]);
    nested(0, &[plain(RANGE_FAMILY, &family), plain(RANGE_ADDRESS, &octets), prefix].concat())
}

fn read_range(bytes: &[u8]) -> Option<Cidr> {
    let [prefix] = array(bytes, RANGE_PREFIX)?;
    Some(Cidr::new(read_ip(attribute(bytes, RANGE_ADDRESS)?)?, prefix))
}

/// `struct sockaddr_in` or `struct sockaddr_in6`.
fn sockaddr(endpoint: SocketAddr) -> Vec<u8> {
    let (family, octets) = family_and_octets(endpoint.ip());
    let (before, after): (&[u8], &[u8]) =
        if endpoint.is_ipv4() { (&[], &[0; 8]) } else { (&[0; 4], &[0; 4]) };
    [&family[..], &endpoint.port().to_be_bytes(), before, &octets, after].concat()
}

fn read_sockaddr(bytes: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(bytes.get(2..4)?.try_into().ok()?);
    let octets = if bytes.len() == 16 { 4..8 } else { 8..24 };
    Some(SocketAddr::new(read_ip(bytes.get(octets)?)?, port))
}
