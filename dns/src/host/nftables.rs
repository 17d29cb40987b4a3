//! Writes and reads the table `inet skiff-dns` over netlink, so that cluster DNS does not depend on the `nft` program.
//!
//! Source: linux/netfilter/nf_tables.h. The numbers of attributes are those of the enum that a comment names.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;

use skiff_handover::Protocol;
use skiff_host::netfilter::Connection;
use skiff_host::netlink::{attribute, attributes, ignore};
use skiff_host::nftables::{
    self, BaseChain, Change, Fingerprint, REGISTER, equals, expression, field, load_field,
    load_meta, load_value, number, verdict,
};

use super::rules::{Chain, Rule, Side, Step};

pub const TABLE: &str = "skiff-dns";
const FAMILY: u8 = libc::NFPROTO_INET as u8;
// `nft_socket_keys`
const SOCKET_TRANSPARENT: i32 = 0;
const SOCKET_WILDCARD: i32 = 2;

/// Replaces the table's rules in one transaction. The chains stay, so that no packet passes between old and new ones.
pub fn replace(rules: &[Rule]) -> io::Result<()> {
    let chains = BTreeSet::from_iter(rules.iter().map(|rule| rule.chain));
    let mut changes = vec![nftables::add_table(TABLE), nftables::flush_table(TABLE)];
    for Chain { name, kind, hook, priority } in chains {
        changes.push(nftables::add_chain(TABLE, BaseChain { name, kind, hook, priority }));
    }
    changes.extend(rules.iter().map(rule));
    nftables::commit(FAMILY, &changes)
}

/// Deletes the table. It succeeds if there is none, or if the kernel has no nftables.
pub fn delete() -> io::Result<()> {
    let deleted = nftables::commit(FAMILY, &[nftables::delete_table(TABLE)]);
    ignore(&[libc::ENOENT, libc::EOPNOTSUPP, libc::EPROTONOSUPPORT], deleted)
}

pub fn fingerprint() -> io::Result<Fingerprint> {
    Fingerprint::read(FAMILY, TABLE)
}

/// The address that each rule of the table matches, sorted. It also reads the rules of earlier releases.
pub fn read() -> io::Result<Vec<IpAddr>> {
    let mut found = Vec::new();
    Connection::open()?.dump_of(
        nftables::GET_RULE,
        FAMILY,
        &nftables::table_name(TABLE),
        |rule| {
            let list = attribute(rule, 4);
            found.extend(
                attributes(list.unwrap_or_default()).find_map(|(_, of)| compared_address(of)),
            );
        },
    )?;
    found.sort();
    Ok(found)
}

fn compared_address(expression: &[u8]) -> Option<IpAddr> {
    attribute(expression, 1).filter(|name| *name == b"cmp\0")?;
    let value = attribute(attribute(attribute(expression, 2)?, 3)?, 1)?;
    let ipv4 = <[u8; 4]>::try_from(value).map(IpAddr::from);
    ipv4.or_else(|_| <[u8; 16]>::try_from(value).map(IpAddr::from)).ok()
}

fn rule(rule: &Rule) -> Change {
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
    let address_field = field(libc::NFT_PAYLOAD_NETWORK_HEADER, address_offset, address_bytes);
    let port_field = field(libc::NFT_PAYLOAD_TRANSPORT_HEADER, port_offset, 2);
    let socket = |key| expression("socket", &[number(1, key), number(2, REGISTER)]);
    // The port comes first, because it is the cheapest test and the one that most packets fail.
    let mut list = vec![
        load_field(port_field.clone()),
        equals(&rule.port.to_be_bytes()),
        load_meta(libc::NFT_META_NFPROTO),
        equals(&[family as u8]),
        load_field(address_field),
        equals(&address),
    ];
    if let Some(protocol) = protocol {
        list.extend([load_meta(libc::NFT_META_L4PROTO), equals(&[protocol as u8])]);
    }
    list.extend(rule.steps.iter().flat_map(|step| match *step {
        Step::IfWildcardSocket => vec![socket(SOCKET_WILDCARD), equals(&[1])],
        // Unlike the other key, this one also matches a connection whose handshake is not complete.
        Step::IfSocket => vec![socket(SOCKET_TRANSPARENT), equals(&[0])],
        Step::SetPort(port) => vec![
            load_value(REGISTER, &port.to_be_bytes()),
            expression("payload", &[number(5, REGISTER), port_field.clone(), checksum.clone()]),
        ],
        Step::NoTrack => vec![expression("notrack", &[])],
        Step::DnatToPort(port) => {
            // `nft_nat_attributes`
            let kind = [number(1, libc::NFT_NAT_DNAT), number(2, family)].concat();
            let nat = expression("nat", &[kind, number(3, REGISTER), number(5, REGISTER + 1)]);
            vec![load_value(REGISTER, &address), load_value(REGISTER + 1, &port.to_be_bytes()), nat]
        }
        Step::Accept => vec![verdict(libc::NF_ACCEPT)],
        Step::Drop => vec![verdict(libc::NF_DROP)],
    }));
    nftables::append_rule(TABLE, rule.chain.name, &list)
}
