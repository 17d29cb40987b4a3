//! The IPVS mode against a kernel that has IPVS. Where this one has none, the test runs itself in a virtual machine with
//! Debian's kernel; that needs kmod and cpio.

#![allow(clippy::unwrap_used)]

mod agree;
mod lab;
mod plan;
mod policies;
mod ways;

use std::io;
use std::path::Path;
use std::process::Command;

use agree::{the_tracer_and_the_kernel_agree, they_agree_over_ipv6};
use lab::{Lab, eventually};
use plan::{service, slice, web};
use policies::builtins::egress_policies_cover_dns_and_ingress;
use policies::services::services_lead_to_pods_under_policies;
use serde_json::json;
use skiff_client::testing::FakeApi;
use skiff_proto::resource::SERVICES;
use skiff_proxy::Mode;
use ways::{
    TARGET, apply, connections_are_counted, every_way_over_ipv6, every_way_to_a_service,
    no_request_is_lost_while_endpoints_change,
};

type Part = (&'static str, fn(Mode));

#[test]
fn ipvs() {
    if !Path::new("/sys/module/ip_vs").exists() {
        let machine = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/vm/run.sh");
        let program = std::env::current_exe().unwrap();
        let ran =
            Command::new(machine).arg(program).args(["ipvs", "--exact", "--nocapture"]).output();
        let ran = ran.unwrap();
        let told = [ran.stdout, ran.stderr].concat();
        assert!(ran.status.success(), "{}", String::from_utf8_lossy(&told));
        return;
    }
    // Each is named as it begins: the machine is slow, and its output all that is seen of it.
    let parts: [Part; 8] = [
        ("the tracer and the kernel agree", the_tracer_and_the_kernel_agree),
        ("they agree over IPv6", they_agree_over_ipv6),
        ("every way to a Service", every_way_to_a_service),
        ("every way over IPv6", every_way_over_ipv6),
        ("connections are counted", connections_are_counted),
        ("no request is lost", no_request_is_lost_while_endpoints_change),
        ("Services under policies", services_lead_to_pods_under_policies),
        ("DNS and ingress under egress policies", egress_policies_cover_dns_and_ingress),
    ];
    for (name, part) in parts {
        eprintln!("{name}");
        part(Mode::Ipvs);
    }
    endpoints_change_and_nothing_stays();
}

fn endpoints_change_and_nothing_stays() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    let mut objects = web(json!({}));
    objects[1] = slice("web", TARGET, &["10.42.0.5@n1", "10.42.0.6@n1"]);
    apply(&api, &objects);
    let proxy = lab.start(&api, Mode::Ipvs);
    let ask = || lab.client.ask("192.0.2.1:30080").unwrap();
    let seen = [ask(), ask()].map(|answer| answer[..3].to_owned());
    assert!(seen.contains(&"one".to_owned()) && seen.contains(&"two".to_owned()), "{seen:?}");
    apply(&api, &[slice("web", TARGET, &["10.42.0.6@n1"])]);
    eventually("only pod two answers", || (0..4).all(|_| ask().starts_with("two")));
    let has_address = || lab.node.run("ip -o address show dev skiff-ipvs0").contains("10.43.0.11");
    let ports = json!([{"name": "http", "port": 80}]);
    let other = service("other", json!({"clusterIP": "10.43.0.11", "ports": ports}));
    apply(&api, &[other, slice("other", TARGET, &["10.42.0.5@n1"])]);
    eventually("a new Service answers", || lab.client.ask("10.43.0.11:80").is_ok());
    assert!(has_address());
    api.remove(&SERVICES, "shop", "other");
    eventually("its address goes with it", || !has_address());
    proxy.stop();
    assert!(lab.client.ask("10.43.0.10:80").is_ok(), "services stay when the proxy stops");
    let clean = || lab.node.within(|| skiff_proxy::cleanup().map_err(io::Error::other)).unwrap();
    assert!(clean() && !clean());
    assert!(!lab.node.run("ip -o link").contains("skiff-ipvs0"));
    assert!(lab.client.ask("192.0.2.1:30080").is_err());
}
