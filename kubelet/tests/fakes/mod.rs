//! A kubelet among honest fakes: the exported API server in memory; a runtime whose sandboxes
//! and containers have real phases; a network that hands out addresses.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_client::{Api, DeleteOptions, Target};
use skiff_kubelet::testing::runtime::{FakeNetwork, FakeRuntime};
use skiff_kubelet::{Config, NodeServer};
use skiff_proto::resource::{CONFIG_MAPS, EVENTS, PODS};
use skiff_test_support::{rerun, wait};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

const PATIENCE: Duration = Duration::from_secs(50);

/// A test that reruns itself may be in an emulated machine, where it waits this many times longer.
fn slowdown() -> u32 {
    if rerun::is_child() { 6 } else { 1 }
}

/// A node with its neighbours; the kubelet on it can be stopped and started again.
pub struct Node {
    pub api: Arc<FakeApi>,
    pub runtime: Arc<FakeRuntime>,
    pub network: Arc<FakeNetwork>,
    pub config: Config,
    kubelet: Option<(CancellationToken, JoinHandle<()>)>,
    dir: tempfile::TempDir,
}

impl Node {
    pub async fn start() -> Self {
        Self::start_serving(None).await
    }

    pub async fn start_serving(server: Option<NodeServer>) -> Self {
        let dir = tempfile::tempdir().expect("a folder");
        let mut config = Config::new("node-1", [192, 168, 0, 1].into());
        config.root_dir = dir.path().join("kubelet");
        config.volumes_dir = dir.path().join("volumes");
        config.log_dir = dir.path().join("logs");
        config.deleted_log_retention = Duration::ZERO;
        // The state of the host that runs the tests must not evict or reject pods.
        config.eviction.hard = Default::default();
        config.cgroup_root = format!(
            "/skiff-test-{}",
            dir.path().file_name().expect("a name").to_string_lossy().trim_start_matches('.')
        );
        let mut node = Self {
            api: FakeApi::new(),
            runtime: FakeRuntime::new(),
            network: FakeNetwork::new(),
            config,
            kubelet: None,
            dir,
        };
        node.start_kubelet_serving(server).await;
        node
    }

    pub async fn start_kubelet(&mut self) {
        self.start_kubelet_serving(None).await;
    }

    async fn start_kubelet_serving(&mut self, server: Option<NodeServer>) {
        let (token, (ready, is_ready)) =
            (CancellationToken::new(), tokio::sync::oneshot::channel());
        let (api, runtime, network) =
            (self.api.clone(), self.runtime.clone(), self.network.clone());
        let (config, shutdown) = (self.config.clone(), token.clone());
        let task = tokio::spawn(async move {
            let ready = Box::new(move || ready.send(()).expect("somebody waits"));
            skiff_kubelet::run(api, runtime, network, config, server, shutdown, ready)
                .await
                .expect("the kubelet runs");
        });
        is_ready.await.expect("the kubelet gets ready");
        self.kubelet = Some((token, task));
    }

    pub async fn stop_kubelet(&mut self) {
        let (token, task) = self.kubelet.take().expect("it runs");
        token.cancel();
        task.await.expect("it stops cleanly");
    }

    pub fn pod_dir(&self, uid: &str) -> PathBuf {
        self.dir.path().join("kubelet/pods").join(uid)
    }

    /// Creates a pod bound to this node.
    pub fn bind(&self, name: &str, spec: Value) {
        self.bind_in("default", name, spec);
    }

    pub fn bind_in(&self, namespace: &str, name: &str, spec: Value) {
        let mut pod = json!({
            "apiVersion": "v1", "kind": "Pod",
            "metadata": {"name": name, "namespace": namespace, "generation": 1},
            "spec": spec,
        });
        pod["spec"]["nodeName"] = "node-1".into();
        self.api.put(&PODS, pod);
    }

    /// Creates or changes a ConfigMap of one entry.
    pub fn configure(&self, name: &str, (key, value): (&str, &str)) {
        let map = json!({
            "apiVersion": "v1", "kind": "ConfigMap",
            "metadata": {"name": name, "namespace": "default"}, "data": {key: value},
        });
        self.api.put(&CONFIG_MAPS, map);
    }

    /// A user's delete of a pod, with its grace period.
    pub async fn delete(&self, name: &str, grace_seconds: i64) {
        let target = Target::one(&PODS, "default", name);
        let options =
            DeleteOptions { grace_period_seconds: Some(grace_seconds), ..Default::default() };
        self.api.delete(&target, &options).await.expect("deletes");
    }

    pub fn pod(&self, name: &str) -> Option<Value> {
        Some(self.api.value(&PODS, "default", name)).filter(|pod| !pod.is_null())
    }

    /// `Reason message` of each event so far.
    pub fn events(&self) -> Vec<String> {
        let text = |event: &Value, field: &str| event[field].as_str().unwrap_or("").to_owned();
        let line = |event: &Value| format!("{} {}", text(event, "reason"), text(event, "message"));
        self.api.all(&EVENTS).iter().map(line).collect()
    }

    /// Waits in several rounds, because the fake API limits a single wait to a minute.
    async fn becomes_true(&self, what: &str, holds: impl Fn() -> bool) -> bool {
        for _ in 0..slowdown() {
            if tokio::time::timeout(PATIENCE, self.api.until(what, |_| holds())).await.is_ok() {
                return true;
            }
        }
        false
    }

    /// Waits for the API to show this; fails with the last state after a long time.
    pub async fn until(&self, name: &str, what: &str, holds: impl Fn(Option<&Value>) -> bool) {
        if !self.becomes_true(what, || holds(self.pod(name).as_ref())).await {
            let pod = self.pod(name).map(|p| format!("{:#}", p["status"]));
            panic!(
                "{name} never was {what}: {}\nevents: {:#?}\ncalls: {:#?}",
                pod.unwrap_or_default(),
                self.events(),
                self.runtime.calls()
            );
        }
    }

    pub async fn until_ready(&self, name: &str) {
        self.until(name, "ready", |pod| pod.is_some_and(|p| condition(p, "Ready") == "True")).await;
    }

    pub async fn until_gone(&self, name: &str) {
        self.until(name, "gone", |pod| pod.is_none()).await;
    }

    pub async fn until_event(&self, text: &str) {
        if !self.becomes_true(text, || self.events().iter().any(|e| e.contains(text))).await {
            panic!("no event {text:?} in {:#?}", self.events());
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some((token, _)) = &self.kubelet {
            token.cancel();
        }
        let _ = skiff_kubelet::host::cgroup::Cgroups::of_host().remove(&self.config.cgroup_root);
        let _ = skiff_host::mounts::unmount_below(self.dir.path());
    }
}

pub fn condition<'a>(pod: &'a Value, type_: &str) -> &'a str {
    let conditions = pod["status"]["conditions"].as_array();
    let found = conditions.and_then(|all| all.iter().find(|c| c["type"] == type_));
    found.and_then(|c| c["status"].as_str()).unwrap_or("")
}

pub fn container(pod: &Value, place: usize) -> &Value {
    &pod["status"]["containerStatuses"][place]
}

/// The spec of a pod with one container.
pub fn one(args: Value) -> Value {
    json!({"containers": [{"name": "c", "image": "app:1", "args": args}], "terminationGracePeriodSeconds": 1})
}

/// Waits for a condition outside the API, such as a file on disk.
#[track_caller]
pub fn eventually(holds: impl Fn() -> bool) -> impl Future<Output = ()> {
    wait::until("the condition holds", async move || holds())
}
