//! What upstream's admission plugins that are on by default do to a new object:
//! DefaultTolerationSeconds, ServiceAccount and DefaultIngressClass.

use std::cmp::Reverse;
use std::sync::Arc;

use serde_json::{Map, Value, json};
use skiff_proto::Object;
use skiff_proto::model::PartialObjectMetadata;

use crate::builtin::shared::pod_spec::defaults::same_service_account;

/// How long a pod stays bound to a node that is not ready or cannot be reached.
const TOLERATION_SECONDS: i64 = 300;

/// Completes a pod that is about to be created, after defaulting and before validation.
pub fn admit_pod(pod: &mut Value) {
    // The copy of a pod that a node runs by itself is nobody.
    let mirror = pod["metadata"]["annotations"].get("kubernetes.io/config.mirror").is_some();
    let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) else { return };
    tolerate_lost_nodes(spec);
    if !mirror {
        super::defaults::text_or(spec, "serviceAccountName", "default");
        same_service_account(spec);
    }
}

/// Adds the default tolerations to an updated pod that lacks them.
pub fn add_default_tolerations(pod: &mut Value) {
    if let Some(spec) = pod.get_mut("spec").and_then(Value::as_object_mut) {
        tolerate_lost_nodes(spec);
    }
}

/// Whether an Ingress says nothing of its class, neither as today nor as of old.
pub fn wants_ingress_class(ingress: &Value) -> bool {
    let of_old = &ingress["metadata"]["annotations"]["kubernetes.io/ingress.class"];
    ingress["spec"].get("ingressClassName").is_none_or(Value::is_null) && of_old.is_null()
}

/// Gives it the default class, if there is one: of several the newest, of those the first by
/// name.
pub fn admit_ingress(ingress: &mut Value, classes: &[Arc<Object>]) {
    let is_default = |class: &&Arc<Object>| {
        let class: PartialObjectMetadata = class.parse().unwrap_or_default();
        let said = class.metadata.annotations.get("ingressclass.kubernetes.io/is-default-class");
        said.is_some_and(|said| said == "true")
    };
    let newest = classes.iter().filter(is_default).min_by_key(|class| {
        (Reverse(class.index.metadata.creation_timestamp), class.name().to_owned())
    });
    if let (Some(class), Some(spec)) = (newest, ingress["spec"].as_object_mut()) {
        spec.insert("ingressClassName".to_owned(), class.name().into());
    }
}

fn tolerate_lost_nodes(spec: &mut Map<String, Value>) {
    let tolerations = spec.entry("tolerations").or_insert_with(|| json!([]));
    let Some(tolerations) = tolerations.as_array_mut() else { return };
    for key in ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"] {
        let tolerated = tolerations.iter().any(|toleration| {
            let text = |field| toleration.get(field).and_then(Value::as_str).unwrap_or("");
            ["", key].contains(&text("key")) && ["", "NoExecute"].contains(&text("effect"))
        });
        if !tolerated {
            tolerations.push(json!({
                "key": key,
                "operator": "Exists",
                "effect": "NoExecute",
                "tolerationSeconds": TOLERATION_SECONDS,
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completes_a_plain_pod() {
        let mut pod = json!({"metadata": {"name": "web"}, "spec": {}});
        admit_pod(&mut pod);
        assert_eq!(
            pod["spec"],
            json!({
                "serviceAccount": "default",
                "serviceAccountName": "default",
                "tolerations": [
                    {"key": "node.kubernetes.io/not-ready", "operator": "Exists",
                     "effect": "NoExecute", "tolerationSeconds": 300},
                    {"key": "node.kubernetes.io/unreachable", "operator": "Exists",
                     "effect": "NoExecute", "tolerationSeconds": 300},
                ],
            })
        );
    }

    #[test]
    fn keeps_what_the_pod_says() {
        let mut pod = json!({"metadata": {"name": "web"}, "spec": {
            "serviceAccountName": "builder",
            "tolerations": [{"operator": "Exists"}],
        }});
        admit_pod(&mut pod);
        assert_eq!(pod["spec"]["tolerations"], json!([{"operator": "Exists"}]));
        assert_eq!(pod["spec"]["serviceAccount"], json!("builder"));
    }

    #[test]
    fn an_ingress_gets_the_default_class() {
        let class = |name: &str, default: &str, created: &str| {
            let json = json!({"metadata": {"name": name, "creationTimestamp": created,
                "annotations": {"ingressclass.kubernetes.io/is-default-class": default}}});
            Arc::new(Object::from_json(json.to_string().into()).expect("an object"))
        };
        let classes = [
            class("old", "true", "2024-01-01T00:00:00Z"),
            class("b", "true", "2024-05-01T00:00:00Z"),
            class("a", "true", "2024-05-01T00:00:00Z"),
            class("newest", "false", "2024-06-01T00:00:00Z"),
        ];
        let mut ingress = json!({"metadata": {}, "spec": {"rules": []}});
        assert!(wants_ingress_class(&ingress));
        admit_ingress(&mut ingress, &classes[3..]);
        assert_eq!(ingress["spec"].get("ingressClassName"), None);
        admit_ingress(&mut ingress, &classes);
        assert_eq!(ingress["spec"]["ingressClassName"], "a");
        assert!(!wants_ingress_class(&ingress));
        let old = json!({"metadata": {"annotations": {"kubernetes.io/ingress.class": "x"}}});
        assert!(!wants_ingress_class(&old));
    }
}
