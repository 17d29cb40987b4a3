//! Messages of the generic netlink family "IPVS". Pure.
//!
//! Source: linux/ip_vs.h. Ports are in network order, all other numbers in the host's.

use std::net::{IpAddr, SocketAddr};

use skiff_host::netlink::{attribute, nest, put};

use crate::backend::ipvs::plan::{At, Server};
use crate::model::Protocol;

pub const NEW_SERVICE: u8 = 1;
pub const SET_SERVICE: u8 = 2;
pub const DELETE_SERVICE: u8 = 3;
pub const GET_SERVICE: u8 = 4;
pub const NEW_DESTINATION: u8 = 5;
pub const SET_DESTINATION: u8 = 6;
pub const DELETE_DESTINATION: u8 = 7;
pub const GET_DESTINATION: u8 = 8;

const SERVICE: u16 = 1;
const DESTINATION: u16 = 2;

const SERVICE_FAMILY: u16 = 1;
const SERVICE_PROTOCOL: u16 = 2;
const SERVICE_ADDRESS: u16 = 3;
const SERVICE_PORT: u16 = 4;
const SERVICE_SCHEDULER: u16 = 6;
const SERVICE_FLAGS: u16 = 7;
const SERVICE_TIMEOUT: u16 = 8;
const SERVICE_NETMASK: u16 = 9;

const DESTINATION_ADDRESS: u16 = 1;
const DESTINATION_PORT: u16 = 2;
const DESTINATION_METHOD: u16 = 3;
const DESTINATION_WEIGHT: u16 = 4;
const DESTINATION_UPPER: u16 = 5;
const DESTINATION_LOWER: u16 = 6;
const DESTINATION_ACTIVE: u16 = 7;
const DESTINATION_INACTIVE: u16 = 8;
const DESTINATION_FAMILY: u16 = 11;
const DESTINATION_STATISTICS: u16 = 12;
const STATISTICS_CONNECTIONS: u16 = 1;
/// Packets and bytes, in and out.
const STATISTICS_TRAFFIC: [(u16, u16); 2] = [(2, 3), (4, 5)];

const PERSISTENT: u32 = 0x1;
/// A flag for schedulers that none of ours reads (the third of three, of which `mh` and `sh` know two): it tells the
/// proxy's virtual servers from others'. ipvsadm shows it as `flag-3`.
const OURS: u32 = 0x20;
/// `mh` takes the client's port, too.
const HASH_PORT: u32 = 0x10;
/// Packets are translated, not only sent on.
const MASQUERADE: u32 = 0;

/// The attributes that name a virtual server.
pub fn server_key(at: At) -> Vec<u8> {
    let mut bytes = Vec::new();
    nest(&mut bytes, SERVICE, |bytes| put_key(bytes, at));
    bytes
}

/// A virtual server as it should be.
pub fn server((protocol, at): At, server: &Server) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut flags = OURS;
    if server.persistence.is_some() {
        flags |= PERSISTENT;
    }
    if server.scheduler == "mh" {
        flags |= HASH_PORT;
    }
    let netmask: u32 = if at.is_ipv4() { u32::MAX } else { 128 };
    nest(&mut bytes, SERVICE, |bytes| {
        put_key(bytes, (protocol, at));
        put(bytes, SERVICE_SCHEDULER, &[server.scheduler.as_bytes(), &[0]].concat());
        put(bytes, SERVICE_FLAGS, &[flags.to_ne_bytes(), u32::MAX.to_ne_bytes()].concat());
        put(bytes, SERVICE_TIMEOUT, &server.persistence.unwrap_or(0).to_ne_bytes());
        put(bytes, SERVICE_NETMASK, &netmask.to_ne_bytes());
    });
    bytes
}

/// An endpoint of a virtual server, with its weight.
pub fn destination(at: At, endpoint: SocketAddr, weight: u32) -> Vec<u8> {
    let mut bytes = server_key(at);
    nest(&mut bytes, DESTINATION, |bytes| {
        put(bytes, DESTINATION_FAMILY, &family(endpoint.ip()).to_ne_bytes());
        put_address(bytes, DESTINATION_ADDRESS, endpoint.ip());
        put(bytes, DESTINATION_PORT, &endpoint.port().to_be_bytes());
        put(bytes, DESTINATION_METHOD, &MASQUERADE.to_ne_bytes());
        put(bytes, DESTINATION_WEIGHT, &weight.to_ne_bytes());
        put(bytes, DESTINATION_UPPER, &[0; 4]);
        put(bytes, DESTINATION_LOWER, &[0; 4]);
    });
    bytes
}

fn put_key(bytes: &mut Vec<u8>, (protocol, at): At) {
    put(bytes, SERVICE_FAMILY, &family(at.ip()).to_ne_bytes());
    put(bytes, SERVICE_PROTOCOL, &u16::from(protocol.number()).to_ne_bytes());
    put_address(bytes, SERVICE_ADDRESS, at.ip());
    put(bytes, SERVICE_PORT, &at.port().to_be_bytes());
}

fn family(address: IpAddr) -> u16 {
    if address.is_ipv4() { libc::AF_INET as u16 } else { libc::AF_INET6 as u16 }
}

/// The kernel's union has room for IPv6 always.
fn put_address(bytes: &mut Vec<u8>, kind: u16, address: IpAddr) {
    let mut union = [0; 16];
    match address {
        IpAddr::V4(address) => union[..4].copy_from_slice(&address.octets()),
        IpAddr::V6(address) => union = address.octets(),
    }
    put(bytes, kind, &union);
}

fn read_address(bytes: &[u8], family: u16) -> Option<IpAddr> {
    match i32::from(family) {
        libc::AF_INET => Some(IpAddr::from(<[u8; 4]>::try_from(bytes.get(..4)?).ok()?)),
        _ => Some(IpAddr::from(<[u8; 16]>::try_from(bytes.get(..16)?).ok()?)),
    }
}

fn short(bytes: &[u8], kind: u16) -> Option<[u8; 2]> {
    attribute(bytes, kind)?.get(..2)?.try_into().ok()
}

fn long(bytes: &[u8], kind: u16) -> Option<u32> {
    Some(u32::from_ne_bytes(attribute(bytes, kind)?.get(..4)?.try_into().ok()?))
}

/// Reads a virtual server of ours, without its endpoints; none: it is somebody else's.
pub fn read_server(attributes: &[u8]) -> Option<(At, Server)> {
    let service = attribute(attributes, SERVICE)?;
    let flags = long(service, SERVICE_FLAGS)?;
    if flags & OURS == 0 {
        return None;
    }
    let family = u16::from_ne_bytes(short(service, SERVICE_FAMILY)?);
    let address = read_address(attribute(service, SERVICE_ADDRESS)?, family)?;
    let port = u16::from_be_bytes(short(service, SERVICE_PORT)?);
    let number = u16::from_ne_bytes(short(service, SERVICE_PROTOCOL)?);
    let scheduler = attribute(service, SERVICE_SCHEDULER)?;
    let scheduler = scheduler.strip_suffix(&[0]).unwrap_or(scheduler);
    let server = Server {
        scheduler: String::from_utf8_lossy(scheduler).into_owned(),
        persistence: (flags & PERSISTENT != 0).then(|| long(service, SERVICE_TIMEOUT)).flatten(),
        endpoints: Default::default(),
    };
    let protocol = Protocol::of_number(u8::try_from(number).ok()?)?;
    Some(((protocol, SocketAddr::new(address, port)), server))
}

/// An endpoint as the kernel tells it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Destination {
    pub endpoint: SocketAddr,
    pub weight: u32,
    pub connections: u32,
    /// All that there were.
    pub served: u64,
    /// Both ways.
    pub packets: u64,
    pub bytes: u64,
}

pub fn read_destination(attributes: &[u8]) -> Option<Destination> {
    let found = attribute(attributes, DESTINATION)?;
    let family = u16::from_ne_bytes(short(found, DESTINATION_FAMILY)?);
    let address = read_address(attribute(found, DESTINATION_ADDRESS)?, family)?;
    let port = u16::from_be_bytes(short(found, DESTINATION_PORT)?);
    let connections = long(found, DESTINATION_ACTIVE)? + long(found, DESTINATION_INACTIVE)?;
    let weight = long(found, DESTINATION_WEIGHT)?;
    let statistics = attribute(found, DESTINATION_STATISTICS).unwrap_or_default();
    let number = |kind| {
        let bytes = attribute(statistics, kind).unwrap_or_default();
        bytes.try_into().map_or(0, u64::from_ne_bytes)
    };
    let [packets, bytes] =
        STATISTICS_TRAFFIC.map(|(incoming, outgoing)| number(incoming) + number(outgoing));
    Some(Destination {
        endpoint: SocketAddr::new(address, port),
        weight,
        connections,
        served: number(STATISTICS_CONNECTIONS),
        packets,
        bytes,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hex(bytes: &[u8]) -> String {
        let words =
            bytes.chunks(4).map(|word| word.iter().map(|byte| format!("{byte:02x}")).collect());
        words.collect::<Vec<String>>().join(" ")
    }

    /// As `ipvsadm -A -t 10.43.0.10:80 -s rr -p 60` and `-a -r 10.42.0.5:8080 -m` send them, but for our flag.
    #[cfg(target_endian = "little")]
    #[test]
    fn exact_messages() {
        let at = (Protocol::Tcp, "10.43.0.10:80".parse().unwrap());
        let wanted =
            Server { scheduler: "rr".into(), persistence: Some(60), endpoints: Default::default() };
        let service = server(at, &wanted);
        assert_eq!(
            hex(&service),
            "54000100 06000100 02000000 06000200 06000000 14000300 0a2b000a 00000000 00000000 00000000 \
             06000400 00500000 07000600 72720000 0c000700 21000000 ffffffff 08000800 3c000000 08000900 ffffffff"
        );
        assert_eq!(read_server(&service), Some((at, wanted)));
        let endpoint = "10.42.0.5:8080".parse().unwrap();
        let key = server_key(at).len();
        assert_eq!(
            hex(&destination(at, endpoint, 1)[key..]),
            "48000200 06000b00 02000000 14000100 0a2a0005 00000000 00000000 00000000 06000200 1f900000 \
             08000300 00000000 08000400 01000000 08000500 00000000 08000600 00000000"
        );
    }
}
