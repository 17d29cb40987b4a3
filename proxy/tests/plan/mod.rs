//! The fixed address plan of the tests, and Services and EndpointSlices on it.
//!
//! Pods have 10.42.0.0/16: 10.42.0.x on this node (`n1`, 192.0.2.1), 10.42.1.x on the other. Services have
//! 10.43.0.0/16. Clients outside have 203.0.113.0/24.

#![allow(dead_code, clippy::unwrap_used)]

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::{Value, json};
use skiff_proto::ObjectKey;
use skiff_proxy::backend::iptables::render::{Rendered, render};
use skiff_proxy::backend::iptables::tracer::trace;
use skiff_proxy::backend::nftables;
use skiff_proxy::backend::nftables::plan::Plan;
use skiff_proxy::backend::nftables::ruleset::{Balancing, Ruleset};
use skiff_proxy::model::reserved::Reserved;
use skiff_proxy::model::settings::{Family, Settings};
use skiff_proxy::model::table::{Retired, Table};
use skiff_proxy::model::tracer::{Fate, Node, Outcome, Packet};
use skiff_proxy::model::tracker::Changes;
use skiff_proxy::model::{Protocol, ServiceInfo, SliceInfo};

pub fn settings() -> Settings {
    Settings {
        family: Family::Ipv4,
        cluster_cidr: "10.42.0.0/16".into(),
        node_port_cidrs: Vec::new(),
        localhost_node_ports: true,
        reserved: Reserved::default(),
    }
}

/// A Service `shop/NAME` as its manifest has it.
pub fn service(name: &str, spec: Value) -> Value {
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": name, "namespace": "shop"}, "spec": spec
    })
}

/// An EndpointSlice of `shop/NAME`: one port, and endpoints as `ADDRESS[@NODE][!STATE]`.
pub fn slice(name: &str, port: (&str, &str, u16), endpoints: &[&str]) -> Value {
    let endpoints: Vec<Value> = endpoints.iter().map(|text| endpoint(text)).collect();
    json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice",
        "metadata": {
            "name": format!("{name}-x"), "namespace": "shop", "labels": {"kubernetes.io/service-name": name}
        },
        "addressType": "IPv4",
        "ports": [{"name": port.0, "protocol": port.1, "port": port.2}],
        "endpoints": endpoints
    })
}

fn endpoint(text: &str) -> Value {
    let (text, state) = text.split_once('!').unwrap_or((text, "ready"));
    let (address, node) = text.split_once('@').unwrap_or((text, ""));
    let conditions = match state {
        "ready" => json!({"ready": true, "serving": true, "terminating": false}),
        "draining" => json!({"ready": false, "serving": true, "terminating": true}),
        "published" => json!({"ready": true, "serving": false, "terminating": false}),
        "unready" => json!({"ready": false, "serving": false, "terminating": false}),
        other => panic!("state {other}"),
    };
    let node = if node.is_empty() { Value::Null } else { json!(node) };
    json!({"addresses": [address], "conditions": conditions, "nodeName": node})
}

/// Applies objects to a table; a null spec removes a Service.
pub fn apply(table: &mut Table, objects: &[Value]) -> Retired {
    let mut changes = Changes::default();
    for object in objects {
        let key = ObjectKey::new(
            object["metadata"]["namespace"].as_str().unwrap(),
            object["metadata"]["name"].as_str().unwrap(),
        );
        if object["kind"] == "Service" {
            let gone = object["spec"].is_null();
            let info = (!gone)
                .then(|| ServiceInfo::read(&serde_json::from_value(object.clone()).unwrap()));
            changes.services.push((key, info.map(Arc::new)));
        } else {
            let info = SliceInfo::read(&serde_json::from_value(object.clone()).unwrap(), "n1");
            changes.slices.push((key, Some(Arc::new(info))));
        }
    }
    table.apply(changes)
}

pub fn table(objects: &[Value]) -> Table {
    let mut table = Table::new("n1");
    apply(&mut table, objects);
    table
}

/// A Service `shop/web`, port 80 to 8080, and three endpoints, one on this node.
pub fn web(spec: Value) -> Vec<Value> {
    let mut whole = json!({
        "type": "NodePort", "clusterIP": "10.43.0.10",
        "ports": [{"name": "http", "protocol": "TCP", "port": 80, "nodePort": 30080}]
    });
    whole.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    vec![
        service("web", whole),
        slice("web", ("http", "TCP", 8080), &["10.42.0.5@n1", "10.42.1.6@n2", "10.42.1.7@n2"]),
    ]
}

pub fn rendered(objects: &[Value]) -> Rendered {
    render(&table(objects), &settings())
}

pub fn node() -> Node {
    Node { addresses: vec!["192.0.2.1".parse().unwrap()], ..Node::default() }
}

/// The first packet of a TCP connection.
pub fn packet(source: &str, destination: &str) -> Packet {
    let source = source.parse().unwrap();
    Packet {
        source,
        destination: destination.parse().unwrap(),
        protocol: Protocol::Tcp,
        from_node: node().addresses.contains(&source) || source.is_loopback(),
        from_ingress: false,
    }
}

/// Sends it through iptables' rules.
pub fn send(rendered: &Rendered, source: &str, destination: &str) -> Vec<Outcome> {
    trace(rendered, &packet(source, destination), &node()).unwrap()
}

/// The nftables mode's elements for a whole table.
pub fn planned(table: &Table, settings: &Settings) -> Plan {
    let mut plan = Plan::new(settings.clone(), Balancing::Rules);
    plan.update(table, &table.services().cloned().collect());
    plan
}

/// Sends a packet through nftables' rules and maps.
pub fn send_nft(plan: &Plan, packet: &Packet, node: &Node) -> Vec<Outcome> {
    let ruleset = Ruleset::new(&plan.settings, Balancing::Rules);
    nftables::tracer::Table::new(&ruleset, plan.elements()).trace(packet, node).unwrap()
}

/// Where a packet goes, in each mode.
pub fn sent(table: &Table, packet: &Packet, node: &Node) -> [(&'static str, Vec<Outcome>); 2] {
    let iptables = trace(&render(table, &settings()), packet, node).unwrap();
    let nftables = send_nft(&planned(table, &settings()), packet, node);
    [("iptables", iptables), ("nftables", nftables)]
}

/// Outcomes as text: `1/3 10.42.0.5:8080 masqueraded`.
pub fn story(outcomes: &[Outcome]) -> Vec<String> {
    let line = |outcome: &Outcome| {
        let share = format!("1/{:.0}", 1.0 / outcome.probability);
        match outcome.fate {
            Fate::Endpoint { target, masqueraded: true } => format!("{share} {target} masqueraded"),
            Fate::Endpoint { target, masqueraded: false } => format!("{share} {target}"),
            Fate::Untouched { masqueraded: true } => format!("{share} untouched masqueraded"),
            Fate::Untouched { masqueraded: false } => format!("{share} untouched"),
            Fate::Rejected => format!("{share} rejected"),
            Fate::Dropped => format!("{share} dropped"),
        }
    };
    outcomes.iter().map(line).collect()
}

/// Knuth's linear congruential generator: enough for choices, and the same everywhere.
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) % bound
    }
}

/// One random change of one of a few Services.
pub fn step(dice: &mut Dice) -> Value {
    let number = dice.below(4);
    let name = format!("s{number}");
    if dice.below(2) == 0 {
        let states = ["ready", "draining", "unready"];
        let endpoints: Vec<String> = (0..dice.below(5))
            .map(|_| {
                let node = dice.below(2);
                let state = states[dice.below(3) as usize];
                format!("10.42.{node}.{}@n{}!{state}", 2 + dice.below(4), node + 1)
            })
            .collect();
        let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
        return slice(&name, ("p", "TCP", 8080), &endpoints);
    }
    let policy = |dice: &mut Dice| if dice.below(3) == 0 { "Local" } else { "Cluster" };
    let spec = match dice.below(4) {
        0 => Value::Null,
        kind => json!({
            "type": if kind == 1 { "ClusterIP" } else { "NodePort" },
            "clusterIP": format!("10.43.0.{}", 10 + number),
            "internalTrafficPolicy": policy(dice),
            "externalTrafficPolicy": policy(dice),
            "sessionAffinity": if dice.below(4) == 0 { "ClientIP" } else { "None" },
            "ports": [{"name": "p", "port": 80, "nodePort": 30000 + number}],
        }),
    };
    service(&name, spec)
}

/// Every service's cluster IP sends a pod's connections to each of its endpoints alike, or refuses them.
#[track_caller]
pub fn check_meaning(table: &Table, send: impl Fn(&Packet) -> Vec<Outcome>) {
    for port in table.ports() {
        let endpoints = port.endpoints(port.service.internal);
        let target = format!("{}:80", port.service.cluster_ips[0]);
        let outcomes = send(&packet("10.42.9.9", &target));
        let sum: f64 = outcomes.iter().map(|outcome| outcome.probability).sum();
        assert!((sum - 1.0).abs() < 1e-6, "{target}: {outcomes:?}");
        if endpoints.is_empty() {
            assert!(matches!(outcomes[0].fate, Fate::Rejected | Fate::Dropped), "{outcomes:?}");
            continue;
        }
        let mut found: Vec<(SocketAddr, f64)> = Vec::new();
        for outcome in &outcomes {
            let Fate::Endpoint { target, masqueraded: false } = outcome.fate else {
                panic!("{target}: {outcomes:?}");
            };
            found.push((target, outcome.probability));
        }
        found.sort_by_key(|(target, _)| *target);
        assert_eq!(found.len(), endpoints.len(), "{target}");
        for ((target, share), endpoint) in found.iter().zip(endpoints) {
            assert_eq!(*target, endpoint.target);
            assert!((share - 1.0 / endpoints.len() as f64).abs() < 1e-6);
        }
    }
}

/// Text with the quotes, separators and lengths that break nftables and iptables scripts.
pub fn hostile_text(dice: &mut Dice) -> String {
    let long = "x".repeat(110);
    let pieces = [
        "a",
        "web",
        "0",
        "-",
        ".",
        "_",
        "/",
        " ",
        "\"",
        "'",
        "\\",
        "\n",
        "\r",
        "\t",
        "\0",
        ";",
        "#",
        "$x",
        "{",
        "}",
        ",",
        "=",
        "é",
        "🦀",
        " -j ACCEPT",
        "\nCOMMIT\n",
        "\"; accept #",
        &long,
    ];
    (0..1 + dice.below(6)).map(|_| pieces[dice.below(pieces.len() as u64) as usize]).collect()
}
