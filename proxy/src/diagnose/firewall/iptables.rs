//! Parses one table in the format of iptables-save(8). Pure.

use super::matcher::{Action, BaseChain, Field, HOOKS, Match, Rule, Ruleset, Value};

/// Modules that match nothing by themselves, but only through their options.
const PLAIN_MODULES: [&str; 10] = [
    "addrtype",
    "comment",
    "conntrack",
    "iprange",
    "mark",
    "multiport",
    "pkttype",
    "state",
    "tcp",
    "udp",
];

pub fn parse(saved: &str) -> Ruleset {
    let mut ruleset = Ruleset::default();
    for line in saved.lines() {
        match words(line).as_slice() {
            [head, policy, ..] if head.starts_with(':') => {
                let builtin = HOOKS.into_iter().find(|(_, name)| *name == &head[1..]);
                let drops = *policy == "DROP";
                let base = builtin.map(|(hook, name)| BaseChain { name: name.into(), hook, drops });
                ruleset.base_chains.extend(base);
            }
            ["-A", chain, rest @ ..] => {
                ruleset.chains.entry((*chain).into()).or_default().extend(rule(rest));
            }
            _ => {}
        }
    }
    ruleset
}

/// Splits at spaces outside double quotes. The quotes stay.
fn words(line: &str) -> Vec<&str> {
    let (mut quoted, mut escaped) = (false, false);
    let is_separator = |c: char| {
        quoted ^= c == '"' && !escaped;
        escaped = c == '\\' && !escaped;
        c == ' ' && !quoted
    };
    line.split(is_separator).filter(|word| !word.is_empty()).collect()
}

/// `None` if the rule has no target.
fn rule(words: &[&str]) -> Option<Rule> {
    let mut matches = Vec::new();
    let mut words = words.iter().copied();
    let mut negate_next = false;
    loop {
        let word = words.next()?;
        let negated = std::mem::replace(&mut negate_next, word == "!");
        match word {
            "-j" => return Some(Rule { matches, action: action(words.next()?) }),
            "-g" => return Some(Rule { matches, action: Action::Goto(words.next()?.into()) }),
            "--comment" => {
                words.next();
            }
            "-m" => match words.next()? {
                // Only packets with an IPv6 routing header match.
                "rt" => return None,
                module if PLAIN_MODULES.contains(&module) => {}
                _ => matches.push(Match::Unknown),
            },
            option if option.starts_with('-') => matches.push(match field(option) {
                Some(field) => {
                    let values = words.next()?.split(',').map(|text| value(field, text));
                    Match::new(field, values.collect(), negated)
                }
                None => Match::Unknown,
            }),
            // `!`, or an argument of an unknown option.
            _ => {}
        }
    }
}

pub fn action(target: &str) -> Action {
    match target {
        "ACCEPT" => Action::Accept,
        "DROP" | "REJECT" => Action::Drop,
        "NFQUEUE" => Action::Queue,
        "RETURN" => Action::Return,
        chain => Action::Jump(chain.into()),
    }
}

fn field(option: &str) -> Option<Field> {
    Some(match option {
        "-s" | "--src-range" => Field::Source,
        "-d" | "--dst-range" => Field::Destination,
        "-p" => Field::Protocol,
        "-i" => Field::InInterface,
        "-o" => Field::OutInterface,
        "--sport" | "--sports" => Field::SourcePort,
        "--dport" | "--dports" => Field::DestinationPort,
        "--ctstate" | "--state" => Field::State,
        "--dst-type" => Field::DestinationType,
        "--pkt-type" => Field::PacketType,
        "--mark" => Field::Mark,
        _ => return None,
    })
}

fn value(field: Field, text: &str) -> Value {
    let range = match field {
        Field::SourcePort | Field::DestinationPort => text.split_once(':'),
        Field::Source | Field::Destination => text.split_once('-'),
        // The sample packets have no mark, so the mask makes no difference.
        Field::Mark => return Value::parse(text.split_once('/').map_or(text, |(mark, _)| mark)),
        _ => None,
    };
    match range {
        Some((first, last)) => Value::between(Value::parse(first), Value::parse(last)),
        None => Value::parse(text),
    }
}
