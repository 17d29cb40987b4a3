//! A Service with policies over its pods, tried in every mode.

use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_proto::Resource;
use skiff_proto::resource::{ENDPOINT_SLICES, NAMESPACES, NETWORK_POLICIES, PODS, SERVICES};
use skiff_proxy::Mode;
use skiff_test_support::wait::block_until;

use super::{namespace, pod, policy};
use crate::lab::{Lab, Space};
use crate::plan::{service, slice};

fn resource(object: &Value) -> Resource {
    match object["kind"].as_str().unwrap() {
        "Namespace" => NAMESPACES,
        "Pod" => PODS,
        "Service" => SERVICES,
        "EndpointSlice" => ENDPOINT_SLICES,
        _ => NETWORK_POLICIES,
    }
}

pub fn put(api: &FakeApi, objects: &[Value]) {
    objects.iter().for_each(|object| drop(api.put(&resource(object), object.clone())));
}

pub fn deny(key: &str) -> Value {
    policy(key, json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}))
}

/// The lab's pods `one` and `two`.
pub fn one_and_two() -> Vec<Value> {
    vec![
        namespace("shop", json!({})),
        pod("shop/one", "n1", "10.42.0.5", json!({"app": "one"}), json!([])),
        pod("shop/two", "n1", "10.42.0.6", json!({"app": "two"}), json!([])),
    ]
}

/// For a connection that must succeed: waits much longer than [`is_open`].
pub fn responds(space: &Space, target: &str) -> bool {
    space.ask(target).is_ok_and(|answer| !answer.is_empty())
}

pub fn is_open(space: &Space, target: &str) -> bool {
    // A relay may accept before it knows that it must not.
    space.ask_within(target, Duration::from_millis(400)).is_ok_and(|answer| !answer.is_empty())
}

/// A Service's address is translated before policies look: they mean its pods.
pub fn services_lead_to_pods_under_policies(mode: Mode) {
    let (lab, api) = (Lab::new(), FakeApi::new());
    put(&api, &one_and_two());
    put(
        &api,
        &[
            service(
                "web",
                json!({"type": "NodePort", "clusterIP": "10.43.0.10",
            "ports": [{"name": "http", "port": 80, "nodePort": 30080}]}),
            ),
            slice("web", ("http", "TCP", 8080), &["10.42.0.5@n1"]),
        ],
    );
    let (_policies, gate, ready) = lab.enforce(&api);
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    let (_proxy, ready) = lab.launch_under(&api, mode, Some(gate));
    ready.recv_timeout(Duration::from_secs(60)).unwrap();
    assert!(responds(&lab.two, "10.43.0.10:80") && responds(&lab.client, "192.0.2.1:30080"));
    put(&api, &[deny("shop/deny")]);
    block_until("nobody gets through", || {
        !is_open(&lab.two, "10.43.0.10:80") && !is_open(&lab.client, "192.0.2.1:30080")
    });
    assert!(responds(&lab.one, "10.43.0.10:80"), "a pod reaches itself through its service");
    let two = json!([{"podSelector": {"matchLabels": {"app": "two"}}}]);
    let one = json!([{"podSelector": {"matchLabels": {"app": "one"}}}]);
    let allow = json!({"podSelector": {}, "ingress": [{"from": two}], "egress": [{"to": one}]});
    put(&api, &[policy("shop/allow", allow)]);
    block_until("two gets through", || is_open(&lab.two, "10.43.0.10:80"));
    assert!(!is_open(&lab.client, "192.0.2.1:30080"));
}
