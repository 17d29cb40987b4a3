//! The rules that bring queries for port 53 of the cluster DNS address to the server's own ports. Pure.
//!
//! The ports are privileged, so that no other user can take them while skiff is stopped, and below those that the
//! kernel and RPC programs pick at random.

use std::net::IpAddr;

use skiff_handover::Protocol;

const DNS_PORT: u16 = 53;
/// Gets the queries whose port was rewritten. Its responses leave from port 53.
pub const REWRITTEN_PORT: u16 = 253;
/// An ordinary port, for the queries that go through DNAT. It is the port of the server's endpoints.
pub const DIRECT_PORT: u16 = 254;

/// How queries for port 53 reach the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Redirect {
    /// Rules change the port in each packet, without connection tracking. So no rule of a Service or host port
    /// applies, and two queries from one socket cannot race for an entry.
    Rewrite,
    /// For user namespaces, where recent kernels do not let rules change packets.
    Dnat,
    /// The kernel has no nftables, so the server listens on port 53.
    None,
}

impl Redirect {
    /// The port that gets the queries for port 53.
    pub fn port(self) -> u16 {
        match self {
            Self::Rewrite => REWRITTEN_PORT,
            Self::Dnat => DIRECT_PORT,
            Self::None => DNS_PORT,
        }
    }
}

/// A base chain. `skiff trace` and the firewall check recognize the kind of rules by the chain's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Chain {
    pub name: &'static str,
    pub kind: &'static str,
    pub hook: i32,
    pub priority: i32,
}

const fn chain(name: &'static str, kind: &'static str, hook: i32, priority: i32) -> Chain {
    Chain { name, kind, hook, priority }
}

// Earlier releases have these two chains, and the priority of a chain cannot change.
const PREROUTING: Chain = chain("prerouting", "filter", libc::NF_INET_PRE_ROUTING, -300);
const OUTPUT: Chain = chain("output", "filter", libc::NF_INET_LOCAL_OUT, -300);
/// After firewalls and NetworkPolicies, which therefore see port 53.
const INPUT: Chain = chain("input", "filter", libc::NF_INET_LOCAL_IN, 1000);
// Before the rules of host ports, which apply to every local address.
const DNAT_PREROUTING: Chain = chain("dnat-prerouting", "nat", libc::NF_INET_PRE_ROUTING, -150);
const DNAT_OUTPUT: Chain = chain("dnat-output", "nat", libc::NF_INET_LOCAL_OUT, -150);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Side {
    Source,
    Destination,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Continues if the packet is for a socket that listens on all addresses.
    IfWildcardSocket,
    /// Continues if the packet is for any socket.
    IfSocket,
    /// Changes the port that the rule has matched.
    SetPort(u16),
    NoTrack,
    DnatToPort(u16),
    Accept,
    Drop,
}

/// Runs `steps` for the packets that have this address and port on one side.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rule {
    pub chain: Chain,
    pub side: Side,
    pub address: IpAddr,
    /// `None` matches any, which is faster.
    pub protocol: Option<Protocol>,
    pub port: u16,
    pub steps: &'static [Step],
}

/// An address in `shared` is also on another link, where NodeLocal DNSCache puts it. A program that listens on that
/// very address then gets its queries. With DNAT, the cache's own NOTRACK rules have that effect.
pub fn plan(redirect: Redirect, addresses: &[IpAddr], shared: &[IpAddr]) -> Vec<Rule> {
    use Side::{Destination, Source};
    use Step::{Accept, DnatToPort, Drop, IfSocket, IfWildcardSocket, NoTrack, SetPort};

    let mut rules = Vec::new();
    for protocol in [Some(Protocol::Udp), Some(Protocol::Tcp), None] {
        for &address in addresses {
            let mut add = |chain, side, port, steps: &'static [Step]| {
                rules.push(Rule { chain, side, address, protocol, port, steps });
            };
            match (redirect, protocol) {
                (Redirect::Rewrite, None) => {
                    add(PREROUTING, Destination, DNS_PORT, &[NoTrack]);
                    add(OUTPUT, Destination, DNS_PORT, &[NoTrack]);
                }
                (Redirect::Rewrite, Some(_)) => {
                    if shared.contains(&address) {
                        let steps = &[IfWildcardSocket, SetPort(REWRITTEN_PORT), Accept];
                        add(INPUT, Destination, DNS_PORT, steps);
                        add(INPUT, Destination, DNS_PORT, &[IfSocket, Accept]);
                    }
                    add(INPUT, Destination, DNS_PORT, &[SetPort(REWRITTEN_PORT), Accept]);
                    // NetworkPolicies do not cover this port.
                    add(INPUT, Destination, REWRITTEN_PORT, &[Drop]);
                    add(OUTPUT, Source, REWRITTEN_PORT, &[SetPort(DNS_PORT), NoTrack, Accept]);
                }
                (Redirect::Dnat, Some(_)) => {
                    add(DNAT_PREROUTING, Destination, DNS_PORT, &[DnatToPort(DIRECT_PORT)]);
                    add(DNAT_OUTPUT, Destination, DNS_PORT, &[DnatToPort(DIRECT_PORT)]);
                }
                (Redirect::Dnat, None) | (Redirect::None, _) => {}
            }
        }
    }
    rules
}
