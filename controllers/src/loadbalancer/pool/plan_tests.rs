//! Cases of the pool's plan: who gets which address, and which node answers for it.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::plan::*;
use crate::config::Pool;
use crate::loadbalancer::plan::Action;
use crate::testing::entry;
use skiff_client::cache::Entry;
use skiff_proto::ObjectKey;
use skiff_proto::model::{Node, Service};

const POOL: &str = "192.0.2.240-192.0.2.242,fd00::10-fd00::11";

fn pool() -> Pool {
    POOL.parse().expect("a pool")
}

/// Created at this second of a minute, with one port.
fn service(name: &str, second: u8, port: u16, spec: Value, annotations: Value) -> Entry<Service> {
    let mut service = json!({
        "metadata": {"name": name, "namespace": "shop", "annotations": annotations,
            "creationTimestamp": format!("2026-01-01T00:00:{second:02}Z")},
        "spec": {"type": "LoadBalancer", "ports": [{"port": port}], "selector": {"app": name}},
    });
    for (field, value) in spec.as_object().expect("fields") {
        service["spec"][field] = value.clone();
    }
    entry(service)
}

fn plain(name: &str, second: u8) -> Entry<Service> {
    service(name, second, 80, json!({}), json!({}))
}

fn with_address(service: &Entry<Service>, address: &str) -> Entry<Service> {
    let mut value: Value = service.object.parse().expect("JSON");
    value["status"]["loadBalancer"]["ingress"] = json!([{"ip": address, "ipMode": "VIP"}]);
    entry(value)
}

fn node(name: &str, address: &str, ready: &str) -> Entry<Node> {
    entry(json!({
        "metadata": {"name": name},
        "status": {
            "conditions": [{"type": "Ready", "status": ready}],
            "addresses": [{"type": "InternalIP", "address": address}],
        },
    }))
}

fn nodes() -> Vec<Entry<Node>> {
    vec![
        node("a", "192.0.2.1", "True"),
        node("b", "192.0.2.2", "True"),
        node("c", "192.0.2.3", "False"),
    ]
}

fn of(services: Vec<Entry<Service>>) -> Observed {
    Observed { services, nodes: nodes(), ..Observed::default() }
}

/// `web 192.0.2.240`, or `web: why it has none`.
fn told(observed: &Observed) -> Vec<String> {
    let text = |action: Action| match action {
        Action::Publish(key, ingress) => {
            let addresses: Vec<String> = ingress.into_iter().map(|entry| entry.ip).collect();
            format!("{} {}", key.name, addresses.join(" "))
        }
        Action::Refuse(key, why) => format!("{}: {why}", key.name),
    };
    plan(observed, &pool()).actions.into_iter().map(text).collect()
}

#[test]
fn the_oldest_comes_first_and_who_has_an_address_keeps_it() {
    let holding = with_address(&plain("late", 9), "192.0.2.240");
    let (old, new, last) = (plain("old", 1), plain("new", 2), plain("last", 10));
    assert_eq!(
        told(&of(vec![last, new, old, holding])),
        [
            "old 192.0.2.241",
            "new 192.0.2.242",
            &format!("last: the pool {POOL} has no free address"),
        ]
    );
    let strange = with_address(&plain("moved", 1), "192.0.2.1");
    assert_eq!(told(&of(vec![strange])), ["moved 192.0.2.240"], "from the nodes' own addresses");
}

#[test]
fn a_pool_without_the_family_says_so() {
    let pool = "fd00::10-fd00::11".parse().expect("a pool");
    let actions = plan(&of(vec![plain("web", 1)]), &pool).actions;
    let [Action::Refuse(_, why)] = &actions[..] else { panic!("it is not refused") };
    assert!(why.starts_with("the pool fd00::10-fd00::11 has no IPv4 address"), "{why}");
}

#[test]
fn wanted_addresses_are_given_if_they_are_free_and_in_the_pool() {
    let asks = |name, second, ip: &str| {
        service(name, second, 80, json!({"loadBalancerIP": ip}), json!({}))
    };
    let both = json!({"metallb.io/loadBalancerIPs": "fd00::11, 192.0.2.242"});
    let dual = json!({"ipFamilies": ["IPv4", "IPv6"]});
    assert_eq!(
        told(&of(vec![
            asks("first", 1, "192.0.2.241"),
            asks("second", 2, "192.0.2.241"),
            asks("outside", 3, "192.0.2.9"),
            asks("six", 4, "fd00::10"),
            service("both", 5, 80, dual.clone(), both),
            service("dual", 6, 80, dual, json!({})),
        ])),
        [
            "first 192.0.2.241",
            "second: 192.0.2.241 is in use by service shop/first; to share it, set the annotation \
             metallb.io/allow-shared-ip to the same value on both Services",
            &format!("outside: 192.0.2.9 is not in the pool {POOL}"),
            "six: the requested address does not match the service's IP families",
            "both 192.0.2.242 fd00::11",
            "dual 192.0.2.240 fd00::10",
        ]
    );
}

#[test]
fn services_share_an_address_on_metallbs_conditions() {
    let shared = |name, second, port, spec| {
        service(name, second, port, spec, json!({"metallb.universe.tf/allow-shared-ip": "dns"}))
    };
    let local = json!({"externalTrafficPolicy": "Local"});
    assert_eq!(
        told(&of(vec![
            shared("tcp", 1, 53, json!({})),
            shared("udp", 2, 53, json!({"ports": [{"port": 53, "protocol": "UDP"}]})),
            shared("same-port", 3, 53, json!({})),
            shared("local", 4, 54, local),
        ])),
        ["tcp 192.0.2.240", "udp 192.0.2.240", "same-port 192.0.2.241", "local 192.0.2.242"]
    );
}

#[test]
fn others_classes_are_left_alone() {
    let class =
        |name, class: &str| service(name, 1, 80, json!({"loadBalancerClass": class}), json!({}));
    let cloud = with_address(&class("cloud", "example.com/lb"), "192.0.2.240");
    let node = class("node", "skiff.dev/node");
    assert_eq!(told(&of(vec![cloud, node, class("ours", CLASS)])), ["ours 192.0.2.240"]);
}

fn announcer(observed: &Observed) -> Option<String> {
    plan(observed, &pool()).announcers.remove(&"192.0.2.240".parse().expect("an address"))
}

#[test]
fn one_node_answers_until_it_cannot() {
    let mut observed = of(vec![plain("web", 1)]);
    let first = announcer(&observed).expect("somebody");
    let other = if first == "a" { "b" } else { "a" };
    observed.announcers = [([192, 0, 2, 240].into(), other.to_owned())].into();
    assert_eq!(announcer(&observed).as_deref(), Some(other), "it stays");
    assert_eq!(plan(&observed, &pool()).moved, []);
    observed.silent = [other.to_owned()].into();
    assert_eq!(announcer(&observed), Some(first.clone()), "it moves");
    let told = (ObjectKey::new("shop", "web"), first.clone());
    assert_eq!(plan(&observed, &pool()).moved, [told]);
    observed.silent.insert(first);
    assert_eq!(announcer(&observed).as_deref(), Some(other), "nobody answers: it stays");
    observed.nodes = vec![node("c", "192.0.2.3", "False")];
    assert_eq!(announcer(&observed), None);
}

#[test]
fn the_policy_local_is_announced_where_an_endpoint_is() {
    let mut observed =
        of(vec![service("web", 1, 80, json!({"externalTrafficPolicy": "Local"}), json!({}))]);
    assert_eq!(announcer(&observed), None);
    for name in ["a", "b"] {
        let on = [name.to_owned(), "c".to_owned()].into();
        observed.endpoints = [(ObjectKey::new("shop", "web"), on)].into();
        assert_eq!(announcer(&observed).as_deref(), Some(name));
        observed.announcers = [([192, 0, 2, 240].into(), name.to_owned())].into();
    }
}

#[test]
fn many_addresses_are_spread_over_the_nodes() {
    let services: Vec<Entry<Service>> = (0..200).map(|n| plain(&format!("s{n}"), 1)).collect();
    let observed = of(services);
    let pool = "198.51.100.0/24".parse().expect("a pool");
    let Plan { actions, announcers, moved } = plan(&observed, &pool);
    assert_eq!((actions.len(), announcers.len(), moved.len()), (200, 200, 200));
    let of_a = announcers.values().filter(|node| *node == "a").count();
    assert!((60..140).contains(&of_a), "{of_a} of 200");
}

#[test]
fn the_controllers_own_node_is_the_last_choice() {
    for (own, other) in [("a", "b"), ("b", "a")] {
        let observed = Observed { own_node: own.into(), ..of(vec![plain("web", 1)]) };
        let planned = plan(&observed, &"192.0.2.240".parse().expect("a pool"));
        assert_eq!(planned.announcers.into_values().collect::<Vec<_>>(), [other]);
    }
}

const FIRST: [u8; 4] = [192, 0, 2, 240];

fn on_nodes(names: &[&str]) -> BTreeMap<ObjectKey, BTreeSet<String>> {
    [(ObjectKey::new("shop", "web"), names.iter().map(|name| (*name).to_owned()).collect())].into()
}

fn local_web() -> Observed {
    of(vec![service("web", 1, 80, json!({"externalTrafficPolicy": "Local"}), json!({}))])
}

/// The ready nodes `a` and `b`, with these annotations.
fn with_networks(networks: [Option<&str>; 2]) -> Vec<Entry<Node>> {
    let annotated = |(node, networks): (Entry<Node>, Option<&str>)| {
        let Some(networks) = networks else { return node };
        let mut value: Value = node.object.parse().expect("JSON");
        value["metadata"]["annotations"] = json!({NETWORKS: networks});
        entry(value)
    };
    nodes().into_iter().zip(networks).map(annotated).collect()
}

#[test]
fn a_restarting_node_keeps_its_addresses_and_gets_no_new_one() {
    for (restarting, other) in [("a", "b"), ("b", "a")] {
        let mut observed = of(vec![plain("web", 1)]);
        observed.restarting = [restarting.to_owned()].into();
        assert_eq!(announcer(&observed).as_deref(), Some(other));
        observed.announcers = [(FIRST.into(), restarting.to_owned())].into();
        assert_eq!(announcer(&observed).as_deref(), Some(restarting));
    }
}

#[test]
fn an_address_leaves_terminating_endpoints_once_another_node_has_a_ready_one() {
    let mut observed = local_web();
    observed.announcers = [(FIRST.into(), "a".to_owned())].into();
    observed.endpoints = on_nodes(&["a", "b"]);
    for (ready, expected) in [(&["a", "b"][..], "a"), (&[], "a"), (&["b"], "b")] {
        observed.ready_endpoints = on_nodes(ready);
        assert_eq!(announcer(&observed).as_deref(), Some(expected), "ready on {ready:?}");
    }
    observed.silent = ["b".to_owned()].into();
    assert_eq!(announcer(&observed).as_deref(), Some("a"));
}

#[test]
fn an_address_is_announced_on_its_network() {
    let (on, off) = (Some("10.0.0.0/8 192.0.2.0/24"), Some("10.0.0.0/8 fd00::/64"));
    for (networks, current, expected) in [
        ([on, off], None, "a"),
        ([on, off], Some("b"), "a"),
        ([on, None], None, "a"),
        // A node of an earlier release keeps what it has.
        ([on, None], Some("b"), "b"),
        // The pool is routed to the nodes' link.
        ([off, off], Some("a"), "a"),
        ([off, off], None, "b"),
    ] {
        let observed = Observed {
            nodes: with_networks(networks),
            announcers: current.iter().map(|node: &&str| (FIRST.into(), (*node).into())).collect(),
            own_node: "a".into(),
            ..of(vec![plain("web", 1)])
        };
        assert_eq!(announcer(&observed).as_deref(), Some(expected), "{networks:?} {current:?}");
    }
}

#[test]
fn a_service_is_warned_if_its_pods_are_not_on_the_network() {
    let nodes = with_networks([Some("192.0.2.0/24"), Some("")]);
    let mut observed = Observed { nodes, ..local_web() };
    assert_eq!(told(&observed), ["web 192.0.2.240"]);
    observed.endpoints = on_nodes(&["b"]);
    assert_eq!(announcer(&observed), None);
    assert!(told(&observed)[1].starts_with("web: no node on the network of 192.0.2.240"));
}
