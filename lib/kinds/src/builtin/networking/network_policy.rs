//! NetworkPolicies: which connections pods may have.

use serde_json::{Value, json};

use crate::builtin::shared::enums::PROTOCOL;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::names::{cidr, parse_cidr, port_name, port_number};
use crate::builtin::shared::selector;
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::columns::{Column, Columns, age, name, selector};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, list, number, text};
use crate::{DefaultRoles, FieldError, Kind};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::NETWORK_POLICIES,
    kind: "NetworkPolicy",
    singular: "networkpolicy",
    short_names: &["netpol"],
    namespaced: true,
    fields: &NETWORK_POLICY,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules { has_generation: true, validate, ..Rules::DEFAULT };

tables! {
    /// Restricts connections to and from selected pods. Pods that no policy selects are
    /// unrestricted.
    static NETWORK_POLICY = "NetworkPolicy" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &NETWORK_POLICY_SPEC).or_empty(),
    }

    /// The selected pods and their allowed connections. Policies are additive: a connection needs
    /// only one that allows it.
    static NETWORK_POLICY_SPEC = "NetworkPolicySpec" {
        /// Pods that the policy applies to, in its namespace. An empty selector matches all of
        /// them.
        1: object("podSelector", &LABEL_SELECTOR).required().or_empty(),
        /// Allowed incoming connections. An empty list allows none.
        2: objects("ingress", &NETWORK_POLICY_INGRESS_RULE),
        /// Allowed outgoing connections. An empty list allows none, if policyTypes includes Egress.
        3: objects("egress", &NETWORK_POLICY_EGRESS_RULE),
        /// Directions to restrict: Ingress, Egress or both. Defaults to Ingress, plus Egress if
        /// there are egress rules.
        4: strings("policyTypes"),
    }

    /// Allows incoming connections that match both from and ports.
    static NETWORK_POLICY_INGRESS_RULE = "NetworkPolicyIngressRule" {
        /// Destination ports on the selected pods. Empty allows all ports.
        1: objects("ports", &NETWORK_POLICY_PORT),
        /// Allowed sources. Empty allows all sources.
        2: objects("from", &NETWORK_POLICY_PEER),
    }

    /// Allows outgoing connections that match both to and ports.
    static NETWORK_POLICY_EGRESS_RULE = "NetworkPolicyEgressRule" {
        /// Destination ports. Empty allows all ports.
        1: objects("ports", &NETWORK_POLICY_PORT),
        /// Allowed destinations. Empty allows all destinations.
        2: objects("to", &NETWORK_POLICY_PEER),
    }

    /// A port or a range of ports.
    static NETWORK_POLICY_PORT = "NetworkPolicyPort" {
        /// TCP (default), UDP or SCTP.
        1: text("protocol", "Protocol").one_of(&PROTOCOL).pointer().or("TCP"),
        /// Port number, or the name of a container port. If unset, all ports of the protocol match.
        2: int_or_string("port"),
        /// Last port of a range that starts at port, inclusive.
        3: int32("endPort").pointer(),
    }

    /// The other end of a connection: pods selected by label, or an IP range.
    static NETWORK_POLICY_PEER = "NetworkPolicyPeer" {
        /// Selects pods in the policy's namespace, or in the namespaces of namespaceSelector if
        /// that is set.
        1: object("podSelector", &LABEL_SELECTOR),
        /// Selects namespaces by label. An empty selector matches all of them.
        2: object("namespaceSelector", &LABEL_SELECTOR),
        /// An IP range, usually outside the cluster. Cannot be combined with the selectors.
        3: object("ipBlock", &IP_BLOCK),
    }

    /// An IP range with optional exceptions.
    static IP_BLOCK = "IPBlock" {
        /// The range, such as 192.0.2.0/24.
        1: string("cidr").required(),
        /// CIDRs within the range to exclude.
        2: strings("except"),
    }
}

/// `PROTOCOL`, in the order that upstream's message has for this kind alone.
const PROTOCOLS: [&str; 3] = ["TCP", "UDP", "SCTP"];

/// A policy that says nothing of its types is about ingress, and about egress if it has such rules.
fn defaults(policy: &mut Value) {
    let spec = &mut policy["spec"];
    if !spec.is_object() || !list(spec, "policyTypes").is_empty() {
        return;
    }
    spec["policyTypes"] = match list(spec, "egress").is_empty() {
        true => json!(["Ingress"]),
        false => json!(["Ingress", "Egress"]),
    };
}

fn validate(policy: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&policy["spec"], root.field("spec"));
    selector::validate(&mut errors, &path.field("podSelector"), &spec["podSelector"]);
    for (rules, peers) in [("ingress", "from"), ("egress", "to")] {
        let path = path.field(rules);
        for (at, rule) in list(spec, rules).iter().enumerate() {
            let path = path.index(at);
            let ports = path.field("ports");
            for (at, port) in list(rule, "ports").iter().enumerate() {
                validate_port(&mut errors, &ports.index(at), port);
            }
            let path = path.field(peers);
            for (at, peer) in list(rule, peers).iter().enumerate() {
                validate_peer(&mut errors, &path.index(at), peer);
            }
        }
    }
    let (types, path) = (list(spec, "policyTypes"), path.field("policyTypes"));
    if types.len() > 2 {
        errors.invalid(&path, types.to_vec(), "may not specify more than two policyTypes");
        return errors.into_vec();
    }
    for (at, name) in types.iter().filter_map(Value::as_str).enumerate() {
        errors.one_of(&path.index(at), name, &["Ingress", "Egress"]);
    }
    errors.into_vec()
}

fn validate_port(errors: &mut Errors, path: &Path<'_>, port: &Value) {
    if let Some(protocol) = port.get("protocol").and_then(Value::as_str) {
        errors.one_of(&path.field("protocol"), protocol, &PROTOCOLS);
    }
    let (last, last_path) = (number(port, "endPort"), path.field("endPort"));
    match (&port["port"], last) {
        (Value::Number(first), last) => {
            let first = first.as_i64().unwrap_or(0);
            for fault in port_number(first) {
                errors.invalid(&path.field("port"), first, &fault);
            }
            let Some(last) = last else { return };
            if last < first {
                errors.invalid(&last_path, first, "must be greater than or equal to `port`");
            }
            for fault in port_number(last) {
                errors.invalid(&last_path, last, &fault);
            }
        }
        (Value::String(name), last) => {
            if let Some(last) = last {
                let why = "may not be specified when `port` is non-numeric";
                errors.invalid(&last_path, last, why);
            }
            errors.faults(&path.field("port"), name, port_name(name));
        }
        (_, Some(last)) => {
            errors.invalid(&last_path, last, "may not be specified when `port` is not specified");
        }
        (_, None) => {}
    }
}

fn validate_peer(errors: &mut Errors, path: &Path<'_>, peer: &Value) {
    let selectors = ["podSelector", "namespaceSelector"];
    for name in selectors {
        if let Some(chosen) = peer.get(name) {
            selector::validate(errors, &path.field(name), chosen);
        }
    }
    let selects = selectors.iter().any(|name| peer.get(name).is_some());
    match peer.get("ipBlock") {
        None if !selects => errors.required(path, "must specify a peer"),
        None => {}
        Some(block) => {
            validate_block(errors, &path.field("ipBlock"), block);
            if selects {
                errors.forbidden(path, "may not specify both ipBlock and another peer");
            }
        }
    }
}

fn validate_block(errors: &mut Errors, path: &Path<'_>, block: &Value) {
    let range = text(block, "cidr");
    if range.is_empty() {
        return errors.required(&path.field("cidr"), "");
    }
    errors.faults(&path.field("cidr"), range, cidr(range));
    let Some(whole) = parse_cidr(range) else { return };
    let path = path.field("except");
    for (at, range) in list(block, "except").iter().filter_map(Value::as_str).enumerate() {
        errors.faults(&path.index(at), range, cidr(range));
        let Some(part) = parse_cidr(range) else { continue };
        if !whole.contains(&part) || part.prefix_len() == whole.prefix_len() {
            errors.invalid(&path.index(at), range, "must be a strict subset of `cidr`");
        }
    }
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Pod-Selector", "Pods that the policy applies to."),
        Column::AGE,
    ],
    cells: |o, now| vec![name(o), selector(&o["spec"]["podSelector"]), age(o, now)],
};

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_protocols_are_those_of_all_other_kinds() {
        let mut own = PROTOCOLS;
        own.sort_unstable();
        assert_eq!(own, PROTOCOL);
    }

    #[track_caller]
    fn check(spec: Value, expected: &[&str]) {
        let errors = validate(&json!({"spec": spec}));
        let told: Vec<String> =
            errors.iter().map(|error| format!("{}: {}", error.field, error.message)).collect();
        assert_eq!(told, expected);
    }

    fn port(port: Value) -> Value {
        json!({"ingress": [{"ports": [port]}]})
    }

    #[test]
    fn ports() {
        check(port(json!({"port": 80, "endPort": 90, "protocol": "SCTP"})), &[]);
        check(port(json!({"protocol": "UDP"})), &[]);
        check(
            port(json!({"port": 80, "endPort": 70})),
            &[
                "spec.ingress[0].ports[0].endPort: Invalid value: 80: must be greater than or equal to `port`",
            ],
        );
        check(
            port(json!({"port": "http", "endPort": 70})),
            &[
                "spec.ingress[0].ports[0].endPort: Invalid value: 70: may not be specified when `port` is non-numeric",
            ],
        );
        check(
            port(json!({"endPort": 70, "protocol": "ICMP"})),
            &[
                r#"spec.ingress[0].ports[0].protocol: Unsupported value: "ICMP": supported values: "TCP", "UDP", "SCTP""#,
                "spec.ingress[0].ports[0].endPort: Invalid value: 70: may not be specified when `port` is not specified",
            ],
        );
    }

    #[test]
    fn peers() {
        let to = |peer: Value| json!({"egress": [{"to": [peer]}]});
        let at = "spec.egress[0].to[0]";
        let none = format!("{at}: Required value: must specify a peer");
        check(to(json!({})), &[&none]);
        check(to(json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}})), &[]);
        check(to(json!({"ipBlock": {"cidr": "::/0", "except": ["fd00::/8"]}})), &[]);
        let both = format!("{at}: Forbidden: may not specify both ipBlock and another peer");
        check(to(json!({"ipBlock": {"cidr": "10.0.0.0/8"}, "podSelector": {}})), &[&both]);
        for outside in ["11.0.0.0/16", "10.0.0.0/8", "fd00::/64"] {
            let block = json!({"ipBlock": {"cidr": "10.0.0.0/8", "except": [outside]}});
            let why = format!(
                "{at}.ipBlock.except[0]: Invalid value: {outside:?}: must be a strict subset of `cidr`"
            );
            check(to(block), &[&why]);
        }
    }

    #[test]
    fn types() {
        check(json!({"policyTypes": ["Egress", "Ingress"]}), &[]);
        check(
            json!({"policyTypes": ["Both"]}),
            &[
                r#"spec.policyTypes[0]: Unsupported value: "Both": supported values: "Ingress", "Egress""#,
            ],
        );
    }
}
