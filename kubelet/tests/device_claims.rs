//! Resource claims, from a driver's registration to the container, with a fake runtime.

use serde_json::{Value, json};
use skiff_client::Target;
use skiff_proto::grpc::dra::health::Health;
use skiff_proto::resource::{PODS, RESOURCE_CLAIMS, RESOURCE_SLICES};
use skiff_test_support::dra_driver::{CDI_KIND, Driver, NAME};

use crate::fakes::{Node, container, eventually};

fn start_driver(node: &Node) -> Driver {
    Driver::start(&node.config.root_dir, "dra.sock")
}

/// Creates a claim that is allocated and reserved for these pods. Its pool is named like its UID.
fn allocate(node: &Node, claim: &str, uid: &str, pods: &[&str]) {
    let results = [("first", "a"), ("second/large", "b")]
        .map(|(request, device)| json!({"request": request, "driver": NAME, "pool": uid, "device": device}));
    let users = pods
        .iter()
        .map(|pod| json!({"resource": "pods", "name": pod, "uid": format!("uid-{pod}")}));
    let status = json!({"allocation": {"devices": {"results": results}}, "reservedFor": users.collect::<Vec<_>>()});
    let metadata = json!({"namespace": "default", "name": claim, "uid": uid});
    node.api.put(&RESOURCE_CLAIMS, json!({"metadata": metadata, "status": status}));
}

/// Binds a pod whose only container has the pod's name, and uses this request of the claim.
fn bind(node: &Node, name: &str, claim: &str, request: &str) {
    let resources = json!({"claims": [{"name": "gpu", "request": request}]});
    let spec = json!({
        "nodeName": "node-1", "restartPolicy": "OnFailure", "terminationGracePeriodSeconds": 1,
        "containers": [{"name": name, "image": "app:1", "resources": resources}],
        "resourceClaims": [{"name": "gpu", "resourceClaimName": claim}],
    });
    let metadata = json!({"namespace": "default", "name": name, "uid": format!("uid-{name}")});
    node.api
        .put(&PODS, json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
}

fn cdi_devices(node: &Node, container: &str) -> String {
    let config = node.runtime.configs(container).pop().expect("the container");
    config.cdi_devices.join(" ").replace(&format!("{CDI_KIND}="), "")
}

async fn until_phase(node: &Node, name: &str, phase: &str) {
    node.until(name, phase, |pod| pod.is_some_and(|pod| pod["status"]["phase"] == phase)).await;
}

#[tokio::test]
async fn a_shared_claim_is_prepared_once_and_until_its_last_pod_is_gone() {
    let node = Node::start().await;
    allocate(&node, "shared", "1", &["all", "some"]);
    bind(&node, "all", "shared", "");
    node.until_event("DRA driver dra.skiff.test is not registered").await;
    assert!(node.runtime.is_empty());
    let driver = Driver::start(&node.config.root_dir, &format!("{}.sock", "long-name-".repeat(11)));
    node.until_ready("all").await;
    bind(&node, "some", "shared", "second");
    node.until_ready("some").await;
    assert_eq!(
        [cdi_devices(&node, "all"), cdi_devices(&node, "some")],
        ["shared-a shared-b", "shared-b"]
    );

    bind(&node, "stranger", "shared", "");
    node.until_event("ResourceClaim shared is not allocated and reserved for this pod").await;
    for (pod, calls) in [("stranger", 1), ("all", 1), ("some", 2)] {
        node.delete(pod, 1).await;
        node.until_gone(pod).await;
        assert_eq!(driver.calls(), ["Prepare shared", "Unprepare shared"][..calls]);
    }
    assert_eq!(
        std::fs::read_dir(node.config.root_dir.join("device-claims")).expect("lists").count(),
        0
    );
}

#[tokio::test]
async fn a_pod_has_no_final_phase_until_its_claim_is_unprepared() {
    let node = Node::start().await;
    let driver = start_driver(&node);
    driver.fail_with("the device is busy");
    allocate(&node, "own", "1", &["job"]);
    bind(&node, "job", "own", "");
    node.until_event("NodePrepareResources of DRA driver dra.skiff.test failed for ResourceClaim own: the device is busy").await;
    driver.fail_with("");
    node.until_ready("job").await;

    driver.fail_with("the device is stuck");
    node.runtime.crash("job", 0);
    node.until_event("the device is stuck").await;
    let has_exited = |pod: Option<&Value>| {
        pod.is_some_and(|pod| container(pod, 0)["state"]["terminated"].is_object())
    };
    node.until("job", "exited", has_exited).await;
    assert_eq!(node.pod("job").expect("the pod")["status"]["phase"], "Running");
    driver.fail_with("");
    until_phase(&node, "job", "Succeeded").await;
    assert_eq!(driver.calls(), ["Prepare own", "Unprepare own"]);
}

#[tokio::test]
async fn claims_are_remembered_across_restarts_and_prepared_again_after_a_reboot() {
    let mut node = Node::start().await;
    let driver = start_driver(&node);
    for name in ["kept", "deleted"] {
        allocate(&node, name, name, &[name]);
        bind(&node, name, name, "first");
        node.until_ready(name).await;
    }
    node.stop_kubelet().await;
    drop(driver);
    node.api.remove(&PODS, "default", "deleted");
    node.start_kubelet().await;
    // A container restarts without the driver.
    node.runtime.crash("kept", 1);
    eventually(|| node.runtime.configs("kept").len() == 2).await;
    assert_eq!(cdi_devices(&node, "kept"), "kept-a");
    let driver = start_driver(&node);
    eventually(|| driver.calls() == ["Unprepare deleted"]).await;

    node.stop_kubelet().await;
    node.runtime.forget_everything();
    node.start_kubelet().await;
    eventually(|| node.runtime.running().len() == 1).await;
    assert_eq!(driver.calls(), ["Unprepare deleted", "Prepare kept"]);
}

#[tokio::test]
async fn a_new_claim_waits_until_the_old_one_of_its_name_is_unprepared() {
    let node = Node::start().await;
    let driver = start_driver(&node);
    allocate(&node, "gpu", "old-uid", &["old"]);
    bind(&node, "old", "gpu", "");
    node.until_ready("old").await;
    driver.fail_with("not now");
    node.api.remove(&PODS, "default", "old");
    node.api.remove(&RESOURCE_CLAIMS, "default", "gpu");
    allocate(&node, "gpu", "new-uid", &["new"]);
    bind(&node, "new", "gpu", "");
    node.until_event("different UID old-uid still exists").await;
    driver.fail_with("");
    node.until_ready("new").await;
    assert_eq!(driver.calls(), ["Prepare gpu", "Unprepare gpu", "Prepare gpu"]);
}

#[tokio::test]
async fn a_pod_with_a_node_starts_when_its_status_names_the_generated_claim() {
    let node = Node::start().await;
    let _driver = start_driver(&node);
    let spec = json!({
        "containers": [{"name": "c", "image": "app:1", "resources": {"claims": [{"name": "gpu"}]}}],
        "resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "gpu"}],
    });
    node.bind("web", spec);
    node.until_event("has not been created yet").await;
    let uid = node.pod("web").expect("the pod")["metadata"]["uid"].clone();
    allocate(&node, "generated", "1", &["web"]);
    let claim = Target::one(&RESOURCE_CLAIMS, "default", "generated");
    node.api.edit(&claim.clone().subresource("status"), |claim| {
        claim["status"]["reservedFor"][0]["uid"] = uid.clone()
    });
    node.api.edit(&Target::one(&PODS, "default", "web").subresource("status"), |pod| {
        pod["status"]["resourceClaimStatuses"] =
            json!([{"name": "gpu", "resourceClaimName": "generated"}]);
    });
    node.until_event("ResourceClaim generated was not created for this pod").await;
    let owner =
        json!({"apiVersion": "v1", "kind": "Pod", "name": "web", "uid": uid, "controller": true});
    node.api.edit(&claim, |claim| claim["metadata"]["ownerReferences"] = json!([owner]));
    node.until_ready("web").await;
    assert_eq!(cdi_devices(&node, "c"), "generated-a generated-b");
}

#[tokio::test]
async fn a_crashed_driver_leaves_unknown_health_and_loses_only_its_own_slices() {
    let node = Node::start().await;
    for (name, driver, on) in [
        ("own", NAME, "node-1"),
        ("other-driver", "x.test", "node-1"),
        ("other-node", NAME, "node-2"),
    ] {
        node.api.put(
            &RESOURCE_SLICES,
            json!({"metadata": {"name": name}, "spec": {"driver": driver, "nodeName": on}}),
        );
    }
    let driver = start_driver(&node);
    allocate(&node, "own", "1", &["web"]);
    bind(&node, "web", "own", "first");
    let until_health = async |mut expected: Value| {
        expected["resourceID"] = format!("{CDI_KIND}=own-a").into();
        let expected = json!([{"name": "claim:gpu/first", "resources": [expected]}]);
        let holds = |pod: Option<&Value>| {
            pod.is_some_and(|pod| container(pod, 0)["allocatedResourcesStatus"] == expected)
        };
        node.until("web", &expected.to_string(), holds).await;
    };
    until_health(json!({"health": "Unknown"})).await;
    driver.report("a", Health::Unhealthy, "too hot");
    until_health(json!({"health": "Unhealthy", "message": "too hot"})).await;
    drop(driver);
    until_health(json!({"health": "Unknown"})).await;
    assert_eq!(node.api.count(&RESOURCE_SLICES), 3);
    node.api.until("a slice is removed", |api| api.count(&RESOURCE_SLICES) == 2).await;
    assert!(node.api.value(&RESOURCE_SLICES, "", "own").is_null());
}

#[tokio::test]
async fn a_device_of_a_force_deleted_pod_is_prepared_again_only_after_its_release() {
    let node = Node::start().await;
    let driver = start_driver(&node);
    allocate(&node, "old", "pool", &["old"]);
    bind(&node, "old", "old", "");
    node.until_ready("old").await;
    driver.fail_with("not now");
    node.api.remove(&PODS, "default", "old");
    allocate(&node, "new", "other-pool", &["new"]);
    node.api.edit(
        &Target::one(&RESOURCE_CLAIMS, "default", "new").subresource("status"),
        |claim| {
            claim["status"]["allocation"]["devices"]["results"][0]["pool"] = json!("pool");
        },
    );
    bind(&node, "new", "new", "");
    node.until_event(
        "device dra.skiff.test/pool/a is not yet released by ResourceClaim default/old",
    )
    .await;
    driver.fail_with("");
    node.until_ready("new").await;
    assert_eq!(driver.calls(), ["Prepare old", "Unprepare old", "Prepare new"]);
}

#[tokio::test]
async fn the_slices_of_a_driver_that_ended_with_the_kubelet_are_removed() {
    let mut node = Node::start().await;
    let driver = start_driver(&node);
    eventually(|| node.config.root_dir.join("dra-drivers.json").exists()).await;
    node.stop_kubelet().await;
    drop(driver);
    node.api.put(
        &RESOURCE_SLICES,
        json!({"metadata": {"name": "own"}, "spec": {"driver": NAME, "nodeName": "node-1"}}),
    );
    node.start_kubelet().await;
    node.api.until("the slice is removed", |api| api.count(&RESOURCE_SLICES) == 0).await;
}
