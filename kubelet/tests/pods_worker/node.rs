//! Pods and their node: what fits on it, what it does not do, and its end.

use serde_json::json;
use skiff_kubelet::config::shutdown::Grace;
use skiff_proto::resource::{LEASES, NODES, PODS};

use crate::fakes::{Node, condition, container, one};

#[tokio::test]
async fn a_pod_that_does_not_fit_fails_with_upstreams_reason() {
    let mut node = Node::start().await;
    let with_port = |args: serde_json::Value| {
        json!({"containers": [{"name": "c", "image": "app:1", "args": args,
            "ports": [{"containerPort": 80, "hostPort": 18080}]}], "terminationGracePeriodSeconds": 1})
    };
    node.bind("first", with_port(json!(["run"])));
    node.until_ready("first").await;
    let refused = |pod: Option<&serde_json::Value>, reason: &str| {
        pod.is_some_and(|p| p["status"]["phase"] == "Failed" && p["status"]["reason"] == reason)
    };
    node.bind("second", with_port(json!(["run"])));
    node.until("second", "refused", |pod| refused(pod, "NodePorts")).await;
    node.bind(
        "huge",
        json!({"containers": [{"name": "c", "image": "app:1",
        "resources": {"requests": {"cpu": "100k"}}}]}),
    );
    node.until("huge", "refused", |pod| refused(pod, "OutOfcpu")).await;
    let huge = node.pod("huge").expect("the pod");
    let message = huge["status"]["message"].as_str().expect("a message");
    assert!(
        message.starts_with(
            "Pod was rejected: Node didn't have enough resource: cpu, requested: 100000000"
        ),
        "{message}"
    );
    assert!(huge["status"]["containerStatuses"].as_array().is_none_or(Vec::is_empty), "{huge:#}");
    node.bind(
        "elsewhere",
        json!({"nodeSelector": {"no": "such"}, "containers": [{"name": "c", "image": "app:1"}]}),
    );
    node.until("elsewhere", "refused", |pod| refused(pod, "NodeAffinity")).await;
    node.until_event("OutOfcpu Node didn't have enough resource: cpu").await;
    // Those that run are not asked again by the next kubelet, and keep their ports.
    node.stop_kubelet().await;
    node.start_kubelet().await;
    node.bind("third", with_port(json!(["run"])));
    node.until("third", "refused", |pod| refused(pod, "NodePorts")).await;
    let first = node.pod("first").expect("the pod");
    assert_eq!(first["status"]["phase"], "Running");
    node.delete("first", 1).await;
    node.until_gone("first").await;
    node.bind("fourth", with_port(json!(["run"])));
    node.until_ready("fourth").await;
}

#[tokio::test]
async fn a_pod_that_has_ended_leaves_its_place_before_it_says_so() {
    let node = Node::start().await;
    let mut spec = one(json!(["run"]));
    spec["containers"][0]["ports"] = json!([{"containerPort": 80, "hostPort": 18081}]);
    node.bind("old", spec.clone());
    node.until_ready("old").await;
    // What is left to clean up takes as long as it likes.
    node.runtime.keeps_sandboxes(true);
    node.delete("old", 1).await;
    node.until("old", "ended", |pod| {
        pod.is_some_and(|p| matches!(p["status"]["phase"].as_str(), Some("Succeeded" | "Failed")))
    })
    .await;
    node.bind("new", spec);
    node.until_ready("new").await;
    node.runtime.keeps_sandboxes(false);
    node.until_gone("old").await;
}

#[tokio::test]
async fn a_deleted_node_and_its_lease_come_back_at_once() {
    // Only the watches can restore them in time: the periodic Node check runs every 30 s.
    let timeout = std::time::Duration::from_secs(25);
    let mut node = Node::start().await;
    node.stop_kubelet().await;
    node.api.remove(&LEASES, "kube-node-lease", "node-1");
    node.config.lease_renew_interval = std::time::Duration::from_secs(3600);
    node.config.lease_duration = 2 * node.config.lease_renew_interval;
    let watches = |node: &Node| [&LEASES, &NODES].map(|resource| node.api.calls("watch", resource));
    let before = watches(&node);
    node.start_kubelet().await;
    // A watch cannot report a deletion that happened before it started.
    let watching = async {
        while watches(&node).iter().zip(&before).any(|(now, before)| now == before) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(timeout, watching).await.expect("both watches start");
    let uid = |value: serde_json::Value| value["metadata"]["uid"].as_str().map(str::to_owned);
    for (resource, namespace) in [(&LEASES, "kube-node-lease"), (&NODES, "")] {
        let there = || uid(node.api.value(resource, namespace, "node-1"));
        let back = async |than: Option<String>| {
            let back = node.api.until("back", |_| there().is_some() && there() != than);
            tokio::time::timeout(timeout, back).await.expect("at once");
        };
        back(None).await;
        let before = there();
        node.api.remove(resource, namespace, "node-1");
        back(before).await;
    }
    let ready = || condition(&node.api.value(&NODES, "", "node-1"), "Ready") == "True";
    let told = node.api.until("ready", |_| ready());
    tokio::time::timeout(timeout, told).await.expect("ready, too");
}

#[tokio::test]
async fn what_this_node_does_not_do_is_told() {
    let node = Node::start().await;
    let with = |field: &str, value: serde_json::Value| {
        let mut spec = one(json!(["run"]));
        spec[field] = value;
        spec
    };
    node.bind("windows", with("os", json!({"name": "windows"})));
    node.until("windows", "refused", |pod| {
        pod.is_some_and(|p| {
            p["status"]["phase"] == "Failed"
                && p["status"]["reason"] == "PodOSNotSupported"
                && p["status"]["message"]
                    == "Pod was rejected: Failed to admit pod as the OS field doesn't match node OS"
        })
    })
    .await;
    node.until_event("PodOSNotSupported Failed to admit pod as the OS field").await;
    node.bind("nope", with("runtimeClassName", json!("nope")));
    node.until_event(
        "FailedCreatePodSandBox Failed to create pod sandbox: runtimeclass.node.k8s.io \"nope\" not found",
    )
    .await;
    assert_eq!(node.runtime.running(), Vec::<String>::new());
    for name in ["windows", "nope"] {
        node.delete(name, 1).await;
        node.until_gone(name).await;
    }
}

/// What the request to its subresource `resize` leaves behind.
fn resize(node: &Node, name: &str, cpu: &str) {
    let mut pod = node.pod(name).expect("the pod");
    pod["spec"]["containers"][0]["resources"]["requests"]["cpu"] = cpu.into();
    pod["metadata"]["generation"] = 2.into();
    node.api.put(&PODS, pod);
}

#[tokio::test]
async fn a_running_pod_gets_more_where_the_node_has_it() {
    let mut node = Node::start().await;
    let mut spec = one(json!(["run"]));
    spec["containers"][0]["resources"] = json!({"requests": {"cpu": "100m"}});
    node.bind("web", spec);
    node.until_ready("web").await;
    let pod = node.pod("web").expect("the pod");
    assert_eq!(container(&pod, 0)["allocatedResources"], json!({"cpu": "100m"}));
    assert_eq!(container(&pod, 0)["resources"], json!({"requests": {"cpu": "100m"}}));

    resize(&node, "web", "250m");
    node.until("web", "resized", |pod| {
        pod.is_some_and(|pod| container(pod, 0)["resources"]["requests"]["cpu"] == "250m")
    })
    .await;
    assert!(node.runtime.calls().contains(&"resize c to 256 shares".to_owned()));
    node.until_event("ResizeStarted Pod resize started: {").await;
    node.until_event("ResizeCompleted Pod resize completed: {").await;
    let pod = node.pod("web").expect("the pod");
    assert_eq!(container(&pod, 0)["restartCount"], 0);

    // More than any node has: it keeps what it runs with, also for a kubelet that begins anew.
    resize(&node, "web", "100k");
    for _ in 0..2 {
        node.until("web", "told that it cannot be", |pod| {
            pod.is_some_and(|pod| condition(pod, "PodResizePending") == "True")
        })
        .await;
        let pod = node.pod("web").expect("the pod");
        assert_eq!(container(&pod, 0)["allocatedResources"], json!({"cpu": "250m"}));
        node.stop_kubelet().await;
        node.start_kubelet().await;
    }
    node.until_event("ResizeInfeasible Pod resize Infeasible: {").await;

    resize(&node, "web", "250m");
    node.until("web", "as it was", |pod| {
        pod.is_some_and(|pod| condition(pod, "PodResizePending").is_empty())
    })
    .await;
}

#[tokio::test]
async fn a_power_off_caps_grace_periods_stops_critical_pods_last_and_fails_no_pod() {
    let node = Node::start().await;
    let spec = |name: &str, behavior: &str, priority: i64| {
        json!({
            "containers": [{"name": name, "image": "app:1", "args": [behavior]}],
            "priority": priority, "terminationGracePeriodSeconds": 3600
        })
    };
    node.bind("agent", spec("agent", "run", 2_000_001_000));
    node.bind("web", spec("web", "stubborn", 0));
    node.until_ready("agent").await;
    node.until_ready("web").await;

    let seconds = std::time::Duration::from_secs;
    let power_off =
        node.config.shutdown.power_off(Grace::new(seconds(2), seconds(1)).expect("fits"));
    tokio::time::timeout(seconds(60), power_off).await.expect("the grace periods are capped");
    let mut stops = node.runtime.calls();
    stops.retain(|call| call.starts_with("stop "));
    assert_eq!(stops, ["stop web", "stop sandbox web", "stop agent", "stop sandbox agent"]);
    for name in ["web", "agent"] {
        assert_eq!(node.pod(name).expect("the pod")["status"]["phase"], "Running");
    }
}

#[tokio::test]
async fn pods_end_before_their_host_does_the_critical_ones_last() {
    let mut node = Node::start().await;
    node.stop_kubelet().await;
    let seconds = std::time::Duration::from_secs;
    node.config.shutdown_grace = Grace::new(seconds(3), seconds(1)).expect("fits");
    node.start_kubelet().await;
    let named = |name: &str, priority: i64| {
        json!({
            "containers": [{"name": name, "image": "app:1", "args": ["stubborn"]}],
            "priority": priority, "terminationGracePeriodSeconds": 600
        })
    };
    node.bind("agent", named("agent", 2_000_001_000));
    node.bind("web", named("web", 0));
    node.until_ready("agent").await;
    node.until_ready("web").await;

    let (shutdown, begun) = (node.config.shutdown.clone(), std::time::Instant::now());
    let end = tokio::spawn(async move { shutdown.carry_out().await });
    node.until_event("NodeShutdown Shutdown manager detected shutdown event").await;
    node.bind("late", one(json!(["run"])));
    let refused = |pod: &serde_json::Value| pod["status"]["reason"] == "NodeShutdown";
    node.until("late", "refused", |pod| pod.is_some_and(refused)).await;
    end.await.expect("ends");
    assert!(begun.elapsed() >= seconds(3), "each has its time: {:?}", begun.elapsed());
    assert!(node.runtime.running().is_empty());
    let calls = node.runtime.calls();
    let stopped = |name: &str| calls.iter().position(|call| *call == format!("stop {name}"));
    assert!(stopped("web").expect("stopped") < stopped("agent").expect("stopped"), "{calls:?}");
    for name in ["web", "agent"] {
        let pod = node.pod(name).expect("it stays, to tell why");
        let (status, text) =
            (&pod["status"], "Pod was terminated in response to imminent node shutdown.");
        assert_eq!((&status["phase"], &status["reason"]), (&json!("Failed"), &json!("Terminated")));
        assert_eq!(status["message"], text);
        assert_eq!(condition(&pod, "DisruptionTarget"), "True");
    }
    let told = node.api.value(&NODES, "", "node-1");
    assert_eq!(condition(&told, "Ready"), "False");
    assert!(told["status"].to_string().contains("node is shutting down"), "{told}");
}

#[tokio::test]
async fn a_status_update_keeps_the_conditions_of_other_writers() {
    let node = Node::start().await;
    let foreign = json!({"type": "KernelDeadlock", "status": "False", "lastHeartbeatTime": "2020-01-01T00:00:00Z"});
    let stale = json!({"type": "NetworkPolicyUnavailable", "status": "True"});
    let is_ready = || condition(&node.api.value(&NODES, "", "node-1"), "Ready") == "True";
    crate::fakes::eventually(is_ready).await;
    node.api.edit(&skiff_client::Target::one(&NODES, "", "node-1").subresource("status"), |node| {
        node["status"]["conditions"] =
            json!([stale, foreign, {"type": "Ready", "status": "Unknown"}]);
    });
    crate::fakes::eventually(is_ready).await;
    assert_eq!(node.api.value(&NODES, "", "node-1")["status"]["conditions"][0], foreign);
}

#[tokio::test]
async fn a_failed_correction_of_the_node_status_is_retried() {
    let node = Node::start().await;
    let is_ready = || condition(&node.api.value(&NODES, "", "node-1"), "Ready") == "True";
    crate::fakes::eventually(is_ready).await;
    node.api.fail("patch status", &NODES, 1, skiff_proto::Status::unavailable("no leader"));
    node.api.edit(&skiff_client::Target::one(&NODES, "", "node-1").subresource("status"), |node| {
        node["status"]["conditions"] = json!([{"type": "Ready", "status": "Unknown"}]);
    });
    crate::fakes::eventually(is_ready).await;
}

#[tokio::test]
async fn a_failing_component_is_a_condition_and_only_new_pods_wait_for_dns() {
    let mut node = Node::start().await;
    node.bind("old", one(json!(["run"])));
    node.until_ready("old").await;
    let problems = tokio::sync::watch::Sender::default();
    node.stop_kubelet().await;
    node.config.problems = problems.subscribe();
    node.start_kubelet().await;
    let api = node.api.clone();
    let status = |type_| condition(&api.value(&NODES, "", "node-1"), type_).to_owned();

    let both =
        [("DNSUnavailable", "no rules".to_owned()), ("IngressUnavailable", "no port".to_owned())];
    problems.send_replace(both.into());
    node.until_event("DNSUnavailable no rules").await;
    node.until_event("IngressUnavailable no port").await;
    assert_eq!(["DNSUnavailable", "IngressUnavailable", "Ready"].map(status), ["True"; 3]);
    for name in ["new", "deleted"] {
        node.bind(name, one(json!(["run"])));
    }
    node.until_event("NetworkNotReady the pod waits for cluster DNS").await;
    for (name, field, value) in
        [("host", "hostNetwork", json!(true)), ("own-dns", "dnsPolicy", json!("Default"))]
    {
        let mut spec = one(json!(["run"]));
        spec[field] = value;
        node.bind(name, spec);
        node.until_ready(name).await;
    }
    node.delete("deleted", 1).await;
    node.until_gone("deleted").await;
    let is_ready = |name| condition(&node.pod(name).expect("the pod"), "Ready") == "True";
    assert_eq!(["old", "new"].map(is_ready), [true, false]);

    problems.send_replace([("IngressUnavailable", "no port".to_owned())].into());
    node.until_ready("new").await;
    node.until_event("ComponentRecovered The condition DNSUnavailable has cleared").await;
    assert_eq!(["DNSUnavailable", "IngressUnavailable"].map(status), ["", "True"]);

    // The next process runs without the ingress.
    node.stop_kubelet().await;
    node.config.problems = tokio::sync::watch::Sender::default().subscribe();
    node.start_kubelet().await;
    assert_eq!(status("IngressUnavailable"), "");
}

#[tokio::test]
async fn a_node_is_not_ready_while_its_runtime_hangs() {
    let mut node = Node::start().await;
    node.stop_kubelet().await;
    let runtime = node.runtime.clone();
    let hang = runtime.hang.lock().await;
    node.start_kubelet().await;
    let reported = node.api.value(&NODES, "", "node-1");
    assert_eq!(condition(&reported, "Ready"), "False");
    assert!(reported.to_string().contains("containerd did not respond"), "{reported}");
    drop(hang);
    let is_ready = || condition(&node.api.value(&NODES, "", "node-1"), "Ready") == "True";
    crate::fakes::eventually(is_ready).await;
}
