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
        let mut transform = |seen: &Seen, may_skip: bool| -> Result<Option<Value>, Status> {
            let mut patched = seen.versioned();
            patch.apply(kind, &mut patched)?;
            if !problems.is_empty() {
                let decoded = reread(kind, &mut patched, seen, FieldValidation::Warn, false)?;
                let unknown = decoded.map(|(_, warnings)| warnings).unwrap_or_default();
                return Err(not_strict(&[&problems[..], &unknown].concat()));
            }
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
    kind.decode(&json, validation).map(Some).map_err(undecodable)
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
