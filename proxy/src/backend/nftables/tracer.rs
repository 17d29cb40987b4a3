//! Walks the ruleset and its maps as the kernel would. Pure.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use skiff_proto::fnv;
use skiff_proto::model::INGRESS_TTL;

use crate::backend::nftables::element::{Element, Value, Verdict};
use crate::backend::nftables::ruleset::{COUNTING, Chain, RECORD_DROP, Ruleset, remembering};
use crate::backend::walk::{End, Ends, Evaluate, Step, Walk};
use crate::model::tracer::{Node, Outcome, Packet, UnknownRule, within};

/// The rules with their elements, as text.
pub struct Table<'a> {
    chains: &'a [Chain],
    /// The chains that are added for session affinity.
    remembering: Vec<Chain>,
    maps: Cow<'a, Maps>,
}

/// Elements by the name of their map or set: values by keys.
pub type Maps = BTreeMap<String, BTreeMap<String, String>>;

impl<'a> Table<'a> {
    pub fn new(ruleset: &'a Ruleset, elements: impl Iterator<Item = Element>) -> Table<'a> {
        let mut maps = Maps::new();
        let mut seconds = BTreeSet::new();
        for (key, value) in elements {
            if let Value::Verdict(Verdict::Remember(time)) = value {
                seconds.insert(time);
            }
            let value = value.to_string().trim_start_matches(" : ").to_owned();
            maps.entry(key.map().to_owned()).or_default().insert(key.to_string(), value);
        }
        let remembering = seconds.into_iter().map(|time| remembering(ruleset.family, time));
        Table {
            chains: &ruleset.chains,
            remembering: remembering.collect(),
            maps: Cow::Owned(maps),
        }
    }

    /// Of any chains, such as a listing has.
    pub fn of(chains: &'a [Chain], maps: Cow<'a, Maps>) -> Table<'a> {
        Table { chains, remembering: Vec::new(), maps }
    }

    /// Whether a packet passes a hook.
    pub fn passes(&self, packet: &Packet, node: &Node, hook: &str) -> Result<bool, UnknownRule> {
        let ends = self.hooks(&[hook], Walk::new(packet, node))?;
        Ok(ends.iter().all(|(_, end)| !matches!(end, End::Drop | End::Reject)))
    }

    /// The same, with the rules that led the packet on its way through the hook.
    pub fn steps(
        &self,
        packet: &Packet,
        node: &Node,
        hook: &str,
    ) -> Result<(bool, Vec<String>), UnknownRule> {
        let walk = Walk::recorded(packet, node);
        let mut found = (true, Vec::new());
        for (walk, end) in self.hooks(&[hook], walk)? {
            found = (!matches!(end, End::Drop | End::Reject), walk.steps.unwrap_or_default());
        }
        Ok(found)
    }

    /// As `trace`, with the rules that led to each outcome.
    pub fn explain(
        &self,
        packet: &Packet,
        node: &Node,
    ) -> Result<Vec<(Outcome, Vec<String>)>, UnknownRule> {
        self.outcomes(Walk::recorded(packet, node))
    }

    /// Every outcome of a packet, with its probability.
    pub fn trace(&self, packet: &Packet, node: &Node) -> Result<Vec<Outcome>, UnknownRule> {
        let outcomes = self.outcomes(Walk::new(packet, node))?;
        Ok(outcomes.into_iter().map(|(outcome, _)| outcome).collect())
    }

    fn outcomes(&self, walk: Walk<'a>) -> Result<Vec<(Outcome, Vec<String>)>, UnknownRule> {
        let mut outcomes: Vec<(Outcome, Vec<String>)> = Vec::new();
        let first = if walk.packet.from_node { "output" } else { "prerouting" };
        for (walk, end) in self.hooks(&[first, "input", "postrouting"], walk)? {
            let (outcome, steps) = walk.finish(end);
            // The same endpoint may be drawn in several ways.
            let same = |(known, _): &&mut (Outcome, Vec<String>)| {
                known.fate == outcome.fate && known.remembered == outcome.remembered
            };
            match outcomes.iter_mut().find(same) {
                Some((known, _)) => known.probability += outcome.probability,
                None => outcomes.push((outcome, steps)),
            }
        }
        Ok(outcomes)
    }

    /// Passes the base chains of each hook in turn.
    fn hooks(&self, hooks: &[&str], walk: Walk<'a>) -> Result<Ends<'a>, UnknownRule> {
        let mut ends = Vec::new();
        let mut walks = vec![walk];
        for hook in hooks {
            let here = format!("hook {hook} ");
            let is_here = |chain: &&Chain| {
                let counts = COUNTING.contains(&&*chain.name);
                !counts && chain.hook.as_ref().is_some_and(|of| of.contains(&here))
            };
            for chain in self.chains.iter().filter(is_here) {
                let mut passed = Vec::new();
                for walk in walks {
                    let is_local = walk.node.has(walk.destination().ip());
                    if *hook == "input" && !is_local {
                        passed.push(walk);
                        continue;
                    }
                    for (walk, end) in self.follow(&chain.name, &chain.rules, walk)? {
                        match end {
                            End::Return | End::Accept => passed.push(walk),
                            end => ends.push((walk, end)),
                        }
                    }
                }
                walks = passed;
            }
        }
        ends.extend(walks.into_iter().map(|walk| (walk, End::Accept)));
        Ok(ends)
    }

    fn look_up(&self, map: &str, key: &str, walk: &Walk) -> Option<String> {
        if map == "affinity" {
            let known = walk.remembered.iter().filter_map(|element| element.split_once(" : "));
            return known.into_iter().find(|(of, _)| *of == key).map(|(_, value)| value.to_owned());
        }
        let elements = self.maps.get(map)?;
        if map != "source-ranges" {
            return elements.get(key).cloned();
        }
        let (front, source) = key.rsplit_once(" . ")?;
        let source: IpAddr = source.parse().ok()?;
        let holds = |element: &&String| {
            let range = element.rsplit_once(" . ").filter(|(of, _)| *of == front)?.1;
            let (first, last) = range.split_once('-')?;
            let (first, last): (IpAddr, IpAddr) = (first.parse().ok()?, last.parse().ok()?);
            Some((first..=last).contains(&source))
        };
        elements.keys().find(|element| holds(element) == Some(true)).cloned()
    }
}

impl Evaluate for Table<'_> {
    fn chain(&self, name: &str) -> Option<&[String]> {
        let mut chains = self.chains.iter().chain(&self.remembering);
        chains.find(|chain| chain.name == name).map(|chain| chain.rules.as_slice())
    }

    fn apply<'a>(&self, rule: &str, walk: Walk<'a>) -> Result<Vec<(Walk<'a>, Step)>, UnknownRule> {
        if rule.strip_prefix("jump ") == Some(RECORD_DROP) {
            return Ok(vec![(walk, Step::Next)]);
        }
        let mut reader = Reader { table: self, rule, words: words(rule), passed: Vec::new() };
        let read = reader.read(walk)?;
        reader.passed.extend(read);
        Ok(reader.passed)
    }
}

/// One rule against one walk.
struct Reader<'t, 'a, 'r> {
    table: &'t Table<'t>,
    rule: &'r str,
    words: Vec<&'r str>,
    /// Walks that a draw took another way, with what comes next for them.
    passed: Vec<(Walk<'a>, Step)>,
}

fn words(rule: &str) -> Vec<&str> {
    let mut words: Vec<&str> = rule.split_whitespace().collect();
    words.reverse();
    words
}

fn number(text: &str) -> Option<u32> {
    match text.strip_prefix("0x") {
        Some(digits) => u32::from_str_radix(digits, 16).ok(),
        None => text.parse().ok(),
    }
}

impl<'a, 'r> Reader<'_, 'a, 'r> {
    fn unknown(&self, word: &str) -> UnknownRule {
        UnknownRule::new(word, self.rule)
    }

    fn next(&mut self) -> &'r str {
        self.words.pop().unwrap_or_default()
    }

    fn number(&mut self) -> Result<u32, UnknownRule> {
        let word = self.next();
        number(word).ok_or_else(|| self.unknown(word))
    }

    fn expect(&mut self, expected: &str) -> Result<(), UnknownRule> {
        match self.next() {
            word if word == expected => Ok(()),
            word => Err(UnknownRule::new(word, expected)),
        }
    }

    fn is_next(&mut self, word: &str) -> bool {
        let is = self.words.last() == Some(&word);
        if is {
            self.words.pop();
        }
        is
    }

    /// None: the rule does not match.
    fn read(&mut self, mut walk: Walk<'a>) -> Result<Option<(Walk<'a>, Step)>, UnknownRule> {
        while let Some(word) = self.words.last().copied() {
            let matches = match word {
                "accept" | "drop" | "return" | "reject" | "jump" | "goto" => {
                    return Ok(Some((walk, self.verdict()?)));
                }
                "masquerade" => {
                    walk.masqueraded = true;
                    return Ok(Some((walk, Step::End(End::Accept))));
                }
                "dnat" => return self.translate(walk),
                "update" => {
                    self.remember(&mut walk)?;
                    continue;
                }
                "fib" => self.fib(&walk)?,
                "ct" if self.words.iter().nth_back(1) != Some(&"original") => {
                    self.connection(&walk)?
                }
                "counter" => {
                    self.next();
                    // As a listing has it: counter packets 3 bytes 180
                    if self.is_next("packets") {
                        for _ in 0..3 {
                            self.next();
                        }
                    }
                    continue;
                }
                "meta" if self.rule.contains("meta mark set") => {
                    self.mark(&mut walk)?;
                    continue;
                }
                _ => match self.compare(&walk)? {
                    Compared::Is(matches) => matches,
                    Compared::Verdict(None) => false,
                    Compared::Verdict(Some(verdict)) => {
                        let step = step_of(&verdict).ok_or_else(|| self.unknown(&verdict))?;
                        return Ok(Some((walk, step)));
                    }
                },
            };
            if !matches {
                self.passed.push((walk, Step::Next));
                return Ok(None);
            }
        }
        Ok(Some((walk, Step::Next)))
    }

    fn verdict(&mut self) -> Result<Step, UnknownRule> {
        let mut words: Vec<&str> = std::mem::take(&mut self.words);
        words.reverse();
        let text = words.join(" ");
        step_of(&text).ok_or_else(|| self.unknown(&text))
    }

    fn fib(&mut self, walk: &Walk) -> Result<bool, UnknownRule> {
        self.expect("fib")?;
        let address = match self.next() {
            "saddr" => walk.packet.source,
            _ => walk.destination().ip(),
        };
        self.expect("type")?;
        let negated = self.is_next("!=");
        self.expect("local")?;
        Ok(walk.node.has(address) != negated)
    }

    /// The packet is the first one of its connection.
    fn connection(&mut self, walk: &Walk) -> Result<bool, UnknownRule> {
        self.expect("ct")?;
        match (self.next(), self.next()) {
            ("state", "new") => Ok(true),
            ("state", "established,related") => Ok(false),
            ("status", "dnat") => Ok(walk.target.is_some()),
            (_, value) => Err(self.unknown(value)),
        }
    }

    fn mark(&mut self, walk: &mut Walk) -> Result<(), UnknownRule> {
        for word in ["meta", "mark", "set", "meta", "mark"] {
            self.expect(word)?;
        }
        let operator = self.next();
        let value = self.number()?;
        walk.mark = match operator {
            "|" => walk.mark | value,
            "&" => walk.mark & value,
            "^" => walk.mark ^ value,
            other => return Err(self.unknown(other)),
        };
        Ok(())
    }

    /// `dnat ip to KEY map @MAP`
    fn translate(&mut self, walk: Walk<'a>) -> Result<Option<(Walk<'a>, Step)>, UnknownRule> {
        self.expect("dnat")?;
        self.next();
        self.expect("to")?;
        let keys = self.key(&walk)?;
        self.expect("map")?;
        let map = self.next().trim_start_matches('@');
        let mut missed = 0.0;
        for (share, key) in keys {
            let Some(found) = self.table.look_up(map, &key, &walk) else {
                missed += share;
                continue;
            };
            let target = found.split_once(" . ").and_then(|(address, port)| {
                Some(SocketAddr::new(address.parse().ok()?, port.parse().ok()?))
            });
            let mut walk = walk.clone();
            walk.probability *= share;
            walk.target = Some(target.ok_or_else(|| self.unknown(&found))?);
            self.passed.push((walk, Step::End(End::Accept)));
        }
        if missed > 0.0 {
            let mut walk = walk;
            walk.probability *= missed;
            self.passed.push((walk, Step::Next));
        }
        Ok(None)
    }

    /// `update @affinity { KEY timeout 60s : VALUE }`
    fn remember(&mut self, walk: &mut Walk) -> Result<(), UnknownRule> {
        for word in ["update", "@affinity", "{"] {
            self.expect(word)?;
        }
        let key = self.key(walk)?;
        self.expect("timeout")?;
        self.next();
        self.expect(":")?;
        let value = self.key(walk)?;
        self.expect("}")?;
        for ((_, key), (_, value)) in key.into_iter().zip(value) {
            let of_key = format!("{key} : ");
            walk.remembered.retain(|element| !element.starts_with(&of_key));
            walk.remembered.insert(of_key + &value);
        }
        Ok(())
    }

    /// One or more fields with what they are compared to.
    fn compare(&mut self, walk: &Walk) -> Result<Compared, UnknownRule> {
        let keys = self.key(walk)?;
        let [(_, key)] = keys.as_slice() else { return Err(self.unknown("numgen")) };
        if self.is_next("vmap") {
            let map = self.next().trim_start_matches('@');
            return Ok(Compared::Verdict(self.table.look_up(map, key, walk)));
        }
        if self.is_next("&") {
            let mask = self.number()?;
            self.expect("==")?;
            let value = self.number()?;
            return Ok(Compared::Is(number(key).map(|found| found & mask) == Some(value)));
        }
        let negated = self.is_next("!=");
        let value = self.next();
        let is = match value.strip_prefix('@') {
            Some(set) => self.table.look_up(set, key, walk).is_some(),
            None => is_in(key, value).ok_or_else(|| self.unknown(value))?,
        };
        // A port of another protocol is no port at all.
        Ok(Compared::Is(!key.is_empty() && is != negated))
    }

    /// The values of fields joined by dots, each with its probability.
    fn key(&mut self, walk: &Walk) -> Result<Vec<(f64, String)>, UnknownRule> {
        let mut keys = vec![(1.0, String::new())];
        loop {
            let field = self.field(walk)?;
            let mut joined = Vec::with_capacity(keys.len() * field.len());
            for (share, key) in &keys {
                for value in &field {
                    let before = if key.is_empty() { "" } else { " . " };
                    joined.push((share / field.len() as f64, format!("{key}{before}{value}")));
                }
            }
            keys = joined;
            if !self.is_next(".") {
                return Ok(keys);
            }
        }
    }

    /// `mod 3 seed 0x1 offset 8192`
    fn slots(&mut self) -> Result<(u32, u32), UnknownRule> {
        self.expect("mod")?;
        let slots = self.number()?;
        if self.is_next("seed") {
            self.number()?;
        }
        let offset = if self.is_next("offset") { self.number()? } else { 0 };
        Ok((slots, offset))
    }

    fn field(&mut self, walk: &Walk) -> Result<Vec<String>, UnknownRule> {
        let (header, name) = (self.next(), self.next());
        let (packet, to) = (walk.packet, walk.destination());
        let value = match (header, name) {
            ("ip" | "ip6", "saddr") => packet.source.to_string(),
            ("ip" | "ip6", "daddr") => to.ip().to_string(),
            // After one hop; 64 is the default of Linux.
            ("ip", "ttl") | ("ip6", "hoplimit") => {
                let sent = if packet.from_ingress { INGRESS_TTL } else { 64 };
                (sent - 1).to_string()
            }
            ("meta", "l4proto") | ("ct", "protocol") => packet.protocol.to_string(),
            ("meta", "mark") => walk.mark.to_string(),
            ("th", "dport") => to.port().to_string(),
            (protocol, "dport") if protocol == packet.protocol.to_string() => to.port().to_string(),
            // Of another protocol than any that is traced.
            ("tcp" | "udp" | "sctp", "dport") | ("icmpv6", "type") => String::new(),
            ("ct", "original") => match self.next() {
                "proto-dst" => packet.destination.port().to_string(),
                _ if self.is_next("saddr") => packet.source.to_string(),
                _ => {
                    self.expect("daddr")?;
                    packet.destination.ip().to_string()
                }
            },
            ("numgen", "random") => {
                let (slots, offset) = self.slots()?;
                return Ok((offset..offset + slots).map(|slot| slot.to_string()).collect());
            }
            // Not the kernel's own function; what matters is that a client's number stays the same.
            ("jhash", "ip" | "ip6") => {
                self.expect("saddr")?;
                let (slots, offset) = self.slots()?;
                let hash = fnv::hash64(packet.source.to_string()) % u64::from(slots.max(1));
                (hash + u64::from(offset)).to_string()
            }
            _ => return Err(self.unknown(&format!("{header} {name}"))),
        };
        Ok(vec![value])
    }
}

/// Whether a field is a value, in a prefix, or between two ends.
fn is_in(field: &str, value: &str) -> Option<bool> {
    let Some((first, last)) = value.split_once('-') else {
        return match field.parse() {
            Ok(address) => within(address, value),
            Err(_) => Some(field == value),
        };
    };
    if let Ok(address) = field.parse::<IpAddr>() {
        let (first, last): (IpAddr, IpAddr) = (first.parse().ok()?, last.parse().ok()?);
        return Some((first..=last).contains(&address));
    }
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    // No port of this protocol is in no range.
    Some(field.parse().is_ok_and(|port: u16| (first..=last).contains(&port)))
}

enum Compared {
    Is(bool),
    Verdict(Option<String>),
}

fn step_of(verdict: &str) -> Option<Step> {
    Some(match verdict.split_once(' ').unwrap_or((verdict, "")) {
        ("accept", "") => Step::End(End::Accept),
        ("drop", "") => Step::End(End::Drop),
        ("reject", _) => Step::End(End::Reject),
        ("return", "") => Step::End(End::Return),
        ("jump", chain) => Step::Chain { name: chain.to_owned(), returns: true },
        ("goto", chain) => Step::Chain { name: chain.to_owned(), returns: false },
        _ => return None,
    })
}
