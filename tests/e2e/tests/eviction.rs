//! Node-pressure eviction with real containers. A cgroup limit or a tmpfs contains each hog, so the
//! host never runs short.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use skiff_e2e::TIMEOUT;
use skiff_e2e::cluster::Cluster;
use skiff_e2e::images::WEB_1;

use crate::disk::Mounted;

fn create(cluster: &Cluster, name: &str, script: &str) {
    let container = json!({"name": "c", "image": WEB_1, "command": ["sh", "-c", script]});
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name},
        "spec": {"terminationGracePeriodSeconds": 0, "containers": [container]}});
    cluster.apply(&pod.to_string());
}

fn field(cluster: &Cluster, pod: &str, path: &str) -> String {
    cluster.skiff(&["get", "pod", pod, "-o", &format!("jsonpath={path}")])
}

fn start_bystander(cluster: &Cluster) {
    cluster.import_images();
    create(cluster, "bystander", "sleep 999");
    cluster.wait_field(&["pod", "bystander"], "{.status.phase}", "Running", TIMEOUT);
}

/// Returns the pod's status message.
fn wait_evicted(cluster: &Cluster, pod: &str, resource: &str) -> String {
    cluster.wait_field(
        &["pod", pod],
        "{.status.phase} {.status.reason}",
        "Failed Evicted",
        TIMEOUT,
    );
    let message = field(cluster, pod, "{.status.message}");
    assert!(
        message.starts_with(&format!("The node was low on resource: {resource}. ")),
        "{message}"
    );
    let disruption = r#"{.status.conditions[?(@.type=="DisruptionTarget")].reason}"#;
    assert_eq!(field(cluster, pod, disruption), "TerminationByKubelet");
    message
}

fn wait_event(cluster: &Cluster, reason: &str) {
    skiff_e2e::eventually(reason, TIMEOUT, || {
        let reasons = cluster.skiff(&["get", "events", "-o", "jsonpath={.items[*].reason}"]);
        if reasons.split(' ').any(|found| found == reason) { Ok(()) } else { Err(reasons) }
    });
}

fn assert_bystander_runs(cluster: &Cluster) {
    let path = "{.status.phase} {.status.containerStatuses[0].restartCount}";
    assert_eq!(field(cluster, "bystander", path), "Running 0");
    // The runtime must still have it, and it has not inherited skiff's protection.
    let score = cluster.skiff(&["exec", "bystander", "--", "cat", "/proc/1/oom_score_adj"]);
    assert_eq!(score.trim(), "1000");
}

/// A memory file of the cgroup of all pods, by its names in cgroup v1 and v2.
fn pods_cgroup_file(cluster: &Cluster, [version_1, version_2]: [&str; 2]) -> String {
    let uid = field(cluster, "bystander", "{.metadata.uid}");
    let note = std::fs::read(cluster.path(&format!("data/kubelet/pods/{uid}/pod.json")));
    let note: Value = serde_json::from_slice(&note.expect("the pod's note")).expect("JSON");
    let root = note["cgroup"].as_str().and_then(|path| path.split('/').nth(1)).expect("a cgroup");
    std::fs::read_to_string(format!("/sys/fs/cgroup/memory/{root}/{version_1}"))
        .or_else(|_| std::fs::read_to_string(format!("/sys/fs/cgroup/{root}/{version_2}")))
        .expect("the cgroup of all pods")
}

#[test]
fn a_memory_hog_is_evicted_before_the_kernel_kills_anything() {
    let meminfo = std::fs::read_to_string("/proc/meminfo").expect("reads");
    let total = meminfo.split_whitespace().nth(1).and_then(|kib| kib.parse::<u64>().ok());
    // Pods get 512 MiB, and eviction starts when they use 128 MiB.
    let reserved = format!("memory={}Ki", total.expect("MemTotal") - (512 << 10));
    let flags = ["--system-reserved", &reserved, "--eviction-hard", "memory.available<384Mi"];
    let cluster = Cluster::start_with("memory-hog", &flags);
    start_bystander(&cluster);
    cluster.wait_field(&["node", "node-1"], "{.status.allocatable.memory}", "128Mi", TIMEOUT);
    wait_event(&cluster, "NodeAllocatableEnforced");
    let limit = pods_cgroup_file(&cluster, ["memory.limit_in_bytes", "memory.max"]);
    assert_eq!(limit.trim(), (512 << 20).to_string());

    // Each dd keeps its buffer, because nothing reads the pipe. In all they would take 640 MiB.
    let grow =
        "for i in $(seq 40); do dd if=/dev/zero bs=16M count=1 | sleep 999 & sleep 0.2; done; wait";
    create(&cluster, "hog", grow);
    let message = wait_evicted(&cluster, "hog", "memory");
    assert!(message.contains("Container c was using "), "{message}");
    let limit_hits = pods_cgroup_file(&cluster, ["memory.failcnt", "memory.events"]);
    assert!(limit_hits.lines().any(|line| matches!(line, "0" | "max 0")), "{limit_hits}");
    for reason in ["EvictionThresholdMet", "Evicted", "NodeHasInsufficientMemory"] {
        wait_event(&cluster, reason);
    }
    let taints = "{.spec.taints[*].key}";
    cluster.wait_field(&["node", "node-1"], taints, "node.kubernetes.io/memory-pressure", TIMEOUT);
    assert_bystander_runs(&cluster);
}

/// The thresholds are high, so that the node checks its disk at the shorter interval.
fn on_small_disk(purpose: &str, test: impl FnOnce(&Cluster)) {
    let mut mounted = None;
    let flags = ["--eviction-hard", "nodefs.available<45%,nodefs.inodesFree<50%"];
    let cluster = Cluster::start_in(purpose, &flags, |dir: &Path| {
        let data = dir.join("data");
        std::fs::create_dir(&data).expect("creates");
        let arguments = ["-t", "tmpfs", "-o", "size=400m,nr_inodes=4000", "none"];
        assert!(Command::new("mount").args(arguments).arg(&data).status().expect("runs").success());
        mounted = Some(Mounted(data));
    });
    start_bystander(&cluster);
    test(&cluster);
    wait_event(&cluster, "Evicted");
    wait_event(&cluster, "NodeHasDiskPressure");
    assert_bystander_runs(&cluster);
    drop(cluster);
    drop(mounted);
}

#[test]
fn a_pod_that_fills_the_stores_disk_is_evicted_and_the_eviction_is_recorded() {
    on_small_disk("disk-hog", |cluster| {
        assert!(cluster.path("data/kubelet/disk-reserve").exists());
        create(cluster, "hog", "cat /dev/zero >/fill; sleep 999");
        wait_evicted(cluster, "hog", "ephemeral-storage");
    });
}

#[test]
fn a_pod_that_uses_up_the_inodes_is_evicted() {
    on_small_disk("inode-hog", |cluster| {
        create(
            cluster,
            "hog",
            "mkdir /files; for i in $(seq 2200); do : >/files/$i; done; sleep 999",
        );
        wait_evicted(cluster, "hog", "inodes");
    });
}

#[test]
fn pid_pressure_evicts_the_pod_with_the_most_processes_first() {
    let mut cluster = Cluster::start("pid-hog");
    start_bystander(&cluster);
    create(&cluster, "hog", "for i in $(seq 30); do sleep 999 & done; touch /started; wait");
    skiff_e2e::eventually("the processes to start", TIMEOUT, || {
        let done = cluster.try_skiff(&["exec", "hog", "--", "test", "-e", "/started"]);
        done.status.success().then_some(()).ok_or_else(|| format!("{done:?}"))
    });
    // The host's process count varies with other tests, so the threshold is one that is always met.
    cluster.stop_server();
    cluster.extra = ["--eviction-hard", "pid.available<1G"].map(str::to_owned).to_vec();
    cluster.start_server();
    for pod in ["hog", "bystander"] {
        wait_evicted(&cluster, pod, "pids");
    }
    let log = cluster.log();
    let first = log.lines().find(|line| line.contains("evicting the pod"));
    assert!(first.is_some_and(|line| line.contains("default/hog")), "{log}");
    let taints = "{.spec.taints[*].key}";
    cluster.wait_field(&["node", "node-1"], taints, "node.kubernetes.io/pid-pressure", TIMEOUT);
    let status = cluster.skiff(&["status"]);
    assert!(
        status.contains("Node node-1 has PIDPressure.") && !status.contains("Disk"),
        "{status}"
    );
}
