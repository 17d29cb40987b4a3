//! Probes, hooks, sidecars and termination.

use std::sync::{Arc, Mutex};

use serde_json::{Value, json};
use skiff_client::Target;
use skiff_proto::resource::PODS;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::fakes::{Node, condition, container, eventually, one};

/// An HTTP server on the loopback address that records its requests.
struct Server {
    port: u16,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Server {
    async fn start() -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let port = listener.local_addr().expect("an address").port();
        let requests: Arc<Mutex<Vec<String>>> = Arc::default();
        let recorded = requests.clone();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 4096];
                let length = stream.read(&mut request).await.unwrap_or(0);
                let request = String::from_utf8_lossy(&request[..length]).into_owned();
                let (status, location) = match request.split(' ').nth(1).unwrap_or("") {
                    "/app/old" => (302, "ready".to_owned()),
                    "/app/ready" => (200, String::new()),
                    "/broken" => (308, format!("http://127.0.0.1:{port}/down")),
                    "/loop" => (307, "/loop".to_owned()),
                    "/away" => (301, format!("http://localhost:{port}/elsewhere")),
                    _ => (503, String::new()),
                };
                recorded.lock().expect("lock").push(request);
                let response = format!(
                    "HTTP/1.1 {status} X\r\nLocation: {location}\r\nContent-Length: 4\r\n\r\nbody"
                );
                let _ = stream.write_all(response.as_bytes()).await;
            }
        });
        Self { port, requests }
    }

    fn http_get(&self, path: &str) -> Value {
        let headers = json!([
            {"name": "Host", "value": "app.test"}, {"name": "Authorization", "value": "secret"},
        ]);
        json!({"host": "127.0.0.1", "port": self.port, "path": path, "httpHeaders": headers})
    }

    fn request(&self, path: &str) -> Option<String> {
        let requests = self.requests.lock().expect("lock");
        requests.iter().find(|request| request.starts_with(&format!("GET {path} "))).cloned()
    }
}

fn with(field: &str, value: Value) -> Value {
    let mut spec = one(json!(["run"]));
    spec["containers"][0][field] = value;
    spec
}

async fn until_phase(node: &Node, name: &str, phase: &str) {
    node.until(name, phase, |pod| pod.is_some_and(|p| p["status"]["phase"] == phase)).await;
}

#[tokio::test]
async fn an_http_probe_follows_redirects_on_its_host() {
    let (node, server) = (Node::start().await, Server::start().await);
    for (name, path) in
        [("moved", "/app/old"), ("broken", "/broken"), ("loop", "/loop"), ("away", "/away")]
    {
        let probe = json!({"httpGet": server.http_get(path), "timeoutSeconds": 30});
        node.bind(name, with("readinessProbe", probe));
    }
    node.until_ready("moved").await;
    assert!(server.request("/app/ready").expect("followed").contains("Host: app.test\r\n"));
    let referer = format!("Referer: http://127.0.0.1:{}/app/old\r\n", server.port);
    assert!(server.request("/app/ready").expect("followed").contains(&referer));

    node.until_event("Unhealthy Readiness probe failed: HTTP probe failed with statuscode: 503")
        .await;
    assert!(server.request("/down").expect("followed").contains("Host: 127.0.0.1:"));
    node.until_event("/loop\": stopped after 10 redirects").await;

    node.until_ready("away").await;
    let warning = "Readiness probe warning: Probe terminated redirects, Response body: body";
    node.until_event(&format!("ProbeWarning {warning}")).await;
    assert_eq!(server.request("/elsewhere"), None);
}

#[tokio::test]
async fn an_http_hook_accepts_any_status_and_falls_back_from_https() {
    let (node, server) = (Node::start().await, Server::start().await);
    let mut action = server.http_get("/started");
    action["scheme"] = "HTTPS".into();
    node.bind("web", with("lifecycle", json!({"postStart": {"httpGet": action}})));
    node.until_ready("web").await;
    node.until_event("LifecycleHTTPFallback request to HTTPS lifecycle hook 127.0.0.1:").await;
    let request = server.request("/started").expect("sent over HTTP");
    assert!(request.contains("kube-lifecycle/") && !request.contains("secret"), "{request}");
    assert_eq!(container(&node.pod("web").expect("the pod"), 0)["restartCount"], 0);
}

#[tokio::test]
async fn a_failed_post_start_hook_stops_its_container_without_leaking_output() {
    let (node, server) = (Node::start().await, Server::start().await);
    node.runtime.exec_says(1, "password");
    let hooks = json!({
        "postStart": {"exec": {"command": ["setup"]}},
        "preStop": {"httpGet": server.http_get("/drain")},
    });
    let mut spec = with("lifecycle", hooks);
    spec["restartPolicy"] = "Never".into();
    spec["terminationGracePeriodSeconds"] = 30.into();
    node.bind("web", spec);
    until_phase(&node, "web", "Failed").await;
    node.until_event("FailedPostStartHook PostStartHook failed").await;
    node.until_event("Killing FailedPostStartHook").await;
    assert!(server.request("/drain").is_some());
    assert!(!node.events().concat().contains("password"), "{:?}", node.events());
}

#[tokio::test]
async fn a_post_start_hook_runs_again_only_if_a_restart_interrupts_it() {
    let mut node = Node::start().await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let next_request = async || {
        let accepted = tokio::time::timeout(std::time::Duration::from_secs(60), listener.accept());
        let (mut stream, _) = accepted.await.expect("the hook runs").expect("a connection");
        assert_ne!(stream.read(&mut [0; 4096]).await.expect("a request"), 0);
        stream
    };
    let hook = json!({"postStart": {"httpGet": {"host": "127.0.0.1", "port": port}}});
    node.bind("web", with("lifecycle", hook));
    let _interrupted = next_request().await;
    node.stop_kubelet().await;
    node.start_kubelet().await;
    let mut repeated = next_request().await;
    node.bind("during", one(json!(["run"])));
    node.until_ready("during").await;
    assert_ne!(condition(&node.pod("web").expect("the pod"), "Ready"), "True");
    repeated.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").await.expect("responds");
    node.until_ready("web").await;

    // A third request would get no response, so the pod would not be Ready.
    node.stop_kubelet().await;
    node.start_kubelet().await;
    node.bind("after", one(json!(["run"])));
    node.until_ready("after").await;
    let web = node.pod("web").expect("the pod");
    assert_eq!(condition(&web, "Ready"), "True");
    assert_eq!(container(&web, 0)["restartCount"], 0);
}

#[tokio::test]
async fn a_deletion_ends_a_post_start_hook_after_an_earlier_update() {
    let node = Node::start().await;
    let mut spec = with("lifecycle", json!({"postStart": {"sleep": {"seconds": 3600}}}));
    spec["terminationGracePeriodSeconds"] = 3600.into();
    node.bind("web", spec);
    node.until_event("Started Container started").await;
    node.api.edit(&Target::one(&PODS, "default", "web"), |pod| {
        pod["metadata"]["labels"] = json!({"track": "canary"});
    });
    // The kubelet receives changes in order, so it has seen the label once this pod runs.
    node.bind("later", one(json!(["run"])));
    node.until_ready("later").await;
    node.delete("web", 1).await;
    node.until_gone("web").await;
}

#[tokio::test]
async fn a_terminating_pod_runs_sidecar_hooks_at_once_and_reports_readiness() {
    let (node, server) = (Node::start().await, Server::start().await);
    let mut spec = one(json!(["stubborn"]));
    spec["containers"][0]["readinessProbe"] =
        json!({"exec": {"command": ["check"]}, "periodSeconds": 1, "failureThreshold": 1});
    spec["initContainers"] = json!([{"name": "proxy", "image": "app:1", "restartPolicy": "Always",
        "lifecycle": {"preStop": {"httpGet": server.http_get("/drain")}}}]);
    node.bind("web", spec);
    node.until_ready("web").await;
    node.delete("web", 3600).await;
    eventually(|| server.request("/drain").is_some()).await;
    node.runtime.exec_says(1, "draining");
    node.until("web", "not ready", |pod| pod.is_some_and(|p| condition(p, "Ready") == "False"))
        .await;
    assert_eq!(node.runtime.running(), ["proxy#0", "c#0"]);
    node.delete("web", 1).await;
    node.until_gone("web").await;
}

#[tokio::test]
async fn a_pod_with_a_sidecar_finishes_once_and_with_nothing_running() {
    let node = Node::start().await;
    let sidecar = json!({"name": "proxy", "image": "app:1", "restartPolicy": "Always"});
    for (name, init_code, phase) in [("good", "0", "Succeeded"), ("bad", "1", "Failed")] {
        let mut spec = one(json!(["exit", "0"]));
        spec["restartPolicy"] = "Never".into();
        spec["initContainers"] =
            json!([sidecar, {"name": "init", "image": "app:1", "args": ["exit", init_code]}]);
        node.bind(name, spec);
        until_phase(&node, name, phase).await;
        assert!(node.runtime.running().is_empty(), "{:?}", node.runtime.running());
    }
    assert_eq!(node.runtime.configs("proxy").len(), 2);
}

#[tokio::test]
async fn a_new_image_restarts_a_container_under_any_policy() {
    let node = Node::start().await;
    let mut spec = one(json!(["run"]));
    spec["restartPolicy"] = "Never".into();
    node.bind("web", spec);
    node.until_ready("web").await;
    node.api.edit(&Target::one(&PODS, "default", "web"), |pod| {
        pod["spec"]["containers"][0]["image"] = "app:2".into();
    });
    node.until("web", "running the new image", |pod| {
        pod.is_some_and(|p| container(p, 0)["image"] == "app:2" && condition(p, "Ready") == "True")
    })
    .await;
}

#[tokio::test]
async fn a_pod_is_not_ready_while_the_pull_of_its_new_image_stalls() {
    tokio::join!(
        becomes_unready_with("missing:stalled"),
        becomes_unready_with("missing:stalled-and-unobservable")
    );
}

async fn becomes_unready_with(image: &str) {
    let node = Node::start().await;
    node.bind("web", one(json!(["run"])));
    node.until_ready("web").await;
    node.api.edit(&Target::one(&PODS, "default", "web"), |pod| {
        pod["spec"]["containers"][0]["image"] = image.into();
    });
    node.until("web", "not ready", |pod| pod.is_some_and(|p| condition(p, "Ready") == "False"))
        .await;
}

#[tokio::test]
async fn a_forced_deletion_allows_two_seconds_and_keeps_the_final_status() {
    let node = Node::start().await;
    let mut spec = one(json!(["stubborn"]));
    spec["volumes"] = json!([{"name": "unused", "persistentVolumeClaim": {"claimName": "none"}}]);
    node.bind("web", spec);
    node.until_ready("web").await;
    node.api.edit(&Target::one(&PODS, "default", "web"), |pod| {
        pod["metadata"]["finalizers"] = json!(["test/keep"]);
    });
    let start = std::time::Instant::now();
    node.delete("web", 0).await;
    until_phase(&node, "web", "Failed").await;
    assert!(start.elapsed().as_secs() >= 2);
    eventually(|| node.runtime.is_empty()).await;
    let pod = node.pod("web").expect("the pod");
    assert!(container(&pod, 0)["state"]["terminated"]["finishedAt"].is_string(), "{pod}");
}

#[tokio::test]
async fn a_resize_during_a_hook_is_not_reported_as_observed() {
    let node = Node::start().await;
    let mut spec = one(json!(["run"]));
    let slow = json!({"name": "d", "image": "app:1", "lifecycle": {"postStart": {"sleep": {"seconds": 3600}}}});
    spec["containers"] = json!([spec["containers"][0], slow]);
    node.bind("web", spec);
    until_phase(&node, "web", "Running").await;
    node.api.edit(&Target::one(&PODS, "default", "web"), |pod| {
        pod["spec"]["containers"][0]["resources"] = json!({"requests": {"cpu": "1m"}});
        pod["metadata"]["generation"] = 2.into();
    });
    // The kubelet receives changes in order, so it has seen the resize once it rejects this pod.
    node.bind("huge", with("resources", json!({"requests": {"cpu": "1T"}})));
    until_phase(&node, "huge", "Failed").await;
    let status = |name| node.pod(name).expect("the pod")["status"].clone();
    let rejected =
        ["reason", "qosClass", "observedGeneration"].map(|key| status("huge")[key].clone());
    assert_eq!(json!(rejected), json!(["OutOfcpu", "Burstable", 1]));
    node.runtime.crash("c", 1);
    eventually(|| status("web")["containerStatuses"][0]["ready"] == false).await;
    assert_eq!(status("web")["observedGeneration"], 1);
}

fn bind_with_hourly_probe(node: &Node, command: &str) {
    let mut spec = one(json!(["run"]));
    spec["containers"][0]["readinessProbe"] =
        json!({"exec": {"command": [command]}, "periodSeconds": 3600});
    node.bind(command, spec);
}

#[tokio::test]
async fn an_exec_probe_times_out_for_a_slow_command_but_not_for_a_slow_runtime() {
    let node = Node::start().await;
    bind_with_hourly_probe(&node, "endless");
    bind_with_hourly_probe(&node, "slow-start");
    node.until_event(
        "Unhealthy Readiness probe failed: command timed out: \"endless\" timed out after 1s",
    )
    .await;
    node.until_ready("slow-start").await;
}

#[tokio::test]
async fn a_first_readiness_probe_that_fails_does_not_cost_a_period() {
    let node = Node::start().await;
    bind_with_hourly_probe(&node, "fail-once");
    node.until_event("Unhealthy Readiness probe failed").await;
    node.until_ready("fail-once").await;
}
