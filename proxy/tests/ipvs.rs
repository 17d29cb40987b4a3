//! The IPVS mode against a kernel that has IPVS. If this one lacks it, each test runs itself in the test machine.

use std::io;
use std::path::Path;
use std::time::Instant;

use serde_json::json;
use skiff_client::testing::FakeApi;
use skiff_proto::resource::SERVICES;
use skiff_proxy::Mode;
use skiff_test_support::rerun;
use skiff_test_support::wait::block_until;

use crate::agree::{the_tracer_and_the_kernel_agree, they_agree_over_ipv6};
use crate::bypass::send_forged_packets;
use crate::lab::Lab;
use crate::plan::{service, slice, web};
use crate::policies::builtins::egress_policies_cover_dns_and_ingress;
use crate::policies::services::services_lead_to_pods_under_policies;
use crate::ways::{
    TARGET, apply, connections_are_counted, every_way_over_ipv6, every_way_to_a_service,
    no_request_is_lost_while_endpoints_change, the_node_can_be_an_endpoint,
};

type Scenario = (&'static str, fn(Mode));

const BASIC_SCENARIOS: &[Scenario] = &[
    ("Services over IPv4", every_way_to_a_service),
    ("connection counters", connections_are_counted),
    ("removal and cleanup", endpoints_change_and_nothing_stays),
    ("policies for Services", services_lead_to_pods_under_policies),
];

const OTHER_SCENARIOS: &[Scenario] = &[
    ("traces over IPv4", the_tracer_and_the_kernel_agree),
    ("traces over IPv6", they_agree_over_ipv6),
    ("Services over IPv6", every_way_over_ipv6),
    ("the node as an endpoint", the_node_can_be_an_endpoint),
    ("endpoint changes under load", no_request_is_lost_while_endpoints_change),
    ("policies for DNS and ingress", egress_policies_cover_dns_and_ingress),
];

#[test]
#[ignore = "needs the test machine: run ./dev test --all"]
fn scenarios() {
    run_scenarios(BASIC_SCENARIOS);
}

mod release_check {
    #[test]
    #[ignore = "long: run ./dev test --release-checks"]
    fn early_connections() {
        if !super::rerun::is_child() && !std::path::Path::new("/sys/module/ip_vs").exists() {
            return super::run_scenarios(&[]);
        }
        crate::early::early_connections_succeed(skiff_proxy::Mode::Ipvs);
    }

    #[test]
    #[ignore = "long: run ./dev test --release-checks"]
    fn scenarios() {
        super::run_scenarios(super::OTHER_SCENARIOS);
    }

    #[test]
    #[ignore = "long: run ./dev test --release-checks"]
    fn forged_packets() {
        if !super::rerun::is_child() && !std::path::Path::new("/sys/module/ip_vs").exists() {
            return super::run_scenarios(&[]);
        }
        super::send_forged_packets(skiff_proxy::Mode::Ipvs);
    }
}

/// The scenarios share one virtual machine, because it is slow to boot.
fn run_scenarios(scenarios: &[Scenario]) {
    if !rerun::is_child() && !Path::new("/sys/module/ip_vs").exists() {
        return rerun::assert_passes(&mut rerun::in_machine(&[]));
    }
    for (name, scenario) in scenarios {
        let start = Instant::now();
        eprintln!("{name}: started");
        scenario(Mode::Ipvs);
        eprintln!("{name}: passed in {:.0?}", start.elapsed());
    }
}

fn endpoints_change_and_nothing_stays(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    let mut objects = web(json!({}));
    objects[1] = slice("web", TARGET, &["10.42.0.5@n1", "10.42.0.6@n1"]);
    apply(&api, &objects);
    let proxy = lab.start(&api, mode);
    let ask = || lab.client.ask("192.0.2.1:30080").unwrap();
    let seen = [ask(), ask()].map(|answer| answer[..3].to_owned());
    assert!(seen.contains(&"one".to_owned()) && seen.contains(&"two".to_owned()), "{seen:?}");
    apply(&api, &[slice("web", TARGET, &["10.42.0.6@n1"])]);
    block_until("only pod two answers", || (0..4).all(|_| ask().starts_with("two")));
    let has_address = || lab.node.run("ip -o address show dev skiff-ipvs0").contains("10.43.0.11");
    let ports = json!([{"name": "http", "port": 80}]);
    let other = service("other", json!({"clusterIP": "10.43.0.11", "ports": ports}));
    apply(&api, &[other, slice("other", TARGET, &["10.42.0.5@n1"])]);
    block_until("a new Service answers", || lab.client.ask("10.43.0.11:80").is_ok());
    assert!(has_address());
    api.remove(&SERVICES, "shop", "other");
    block_until("its address goes with it", || !has_address());
    proxy.stop();
    assert!(lab.client.ask("10.43.0.10:80").is_ok(), "services stay when the proxy stops");
    let clean = || lab.node.within(|| skiff_proxy::cleanup().map_err(io::Error::other)).unwrap();
    assert!(clean() && !clean());
    assert!(!lab.node.run("ip -o link").contains("skiff-ipvs0"));
    assert!(lab.client.ask("192.0.2.1:30080").is_err());
}
