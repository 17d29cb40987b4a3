//! Walks rendered chains as the kernel would. Pure.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use crate::backend::iptables::render::{Chains, JUMPS, Rendered};
use crate::model::tracer::{Fate, Node, Outcome, Packet, UnknownRule, within};

#[derive(Clone)]
struct Walk<'a> {
    packet: &'a Packet,
    node: &'a Node,
    probability: f64,
    mark: u32,
    target: Option<SocketAddr>,
    masqueraded: bool,
    remembered: BTreeSet<String>,
}

#[derive(Clone, Copy, PartialEq)]
enum End {
    Return,
    Accept,
    Reject,
    Drop,
}

type Ends<'a> = Vec<(Walk<'a>, End)>;

/// Every outcome of a packet, with its probability.
pub fn trace(
    rendered: &Rendered,
    packet: &Packet,
    node: &Node,
) -> Result<Vec<Outcome>, UnknownRule> {
    let walk = Walk {
        packet,
        node,
        probability: 1.0,
        mark: 0,
        target: None,
        masqueraded: false,
        remembered: node.remembered.clone(),
    };
    let mut outcomes = Vec::new();
    for (walk, _) in
        base(rendered, "nat", if packet.from_node { "OUTPUT" } else { "PREROUTING" }, walk)?
    {
        let destination = walk.destination();
        let filter = match (packet.from_node, node.addresses.contains(&destination.ip())) {
            (true, _) => "OUTPUT",
            (false, true) => "INPUT",
            (false, false) => "FORWARD",
        };
        for (walk, end) in base(rendered, "filter", filter, walk)? {
            let (probability, remembered) = (walk.probability, walk.remembered.clone());
            match end {
                End::Reject => {
                    outcomes.push(Outcome { probability, remembered, fate: Fate::Rejected })
                }
                End::Drop => {
                    outcomes.push(Outcome { probability, remembered, fate: Fate::Dropped })
                }
                End::Return | End::Accept => {
                    for (walk, _) in base(rendered, "nat", "POSTROUTING", walk)? {
                        let masqueraded = walk.masqueraded;
                        let fate = match walk.target {
                            Some(target) => Fate::Endpoint { target, masqueraded },
                            None => Fate::Untouched { masqueraded },
                        };
                        outcomes.push(Outcome { probability, remembered: walk.remembered, fate });
                    }
                }
            }
        }
    }
    Ok(outcomes)
}

/// Follows our jumps out of a chain of everybody's, in order.
fn base<'a>(
    rendered: &Rendered,
    table: &str,
    base: &str,
    walk: Walk<'a>,
) -> Result<Ends<'a>, UnknownRule> {
    let chains = if table == "nat" { &rendered.nat } else { &rendered.filter };
    let jumps = JUMPS.iter().filter(|jump| jump.table == table && jump.base == base);
    let rules: Vec<String> = jumps.map(|jump| jump.rule()).collect();
    follow(chains, &rules, walk)
}

fn follow<'a>(chains: &Chains, rules: &[String], walk: Walk<'a>) -> Result<Ends<'a>, UnknownRule> {
    let mut ends = Vec::new();
    let mut walks = vec![walk];
    for rule in rules {
        let mut going = Vec::new();
        for walk in walks {
            let parsed = Parsed::read(rule, walk)?;
            going.extend(parsed.passed_by);
            let Some(mut walk) = parsed.matched else { continue };
            match parsed.target.as_slice() {
                ["ACCEPT"] => ends.push((walk, End::Accept)),
                ["RETURN"] => ends.push((walk, End::Return)),
                ["REJECT", ..] => ends.push((walk, End::Reject)),
                ["DROP"] => ends.push((walk, End::Drop)),
                ["DNAT", "--to-destination", target] => {
                    walk.target = Some(target.parse().map_err(|_| UnknownRule::new(target, rule))?);
                    ends.push((walk, End::Accept));
                }
                ["MASQUERADE", "--random-fully"] => {
                    walk.masqueraded = true;
                    ends.push((walk, End::Accept));
                }
                // As iptables-save has them all: VALUE/MASK.
                ["MARK", "--set-xmark", value] => {
                    let (value, mask) = pair(value).ok_or_else(|| UnknownRule::new(value, rule))?;
                    walk.mark = (walk.mark & !mask) ^ value;
                    going.push(walk);
                }
                ["MARK", operation, value] => {
                    let value = hexadecimal(value).ok_or_else(|| UnknownRule::new(value, rule))?;
                    walk.mark = match *operation {
                        "--or-mark" => walk.mark | value,
                        "--and-mark" => walk.mark & value,
                        "--xor-mark" => walk.mark ^ value,
                        other => return Err(UnknownRule::new(other, rule)),
                    };
                    going.push(walk);
                }
                [chain] if chains.contains_key(*chain) => {
                    for (walk, end) in follow(chains, &chains[*chain], walk)? {
                        match end {
                            End::Return => going.push(walk),
                            end => ends.push((walk, end)),
                        }
                    }
                }
                other => return Err(UnknownRule::new(&other.join(" "), rule)),
            }
        }
        walks = going;
    }
    ends.extend(walks.into_iter().map(|walk| (walk, End::Return)));
    Ok(ends)
}

fn hexadecimal(text: &str) -> Option<u32> {
    u32::from_str_radix(text.strip_prefix("0x")?, 16).ok()
}

fn pair(text: &str) -> Option<(u32, u32)> {
    let (value, mask) = text.split_once('/')?;
    hexadecimal(value).zip(hexadecimal(mask))
}

/// A rule against one walk: the part of it that matches, the part that does not (both, where a die is cast).
struct Parsed<'a, 'r> {
    matched: Option<Walk<'a>>,
    passed_by: Vec<Walk<'a>>,
    target: Vec<&'r str>,
}

impl<'a, 'r> Parsed<'a, 'r> {
    fn read(rule: &'r str, walk: Walk<'a>) -> Result<Parsed<'a, 'r>, UnknownRule> {
        let words = split(rule);
        let mut words = words.iter().copied().peekable();
        let mut parsed = Parsed { matched: Some(walk), passed_by: Vec::new(), target: Vec::new() };
        let (mut negated, mut list) = (false, "");
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or_else(|| UnknownRule::new(word, rule));
            let fits = match word {
                "!" => {
                    negated = true;
                    continue;
                }
                "-j" => {
                    parsed.target = words.collect();
                    break;
                }
                "-m" | "--mode" | "--comment" | "--seconds" | "--mask" => {
                    value()?;
                    continue;
                }
                "--reap" | "--rsource" => continue,
                "--name" => {
                    list = value()?;
                    continue;
                }
                "--set" => {
                    parsed.remember(list);
                    continue;
                }
                "--probability" => {
                    let probability: f64 =
                        value()?.parse().map_err(|_| UnknownRule::new(word, rule))?;
                    parsed.cast(probability);
                    continue;
                }
                "--rcheck" => parsed.ask(|walk| Some(walk.remembered.contains(list))),
                "-s" => {
                    let prefix = value()?;
                    parsed.ask(|walk| within(walk.packet.source, prefix))
                }
                "-d" => {
                    let prefix = value()?;
                    parsed.ask(|walk| within(walk.destination().ip(), prefix))
                }
                "-p" => {
                    let protocol = value()?;
                    parsed.ask(|walk| Some(walk.packet.protocol.to_string() == protocol))
                }
                "--dport" => {
                    let port = value()?;
                    parsed.ask(|walk| Some(walk.destination().port().to_string() == port))
                }
                "--dst-type" | "--src-type" => {
                    value()?;
                    parsed.ask(|walk| {
                        let address = if word == "--dst-type" {
                            walk.destination().ip()
                        } else {
                            walk.packet.source
                        };
                        Some(walk.node.has(address))
                    })
                }
                "--mark" => {
                    let pair = pair(value()?).ok_or_else(|| UnknownRule::new(word, rule))?;
                    parsed.ask(|walk| Some(walk.mark & pair.1 == pair.0))
                }
                "--ctstate" => {
                    let states = value()?;
                    parsed.ask(|walk| {
                        let has = |state| states.split(',').any(|listed| listed == state);
                        Some(has("NEW") || (has("DNAT") && walk.target.is_some()))
                    })
                }
                other => return Err(UnknownRule::new(other, rule)),
            };
            let fits = fits.ok_or_else(|| UnknownRule::new(word, rule))?;
            parsed.require(fits != std::mem::take(&mut negated));
        }
        Ok(parsed)
    }

    /// True for a walk that is past already: nothing more can keep it here.
    fn ask(&self, question: impl Fn(&Walk) -> Option<bool>) -> Option<bool> {
        self.matched.as_ref().map_or(Some(true), question)
    }

    fn require(&mut self, fits: bool) {
        if !fits {
            self.passed_by.extend(self.matched.take());
        }
    }

    fn cast(&mut self, probability: f64) {
        if let Some(walk) = &mut self.matched {
            let mut other = walk.clone();
            other.probability *= 1.0 - probability;
            walk.probability *= probability;
            self.passed_by.push(other);
        }
    }

    fn remember(&mut self, list: &str) {
        if let Some(walk) = &mut self.matched {
            walk.remembered.insert(list.to_owned());
        }
    }
}

impl Walk<'_> {
    fn destination(&self) -> SocketAddr {
        self.target.unwrap_or(self.packet.destination)
    }
}

/// Words, with what stands in quotes as one word.
fn split(rule: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for (index, part) in rule.split('"').enumerate() {
        if index % 2 == 1 {
            words.push(part);
        } else {
            words.extend(part.split_whitespace());
        }
    }
    words
}
