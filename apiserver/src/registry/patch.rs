//! Patches: the patch is put on the newest state, and what comes out is an update like any
//! other. A writer who was overtaken starts again from the new state.

use std::sync::Arc;

use serde_json::{Map, Value};
use skiff_client::{FieldValidation, Patch};
use skiff_proto::status::{Cause, Details, reason};
use skiff_proto::{Object, Status};

use super::guaranteed_update::Seen;
use super::request::WriteRequest;
use super::{Registry, field_managers};
use crate::meta;
use skiff_kinds::{KindRef, size};

/// As upstream: more operations in one JSON patch are refused.
const MAX_JSON_PATCH_OPERATIONS: usize = 10_000;

/// As upstream: what the copies of one JSON patch add to the object. Without it twenty copies,
/// each of which doubles the object, would take all memory.
const MAX_COPY_BYTES: usize = 3 << 20;

/// A patch, read once for all tries.
pub enum Parsed {
    Json(json_patch::Patch),
    Merge(Value),
    Strategic(Value),
}

impl Registry {
    pub(super) async fn patch(
        &self,
        request: WriteRequest<'_>,
        patch: &Patch,
    ) -> Result<Arc<Object>, Status> {
        let (kind, validation) = (request.target.kind, request.options.field_validation);
        let patch = Parsed::new(patch)?;
        let mut transform = |seen: &Seen, may_skip: bool| -> Result<Option<Value>, Status> {
            let mut patched = seen.versioned();
            patch.apply(kind, &mut patched)?;
            let decoded = reread(kind, &mut patched, seen, validation, may_skip)?;
            Ok(decoded.map(|(new, warnings)| {
                request.context.warn_all(warnings);
                new
            }))
        };
        self.update_with(request, &mut transform).await
    }
}

const ENTRIES: &str = "/metadata/managedFields";

/// The patched object as the kind's own decoder sees it; `None` if it is unchanged and
/// `may_skip` is set.
fn reread(
    kind: &KindRef,
    patched: &mut Value,
    seen: &Seen,
    validation: FieldValidation,
    may_skip: bool,
) -> Result<Option<(Value, Vec<String>)>, Status> {
    let version = meta::remove(patched, "resourceVersion");
    // A patch for another version is refused also where it changes nothing.
    let is_for_this = version.as_ref().is_none_or(|v| *v == seen.entry.object.resource_version());
    if may_skip && *patched == seen.value && is_for_this && !seen.entry.outdated {
        return Ok(None);
    }
    if let Some(version) = version {
        meta::set(patched, "resourceVersion", version);
    }
    // Nearly always the patch is not about them, and they are half of the object. Those that an
    // object does not tell stay as they are.
    if patched.pointer(ENTRIES) == seen.value.pointer(ENTRIES) {
        field_managers::take(patched);
    }
    let json = serde_json::to_vec(patched).map_err(Status::internal)?;
    kind.decode(&json, validation).map(Some)
}

impl Parsed {
    pub fn new(patch: &Patch) -> Result<Self, Status> {
        match patch {
            Patch::Json(json) => {
                let patch: json_patch::Patch = read(json)?;
                if patch.0.len() > MAX_JSON_PATCH_OPERATIONS {
                    let message = format!(
                        "The allowed maximum operations in a JSON patch is {MAX_JSON_PATCH_OPERATIONS}, got {}",
                        patch.0.len()
                    );
                    return Err(Status::new(reason::REQUEST_ENTITY_TOO_LARGE, message));
                }
                Ok(Self::Json(patch))
            }
            Patch::Merge(json) => read(json).map(Self::Merge),
            Patch::Strategic(json) => read(json).map(Self::Strategic),
            Patch::Apply { .. } => {
                Err(Status::internal("an apply patch can only be handled by server-side apply"))
            }
        }
    }

    pub fn apply(&self, kind: &KindRef, object: &mut Value) -> Result<(), Status> {
        match self {
            Self::Json(patch) => apply_operations(object, &patch.0).map_err(unprocessable),
            Self::Merge(patch) => {
                json_patch::merge(object, patch);
                Ok(())
            }
            Self::Strategic(patch) => kind.strategic_merge(object, patch),
        }?;
        if object.is_object() {
            Ok(())
        } else {
            Err(Status::bad_request("the result of the patch is not an object"))
        }
    }
}

fn read<T: serde::de::DeserializeOwned>(json: &[u8]) -> Result<T, Status> {
    size::check(json)?;
    serde_json::from_slice(json)
        .map_err(|error| Status::bad_request(format!("error decoding patch: {error}")))
}

/// One after the other; after a failure `object` is to be thrown away. (The library's `patch`
/// undoes what it did, and panics where a move has removed its own origin.)
fn apply_operations(
    object: &mut Value,
    operations: &[json_patch::PatchOperation],
) -> Result<(), String> {
    let mut copied = 0;
    for (at, operation) in operations.iter().enumerate() {
        if let json_patch::PatchOperation::Copy(copy) = operation {
            copied += object.pointer(copy.from.as_str()).map_or(0, |value| value.to_string().len());
            if copied > MAX_COPY_BYTES {
                return Err(format!(
                    "Unable to complete the copy, the accumulated size increase of copy is {copied}, exceeding the limit {MAX_COPY_BYTES}"
                ));
            }
        }
        // Upstream's library takes a member that is missing for null, which RFC 6902 does not.
        // Operators rely on it: kube-rs tests `/metadata/finalizers` for null before it adds one.
        if let Some((members, name)) = missing_member(object, operation) {
            match operation {
                json_patch::PatchOperation::Test(test) if test.value.is_null() => continue,
                json_patch::PatchOperation::Replace(_) => drop(members.insert(name, Value::Null)),
                _ => {}
            }
        }
        json_patch::patch_unsafe(object, std::slice::from_ref(operation)).map_err(
            |mut error| {
                error.operation = at;
                error.to_string()
            },
        )?;
    }
    Ok(())
}

/// The JSON object that an operation is about, and the name of the member, if the object lacks it.
fn missing_member<'o>(
    object: &'o mut Value,
    operation: &json_patch::PatchOperation,
) -> Option<(&'o mut Map<String, Value>, String)> {
    let (above, name) = operation.path().split_back()?;
    let members = object.pointer_mut(above.as_str())?.as_object_mut()?;
    let name = name.decoded().into_owned();
    (!members.contains_key(&name)).then_some((members, name))
}

/// Upstream's answer to a JSON patch that does not fit the object.
fn unprocessable(why: String) -> Status {
    let message = "the server rejected our request due to an error in our request";
    let mut status = Status::new(reason::INVALID, message);
    let cause =
        Cause { reason: "UnexpectedServerResponse".into(), message: why, field: "patch".into() };
    status.details = Some(Box::new(Details { causes: vec![cause], ..Details::default() }));
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn apply(object: &mut Value, operations: Value) -> Result<(), String> {
        let operations: json_patch::Patch = serde_json::from_value(operations).expect("a patch");
        apply_operations(object, &operations.0)
    }

    #[test]
    fn a_missing_member_is_null_to_test_and_replace() {
        let mut object = json!({"metadata": {}});
        let first = json!([
            {"op": "test", "path": "/metadata/finalizers", "value": null},
            {"op": "replace", "path": "/metadata/finalizers", "value": ["a"]}
        ]);
        assert_eq!(apply(&mut object, first.clone()), Ok(()));
        assert_eq!(object, json!({"metadata": {"finalizers": ["a"]}}));
        assert!(apply(&mut object, first.clone()).is_err(), "not null any more");
        assert!(apply(&mut json!({}), first).is_err(), "the member above is missing");
    }

    #[test]
    fn copies_that_double_the_object_end_at_upstreams_limit() {
        let copy = |n| json!({"op": "copy", "from": "/data", "path": format!("/data/x{n}")});
        let doubling = |times: usize| Value::Array((0..times).map(copy).collect());
        let object = json!({"data": {"a": "x".repeat(100)}});
        assert_eq!(apply(&mut object.clone(), doubling(10)), Ok(()));
        let refused = apply(&mut object.clone(), doubling(40)).expect_err("too large");
        assert!(refused.starts_with("Unable to complete the copy"), "{refused}");
        // From nowhere is an error, and no panic.
        let nowhere = json!([{"op": "copy", "from": "/no", "path": "/a"}]);
        assert!(apply(&mut object.clone(), nowhere).is_err());
    }

    #[test]
    fn a_patch_that_fails_after_it_moved_its_own_parent_away_is_an_error() {
        let mut object = json!({"metadata": {"labels": {"a": "b"}}});
        let patch = json!([
            {"op": "move", "from": "/metadata/labels", "path": "/metadata"},
            {"op": "test", "path": "/metadata/labels", "value": 1}
        ]);
        let refused = apply(&mut object, patch).expect_err("fails");
        assert!(
            refused.starts_with("operation '/1' failed at path '/metadata/labels'"),
            "{refused}"
        );
    }
}
