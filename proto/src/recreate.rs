//! Turns an object that a cluster had into the manifest that creates it again. `skiff backup restore`
//! and `skiff history --undo` both use these rules.

use serde_json::Value;

use crate::storage::{BIND_COMPLETED, PROVISIONED_BY, SELECTED_NODE};

const KEPT_METADATA: [&str; 5] = ["name", "namespace", "labels", "annotations", "finalizers"];
const ASSIGNED_ANNOTATIONS: [&str; 3] =
    [SELECTED_NODE, "deployment.kubernetes.io/revision", "kubernetes.io/service-account.uid"];

/// Keeps the fields of the map at `pointer` for which `is_kept` is true.
pub fn retain(value: &mut Value, pointer: &str, is_kept: impl Fn(&str) -> bool) {
    if let Some(Value::Object(fields)) = value.pointer_mut(pointer) {
        fields.retain(|key, _| is_kept(key));
    }
}

/// Removes the identity, the owners and the field managers. The result still shows what the object had.
pub fn remove_server_metadata(object: &mut Value) {
    retain(object, "/metadata", |key| KEPT_METADATA.contains(&key));
}

/// Also removes what the cluster has assigned to the object. `resource` is such as `jobs.batch`.
pub fn manifest(resource: &str, mut object: Value) -> Value {
    let was_bound = object["metadata"]["annotations"][BIND_COMPLETED].is_string();
    remove_server_metadata(&mut object);
    retain(&mut object, "/metadata/annotations", |key| {
        key == PROVISIONED_BY
            || !(key.starts_with("pv.kubernetes.io/") || ASSIGNED_ANNOTATIONS.contains(&key))
    });
    match resource {
        // A clone that was bound has had data of its own since.
        "persistentvolumeclaims" => retain(&mut object, "/spec", |key| {
            key != "volumeName" && !(was_bound && key.starts_with("dataSource"))
        }),
        // With the UID of a claim that is gone, the volume would be reclaimed at once.
        "persistentvolumes" => {
            retain(&mut object, "/spec/claimRef", |key| !matches!(key, "uid" | "resourceVersion"));
        }
        "pods" => {
            retain(&mut object, "/spec", |key| !matches!(key, "nodeName" | "ephemeralContainers"));
        }
        "services" if object["spec"]["clusterIP"] != "None" => {
            retain(&mut object, "/spec", |key| !key.starts_with("clusterIP"));
        }
        "secrets" if object["type"] == "kubernetes.io/service-account-token" => {
            retain(&mut object, "/data", |key| !matches!(key, "token" | "ca.crt"));
        }
        "jobs.batch" if object["spec"]["manualSelector"] != true => {
            retain(&mut object, "/spec", |key| key != "selector");
            for labels in ["/metadata/labels", "/spec/template/metadata/labels"] {
                retain(&mut object, labels, |key| !key.ends_with("controller-uid"));
            }
        }
        _ => {}
    }
    object
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_a_pending_clone_keeps_its_source() {
        let source = json!({"kind": "PersistentVolumeClaim", "name": "db"});
        let spec = |annotations: Value| {
            let claim = json!({"metadata": {"annotations": annotations},
                "spec": {"volumeName": "pv", "dataSource": source, "dataSourceRef": source}});
            manifest("persistentvolumeclaims", claim)["spec"].take()
        };
        assert_eq!(spec(json!({})), json!({"dataSource": source, "dataSourceRef": source}));
        assert_eq!(spec(json!({BIND_COMPLETED: "yes"})), json!({}));
    }
}
