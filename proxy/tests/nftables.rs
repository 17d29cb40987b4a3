//! The nftables mode: what its rules and elements say (golden text, a script that nft reads), and which elements a
//! change touches. What they mean is in `rules`, for all modes at once. Pure.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use skiff_proto::ObjectKey;
use skiff_proxy::backend::nftables::element::text;
use skiff_proxy::backend::nftables::plan::{Change, Plan};
use skiff_proxy::backend::nftables::ruleset::{Balancing, Ruleset, TABLE, remembering, script};
use skiff_proxy::backend::nftables::tracer;
use skiff_proxy::model::settings::{Family, Settings};
use skiff_proxy::model::table::Table;

use crate::plan::{
    Dice, apply, check_meaning, node, packet, planned, send_nft, service, settings, slice, step,
    story, table, web,
};

const TARGET: (&str, &str, u16) = ("http", "TCP", 8080);

fn elements(plan: &Plan) -> String {
    let family = plan.settings.family.nft();
    let mut lines: Vec<String> = plan
        .elements()
        .map(|element| {
            let map = element.0.map();
            format!("add element {family} {TABLE} {map} {{ {} }}\n", text(&element))
        })
        .collect();
    lines.sort();
    lines.concat()
}

#[track_caller]
fn golden(name: &str, found: &str) {
    let crashes = |line: &str| line.contains("typeof") && line.ends_with(": verdict");
    assert!(!found.lines().any(crashes), "{name}: nft of Debian 11 crashes over such a map");
    let path = format!("{}/tests/golden/{name}.nft", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        std::fs::write(&path, found).unwrap();
    }
    let expect = std::fs::read_to_string(&path).unwrap_or_default();
    assert_eq!(found, expect, "{path} differs; UPDATE_GOLDEN=1 writes it anew");
}

#[test]
fn golden_texts() {
    golden("ruleset", &Ruleset::new(&settings(), Balancing::Rules).to_string());
    golden("remember", &script(Family::Ipv4, &remembering(Family::Ipv4, 10_800)));
    let six = Settings {
        family: Family::Ipv6,
        cluster_cidr: "fd42::/56".into(),
        localhost_node_ports: false,
        node_port_cidrs: vec!["fd00::/64".into()],
        ..settings()
    };
    golden("ruleset-ipv6", &Ruleset::new(&six, Balancing::Rules).to_string());
    let golden = |name: &str, objects: &[Value]| {
        golden(name, &elements(&planned(&table(objects), &settings())));
    };
    golden("node-port", &web(json!({})));
    golden("affinity", &web(json!({"sessionAffinity": "ClientIP"})));
    golden(
        "local",
        &web(json!({"externalTrafficPolicy": "Local", "internalTrafficPolicy": "Local"})),
    );
    let mut none = web(json!({"type": "LoadBalancer", "loadBalancerSourceRanges":
        ["203.0.113.0/24", "203.0.113.7/32", "198.51.100.1/32", "fd00::/8"]}));
    none[0]["status"] = json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.8"}]}});
    none[1] = slice("web", TARGET, &[]);
    golden("no-endpoints-and-ranges", &none);
}

/// `+ endpoint-ips 10.43.0.10 . tcp . 80 . 0 : 10.42.0.5 . 8080`
fn lines(changes: &[Change]) -> Vec<String> {
    let side = |sign, change: &Change, value| {
        Some(format!("{sign} {} {}", change.key.map(), text(&(change.key, value?))))
    };
    let of = |change: &Change| [side('-', change, change.before), side('+', change, change.after)];
    changes.iter().flat_map(of).flatten().collect()
}

fn update(plan: &mut Plan, table: &mut Table, objects: &[Value]) -> Vec<String> {
    apply(table, objects);
    let changed = table.take_changed();
    lines(&plan.update(table, &changed))
}

/// Whatever the number of services: a moved endpoint is one element out and one in, for each way to the Service.
#[test]
fn a_moved_endpoint_is_one_element() {
    let mut table = table(&web(json!({"type": "ClusterIP"})));
    let mut plan = planned(&table, &settings());
    table.take_changed();
    let endpoints = ["10.42.0.5@n1", "10.42.1.7@n2", "10.42.1.9@n2"];
    let changed = update(&mut plan, &mut table, &[slice("web", TARGET, &endpoints)]);
    assert_eq!(
        changed,
        [
            "- endpoint-ips 10.43.0.10 . tcp . 80 . 1 : 10.42.1.6 . 8080",
            "+ endpoint-ips 10.43.0.10 . tcp . 80 . 1 : 10.42.1.9 . 8080",
        ]
    );
    let changed = update(&mut plan, &mut table, &[slice("web", TARGET, &endpoints[1..])]);
    assert_eq!(
        changed,
        [
            "- service-ips 10.43.0.10 . tcp . 80 : goto all-3",
            "+ service-ips 10.43.0.10 . tcp . 80 : goto all-2",
            "- endpoint-ips 10.43.0.10 . tcp . 80 . 0 : 10.42.0.5 . 8080",
            "+ endpoint-ips 10.43.0.10 . tcp . 80 . 0 : 10.42.1.7 . 8080",
            "- endpoint-ips 10.43.0.10 . tcp . 80 . 2 : 10.42.1.7 . 8080",
            "- hairpin 10.42.0.5 . 10.42.0.5",
        ]
    );
    assert!(update(&mut plan, &mut table, &[slice("web", TARGET, &endpoints[1..])]).is_empty());
    let gone = update(&mut plan, &mut table, &[service("web", Value::Null)]);
    assert!(gone.iter().all(|line| line.starts_with('-')), "{gone:#?}");
    assert_eq!(plan.elements().count(), 0);
}

/// An external address that two Services ask for stays with the first until that one lets go of it.
#[test]
fn an_address_belongs_to_one_service() {
    let spec = |ip: &str, external: &str| json!({"clusterIP": ip, "externalIPs": [external], "ports": [{"port": 80}]});
    let (one, two) = (spec("10.43.0.11", "203.0.113.5"), spec("10.43.0.12", "203.0.113.5"));
    let mut table = table(&[service("one", one), service("two", two)]);
    let mut plan = planned(&table, &settings());
    table.take_changed();
    let left_out = plan.left_out().refused;
    let told = "address 203.0.113.5, port 80: already used by Service shop/one".to_owned();
    assert_eq!(left_out, [(ObjectKey::new("shop", "two"), told)]);
    let moved = service("one", spec("10.43.0.11", "203.0.113.6"));
    let changed = update(&mut plan, &mut table, &[moved]);
    assert_eq!(changed, ["+ external-ips 203.0.113.6 . tcp . 80 : goto refuse"]);
    assert!(plan.left_out().refused.is_empty());
    assert_eq!(plan.elements().filter(|(key, _)| key.map() == "external-ips").count(), 2);
}

/// Beyond the chains for exact numbers, endpoints still share evenly, to a few percent.
#[test]
fn many_endpoints_share_evenly() {
    for count in [17, 32, 33, 130] {
        let endpoints: Vec<String> = (0..count).map(|n| format!("10.42.1.{}@n2", n + 2)).collect();
        let endpoints: Vec<&str> = endpoints.iter().map(String::as_str).collect();
        let mut objects = web(json!({"type": "ClusterIP"}));
        objects[1] = slice("web", TARGET, &endpoints);
        let plan = planned(&table(&objects), &settings());
        let outcomes = send_nft(&plan, &packet("10.42.0.9", "10.43.0.10:80"), &node());
        assert_eq!(outcomes.len(), count, "{count}");
        for outcome in outcomes {
            let share = outcome.probability * count as f64;
            assert!((0.93..1.07).contains(&share), "{count}: {share} of an even share");
        }
    }
}

#[test]
fn other_ports_of_a_cluster_ip_are_refused() {
    let plan = planned(&table(&web(json!({}))), &settings());
    let told = |to: &str| story(&send_nft(&plan, &packet("10.42.0.9", to), &node()));
    assert_eq!(told("10.43.0.10:81"), ["1/1 rejected"]);
    assert_eq!(told("10.43.0.99:80"), ["1/1 untouched"]);
}

/// Changes written one after the other, as the kernel takes them, are what planning from nothing gives.
#[test]
fn changes_add_up() {
    let seeds = match std::env::var("SEED").ok().and_then(|seed| seed.parse().ok()) {
        Some(seed) => seed..seed + 1,
        None => 0..30,
    };
    let ruleset = Ruleset::new(&settings(), Balancing::Rules);
    for seed in seeds {
        let mut dice = Dice(seed);
        let (mut table, mut plan) = (Table::new("n1"), Plan::new(settings(), Balancing::Rules));
        let mut kernel = BTreeMap::new();
        for _ in 0..40 {
            for _ in 0..=dice.below(3) {
                apply(&mut table, &[step(&mut dice)]);
            }
            let changed = table.take_changed();
            for change in plan.update(&table, &changed) {
                let told = format!("seed {seed}: {change:?}");
                if let Some(before) = change.before {
                    assert_eq!(kernel.remove(&change.key), Some(before), "{told}");
                }
                if let Some(after) = change.after {
                    assert_eq!(kernel.insert(change.key, after), None, "{told}");
                }
            }
            let wanted: BTreeMap<_, _> = plan.elements().collect();
            assert_eq!(kernel, wanted, "seed {seed}");
            let rules = tracer::Table::new(&ruleset, plan.elements());
            check_meaning(&table, |packet| rules.trace(packet, &node()).unwrap());
        }
    }
}
