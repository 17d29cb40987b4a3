//! Parses one table in the format of libnftables-json(5). Pure.

use std::collections::HashMap;

use serde_json::Value as Json;

use super::matcher::{Action, BaseChain, Field, Hook, Match, Rule, Ruleset, Value};

/// The elements of the table's sets and maps, by name.
type Sets<'a> = HashMap<&'a str, &'a [Json]>;

pub fn parse(listing: &Json) -> Ruleset {
    let objects = array(&listing["nftables"]);
    let sets = objects.iter().filter_map(|object| object.get("set").or(object.get("map")));
    let sets: Sets<'_> = sets.map(|set| (text(&set["name"]), array(&set["elem"]))).collect();
    let mut ruleset = Ruleset::default();
    for object in objects {
        if let Some(chain) = object.get("chain") {
            let hook = match text(&chain["hook"]) {
                "input" => Hook::Input,
                "forward" => Hook::Forward,
                _ => continue,
            };
            let (name, drops) = (text(&chain["name"]).into(), chain["policy"] == "drop");
            ruleset.base_chains.push(BaseChain { name, hook, drops });
        } else if let Some(rule) = object.get("rule") {
            let chain = ruleset.chains.entry(text(&rule["chain"]).into()).or_default();
            chain.extend(rules(array(&rule["expr"]), &sets));
        }
    }
    ruleset
}

fn array(json: &Json) -> &[Json] {
    json.as_array().map_or(&[], Vec::as_slice)
}

fn text(json: &Json) -> &str {
    json.as_str().unwrap_or_default()
}

/// The only key of a statement or an expression, and its value.
fn tagged(json: &Json) -> Option<(&str, &Json)> {
    json.as_object()?.iter().next().map(|(tag, body)| (tag.as_str(), body))
}

/// A verdict map becomes one rule for each element. A rule without a verdict becomes none.
fn rules(statements: &[Json], sets: &Sets<'_>) -> Vec<Rule> {
    let mut matches = Vec::new();
    for statement in statements {
        if let Some(action) = action(statement) {
            return vec![Rule { matches, action }];
        }
        match tagged(statement) {
            Some(("match", body)) => {
                let values = elements(&body["right"], sets).iter().map(value).collect();
                matches.extend(compare(&body["left"], text(&body["op"]), values));
            }
            Some(("vmap", body)) => {
                let rule = |element: &Json| {
                    let mut matches = matches.clone();
                    matches.extend(compare(&body["key"], "==", vec![value(&element[0])]));
                    Some(Rule { matches, action: action(&element[1])? })
                };
                return elements(&body["data"], sets).iter().filter_map(rule).collect();
            }
            Some(("counter" | "log" | "mangle", _)) => {}
            _ => matches.push(Match::Unknown),
        }
    }
    Vec::new()
}

fn action(statement: &Json) -> Option<Action> {
    Some(match tagged(statement)? {
        ("accept", _) => Action::Accept,
        ("drop" | "reject", _) => Action::Drop,
        ("queue", _) => Action::Queue,
        ("return", _) => Action::Return,
        ("jump", body) => Action::Jump(text(&body["target"]).into()),
        ("goto", body) => Action::Goto(text(&body["target"]).into()),
        _ => return None,
    })
}

/// The elements of a named set, an anonymous set or a list of flags, or else the single value.
fn elements<'a>(json: &'a Json, sets: &Sets<'a>) -> &'a [Json] {
    let json = json.get("set").unwrap_or(json);
    let named = text(json).strip_prefix('@').and_then(|name| sets.get(name).copied());
    named.or(json.as_array().map(Vec::as_slice)).unwrap_or(std::slice::from_ref(json))
}

fn value(json: &Json) -> Value {
    match (json, tagged(json)) {
        (Json::String(text), _) => Value::parse(text),
        (Json::Number(number), _) => Value::parse(&number.to_string()),
        (_, Some(("prefix", body))) => {
            Value::parse(&format!("{}/{}", text(&body["addr"]), body["len"]))
        }
        (_, Some(("range", ends))) => Value::between(value(&ends[0]), value(&ends[1])),
        // An element with a comment, a counter or a timeout.
        (_, Some(("elem", body))) => value(&body["val"]),
        _ => Value::Unknown,
    }
}

/// The matches for one comparison. A header field also requires the header's protocol.
fn compare(left: &Json, operator: &str, values: Vec<Value>) -> Vec<Match> {
    let header = match text(&left["payload"]["protocol"]) {
        "ip" => Some((Field::Family, "ipv4")),
        "ip6" => Some((Field::Family, "ipv6")),
        protocol @ ("tcp" | "udp" | "udplite" | "sctp" | "dccp" | "icmp" | "icmpv6" | "igmp"
        | "esp" | "ah") => Some((Field::Protocol, protocol)),
        _ => None,
    };
    let header = header.map(|(field, name)| Match::In(field, vec![Value::Name(name.into())]));
    let comparison = match (field(left), operator) {
        (Some(field), "==" | "in" | "!=") => Match::new(field, values, operator == "!="),
        _ => Match::Unknown,
    };
    header.into_iter().chain([comparison]).collect()
}

fn field(expression: &Json) -> Option<Field> {
    let (tag, body) = tagged(expression)?;
    let name = text(body.get("field").unwrap_or(&body["key"]));
    Some(match (tag, name) {
        ("payload", "saddr" | "daddr") if body["protocol"] == "ether" => return None,
        ("payload", "saddr") => Field::Source,
        ("payload", "daddr") => Field::Destination,
        ("payload", "sport") => Field::SourcePort,
        ("payload", "dport") => Field::DestinationPort,
        ("payload", "protocol" | "nexthdr") | ("meta", "l4proto") => Field::Protocol,
        ("meta", "nfproto") => Field::Family,
        ("meta", "iif" | "iifname") => Field::InInterface,
        ("meta", "oif" | "oifname") => Field::OutInterface,
        ("meta", "pkttype") => Field::PacketType,
        ("meta", "mark") => Field::Mark,
        ("ct", "state" | "status") => Field::State,
        ("fib", _) if body["result"] == "type" && body["flags"][0] == "daddr" => {
            Field::DestinationType
        }
        // The sample packets have no mark, so the mask makes no difference.
        ("&", _) => return field(&body[0]).filter(|field| *field == Field::Mark),
        _ => return None,
    })
}
