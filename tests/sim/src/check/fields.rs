//! Reads objects as plain JSON, so that the checks share no logic with the components.

use serde_json::Value;

pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

pub fn number(value: &Value) -> i64 {
    value.as_i64().unwrap_or_default()
}

pub fn quantity(value: &Value) -> i64 {
    skiff_proto::Quantity::parse(text(value)).map_or(0, |quantity| quantity.value())
}

pub fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

pub fn name(object: &Value) -> &str {
    text(&object["metadata"]["name"])
}

pub fn namespace(object: &Value) -> &str {
    text(&object["metadata"]["namespace"])
}

pub fn uid(object: &Value) -> &str {
    text(&object["metadata"]["uid"])
}

pub fn app(object: &Value) -> &str {
    text(&object["metadata"]["labels"]["app"])
}

pub fn owner(object: &Value) -> &Value {
    &object["metadata"]["ownerReferences"][0]
}

pub fn is_terminating(object: &Value) -> bool {
    !object["metadata"]["deletionTimestamp"].is_null()
}

pub fn has_condition(object: &Value, kind: &str) -> bool {
    items(&object["status"]["conditions"]).any(|c| c["type"] == kind && c["status"] == "True")
}

pub fn phase(object: &Value) -> &str {
    text(&object["status"]["phase"])
}

pub fn is_finished(pod: &Value) -> bool {
    matches!(phase(pod), "Succeeded" | "Failed")
}

pub fn is_healthy(pod: &Value) -> bool {
    has_condition(pod, "Ready") && !is_terminating(pod)
}

pub fn is_daemon(pod: &Value) -> bool {
    owner(pod)["kind"] == "DaemonSet"
}

pub fn requested_memory(pod: &Value) -> i64 {
    quantity(&pod["spec"]["containers"][0]["resources"]["requests"]["memory"])
}

/// The number of pods that an autoscaled Deployment needs.
pub fn load(deployment: &Value) -> i64 {
    quantity(&deployment["metadata"]["annotations"]["load"])
}

/// The key of a pod's claim.
pub fn claim_key(pod: &Value) -> String {
    let volume = &pod["spec"]["volumes"][0];
    let claim = match volume["ephemeral"].is_null() {
        true => text(&volume["persistentVolumeClaim"]["claimName"]).to_owned(),
        false => format!("{}-{}", name(pod), text(&volume["name"])),
    };
    format!("persistentvolumeclaims/{}/{claim}", namespace(pod))
}
