//! Reads how the DNS server's own table passes queries for port 53 to the server.

use std::net::IpAddr;

use skiff_host::netfilter::Connection;
use skiff_host::netlink::{attribute, plain};
use skiff_host::nftables::GET_RULE;

use crate::backend::nftables::wire::put_address;

pub const TABLE: &[u8] = b"skiff-dns\0";
const INET: u8 = 1;
const RULE_TABLE: u16 = 1;
const RULE_CHAIN: u16 = 2;
const DATA_VALUE: u16 = 1;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Redirect {
    /// The port changes after all filters.
    Rewrite,
    /// Filters see a tracked connection to the server's direct port.
    Dnat,
}

/// Returns `None` if no rule redirects the queries for `address`, or if the rules cannot be read. It blocks.
pub fn redirect(address: IpAddr) -> Option<Redirect> {
    let (mut octets, mut found) = (Vec::new(), None);
    put_address(&mut octets, &address);
    let value = plain(DATA_VALUE, &octets);
    let note = |rule: &[u8]| {
        if rule.windows(value.len()).any(|bytes| bytes == value) {
            match attribute(rule, RULE_CHAIN) {
                Some(b"input\0") => found = Some(Redirect::Rewrite),
                Some(b"dnat-prerouting\0") => found = Some(Redirect::Dnat),
                _ => {}
            }
        }
    };
    Connection::open().ok()?.dump_of(GET_RULE, INET, &plain(RULE_TABLE, TABLE), note).ok()?;
    found
}
