//! A panic ends the work on one pod alone. Needs root.

use serde_json::json;

use crate::fakes::{Node, container, one};

#[tokio::test]
async fn a_worker_that_panics_takes_nobody_with_it() {
    let mut node = Node::start().await;
    node.runtime.panics_in("run_sandbox", "bad");
    node.bind("bad", one(json!(["run"])));
    node.bind("good", one(json!(["run"])));
    node.until_ready("good").await;
    node.until_event("FailedSync Error syncing pod, skipping: internal error (a panic at ").await;
    // A start does not die of it either.
    node.stop_kubelet().await;
    node.start_kubelet().await;
    node.bind("later", one(json!(["run"])));
    node.until_ready("later").await;
    // It is tried again, and may be deleted.
    node.runtime.recovers();
    node.until_ready("bad").await;
    node.runtime.panics_in("run_sandbox", "worse");
    node.bind("worse", one(json!(["run"])));
    node.until_event("FailedSync").await;
    node.delete("worse", 1).await;
    node.until_gone("worse").await;
}

#[tokio::test]
async fn a_probe_that_panics_says_nothing() {
    let node = Node::start().await;
    node.runtime.panics_in("exec", "check");
    let mut spec = one(json!(["run"]));
    let probe = json!({"exec": {"command": ["check"]}, "periodSeconds": 1, "failureThreshold": 1});
    spec["containers"][0]["readinessProbe"] = probe.clone();
    spec["containers"][0]["livenessProbe"] = probe;
    node.bind("web", spec);
    node.until_event(
        "Unhealthy Liveness probe errored and resulted in unknown state: internal error",
    )
    .await;
    node.runtime.recovers();
    node.until_ready("web").await;
    assert_eq!(container(&node.pod("web").expect("the pod"), 0)["restartCount"], 0);
}

#[tokio::test]
async fn a_pull_that_panics_is_one_that_failed() {
    let node = Node::start().await;
    node.runtime.panics_in("pull", "missing:1");
    node.bind("gone", json!({"containers": [{"name": "c", "image": "missing:1"}]}));
    node.until_event("Failed Failed to pull image \"missing:1\": internal error").await;
    node.bind("good", one(json!(["run"])));
    node.until_ready("good").await;
}
