//! Forgets UDP flows that lead to where they must not go any more.
//!
//! A flow is translated once, by its first packet; then connection tracking repeats it for as long as packets come.
//! TCP ends by itself when its endpoint goes. A UDP client that keeps sending (a DNS resolver with a fixed port)
//! would send to a dead pod for ever, or, if it began before there was an endpoint, to nobody. So after a change of
//! UDP services the entries are compared with the table, and the stale ones deleted, as kube-proxy does it.

use std::collections::{HashMap, HashSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use skiff_host::netfilter::Connection;
use skiff_host::netlink::{attribute, attributes, ignore, nested, plain};
use skiff_host::rtnetlink::Netlink;

use crate::model::settings::Family;
use crate::model::table::{Retired, Table};
use crate::model::{Front, Protocol};

pub const GET: u16 = 0x0101;
pub const DELETE: u16 = 0x0102;
pub const TUPLE_ORIGINAL: u16 = 1;
pub const TUPLE_REPLY: u16 = 2;
const STATUS: u16 = 3;
const ZONE: u16 = 18;
const STATUS_MASK: u16 = 26;
/// IPS_SEEN_REPLY.
const SEEN_REPLY: u32 = 1 << 1;

/// One UDP entry: where the client sent to, and who answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Flow {
    pub destination: SocketAddr,
    pub answers: SocketAddr,
    /// Attributes that name the entry to the kernel.
    name: Vec<u8>,
}

impl Flow {
    pub fn new(destination: SocketAddr, answers: SocketAddr) -> Flow {
        Flow { destination, answers, name: Vec::new() }
    }

    fn is_translated(&self) -> bool {
        self.destination != self.answers
    }
}

/// The flows to delete. Pure; `is_node_address` tells the node's own addresses, which node ports are on.
pub fn stale<'f>(
    table: &Table,
    retired: &Retired,
    flows: &'f [Flow],
    is_node_address: impl Fn(IpAddr) -> bool,
) -> Vec<&'f Flow> {
    let mut by_address: HashMap<SocketAddr, HashSet<SocketAddr>> = HashMap::new();
    let mut by_node_port: HashMap<u16, HashSet<SocketAddr>> = HashMap::new();
    for port in table.ports().filter(|port| port.port.protocol == Protocol::Udp) {
        let targets: HashSet<SocketAddr> =
            port.cluster.iter().chain(&port.local).map(|endpoint| endpoint.target).collect();
        let external = port.external_addresses().map(|(address, _)| address);
        for address in port.service.cluster_ips.iter().copied().chain(external) {
            let served = by_address.entry(SocketAddr::new(address, port.port.port)).or_default();
            served.extend(&targets);
        }
        if port.port.node_port != 0 {
            by_node_port.entry(port.port.node_port).or_default().extend(&targets);
        }
    }
    let is_stale = |flow: &&Flow| {
        let (address, number) = (flow.destination.ip(), flow.destination.port());
        if let Some(targets) = by_address.get(&flow.destination) {
            return !targets.contains(&flow.answers);
        }
        if is_node_address(address)
            && let Some(targets) = by_node_port.get(&number)
        {
            return !targets.contains(&flow.answers);
        }
        let was_ours = retired.addresses.contains(&flow.destination)
            || (retired.node_ports.contains(&number) && is_node_address(address));
        was_ours && flow.is_translated()
    };
    flows.iter().filter(is_stale).collect()
}

/// Reads the kernel's entries of one family, deletes the stale ones and says how many.
pub fn forget_stale(table: &Table, retired: &Retired, family: Family) -> io::Result<usize> {
    let number = family.number();
    let mut connection = Connection::open()?;
    let mut flows = Vec::new();
    connection.dump(GET, number, |attributes| flows.extend(read_flow(attributes)))?;
    let node: HashSet<IpAddr> = node_addresses()?;
    let is_node_address = |address: IpAddr| address.is_loopback() || node.contains(&address);
    let stale = stale(table, retired, &flows, is_node_address);
    for flow in &stale {
        // It may have ended by itself meanwhile.
        ignore(&[libc::ENOENT], connection.command(DELETE, number, &flow.name))?;
    }
    Ok(stale.len())
}

/// Deletes the entries of all connections from and to an address.
pub fn forget_address(address: IpAddr) -> io::Result<()> {
    let (family, octets) = match address {
        IpAddr::V4(address) => (Family::Ipv4, address.octets().to_vec()),
        IpAddr::V6(address) => (Family::Ipv6, address.octets().to_vec()),
    };
    let mut connection = Connection::open()?;
    let mut names = Vec::new();
    connection.dump(GET, family.number(), |entry| {
        let mut addresses = [TUPLE_ORIGINAL, TUPLE_REPLY]
            .into_iter()
            .filter_map(|tuple| attribute(attribute(entry, tuple)?, 1))
            .flat_map(attributes);
        if addresses.any(|(_, value)| value == octets) {
            names.extend(name_of(entry));
        }
    })?;
    let delete =
        |name: &Vec<u8>| ignore(&[libc::ENOENT], connection.command(DELETE, family.number(), name));
    names.iter().try_for_each(delete)
}

/// The attributes that identify an entry to the kernel.
fn name_of(entry: &[u8]) -> Option<Vec<u8>> {
    let mut name = nested(TUPLE_ORIGINAL, attribute(entry, TUPLE_ORIGINAL)?);
    name.extend(attribute(entry, ZONE).into_iter().flat_map(|zone| plain(ZONE, zone)));
    Some(name)
}

/// Deletes the entries of connection attempts that began before their Service had a rule, and returns
/// their number. Such an entry makes the client's retransmissions bypass the rule.
pub fn forget_untranslated(table: &Table, family: Family) -> io::Result<usize> {
    let mut connection = Connection::open()?;
    let mut attempts = Vec::new();
    // Older kernels ignore this filter.
    let filter = [plain(STATUS, &[0; 4]), plain(STATUS_MASK, &SEEN_REPLY.to_be_bytes())].concat();
    connection
        .dump_of(GET, family.number(), &filter, |entry| attempts.extend(read_attempt(entry)))?;
    if attempts.is_empty() {
        return Ok(0);
    }
    let fronts = table.ports().flat_map(|port| port.fronts());
    let fronts: HashSet<Front> = fronts.map(|(front, _)| front).collect();
    attempts.retain(|(front, _)| {
        let is_cluster_ip = |ip| table.service_cidrs.iter().any(|cidr| cidr.contains(ip));
        fronts.contains(front) || front.address.is_some_and(is_cluster_ip)
    });
    for (_, name) in &attempts {
        ignore(&[libc::ENOENT], connection.command(DELETE, family.number(), name))?;
    }
    Ok(attempts.len())
}

/// The destination and the name of an entry, if it has neither DNAT nor a reply.
fn read_attempt(entry: &[u8]) -> Option<(Front, Vec<u8>)> {
    let status = u32::from_be_bytes(attribute(entry, STATUS)?.try_into().ok()?);
    let (protocol, _, to) = read_tuple(attribute(entry, TUPLE_ORIGINAL)?)?;
    let (_, answers, _) = read_tuple(attribute(entry, TUPLE_REPLY)?)?;
    let front = Front { address: Some(to.ip()), protocol, port: to.port() };
    (status & SEEN_REPLY == 0 && to == answers).then_some((front, name_of(entry)?))
}

/// The addresses of the node's links.
pub fn node_addresses() -> io::Result<HashSet<IpAddr>> {
    Ok(Netlink::open()?.addresses()?.iter().map(|address| address.cidr.addr()).collect())
}

fn read_flow(attributes: &[u8]) -> Option<Flow> {
    let original = attribute(attributes, TUPLE_ORIGINAL)?;
    let (Protocol::Udp, _, destination) = read_tuple(original)? else { return None };
    let (_, answers, _) = read_tuple(attribute(attributes, TUPLE_REPLY)?)?;
    Some(Flow { destination, answers, name: name_of(attributes)? })
}

/// Protocol, source and destination of a tuple.
fn read_tuple(tuple: &[u8]) -> Option<(Protocol, SocketAddr, SocketAddr)> {
    let (addresses, protocol) = (attribute(tuple, 1)?, attribute(tuple, 2)?);
    let kind = Protocol::of_number(*attribute(protocol, 1)?.first()?)?;
    let port = |kind| {
        let bytes: [u8; 2] = attribute(protocol, kind)?.try_into().ok()?;
        Some(u16::from_be_bytes(bytes))
    };
    let address = |ipv4, ipv6| -> Option<IpAddr> {
        if let Some(bytes) = attribute(addresses, ipv4) {
            let bytes: [u8; 4] = bytes.try_into().ok()?;
            return Some(IpAddr::V4(Ipv4Addr::from(bytes)));
        }
        let bytes: [u8; 16] = attribute(addresses, ipv6)?.try_into().ok()?;
        Some(IpAddr::V6(Ipv6Addr::from(bytes)))
    };
    let source = SocketAddr::new(address(1, 3)?, port(2)?);
    Some((kind, source, SocketAddr::new(address(2, 4)?, port(3)?)))
}
