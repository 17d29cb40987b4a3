//! Which WireGuard peers a node needs, and which endpoint it tries for each. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, SystemTime};

use super::PublicKey;
use crate::addr::Cidr;
use crate::backend::model::{Node, Peer, WIREGUARD_PORT};

/// Keeps the mappings of NATs open. A node does not know whether it is behind one.
pub const KEEPALIVE_SECONDS: u16 = 25;
/// With keepalives, a working pair of peers repeats its handshake before the session expires after 180 seconds.
const SESSION_LIFETIME: Duration = Duration::from_secs(200);
const MAX_ENDPOINTS_PER_NODE: usize = 8;

/// A peer as the kernel has it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    pub allowed: BTreeSet<Cidr>,
    /// The kernel updates it from each authenticated packet.
    pub endpoint: Option<SocketAddr>,
    pub keepalive_seconds: u16,
    pub last_handshake: Option<SystemTime>,
}

impl Found {
    pub fn is_connected(&self, now: SystemTime) -> bool {
        let age = |at| now.duration_since(at).unwrap_or_default();
        self.last_handshake.is_some_and(|at| age(at) < SESSION_LIFETIME)
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Wanted {
    allowed: BTreeSet<Cidr>,
    /// In the order in which they are tried.
    endpoints: Vec<SocketAddr>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    Remove(PublicKey),
    /// Adds or updates a peer, with its allowed ranges and the keepalive.
    Set(PublicKey, BTreeSet<Cidr>),
    SetEndpoint(PublicKey, SocketAddr),
}

/// A peer's allowed ranges are its pod CIDRs, which a node cannot choose.
///
/// Nodes that publish the same key share one peer, and only the holder of the private key can complete a handshake.
/// So a node that copies another's key gives its own traffic away, and takes nothing.
pub fn wanted(node: &Node, own: &PublicKey, peers: &[Peer]) -> BTreeMap<PublicKey, Wanted> {
    let mut all: BTreeMap<PublicKey, Wanted> = BTreeMap::new();
    for peer in peers {
        let Some(key) = peer.public_key.filter(|key| key != own) else { continue };
        let wanted = all.entry(key).or_default();
        wanted.allowed.extend(node.ranges_of(peer));
        for endpoint in endpoints(node, peer).take(MAX_ENDPOINTS_PER_NODE) {
            if !wanted.endpoints.contains(&endpoint) {
                wanted.endpoints.push(endpoint);
            }
        }
    }
    all
}

/// At another site, a peer's private address may be that of an unrelated host, or of this node.
fn endpoints(node: &Node, peer: &Peer) -> impl Iterator<Item = SocketAddr> {
    let is_usable = |ip: IpAddr| {
        ip != node.address
            && !(ip.is_unspecified() || ip.is_loopback() || ip.is_multicast())
            && !node.cluster.iter().any(|range| range.contains(&ip))
    };
    let addresses = peer.addresses.iter().chain(&peer.external_addresses);
    let all = addresses.map(|ip| SocketAddr::new(*ip, WIREGUARD_PORT));
    all.chain(peer.endpoints.iter().copied()).filter(move |endpoint| is_usable(endpoint.ip()))
}

/// Never changes the endpoint of a connected peer, which may be a NAT's.
pub fn changes(
    found: &BTreeMap<PublicKey, Found>,
    wanted: &BTreeMap<PublicKey, Wanted>,
    now: SystemTime,
    try_next: bool,
) -> Vec<Change> {
    let gone = found.keys().filter(|key| !wanted.contains_key(key));
    let mut changes = Vec::from_iter(gone.map(|key| Change::Remove(*key)));
    for (key, Wanted { allowed, endpoints }) in wanted {
        let found = found.get(key);
        let current = found.and_then(|found| found.endpoint);
        // Before `Set`, whose keepalive starts the first handshake.
        if current.is_none() || (try_next && !found.is_some_and(|found| found.is_connected(now))) {
            let tried = endpoints.iter().position(|endpoint| Some(*endpoint) == current);
            let next = tried.and_then(|at| endpoints.get(at + 1)).or(endpoints.first());
            let next = next.filter(|next| Some(**next) != current);
            changes.extend(next.map(|next| Change::SetEndpoint(*key, *next)));
        }
        let is_set = |found: &Found| {
            found.allowed == *allowed && found.keepalive_seconds == KEEPALIVE_SECONDS
        };
        if !found.is_some_and(is_set) {
            changes.push(Change::Set(*key, allowed.clone()));
        }
    }
    changes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::Backend;
    use crate::backend::model::fixtures::*;

    const OWN: PublicKey = PublicKey([0; 32]);
    const KEY: PublicKey = PublicKey([1; 32]);
    const PODS: &str = "10.42.1.0/24";

    fn at(address: &str) -> SocketAddr {
        SocketAddr::new(ip(address), WIREGUARD_PORT)
    }

    fn with_key(key: PublicKey, peer: Peer) -> Peer {
        Peer { public_key: Some(key), ..peer }
    }

    /// `found` is the endpoint of the peer `KEY`, and the age of its last handshake in seconds.
    fn plan(found: Option<(&str, u64)>, peers: &[Peer], try_next: bool) -> Vec<Change> {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(10_000);
        let found = found.map(|(endpoint, age)| {
            let found = Found {
                allowed: [cidr(PODS)].into(),
                endpoint: Some(at(endpoint)),
                keepalive_seconds: KEEPALIVE_SECONDS,
                last_handshake: Some(now - Duration::from_secs(age)),
            };
            (KEY, found)
        });
        let wanted = wanted(&node(Backend::Wireguard), &OWN, peers);
        changes(&BTreeMap::from_iter(found), &wanted, now, try_next)
    }

    #[test]
    fn a_node_is_a_peer_while_it_has_a_key() {
        assert_eq!(
            plan(None, &[with_key(KEY, peer(11, PODS))], false),
            [Change::SetEndpoint(KEY, at("192.168.56.11")), Change::Set(KEY, [cidr(PODS)].into())]
        );
        let connected = Some(("192.168.56.11", 5));
        assert_eq!(plan(connected, &[peer(11, PODS)], false), [Change::Remove(KEY)]);
        assert_eq!(plan(connected, &[], false), [Change::Remove(KEY)]);
    }

    #[test]
    fn endpoints_are_tried_in_turn_until_a_handshake_succeeds() {
        let peers = [Peer {
            external_addresses: vec![ip("198.51.100.1"), ip("10.42.7.7"), ip("127.0.0.1")],
            endpoints: vec![at("203.0.113.1"), at("198.51.100.1")],
            ..with_key(KEY, peer(11, PODS))
        }];
        for (current, next) in [
            ("192.168.56.11", "198.51.100.1"),
            ("198.51.100.1", "203.0.113.1"),
            ("203.0.113.1", "192.168.56.11"),
            ("203.0.113.99", "192.168.56.11"),
        ] {
            assert_eq!(
                plan(Some((current, 900)), &peers, true),
                [Change::SetEndpoint(KEY, at(next))]
            );
            assert_eq!(plan(Some((current, 900)), &peers, false), []);
            assert_eq!(plan(Some((current, 150)), &peers, true), []);
        }
    }

    #[test]
    fn a_peer_with_this_nodes_address_is_a_peer_without_an_endpoint() {
        let twin = with_key(KEY, peer(10, PODS));
        assert_eq!(plan(None, &[twin], true), [Change::Set(KEY, [cidr(PODS)].into())]);
    }

    #[test]
    fn a_copied_key_takes_neither_the_ranges_nor_the_endpoint_of_its_owner() {
        let (owner, copier) =
            (with_key(KEY, peer(11, PODS)), with_key(KEY, peer(12, "10.42.2.0/24")));
        let both = || Change::Set(KEY, [cidr(PODS), cidr("10.42.2.0/24")].into());
        let peers = [copier.clone(), owner];
        assert_eq!(plan(Some(("192.168.56.11", 5)), &peers, true), [both()]);
        assert_eq!(
            plan(Some(("192.168.56.12", 900)), &peers, true),
            [Change::SetEndpoint(KEY, at("192.168.56.11")), both()]
        );
        assert_eq!(plan(None, &[with_key(OWN, copier)], true), []);
    }
}
