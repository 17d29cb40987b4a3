//! The simulator against the fake API server, on a paused clock.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_client::{Api, DeleteOptions, Target};
use skiff_proto::Status;
use skiff_proto::resource::{LEASES, NODES, PODS};
use skiff_simulator::{Config, Error};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

fn nodes(nodes: u32) -> Config {
    Config { nodes, ..Config::default() }
}

/// The simulation runs until the guard is dropped.
async fn start(api: &Arc<FakeApi>, config: Config) -> Result<DropGuard, Error> {
    let (shutdown, (ready, is_ready)) = (CancellationToken::new(), tokio::sync::oneshot::channel());
    let ready = Box::new(move || ready.send(()).expect("the test waits"));
    let running = tokio::spawn(skiff_simulator::run(api.clone(), config, shutdown.clone(), ready));
    if is_ready.await.is_err() {
        running.await.expect("no panic")?;
    }
    Ok(shutdown.drop_guard())
}

fn put_pod(api: &FakeApi, name: &str, node: &str) {
    let spec = json!({"nodeName": node, "containers": [{"name": "c", "image": "web"}]});
    let metadata = json!({"name": name, "namespace": "default"});
    api.put(&PODS, json!({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}));
}

fn put_real_node(api: &FakeApi, name: &str) {
    api.put(&NODES, json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}}));
}

fn is_ready(object: &Value) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
}

async fn pod_is_ready(api: &FakeApi, name: &str) {
    api.until(name, |api| is_ready(&api.value(&PODS, "default", name))).await;
}

#[tokio::test(start_paused = true)]
async fn a_simulation_runs_and_deletes_only_its_own_pods() {
    let api = FakeApi::new();
    put_pod(&api, "early", "sim-0");
    let _running = start(&api, nodes(2)).await.expect("starts");
    api.fail("patch status", &PODS, 3, Status::unavailable("restarting"));
    for (name, node) in [("real", "worker"), ("beyond", "sim-2"), ("late", "sim-1")] {
        put_pod(&api, name, node);
    }
    pod_is_ready(&api, "early").await;
    pod_is_ready(&api, "late").await;
    sleep(Duration::from_secs(60)).await;
    let writes = ["early", "late", "real", "beyond"].map(|name| api.writes(&PODS, name));
    assert_eq!(writes, [2, 2, 1, 1]);

    for name in ["real", "late"] {
        let target = Target::one(&PODS, "default", name);
        api.delete(&target, &DeleteOptions::default()).await.expect("deletes");
    }
    api.until("the pod is gone", |api| api.value(&PODS, "default", "late").is_null()).await;
    assert_eq!(api.count(&PODS), 3);
}

#[tokio::test(start_paused = true)]
async fn a_second_simulation_takes_over_nodes_and_pod_ips() {
    let api = FakeApi::new();
    let first = start(&api, nodes(2)).await.expect("starts");
    let before = api.value(&NODES, "", "sim-0");
    assert_eq!(before["spec"]["taints"][0]["key"], "skiff.io/simulated");
    put_pod(&api, "a", "sim-0");
    pod_is_ready(&api, "a").await;
    drop(first);
    let own_taint = json!({"key": "mine", "effect": "NoSchedule"});
    api.edit(&Target::one(&NODES, "", "sim-0"), |node| {
        node["spec"]["taints"].as_array_mut().expect("taints").push(own_taint.clone());
    });

    put_pod(&api, "b", "sim-2");
    let config = Config { taint: false, pods_per_node: 7, ..nodes(3) };
    let _second = start(&api, config).await.expect("starts");
    let after = api.value(&NODES, "", "sim-0");
    assert_eq!(after["metadata"]["uid"], before["metadata"]["uid"]);
    assert_eq!(after["spec"]["taints"], json!([own_taint]));
    assert_eq!(after["status"]["allocatable"]["pods"], "7");
    pod_is_ready(&api, "b").await;
    let ips: HashSet<_> = api.all(&PODS).iter().map(|p| p["status"]["podIP"].to_string()).collect();
    assert_eq!(ips.len(), 2, "{ips:?}");
}

#[tokio::test(start_paused = true)]
async fn simulated_heartbeats_are_spread_and_recover() {
    let api = FakeApi::new();
    let _running = start(&api, nodes(10)).await.expect("starts");
    sleep(Duration::from_millis(500)).await;
    for second in 1..=20 {
        sleep(Duration::from_secs(1)).await;
        assert_eq!(api.calls("update", &LEASES), second);
    }

    api.fail("update", &LEASES, 10, Status::unavailable("restarting"));
    api.remove(&LEASES, "kube-node-lease", "sim-1");
    let lease = Target::one(&LEASES, "kube-node-lease", "sim-2");
    api.edit(&lease, |lease| lease["spec"] = json!({}));
    api.edit(&Target::one(&NODES, "", "sim-3").subresource("status"), |node| {
        node["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]);
    });
    api.remove(&NODES, "", "sim-4");
    let writes = api.writes(&LEASES, "sim-4");
    sleep(Duration::from_secs(30)).await;
    for name in ["sim-1", "sim-2"] {
        assert_eq!(api.value(&LEASES, "kube-node-lease", name)["spec"]["holderIdentity"], name);
    }
    assert!(is_ready(&api.value(&NODES, "", "sim-3")));
    assert_eq!((api.count(&NODES), api.writes(&LEASES, "sim-4")), (9, writes));
}

#[tokio::test(start_paused = true)]
async fn a_simulation_leaves_real_nodes_alone() {
    let api = FakeApi::new();
    put_real_node(&api, "sim-2");
    let error = start(&api, nodes(3)).await.expect_err("the name is taken");
    assert!(matches!(&error, Error::NameTaken(name) if name == "sim-2"), "{error}");
    assert_eq!(api.count(&NODES), 1);

    drop(start(&api, nodes(2)).await.expect("starts"));
    let other = Config { name_prefix: "sim-1".to_owned(), ..nodes(1) };
    drop(start(&api, other).await.expect("starts"));
    assert_eq!(skiff_simulator::delete(api.clone(), "sim".to_owned()).await.expect("deletes"), 2);
    let names: Vec<_> = api.all(&NODES).iter().map(|n| n["metadata"]["name"].clone()).collect();
    assert_eq!(names, ["sim-1-0", "sim-2"]);
}

#[tokio::test(start_paused = true)]
async fn a_simulation_retries_overload_but_not_a_rejection() {
    let api = FakeApi::new();
    api.fail("create", &NODES, 3, Status::unavailable("overloaded"));
    drop(start(&api, nodes(1)).await.expect("starts"));
    api.fail("create", &NODES, 1, Status::forbidden(&NODES, "sim-1", "no access"));
    let error = start(&api, nodes(2)).await.expect_err("forbidden").to_string();
    assert!(error.starts_with("cannot register node sim-1: ") && error.ends_with("no access"));
}
