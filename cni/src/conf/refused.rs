//! Options of upstream's plugins, and capabilities, that this plugin does not act on: each is refused with words when
//! it asks for something, since who set it counts on it.

use crate::error::CniError;
use crate::gojson::{Fields, Node};

/// The value that asks for nothing more than what is done anyway, besides null.
enum Harmless {
    Flag(bool),
    Text(&'static str),
    Empty,
}

const PORTMAP: &str =
    "this is a portmap option: move the portMappings capability to a portmap plugin in the chain";

const OPTIONS: [(&str, Harmless, &str); 9] = [
    (
        "enabledad",
        Harmless::Flag(false),
        "addresses are leased, so there is no duplicate address detection",
    ),
    (
        "ipMasqBackend",
        Harmless::Text("iptables"),
        "rules are written with iptables, or with nft on a host where iptables does not work",
    ),
    ("snat", Harmless::Flag(true), PORTMAP),
    ("masqAll", Harmless::Flag(false), PORTMAP),
    ("backend", Harmless::Text("iptables"), PORTMAP),
    ("conditionsV4", Harmless::Empty, PORTMAP),
    ("conditionsV6", Harmless::Empty, PORTMAP),
    ("markMasqBit", Harmless::Empty, PORTMAP),
    ("externalSetMarkChain", Harmless::Empty, PORTMAP),
];

const CAPABILITIES: [(&str, &str); 4] = [
    ("dns", "remove the capability; the \"dns\" field of the configuration is passed through"),
    ("aliases", "remove the capability"),
    ("infinibandGUID", "remove the capability"),
    ("deviceID", "remove the capability"),
];

pub fn look(root: &Fields<'_>, runtime: &Fields<'_>) -> Result<(), CniError> {
    for (key, harmless, hint) in &OPTIONS {
        if let Some(value) = root.get(key).filter(|value| !is_harmless(value, harmless)) {
            return Err(unsupported(root.place(key), value, hint));
        }
    }
    for (key, hint) in CAPABILITIES {
        if let Some(value) = runtime.get(key).filter(|value| !is_empty(value)) {
            return Err(unsupported(runtime.place(key), value, hint));
        }
    }
    Ok(())
}

fn unsupported(field: String, value: &Node, hint: &'static str) -> CniError {
    CniError::UnsupportedField { field, value: value.shown(), hint }
}

fn is_harmless(value: &Node, harmless: &Harmless) -> bool {
    match (value, harmless) {
        (Node::Bool(found), Harmless::Flag(fine)) => found == fine,
        (Node::Text(found), Harmless::Text(fine)) => found == fine,
        (value, Harmless::Empty) => is_empty(value),
        _ => false,
    }
}

fn is_empty(value: &Node) -> bool {
    match value {
        Node::Null => true,
        Node::Text(text) => text.is_empty(),
        Node::List(list) => list.is_empty(),
        Node::Object(fields) => fields.is_empty(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conf::BridgeConf;

    fn refused(text: &str) -> Option<String> {
        let node = Node::parse(text.as_bytes()).unwrap();
        match BridgeConf::read(&node, &[]) {
            Err(CniError::UnsupportedField { field, value, .. }) => {
                Some(format!("{field}={value}"))
            }
            Err(other) => panic!("{text}: {other}"),
            Ok(_) => None,
        }
    }

    #[test]
    fn refused_where_they_ask_for_something() {
        for (text, expect) in [
            (r#"{"enabledad":true}"#, Some("enabledad=true")),
            (r#"{"EnableDad":false}"#, None),
            (r#"{"ipMasqBackend":"nftables"}"#, Some("ipMasqBackend=\"nftables\"")),
            (r#"{"ipMasqBackend":"iptables"}"#, None),
            (r#"{"snat":true}"#, None),
            (r#"{"snat":false}"#, Some("snat=false")),
            (r#"{"markMasqBit":3}"#, Some("markMasqBit=3")),
            (r#"{"conditionsV4":["-d","1.2.3.4"]}"#, Some("conditionsV4=an array of 2")),
            (
                r#"{"runtimeConfig":{"dns":{"servers":["192.0.2.1"]}}}"#,
                Some("runtimeConfig.dns=an object of 1 keys"),
            ),
            (
                r#"{"runtimeConfig":{"bandwidth":{}, "aliases": [], "dns": null, "cgroupPath":"/x"}}"#,
                None,
            ),
        ] {
            assert_eq!(refused(text).as_deref(), expect, "{text}");
        }
    }
}
