//! Server-side apply: a configuration is put on the object as it is now, or makes it. Which field
//! becomes whose, and what is a conflict, says `skiff_kinds::apply`.

use std::sync::Arc;

use serde_json::Value;
use skiff_client::{Result, WriteOptions};
use skiff_kinds::tree::{Duplicates, json_stream};
use skiff_kinds::{apply, size};
use skiff_proto::{FieldValidation, Object, Status};

use super::Registry;
use super::field_managers::{self, writer};
use super::guaranteed_update::Seen;
use super::request::WriteRequest;
use crate::meta;
use crate::storage::ObjectRef;

/// The configuration. What stands in it twice is refused when strict, else the last counts.
pub fn read(json: &[u8], validation: FieldValidation) -> Result<Value> {
    size::check(json)?;
    let broken =
        |why: &dyn std::fmt::Display| Status::bad_request(format!("error decoding YAML: {why}"));
    let text = std::str::from_utf8(json).map_err(|error| broken(&error))?;
    let duplicates = match validation {
        FieldValidation::Strict => Duplicates::Refused,
        FieldValidation::Warn | FieldValidation::Ignore => Duplicates::LastWins,
    };
    match json_stream(text, duplicates).into_iter().next() {
        Some(Ok(config @ Value::Object(_))) => Ok(config),
        Some(Ok(_)) | None => Err(broken(&"a configuration must be an object")),
        Some(Err(error)) => Err(broken(&error)),
    }
}

/// The object that a configuration makes where there is none.
fn first(object: ObjectRef<'_>, config: &Value, options: &WriteOptions) -> Result<Vec<u8>> {
    let (kind, name) = (object.kind, object.name);
    let uid = meta::text(config, "uid");
    if !uid.is_empty() {
        let why = format!(
            "uid mismatch: the provided object specified uid {uid}, and no existing object was found"
        );
        return Err(Status::conflict(kind.resource(), name, &why));
    }
    let writer = writer(&options.field_manager, "");
    let mut made = apply::apply(kind, None, config, &writer, false)?;
    match meta::text(&made, "name") {
        "" => meta::set(&mut made, "name", name),
        given if given == name => {}
        given => return Err(super::update::another_name(given, name)),
    }
    serde_json::to_vec(&made).map_err(Status::internal)
}

impl Registry {
    /// Applies a configuration to an existing object.
    pub(super) async fn apply(
        &self,
        request: WriteRequest<'_>,
        config: &Value,
        force: bool,
    ) -> Result<Arc<Object>> {
        let kind = request.target.kind;
        let writer = writer(&request.options.field_manager, request.subresource);
        let mut transform = |seen: &Seen, may_skip: bool| -> Result<Option<Value>> {
            let mut applied = apply::apply(kind, Some(&seen.value), config, &writer, force)?;
            if may_skip && apply::is_same(&applied, &seen.value) && !seen.entry.outdated {
                return Ok(None);
            }
            // The entries were just built, so they need no decoding.
            let entries = field_managers::take(&mut applied);
            let json = serde_json::to_vec(&applied).map_err(Status::internal)?;
            let (mut new, warnings) = request.ownership.decode(kind, &json, request.options)?;
            request.context.warn_all(warnings);
            field_managers::put(&mut new, entries);
            Ok(Some(new))
        };
        self.update_with(request, &mut transform).await
    }

    /// Creates an object from a configuration.
    pub(super) async fn create_by_apply(
        &self,
        request: WriteRequest<'_>,
        config: &Value,
    ) -> Result<Arc<Object>> {
        self.create(request, &first(request.target, config, request.options)?).await
    }
}
