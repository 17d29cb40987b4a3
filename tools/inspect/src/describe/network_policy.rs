//! NetworkPolicies, in kubectl's words.

use serde_json::Value;
use skiff_proto::{LabelSelector, Model};

use super::page::{Page, dress, list, name};
use crate::fields::text;

/// One direction, as a policy's fields and a reader's words name it.
struct Direction {
    name: &'static str,
    field: &'static str,
    peers: &'static str,
    peer: &'static str,
    end: &'static str,
}

const DIRECTIONS: [Direction; 2] = [
    Direction { name: "Ingress", field: "ingress", peers: "from", peer: "From", end: "source" },
    Direction { name: "Egress", field: "egress", peers: "to", peer: "To", end: "destination" },
];

pub fn policy(page: &mut Page, object: &Value) {
    let spec = &object["spec"];
    name(page, object);
    page.field(0, "Created on", created(text(object, &["metadata", "creationTimestamp"])));
    dress(page, object);
    page.section(0, "Spec");
    let pods = match selector(&spec["podSelector"]) {
        all if all.is_empty() => {
            "<none> (Allowing the specific traffic to all pods in this namespace)".to_owned()
        }
        some => some,
    };
    page.line(1, &format!("PodSelector:     {pods}"));
    let types: Vec<&str> = list(&spec["policyTypes"]).filter_map(Value::as_str).collect();
    for direction in &DIRECTIONS {
        let name = direction.field;
        if types.contains(&direction.name) {
            page.line(1, &format!("Allowing {name} traffic:"));
            rules(page, direction, &spec[name]);
        } else {
            page.line(1, &format!("Not affecting {name} traffic"));
        }
    }
    page.line(1, &format!("Policy Types: {}", types.join(", ")));
}

/// `2024-01-01 00:00:00 +0000 UTC`
fn created(time: &str) -> String {
    format!("{} +0000 UTC", time.replace('T', " ").trim_end_matches('Z'))
}

fn rules(page: &mut Page, direction: &Direction, rules: &Value) {
    if list(rules).next().is_none() {
        let why = format!("Selected pods are isolated for {} connectivity", direction.field);
        return page.line(2, &format!("<none> ({why})"));
    }
    for (at, rule) in list(rules).enumerate() {
        if at > 0 {
            page.line(2, "----------");
        }
        if list(&rule["ports"]).next().is_none() {
            page.line(2, "To Port: <any> (traffic allowed to all ports)");
        }
        for port in list(&rule["ports"]) {
            let range = if port.get("endPort").is_some() { " Range" } else { "" };
            page.line(2, &format!("To Port{range}: {}", port_range(port)));
        }
        let (peer, end) = (direction.peer, direction.end);
        if list(&rule[direction.peers]).next().is_none() {
            page.line(2, &format!("{peer}: <any> (traffic not restricted by {end})"));
        }
        for found in list(&rule[direction.peers]) {
            page.line(2, &format!("{peer}:"));
            describe_peer(page, found);
        }
    }
}

/// `80-90/TCP`
fn port_range(port: &Value) -> String {
    let first = match &port["port"] {
        Value::Null => "<any>".to_owned(),
        Value::String(name) => name.clone(),
        number => number.to_string(),
    };
    let last = port.get("endPort").map(|last| format!("-{last}")).unwrap_or_default();
    format!("{first}{last}/{}", text(port, &["protocol"]))
}

fn describe_peer(page: &mut Page, peer: &Value) {
    for (field, name) in
        [("namespaceSelector", "NamespaceSelector"), ("podSelector", "PodSelector")]
    {
        if let Some(chosen) = peer.get(field) {
            let chosen = selector(chosen);
            let chosen = if chosen.is_empty() { "<none>" } else { &chosen };
            page.line(3, &format!("{name}: {chosen}"));
        }
    }
    if let Some(block) = peer.get("ipBlock") {
        page.line(3, "IPBlock:");
        page.line(4, &format!("CIDR: {}", text(block, &["cidr"])));
        let except: Vec<&str> = list(&block["except"]).filter_map(Value::as_str).collect();
        page.line(4, &format!("Except: {}", except.join(", ")));
    }
}

/// Empty: everything.
fn selector(selector: &Value) -> String {
    let parsed = LabelSelector::from_value(selector).unwrap_or_default();
    parsed.compile().map_or_else(|_| "<error>".to_owned(), |selector| selector.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn as_kubectl_tells_it() {
        let mut page = Page::default();
        let object = json!({"metadata": {"name": "p", "namespace": "n", "creationTimestamp": "2024-01-01T00:00:00Z"}, "spec": {
            "podSelector": {"matchLabels": {"role": "db"}},
            "policyTypes": ["Ingress"],
            "ingress": [
                {"ports": [{"port": 6379, "endPort": 6380, "protocol": "TCP"}], "from": [
                    {"ipBlock": {"cidr": "172.17.0.0/16", "except": ["172.17.1.0/24"]}},
                    {"namespaceSelector": {}, "podSelector": {"matchLabels": {"a": "b"}}}]},
                {},
            ],
        }});
        policy(&mut page, &object);
        assert_eq!(
            page.finish(),
            "Name:         p
Namespace:    n
Created on:   2024-01-01 00:00:00 +0000 UTC
Labels:       <none>
Annotations:  <none>
Spec:
  PodSelector:     role=db
  Allowing ingress traffic:
    To Port Range: 6379-6380/TCP
    From:
      IPBlock:
        CIDR: 172.17.0.0/16
        Except: 172.17.1.0/24
    From:
      NamespaceSelector: <none>
      PodSelector: a=b
    ----------
    To Port: <any> (traffic allowed to all ports)
    From: <any> (traffic not restricted by source)
  Not affecting egress traffic
  Policy Types: Ingress
"
        );
    }
}
