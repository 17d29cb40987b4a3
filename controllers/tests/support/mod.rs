//! All controllers on an API server in memory, with a node that runs every pod.

pub mod roles;

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use skiff_client::api::*;
use skiff_client::testing::FakeApi;
use skiff_controllers::{Config, run};
use skiff_proto::resource;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// The controllers under test, and a kubelet that makes every pod ready.
pub struct Cluster {
    pub api: Arc<FakeApi>,
    pub stop: CancellationToken,
    tasks: Vec<JoinHandle<()>>,
    _roles: roles::RoleCheck,
}

impl Cluster {
    pub async fn start(lag: u64, config: Config) -> Self {
        Self::start_on(FakeApi::late(Duration::from_millis(lag)), config).await
    }

    /// Starts on an API server that may already have objects.
    pub async fn start_on(api: Arc<FakeApi>, config: Config) -> Self {
        let stop = CancellationToken::new();
        api.put(&resource::NAMESPACES, object("Namespace", "", "shop", json!({})));
        let (sender, ready) = tokio::sync::oneshot::channel();
        let ((_roles, core), token) = (roles::RoleCheck::start(&api), stop.clone());
        let controllers = tokio::spawn(async move {
            let ready = move || sender.send(()).expect("still waited for");
            run(core, config, token, Box::new(ready)).await.expect("ends well");
        });
        ready.await.expect("becomes ready");
        let kubelet = tokio::spawn(kubelet(api.clone(), stop.clone()));
        Self { api, stop, tasks: vec![controllers, kubelet], _roles }
    }

    pub async fn end(self) {
        self.stop.cancel();
        for task in self.tasks {
            task.await.expect("ends");
        }
    }
}

/// With a paused clock, this returns only when the controllers are idle.
pub async fn settle() {
    tokio::time::sleep(Duration::from_secs(3)).await;
}

pub fn object(kind: &str, namespace: &str, name: &str, spec: Value) -> Value {
    let api_version = match kind {
        "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet" => "apps/v1",
        "Job" | "CronJob" => "batch/v1",
        "Lease" => "coordination.k8s.io/v1",
        _ => "v1",
    };
    let mut metadata = json!({"name": name});
    if !namespace.is_empty() {
        metadata["namespace"] = namespace.into();
    }
    json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": spec})
}

/// Schedules and runs what is not running, and ends what is asked to go.
async fn kubelet(api: Arc<FakeApi>, stop: CancellationToken) {
    let mut number = 0;
    while !stop.is_cancelled() {
        for pod in api.all(&resource::PODS) {
            let text = |field: &str| pod["metadata"][field].as_str().unwrap_or_default().to_owned();
            let target = Target::one(&resource::PODS, &text("namespace"), &text("name"));
            if !pod["metadata"]["deletionTimestamp"].is_null() {
                let now =
                    DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
                let _ = api.delete(&target, &now).await;
            } else if pod["status"]["phase"] == "Pending" {
                number += 1;
                // The pods of a DaemonSet name their node.
                let affinity = &pod["spec"]["affinity"]["nodeAffinity"];
                let terms = &affinity["requiredDuringSchedulingIgnoredDuringExecution"];
                let node = &terms["nodeSelectorTerms"][0]["matchFields"][0]["values"][0];
                let node = node.as_str().unwrap_or("n1");
                let binding = json!({"apiVersion": "v1", "kind": "Binding", "metadata": {},
                                     "target": {"kind": "Node", "name": node}});
                let binding = binding.to_string().into();
                let bind = target.clone().subresource("binding");
                // One that has a node already refuses.
                let _ = api.create(&bind, binding, &WriteOptions::default()).await;
                let Ok(bound) = api.get(&target).await else { continue };
                let mut new: Value = bound.parse().expect("json");
                new["status"] = json!({"phase": "Running", "podIP": format!("10.42.0.{number}"),
                    "conditions": [{"type": "Ready", "status": "True", "lastTransitionTime": "2024-01-01T00:00:00Z"}]});
                let status = target.subresource("status");
                let _ = api.update(&status, new.to_string().into(), &WriteOptions::default()).await;
            }
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

pub fn node(api: &FakeApi, name: &str) {
    let mut node = object("Node", "", name, json!({}));
    node["status"] = json!({"conditions": [{"type": "Ready", "status": "True"}]});
    api.put(&resource::NODES, node);
}
