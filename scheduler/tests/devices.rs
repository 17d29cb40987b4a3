//! The allocation of resource claims, against an API.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use skiff_client::Target;
use skiff_client::testing::FakeApi;
use skiff_proto::Status;
use skiff_proto::resource::{DEVICE_CLASSES, NODES, PODS, RESOURCE_CLAIMS, RESOURCE_SLICES};

use crate::driver::{node_json, on, pod, pod_json, start};

/// Adds a node with these devices, and the class `gpu` for all devices.
fn add_node(api: &FakeApi, node: &str, devices: Value) {
    let class =
        json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "a.test/gpu"}});
    api.put(&DEVICE_CLASSES, class);
    api.put(&NODES, node_json(node, "100"));
    let pool = json!({"name": node, "generation": 1, "resourceSliceCount": 1});
    let spec = json!({"driver": "a.test", "nodeName": node, "pool": pool, "devices": devices});
    api.put(&RESOURCE_SLICES, json!({"metadata": {"name": node}, "spec": spec}));
}

fn add_claim(api: &FakeApi, name: &str, selector: &str) {
    let exactly = json!({"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 1,
        "selectors": [{"cel": {"expression": selector}}]});
    let spec = json!({"devices": {"requests": [{"name": "gpu", "exactly": exactly}]}});
    api.put(
        &RESOURCE_CLAIMS,
        json!({"metadata": {"namespace": "default", "name": name}, "spec": spec}),
    );
}

fn add_pod(api: &FakeApi, name: &str, claim: &str) {
    let mut pod = pod_json(name, "0", 0);
    pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": claim}]);
    api.put(&PODS, pod);
}

fn status(api: &FakeApi, claim: &str) -> Value {
    api.value(&RESOURCE_CLAIMS, "default", claim)["status"].clone()
}

/// `POOL/DEVICE` of every allocated claim.
fn allocated(api: &FakeApi) -> Vec<String> {
    let name = |claim: &Value| {
        let result = &claim["status"]["allocation"]["devices"]["results"][0];
        Some(format!("{}/{}", result["pool"].as_str()?, result["device"].as_str()?))
    };
    api.all(&RESOURCE_CLAIMS).iter().filter_map(name).collect()
}

fn waits_with(api: &FakeApi, name: &str, text: &str) -> bool {
    pod(api, name)["status"]["conditions"][0]["message"]
        .as_str()
        .is_some_and(|message| message.contains(text))
}

#[tokio::test]
async fn no_device_is_given_twice_despite_late_watches_failed_writes_and_a_new_leader() {
    let api = FakeApi::late(std::time::Duration::from_millis(20));
    for node in ["n1", "n2"] {
        add_node(&api, node, json!([{"name": "a"}, {"name": "b"}, {"name": "c"}]));
    }
    let names: Vec<String> = (0..9).map(|number| format!("p{number}")).collect();
    let bound = |api: &FakeApi| names.iter().filter(|name| !on(api, name).is_empty()).count();
    api.fail("update status", &RESOURCE_CLAIMS, 2, Status::unavailable("no leader"));
    for (group, total) in [(&names[..4], 4), (&names[4..], 6)] {
        let running = start(api.clone()).await;
        for name in group {
            add_claim(&api, name, "true");
            add_pod(&api, name, name);
        }
        running.until("the pods are bound", |api| bound(api) == total).await;
        let waiting = |api: &FakeApi| {
            group
                .iter()
                .filter(|name| on(api, name).is_empty())
                .all(|name| waits_with(api, name, "cannot allocate all claims"))
        };
        running.until("the others wait", waiting).await;
        running.stop().await;
    }
    let devices = allocated(&api);
    assert_eq!((devices.len(), BTreeSet::from_iter(&devices).len()), (6, 6));
    for name in names.iter().filter(|name| !on(&api, name).is_empty()) {
        let status = status(&api, name);
        assert_eq!(status["allocation"]["devices"]["results"][0]["pool"], on(&api, name));
        assert_eq!(status["reservedFor"][0]["name"], *name);
    }
}

#[tokio::test]
async fn pods_that_share_a_claim_follow_it_and_a_freed_device_goes_to_the_next() {
    let api = FakeApi::new();
    api.put(&NODES, node_json("empty", "1000"));
    let running = start(api.clone()).await;
    for name in ["one", "two"] {
        add_pod(&api, name, "shared");
    }
    add_claim(&api, "shared", "true");
    add_node(&api, "n1", json!([{"name": "a"}]));
    running.until("both are bound", |api| [on(api, "one"), on(api, "two")] == ["n1", "n1"]).await;
    assert_eq!(status(&api, "shared")["reservedFor"].as_array().map(Vec::len), Some(2));

    add_claim(&api, "next", "true");
    add_pod(&api, "next", "next");
    running.until("it waits", |api| waits_with(api, "next", "cannot allocate all claims")).await;
    api.edit(&Target::one(&RESOURCE_CLAIMS, "default", "shared").subresource("status"), |claim| {
        claim["status"] = json!({})
    });
    running.until("it is bound", |api| on(api, "next") == "n1").await;
    running.stop().await;
}

#[tokio::test]
async fn a_failing_selector_stops_only_its_own_pod() {
    let api = FakeApi::new();
    add_node(&api, "n1", json!([{"name": "a"}]));
    add_claim(&api, "bad", "device.attributes['a.test'].missing == 1");
    add_claim(&api, "good", "true");
    let running = start(api.clone()).await;
    add_pod(&api, "bad", "bad");
    add_pod(&api, "good", "good");
    running.until("it is bound", |api| on(api, "good") == "n1").await;
    running.until("the error is shown", |api| waits_with(api, "bad", "CEL runtime error")).await;
    running.stop().await;
}

#[tokio::test]
async fn a_pod_is_bound_when_its_device_is_ready_and_moves_on_if_that_fails() {
    let api = FakeApi::new();
    let device = json!({"name": "a", "bindingConditions": ["Attached"], "bindingFailureConditions": ["Broken"]});
    add_node(&api, "n1", json!([device]));
    add_claim(&api, "gpu", "true");
    add_pod(&api, "web", "gpu");
    let running = start(api.clone()).await;
    let set_condition = |pool: &str, type_: &str| {
        let device = json!({"driver": "a.test", "pool": pool, "device": "a", "conditions": [{"type": type_, "status": "True"}]});
        api.edit(&Target::one(&RESOURCE_CLAIMS, "default", "gpu").subresource("status"), |claim| {
            claim["status"]["devices"] = json!([device])
        });
    };
    running.until("it is allocated", |api| allocated(api) == ["n1/a"]).await;
    api.remove(&RESOURCE_SLICES, "", "n1");
    add_node(&api, "n2", json!([device]));
    set_condition("n1", "Broken");
    running.until("it is allocated again", |api| allocated(api) == ["n2/a"]).await;
    assert_eq!(on(&api, "web"), "");
    set_condition("n2", "Attached");
    running.until("it is bound", |api| on(api, "web") == "n2").await;
    running.stop().await;
}

#[tokio::test]
async fn an_extended_resource_of_a_class_becomes_a_claim() {
    let api = FakeApi::new();
    add_node(&api, "n1", json!([{"name": "a"}]));
    let running = start(api.clone()).await;
    let add = |name: &str| {
        let mut pod = pod_json(name, "0", 0);
        pod["spec"]["containers"][0]["resources"]["requests"]["a.test/gpu"] = json!("1");
        api.put(&PODS, pod);
    };
    add("first");
    running.until("it is bound", |api| on(api, "first") == "n1").await;
    let recorded = &pod(&api, "first")["status"]["extendedResourceClaimStatus"];
    let claim = status(&api, recorded["resourceClaimName"].as_str().expect("a name"));
    assert_eq!(
        claim["allocation"]["devices"]["results"][0]["request"],
        recorded["requestMappings"][0]["requestName"]
    );
    add("second");
    running.until("it waits", |api| waits_with(api, "second", "cannot allocate all claims")).await;
    running.stop().await;
}

#[tokio::test]
async fn pods_without_devices_cause_no_request_for_them() {
    let api = FakeApi::new();
    api.put(&NODES, node_json("n1", "1"));
    api.put(&PODS, pod_json("web", "1", 0));
    let running = start(api.clone()).await;
    running.until("it is bound", |api| on(api, "web") == "n1").await;
    for resource in [DEVICE_CLASSES, RESOURCE_SLICES, RESOURCE_CLAIMS] {
        assert_eq!(api.calls("list", &resource) + api.calls("watch", &resource), 0);
    }
    running.stop().await;
}
