//! Which rules of nftables one packet passes, told by the kernel while it does: `nft monitor trace`, for this packet alone.
//!
//! A table of two rules marks the packet for it. The table belongs to the socket that made it, and the kernel removes it
//! with that (Linux 5.12). iptables' rules are nftables' too where its variant `nf_tables` wrote them.
//!
//! Source: linux/netfilter/nf_tables.h.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};

use skiff_host::netfilter::Connection;
use skiff_host::netlink::{Message, Socket, attribute, messages, plain, protocols, subscribe};
use skiff_host::nftables::{
    self, BaseChain, Change, REGISTER, SUBSYSTEM, equals, expression, field, load_field, load_meta,
    load_value, number,
};
use skiff_host::program::Program;
use skiff_proto::model::TracedStep;

use crate::backend::nftables::ruleset::{COUNTING, RECORD_DROP, TABLE as SERVICES, TRAFFIC};
use crate::backend::nftables::wire::{put_address, read_address};
use crate::kernel::monitor;
use crate::model::Protocol;
use crate::model::settings::Family;

/// The netlink port of its owner follows.
const TABLE: &str = "skiff-probe-";
/// NFNLGRP_NFTRACE.
const GROUP: u32 = 9;
const TRACED: u16 = 0x0a11;
/// Larger than any datagram the kernel sends here.
const DATAGRAM_BYTES: usize = 16 << 10;
/// Of others' packets there may be very many.
const MOST_MESSAGES: usize = 20_000;
const MOST_STEPS: usize = 100;

/// Before connection tracking and everybody's rules.
const PRIORITY: i32 = -350;
const HOOKS: [(&str, i32); 2] = [("arriving", 0), ("leaving", 3)];

const NETWORK_HEADER_ATTRIBUTE: u16 = 8;

const NETWORK_HEADER: i32 = 1;
const TRANSPORT_HEADER: i32 = 2;
const META_TRACE: i32 = 12;
const META_PROTOCOL: i32 = 16;
const SYN: u8 = 0x02;
const DAY_SECONDS: u64 = 86_400;

/// Every probe has it as its type of service, so that another node knows it: a code point for local use (RFC 2474).
pub const MARK: u8 = 0xac;

/// Which packet it is about.
#[derive(Clone, Copy, Debug)]
pub enum Meant {
    /// The first one from one socket to another.
    Between(SocketAddr, SocketAddr),
    /// The first one with the mark, whatever became of its addresses on the way.
    Marked(Family),
}

impl Meant {
    fn family(self) -> Family {
        match self {
            Meant::Between(_, to) if to.is_ipv4() => Family::Ipv4,
            Meant::Between(..) => Family::Ipv6,
            Meant::Marked(family) => family,
        }
    }
}

/// Where in the IP header the mark stands, and what stands there; of IPv6 it is the first half, behind the version.
fn marked(family: Family) -> (u32, u8) {
    match family {
        Family::Ipv4 => (1, MARK),
        Family::Ipv6 => (0, 0x60 | MARK >> 4),
    }
}

/// Hears about one packet until it is asked.
pub struct Listener {
    socket: Socket,
    /// Has the table.
    _owner: Connection,
    protocol: Protocol,
    meant: Meant,
}

#[derive(Default)]
pub struct Heard {
    pub steps: Vec<TracedStep>,
    /// Where the packet went at last.
    pub destination: Option<SocketAddr>,
}

impl Listener {
    pub fn open(protocol: Protocol, meant: Meant) -> io::Result<Listener> {
        let socket = subscribe(protocols::NETLINK_NETFILTER, [GROUP])?;
        let mut owner = Connection::open()?;
        monitor::remember_own(owner.port());
        let table = format!("{TABLE}{}", owner.port());
        owner.transact(SUBSYSTEM, meant.family().number(), &rules(&table, protocol, meant))?;
        Ok(Listener { socket, _owner: owner, protocol, meant })
    }

    /// All that the kernel has told by now.
    pub fn heard(self) -> Heard {
        let (mut seen, mut heard) = (Seen::default(), Heard::default());
        let mut buffer = vec![0; DATAGRAM_BYTES];
        for _ in 0..MOST_MESSAGES {
            match self.socket.recv(&mut buffer, 0) {
                Ok(length) => {
                    messages(&buffer[..length]).for_each(|message| self.note(&message, &mut seen))
                }
                // Some were lost: what is left still tells the way.
                Err(why) if why.raw_os_error() == Some(libc::ENOBUFS) => {}
                Err(_) => break,
            }
        }
        let texts = Texts::of(&seen.events);
        heard.destination = seen.destination;
        heard.steps = seen.events.iter().filter_map(|event| event.step(&texts)).collect();
        heard
    }

    fn note(&self, message: &Message, seen: &mut Seen) {
        let Some(event) = Some(message).filter(|m| m.kind == TRACED).and_then(Event::read) else {
            return;
        };
        let id = event.packet;
        if let Some((source, destination)) = event.ports(message.payload(), self.protocol) {
            let is_meant = match self.meant {
                Meant::Between(from, _) => source.port() == from.port(),
                Meant::Marked(family) => {
                    let (at, value) = marked(family);
                    let header = attribute(message.payload(), NETWORK_HEADER_ATTRIBUTE);
                    header.and_then(|header| header.get(at as usize)) == Some(&value)
                }
            };
            if is_meant {
                seen.packets.insert(id);
            }
            if seen.packets.contains(&id) {
                seen.destination = Some(destination);
            }
        }
        if seen.packets.contains(&id) && event.decides() && seen.events.len() < MOST_STEPS {
            seen.events.push(event);
        }
    }
}

#[derive(Default)]
struct Seen {
    /// The kernel's numbers of the packet that is meant.
    packets: BTreeSet<u32>,
    events: Vec<Event>,
    destination: Option<SocketAddr>,
}

/// One rule, or the end of a chain, that a packet came to.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Event {
    packet: u32,
    family: &'static str,
    table: String,
    chain: String,
    /// None: the chain's end.
    rule: Option<u64>,
    verdict: String,
}

fn text(attributes: &[u8], kind: u16) -> Option<String> {
    attribute(attributes, kind).map(nftables::read_text)
}

fn word(attributes: &[u8], kind: u16) -> Option<u32> {
    attribute(attributes, kind)?.try_into().ok().map(u32::from_be_bytes)
}

impl Event {
    fn read(message: &Message) -> Option<Event> {
        const POLICY: u32 = 1;
        const RULE: u32 = 3;
        let attributes = message.payload();
        let family = match i32::from(*message.body.first()?) {
            1 => "inet",
            7 => "bridge",
            libc::AF_INET => "ip",
            libc::AF_INET6 => "ip6",
            _ => return None,
        };
        let kind = word(attributes, 4)?;
        let rule = attribute(attributes, 3).and_then(|handle| handle.try_into().ok());
        let verdict = match kind {
            POLICY if word(attributes, 16)? == 0 => "drop".to_owned(),
            POLICY => "accept".to_owned(),
            _ => verdict_of(attribute(attributes, 5)?)?,
        };
        Some(Event {
            packet: word(attributes, 6)?,
            family,
            table: text(attributes, 1)?,
            chain: text(attributes, 2)?,
            rule: rule.map(u64::from_be_bytes).filter(|_| kind == RULE),
            verdict,
        })
    }

    /// Not: what marks the packet, and what only counts it.
    fn decides(&self) -> bool {
        let counts = self.chain == TRAFFIC || COUNTING.contains(&&*self.chain);
        let only_counts = counts && self.table == SERVICES;
        let only_records = self.table == crate::policy::rules::TABLE
            && (self.chain == RECORD_DROP
                || self.verdict.strip_prefix("jump ") == Some(RECORD_DROP));
        !(only_counts || only_records || self.table.starts_with(TABLE))
    }

    /// Source and destination, where the kernel tells the packet itself: at its first rule in each chain of a hook.
    fn ports(&self, attributes: &[u8], protocol: Protocol) -> Option<(SocketAddr, SocketAddr)> {
        let network = attribute(attributes, NETWORK_HEADER_ATTRIBUTE)?;
        let transport = attribute(attributes, 9)?;
        let is_ipv4 = network.first()? >> 4 == 4;
        let (source, length, of_protocol) = if is_ipv4 { (12, 4, 9) } else { (8, 16, 6) };
        if *network.get(of_protocol)? != protocol.number() {
            return None;
        }
        let end = |at: usize, port: usize| {
            let address = read_address(network.get(at..at + length)?)?;
            let port: [u8; 2] = transport.get(port..port + 2)?.try_into().ok()?;
            Some(SocketAddr::new(address, u16::from_be_bytes(port)))
        };
        Some((end(source, 0)?, end(source + length, 2)?))
    }

    /// None: the end of a chain that let the packet pass without a word.
    fn step(&self, texts: &Texts) -> Option<TracedStep> {
        if self.rule.is_none() && self.verdict != "drop" {
            return None;
        }
        let rule = self.rule.map(|handle| {
            let key = (self.family.to_owned(), self.table.clone(), self.chain.clone(), handle);
            texts.0.get(&key).cloned().unwrap_or_else(|| format!("rule {handle}"))
        });
        Some(TracedStep {
            table: format!("{} {}", self.family, self.table),
            chain: self.chain.clone(),
            rule: rule.unwrap_or_default(),
            verdict: self.verdict.clone(),
            ..TracedStep::default()
        })
    }
}

fn verdict_of(verdict: &[u8]) -> Option<String> {
    let chain = || text(verdict, 2).unwrap_or_default();
    Some(match word(verdict, 1)? as i32 {
        0 => "drop".to_owned(),
        1 => "accept".to_owned(),
        2 => "taken".to_owned(),
        3 => "queued".to_owned(),
        -1 | -2 => "continue".to_owned(),
        -3 => format!("jump {}", chain()),
        -4 => format!("goto {}", chain()),
        -5 => "return".to_owned(),
        code => format!("verdict {code}"),
    })
}

/// Rules as nft shows them, by family, table, chain and number.
struct Texts(BTreeMap<(String, String, String, u64), String>);

impl Texts {
    /// A rule that cannot be shown is told by its number.
    fn of(events: &[Event]) -> Texts {
        if events.is_empty() {
            return Texts(BTreeMap::new());
        }
        // All at once: for the listing of one chain nft reads the elements of all maps beside it.
        let listed =
            Program::new("nft", ["--terse", "--stateless", "--handle", "list", "ruleset"]).run();
        Texts::read(&listed.unwrap_or_default(), |family, table, chain| {
            events.iter().any(|of| (of.family, &*of.table, &*of.chain) == (family, table, chain))
        })
    }

    /// Pure. Of the chains that are wanted.
    fn read(listed: &str, is_wanted: impl Fn(&str, &str, &str) -> bool) -> Texts {
        let (mut texts, mut table, mut chain) = (BTreeMap::new(), ("", ""), None);
        for line in listed.lines() {
            let words: Vec<&str> = line.split_whitespace().take(3).collect();
            match words[..] {
                ["table", family, name] => table = (family, name),
                ["chain", name, "{"] => {
                    chain = Some(name).filter(|name| is_wanted(table.0, table.1, name));
                }
                ["}"] => chain = None,
                _ => {}
            }
            if let (Some(chain), Some((rule, handle))) = (chain, rule(line)) {
                let key = (table.0.to_owned(), table.1.to_owned(), chain.to_owned(), handle);
                texts.insert(key, rule.to_owned());
            }
        }
        Texts(texts)
    }
}

/// `tcp dport 80 accept # handle 7`
fn rule(line: &str) -> Option<(&str, u64)> {
    let (rule, handle) = line.trim().rsplit_once(" # handle ")?;
    (!rule.ends_with('{')).then_some((rule.trim_end(), handle.parse().ok()?))
}

/// What makes the kernel tell of one packet: a table that goes with its maker.
fn rules(table: &str, protocol: Protocol, meant: Meant) -> Vec<Change> {
    let mut changes = vec![nftables::add_table_with_flags(table, nftables::TABLE_OWNED)];
    for (name, hook) in HOOKS {
        let chain = BaseChain { name, kind: "filter", hook, priority: PRIORITY };
        changes.push(nftables::add_chain(table, chain));
        changes.push(nftables::append_rule(table, name, &expressions(protocol, meant)));
    }
    changes
}

fn expressions(protocol: Protocol, meant: Meant) -> Vec<Vec<u8>> {
    let mut list = vec![load_meta(META_PROTOCOL), equals(&[protocol.number()])];
    match meant {
        Meant::Between(from, to) => list.extend(between(from, to)),
        Meant::Marked(family) => {
            let (at, value) = marked(family);
            list.push(has_bytes(NETWORK_HEADER, at as i32, &[value]));
        }
    }
    if protocol == Protocol::Tcp {
        list.push(has_bytes(TRANSPORT_HEADER, 13, &[SYN]));
    }
    // One packet: not those that the sender repeats when nobody answers.
    let limit =
        [plain(1, &1_u64.to_be_bytes()), plain(2, &DAY_SECONDS.to_be_bytes()), number(3, 1)];
    list.push(expression("limit", &limit));
    list.push(load_value(REGISTER, &[1]));
    list.push(expression("meta", &[number(2, META_TRACE), number(3, REGISTER)]));
    list
}

fn between(from: SocketAddr, to: SocketAddr) -> [Vec<u8>; 3] {
    let address = |address: IpAddr| {
        let mut bytes = Vec::new();
        put_address(&mut bytes, &address);
        bytes
    };
    let (source, destination) = if to.is_ipv4() { (12, 16) } else { (8, 24) };
    let ports = [from.port().to_be_bytes(), to.port().to_be_bytes()].concat();
    [
        has_bytes(NETWORK_HEADER, source, &address(from.ip())),
        has_bytes(NETWORK_HEADER, destination, &address(to.ip())),
        has_bytes(TRANSPORT_HEADER, 0, &ports),
    ]
}

/// The expressions that match a packet with `value` at this place.
fn has_bytes(header: i32, offset: i32, value: &[u8]) -> Vec<u8> {
    [load_field(field(header, offset, value.len() as i32)), equals(value)].concat()
}

#[cfg(test)]
mod tests {
    use skiff_host::netlink::put;

    use super::*;

    #[test]
    fn rules_are_found_in_a_listing() {
        let listed = "table ip t { # handle 1\n\tset s { # handle 2\n\t\ttypeof ip saddr\n\t}\n
            \tchain a { # handle 3\n\t\tdrop # handle 7\n\t}\n\tchain b { # handle 4\n\t\taccept # handle 8\n\t}\n}\n";
        let texts =
            Texts::read(listed, |family, table, chain| (family, table, chain) == ("ip", "t", "a"));
        let key = ("ip".to_owned(), "t".to_owned(), "a".to_owned(), 7);
        assert_eq!(texts.0, [(key, "drop".to_owned())].into());
    }

    #[test]
    fn rules_of_a_listing_have_their_numbers() {
        assert_eq!(rule("\t\ttcp dport 80 accept # handle 7"), Some(("tcp dport 80 accept", 7)));
        assert_eq!(rule("\tchain input { # handle 1"), None);
        assert_eq!(rule("\t\ttype filter hook input priority 0; policy accept;"), None);
    }

    #[test]
    fn verdicts() {
        let verdict = |code: i32, chain: &str| {
            let mut bytes = Vec::new();
            put(&mut bytes, 1, &code.to_be_bytes());
            if !chain.is_empty() {
                put(&mut bytes, 2, &[chain.as_bytes(), &[0]].concat());
            }
            verdict_of(&bytes).unwrap()
        };
        assert_eq!(verdict(-4, "all-3"), "goto all-3");
        assert_eq!((verdict(0, ""), verdict(1, "")), ("drop".to_owned(), "accept".to_owned()));
        assert_eq!(verdict_of(&[]), None);
    }
}
