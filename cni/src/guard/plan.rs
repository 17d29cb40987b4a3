//! Which frames may leave and reach a pod. Pure.
//!
//! Only IP between the addresses that Kubernetes knows passes, and the ARP and neighbor discovery that it needs.
//! Everything else would get around NetworkPolicies, which see only untagged IP packets and identify pods by address.

use std::net::{IpAddr, Ipv6Addr};

use super::Guard;
use super::bpf::{Match, Rule};

/// Offsets in an Ethernet frame.
const DESTINATION_MAC: u32 = 0;
const SOURCE_MAC: u32 = 6;
const ETHER_TYPE: u32 = 12;
const IPV4_VERSION_AND_LENGTH: u32 = 14;
const IPV4_SOURCE: u32 = 26;
const IPV4_DESTINATION: u32 = 30;
const IPV6_NEXT_HEADER_AND_HOP_LIMIT: u32 = 20;
const IPV6_SOURCE: u32 = 22;
const IPV6_DESTINATION: u32 = 38;
const ICMPV6_TYPE: u32 = 54;
const ADVERTISED_ADDRESS: u32 = 62;
const ARP_FORMAT: u32 = 14;
const ARP_SENDER_MAC: u32 = 22;
const ARP_SENDER_ADDRESS: u32 = 28;

const IPV4: [u8; 2] = [0x08, 0x00];
const ARP: [u8; 2] = [0x08, 0x06];
const IPV6: [u8; 2] = [0x86, 0xdd];
/// Ethernet and IPv4, and the lengths of their addresses.
const ARP_FOR_IPV4: [u8; 6] = [0, 1, 0x08, 0x00, 6, 4];
/// IPv4 with at least eight bytes of options. That is enough for a source route, which changes the destination after
/// the policies have checked it. IGMP's router alert takes four.
const LONG_IPV4_OPTIONS: u8 = 0x47;
/// Multicast, reserved addresses and 255.255.255.255 start here.
const FIRST_IPV4_MULTICAST: u8 = 224;
/// How link-local IPv6 addresses begin.
const LINK_LOCAL: [u8; 2] = [0xfe, 0x80];
const ICMPV6: u8 = 58;
const NEIGHBOR_SOLICITATION: u8 = 135;
const NEIGHBOR_ADVERTISEMENT: u8 = 136;
/// Hosts ignore neighbor discovery with any other hop limit (RFC 4861).
const ON_LINK_HOP_LIMIT: u8 = 255;
/// Hop-by-hop options, routing, fragment, authentication and destination options.
const EXTENSION_HEADERS: [u8; 5] = [0, 43, 44, 51, 60];

pub fn from_pod(guard: &Guard) -> Vec<Rule> {
    let pass = |mut matches: Vec<Match>| {
        matches.push(bytes(SOURCE_MAC, guard.mac));
        Rule::Pass(matches)
    };
    let mut rules = vec![Rule::Drop(vec![Match::Tagged])];
    for cidr in &guard.addresses {
        match cidr.addr() {
            IpAddr::V4(_) => rules.push(Rule::Drop(vec![
                bytes(ETHER_TYPE, IPV4),
                Match::AtLeast(IPV4_VERSION_AND_LENGTH, LONG_IPV4_OPTIONS),
            ])),
            IpAddr::V6(own) => {
                let own = [own, link_local(guard.mac)].map(|address| address.octets());
                for source in own.map(|source| bytes(IPV6_SOURCE, source)) {
                    rules.push(pass(discovery(NEIGHBOR_SOLICITATION, [source.clone()])));
                    rules.extend(own.map(|target| {
                        let target = bytes(ADVERTISED_ADDRESS, target);
                        pass(discovery(NEIGHBOR_ADVERTISEMENT, [source.clone(), target]))
                    }));
                }
                rules.push(Rule::Drop(discovery(NEIGHBOR_ADVERTISEMENT, [])));
                // An extension header would hide an advertisement from the rule above.
                rules.extend(EXTENSION_HEADERS.map(|header| Rule::Drop(on_link(header))));
            }
        }
    }
    if !guard.sends_multicast {
        rules.extend(multicast(guard).into_iter().map(Rule::Discard));
    }
    for cidr in &guard.addresses {
        rules.push(pass(address(cidr.addr(), (IPV4_SOURCE, IPV6_SOURCE))));
        if let IpAddr::V4(own) = cidr.addr() {
            rules.push(pass(vec![
                bytes(ETHER_TYPE, ARP),
                bytes(ARP_FORMAT, ARP_FOR_IPV4),
                bytes(ARP_SENDER_MAC, guard.mac),
                bytes(ARP_SENDER_ADDRESS, own.octets()),
            ]));
        }
    }
    // The pod's kernel looks for routers, joins groups and tests its addresses.
    for source in [bytes(IPV6_SOURCE, LINK_LOCAL), bytes(IPV6_SOURCE, [0; 16])] {
        rules.push(Rule::Discard(vec![bytes(ETHER_TYPE, IPV6), source]));
    }
    rules
}

/// The bridge delivers by hardware address. Without these rules, a packet to an address that policies allow could be
/// sent to any pod.
pub fn to_pod(guard: &Guard) -> Vec<Rule> {
    let mut rules = vec![Rule::Drop(vec![Match::Tagged])];
    for cidr in &guard.addresses {
        rules.push(Rule::Pass(address(cidr.addr(), (IPV4_DESTINATION, IPV6_DESTINATION))));
    }
    if guard.addresses.iter().any(|cidr| cidr.is_ipv4()) {
        rules.push(Rule::Pass(vec![bytes(ETHER_TYPE, ARP)]));
    }
    if guard.addresses.iter().any(|cidr| !cidr.is_ipv4()) {
        let kinds = [NEIGHBOR_SOLICITATION, NEIGHBOR_ADVERTISEMENT];
        rules.extend(kinds.map(|kind| Rule::Pass(discovery(kind, []))));
    }
    if guard.receives_multicast {
        rules.extend(multicast(guard).into_iter().map(Rule::Pass));
    }
    // Only what was sent to this pod counts, and not what the bridge sends to all.
    rules.push(Rule::Discard(vec![bytes(ETHER_TYPE, IPV6), bytes(IPV6_DESTINATION, LINK_LOCAL)]));
    rules.push(Rule::Drop(vec![bytes(DESTINATION_MAC, guard.mac)]));
    rules.push(Rule::Discard(Vec::new()));
    rules
}

fn bytes(offset: u32, value: impl Into<Vec<u8>>) -> Match {
    Match::Bytes(offset, value.into())
}

/// An IP packet with this address at the offset for its family.
fn address(address: IpAddr, (ipv4, ipv6): (u32, u32)) -> Vec<Match> {
    match address {
        IpAddr::V4(address) => vec![bytes(ETHER_TYPE, IPV4), bytes(ipv4, address.octets())],
        IpAddr::V6(address) => vec![bytes(ETHER_TYPE, IPV6), bytes(ipv6, address.octets())],
    }
}

/// The kinds of multicast and broadcast packets in the pod's subnets.
fn multicast(guard: &Guard) -> Vec<Vec<Match>> {
    let mut kinds = Vec::new();
    for cidr in &guard.addresses {
        if cidr.is_ipv4() {
            let group = Match::AtLeast(IPV4_DESTINATION, FIRST_IPV4_MULTICAST);
            kinds.push(vec![bytes(ETHER_TYPE, IPV4), group]);
            kinds.push(address(cidr.broadcast(), (IPV4_DESTINATION, IPV6_DESTINATION)));
        } else {
            kinds.push(vec![bytes(ETHER_TYPE, IPV6), bytes(IPV6_DESTINATION, [0xff])]);
        }
    }
    kinds
}

fn on_link(next_header: u8) -> Vec<Match> {
    let header = bytes(IPV6_NEXT_HEADER_AND_HOP_LIMIT, [next_header, ON_LINK_HOP_LIMIT]);
    vec![bytes(ETHER_TYPE, IPV6), header]
}

fn discovery(kind: u8, more: impl IntoIterator<Item = Match>) -> Vec<Match> {
    on_link(ICMPV6).into_iter().chain([bytes(ICMPV6_TYPE, [kind])]).chain(more).collect()
}

/// The address that the kernel derives from a hardware address (RFC 4291, appendix A).
fn link_local([a, b, c, d, e, f]: [u8; 6]) -> Ipv6Addr {
    Ipv6Addr::from([0xfe, 0x80, 0, 0, 0, 0, 0, 0, a ^ 2, b, c, 0xff, 0xfe, d, e, f])
}
