//! Node-pressure eviction. The disk is a small tmpfs, and a restart of the kubelet triggers a check.

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use nix::mount::{MsFlags, mount};
use serde_json::{Value, json};
use skiff_proto::resource::NODES;
use skiff_registry::stored::StoredImage;

use crate::fakes::{Node, condition, container, eventually, one};

async fn node_with_small_disk() -> Node {
    let mut node = Node::start().await;
    node.stop_kubelet().await;
    let options = Some("size=16m,nr_inodes=1000");
    mount(Some("tmpfs"), &node.config.root_dir, Some("tmpfs"), MsFlags::empty(), options)
        .expect("mounts: needs root");
    node.start_kubelet().await;
    node
}

fn with_scratch_volume(name: &str, priority: i64) -> Value {
    let mounts = json!([{"name": "scratch", "mountPath": "/scratch"}]);
    json!({"priority": priority, "volumes": [{"name": "scratch", "emptyDir": {}}],
        "containers": [{"name": name, "image": "app:1", "args": ["run"], "volumeMounts": mounts}]})
}

/// Runs a pod whose container has its name, and returns the directory of its emptyDir.
async fn run(node: &Node, name: &str, priority: i64) -> PathBuf {
    node.bind(name, with_scratch_volume(name, priority));
    node.until_ready(name).await;
    node.runtime.configs(name)[0].mounts[0].host_path.clone()
}

async fn restart_with(node: &mut Node, hard: &str) {
    node.stop_kubelet().await;
    node.config.eviction.hard = hard.parse().expect("valid thresholds");
    node.start_kubelet().await;
}

async fn until_evicted(node: &Node, name: &str, message: &str) -> Value {
    node.until(name, "evicted", |pod| pod.is_some_and(|p| p["status"]["phase"] == "Failed")).await;
    let pod = node.pod(name).expect("the pod");
    let status = &pod["status"];
    assert_eq!(status["reason"], "Evicted", "{status:#}");
    assert!(status["message"].as_str().is_some_and(|text| text.starts_with(message)), "{status:#}");
    pod
}

#[tokio::test]
async fn disk_pressure_removes_dead_containers_and_then_evicts_the_largest_user() {
    let mut node = node_with_small_disk().await;
    let mut job = one(json!(["exit", "0"]));
    job["restartPolicy"] = "Never".into();
    node.bind("job", job);
    node.until("job", "done", |pod| pod.is_some_and(|p| p["status"]["phase"] == "Succeeded")).await;
    let (quiet, writer) = (run(&node, "quiet", 0).await, run(&node, "writer", 0).await);
    std::fs::write(quiet.join("file"), vec![1; 1 << 20]).expect("writes");
    std::fs::write(writer.join("file"), vec![1; 10 << 20]).expect("writes");

    restart_with(&mut node, "nodefs.available<50%").await;
    let message = "The node was low on resource: ephemeral-storage. Threshold quantity: 8Mi, ";
    let evicted = until_evicted(&node, "writer", message).await;
    assert_eq!(condition(&evicted, "DisruptionTarget"), "True");
    node.until_event("EvictionThresholdMet Attempting to reclaim ephemeral-storage").await;
    node.until_event(&format!("Evicted {message}")).await;
    node.until_event("NodeHasDiskPressure").await;
    eventually(|| !writer.exists()).await;

    // The condition lasts for the transition period.
    node.bind("late", one(json!(["run"])));
    until_evicted(&node, "late", "Pod was rejected: The node had condition: [DiskPressure]. ")
        .await;
    assert_eq!(node.runtime.running(), ["quiet#0"]);
    let (_, containers) =
        skiff_kubelet::ports::Runtime::state(&*node.runtime).await.expect("the state");
    assert!(containers.iter().all(|container| container.pod.name != "job"));
    let job = node.pod("job").expect("the pod");
    assert_eq!(job["status"]["phase"], "Succeeded");
    assert_eq!(container(&job, 0)["state"]["terminated"]["reason"], "Completed");
}

#[tokio::test]
async fn disk_pressure_removes_unused_images_instead_of_evicting() {
    let mut node = node_with_small_disk().await;
    run(&node, "quiet", 0).await;
    node.config.image_gc.min_age = Duration::from_secs(3600);
    let store = |name: &str, size_bytes: usize, change: fn(&mut StoredImage)| {
        let mut image = StoredImage {
            id: format!("sha256:{name}"),
            names: vec![name.to_owned()],
            pinned: false,
            in_use: false,
            updated_at: SystemTime::UNIX_EPOCH,
        };
        change(&mut image);
        let file = node.config.root_dir.join(format!("image-{name}"));
        std::fs::write(&file, vec![1_u8; size_bytes]).expect("writes");
        node.runtime.stored.lock().expect("lock").push((image, file.clone()));
        file
    };
    let kept = [
        store("pinned", 1, |image| image.pinned = true),
        store("in-use", 1, |image| image.in_use = true),
        store("young", 1, |image| image.updated_at = SystemTime::now()),
    ];
    // The first one alone ends the pressure.
    let unused = [store("large", 10 << 20, |_| {}), store("small", 1, |_| {})];

    restart_with(&mut node, "nodefs.available<50%").await;
    let are_removed = || unused.iter().all(|file| !file.exists());
    eventually(are_removed).await;
    assert!(are_removed());
    // A critical pod is admitted while the condition lasts.
    run(&node, "next", 2_000_001_000).await;
    assert_eq!(node.runtime.running(), ["quiet#0", "next#0"]);
    assert!(kept.iter().all(|file| file.exists()));
}

#[tokio::test]
async fn eviction_and_collection_remove_an_image_when_it_reaches_the_minimum_age() {
    let check = async |hard: &str, high_threshold_percent| {
        let mut node = node_with_small_disk().await;
        let policy = &mut node.config.image_gc;
        (policy.high_threshold_percent, policy.low_threshold_percent) = (high_threshold_percent, 0);
        policy.min_age = Duration::from_secs(2);
        let file = node.config.root_dir.join("image");
        std::fs::write(&file, vec![1; 10 << 20]).expect("writes");
        let (id, updated_at) = ("sha256:young".to_owned(), SystemTime::now());
        let image = StoredImage { id, names: vec![], pinned: false, in_use: false, updated_at };
        node.runtime.stored.lock().expect("lock").push((image, file.clone()));
        restart_with(&mut node, hard).await;
        eventually(|| !file.exists()).await;
        assert!(!file.exists(), "{hard}");
    };
    tokio::join!(Box::pin(check("nodefs.available<50%", 100)), Box::pin(check("", 1)));
}

#[tokio::test]
async fn no_pod_is_evicted_if_the_pressure_ends_while_pods_are_measured() {
    let mut node = node_with_small_disk().await;
    let file = run(&node, "writer", 0).await.join("file");
    std::fs::write(&file, vec![1; 10 << 20]).expect("writes");
    *node.runtime.freed_while_measuring.lock().expect("lock") = Some(file.clone());
    node.config.eviction.transition_period = Duration::ZERO;
    restart_with(&mut node, "nodefs.available<50%").await;
    eventually(|| !file.exists()).await;
    // The condition is updated only after an eviction has finished or was called off.
    eventually(|| condition(&node.api.value(&NODES, "", "node-1"), "DiskPressure") == "False")
        .await;
    assert_eq!(node.runtime.running(), ["writer#0"]);
}

#[tokio::test]
async fn an_eviction_ends_a_post_start_hook() {
    let mut node = node_with_small_disk().await;
    // The disk is checked more often when it is this close to the threshold.
    restart_with(&mut node, "nodefs.available<60%").await;
    let mut spec = with_scratch_volume("hooked", 0);
    spec["containers"][0]["lifecycle"] = json!({"postStart": {"sleep": {"seconds": 3600}}});
    node.bind("hooked", spec);
    node.until_event("Started Container started").await;
    let volume = &node.runtime.configs("hooked")[0].mounts[0].host_path;
    std::fs::write(volume.join("file"), vec![1; 10 << 20]).expect("writes");
    until_evicted(&node, "hooked", "The node was low on resource: ephemeral-storage. ").await;
}

#[tokio::test]
async fn inode_pressure_evicts_the_pod_with_the_most_files_and_then_ends() {
    let mut node = node_with_small_disk().await;
    let (large, many) = (run(&node, "large", 0).await, run(&node, "many", 0).await);
    std::fs::write(large.join("file"), vec![1; 4 << 20]).expect("writes");
    for number in 0..600 {
        std::fs::write(many.join(number.to_string()), "").expect("writes");
    }
    node.config.eviction.transition_period = Duration::ZERO;
    restart_with(&mut node, "nodefs.inodesFree<50%").await;
    until_evicted(&node, "many", "The node was low on resource: inodes. ").await;
    node.until_event("NodeHasNoDiskPressure").await;
    run(&node, "next", 0).await;
    assert_eq!(node.runtime.running(), ["large#0", "next#0"]);
}

#[tokio::test]
async fn a_soft_pid_threshold_evicts_by_priority_and_spares_critical_pods() {
    let mut node = Node::start().await;
    for (name, priority) in [("high", 100), ("critical", 2_000_000_000), ("low", -1)] {
        run(&node, name, priority).await;
    }
    // No host has that many.
    node.config.eviction.soft = "pid.available<1G".parse().expect("valid");
    node.config.eviction.soft_grace_periods = "pid.available=500ms".parse().expect("valid");
    restart_with(&mut node, "").await;
    for name in ["low", "high"] {
        until_evicted(&node, name, "The node was low on resource: pids. ").await;
    }
    let calls = node.runtime.calls();
    let stopped = |name: &str| calls.iter().position(|call| *call == format!("stop {name}"));
    assert!(stopped("low").expect("stopped") < stopped("high").expect("stopped"), "{calls:?}");
    assert_eq!(condition(&node.api.value(&NODES, "", "node-1"), "PIDPressure"), "True");
    run(&node, "rescue", 2_000_001_000).await;
    assert_eq!(node.runtime.running(), ["critical#0", "rescue#0"]);
}

#[tokio::test]
async fn running_pods_stay_when_allocatable_shrinks_below_their_requests() {
    let mut node = Node::start().await;
    let capacity = node.api.value(&NODES, "", "node-1")["status"]["capacity"]["cpu"].clone();
    let requesting = |cpu: Value| {
        let mut spec = one(json!(["run"]));
        spec["containers"][0]["resources"] = json!({"requests": {"cpu": cpu}});
        spec
    };
    node.bind("whole", requesting(capacity.clone()));
    node.until_ready("whole").await;
    node.config.eviction.kube_reserved = "cpu=250m".parse().expect("valid");
    restart_with(&mut node, "").await;
    node.until_event("NodeAllocatableEnforced").await;
    let cores: i64 = capacity.as_str().and_then(|cores| cores.parse().ok()).expect("whole cores");
    let allocatable = &node.api.value(&NODES, "", "node-1")["status"]["allocatable"];
    assert_eq!(allocatable["cpu"], format!("{}m", cores * 1000 - 250));

    node.bind("again", requesting(capacity));
    node.until("again", "rejected", |pod| pod.is_some_and(|p| p["status"]["reason"] == "OutOfcpu"))
        .await;
    assert_eq!(node.runtime.running(), ["c#0"]);
}
