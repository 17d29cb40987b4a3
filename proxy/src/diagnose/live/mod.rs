//! Where a packet goes, asked of the kernel as it is now and not of what it should be: for `skiff trace`. Blocking; it
//! changes nothing, and sends something only where it is told to.
//!
//! ```text
//! service rules    of whatever mode has left some   -> endpoints, with their chances
//! policy rules     for each of them                 -> allowed or not, and by which policy
//! route            for each of them                 -> device and router
//! firewalls        of other programs                -> which chains on the way can drop it
//! pod              from within its own network      -> its link, who listens, what its name server says
//! probe            a real packet                    -> which rules it passed, and who answered
//! ```

mod link;
pub mod listing;
mod names;
mod pod;
mod probe;
mod rules;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;

use rules::{Listing, Policies, Services};
use skiff_cni::backend::{VXLAN_LINK, WIREGUARD_LINK};
use skiff_proto::model::{NodeTraceStatus, TraceOutcome, TracedProbe, TracedRoute};
use skiff_proto::node::trace::{KernelQuery, PacketQuery, PodQuery};

use super::cluster_dns;
use super::firewall::Hook;
use super::firewall::chains::{self, Firewall};
use crate::kernel::conntrack::node_addresses;
use crate::kernel::sysctl;
use crate::model::Protocol;
use crate::model::builtins::DNS_DIRECT_PORT;
use crate::model::settings::Family;
use crate::model::tracer::{Node, Packet};

/// Endpoints of a service that are followed further; of the others only their chance is told.
const FOLLOWED_OUTCOMES: usize = 32;

/// Destinations beside the first: a question is about the endpoints of one service.
const MOST_DESTINATIONS: usize = 64;

/// The links through which the pod network's packets go to other nodes, wrapped in the node's own.
const TUNNELS: [&str; 2] = [VXLAN_LINK, WIREGUARD_LINK];

/// Where a pod of this node is to be found.
#[derive(Clone, Debug, Default)]
pub struct Sandbox {
    /// Its network namespace.
    pub network: Option<PathBuf>,
    /// One of its processes.
    pub pid: Option<u32>,
}

/// Answers a question with whatever can be found out.
pub fn look(query: &KernelQuery, sandbox: Option<&Sandbox>) -> NodeTraceStatus {
    let traced = match query {
        KernelQuery::Follow { packet, pod } => {
            return inspect(packet.as_ref(), pod.as_ref(), sandbox);
        }
        KernelQuery::Listen { protocol, is_ipv6 } => listen(protocol, *is_ipv6),
        KernelQuery::EndListener(listener) => end_listener(*listener),
    };
    traced.unwrap_or_else(|why| NodeTraceStatus {
        unknown: vec![format!("cannot trace the kernel's rules: {why}")],
        ..NodeTraceStatus::default()
    })
}

fn inspect(
    packet: Option<&PacketQuery>,
    pod: Option<&PodQuery>,
    sandbox: Option<&Sandbox>,
) -> NodeTraceStatus {
    let mut status = NodeTraceStatus::default();
    if let Some(question) = packet {
        match packets(question) {
            Ok((packets, node)) => {
                for family in [Family::Ipv4, Family::Ipv6] {
                    let of_family = packets.iter().filter(|packet| family_of(packet) == family);
                    follow(family, &of_family.collect::<Vec<_>>(), &node, &mut status);
                }
                if question.probe {
                    match send(question, sandbox, &packets[0], &node, &mut status) {
                        Ok(probe) => status.probe = Some(probe),
                        Err(why) => status.unknown.push(format!("cannot send the probe: {why}")),
                    }
                    return status;
                }
            }
            Err(why) => status.unknown.push(why),
        }
    }
    if let Some((sandbox, query)) = sandbox.zip(pod) {
        let mut pod = pod::look(sandbox, query, &mut status.unknown);
        if let Some(path) = &sandbox.network {
            match link::of_pod(path) {
                Ok((link, bridge)) => (pod.link, pod.bridge) = (link, bridge),
                Err(why) => status.unknown.push(format!("cannot find the pod's interface: {why}")),
            }
        }
        status.pod = Some(pod);
    }
    status
}

fn listen(protocol: &str, is_ipv6: bool) -> std::io::Result<NodeTraceStatus> {
    let protocol = Protocol::read(protocol).unwrap_or(Protocol::Tcp);
    let family = if is_ipv6 { Family::Ipv6 } else { Family::Ipv4 };
    let listener = probe::there::listen(protocol, family)?;
    Ok(NodeTraceStatus { listener, ..NodeTraceStatus::default() })
}

fn end_listener(listener: u32) -> std::io::Result<NodeTraceStatus> {
    let steps = probe::there::heard(listener)?;
    let probe = Some(TracedProbe { steps, ..TracedProbe::default() });
    Ok(NodeTraceStatus { probe, ..NodeTraceStatus::default() })
}

/// A real packet, with what the counters of the service's endpoints say before and after.
fn send(
    question: &PacketQuery,
    sandbox: Option<&Sandbox>,
    packet: &Packet,
    node: &Node,
    status: &mut NodeTraceStatus,
) -> std::io::Result<TracedProbe> {
    let sender = match sandbox {
        Some(Sandbox { network: Some(network), .. }) => probe::Sender::Pod(network),
        Some(_) => probe::Sender::Node,
        None if question.source.is_none() => probe::Sender::Node,
        None => probe::Sender::Outside,
    };
    let before = connections(&status.outcomes);
    let (protocol, to) = (packet.protocol, packet.destination);
    let mut probe = probe::send(sender, protocol, to, &mut status.unknown)?;
    // Whatever could not be read has been told before.
    let after = Listing::read(family_of(packet))
        .and_then(|listed| Services::read(&listed)?.ask(packet, node));
    for (target, after) in connections(&after.unwrap_or_default()) {
        let before = before.get(&target).copied().unwrap_or_default();
        if after != before {
            probe.counted.push(format!("{target}: {before} -> {after} connections"));
        }
    }
    Ok(probe)
}

fn connections(outcomes: &[TraceOutcome]) -> BTreeMap<String, u64> {
    let counted = outcomes.iter().filter_map(|of| Some((of.target.clone(), of.connections?)));
    counted.collect()
}

fn family_of(packet: &Packet) -> Family {
    if packet.destination.is_ipv4() { Family::Ipv4 } else { Family::Ipv6 }
}

/// One for each destination.
fn packets(question: &PacketQuery) -> Result<(Vec<Packet>, Node), String> {
    let address = |text: &str| -> Result<IpAddr, String> {
        text.parse().map_err(|_| format!("{text:?} is not a valid IP address"))
    };
    let protocol = Protocol::read(&question.protocol)
        .ok_or_else(|| format!("{:?} is not a supported protocol", question.protocol))?;
    let addresses =
        node_addresses().map_err(|why| format!("cannot list the node's addresses: {why}"))?;
    let node = Node { addresses: addresses.into_iter().collect(), ..Node::default() };
    let mut destinations = vec![SocketAddr::new(address(&question.destination)?, question.port)];
    for other in question.others.iter().take(MOST_DESTINATIONS) {
        destinations
            .push(other.parse().map_err(|_| format!("{other:?} is not a valid destination"))?);
    }
    let packet = |destination: SocketAddr| {
        let source = match &question.source {
            Some(source) => address(source)?,
            None => own_address(destination.ip()).unwrap_or(destination.ip()),
        };
        let from_node = question.source.is_none() || node.has(source);
        Ok(Packet { source, destination, protocol, from_node, from_ingress: question.from_ingress })
    };
    let packets = destinations.into_iter().map(packet).collect::<Result<_, String>>()?;
    Ok((packets, node))
}

/// As which of its addresses the node sends. Connecting by UDP sends nothing: it asks for the route.
fn own_address(to: IpAddr) -> std::io::Result<IpAddr> {
    let any: IpAddr = match to.is_ipv4() {
        true => Ipv4Addr::UNSPECIFIED.into(),
        false => Ipv6Addr::UNSPECIFIED.into(),
    };
    let socket = UdpSocket::bind((any, 0))?;
    socket.connect((to, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// Follows packets of one family: the rules are read once for all.
fn follow(family: Family, packets: &[&Packet], node: &Node, status: &mut NodeTraceStatus) {
    if packets.is_empty() {
        return;
    }
    let (services, policies) = Listing::read(family)
        .and_then(|listed| Ok((Services::read(&listed)?, Policies::read(&listed))))
        .unwrap_or_else(|why| {
            status.unknown.push(format!("cannot read the kernel's rules: {why}"));
            (Services::NONE, None)
        });
    status.proxy_mode = services.mode().to_owned();
    let firewalls = chains::read(family).unwrap_or_else(|why| {
        // Each packet passes this hook.
        vec![Firewall {
            hook: Hook::Prerouting,
            name: format!("rules that cannot be read ({why})"),
            table: None,
        }]
    });
    for packet in packets {
        // The kernel looks up a route for the node's own packets before any rule sees them.
        let is_sent = !packet.from_node || link::route(packet.destination.ip()).is_ok();
        let outcomes =
            if is_sent { services.ask(packet, node) } else { Ok(vec![untouched(packet)]) };
        let outcomes = outcomes.unwrap_or_else(|why| {
            status.unknown.push(format!("cannot evaluate the Service rules: {why}"));
            Vec::new()
        });
        for (number, mut outcome) in outcomes.into_iter().enumerate() {
            outcome.asked = packet.destination.to_string();
            if number < FOLLOWED_OUTCOMES {
                go_on(packet, node, policies.as_ref(), &mut outcome, &mut status.unknown);
                pass_node(packet, &firewalls, &mut outcome);
            }
            // iptables refuses where policies look, too, and they may come first.
            if status.proxy_mode == "iptables" && outcome.verdict == "rejected" && !packet.from_node
            {
                let asked =
                    policies.as_ref().map(|of| of.ask(packet, node, packet.destination, "forward"));
                outcome.policy = asked.and_then(Result::ok);
            }
            status.outcomes.push(outcome);
        }
    }
}

/// What comes behind the rules of services: a route, and policies.
fn go_on(
    packet: &Packet,
    node: &Node,
    policies: Option<&Policies>,
    outcome: &mut TraceOutcome,
    unknown: &mut Vec<String>,
) {
    if !matches!(&*outcome.verdict, "endpoint" | "untouched" | "relayed") {
        return;
    }
    let target = outcome.target.parse().unwrap_or(packet.destination);
    outcome.route = link::route(target.ip())
        .map_err(|why| unknown.push(format!("cannot look up the route to {}: {why}", target.ip())))
        .ok();
    // The bridge passes on a packet that no rule has changed.
    if outcome.verdict == "endpoint"
        && let Some(route) = &mut outcome.route
        && let Some(device) = link::between_pods(packet.source, target.ip())
    {
        route.device = device;
    }
    if let Some(route) = outcome.route.as_mut().filter(|route| route.local)
        && packet.protocol != Protocol::Sctp
    {
        match listeners(packet.protocol, target) {
            Ok(listens) => route.listens = Some(listens),
            Err(why) => unknown.push(format!("cannot list the node's listening sockets: {why}")),
        }
    }
    // No policy applies to what a node sends to its pods, or to what a pod sends to itself.
    if !packet.from_node && !is_to_itself(packet, outcome) {
        let hook = if is_for_node(outcome) { "input" } else { "forward" };
        let asked = policies.map(|policies| policies.ask(packet, node, target, hook));
        let policy = asked.transpose().unwrap_or_else(|why| {
            unknown.push(format!("cannot evaluate NetworkPolicies: {why}"));
            None
        });
        // On the node itself, rules match only the DNS server and the ingress.
        outcome.policy = policy.filter(|policy| !policy.rules.is_empty());
    }
}

/// The sockets of this node that listen on the target's port. The DNS server gets port 53 of its address by a rule.
fn listeners(protocol: Protocol, target: SocketAddr) -> std::io::Result<Vec<String>> {
    if target.port() != names::DNS_PORT || cluster_dns::redirect(target.ip()).is_none() {
        return pod::listeners(protocol, target.port());
    }
    let server = SocketAddr::new(target.ip(), DNS_DIRECT_PORT).to_string();
    let is_running = pod::listeners(protocol, DNS_DIRECT_PORT)?.contains(&server);
    Ok(Vec::from_iter(is_running.then(|| target.to_string())))
}

fn is_to_itself(packet: &Packet, outcome: &TraceOutcome) -> bool {
    outcome.verdict == "untouched" && packet.destination.ip() == packet.source
}

fn is_for_node(outcome: &TraceOutcome) -> bool {
    outcome.verdict == "relayed" || outcome.route.as_ref().is_some_and(|route| route.local)
}

/// What else may stop a packet on this node: forwarding that is off, and the firewalls of other programs.
fn pass_node(packet: &Packet, firewalls: &[Firewall], outcome: &mut TraceOutcome) {
    let Some(route) = &outcome.route else { return };
    if !packet.from_node && is_to_itself(packet, outcome) {
        return;
    }
    let is_forwarded = !packet.from_node && !is_for_node(outcome);
    let back = is_forwarded.then(|| link::route(packet.source).ok()).flatten();
    if is_forwarded && !back.as_ref().is_some_and(|back| share_a_link(route, back)) {
        outcome.forwarding_off = forwarding_off(family_of(packet)).unwrap_or_default().to_owned();
    }
    let is_tunnelled = back.iter().chain([route]).any(|route| TUNNELS.contains(&&*route.device));
    // The answer has to come back, so the hooks of both directions count.
    let is_passed = |firewall: &&Firewall| match firewall.hook {
        Hook::Prerouting | Hook::Postrouting => true,
        Hook::Forward => is_forwarded,
        Hook::Input | Hook::Output => !is_forwarded || is_tunnelled,
    };
    outcome.firewalls = firewalls.iter().filter(is_passed).map(|of| of.name.clone()).collect();
}

/// As two pods of one bridge do, which passes packets between them without forwarding.
fn share_a_link(one: &TracedRoute, other: &TracedRoute) -> bool {
    one.device == other.device && one.gateway.is_empty() && other.gateway.is_empty()
}

/// The sysctl, if it is 0.
fn forwarding_off(family: Family) -> Option<&'static str> {
    let key = sysctl::forwarding(family);
    let value = std::fs::read_to_string(format!("/proc/sys/{}", key.replace('.', "/"))).ok()?;
    (value.trim() == "0").then_some(key)
}

/// What a packet that no rule touches comes to.
fn untouched(packet: &Packet) -> TraceOutcome {
    TraceOutcome {
        probability: 1.0,
        verdict: "untouched".to_owned(),
        target: packet.destination.to_string(),
        ..TraceOutcome::default()
    }
}

/// The names of policies in the rules that were passed: `egress shop/web`.
fn policies_of(rules: &[String]) -> Vec<String> {
    let chain = |rule: &String| {
        let (_, chain) = rule.rsplit_once(" jump ")?;
        let (direction, policy) = chain.split_once('-')?;
        // The ports of one rule have a chain of their own below the policy's.
        (policy.matches('/').count() == 1).then(|| format!("{direction} {policy}"))
    };
    rules.iter().filter_map(chain).collect()
}
