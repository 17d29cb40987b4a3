//! A request as webhooks and CEL expressions see it.

use serde_json::{Value, json};
use skiff_kinds::KindRef;
use skiff_proto::Resource;

use super::Match;
use crate::admission::{AdmissionRequest, ObjectKind};
use crate::authn::User;

/// The CEL variable `request`: an AdmissionReview's request without `uid` and the objects.
pub fn request_variable(request: &AdmissionRequest<'_>, found: &Match) -> Value {
    let resource =
        |of: &Resource| json!({"group": of.group, "version": of.version, "resource": of.plural});
    let kind = |of: ObjectKind<'_>| {
        let (group, version, kind) = of.gvk();
        json!({"group": group, "version": version, "kind": kind})
    };
    let User { name, uid, groups, extra } = request.user();
    let user = json!({"username": name, "uid": uid, "groups": groups, "extra": extra});
    without_empty(json!({
        "kind": kind(found.kind(request)),
        "resource": resource(found.equivalent.as_ref().map_or(request.resource, KindRef::resource)),
        "subResource": request.subresource,
        "requestKind": kind(request.kind),
        "requestResource": resource(request.resource),
        "requestSubResource": request.subresource,
        "name": request.name,
        "namespace": request.review_namespace(),
        "operation": request.operation.as_str(),
        "userInfo": without_empty(user),
        "dryRun": request.dry_run(),
        "options": request.review_options(),
    }))
}

/// Removes the fields that Go's `omitempty` would.
fn without_empty(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| match value {
            Value::String(text) => !text.is_empty(),
            Value::Array(items) => !items.is_empty(),
            Value::Object(fields) => !fields.is_empty(),
            _ => true,
        });
    }
    object
}
