//! Where a packet goes, in words that all modes share. Pure.
//!
//! Golden text says what the rules are; a tracer says what they mean, so a test can state "a client outside reaches
//! each of three pods with one third, masqueraded" and survive another way to write the rules. It also explains a path
//! to a person. Each mode has a tracer of its own, `tracer.rs` in its folder, which evaluates its rules for
//! `backend::walk`; it knows the words that its renderer uses, and any other is an error.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use crate::model::Protocol;

/// The first packet of a connection.
#[derive(Clone, Debug)]
pub struct Packet {
    pub source: IpAddr,
    pub destination: SocketAddr,
    pub protocol: Protocol,
    /// Sent by the node itself: walks OUTPUT instead of PREROUTING.
    pub from_node: bool,
    /// Sent by the ingress of the node at `source`, which sets its own TTL.
    pub from_ingress: bool,
}

/// What the node is, as far as the rules look at it.
#[derive(Clone, Debug, Default)]
pub struct Node {
    pub addresses: Vec<IpAddr>,
    /// What session affinity knows of the packet's source, in the mode's own words.
    pub remembered: BTreeSet<String>,
}

/// Where a packet ends.
#[derive(Clone, Debug, PartialEq)]
pub enum Fate {
    /// Goes to an endpoint.
    Endpoint {
        target: SocketAddr,
        masqueraded: bool,
    },
    /// The rules leave it as it is.
    Untouched {
        masqueraded: bool,
    },
    Rejected,
    Dropped,
}

/// One possible outcome.
#[derive(Clone, Debug, PartialEq)]
pub struct Outcome {
    pub probability: f64,
    pub fate: Fate,
    /// What session affinity knows of the source afterwards.
    pub remembered: BTreeSet<String>,
}

/// A rule the tracer does not understand.
#[derive(Debug, thiserror::Error)]
#[error("the tracer does not know {word:?} in the rule {rule:?}")]
pub struct UnknownRule {
    pub word: String,
    pub rule: String,
}

impl UnknownRule {
    pub fn new(word: &str, rule: &str) -> UnknownRule {
        UnknownRule { word: word.to_owned(), rule: rule.to_owned() }
    }
}

impl Node {
    /// Whether an address is the node's own, as routing sees it.
    pub fn has(&self, address: IpAddr) -> bool {
        address.is_loopback() || self.addresses.contains(&address)
    }
}

/// Whether an address is in a prefix; an address alone is a prefix of its full length.
pub fn within(address: IpAddr, prefix: &str) -> Option<bool> {
    skiff_kit::cidr::parse_cidr_or_address(prefix).ok().map(|net| net.contains(&address))
}
