//! A finished pod holds only its logs and its exit record.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};
use skiff_client::Target;
use skiff_proto::Status;
use skiff_proto::resource::PODS;

use crate::fakes::{Node, container, eventually, one};

fn job(args: Value) -> Value {
    let mut spec = one(args);
    spec["restartPolicy"] = "Never".into();
    spec
}

fn count(node: &Node, dir: &str) -> usize {
    fs::read_dir(node.config.root_dir.join(dir)).map_or(0, Iterator::count)
}

async fn until_released(node: &Node, pods: usize) {
    eventually(|| count(node, "exit-records") == pods && count(node, "pods") == 0).await;
    eventually(|| node.runtime.is_empty() && node.network.is_empty()).await;
}

async fn until_phase(node: &Node, name: &str, phase: &str) {
    node.until(name, phase, |pod| pod.is_some_and(|p| p["status"]["phase"] == phase)).await;
}

/// Starts a pod, and returns its log.
async fn start_job(node: &Node, name: &str) -> PathBuf {
    node.bind(name, job(json!(["run"])));
    node.until_ready(name).await;
    let log = node.runtime.configs("c").pop().expect("a container").log_path;
    fs::write(&log, "result").expect("writes");
    log
}

/// Each worker, status writer, watch and probe is a task.
#[tokio::test]
async fn finished_pods_have_no_tasks() {
    let node = Node::start().await;
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let run = async |name: &str| {
        let mut spec = job(json!(["exit", "0"]));
        spec["containers"][0]["envFrom"] =
            json!([{"configMapRef": {"name": name, "optional": true}}]);
        node.bind(name, spec);
        until_phase(&node, name, "Succeeded").await;
    };
    // The first pod starts the tasks that all pods share.
    run("first").await;
    let before = tasks();
    for number in 0..20 {
        run(&format!("job-{number}")).await;
    }
    let mut rejected = job(json!(["run"]));
    rejected["containers"][0]["resources"] = json!({"requests": {"cpu": "1T"}});
    node.bind("rejected", rejected);
    let mut expired = job(json!(["run"]));
    expired["activeDeadlineSeconds"] = 1.into();
    node.bind("expired", expired);
    until_phase(&node, "rejected", "Failed").await;
    until_phase(&node, "expired", "Failed").await;
    eventually(|| tasks() <= before).await;
    until_released(&node, 23).await;
}

#[tokio::test]
async fn logs_stay_until_the_pod_is_deleted_even_if_the_kubelet_is_stopped_then() {
    let mut node = Node::start().await;
    let offline = start_job(&node, "offline").await;
    node.runtime.crash("c", 0);
    until_phase(&node, "offline", "Succeeded").await;
    let online = start_job(&node, "online").await;
    node.runtime.crash("c", 0);
    until_phase(&node, "online", "Succeeded").await;
    until_released(&node, 2).await;

    node.stop_kubelet().await;
    node.api.remove(&PODS, "default", "offline");
    node.start_kubelet().await;
    eventually(|| !offline.exists()).await;
    assert!(online.exists());
    node.delete("online", 30).await;
    node.until_gone("online").await;
    eventually(|| !online.exists()).await;
    until_released(&node, 0).await;
}

#[tokio::test]
async fn a_pod_whose_status_was_not_stored_does_not_run_again() {
    let mut node = Node::start().await;
    start_job(&node, "job").await;
    let mut stored = node.pod("job").expect("the pod")["status"].clone();
    node.runtime.crash("c", 3);
    until_phase(&node, "job", "Failed").await;
    until_released(&node, 1).await;

    node.stop_kubelet().await;
    stored["phase"] = "Pending".into();
    stored["containerStatuses"] = json!([]);
    node.api.edit(&Target::one(&PODS, "default", "job"), |pod| pod["status"] = stored);
    node.start_kubelet().await;
    until_phase(&node, "job", "Failed").await;
    let pod = node.pod("job").expect("the pod");
    assert_eq!(container(&pod, 0)["state"]["terminated"]["exitCode"], 3);
    assert_eq!(node.runtime.configs("c").len(), 1);
}

#[tokio::test]
async fn a_pod_is_released_without_an_api_server() {
    let node = Node::start().await;
    start_job(&node, "job").await;
    node.api.fail("patch status", &PODS, usize::MAX, Status::unavailable("away"));
    node.runtime.crash("c", 0);
    until_released(&node, 1).await;
}

#[tokio::test]
async fn a_restart_releases_pods_of_an_earlier_release_and_completes_an_interrupted_release() {
    for has_record in [false, true] {
        let mut node = Node::start().await;
        let log = start_job(&node, "job").await;
        node.runtime.keeps_sandboxes(true);
        node.runtime.crash("c", 3);
        until_phase(&node, "job", "Failed").await;
        let pod = node.pod("job").expect("the pod");
        let uid = pod["metadata"]["uid"].as_str().expect("a uid");
        let record = node.config.root_dir.join("exit-records").join(uid);
        eventually(|| record.exists()).await;

        node.stop_kubelet().await;
        if !has_record {
            fs::remove_file(&record).expect("removes");
        }
        node.runtime.keeps_sandboxes(false);
        node.start_kubelet().await;
        until_released(&node, 1).await;
        assert!(log.exists() && count(&node, "deleted-logs") == 0);
        assert_eq!(container(&node.pod("job").expect("the pod"), 0), container(&pod, 0));
    }
}
