//! From objects to routes: classes, backends, endpoints. Text in, text out.

mod odd;
mod steps;

use serde_json::{Value, json};
use skiff_ingress::driver::status;
use skiff_ingress::model::route::RouteTable;

use crate::fixture::world::*;

fn ingress(name: &str, changes: Value) -> Value {
    let mut ingress = json!({"metadata": {"namespace": "default", "name": name}});
    merge(&mut ingress, changes);
    ingress
}

fn merge(into: &mut Value, from: Value) {
    match (into, from) {
        (Value::Object(into), Value::Object(from)) => {
            for (key, value) in from {
                merge(into.entry(key).or_insert(Value::Null), value);
            }
        }
        (into, from) => *into = from,
    }
}

fn to(service: &str) -> Value {
    json!({"service": {"name": service, "port": {"number": 80}}})
}

fn rule(host: &str, path: &str, service: &str) -> Value {
    json!({"host": host, "http": {"paths": [
        {"path": path, "pathType": "Prefix", "backend": to(service)},
    ]}})
}

fn class(name: &str, controller: &str, default: bool) -> Value {
    let default = if default { "true" } else { "false" };
    json!({
        "metadata": {"name": name, "annotations": {
            "ingressclass.kubernetes.io/is-default-class": default,
        }},
        "spec": {"controller": controller},
    })
}

/// Services a, b and c, each with one endpoint 10.0.0.1, .2 and .3 on port 8080.
fn observe(ingresses: Vec<Value>, classes: Vec<Value>) -> World {
    let mut world = World::default();
    ingresses.into_iter().for_each(|ingress| world.ingress(ingress));
    classes.into_iter().for_each(|class| world.class(class));
    for (n, name) in ["a", "b", "c"].into_iter().enumerate() {
        let service = json!({"spec": {"ports": [{"name": "http", "port": 80}]}});
        world.service(name, service, vec![slice(&[format!("10.0.0.{}", n + 1)])]);
    }
    world
}

fn slice(addresses: &[String]) -> Value {
    let endpoints: Vec<Value> = addresses.iter().map(|ip| json!({"addresses": [ip]})).collect();
    json!({
        "addressType": "IPv4",
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
        "endpoints": endpoints,
    })
}

/// The endpoints a request goes to, or what its client is told.
fn way(table: &RouteTable, host: &str, path: &str) -> String {
    let Some(route) = table.find(host, path) else { return "404".to_owned() };
    match &route.target.backing().balancer {
        Err(why) => why.clone(),
        Ok(balancer) => {
            let addrs = balancer.endpoints().iter().map(|e| e.addr.to_string());
            addrs.collect::<Vec<_>>().join(" ")
        }
    }
}

fn ours() -> Vec<Value> {
    vec![class("skiff", "skiff.dev/ingress", true)]
}

#[test]
fn rules_lead_to_pod_addresses() {
    let fan = json!({"spec": {"rules": [
        rule("web.example", "/", "a"),
        rule("web.example", "/api", "b"),
        rule("*.wild.example", "/", "c"),
    ]}});
    let table = observe(vec![ingress("fan", fan)], ours()).table();
    for (host, path, expected) in [
        ("web.example", "/", "10.0.0.1:8080"),
        ("web.example", "/api/v1", "10.0.0.2:8080"),
        ("web.example", "/apis", "10.0.0.1:8080"),
        // However it is written: conditions of an Ingress must not be passed by.
        ("web.example", "/shop/../api", "10.0.0.2:8080"),
        ("web.example", "//%61pi/v1", "10.0.0.2:8080"),
        ("x.wild.example", "/", "10.0.0.3:8080"),
        ("other.example", "/", "404"),
    ] {
        assert_eq!(way(&table, host, path), expected, "{host}{path}");
    }
}

#[test]
fn implementation_specific_paths_are_prefixes_and_an_empty_one_is_all() {
    let rules = json!({"spec": {"rules": [{"http": {"paths": [
        {"pathType": "ImplementationSpecific", "backend": to("a")},
        {"path": "/b", "pathType": "ImplementationSpecific", "backend": to("b")},
    ]}}]}});
    let table = observe(vec![ingress("any", rules)], ours()).table();
    assert_eq!(way(&table, "x", "/b/c"), "10.0.0.2:8080");
    assert_eq!(way(&table, "x", "/c"), "10.0.0.1:8080");
}

#[test]
fn a_default_backend_takes_what_no_rule_matches() {
    let rules =
        json!({"spec": {"defaultBackend": to("b"), "rules": [rule("a.example", "/a", "a")]}});
    let table = observe(vec![ingress("x", rules)], ours()).table();
    assert_eq!(way(&table, "a.example", "/a"), "10.0.0.1:8080");
    assert_eq!(way(&table, "a.example", "/b"), "10.0.0.2:8080");
    assert_eq!(way(&table, "b.example", "/"), "10.0.0.2:8080");
}

#[test]
fn only_our_classes_are_served() {
    let classes = |default| {
        vec![
            class("skiff", "skiff.dev/ingress", default),
            class("edge", "skiff.dev/ingress", false),
            class("nginx", "k8s.io/ingress-nginx", false),
        ]
    };
    let named = |name: &str| json!({"spec": {"ingressClassName": name}});
    let annotated =
        |name: &str| json!({"metadata": {"annotations": {"kubernetes.io/ingress.class": name}}});
    for (changes, default, served) in [
        (named("skiff"), true, true),
        (named("edge"), false, true),
        (named("nginx"), true, false),
        (named("unknown"), true, false),
        (annotated("skiff"), false, true),
        (annotated("nginx"), true, false),
        (json!({}), true, true),
        (json!({}), false, false),
    ] {
        let mut with_rule = json!({"spec": {"rules": [rule("h", "/", "a")]}});
        merge(&mut with_rule, changes.clone());
        let table = observe(vec![ingress("i", with_rule)], classes(default)).table();
        assert_eq!(way(&table, "h", "/") != "404", served, "{changes} default {default}");
    }
}

#[test]
fn the_older_ingress_keeps_a_path() {
    let aged = |service: &str, created: &str| {
        json!({
            "metadata": {"creationTimestamp": created},
            "spec": {"rules": [rule("h", "/", service)]},
        })
    };
    let young = ingress("a-young", aged("a", "2024-02-01T00:00:00Z"));
    let old = ingress("b-old", aged("b", "2024-01-01T00:00:00Z"));
    let table = observe(vec![young, old], ours()).table();
    assert_eq!(way(&table, "h", "/"), "10.0.0.2:8080");
}

#[test]
fn what_is_wrong_with_a_backend_is_said() {
    let rules = json!({"spec": {"rules": [
        rule("none", "/", "none"),
        rule("empty", "/", "empty"),
        rule("outside", "/", "outside"),
        {"host": "port", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend":
            {"service": {"name": "a", "port": {"name": "metrics"}}}}]}},
        {"host": "bucket", "http": {"paths": [{"path": "/", "pathType": "Prefix", "backend":
            {"resource": {"kind": "Bucket", "name": "b"}}}]}},
    ]}});
    let mut world = observe(vec![ingress("i", rules)], ours());
    world.service("empty", json!({"spec": {"ports": [{"port": 80}]}}), vec![]);
    let outside = json!({"spec": {"type": "ExternalName", "externalName": "example.com"}});
    world.service("outside", outside, vec![]);
    let table = world.table();
    for (host, expected) in [
        ("none", "Service default/none does not exist"),
        ("empty", "Service default/empty has no ready endpoints"),
        ("outside", "Service default/outside points outside the cluster"),
        ("port", "Service default/a has no port metrics"),
        ("bucket", "the Ingress has a backend that is not a Service, which is not supported"),
    ] {
        assert_eq!(way(&table, host, "/"), expected);
    }
}

#[test]
fn only_ready_endpoints_of_the_named_port_are_used() {
    let rules = json!({"spec": {"rules": [{"host": "h", "http": {"paths": [
        {"path": "/", "pathType": "Prefix", "backend":
            {"service": {"name": "multi", "port": {"name": "web"}}}},
    ]}}]}});
    let endpoint =
        |ip: &str, conditions: Value| json!({"addresses": [ip], "conditions": conditions});
    let slice = |endpoints: Vec<Value>| {
        json!({
            "ports": [{"name": "web", "port": 8000}, {"name": "metrics", "port": 9000}],
            "endpoints": endpoints,
        })
    };
    let ending = json!({"ready": false, "serving": true, "terminating": true});
    let service = json!({"spec": {"ports": [
        {"name": "metrics", "port": 90}, {"name": "web", "port": 80},
    ]}});
    for (slices, expected) in [
        (
            vec![
                slice(vec![
                    endpoint("10.0.0.2", json!({"ready": true})),
                    endpoint("10.0.0.9", json!({"ready": false})),
                    endpoint("10.0.0.8", ending.clone()),
                ]),
                slice(vec![endpoint("10.0.0.1", json!({})), endpoint("10.0.0.2", json!({}))]),
                slice(vec![endpoint("fd00::1", json!({}))]),
            ],
            // With both families each pod is there twice.
            "10.0.0.1:8000 10.0.0.2:8000",
        ),
        (vec![slice(vec![endpoint("fd00::1", json!({}))])], "[fd00::1]:8000"),
        (
            vec![slice(vec![
                endpoint("10.0.0.9", json!({"ready": false, "serving": false})),
                endpoint("10.0.0.8", ending),
            ])],
            "10.0.0.8:8000",
        ),
        (
            vec![slice(vec![endpoint("10.0.0.9", json!({"ready": false}))])],
            "Service default/multi has no ready endpoints",
        ),
    ] {
        let mut world = observe(vec![ingress("i", rules.clone())], ours());
        world.service("multi", service.clone(), slices);
        assert_eq!(way(&world.table(), "h", "/"), expected);
    }
}

/// Rules stay when pods change, and what is known of a pod stays with it.
#[test]
fn a_table_that_is_there_leads_to_new_endpoints() {
    let rules = json!({"spec": {"rules": [rule("h", "/", "a")]}});
    let mut world = observe(vec![ingress("i", rules)], ours());
    let mut router = world.router();
    let table = router.table();
    let in_flight = |table: &RouteTable| -> Vec<usize> {
        let backing = table.find("h", "/").expect("a route").target.backing();
        let balancer = backing.balancer.as_ref().expect("has endpoints");
        balancer.endpoints().iter().map(|endpoint| endpoint.in_flight()).collect()
    };
    let backing = table.find("h", "/").expect("a route").target.backing();
    let _busy = backing.balancer.as_ref().expect("has endpoints").endpoints()[0].enter();
    let more = ["10.0.0.1", "10.0.0.9"].map(str::to_owned);
    world.service(
        "a",
        json!({"spec": {"ports": [{"name": "http", "port": 80}]}}),
        vec![slice(&more)],
    );
    router.set_service(&skiff_proto::ObjectKey::new("default", "a"), &world);
    assert_eq!(way(&table, "h", "/"), "10.0.0.1:8080 10.0.0.9:8080");
    assert_eq!(in_flight(&table), [1, 0]);
}

/// A Service of another namespace is reached by another name for it, as manifests for ingress-nginx do.
#[test]
fn another_name_leads_where_the_service_leads() {
    let rules = ["named", "twice", "circle"].map(|name| rule(name, "/", name));
    let mut world = observe(vec![ingress("i", json!({"spec": {"rules": rules}}))], ours());
    for (name, other) in [("named", "a"), ("twice", "named"), ("circle", "circle")] {
        let other = format!("{other}.default.svc.cluster.local");
        let spec = json!({"type": "ExternalName", "externalName": other});
        world.service(name, json!({"spec": spec}), vec![]);
    }
    let mut router = world.router();
    let table = router.table();
    assert_eq!(way(&table, "named", "/"), "10.0.0.1:8080");
    assert_eq!(
        way(&table, "circle", "/"),
        "Service default/circle is part of an ExternalName loop"
    );
    let service = json!({"spec": {"ports": [{"name": "http", "port": 80}]}});
    for pod in ["10.0.0.8", "10.0.0.9"] {
        world.service("a", service.clone(), vec![slice(&[pod.to_owned()])]);
        router.set_service(&skiff_proto::ObjectKey::new("default", "a"), &world);
        for host in ["named", "twice"] {
            assert_eq!(way(&table, host, "/"), format!("{pod}:8080"), "{host}");
        }
    }
}

#[test]
fn who_names_a_class_that_is_not_there_is_told() {
    let of = |name: &str| ingress(name, json!({"spec": {"ingressClassName": name}}));
    let mut classes = ours();
    classes.push(class("theirs", "example.com/other", false));
    let old = json!({"metadata": {"annotations": {"kubernetes.io/ingress.class": "nginx"}}});
    let all = vec![of("nginx"), of("skiff"), of("theirs"), ingress("old", old)];
    let told = observe(all, classes).router().told();
    let told: Vec<_> = told.iter().map(|told| (&*told.ingress.name, told.reason)).collect();
    assert_eq!(told, [("nginx", "IngressClassNotFound"), ("old", "IngressClassNotFound")]);
}

#[test]
fn an_address_is_written_only_where_it_differs() {
    let told = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}});
    let addresses = status::Addresses::new(&["192.0.2.1".parse().expect("an address")]).current();
    assert_eq!(addresses.iter().map(|one| &*one.ip).collect::<Vec<_>>(), ["192.0.2.1"]);
    assert!(status::is_outdated(&read(json!({})), &addresses));
    assert!(!status::is_outdated(&read(told), &addresses));
    assert!(!status::is_outdated(&read(json!({})), &[]));
}

/// A table of one Ingress with these annotations and rules, and what is told of it.
fn annotated(annotations: &[(&str, &str)], rules: Vec<Value>) -> (RouteTable, Vec<String>) {
    let pair =
        |(key, value): &(&str, &str)| (format!("nginx.ingress.kubernetes.io/{key}"), json!(value));
    let annotations: serde_json::Map<_, _> = annotations.iter().map(pair).collect();
    let one = json!({"metadata": {"annotations": annotations}, "spec": {"rules": rules}});
    let mut router = observe(vec![ingress("i", one)], ours()).router();
    (router.table(), router.told().into_iter().map(|told| told.message).collect())
}

#[test]
fn the_expressions_of_an_ingress_have_a_limit_together() {
    let of = |count, tail: &str| {
        let rules = (0..count).map(|n| rule("h", &format!("/{n}/{tail}"), "a"));
        annotated(&[("use-regex", "true")], rules.collect())
    };
    let (table, told) = of(2000, r"\w{4}");
    assert_eq!((way(&table, "h", "/1999/word").as_str(), told.len()), ("10.0.0.1:8080", 0));
    let (table, told) = of(200, "(a|b{1500})");
    assert_eq!([way(&table, "h", "/0/a"), way(&table, "h", "/199/a")], ["10.0.0.1:8080", "404"]);
    assert_eq!(
        told,
        ["its regular expressions take more than 16 MiB: the last ones are not served"]
    );
}

#[test]
fn more_hosts_do_not_multiply_what_is_large() {
    let list = |count, one: fn(usize) -> String| (0..count).map(one).collect::<Vec<_>>().join(",");
    let aliases = list(200, |n| format!("h{n}.example"));
    let long = rule("h", &format!("/{}/", "a".repeat(100_000)), "a");
    let (_, told) = annotated(&[("server-alias", &aliases)], vec![long]);
    assert_eq!(told, [""; 0], "aliases share the paths of their host");
    let ranges = list(1000, |n| format!("10.0.{}.{}/32", n / 256, n % 256));
    let all = [
        ("server-alias", &*aliases),
        ("from-to-www-redirect", "true"),
        ("denylist-source-range", &ranges),
    ];
    let (table, told) = annotated(&all, vec![rule("h.example", "/", "a")]);
    let twin = &table.find("www.h0.example", "/").expect("a twin").policy;
    assert_eq!((twin.aliases.len(), twin.denied.len()), (0, 1000));
    assert_eq!(
        told,
        [
            "from-to-www-redirect: not applied to all hosts, because there are too many source ranges"
        ]
    );
}
