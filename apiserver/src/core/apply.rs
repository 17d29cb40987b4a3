//! Server-side apply: a configuration is put on the object as it is now, or makes it. Which field
//! becomes whose, and what is a conflict, says `skiff_kinds::apply`.

use serde_json::{Value, json};
use skiff_client::{Result, Target, WriteOptions, Written};
use skiff_kinds::tree::{Duplicates, json_stream};
use skiff_kinds::{KindRef, apply, scale, size};
use skiff_proto::status::reason;
use skiff_proto::{FieldSelector, FieldValidation, Status};

use super::caller::{Caller, object_ref, part, scope};
use super::field_managers::{self, Ownership, writer};
use super::stored::{Next, ObjectRef};
use super::update::Edit;
use super::{Core, meta};

/// Tries while others make and delete the object.
const MAX_ATTEMPTS: usize = 16;

impl Caller {
    /// Whoever applies what is not there yet must be allowed to create it.
    pub(super) async fn apply(
        &self,
        kind: &KindRef,
        target: &Target,
        config: &[u8],
        force: bool,
        options: &WriteOptions,
    ) -> Result<Written> {
        let config = read(config, options.field_validation)?;
        let object = object_ref(kind, target);
        if target.subresource == "scale" && kind.serves("scale") {
            return self.core.apply_scale(object, &config, force, options).await;
        }
        let part = part(kind, &target.subresource)?;
        let (ownership, dry_run) = (Ownership::Applied, options.dry_run);
        let edit = Edit { by: &self.user, target: object, part, ownership, dry_run };
        for _ in 0..MAX_ATTEMPTS {
            let applied = self.core.apply(edit, &config, force, options).await;
            let absent = matches!(&applied, Err(status) if status.is_not_found());
            if !absent || !target.subresource.is_empty() {
                return applied;
            }
            self.allow("create", target, &FieldSelector::default()).await?;
            let json = first(object, &config, options)?;
            let namespace = scope(kind, target);
            let made =
                self.core.create(&self.user, kind, namespace, &json, options, edit.ownership);
            match made.await {
                // Somebody else was faster.
                Err(status) if status.is(reason::ALREADY_EXISTS) => {}
                made => return made,
            }
        }
        Err(Status::modified(kind.resource(), object.name))
    }
}

/// The configuration. What stands in it twice is refused when strict, else the last counts.
fn read(json: &[u8], validation: FieldValidation) -> Result<Value> {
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

impl Core {
    async fn apply(
        &self,
        edit: Edit<'_>,
        config: &Value,
        force: bool,
        options: &WriteOptions,
    ) -> Result<Written> {
        let kind = edit.target.kind;
        self.ready_to_change(edit).await?;
        let writer = writer(&options.field_manager, edit.part.subresource());
        let mut warnings = Vec::new();
        let changed = self.change(edit.target, options.dry_run, |seen| {
            let mut applied = apply::apply(kind, Some(&seen.value), config, &writer, force)?;
            if apply::is_same(&applied, &seen.value) && !seen.entry.outdated {
                return Ok(Next::Keep);
            }
            // What was made here need not be read again.
            let entries = field_managers::take(&mut applied);
            let json = serde_json::to_vec(&applied).map_err(Status::internal)?;
            let (mut new, decoding) = edit.ownership.decode(kind, &json, options)?;
            field_managers::put(&mut new, entries);
            let next = self.replace(edit, new, seen, &mut warnings);
            warnings.splice(..0, decoding);
            next
        });
        let object = changed.await?.object;
        Ok(Written { object, warnings, created: false })
    }

    /// A `Scale` is a configuration of one field.
    async fn apply_scale(
        &self,
        target: ObjectRef<'_>,
        config: &Value,
        force: bool,
        options: &WriteOptions,
    ) -> Result<Written> {
        let json = serde_json::to_vec(config).map_err(Status::internal)?;
        let (scale, warnings) = scale::decode(&json, options.field_validation)?;
        let kind = target.kind;
        let mut config = json!({
            "apiVersion": kind.resource().api_version(), "kind": kind.name(),
            "metadata": {"name": target.name}, "spec": {},
        });
        kind.set_scale(&mut config, &scale)?;
        let writer = writer(&options.field_manager, "scale");
        let changed = self.change(target, options.dry_run, |seen| {
            super::scale::check_identity(target, seen, &scale)?;
            let applied = apply::apply(kind, Some(&seen.value), &config, &writer, force)?;
            super::scale::scaled(target, seen, applied)
        });
        let object = super::scale::scale_object(target, &changed.await?.object)?;
        Ok(Written { object, warnings, created: false })
    }
}
