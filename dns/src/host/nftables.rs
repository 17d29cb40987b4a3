//! Writes and reads the table `inet skiff-dns` over netlink, so that cluster DNS does not depend on the `nft` program.
//!
//! Source: linux/netfilter/nf_tables.h. The numbers of attributes are those of the enum that a comment names.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use skiff_handover::Protocol;
use skiff_host::netlink::protocols::NETLINK_NETFILTER;
use skiff_host::netlink::{
    Connection, attribute, attributes, ignore, message, messages, nested, plain, subscribe,
};

use super::rules::{Chain, Rule, Side, Step};

pub const TABLE: &[u8] = b"skiff-dns\0";
/// `nfgenmsg`: the family, the version and the subsystem.
const INET_HEADER: [u8; 4] = [libc::NFPROTO_INET as u8, 0, 0, 0];
const BATCH_HEADER: [u8; 4] = [0, 0, 0, libc::NFNL_SUBSYS_NFTABLES as u8];
const CREATE: u16 = libc::NLM_F_CREATE as u16;
const APPEND: u16 = libc::NLM_F_APPEND as u16;
/// Every expression here uses the first register, and DNAT also the second.
const REGISTER: i32 = libc::NFT_REG_1;
// `nft_socket_keys`
const SOCKET_TRANSPARENT: i32 = 0;
const SOCKET_WILDCARD: i32 = 2;

/// A message's type, its flags, and its attributes after the table's name.
type Request = (i32, u16, Vec<u8>);

/// Replaces the table's rules in one transaction. The chains stay, so that no packet passes between old and new ones.
pub fn replace(rules: &[Rule]) -> io::Result<()> {
    let chains = BTreeSet::from_iter(rules.iter().map(|rule| rule.chain));
    let mut requests =
        vec![(libc::NFT_MSG_NEWTABLE, CREATE, Vec::new()), (libc::NFT_MSG_DELRULE, 0, Vec::new())];
    requests.extend(chains.iter().map(|of| (libc::NFT_MSG_NEWCHAIN, CREATE, chain(of))));
    requests.extend(rules.iter().map(|of| (libc::NFT_MSG_NEWRULE, CREATE | APPEND, rule(of))));
    commit(&requests)
}

/// Deletes the table. It succeeds if there is none, or if the kernel has no nftables.
pub fn delete() -> io::Result<()> {
    let deleted = commit(&[(libc::NFT_MSG_DELTABLE, 0, Vec::new())]);
    ignore(&[libc::ENOENT, libc::EOPNOTSUPP, libc::EPROTONOSUPPORT], deleted)
}

/// The address that each rule of the table matches, sorted. It also reads the rules of earlier releases.
pub fn read() -> io::Result<Vec<IpAddr>> {
    let mut found = Vec::new();
    let kind = message_type(libc::NFT_MSG_GETRULE);
    Connection::open(NETLINK_NETFILTER)?.dump(kind, &INET_HEADER, &plain(1, TABLE), |body| {
        let list = body.get(INET_HEADER.len()..).and_then(|rule| attribute(rule, 4));
        found.extend(attributes(list.unwrap_or_default()).find_map(|(_, of)| compared_address(of)));
    })?;
    found.sort();
    Ok(found)
}

fn compared_address(expression: &[u8]) -> Option<IpAddr> {
    attribute(expression, 1).filter(|name| *name == b"cmp\0")?;
    let value = attribute(attribute(attribute(expression, 2)?, 3)?, 1)?;
    let ipv4 = <[u8; 4]>::try_from(value).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from)).ok()
}

fn message_type(kind: i32) -> u16 {
    (libc::NFNL_SUBSYS_NFTABLES << 8 | kind) as u16
}

fn commit(requests: &[Request]) -> io::Result<()> {
    let mut batch = Vec::new();
    message(&mut batch, (libc::NFNL_MSG_BATCH_BEGIN as u16, 0), 0, &BATCH_HEADER, &[]);
    for (kind, flags, rest) in requests {
        let attributes = [&plain(1, TABLE), &rest[..]].concat();
        message(&mut batch, (message_type(*kind), *flags), 0, &INET_HEADER, &attributes);
    }
    message(&mut batch, (libc::NFNL_MSG_BATCH_END as u16, 0), 0, &BATCH_HEADER, &[]);
    let socket = subscribe(NETLINK_NETFILTER, [])?;
    socket.send(&batch, 0)?;
    // The kernel has run the batch by now, and responds only with errors.
    match socket.recv_from_full() {
        Ok((datagram, _)) => messages(&datagram).try_for_each(|error| error.result()),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(()),
        Err(error) => Err(error),
    }
}

fn number(kind: u16, value: i32) -> Vec<u8> {
    plain(kind, &value.to_be_bytes())
}

fn text(kind: u16, value: &str) -> Vec<u8> {
    plain(kind, &[value.as_bytes(), &[0]].concat())
}

/// `nft_chain_attributes`
fn chain(chain: &Chain) -> Vec<u8> {
    let hook = [number(1, chain.hook), number(2, chain.priority)].concat();
    [text(3, chain.name), nested(4, &hook), text(7, chain.kind)].concat()
}

/// `nft_rule_attributes`
fn rule(rule: &Rule) -> Vec<u8> {
    let (family, address, source_offset) = match rule.address {
        IpAddr::V4(address) => (libc::NFPROTO_IPV4, address.octets().to_vec(), 12),
        IpAddr::V6(address) => (libc::NFPROTO_IPV6, address.octets().to_vec(), 8),
    };
    let address_bytes = address.len() as i32;
    let (address_offset, port_offset) = match rule.side {
        Side::Source => (source_offset, 0),
        Side::Destination => (source_offset + address_bytes, 2),
    };
    // `nft_payload_attributes`. The flag for UDP leaves a checksum of zero alone.
    let (protocol, checksum) = match rule.protocol {
        Some(Protocol::Udp) => (Some(libc::IPPROTO_UDP), number(8, 1)),
        Some(Protocol::Tcp) => (Some(libc::IPPROTO_TCP), [number(6, 1), number(7, 16)].concat()),
        None => (None, Vec::new()),
    };
    let field =
        |base, offset, bytes| [number(2, base), number(3, offset), number(4, bytes)].concat();
    let address_field = field(libc::NFT_PAYLOAD_NETWORK_HEADER, address_offset, address_bytes);
    let port_field = field(libc::NFT_PAYLOAD_TRANSPORT_HEADER, port_offset, 2);
    let meta = |key| expression("meta", &[number(1, REGISTER), number(2, key)]);
    let socket = |key| expression("socket", &[number(1, key), number(2, REGISTER)]);
    // The port comes first, because it is the cheapest test and the one that most packets fail.
    let mut list = vec![
        expression("payload", &[number(1, REGISTER), port_field.clone()]),
        equals(&rule.port.to_be_bytes()),
        meta(libc::NFT_META_NFPROTO),
        equals(&[family as u8]),
        expression("payload", &[number(1, REGISTER), address_field]),
        equals(&address),
    ];
    if let Some(protocol) = protocol {
        list.extend([meta(libc::NFT_META_L4PROTO), equals(&[protocol as u8])]);
    }
    list.extend(rule.steps.iter().flat_map(|step| match *step {
        Step::IfWildcardSocket => vec![socket(SOCKET_WILDCARD), equals(&[1])],
        // Unlike the other key, this one also matches a connection whose handshake is not complete.
        Step::IfSocket => vec![socket(SOCKET_TRANSPARENT), equals(&[0])],
        Step::SetPort(port) => vec![
            load(REGISTER, &port.to_be_bytes()),
            expression("payload", &[number(5, REGISTER), port_field.clone(), checksum.clone()]),
        ],
        Step::NoTrack => vec![expression("notrack", &[])],
        Step::DnatToPort(port) => {
            // `nft_nat_attributes`
            let kind = [number(1, libc::NFT_NAT_DNAT), number(2, family)].concat();
            let nat = expression("nat", &[kind, number(3, REGISTER), number(5, REGISTER + 1)]);
            vec![load(REGISTER, &address), load(REGISTER + 1, &port.to_be_bytes()), nat]
        }
        Step::Accept => vec![verdict(libc::NF_ACCEPT)],
        Step::Drop => vec![verdict(libc::NF_DROP)],
    }));
    [text(2, rule.chain.name), nested(4, &list.concat())].concat()
}

/// `nft_expr_attributes`
fn expression(name: &str, data: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[text(1, name), nested(2, &data.concat())].concat())
}

/// `nft_cmp_attributes`
fn equals(value: &[u8]) -> Vec<u8> {
    let operator = number(2, libc::NFT_CMP_EQ);
    expression("cmp", &[number(1, REGISTER), operator, nested(3, &plain(1, value))])
}

/// `nft_immediate_attributes`
fn load(register: i32, value: &[u8]) -> Vec<u8> {
    expression("immediate", &[number(1, register), nested(2, &plain(1, value))])
}

fn verdict(code: i32) -> Vec<u8> {
    let verdict = nested(2, &nested(2, &number(1, code)));
    expression("immediate", &[number(1, libc::NFT_REG_VERDICT), verdict])
}
