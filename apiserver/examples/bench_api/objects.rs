//! What is written.

use anyhow::{Context, Result};
use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::grpc::Server;
use skiff_client::{Api, Target, WriteOptions};
use skiff_proto::resource::SERVICE_ACCOUNTS;

use super::load::{Transport, create_all};

/// A pod such as a Deployment makes.
pub fn pod(n: usize) -> String {
    let pod = json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": {"name": format!("web-{n:06}"), "labels": {"app": "web", "pod-template-hash": "5d8f9c7b4"}},
        "spec": {"containers": [{
            "name": "web", "image": "registry.example/web:1.2.3",
            "ports": [{"containerPort": 8080}],
            "env": [{"name": "MODE", "value": "production"}],
            "resources": {"requests": {"cpu": "100m", "memory": "64Mi"}, "limits": {"memory": "128Mi"}},
            "readinessProbe": {"httpGet": {"path": "/healthz", "port": 8080}},
        }]},
    });
    pod.to_string()
}

/// What a namespace has where there are controllers; pods want it.
pub async fn create_account(server: &Server) -> Result<()> {
    let account =
        json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "default"}});
    let transport = Transport::Grpc(Target::all(&SERVICE_ACCOUNTS, "default"));
    create_all(server, &transport, [account.to_string()].into_iter()).await.map(drop)
}

pub async fn create(api: &dyn Api, target: &Target, object: Value) -> Result<()> {
    let json = Bytes::from(object.to_string());
    let created = api.create(target, json, &WriteOptions::default()).await;
    created.map(drop).with_context(|| format!("creating a {}", target.resource))
}
