//! Reads tables as nft lists them, and their elements as the kernel tells them, into what the tracer walks. Pure.

use crate::backend::nftables::ruleset::Chain;
use crate::backend::nftables::wire::{Raw, RawValue, read_address};
use crate::model::Protocol;

/// One table of a listing; none: it is not there.
pub fn table<'a>(text: &'a str, family: &str, name: &str) -> Option<&'a str> {
    let head = format!("table {family} {name} {{\n");
    let start = text.find(&head)?;
    let own = &text[start..];
    Some(&own[..own.find("\n}").unwrap_or(own.len())])
}

/// The chains of `nft --terse list table`, with their rules.
pub fn chains(text: &str) -> Vec<Chain> {
    let mut chains: Vec<Chain> = Vec::new();
    let mut within = false;
    for line in text.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix("chain ").and_then(|rest| rest.strip_suffix(" {")) {
            chains.push(Chain { name: name.to_owned(), hook: None, rules: Vec::new() });
            within = true;
            continue;
        }
        match line {
            "}" => within = false,
            "" => {}
            _ if !within => {}
            line => {
                if let Some(chain) = chains.last_mut() {
                    match line.split_once("; policy") {
                        Some((hook, _)) if line.starts_with("type ") => {
                            chain.hook = Some(hook.to_owned());
                        }
                        _ => chain.rules.push(line.to_owned()),
                    }
                }
            }
        }
    }
    chains
}

#[derive(Clone, Copy)]
enum Part {
    Address,
    Protocol,
    Port,
    Slot,
}

/// What the keys of a map or set of ours are made of.
fn parts(map: &str) -> &'static [Part] {
    use Part::{Address, Port, Protocol, Slot};
    match map {
        "endpoint-ips" => &[Address, Protocol, Port, Slot],
        "endpoint-ports" => &[Protocol, Port, Slot],
        "source-ranges" => &[Address, Protocol, Port, Address],
        "affinity" => &[Address, Address, Protocol, Port],
        "hairpin" | "itself" => &[Address, Address],
        "service-addresses" | "from-pods" | "to-pods" | "ingress-sources" => &[Address],
        map if map.starts_with("pods-") => &[Address],
        map if map.starts_with("ports-") || map.ends_with("-ips") => &[Address, Protocol, Port],
        _ => &[Protocol, Port],
    }
}

/// Key and value of an element in nft's words.
pub fn words(map: &str, raw: &Raw, is_ipv4: bool) -> Option<(String, String)> {
    let address = if is_ipv4 { 4 } else { 16 };
    let (mut words, mut at) = (Vec::new(), 0);
    for part in parts(map) {
        let length = if matches!(part, Part::Address) { address } else { 4 };
        let bytes = raw.key.get(at..at + length)?;
        let last = raw.end.get(at..at + length).filter(|end| *end != bytes);
        words.push(match part {
            Part::Address => match last {
                Some(last) => format!("{}-{}", read_address(bytes)?, read_address(last)?),
                None if map == "source-ranges" && !words.is_empty() => {
                    format!("{0}-{0}", read_address(bytes)?)
                }
                None => read_address(bytes)?.to_string(),
            },
            Part::Protocol => Protocol::of_number(bytes[0])?.to_string(),
            Part::Port => u16::from_be_bytes([bytes[0], bytes[1]]).to_string(),
            Part::Slot => u32::from_ne_bytes(bytes.try_into().ok()?).to_string(),
        });
        at += length;
    }
    let value = match &raw.value {
        RawValue::None => String::new(),
        RawValue::Verdict(_, chain) if chain.is_empty() => "drop".to_owned(),
        RawValue::Verdict(_, chain) => format!("goto {}", String::from_utf8_lossy(chain)),
        RawValue::Bytes(bytes) => {
            let port = bytes.get(address..address + 2)?;
            let port = u16::from_be_bytes([port[0], port[1]]);
            format!("{} . {port}", read_address(bytes.get(..address)?)?)
        }
    };
    Some((words.join(" . "), value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backend::nftables::element::{Element, Key, Scope, Value, Verdict};
    use crate::model::Front;
    use crate::model::range::Range;

    #[test]
    fn tables_of_a_listing() {
        let text = "table ip nat {\n\tchain a {\n\t}\n}\ntable ip t {\n\tset s {\n\t}\n}\n";
        assert_eq!(table(text, "ip", "t"), Some("table ip t {\n\tset s {\n\t}"));
        assert_eq!((table(text, "ip6", "t"), table(text, "ip", "s")), (None, None));
    }

    #[test]
    fn chains_of_a_listing() {
        let text = "table ip t {\n\tcomment \"x\"\n\tmap m {\n\t\ttypeof ip daddr : verdict\n\t}\n
            \tchain forward {\n\t\ttype filter hook forward priority filter; policy accept;\n
            \t\tjump egress\n\t}\n\n\tchain egress {\n\t\tcounter packets 1 bytes 60 drop\n\t}\n}\n";
        let found = chains(text);
        assert_eq!(found.len(), 2);
        assert_eq!(found[0].hook.as_deref(), Some("type filter hook forward priority filter"));
        assert_eq!(found[0].rules, ["jump egress"]);
        assert_eq!(found[1].rules, ["counter packets 1 bytes 60 drop"]);
    }

    #[test]
    fn elements_in_the_words_they_were_written_in() {
        let address = "10.43.0.10".parse().ok();
        let front = Front { address, protocol: Protocol::Tcp, port: 80 };
        let node_port = Front { address: None, ..front };
        let endpoint = Value::Endpoint("10.42.0.5".parse().unwrap(), 8080);
        let elements: [Element; 7] = [
            (Key::Route(Scope::Service, front), Value::Verdict(Verdict::All(3))),
            (Key::Route(Scope::Local, node_port), Value::Verdict(Verdict::Drop)),
            (Key::Slot(front, 2), endpoint),
            (Key::Slot(node_port, 2), endpoint),
            (Key::SourceRange(front, Range::of_prefix("10.0.0.0/8").unwrap()), Value::Member),
            (Key::SourceRange(front, Range::of_prefix("10.0.0.1/32").unwrap()), Value::Member),
            (Key::Hairpin("10.42.0.5".parse().unwrap()), Value::Member),
        ];
        for (key, value) in &elements {
            let read = words(key.map(), &Raw::of(&(*key, *value)), true).unwrap();
            let value = value.to_string().trim_start_matches(" : ").to_owned();
            assert_eq!(read, (key.to_string(), value));
        }
    }
}
