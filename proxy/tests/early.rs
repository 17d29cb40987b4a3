//! Packets that are sent before their Service has a rule.

use std::io::{self, Read};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use serde_json::json;
use skiff_client::testing::FakeApi;
use skiff_proto::model::{NodeTraceSpec, TraceOutcome};
use skiff_proto::resource::SERVICE_CIDRS;
use skiff_proxy::Mode;
use skiff_proxy::diagnose::live::look;
use skiff_test_support::wait::block_until;
use socket2::{Domain, Socket, Type};

use crate::lab::{Lab, RESPONSE_TIMEOUT, Space, ask_udp, in_ipv6};
use crate::plan::{service, slice};
use crate::ways::{TARGET, apply};

in_mode!(Userspace, userspace, [early_connections_succeed, the_rule_follows_the_service_cidrs]);
with_rules!(early_connections_succeed, the_rule_follows_the_service_cidrs);

/// A lab whose client is the node's default gateway. It counts and drops what is not addressed to it.
fn lab_with_gateway() -> Lab {
    let lab = Lab::dual();
    lab.node.run("ip route replace default via 192.0.2.2");
    lab.node.run("ip -6 route replace default via fd92::2");
    for command in [
        "add table inet gateway",
        "add chain inet gateway in { type filter hook prerouting priority raw ; }",
        "add counter inet gateway cluster",
        "add counter inet gateway external",
        "add rule inet gateway in ip daddr 10.43.0.0/16 counter name cluster drop",
        "add rule inet gateway in ip6 daddr fd43::/112 counter name cluster drop",
        "add rule inet gateway in ip daddr 198.51.100.0/24 counter name external drop",
        "add rule inet gateway in ip6 daddr fd98::/64 counter name external drop",
    ] {
        lab.client.run(&format!("nft {command}"));
    }
    lab
}

fn leaked(lab: &Lab, counter: &str) -> u64 {
    let listing = lab.client.run(&format!("nft list counter inet gateway {counter}"));
    listing.split_once("packets ").unwrap().1.split(' ').next().unwrap().parse().unwrap()
}

fn put_cidrs(api: &Arc<FakeApi>, name: &str, cidrs: &[&str]) {
    let object = json!({
        "apiVersion": "networking.k8s.io/v1", "kind": "ServiceCIDR",
        "metadata": {"name": name}, "spec": {"cidrs": cidrs},
    });
    api.put(&SERVICE_CIDRS, object);
}

/// Sends the first SYN and returns.
fn begin(from: &Space, to: &str) -> TcpStream {
    let to: SocketAddr = to.parse().unwrap();
    let socket = from.within(|| Socket::new(Domain::for_address(to), Type::STREAM, None)).unwrap();
    socket.set_nonblocking(true).unwrap();
    let error = socket.connect(&to.into()).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::EINPROGRESS), "{} -> {to}", from.name);
    socket.set_nonblocking(false).unwrap();
    socket.set_read_timeout(Some(RESPONSE_TIMEOUT)).unwrap();
    socket.into()
}

/// An empty `source` is the node.
fn trace(lab: &Lab, source: &str, destination: &str) -> TraceOutcome {
    let question = NodeTraceSpec {
        source: source.to_owned(),
        destination: destination.to_owned(),
        port: 80,
        protocol: "TCP".to_owned(),
        ..NodeTraceSpec::default()
    };
    let mut status = lab.node.within(|| Ok(look(&(&question).into(), None))).unwrap();
    assert_eq!((status.outcomes.len(), &*status.unknown), (1, &[][..]), "{status:#?}");
    status.outcomes.remove(0)
}

pub fn early_connections_succeed(mode: Mode) {
    let (lab, api) = (lab_with_gateway(), FakeApi::new());
    put_cidrs(&api, "kubernetes", &["10.43.0.0/16", "fd43::/112"]);
    // The slices come first, because a Service without endpoints refuses connections.
    let mut slices = [
        slice("late", TARGET, &["10.42.0.5@n1"]),
        slice("late", TARGET, &["fd42::5@n1"]),
        slice("late", ("udp", "UDP", 8080), &["10.42.0.5@n1"]),
    ];
    for (number, slice) in slices.iter_mut().enumerate() {
        slice["metadata"]["name"] = json!(format!("late-{number}"));
    }
    slices[1]["addressType"] = json!("IPv6");
    let other = json!({"clusterIP": "10.43.0.8", "ports": [{"name": "http", "port": 80}]});
    apply(&api, &slices);
    apply(&api, &[service("other", other), slice("other", TARGET, &["10.42.0.5@n1"])]);
    let _proxy = lab.start(&api, mode);

    for family in [str::to_owned, in_ipv6] {
        for source in ["", "10.42.0.6"] {
            let outcome = trace(&lab, &family(source), &family("10.43.0.7"));
            assert!(outcome.verdict == "dropped" && outcome.unused_service_ip, "{outcome:#?}");
        }
    }
    let targets =
        ["10.43.0.7:80", "[fd43::7]:80", "198.51.100.7:80", "[fd98::7]:80", "198.51.100.8:80"];
    let senders = [&lab.two, &lab.node];
    let early = senders.map(|from| targets.map(|to| (begin(from, to), &from.name, to)));
    let _unused_port = senders.map(|from| from.udp("10.43.0.8:81").send(b"who"));
    let flow = lab.two.udp("10.43.0.7:53");
    assert!(ask_udp(&flow).is_err());
    // The external addresses are not the cluster's yet.
    block_until("the SYNs to them reach the gateway", || leaked(&lab, "external") >= 6);

    let mut late = service(
        "late",
        json!({
            "type": "LoadBalancer", "clusterIP": "10.43.0.7", "clusterIPs": ["10.43.0.7", "fd43::7"],
            "externalIPs": ["198.51.100.7", "fd98::7"],
            "ports": [{"name": "http", "port": 80}, {"name": "udp", "port": 53, "protocol": "UDP"}],
        }),
    );
    late["status"] = json!({"loadBalancer": {"ingress": [{"ip": "198.51.100.8"}]}});
    apply(&api, &[late]);
    for (mut stream, from, to) in early.into_iter().flatten() {
        let mut answer = String::new();
        let read = stream.read_to_string(&mut answer);
        assert!(answer.starts_with("one"), "{from} -> {to}: {read:?}");
    }
    block_until("the UDP flow is answered", || ask_udp(&flow).is_ok());
    assert_eq!(leaked(&lab, "cluster"), 0);
    assert!(!trace(&lab, "10.42.0.6", "10.43.0.7").unused_service_ip);
}

fn the_rule_follows_the_service_cidrs(mode: Mode) {
    let (lab, api) = (lab_with_gateway(), FakeApi::new());
    let proxy = lab.start(&api, mode);
    let is_dropped = |address| trace(&lab, "10.42.0.6", address).unused_service_ip;
    let has_rule = || lab.node.run("nft list ruleset").contains("10.44.0.0/16");
    assert!(!is_dropped("10.44.0.7"));
    put_cidrs(&api, "on-the-lan", &["192.0.2.0/30"]);
    put_cidrs(&api, "more", &["10.44.0.0/16"]);
    block_until("the added range has a rule", has_rule);
    assert!(is_dropped("10.44.0.7") && !is_dropped("192.0.2.2"));
    lab.node.run("ip address add 10.44.0.10/32 dev lo");
    assert!(!is_dropped("10.44.0.10"));
    let own = lab.two.ask("10.44.0.10:80").unwrap_err();
    assert_eq!(own.kind(), io::ErrorKind::ConnectionRefused);

    lab.node.run("nft flush ruleset");
    block_until("the rule is restored", has_rule);
    api.remove(&SERVICE_CIDRS, "", "more");
    block_until("the rule is removed", || !has_rule());
    put_cidrs(&api, "more", &["10.44.0.0/16"]);
    block_until("the rule is back", has_rule);
    proxy.stop();
    lab.node.within(|| skiff_proxy::cleanup().map_err(io::Error::other)).unwrap();
    assert!(!has_rule());
}
