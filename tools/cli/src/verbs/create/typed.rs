//! Objects as kubectl's own types write them: fields that hold nothing yet stand there, too. People
//! keep what `--dry-run=client -o yaml` prints.

use serde_json::{Map, Value, json};

use crate::manifest::text;

pub fn complete(object: &mut Value) {
    let status = match text(object, &["kind"]) {
        "Service" | "Ingress" => json!({"loadBalancer": {}}),
        "PodDisruptionBudget" => {
            json!({"currentHealthy": 0, "desiredHealthy": 0, "disruptionsAllowed": 0, "expectedPods": 0})
        }
        "Namespace" => {
            object["spec"] = json!({});
            json!({})
        }
        "Deployment" => {
            object["spec"]["strategy"] = json!({});
            json!({})
        }
        "Pod" | "Job" | "CronJob" | "ResourceQuota" => json!({}),
        _ => return,
    };
    object["status"] = status;
    for path in ["/spec", "/spec/template/spec", "/spec/jobTemplate/spec/template/spec"] {
        if let Some(template) = path.strip_suffix("/spec").and_then(|path| object.pointer_mut(path))
            && path != "/spec"
            && let Some(fields) = template.as_object_mut()
        {
            fields.entry("metadata").or_insert_with(|| Map::new().into());
        }
        let containers = object.pointer_mut(path).and_then(|spec| spec.get_mut("containers"));
        for container in containers.and_then(Value::as_array_mut).into_iter().flatten() {
            // A Job that is made from a CronJob has its own.
            if container["resources"].is_null() {
                container["resources"] = json!({});
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn containers_keep_their_resources() {
        let limited = json!({"resources": {"limits": {"memory": "64Mi"}}});
        let pod = json!({"spec": {"containers": [limited, {}]}});
        let mut job = json!({"kind": "Job", "spec": {"template": pod}});
        complete(&mut job);
        let containers = &job["spec"]["template"]["spec"]["containers"];
        assert_eq!(containers, &json!([limited, {"resources": {}}]));
    }
}
