//! The rules of services and of network policies, read from the kernel and walked.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;

use skiff_proto::model::{TraceOutcome, TracedPolicy};

use super::{family_of, listing, policies_of, untouched};
use crate::backend::iptables::exec::{self as iptables, saved_rule};
use crate::backend::iptables::render::{Rendered, SERVICES};
use crate::backend::iptables::{tracer, transaction};
use crate::backend::ipvs::{self, wire::Destination};
use crate::backend::nftables::exec::{self, Lent};
use crate::backend::nftables::ruleset::{Balancing, Chain, LOCAL_SLOTS, MOST_ENDPOINTS, TABLE};
use crate::backend::nftables::service_cidrs::TABLE as SERVICE_CIDRS;
use crate::backend::nftables::tracer::{Maps, Table};
use crate::backend::nftables::wire::{RawValue, put_address, put_front};
use crate::backend::userspace;
use crate::error::ProxyError;
use crate::model::service_cidrs::UNUSED;
use crate::model::settings::Family;
use crate::model::tracer::{Fate, Node, Outcome, Packet};
use crate::model::{Front, Protocol};
use crate::policy::drops::{DROP_BUDGETS, DROP_LEASES, DROPS};
use crate::policy::rules::{INGRESS_PORTS, TABLE as POLICIES};

/// Our tables of nftables as nft shows them, without their elements.
pub struct Listing {
    family: Family,
    text: String,
}

impl Listing {
    pub fn read(family: Family) -> Result<Listing, ProxyError> {
        let has_proxy = exec::has(family, TABLE)? || exec::has(family, SERVICE_CIDRS)?;
        let text = match (has_proxy, exec::has(family, POLICIES)?) {
            (true, _) => exec::listing(family, None)?,
            (false, true) => exec::listing(family, Some(POLICIES))?,
            (false, false) => String::new(),
        };
        Ok(Listing { family, text })
    }

    fn table(&self, name: &str) -> Option<&str> {
        listing::table(&self.text, self.family.nft(), name)
    }
}

/// The rules of services, of whatever mode has left some in the kernel.
pub struct Services {
    mode: ModeRules,
    /// The chains that drop unused addresses of the Service CIDRs.
    service_cidrs: Vec<Chain>,
}

impl Services {
    pub const NONE: Services = Services { mode: ModeRules::None, service_cidrs: Vec::new() };

    pub fn read(listed: &Listing) -> Result<Services, ProxyError> {
        let service_cidrs = listing::chains(listed.table(SERVICE_CIDRS).unwrap_or_default());
        Ok(Services { mode: ModeRules::read(listed)?, service_cidrs })
    }

    /// The name of the mode; empty: there are no rules.
    pub fn mode(&self) -> &'static str {
        self.mode.name()
    }

    /// What they do to a packet.
    pub fn ask(&self, packet: &Packet, node: &Node) -> Result<Vec<TraceOutcome>, ProxyError> {
        let mut outcomes = self.mode.ask(packet, node)?;
        let table = Table::of(&self.service_cidrs, Cow::Owned(Maps::new()));
        for outcome in
            outcomes.iter_mut().filter(|of| matches!(&*of.verdict, "endpoint" | "untouched"))
        {
            let destination = outcome.target.parse().unwrap_or(packet.destination);
            let walked =
                table.steps(&Packet { destination, ..packet.clone() }, node, "postrouting");
            let (passes, rules) =
                walked.map_err(|why| ProxyError::NotUnderstood(why.to_string()))?;
            if !passes {
                outcome.rules.extend(rules);
                (outcome.verdict, outcome.masqueraded) = ("dropped".to_owned(), false);
                outcome.unused_service_ip = true;
            }
        }
        Ok(outcomes)
    }
}

enum ModeRules {
    Nftables {
        chains: Vec<Chain>,
        balancing: Balancing,
    },
    Iptables {
        saved: String,
    },
    /// The addresses that the node has for its relay.
    Userspace {
        addresses: BTreeSet<IpAddr>,
    },
    None,
}

impl ModeRules {
    fn read(listed: &Listing) -> Result<ModeRules, ProxyError> {
        let family = listed.family;
        if let Some(text) = listed.table(TABLE) {
            let balancing = if ipvs::is_there() { Balancing::Ipvs } else { Balancing::Rules };
            return Ok(ModeRules::Nftables { chains: listing::chains(text), balancing });
        }
        if iptables::may_have_chains() {
            let saved = iptables::save(family)?;
            if saved.contains(SERVICES) {
                return Ok(ModeRules::Iptables { saved });
            }
        }
        let addresses = userspace::addresses()?;
        Ok(match addresses.is_empty() {
            true => ModeRules::None,
            false => ModeRules::Userspace { addresses },
        })
    }

    fn name(&self) -> &'static str {
        match self {
            ModeRules::Nftables { balancing: Balancing::Rules, .. } => "nftables",
            ModeRules::Nftables { balancing: Balancing::Ipvs, .. } => "ipvs",
            ModeRules::Iptables { .. } => "iptables",
            ModeRules::Userspace { .. } => "userspace",
            ModeRules::None => "",
        }
    }

    fn ask(&self, packet: &Packet, node: &Node) -> Result<Vec<TraceOutcome>, ProxyError> {
        let to = packet.destination.ip();
        if !packet.from_node && packet.source == to {
            // A pod that calls its own address does so within itself: no rule of the node sees that.
            return Ok(vec![untouched(packet)]);
        }
        match self {
            ModeRules::Nftables { chains, balancing: Balancing::Rules } => {
                nftables(chains, packet, node)
            }
            ModeRules::Nftables { chains, balancing: Balancing::Ipvs } => {
                let outcomes = nftables(chains, packet, node)?;
                // What these rules let pass, IPVS takes.
                let endpoints = ipvs::endpoints(packet.protocol, packet.destination)?;
                if endpoints.is_empty() {
                    return Ok(outcomes);
                }
                let outcomes = outcomes.into_iter();
                Ok(outcomes.flat_map(|of| balanced(of, &endpoints, packet)).collect())
            }
            ModeRules::Iptables { saved } => Ok(through_iptables(saved, packet, node)),
            ModeRules::Userspace { addresses } => {
                let mut outcome = untouched(packet);
                // A port of the node at which nobody listens is no Service's.
                let is_idle = || {
                    let listens = super::pod::listeners(Protocol::Tcp, packet.destination.port());
                    packet.protocol == Protocol::Tcp && listens.is_ok_and(|at| at.is_empty())
                };
                if addresses.contains(&to) || (node.has(to) && !is_idle()) {
                    outcome.verdict = "relayed".to_owned();
                }
                Ok(vec![outcome])
            }
            ModeRules::None => Ok(vec![untouched(packet)]),
        }
    }
}

/// One outcome an endpoint, by its weight.
fn balanced(passed: TraceOutcome, endpoints: &[Destination], packet: &Packet) -> Vec<TraceOutcome> {
    if passed.verdict != "untouched" {
        return vec![passed];
    }
    let all: u32 = endpoints.iter().map(|found| found.weight).sum();
    let outcome = |found: &Destination| TraceOutcome {
        probability: passed.probability * f64::from(found.weight) / f64::from(all.max(1)),
        verdict: "endpoint".to_owned(),
        target: found.endpoint.to_string(),
        // What comes back to its sender is masqueraded behind IPVS.
        masqueraded: passed.masqueraded || found.endpoint.ip() == packet.source,
        connections: Some(found.served),
        ..passed.clone()
    };
    endpoints.iter().map(outcome).collect()
}

fn told(outcome: &Outcome, rules: Vec<String>, packet: &Packet) -> TraceOutcome {
    let mut told = untouched(packet);
    told.probability = outcome.probability;
    told.rules = rules;
    match &outcome.fate {
        Fate::Endpoint { target, masqueraded } => {
            told.verdict = "endpoint".to_owned();
            told.target = target.to_string();
            told.masqueraded = *masqueraded;
        }
        Fate::Untouched { masqueraded } => told.masqueraded = *masqueraded,
        Fate::Rejected => told.verdict = "rejected".to_owned(),
        Fate::Dropped => told.verdict = "dropped".to_owned(),
    }
    told
}

fn nftables(
    chains: &[Chain],
    packet: &Packet,
    node: &Node,
) -> Result<Vec<TraceOutcome>, ProxyError> {
    let Elements { maps, connections, .. } = Elements::of_services(packet)?;
    // The endpoint that session affinity keeps for this client.
    let remembered = maps.get("affinity").into_iter().flatten();
    let remembered = remembered.map(|(key, value)| format!("{key} : {value}"));
    let node = &Node { remembered: remembered.collect(), ..node.clone() };
    let walked = Table::of(chains, Cow::Borrowed(&maps)).explain(packet, node);
    let walked = walked.map_err(|why| ProxyError::NotUnderstood(why.to_string()))?;
    let outcome = |(outcome, rules): (Outcome, Vec<String>)| {
        let mut told = told(&outcome, rules, packet);
        if let Fate::Endpoint { target, .. } = &outcome.fate {
            let value = format!("{} . {}", target.ip(), target.port());
            told.connections = connections.get(&value).copied();
        }
        told.rules.iter_mut().for_each(|rule| with_element(rule, &maps, &told.target));
        told
    };
    Ok(walked.into_iter().map(outcome).collect())
}

/// What the rules of a table may find for one packet, in words. Each element is asked for by its key: there may be very
/// many others.
struct Elements {
    connection: Lent,
    family: Family,
    table: &'static str,
    maps: Maps,
    /// By endpoint, in nft's words.
    connections: BTreeMap<String, u64>,
}

impl Elements {
    fn new(table: &'static str, packet: &Packet) -> Result<Elements, ProxyError> {
        let (connection, family) = (exec::connect()?, family_of(packet));
        Ok(Elements { connection, family, table, maps: Maps::new(), connections: BTreeMap::new() })
    }

    fn of_services(packet: &Packet) -> Result<Elements, ProxyError> {
        let (protocol, to) = (packet.protocol, packet.destination);
        let mut elements = Elements::new(TABLE, packet)?;
        let (source, destination) = (bytes_of(packet.source), bytes_of(to.ip()));
        for (address, kind) in [(Some(to.ip()), "ips"), (None, "ports")] {
            let mut front = Vec::new();
            put_front(&mut front, &Front { address, protocol, port: to.port() });
            let mut drawn = BTreeSet::new();
            for map in ["local", "service", "external", "affinity"] {
                drawn.extend(elements.find(&format!("{map}-{kind}"), [front.clone()])?);
            }
            for chain in drawn {
                let slots = slots_of(&chain).map(|slot| [&front, &slot.to_ne_bytes()[..]].concat());
                elements.find(&format!("endpoint-{kind}"), slots)?;
            }
            if address.is_some() {
                elements.find("affinity", [[&source[..], &front].concat()])?;
                elements.find("source-ranges", [[&front[..], &source].concat()])?;
                elements.find("restricted-ips", [front])?;
            }
        }
        elements.find("service-addresses", [destination])?;
        elements.find("hairpin", [[&source[..], &source].concat()])?;
        Ok(elements)
    }

    fn of_policies(packet: &Packet, sets: &[String]) -> Result<Elements, ProxyError> {
        let (protocol, to) = (packet.protocol, packet.destination);
        let mut elements = Elements::new(POLICIES, packet)?;
        let ends = [bytes_of(packet.source), bytes_of(to.ip())];
        let front = |address| {
            let mut key = Vec::new();
            put_front(&mut key, &Front { address, protocol, port: to.port() });
            [key]
        };
        for set in sets {
            match &**set {
                DROPS | DROP_LEASES | DROP_BUDGETS => {}
                "itself" => drop(elements.find(set, [ends.concat()])?),
                INGRESS_PORTS => drop(elements.find(set, front(None))?),
                set if set.starts_with("ports-") || set.ends_with("-ips") => {
                    elements.find(set, front(Some(to.ip())))?;
                }
                set => {
                    for end in &ends {
                        elements.find(set, [end.clone()])?;
                    }
                }
            }
        }
        Ok(elements)
    }

    /// Takes in the elements with these keys, up to the first that is not there. Returns the chains that they lead to.
    fn find(
        &mut self,
        map: &str,
        keys: impl IntoIterator<Item = Vec<u8>>,
    ) -> Result<Vec<String>, ProxyError> {
        let (is_ipv4, mut chains) = (self.family == Family::Ipv4, Vec::new());
        let found = self.maps.entry(map.to_owned()).or_default();
        let connections = &mut self.connections;
        exec::find(&mut self.connection, self.family, (self.table, map), keys, |raw, counter| {
            if let RawValue::Verdict(_, chain) = &raw.value {
                chains.push(String::from_utf8_lossy(chain).into_owned());
            }
            let Some((key, value)) = listing::words(map, &raw, is_ipv4) else { return };
            if let Some(counter) = counter {
                *connections.entry(value.clone()).or_insert(0) += counter.packets;
            }
            found.insert(key, value);
        })?;
        Ok(chains)
    }
}

fn bytes_of(address: IpAddr) -> Vec<u8> {
    let mut bytes = Vec::new();
    put_address(&mut bytes, &address);
    bytes
}

/// Those that a chain like `all-3` or `local-3` draws from.
fn slots_of(chain: &str) -> Range<u32> {
    let first = if chain.starts_with("local-") { u32::from(LOCAL_SLOTS) } else { 0 };
    let slots = chain.rsplit_once('-').filter(|(kind, _)| matches!(*kind, "all" | "local"));
    let slots = slots.and_then(|(_, slots)| slots.parse().ok()).unwrap_or(0);
    first..first + slots.min(u32::from(MOST_ENDPOINTS))
}

/// Adds to a rule what it has found in its map.
fn with_element(rule: &mut String, maps: &Maps, target: &str) {
    let Some((_, map)) = rule.rsplit_once('@') else { return };
    let endpoint = target.rsplit_once(':').map(|(address, port)| {
        format!("{} . {port}", address.trim_start_matches('[').trim_end_matches(']'))
    });
    let found = maps.get(map.split(' ').next().unwrap_or_default()).and_then(|elements| {
        let own = elements.iter().find(|(_, value)| Some(*value) == endpoint.as_ref());
        own.or_else(|| elements.iter().next().filter(|_| elements.len() == 1))
    });
    if let Some((key, value)) = found {
        let colon = if value.is_empty() { "" } else { " : " };
        rule.push_str(&format!("  {{ {key}{colon}{value} }}"));
    }
}

fn through_iptables(saved: &str, packet: &Packet, node: &Node) -> Vec<TraceOutcome> {
    let mut rendered = Rendered::default();
    let mut is_nat = false;
    for line in saved.lines() {
        if let Some(table) = line.strip_prefix('*') {
            is_nat = table == "nat";
        }
        let chains = if is_nat { &mut rendered.nat } else { &mut rendered.filter };
        if let Some(name) = line.strip_prefix(':').and_then(|rest| rest.split(' ').next())
            && transaction::is_ours(name)
        {
            chains.entry(name.to_owned()).or_default();
        }
        if let Some((_, chain, rule)) = saved_rule(line)
            && let Some(rules) = chains.get_mut(chain)
        {
            rules.push(rule.to_owned());
        }
    }
    match tracer::explain(&rendered, packet, node) {
        Ok(outcomes) => outcomes
            .into_iter()
            .map(|(outcome, mut steps)| {
                steps.retain(|step| step.contains(UNUSED) && step.ends_with("-j DROP"));
                let mut told = told(&outcome, steps, packet);
                told.unused_service_ip = !told.rules.is_empty();
                with_saved_rules(&mut told, saved, packet.destination);
                told
            })
            .collect(),
        Err(why) => {
            let rules = vec![why.to_string()];
            vec![TraceOutcome { rules, ..untouched(packet) }]
        }
    }
}

/// The rule that translates to the endpoint, and those that lead to its chain. Other Services may have the same endpoint.
fn with_saved_rules(outcome: &mut TraceOutcome, saved: &str, asked: SocketAddr) {
    if outcome.verdict != "endpoint" {
        return;
    }
    let target = format!("--to-destination {}", outcome.target);
    let (port, address) = (format!("--dport {} ", asked.port()), format!("-d {}/", asked.ip()));
    // One without an address is for a port of the node.
    let is_asked =
        |rule: &str| rule.contains(&port) && (rule.contains(&address) || !rule.contains("-d "));
    let rules = || saved.lines().filter_map(saved_rule);
    for (packets, chain, rule) in rules().filter(|(.., rule)| rule.ends_with(&target)) {
        let jump = format!("-j {chain}");
        let leading = rules().filter(|(.., rule)| rule.ends_with(&jump) && is_asked(rule));
        let leading: Vec<String> =
            leading.map(|(_, chain, rule)| format!("{chain}: {rule}")).collect();
        if !leading.is_empty() {
            outcome.rules.extend(leading);
            outcome.rules.push(format!("{chain}: {rule}"));
            outcome.connections = Some(packets);
            return;
        }
    }
}

/// The table of network policies as the kernel has it.
pub struct Policies {
    chains: Vec<Chain>,
    sets: Vec<String>,
}

impl Policies {
    /// None: there are no policies.
    pub fn read(listed: &Listing) -> Option<Policies> {
        let text = listed.table(POLICIES)?;
        let sets = text.lines().map(str::trim).filter_map(|line| {
            let name = line.strip_prefix("set ").or_else(|| line.strip_prefix("map "))?;
            name.strip_suffix(" {").map(str::to_owned)
        });
        Some(Policies { chains: listing::chains(text), sets: sets.collect() })
    }

    /// What they do to a packet once its destination is translated.
    pub fn ask(
        &self,
        packet: &Packet,
        node: &Node,
        target: SocketAddr,
        hook: &str,
    ) -> Result<TracedPolicy, ProxyError> {
        let packet = Packet { destination: target, ..packet.clone() };
        let maps = Elements::of_policies(&packet, &self.sets)?.maps;
        let asked = Table::of(&self.chains, Cow::Owned(maps)).steps(&packet, node, hook);
        let (allowed, rules) = asked.map_err(|why| ProxyError::NotUnderstood(why.to_string()))?;
        Ok(TracedPolicy { allowed, policies: policies_of(&rules), rules })
    }
}
