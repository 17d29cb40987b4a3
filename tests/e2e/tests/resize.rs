//! Pods that get more or less while they run, by hand and by a VerticalPodAutoscaler, with the kernel's
//! own word for it.

use std::path::Path;
use std::time::Duration;

use serde_json::Value;
use skiff_e2e::cluster::Cluster;
use skiff_e2e::eventually;

const SOON: Duration = Duration::from_secs(120);
/// The autoscaler looks once a minute.
const MINUTES: Duration = Duration::from_secs(200);

fn pod(cluster: &Cluster, name: &str) -> Value {
    serde_json::from_str(&cluster.skiff(&["get", "pod", name, "-o", "json"])).expect("a pod")
}

fn resize(cluster: &Cluster, name: &str, resources: &str) {
    let patch = format!(r#"{{"spec":{{"containers":[{{"name":"c","resources":{resources}}}]}}}}"#);
    cluster.skiff(&["patch", "pod", name, "--subresource", "resize", "-p", &patch]);
}

/// Of the only container of a pod, as the kernel has it: version 1's file, or version 2's.
fn limit(uid: &str, files: [&str; 2]) -> String {
    fn find(below: &Path, group: &str, files: [&str; 2]) -> Option<String> {
        for entry in std::fs::read_dir(below).ok()?.flatten() {
            let path = entry.path();
            if !path.is_dir() || path.is_symlink() {
                continue;
            }
            if entry.file_name().to_string_lossy() != group {
                // Groups of pods lie below the cluster's and that of their class.
                if path.components().count() < 9
                    && let Some(found) = find(&path, group, files)
                {
                    return Some(found);
                }
                continue;
            }
            let inside = std::fs::read_dir(&path).ok()?.flatten().filter(|one| one.path().is_dir());
            for container in inside {
                let read = files
                    .iter()
                    .find_map(|file| std::fs::read_to_string(container.path().join(file)).ok());
                if let Some(text) = read {
                    return Some(text.split_whitespace().next().unwrap_or_default().to_owned());
                }
            }
        }
        None
    }
    find(Path::new("/sys/fs/cgroup"), &format!("pod{uid}"), files).expect("the container's group")
}

const PODS: &str = r#"
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: c
    image: skiff.local/demo-web:1
    resizePolicy: [{resourceName: memory, restartPolicy: RestartContainer}]
    resources: {requests: {cpu: 100m, memory: 32Mi}, limits: {cpu: 200m, memory: 64Mi}}
---
apiVersion: v1
kind: Pod
metadata: {name: neighbour}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {name: c, image: "skiff.local/demo-web:1", resources: {requests: {cpu: MOST}}}
"#;

#[test]
fn a_running_container_gets_what_the_node_has() {
    let cluster = Cluster::with_images("resize");
    let cores =
        cluster.skiff(&["get", "node", "node-1", "-o", "jsonpath={.status.allocatable.cpu}"]);
    let cores: u32 = cores.parse().expect("whole cores");
    // All but half a core.
    cluster.apply(&PODS.replace("MOST", &format!("{}m", cores * 1000 - 500)));
    for name in ["web", "neighbour"] {
        cluster.skiff(&["wait", "--for=condition=Ready", "--timeout=120s", &format!("pod/{name}")]);
    }
    let before = pod(&cluster, "web");
    let uid = before["metadata"]["uid"].as_str().expect("a uid");
    let quota = || limit(uid, ["cpu.cfs_quota_us", "cpu.max"]);
    assert_eq!(quota(), "20000");

    resize(&cluster, "web", r#"{"requests":{"cpu":"150m"},"limits":{"cpu":"300m"}}"#);
    let actual = "{.status.containerStatuses[0].resources.limits.cpu}";
    cluster.wait_field(&["pod", "web"], actual, "300m", SOON);
    assert_eq!(quota(), "30000");
    let after = pod(&cluster, "web");
    let status = &after["status"]["containerStatuses"][0];
    assert_eq!(status["restartCount"], 0, "it went on running");
    assert_eq!(status["containerID"], before["status"]["containerStatuses"][0]["containerID"]);
    assert_eq!(status["allocatedResources"]["cpu"], "150m");
    let id = status["containerID"].as_str().expect("an ID").trim_start_matches("containerd://");
    let socket = format!("--address={}", cluster.path("run/cri.sock").display());
    let info =
        cluster.host.run("ctr", &[&socket, "--connect-timeout=2m", "containers", "info", id]);
    assert!(String::from_utf8_lossy(&info.stdout).contains(r#""quota": 30000"#), "{info:?}");

    // The pod wants its container to begin anew for this.
    resize(&cluster, "web", r#"{"limits":{"memory":"96Mi"}}"#);
    cluster.wait_field(&["pod", "web"], "{.status.containerStatuses[0].restartCount}", "1", SOON);
    let bytes = || limit(uid, ["memory.limit_in_bytes", "memory.max"]);
    eventually("the new limit", SOON, || match bytes().as_str() {
        "100663296" => Ok(()),
        other => Err(other.to_owned()),
    });

    it_waits_for_room(&cluster, cores);
    let refused = cluster.fails(&[
        "patch",
        "pod",
        "web",
        "--subresource",
        "resize",
        "-p",
        r#"{"spec":{"containers":[{"name":"c","resources":{"limits":{"cpu":null}}}]}}"#,
    ]);
    assert!(refused.contains("resource limits cannot be removed"), "{refused}");
}

/// The node has half a core left, until the neighbour goes.
fn it_waits_for_room(cluster: &Cluster, cores: u32) {
    let pending = r#"{.status.conditions[?(@.type=="PodResizePending")].reason}"#;
    let much = format!("{}", cores * 10);
    resize(
        cluster,
        "web",
        &format!(r#"{{"requests":{{"cpu":"{much}"}},"limits":{{"cpu":"{much}"}}}}"#),
    );
    cluster.wait_field(&["pod", "web"], pending, "Infeasible", SOON);
    resize(cluster, "web", r#"{"requests":{"cpu":"900m"},"limits":{"cpu":"1"}}"#);
    cluster.wait_field(&["pod", "web"], pending, "Deferred", SOON);
    let allocated = "{.status.containerStatuses[0].allocatedResources.cpu}";
    cluster.wait_field(&["pod", "web"], allocated, "150m", SOON);
    cluster.skiff(&["delete", "pod", "neighbour"]);
    cluster.wait_field(&["pod", "web"], allocated, "900m", SOON);
    cluster.wait_field(&["pod", "web"], pending, "", SOON);
    let reasons = ["ResizeStarted", "ResizeCompleted", "ResizeDeferred", "ResizeInfeasible"];
    eventually("each step has its Event", SOON, || {
        let events = cluster.skiff(&["get", "events"]);
        match reasons.iter().find(|reason| !events.contains(**reason)) {
            None => Ok(()),
            Some(reason) => Err(format!("no {reason} in {events}")),
        }
    });
}

const AUTOSCALED: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 0
      containers:
      - {name: c, image: "skiff.local/demo-web:1", resources: {requests: {cpu: 5m, memory: 8Mi}}}
---
apiVersion: autoscaling.k8s.io/v1
kind: VerticalPodAutoscaler
metadata: {name: web}
spec:
  targetRef: {apiVersion: apps/v1, kind: Deployment, name: web}
  updatePolicy: {updateMode: "Off"}
  resourcePolicy: {containerPolicies: [{containerName: "*", maxAllowed: {cpu: "1"}}]}
"#;

#[test]
fn a_pod_that_asks_for_too_little_gets_what_is_recommended() {
    let cluster = Cluster::with_images("vertical");
    cluster.apply(AUTOSCALED);
    let provided = r#"{.status.conditions[?(@.type=="RecommendationProvided")].status}"#;
    cluster.wait_field(&["vpa", "web"], provided, "True", MINUTES);
    let told = cluster.skiff(&["get", "vpa", "web", "--no-headers"]);
    let columns: Vec<&str> = told.split_whitespace().take(5).collect();
    // A pod that does nothing still gets the least that is recommended.
    assert_eq!(columns, ["web", "Off", "25m", "262144k", "True"], "{told}");
    let names = ["get", "pods", "-l", "app=web", "-o", "jsonpath={.items[*].metadata.name}"];
    let name = cluster.skiff(&names);
    let asked = "{.spec.containers[0].resources.requests.cpu}";
    cluster.wait_field(&["pod", &name], asked, "5m", SOON);

    let mode = r#"{"spec":{"updatePolicy":{"updateMode":"InPlaceOrRecreate"}}}"#;
    cluster.skiff(&["patch", "vpa", "web", "--type", "merge", "-p", mode]);
    let runs_with = "{.status.containerStatuses[0].resources.requests.cpu}";
    cluster.wait_field(&["pod", &name], runs_with, "25m", SOON);
    assert_eq!(pod(&cluster, &name)["status"]["containerStatuses"][0]["restartCount"], 0);

    // The next pod has it from the start.
    cluster.skiff(&["delete", "pod", &name]);
    eventually("another pod", SOON, || {
        let next = cluster.skiff(&names);
        if next.is_empty() || next.contains(&name) { Err(next) } else { Ok(()) }
    });
    let next = pod(&cluster, &cluster.skiff(&names));
    assert_eq!(next["spec"]["containers"][0]["resources"]["requests"]["cpu"], "25m");
    assert_eq!(
        next["metadata"]["annotations"]["vpaUpdates"],
        "Pod resources updated by web: container 0: cpu request, memory request"
    );
    only_the_topmost_controller_is_a_target(&cluster, &next);
    an_infeasible_resize_evicts_and_a_limit_range_caps(&cluster);
}

fn only_the_topmost_controller_is_a_target(cluster: &Cluster, pod: &Value) {
    let name = &pod["metadata"]["ownerReferences"][0]["name"];
    cluster.apply(&format!(
        "{{apiVersion: autoscaling.k8s.io/v1, kind: VerticalPodAutoscaler, metadata: {{name: set}}, \
         spec: {{targetRef: {{apiVersion: apps/v1, kind: ReplicaSet, name: {name}}}}}}}"
    ));
    let unsupported = r#"{.status.conditions[?(@.type=="ConfigUnsupported")].status}"#;
    cluster.wait_field(&["vpa", "set"], unsupported, "True", SOON);
}

/// The test acts as another recommender. Each change of the spec starts a sync.
fn an_infeasible_resize_evicts_and_a_limit_range_caps(cluster: &Cluster) {
    let patch = |args: &[&str]| {
        cluster.skiff(&[&["patch", "vpa", "web", "--type", "merge"], args].concat())
    };
    let name = cluster.skiff(&["get", "pods", "-o", "jsonpath={.items[0].metadata.name}"]);
    patch(&["-p", r#"{"spec":{"recommenders":[{"name":"test"}]}}"#]);
    let huge = r#"{"status":{"recommendation":{"containerRecommendations":[
        {"containerName":"c","target":{"memory":"1Pi"},"lowerBound":{"memory":"1Pi"}}]}}}"#;
    patch(&["--subresource", "status", "-p", huge]);
    patch(&["-p", r#"{"spec":{"updatePolicy":{"minReplicas":2}}}"#]);
    let pending = r#"{.status.conditions[?(@.type=="PodResizePending")].reason}"#;
    cluster.wait_field(&["pod", &name], pending, "Infeasible", SOON);
    patch(&["-p", r#"{"spec":{"updatePolicy":{"minReplicas":1}}}"#]);
    cluster.wait_field(&["pods"], "{.items[*].status.phase}", "Pending", SOON);

    cluster.apply(
        "{apiVersion: v1, kind: LimitRange, metadata: {name: small}, \
         spec: {limits: [{type: Container, max: {memory: 512Mi}}]}}",
    );
    cluster.skiff(&["delete", "pods", "--all"]);
    // The template requests 8Mi, and the default limit is the maximum.
    let memory = "{.items[*].spec.containers[0].resources.limits.memory}";
    cluster.wait_field(&["pods"], memory, "512Mi", SOON);
}
