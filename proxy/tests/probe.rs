//! A probe of `skiff trace --live` against the real kernel: what it tells, and that nothing of it stays. Needs root,
//! iproute2, nftables and iptables.

use std::time::Duration;

use serde_json::json;
use skiff_client::testing::FakeApi;
use skiff_proto::model::{NodeTraceSpec, TracedProbe};
use skiff_proto::resource::{NAMESPACES, NETWORK_POLICIES, PODS};
use skiff_proxy::Mode;
use skiff_proxy::diagnose::live::{Sandbox, look};
use skiff_test_support::wait::block_until;

use crate::lab::{Lab, Space};
use crate::policies::policy;
use crate::ways::{apply, services};

/// Sends a probe from a pod, from the node (an empty source) or from outside.
fn probe(lab: &Lab, pod: Option<&Space>, source: &str, to: &str) -> TracedProbe {
    let (address, port) = to.rsplit_once(':').unwrap();
    let question = NodeTraceSpec {
        source: source.to_owned(),
        destination: address.to_owned(),
        port: port.parse().unwrap(),
        protocol: "TCP".to_owned(),
        probe: true,
        ..NodeTraceSpec::default()
    };
    let sandbox = pod.map(|pod| Sandbox {
        network: Some(format!("/var/run/netns/{}", pod.name).into()),
        pid: None,
    });
    let before = left(lab);
    let status = lab.node.within(|| Ok(look(&(&question).into(), sandbox.as_ref()))).unwrap();
    assert_eq!(status.unknown, Vec::<String>::new());
    block_until("nothing of the probe is left", || left(lab) == before);
    status.probe.unwrap()
}

fn left(lab: &Lab) -> [String; 2] {
    ["nft list tables", "ip -o link show"].map(|line| lab.node.run(line))
}

#[test]
fn a_node_without_a_route_to_a_service_does_not_reach_it() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    apply(&api, &services());
    let _proxy = lab.start(&api, Mode::Nftables);
    lab.node.run("ip route del default");
    assert!(lab.node.ask("10.43.0.10:80").is_err());
    let (destination, protocol) = ("10.43.0.10".into(), "TCP".into());
    let question = NodeTraceSpec { destination, port: 80, protocol, ..NodeTraceSpec::default() };
    let outcomes = lab.node.within(|| Ok(look(&(&question).into(), None))).unwrap().outcomes;
    assert_eq!((&*outcomes[0].verdict, outcomes[0].route.is_some()), ("untouched", false));
}

with_rules!(the_kernel_reports_the_path_of_a_probe);

fn the_kernel_reports_the_path_of_a_probe(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    apply(&api, &services());
    let _proxy = lab.start(&api, mode);
    for (pod, source, to, sees) in [
        (Some(&lab.two), "10.42.0.6", "10.43.0.10:80", "10.42.0.6"),
        (None, "", "10.43.0.10:80", "10.42.0.1"),
        (None, "203.0.113.1", "192.0.2.1:30080", "10.42.0.1"),
    ] {
        let found = probe(&lab, pod, source, to);
        assert_eq!(found.answer, "connected", "{mode}: {found:?}");
        assert_eq!(found.endpoint, "10.42.0.5:8080");
        assert_eq!(found.seen_as.split(':').next(), Some(sees), "{mode}: {found:?}");
        assert!(found.flow.contains(" -> 10.42.0.5:8080, "), "{found:?}");
        assert_eq!(found.counted.len(), 1, "{found:?}");
        let translates = found.steps.iter().any(|step| step.rule.contains("dnat"));
        assert!(translates, "{mode}: {:#?}", found.steps);
    }
    let refused = probe(&lab, Some(&lab.two), "10.42.0.6", "10.43.0.14:80");
    assert_eq!(refused.answer, "refused", "{refused:?}");
}

#[test]
fn a_policy_that_drops_the_probe_is_named() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    apply(&api, &services());
    let _proxy = lab.start(&api, Mode::Nftables);
    api.put(
        &NAMESPACES,
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}),
    );
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": "one", "namespace": "shop", "uid": "one", "labels": {"app": "web"}},
        "spec": {"nodeName": "n1"},
        "status": {"phase": "Running", "podIP": "10.42.0.5", "podIPs": [{"ip": "10.42.0.5"}]}
    });
    api.put(&PODS, pod);
    api.put(&NETWORK_POLICIES, policy("shop/deny", json!({"podSelector": {}})));
    let (_policies, _gate, ready) = lab.enforce(&api);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    block_until("the policy is in force", || lab.node.run("nft list ruleset").contains("deny"));
    let found = probe(&lab, Some(&lab.two), "10.42.0.6", "10.43.0.10:80");
    assert_eq!((&*found.answer, &*found.endpoint), ("silent", "10.42.0.5:8080"), "{found:?}");
    let last = found.steps.last().unwrap();
    assert_eq!((&*last.table, &*last.verdict), ("ip skiff-policy", "drop"), "{:#?}", found.steps);
}

/// A node behind the client's: what comes from there is another node's probe.
#[test]
fn the_endpoints_node_tells_what_it_does_with_a_probe_from_another() {
    let (lab, api) = (Lab::new(), FakeApi::new());
    apply(&api, &services());
    let _proxy = lab.start(&api, Mode::Nftables);
    let to_pod = NodeTraceSpec {
        destination: "10.42.0.5".to_owned(),
        port: 8080,
        protocol: "TCP".to_owned(),
        ..NodeTraceSpec::default()
    };
    let before = left(&lab);
    let ask = |space: &Space, question: NodeTraceSpec| {
        let status = space.within(|| Ok(look(&(&question).into(), None))).unwrap();
        assert_eq!(status.unknown, Vec::<String>::new());
        status
    };
    let listener = ask(&lab.node, NodeTraceSpec { listen: true, ..to_pod.clone() }).listener;
    // Others send, too, and are not meant.
    assert!(lab.client.ask("10.42.0.5:8080").is_ok());
    let sent = ask(&lab.client, NodeTraceSpec { probe: true, ..to_pod }).probe.unwrap();
    assert_eq!(sent.answer, "connected", "{sent:?}");
    let heard = ask(&lab.node, NodeTraceSpec { listener, ..NodeTraceSpec::default() });
    let steps = heard.probe.unwrap().steps;
    let services = steps.iter().filter(|step| step.rule == "jump services").count();
    assert_eq!(services, 1, "one packet alone: {steps:#?}");
    block_until("nothing of it is left", || left(&lab) == before);
    let again = lab.node.within(|| {
        Ok(look(&(&NodeTraceSpec { listener, ..NodeTraceSpec::default() }).into(), None))
    });
    assert!(again.unwrap().unknown[0].contains("the probe listener no longer exists"));
}
