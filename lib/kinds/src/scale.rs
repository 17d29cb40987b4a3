//! The `scale` subresource: a workload seen as its number of replicas.

use serde_json::{Value, json};
use skiff_proto::FieldValidation;
use skiff_proto::status::{Cause, Details, reason};
use skiff_proto::{LabelSelector, Model, Status};

use super::decode::{Identity, decode_as};
use super::strategic_merge;
use super::validation::{number, text};
use crate::builtin::shared::meta::OBJECT_META;
use crate::field_table::tables;

tables! {
    // `autoscaling/v1`: the body of the `scale` subresource.
    /// The replica count of a workload, served as its scale subresource.
    pub(crate) static SCALE = "Scale" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &SCALE_SPEC).or_empty(),
        3: object("status", &SCALE_STATUS).or_empty(),
    }

    /// The desired replica count.
    static SCALE_SPEC = "ScaleSpec" {
        /// Desired number of pods.
        1: int32("replicas"),
    }

    /// The observed replica count.
    static SCALE_STATUS = "ScaleStatus" {
        /// Number of pods that currently exist.
        1: int32("replicas").required().or_int(0),
        /// Label selector of the pods, as a string.
        2: string("selector"),
    }
}

/// The `Scale` of a workload.
pub fn of(object: &Value) -> Value {
    let mut metadata = json!({});
    for key in ["name", "namespace", "uid", "resourceVersion", "creationTimestamp"] {
        if let Some(value) = object["metadata"].get(key) {
            metadata[key] = value.clone();
        }
    }
    let mut status = json!({"replicas": number(&object["status"], "replicas").unwrap_or(0)});
    let selector = match &object["spec"]["selector"] {
        // Of a time before label selectors.
        labels if object["kind"] == "ReplicationController" => json!({"matchLabels": labels}),
        selector => selector.clone(),
    };
    let selector = LabelSelector::from_value(&selector).ok();
    if let Some(selector) = selector.and_then(|s| s.compile().ok()).filter(|s| !s.is_empty()) {
        status["selector"] = json!(selector.to_string());
    }
    json!({
        "apiVersion": "autoscaling/v1",
        "kind": "Scale",
        "metadata": metadata,
        "spec": {"replicas": number(&object["spec"], "replicas").unwrap_or(0)},
        "status": status,
    })
}

/// Reads a client's `Scale`. Its resourceVersion, if any, is for the caller to compare.
pub fn decode(json: &[u8], validation: FieldValidation) -> Result<(Value, Vec<String>), Status> {
    let identity = Identity { group: "autoscaling", version: "v1", kind: "Scale" };
    decode_as(identity, &SCALE, json, validation)
}

/// A strategic merge patch of a `Scale`.
pub fn strategic_merge(scale: &mut Value, patch: &Value) -> Result<(), Status> {
    strategic_merge::apply(&SCALE, scale, patch)
        .map_err(|error| Status::bad_request(error.to_string()))
}

/// The replicas that a `Scale` asks for. An absent number means none, as zero.
pub fn replicas(scale: &Value) -> Result<i64, Status> {
    let replicas = number(&scale["spec"], "replicas").unwrap_or(0);
    if replicas < 0 {
        let name = text(&scale["metadata"], "name");
        let message = format!("Invalid value: {replicas}: must be greater than or equal to 0");
        let mut status = Status::new(
            reason::INVALID,
            format!("Scale.autoscaling {name:?} is invalid: spec.replicas: {message}"),
        );
        status.details = Some(Box::new(Details {
            name: name.to_owned(),
            group: "autoscaling".to_owned(),
            kind: "Scale".to_owned(),
            causes: vec![Cause {
                reason: "FieldValueInvalid".to_owned(),
                message,
                field: "spec.replicas".to_owned(),
            }],
            ..Details::default()
        }));
        return Err(status);
    }
    Ok(replicas)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workload_seen_as_its_scale() {
        let deployment = json!({
            "metadata": {"name": "web", "namespace": "default", "uid": "u", "resourceVersion": "7",
                         "labels": {"a": "b"}},
            "spec": {"replicas": 3, "selector": {"matchLabels": {"app": "web"}}},
            "status": {"replicas": 2},
        });
        let scale = of(&deployment);
        assert_eq!(
            scale,
            json!({
                "apiVersion": "autoscaling/v1", "kind": "Scale",
                "metadata": {"name": "web", "namespace": "default", "uid": "u", "resourceVersion": "7"},
                "spec": {"replicas": 3},
                "status": {"replicas": 2, "selector": "app=web"},
            })
        );
        let (read, _) =
            decode(scale.to_string().as_bytes(), FieldValidation::Strict).expect("reads");
        assert_eq!(read, scale);
        assert_eq!(replicas(&scale), Ok(3));
    }

    #[test]
    fn not_below_zero() {
        let scale = json!({"metadata": {"name": "web"}, "spec": {"replicas": -1}});
        let error = replicas(&scale).expect_err("refused");
        assert_eq!(
            error.message,
            "Scale.autoscaling \"web\" is invalid: spec.replicas: Invalid value: -1: must be greater than or equal to 0"
        );
    }
}
