//! Evaluates firewall rules for a class of packets. Pure.
//!
//! A packet stands for a whole network of senders, and a rule may use a match that is not
//! modelled here. So a rule can match "maybe", and evaluation then follows both branches.

use std::collections::HashMap;
use std::net::IpAddr;

use skiff_kit::cidr::{Cidr, parse_cidr_or_address};

/// Jumps that are followed from a base chain. nftables allows 16.
const MAX_DEPTH: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Truth {
    No,
    Maybe,
    Yes,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Field {
    /// `ipv4` or `ipv6`.
    Family,
    Source,
    Destination,
    /// The routing type of the destination, such as `local`.
    DestinationType,
    /// The link-layer type, such as `broadcast`.
    PacketType,
    Protocol,
    SourcePort,
    DestinationPort,
    InInterface,
    OutInterface,
    /// The connection tracking state and status.
    State,
    Mark,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Value {
    Name(String),
    /// Interfaces whose name starts with this.
    Prefix(String),
    /// Numbers or addresses, inclusive.
    Range(u128, u128),
    Unknown,
}

impl Value {
    /// Parses a number, an address, a CIDR or a name.
    pub fn parse(text: &str) -> Self {
        let number = match text.strip_prefix("0x") {
            Some(hex) => u128::from_str_radix(hex, 16),
            None => text.parse(),
        };
        if let Ok(number) = number {
            return Self::Range(number, number);
        }
        let network = parse_cidr_or_address(text).ok();
        match network.and_then(|network| Cidr::containing(network.addr(), network.prefix_len())) {
            Some(network) => Self::network(network),
            None if text.contains('/') => Self::Unknown,
            None => text
                .strip_suffix(['+', '*'])
                .map_or_else(|| Self::Name(text.into()), |prefix| Self::Prefix(prefix.into())),
        }
    }

    pub fn between(first: Self, last: Self) -> Self {
        match (first, last) {
            (Self::Range(first, _), Self::Range(_, last)) => Self::Range(first, last),
            _ => Self::Unknown,
        }
    }

    pub fn network(network: Cidr) -> Self {
        let first = match network.base() {
            IpAddr::V4(address) => address.to_bits().into(),
            IpAddr::V6(address) => address.to_bits(),
        };
        let host_bits = u32::from(network.width() - network.prefix());
        Self::Range(first, first | u128::MAX.checked_shr(128 - host_bits).unwrap_or(0))
    }

    fn contains(&self, actual: &Self) -> Truth {
        match (self, actual) {
            (Self::Unknown, _) => Truth::Maybe,
            (Self::Name(name), Self::Name(actual)) if name.eq_ignore_ascii_case(actual) => {
                Truth::Yes
            }
            (Self::Prefix(prefix), Self::Name(actual)) if actual.starts_with(prefix) => Truth::Yes,
            (Self::Range(first, last), Self::Range(low, high)) if first <= high && low <= last => {
                if first <= low && high <= last {
                    Truth::Yes
                } else {
                    Truth::Maybe
                }
            }
            _ => Truth::No,
        }
    }
}

/// The values of a packet's fields. A field may have several, such as `tcp` and `6`.
pub type Packet = Vec<(Field, Value)>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Match {
    In(Field, Vec<Value>),
    NotIn(Field, Vec<Value>),
    Unknown,
}

impl Match {
    pub fn new(field: Field, values: Vec<Value>, negated: bool) -> Self {
        if negated { Self::NotIn(field, values) } else { Self::In(field, values) }
    }

    fn test(&self, packet: &Packet) -> Truth {
        let any = |field: &Field, values: &[Value]| {
            let actual = packet.iter().filter(|(of, _)| of == field);
            let results =
                actual.flat_map(|(_, actual)| values.iter().map(move |v| v.contains(actual)));
            results.max().unwrap_or(Truth::No)
        };
        match self {
            Self::In(field, values) => any(field, values),
            Self::NotIn(field, values) => match any(field, values) {
                Truth::Yes => Truth::No,
                Truth::Maybe => Truth::Maybe,
                Truth::No => Truth::Yes,
            },
            Self::Unknown => Truth::Maybe,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Accept,
    /// Drop or reject.
    Drop,
    /// Leave the decision to a program.
    Queue,
    Return,
    /// A target that is not a chain, such as LOG, behaves like an empty chain.
    Jump(String),
    Goto(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    pub matches: Vec<Match>,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    Prerouting,
    Input,
    Forward,
    Output,
    Postrouting,
}

/// In the order of the kernel's numbers, with the names of iptables' chains.
pub const HOOKS: [(Hook, &str); 5] = [
    (Hook::Prerouting, "PREROUTING"),
    (Hook::Input, "INPUT"),
    (Hook::Forward, "FORWARD"),
    (Hook::Output, "OUTPUT"),
    (Hook::Postrouting, "POSTROUTING"),
];

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BaseChain {
    pub name: String,
    pub hook: Hook,
    /// True if its policy is to drop.
    pub drops: bool,
}

/// One table.
#[derive(Debug, Default)]
pub struct Ruleset {
    pub base_chains: Vec<BaseChain>,
    /// The chains that have rules.
    pub chains: HashMap<String, Vec<Rule>>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Allowed,
    Uncertain,
    Blocked,
}

/// The ways in which a packet can leave a chain.
#[derive(Clone, Copy, Default)]
struct Exits {
    accepts: bool,
    drops: bool,
    returns: bool,
}

impl Ruleset {
    pub fn verdict(&self, base: &BaseChain, packet: &Packet) -> Verdict {
        let exits = self.walk(&base.name, packet, 0, &mut HashMap::new());
        let accepts = exits.accepts || (exits.returns && !base.drops);
        let drops = exits.drops || (exits.returns && base.drops);
        match (accepts, drops) {
            (_, false) => Verdict::Allowed,
            (true, true) => Verdict::Uncertain,
            (false, true) => Verdict::Blocked,
        }
    }

    /// `known` keeps the work linear in the number of rules.
    fn walk<'a>(
        &'a self,
        chain: &'a str,
        packet: &Packet,
        depth: usize,
        known: &mut HashMap<&'a str, Exits>,
    ) -> Exits {
        if let Some(exits) = known.get(chain) {
            return *exits;
        }
        if depth > MAX_DEPTH {
            return Exits { accepts: true, drops: true, returns: true };
        }
        let (mut exits, mut reaches_end) = (Exits::default(), true);
        for rule in self.chains.get(chain).into_iter().flatten() {
            let matched = rule.matches.iter().map(|m| m.test(packet)).min().unwrap_or(Truth::Yes);
            if matched == Truth::No {
                continue;
            }
            let taken = match &rule.action {
                Action::Accept => Exits { accepts: true, ..Exits::default() },
                Action::Drop => Exits { drops: true, ..Exits::default() },
                Action::Queue => Exits { accepts: true, drops: true, returns: false },
                Action::Return => Exits { returns: true, ..Exits::default() },
                Action::Jump(to) | Action::Goto(to) => self.walk(to, packet, depth + 1, known),
            };
            let is_jump = matches!(rule.action, Action::Jump(_));
            exits.accepts |= taken.accepts;
            exits.drops |= taken.drops;
            exits.returns |= taken.returns && !is_jump;
            let comes_back = is_jump && taken.returns;
            if matched == Truth::Yes && !comes_back {
                reaches_end = false;
                break;
            }
        }
        exits.returns |= reaches_end;
        known.insert(chain, exits);
        exits
    }
}
