//! `pods/NAME/binding`: how a scheduler gives a pod to a node.

use serde_json::{Map, Value, json};
use skiff_proto::FieldValidation;
use skiff_proto::static_pod::MIRROR;
use skiff_proto::status::{Cause, Details, reason};
use skiff_proto::{Object, Resource, Status, Timestamp};

use super::decode::{Identity, decode_as};
use super::validation::{Errors, text};
use crate::builtin::core::pod::APP_ARMOR_ANNOTATION;
use crate::builtin::shared::meta::{self, OBJECT_META};
use crate::builtin::shared::references::OBJECT_REFERENCE;
use crate::field_table::tables;
use crate::path::Path;

tables! {
    // The body of `pods/NAME/binding`.
    /// Assigns the pod of the same name to a node.
    pub(crate) static BINDING = "Binding" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        /// Node to assign the pod to.
        2: object("target", &OBJECT_REFERENCE).required(),
    }
}

const RESOURCE: Resource = Resource::new("", "v1", "pods/binding");

/// What a scheduler asks for.
#[derive(Debug, Clone, PartialEq)]
pub struct Binding {
    /// Of the pod; empty: the one of the request.
    pub name: String,
    pub node: String,
    /// Empty: any pod of that name.
    pub uid: String,
    /// Empty: any version of the pod.
    resource_version: String,
    annotations: Map<String, Value>,
    labels: Map<String, Value>,
}

impl Binding {
    /// Reads and validates the body of the request.
    pub fn decode(json: &[u8], validation: FieldValidation) -> Result<Self, Status> {
        Self::from_body(&Self::decode_body(json, validation)?.0)
    }

    /// Returns the body of the request and the warnings.
    pub fn decode_body(
        json: &[u8],
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        let identity = Identity { group: "", version: "v1", kind: "Binding" };
        decode_as(identity, &BINDING, json, validation)
    }

    /// Validates a decoded body.
    pub fn from_body(body: &Value) -> Result<Self, Status> {
        let (metadata, target) = (&body["metadata"], &body["target"]);
        let kind = text(target, "kind");
        if !matches!(kind, "" | "Node") {
            let message =
                format!("Unsupported value: {kind:?}: supported values: \"Node\", \"<empty>\"");
            return Err(invalid(metadata, "target.kind", "FieldValueNotSupported", message));
        }
        if text(target, "name").is_empty() {
            let message = "Required value".to_owned();
            return Err(invalid(metadata, "target.name", "FieldValueRequired", message));
        }
        // A Binding's annotations are copied to the pod, after Pod Security has admitted it.
        let is_immutable = |key: &&String| key.starts_with(APP_ARMOR_ANNOTATION) || *key == MIRROR;
        let mut keys = metadata["annotations"].as_object().into_iter().flat_map(Map::keys);
        if let Some(key) = keys.find(is_immutable) {
            let field = format!("metadata.annotations[{key}]");
            let message = "Forbidden: may only be set when the pod is created".to_owned();
            return Err(invalid(metadata, &field, "FieldValueForbidden", message));
        }
        let labels = metadata["labels"].as_object();
        let mut errors = Errors::default();
        meta::labels(&mut errors, &Path::ROOT.field("metadata").field("labels"), labels);
        if let Some(error) = errors.into_vec().into_iter().next() {
            return Err(invalid(metadata, &error.field, error.reason, error.message));
        }
        Ok(Self {
            labels: labels.cloned().unwrap_or_default(),
            name: text(metadata, "name").to_owned(),
            node: text(target, "name").to_owned(),
            uid: text(metadata, "uid").to_owned(),
            resource_version: text(metadata, "resourceVersion").to_owned(),
            annotations: metadata
                .get("annotations")
                .and_then(Value::as_object)
                .cloned()
                .unwrap_or_default(),
        })
    }

    /// Fails with a conflict if the Binding is for another version of the pod.
    pub fn check_version(&self, pod: &Object) -> Result<(), Status> {
        let wanted = &self.resource_version;
        let found = pod.resource_version();
        if wanted.is_empty() || wanted == found {
            return Ok(());
        }
        let why = format!(
            "Precondition failed: ResourceVersion in precondition: {wanted}, ResourceVersion in object meta: {found}"
        );
        Err(Status::conflict(&RESOURCE, pod.name(), &why))
    }

    /// Gives `pod` to the node; a conflict if it has one, ends, or is gated.
    pub fn apply(&self, pod: &mut Value, now: Timestamp) -> Result<(), Status> {
        let name = text(&pod["metadata"], "name").to_owned();
        if !self.name.is_empty() && self.name != name {
            return Err(Status::bad_request("name in URL does not match name in Binding object"));
        }
        let conflict = |why: String| Err(Status::conflict(&RESOURCE, &name, &why));
        let uid = text(&pod["metadata"], "uid");
        if !self.uid.is_empty() && self.uid != uid {
            return conflict(format!(
                "Precondition failed: UID in precondition: {}, UID in object meta: {uid}",
                self.uid
            ));
        }
        if pod["metadata"].get("deletionTimestamp").is_some() {
            return conflict(format!("pod {name} is being deleted, cannot be assigned to a host"));
        }
        let bound = text(&pod["spec"], "nodeName");
        if !bound.is_empty() {
            return conflict(format!("pod {name} is already assigned to node {bound:?}"));
        }
        if !super::validation::list(&pod["spec"], "schedulingGates").is_empty() {
            return conflict(format!("pod {name} has non-empty .spec.schedulingGates"));
        }
        pod["spec"]["nodeName"] = json!(self.node);
        for (key, value) in &self.annotations {
            pod["metadata"]["annotations"][key] = value.clone();
        }
        for (key, value) in &self.labels {
            pod["metadata"]["labels"][key] = value.clone();
        }
        set_scheduled(&mut pod["status"], now);
        Ok(())
    }
}

fn invalid(metadata: &Value, field: &str, cause: &str, message: String) -> Status {
    let name = text(metadata, "name");
    let mut status =
        Status::new(reason::INVALID, format!("Binding {name:?} is invalid: {field}: {message}"));
    status.details = Some(Box::new(Details {
        name: name.to_owned(),
        kind: "Binding".to_owned(),
        causes: vec![Cause { reason: cause.to_owned(), message, field: field.to_owned() }],
        ..Details::default()
    }));
    status
}

fn set_scheduled(status: &mut Value, now: Timestamp) {
    if !status.is_object() {
        *status = json!({});
    }
    let condition =
        json!({"type": "PodScheduled", "status": "True", "lastTransitionTime": now.to_string()});
    if !status["conditions"].is_array() {
        status["conditions"] = json!([]);
    }
    // The room that was made for it is its own from here on.
    status.as_object_mut().map(|status| status.remove("nominatedNodeName"));
    let Some(conditions) = status["conditions"].as_array_mut() else { return };
    match conditions.iter_mut().find(|c| c["type"] == "PodScheduled") {
        Some(old) => *old = condition,
        None => conditions.push(condition),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Timestamp {
        Timestamp::parse("2024-05-01T10:00:00Z").expect("a time")
    }

    fn binding() -> Binding {
        let body = br#"{"metadata":{"name":"web"},"target":{"kind":"Node","name":"n1"}}"#;
        Binding::decode(body, FieldValidation::Strict).expect("decodes")
    }

    #[test]
    fn binds_once() {
        let mut pod = json!({"metadata": {"name": "web"}, "spec": {}, "status": {
            "nominatedNodeName": "n2",
            "conditions": [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}],
        }});
        binding().apply(&mut pod, now()).expect("binds");
        assert_eq!(pod["spec"]["nodeName"], "n1");
        assert_eq!(
            pod["status"],
            json!({"conditions": [{"type": "PodScheduled", "status": "True",
                                   "lastTransitionTime": "2024-05-01T10:00:00Z"}]})
        );
        let error = binding().apply(&mut pod, now()).expect_err("bound already");
        assert_eq!(
            (error.code, error.message.as_str()),
            (
                409,
                "Operation cannot be fulfilled on pods/binding \"web\": pod web is already assigned to node \"n1\""
            )
        );
    }

    #[test]
    fn leaves_pods_that_end_or_wait() {
        for pod in [
            json!({"metadata": {"name": "web", "deletionTimestamp": "2024-05-01T10:00:00Z"}, "spec": {}}),
            json!({"metadata": {"name": "web"}, "spec": {"schedulingGates": [{"name": "quota"}]}}),
        ] {
            let mut changed = pod.clone();
            assert!(binding().apply(&mut changed, now()).is_err_and(|e| e.is_conflict()));
            assert_eq!(changed, pod);
        }
    }

    #[test]
    fn cannot_set_the_immutable_annotations_of_a_pod() {
        let with = |key: &str| {
            let metadata = json!({"name": "web", "annotations": {key: "unconfined"}});
            Binding::from_body(&json!({"metadata": metadata, "target": {"name": "n1"}}))
        };
        assert!(with("example.com/note").is_ok());
        for key in [&format!("{APP_ARMOR_ANNOTATION}main"), MIRROR] {
            assert!(with(key).is_err_and(|error| error.code == 422), "{key}");
        }
    }

    #[test]
    fn needs_a_node() {
        for (body, expected) in [
            ("{\"target\":{}}", "Binding \"\" is invalid: target.name: Required value"),
            (
                "{\"target\":{\"kind\":\"Rack\",\"name\":\"n1\"}}",
                "Binding \"\" is invalid: target.kind: Unsupported value: \"Rack\": supported values: \"Node\", \"<empty>\"",
            ),
        ] {
            let error = Binding::decode(body.as_bytes(), FieldValidation::Strict).expect_err(body);
            assert_eq!(error.message, expected);
        }
    }
}
