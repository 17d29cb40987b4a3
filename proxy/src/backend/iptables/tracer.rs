//! Walks rendered chains as the kernel would. Pure.

use crate::backend::iptables::render::{Chains, JUMPS, Rendered};
use crate::backend::walk::{End, Ends, Evaluate, Step, Walk};
use crate::model::tracer::{Node, Outcome, Packet, UnknownRule, within};

/// Every outcome of a packet, with its probability.
pub fn trace(
    rendered: &Rendered,
    packet: &Packet,
    node: &Node,
) -> Result<Vec<Outcome>, UnknownRule> {
    Ok(explain(rendered, packet, node)?.into_iter().map(|(outcome, _)| outcome).collect())
}

/// As `trace`, with the rules that led to each outcome.
pub fn explain(
    rendered: &Rendered,
    packet: &Packet,
    node: &Node,
) -> Result<Vec<(Outcome, Vec<String>)>, UnknownRule> {
    let mut outcomes = Vec::new();
    let first = if packet.from_node { "OUTPUT" } else { "PREROUTING" };
    for (walk, _) in base(rendered, "nat", first, Walk::recorded(packet, node))? {
        let destination = walk.destination();
        let filter = match (packet.from_node, node.addresses.contains(&destination.ip())) {
            (true, _) => "OUTPUT",
            (false, true) => "INPUT",
            (false, false) => "FORWARD",
        };
        for (walk, end) in base(rendered, "filter", filter, walk)? {
            let ends = match end {
                End::Reject | End::Drop => vec![(walk, end)],
                End::Return | End::Accept => base(rendered, "nat", "POSTROUTING", walk)?,
            };
            outcomes.extend(ends.into_iter().map(|(walk, end)| walk.finish(end)));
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
    chains.follow(base, &rules, walk)
}

impl Evaluate for Chains {
    fn chain(&self, name: &str) -> Option<&[String]> {
        self.get(name).map(Vec::as_slice)
    }

    fn apply<'a>(&self, rule: &str, walk: Walk<'a>) -> Result<Vec<(Walk<'a>, Step)>, UnknownRule> {
        let parsed = Parsed::read(rule, walk)?;
        let mut steps: Vec<_> =
            parsed.passed_by.into_iter().map(|walk| (walk, Step::Next)).collect();
        if let Some(mut walk) = parsed.matched {
            let step = run_target(&parsed.target, &mut walk);
            steps.push((
                walk,
                step.ok_or_else(|| UnknownRule::new(&parsed.target.join(" "), rule))?,
            ));
        }
        Ok(steps)
    }
}

/// `None` if the target is not understood.
fn run_target(target: &[&str], walk: &mut Walk) -> Option<Step> {
    Some(match target {
        ["ACCEPT"] => Step::End(End::Accept),
        ["RETURN"] => Step::End(End::Return),
        ["REJECT", ..] => Step::End(End::Reject),
        ["DROP"] => Step::End(End::Drop),
        ["DNAT", "--to-destination", target] => {
            walk.target = Some(target.parse().ok()?);
            Step::End(End::Accept)
        }
        ["MASQUERADE", "--random-fully"] => {
            walk.masqueraded = true;
            Step::End(End::Accept)
        }
        ["MARK", operation, value] => {
            walk.mark = match *operation {
                // As iptables-save has them all: VALUE/MASK.
                "--set-xmark" => pair(value).map(|(value, mask)| (walk.mark & !mask) ^ value)?,
                "--or-mark" => walk.mark | hexadecimal(value)?,
                "--and-mark" => walk.mark & hexadecimal(value)?,
                "--xor-mark" => walk.mark ^ hexadecimal(value)?,
                _ => return None,
            };
            Step::Next
        }
        [chain] => Step::Chain { name: (*chain).to_owned(), returns: true },
        _ => return None,
    })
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
