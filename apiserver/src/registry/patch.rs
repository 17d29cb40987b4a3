//! Patches: the patch is put on the newest state, and what comes out is an update like any
//! other. A writer who was overtaken starts again from the new state.

use std::sync::Arc;

use serde_json::Value;
use skiff_client::{FieldValidation, Patch};
use skiff_proto::status::{Cause, Details, reason};
use skiff_proto::{Object, Status};

use super::guaranteed_update::Seen;
use super::request::WriteRequest;
use super::{Registry, field_managers};
use crate::json_patches::{self, PatchError};
use crate::meta;
use skiff_kinds::{KindRef, custom, size, zero_values};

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
        let (patch, problems) = Parsed::new(patch, &request)?;
        // A custom object is pruned and defaulted as a whole.
        let skips_spec = matches!(kind, KindRef::Builtin(_)) && !patch.may_change("spec");
        let mut transform = |seen: &Seen, may_skip: bool| -> Result<Option<Value>, Status> {
            let mut patched = match patch {
                Parsed::Json(_) => seen.versioned(),
                // These replace managedFields as a whole, if they have them at all.
                Parsed::Merge(_) | Parsed::Strategic(_) => copy_unmanaged(&seen.value, skips_spec),
            };
            patch.apply(kind, &mut patched)?;
            // They are half of the object, and an update without them keeps the stored ones.
            let managers = patched["metadata"].get(MANAGED);
            if managers.is_some() && managers == seen.value["metadata"].get(MANAGED) {
                field_managers::take(&mut patched);
            }
            if may_skip && problems.is_empty() && is_unchanged(&patched, seen, skips_spec) {
                return Ok(None);
            }
            let json = serde_json::to_vec(&patched).map_err(Status::internal)?;
            if !problems.is_empty() {
                let (_, unknown) =
                    kind.decode(&json, FieldValidation::Warn).map_err(undecodable)?;
                return Err(not_strict(&[&problems[..], &unknown].concat()));
            }
            let (mut new, warnings) = kind.decode(&json, validation).map_err(undecodable)?;
            request.context.warn_all(warnings);
            // Such a patch has replaced or removed the whole object, or all of its metadata.
            if meta::text(&new, "name").is_empty() {
                return Err(Status::bad_request(format!(
                    "the patch removes metadata.name, which must remain {:?}",
                    request.target.name
                )));
            }
            if skips_spec && let Some(spec) = seen.value.get("spec") {
                new["spec"] = spec.clone();
            }
            Ok(Some(new))
        };
        self.update_with(request, &mut transform).await
    }
}

const MANAGED: &str = "managedFields";

/// The members of a JSON object, except those with the given names.
fn members_except<'a>(
    object: &'a Value,
    names: &'a [&str],
) -> impl Iterator<Item = (&'a String, &'a Value)> {
    let members = object.as_object().into_iter().flatten();
    members.filter(|(name, _)| !names.contains(&name.as_str()))
}

/// A copy of an object without its managedFields. With `skips_spec`, it has no spec either.
fn copy_unmanaged(object: &Value, skips_spec: bool) -> Value {
    let copy = |object: &Value, skipped: &[&str]| -> Value {
        members_except(object, skipped).map(|(name, value)| (name, value.clone())).collect()
    };
    let mut copied = copy(object, if skips_spec { &["metadata", "spec"] } else { &["metadata"] });
    copied["metadata"] = copy(&object["metadata"], &[MANAGED]);
    copied
}

/// True if a patch has changed nothing. `patched` has managedFields only if they were changed.
fn is_unchanged(patched: &Value, seen: &Seen, skips_spec: bool) -> bool {
    let old = &seen.value;
    let skipped: &[&str] = if skips_spec { &["metadata", "spec"] } else { &["metadata"] };
    // A patch for another version is rejected even if it changes nothing.
    let version = patched["metadata"].get("resourceVersion");
    version.is_none_or(|version| *version == seen.entry.object.resource_version())
        && !seen.entry.outdated
        && members_except(&patched["metadata"], &["resourceVersion"])
            .eq(members_except(&old["metadata"], &[MANAGED]))
        && members_except(patched, skipped).eq(members_except(old, skipped))
}

/// A patch whose result cannot be decoded is invalid (422), where such an object would get a 400.
pub(super) fn undecodable(status: Status) -> Status {
    if status.code != 400 {
        return status;
    }
    let message = format!("Invalid value: {}", status.message);
    let mut invalid =
        Status::new(reason::INVALID, format!("the patch is invalid: {}", status.message));
    let cause = Cause { reason: "FieldValueInvalid".into(), message, field: "patch".into() };
    invalid.details = Some(Box::new(Details { causes: vec![cause], ..Details::default() }));
    invalid
}

/// The error for a patch with duplicate or unknown fields.
pub(super) fn not_strict(problems: &[String]) -> Status {
    undecodable(Status::bad_request(format!("strict decoding error: {}", problems.join(", "))))
}

impl Parsed {
    /// Also returns the duplicate and unknown fields of the patch itself, if the request must be
    /// rejected for them. Otherwise they become warnings, or are ignored.
    pub fn new(patch: &Patch, request: &WriteRequest<'_>) -> Result<(Self, Vec<String>), Status> {
        let mut problems = Vec::new();
        let parsed = Self::read(patch, &mut problems)?;
        match request.options.field_validation {
            FieldValidation::Strict => return Ok((parsed, problems)),
            FieldValidation::Warn => request.context.warn_all(problems),
            FieldValidation::Ignore => {}
        }
        Ok((parsed, Vec::new()))
    }

    fn read(patch: &Patch, problems: &mut Vec<String>) -> Result<Self, Status> {
        match patch {
            Patch::Json(json) => {
                let mut duplicates = Vec::new();
                let operations = read(json, &mut duplicates)?;
                let found = unknown_operation_fields(&operations).chain(duplicates);
                problems.extend(found.map(|problem| format!("json patch {problem}")));
                let patch: json_patch::Patch =
                    serde_json::from_value(operations).map_err(unreadable)?;
                if patch.0.len() > json_patches::MAX_OPERATIONS {
                    let message = PatchError::TooManyOperations(patch.0.len()).to_string();
                    return Err(Status::new(reason::REQUEST_ENTITY_TOO_LARGE, message));
                }
                Ok(Self::Json(patch))
            }
            Patch::Merge(json) => read(json, problems).map(Self::Merge),
            Patch::Strategic(json) => {
                // As in kube-apiserver, the URL alone decides the type. Ansible patches a Scale
                // with the kind of its Deployment.
                let mut patch = read(json, problems)?;
                if let Some(fields) = patch.as_object_mut() {
                    fields.retain(|name, _| name != "apiVersion" && name != "kind");
                }
                Ok(Self::Strategic(patch))
            }
            Patch::Apply { .. } => {
                Err(Status::internal("an apply patch can only be handled by server-side apply"))
            }
        }
    }

    /// False if the patch certainly leaves this top-level field as it is.
    fn may_change(&self, field: &str) -> bool {
        match self {
            Self::Merge(Value::Object(patch)) | Self::Strategic(Value::Object(patch)) => {
                // Directives such as `$patch: replace` remove fields that the patch does not name.
                patch.keys().any(|key| key == field || key.starts_with('$'))
            }
            _ => true,
        }
    }

    pub fn apply(&self, kind: &KindRef, object: &mut Value) -> Result<(), Status> {
        match self {
            Self::Json(patch) => {
                add_zero_values(object)?;
                json_patches::apply(object, &patch.0).map_err(unprocessable)
            }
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

/// A JSON patch may refer to any field that its client has read.
fn add_zero_values(object: &mut Value) -> Result<(), Status> {
    let text = |key: &str| object[key].as_str().unwrap_or_default();
    let json = serde_json::to_vec(&*object).map_err(Status::internal)?;
    if let Some(json) = zero_values::add(text("apiVersion"), text("kind"), &json) {
        *object = serde_json::from_slice(&json).map_err(Status::internal)?;
    }
    Ok(())
}

/// A client sends back the zero values that it has read. A template that differs only in those stays
/// as it is stored, so that the update replaces no pods.
pub(super) fn keep_equivalent_templates(new: &mut Value, old: &Value) -> Result<(), Status> {
    for field in ["template", "jobTemplate", "volumeClaimTemplates"] {
        let (Some(sent), Some(stored)) = (new["spec"].get(field), old["spec"].get(field)) else {
            continue;
        };
        let complete = |template: &Value| {
            let mut object = serde_json::json!({
                "apiVersion": old["apiVersion"], "kind": old["kind"], "spec": {field: template},
            });
            add_zero_values(&mut object).map(|()| object)
        };
        if sent != stored && complete(sent)? == complete(stored)? {
            new["spec"][field] = stored.clone();
        }
    }
    Ok(())
}

/// The last of a duplicate field counts.
fn read(json: &[u8], problems: &mut Vec<String>) -> Result<Value, Status> {
    size::check(json)?;
    let text = std::str::from_utf8(json).map_err(unreadable)?;
    let (patch, duplicates) = custom::json::read(text).map_err(unreadable)?;
    problems.extend(duplicates.iter().map(|path| format!("duplicate field \"{path}\"")));
    Ok(patch)
}

fn unreadable(error: impl std::fmt::Display) -> Status {
    Status::bad_request(format!("error decoding patch: {error}"))
}

fn unknown_operation_fields(operations: &Value) -> impl Iterator<Item = String> {
    const MAX_REPORTED: usize = 100;
    let operations = operations.as_array().into_iter().flatten().enumerate();
    let fields = operations.flat_map(|(index, operation)| {
        operation.as_object().into_iter().flatten().map(move |(name, _)| (index, name))
    });
    fields
        .filter(|(_, name)| !["op", "path", "from", "value"].contains(&name.as_str()))
        .map(|(index, name)| format!("unknown field \"[{index}].{name}\""))
        .take(MAX_REPORTED)
}

/// Upstream's answer to a JSON patch that does not fit the object.
fn unprocessable(why: PatchError) -> Status {
    let message = "the server rejected our request due to an error in our request";
    let mut status = Status::new(reason::INVALID, message);
    let cause = Cause {
        reason: "UnexpectedServerResponse".into(),
        message: why.to_string(),
        field: "patch".into(),
    };
    status.details = Some(Box::new(Details { causes: vec![cause], ..Details::default() }));
    status
}
