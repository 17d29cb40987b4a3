//! Encodes the messages of nftables. [`Connection`] sends them.
//!
//! Source: linux/netfilter/nf_tables.h. The numbers of attributes are those of the enum that a comment names.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;

use crate::netfilter::Connection;
use crate::netlink::{attribute, attributes, nested, plain};

pub const SUBSYSTEM: u8 = libc::NFNL_SUBSYS_NFTABLES as u8;
pub const GET_TABLE: u16 = message_type(libc::NFT_MSG_GETTABLE);
pub const GET_CHAIN: u16 = message_type(libc::NFT_MSG_GETCHAIN);
pub const GET_RULE: u16 = message_type(libc::NFT_MSG_GETRULE);
pub const GET_ELEMENTS: u16 = message_type(libc::NFT_MSG_GETSETELEM);
/// The register that the expressions here load and compare.
pub const REGISTER: i32 = libc::NFT_REG_1;
/// The kernel deletes a table with this flag when the socket that created it closes.
pub const TABLE_OWNED: i32 = 0x2;

const CREATE: u16 = libc::NLM_F_CREATE as u16;
const APPEND: u16 = libc::NLM_F_APPEND as u16;

/// A part of a transaction: the message's type within the subsystem, its flags and its attributes.
pub type Change = (u8, u16, Vec<u8>);

/// A chain that the kernel calls at a hook.
#[derive(Debug, Clone, Copy)]
pub struct BaseChain<'a> {
    pub name: &'a str,
    /// `filter`, `nat` or `route`.
    pub kind: &'a str,
    pub hook: i32,
    pub priority: i32,
}

pub const fn message_type(kind: i32) -> u16 {
    u16::from_be_bytes([SUBSYSTEM, kind as u8])
}

/// Applies all of the changes or none.
pub fn commit(family: u8, changes: &[Change]) -> io::Result<()> {
    Connection::open()?.transact(SUBSYSTEM, family, changes)
}

/// False too if the kernel has no nftables.
pub fn has_table(family: u8, table: &str) -> bool {
    Connection::open()
        .and_then(|mut connection| connection.ask(GET_TABLE, family, &table_name(table), |_| ()))
        .is_ok()
}

/// A digest of a table's flags, chains and rules, without the values of counters and the elements of sets.
///
/// Take one after writing the table. If a later one differs, another program has changed the table.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Fingerprint(u64);

impl Fingerprint {
    pub fn read(family: u8, table: &str) -> io::Result<Self> {
        let mut connection = Connection::open()?;
        let mut hasher = DefaultHasher::new();
        let is_of_table =
            |message: &[u8]| attribute(message, 1).map(read_text).as_deref() == Some(table);
        // The flags in `nft_table_attributes`, and the name, hook, policy and type in `nft_chain_attributes`.
        for (request, fields) in [(GET_TABLE, &[2][..]), (GET_CHAIN, &[3, 4, 5, 7])] {
            connection.dump(request, family, |message| {
                if is_of_table(message) {
                    fields.iter().for_each(|field| attribute(message, *field).hash(&mut hasher));
                }
            })?;
        }
        // The chain and the expressions in `nft_rule_attributes`.
        connection.dump_of(GET_RULE, family, &table_name(table), |rule| {
            attribute(rule, 2).hash(&mut hasher);
            for (_, expression) in attributes(attribute(rule, 4).unwrap_or_default()) {
                if attribute(expression, 1) != Some(b"counter\0") {
                    expression.hash(&mut hasher);
                }
            }
        })?;
        Ok(Self(hasher.finish()))
    }
}

/// The first attribute of every message.
pub fn table_name(table: &str) -> Vec<u8> {
    text(1, table)
}

/// It is no error if the table exists.
pub fn add_table(table: &str) -> Change {
    (libc::NFT_MSG_NEWTABLE as u8, CREATE, table_name(table))
}

/// `nft_table_attributes`
pub fn add_table_with_flags(table: &str, flags: i32) -> Change {
    (libc::NFT_MSG_NEWTABLE as u8, CREATE, [table_name(table), number(2, flags)].concat())
}

pub fn delete_table(table: &str) -> Change {
    (libc::NFT_MSG_DELTABLE as u8, 0, table_name(table))
}

/// Deletes the rules of all chains.
pub fn flush_table(table: &str) -> Change {
    (libc::NFT_MSG_DELRULE as u8, 0, table_name(table))
}

/// `nft_chain_attributes`
pub fn add_chain(table: &str, chain: BaseChain<'_>) -> Change {
    let hook = [number(1, chain.hook), number(2, chain.priority)].concat();
    let attributes =
        [table_name(table), text(3, chain.name), nested(4, &hook), text(7, chain.kind)];
    (libc::NFT_MSG_NEWCHAIN as u8, CREATE, attributes.concat())
}

/// `nft_rule_attributes`
pub fn append_rule(table: &str, chain: &str, expressions: &[Vec<u8>]) -> Change {
    let attributes = [table_name(table), text(2, chain), nested(4, &expressions.concat())];
    (libc::NFT_MSG_NEWRULE as u8, CREATE | APPEND, attributes.concat())
}

pub fn number(kind: u16, value: i32) -> Vec<u8> {
    plain(kind, &value.to_be_bytes())
}

pub fn text(kind: u16, value: &str) -> Vec<u8> {
    plain(kind, &[value.as_bytes(), &[0]].concat())
}

/// Decodes the value of a [`text`] attribute.
pub fn read_text(value: &[u8]) -> String {
    String::from_utf8_lossy(value.strip_suffix(&[0]).unwrap_or(value)).into_owned()
}

/// `nft_expr_attributes`
pub fn expression(name: &str, data: &[Vec<u8>]) -> Vec<u8> {
    nested(1, &[text(1, name), nested(2, &data.concat())].concat())
}

/// `nft_meta_attributes`
pub fn load_meta(key: i32) -> Vec<u8> {
    expression("meta", &[number(1, REGISTER), number(2, key)])
}

/// The `nft_payload_attributes` that select some bytes of a header.
pub fn field(header: i32, offset: i32, bytes: i32) -> Vec<u8> {
    [number(2, header), number(3, offset), number(4, bytes)].concat()
}

pub fn load_field(field: Vec<u8>) -> Vec<u8> {
    expression("payload", &[number(1, REGISTER), field])
}

/// `nft_immediate_attributes`
pub fn load_value(register: i32, value: &[u8]) -> Vec<u8> {
    expression("immediate", &[number(1, register), nested(2, &plain(1, value))])
}

/// `nft_cmp_attributes`
pub fn equals(value: &[u8]) -> Vec<u8> {
    let operator = number(2, libc::NFT_CMP_EQ);
    expression("cmp", &[number(1, REGISTER), operator, nested(3, &plain(1, value))])
}

pub fn verdict(code: i32) -> Vec<u8> {
    let verdict = nested(2, &nested(2, &number(1, code)));
    expression("immediate", &[number(1, libc::NFT_REG_VERDICT), verdict])
}
