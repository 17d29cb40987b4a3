//! Paths and manifests.

use serde_json::{Value, json};
use skiff_e2e::images::WEB_1;

/// Starts the name of everything that a batch creates and deletes.
pub const NAME_PREFIX: &str = "soak-";

pub const NODES: &str = "/api/v1/nodes";
pub const NAMESPACES: &str = "/api/v1/namespaces";
pub const PODS: &str = "/api/v1/namespaces/default/pods";
pub const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub const SECRETS: &str = "/api/v1/namespaces/default/secrets";
pub const JOBS: &str = "/apis/batch/v1/namespaces/default/jobs";
pub const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

/// The members of a collection that have the label `app`.
pub fn of_app(collection: &str, app: &str) -> String {
    format!("{collection}?labelSelector=app%3D{app}")
}

pub fn metadata(name: &str, app: &str) -> Value {
    json!({"name": name, "labels": {"app": app}})
}

/// A pod's spec. Its container runs a shell script. `/serve` serves HTTP on port 8080.
pub fn pod_spec(node: Option<&str>, script: &str) -> Value {
    json!({
        "nodeSelector": node.map(|name| json!({"kubernetes.io/hostname": name})),
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "main", "image": WEB_1, "command": ["sh", "-c", script]}],
    })
}

/// A Deployment or a DaemonSet.
pub fn workload(name: &str, pod_spec: &Value) -> Value {
    let labels = json!({"app": name});
    json!({
        "metadata": {"name": name},
        "spec": {
            "selector": {"matchLabels": labels},
            "template": {"metadata": {"labels": labels}, "spec": pod_spec},
        },
    })
}

pub fn job(name: &str, app: &str, mut pod_spec: Value) -> Value {
    pod_spec["restartPolicy"] = "Never".into();
    json!({
        "metadata": metadata(name, app),
        "spec": {
            "backoffLimit": 100,
            "template": {"metadata": {"labels": {"app": app}}, "spec": pod_spec},
        },
    })
}

pub fn service(app: &str) -> Value {
    let ports = json!([{"port": 80, "targetPort": 8080}]);
    json!({
        "metadata": {"name": app},
        "spec": {"type": "NodePort", "selector": {"app": app}, "ports": ports},
    })
}

pub fn ingress(service: &str, host: &str) -> Value {
    let backend = json!({"service": {"name": service, "port": {"number": 80}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    json!({
        "metadata": {"name": service},
        "spec": {"rules": [{"host": host, "http": {"paths": paths}}]},
    })
}

pub fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

pub fn items(list: &Value) -> &[Value] {
    list["items"].as_array().map_or(&[], Vec::as_slice)
}

pub fn has_condition(object: &Value, kind: &str) -> bool {
    let mut conditions = object["status"]["conditions"].as_array().into_iter().flatten();
    conditions.any(|condition| condition["type"] == kind && condition["status"] == "True")
}

pub fn is_ready(object: &Value) -> bool {
    has_condition(object, "Ready") && object["metadata"]["deletionTimestamp"].is_null()
}
