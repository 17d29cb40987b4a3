//! What the controllers do when many nodes or pods change together.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use skiff_client::Target;
use skiff_client::testing::FakeApi;
use skiff_controllers::{Config, run};
use skiff_proto::resource::{NODES, PODS, REPLICA_SETS};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::support::{node, object};

/// The controllers without a kubelet. They run until the guard is dropped.
async fn start(api: &Arc<FakeApi>, config: Config) -> DropGuard {
    let (stop, (ready, is_ready)) = (CancellationToken::new(), tokio::sync::oneshot::channel());
    let ready = Box::new(move || ready.send(()).expect("the test waits"));
    tokio::spawn(run(api.clone(), config, stop.clone(), ready));
    is_ready.await.expect("becomes ready");
    stop.drop_guard()
}

#[tokio::test(start_paused = true)]
async fn a_replica_set_reports_many_ready_pods_in_few_writes() {
    const REPLICAS: usize = 100;
    let api = FakeApi::late(Duration::from_millis(3));
    let _running = start(&api, Config::default()).await;
    let labels = json!({"app": "web"});
    let spec = json!({"replicas": REPLICAS, "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "c"}]}}});
    api.put(&REPLICA_SETS, object("ReplicaSet", "default", "web", spec));
    let has_all = |api: &FakeApi, field: &str| {
        api.value(&REPLICA_SETS, "default", "web")["status"][field] == REPLICAS
    };
    api.until("all pods exist", |api| has_all(api, "replicas")).await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    let before = api.writes(&REPLICA_SETS, "web");
    for pod in api.all(&PODS) {
        let name = pod["metadata"]["name"].as_str().expect("a name");
        api.edit(&Target::one(&PODS, "default", name).subresource("status"), |pod| {
            pod["status"]["conditions"] = json!([{"type": "Ready", "status": "True"}]);
        });
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    api.until("all are ready", |api| has_all(api, "readyReplicas")).await;
    assert_eq!(api.writes(&REPLICA_SETS, "web") - before, 2, "the first pod, then all others");
}

#[tokio::test(start_paused = true)]
async fn nodes_that_join_together_get_distinct_pod_cidrs_and_reuse_freed_ones() {
    let api = FakeApi::late(Duration::from_millis(3));
    let cluster_cidr = Some("10.42.0.0/20".parse().expect("a range"));
    let _running = start(&api, Config { cluster_cidr, ..Config::default() }).await;
    let cidrs = |api: &FakeApi| -> HashSet<String> {
        let nodes = api.all(&NODES);
        nodes.iter().filter_map(|node| Some(node["spec"]["podCIDR"].as_str()?.into())).collect()
    };
    (0..16).for_each(|n| node(&api, &format!("n{n}")));
    api.until("all have one", |api| cidrs(api).len() == 16).await;

    node(&api, "late");
    tokio::time::sleep(Duration::from_secs(1)).await;
    let cidr = |api: &FakeApi, name: &str| api.value(&NODES, "", name)["spec"]["podCIDR"].clone();
    assert!(cidr(&api, "late").is_null());
    let freed = cidr(&api, "n7");
    api.remove(&NODES, "", "n7");
    api.until("the waiting node has the freed one", |api| cidr(api, "late") == freed).await;
}
