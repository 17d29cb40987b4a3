//! What stands in the maps and sets of the ruleset: keys and values in their own words. Pure.
//!
//! A service is asked for at *fronts*: an address, protocol and port, or a node port. Everything about a front is one of
//! a few elements whose keys begin with it.

use std::fmt;
use std::net::{IpAddr, SocketAddr};

use crate::model::Front;
use crate::model::range::Range;

/// Whose connections a route is for; `ruleset` asks in the order Local, Service, External.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scope {
    /// From outside the cluster, under the external policy Local: the source is kept.
    Local,
    /// To a cluster IP; and, from inside the cluster, to whatever has the external policy Local.
    Service,
    /// To an external address or node port under the policy Cluster: masqueraded, whoever asks.
    External,
}

/// The key of an element, which also says which map or set it is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Key {
    Route(Scope, Front),
    /// One of a front's endpoints, by number.
    Slot(Front, u16),
    /// Clients keep their endpoint.
    Affinity(Front),
    /// Only `SourceRange`s may use it.
    Restricted(Front),
    SourceRange(Front, Range),
    /// A cluster IP: other ports than the Service's are refused.
    ServiceAddress(IpAddr),
    /// An endpoint that may reach itself.
    Hairpin(IpAddr),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    First,
    Restrictions,
    Verdicts,
    Last,
}

/// What a packet does next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// To the chain that draws one of this many slots.
    All(u16),
    /// The same among this node's own endpoints.
    Local(u16),
    Refuse,
    Drop,
    /// To the chain that remembers a client for this many seconds.
    Remember(u32),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Value {
    /// An element of a set.
    Member,
    Verdict(Verdict),
    Endpoint(IpAddr, u16),
}

pub type Element = (Key, Value);

/// Every map and set whose elements are the proxy's to write; the kernel itself writes `affinity`.
pub const MAPS: [&str; 14] = [
    "local-ips",
    "local-ports",
    "service-ips",
    "service-ports",
    "external-ips",
    "external-ports",
    "endpoint-ips",
    "endpoint-ports",
    "affinity-ips",
    "affinity-ports",
    "restricted-ips",
    "source-ranges",
    "service-addresses",
    "hairpin",
];

impl Key {
    pub fn front(&self) -> Option<&Front> {
        match self {
            Key::Route(_, front)
            | Key::Slot(front, _)
            | Key::Affinity(front)
            | Key::Restricted(front)
            | Key::SourceRange(front, _) => Some(front),
            Key::ServiceAddress(_) | Key::Hairpin(_) => None,
        }
    }

    /// When it comes to maps that have nothing yet: nobody is led to endpoints that are not there, or past the ranges of
    /// sources, or refused at an address whose ports are not there.
    pub fn phase(&self) -> Phase {
        match self {
            Key::Slot(..) | Key::SourceRange(..) | Key::Hairpin(_) => Phase::First,
            Key::Restricted(_) => Phase::Restrictions,
            Key::Route(..) | Key::Affinity(_) => Phase::Verdicts,
            Key::ServiceAddress(_) => Phase::Last,
        }
    }

    /// The name of its map or set.
    pub fn map(&self) -> &'static str {
        let at_address = self.front().is_some_and(|front| front.address.is_some());
        match (self, at_address) {
            (Key::Route(Scope::Local, _), true) => "local-ips",
            (Key::Route(Scope::Local, _), false) => "local-ports",
            (Key::Route(Scope::Service, _), true) => "service-ips",
            (Key::Route(Scope::Service, _), false) => "service-ports",
            (Key::Route(Scope::External, _), true) => "external-ips",
            (Key::Route(Scope::External, _), false) => "external-ports",
            (Key::Slot(..), true) => "endpoint-ips",
            (Key::Slot(..), false) => "endpoint-ports",
            (Key::Affinity(_), true) => "affinity-ips",
            (Key::Affinity(_), false) => "affinity-ports",
            (Key::Restricted(_), _) => "restricted-ips",
            (Key::SourceRange(..), _) => "source-ranges",
            (Key::ServiceAddress(_), _) => "service-addresses",
            (Key::Hairpin(_), _) => "hairpin",
        }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Key::Route(_, front) | Key::Affinity(front) | Key::Restricted(front) => {
                write!(f, "{front}")
            }
            Key::Slot(front, slot) => write!(f, "{front} . {slot}"),
            Key::SourceRange(front, range) => {
                write!(f, "{front} . {}-{}", range.first, range.last)
            }
            Key::ServiceAddress(address) => write!(f, "{address}"),
            Key::Hairpin(address) => write!(f, "{address} . {address}"),
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Verdict::Drop => f.write_str("drop"),
            to => write!(f, "goto {}", to.chain().unwrap_or_default()),
        }
    }
}

impl Verdict {
    /// The chain it goes to; none: the packet is dropped on the spot.
    pub fn chain(&self) -> Option<String> {
        match self {
            Verdict::All(slots) => Some(format!("all-{slots}")),
            Verdict::Local(slots) => Some(format!("local-{slots}")),
            Verdict::Refuse => Some("refuse".to_owned()),
            Verdict::Remember(seconds) => Some(format!("remember-{seconds}")),
            Verdict::Drop => None,
        }
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Value::Member => Ok(()),
            Value::Verdict(verdict) => write!(f, " : {verdict}"),
            Value::Endpoint(address, port) => write!(f, " : {address} . {port}"),
        }
    }
}

/// `10.43.0.10 . tcp . 80 : goto all-3`, as nft writes it.
pub fn text((key, value): &Element) -> String {
    format!("{key}{value}")
}

impl Value {
    pub fn endpoint(target: SocketAddr) -> Value {
        Value::Endpoint(target.ip(), target.port())
    }
}
