//! One served version of a custom kind: how its objects are read, completed and checked.

use std::borrow::Cow;
use std::sync::{Arc, OnceLock};

use serde_json::Value;
use skiff_proto::status::{Cause, Details, reason};
use skiff_proto::{FieldValidation, Status};

use super::cel::Validator;
use super::columns::{Cell, Column, columns};
use super::errors::{Errors, error};
use super::gateway::LazyType;
use super::metadata::{Document, cannot_be_handled, judge, read_document};
use super::scale::Scale;
use super::schema::Type;
use super::{defaults, lists, metadata, prune, validate};
use crate::builtin::shared::meta::validate_meta_update;
use crate::decode::Identity;
use crate::json_path::{self, Template};
use crate::rules::put;
use crate::validation::{flag, list, text};
use crate::{FieldError, lookup};

/// What the versions of a kind share.
#[derive(Debug, PartialEq, Eq)]
pub struct Names {
    pub group: Box<str>,
    pub plural: Box<str>,
    pub singular: Box<str>,
    pub kind: Box<str>,
    pub list_kind: Box<str>,
    pub short_names: Box<[Box<str>]>,
    pub categories: Box<[Box<str>]>,
    pub namespaced: bool,
}

#[derive(Debug)]
pub struct Version {
    pub names: Arc<Names>,
    pub name: Box<str>,
    pub served: bool,
    pub storage: bool,
    /// The warning to give with every answer.
    pub deprecation: Option<Box<str>>,
    schema: Schema,
    pub has_status: bool,
    pub scale: Option<Scale>,
    pub columns: Box<[Column]>,
    pub selectable: Box<[Selectable]>,
    rules: OnceLock<Option<Box<Validator>>>,
}

#[derive(Debug)]
pub(super) enum Schema {
    Built(Arc<Type>),
    Lazy(Arc<LazyType>),
}

/// A field that objects may be selected by: `spec.color`.
#[derive(Debug, Clone, PartialEq)]
pub struct Selectable {
    pub name: Box<str>,
    path: Template,
}

impl Version {
    pub(super) fn new(names: Arc<Names>, version: &Value, schema: Schema) -> Self {
        let status = version.get("subresources").and_then(|resources| resources.get("status"));
        let selectable = list(version, "selectableFields").iter().filter_map(|field| {
            let path = text(field, "jsonPath");
            let name = path.strip_prefix('.').unwrap_or(path).into();
            Some(Selectable { name, path: Template::expression(path).ok()? })
        });
        Self {
            names,
            name: text(version, "name").into(),
            served: flag(version, "served"),
            storage: flag(version, "storage"),
            deprecation: None,
            schema,
            has_status: status.is_some(),
            scale: Scale::of_version(version),
            columns: columns(version),
            selectable: selectable.collect(),
            rules: OnceLock::new(),
        }
    }

    pub fn type_(&self) -> &Arc<Type> {
        match &self.schema {
            Schema::Built(type_) => type_,
            Schema::Lazy(type_) => type_.get(),
        }
    }

    pub fn api_version(&self) -> String {
        format!("{}/{}", self.names.group, self.name)
    }

    /// Reads a client's JSON: pruned, its metadata read like any object's. What is unknown or
    /// stands there twice is refused when strict, else told as warnings.
    pub fn decode(
        &self,
        bytes: &[u8],
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        self.decode_with(bytes, validation, defaults::prune_nulls)
    }

    /// Like `decode`, but a null in a non-nullable field stays.
    pub fn decode_keeping_nulls(
        &self,
        bytes: &[u8],
        validation: FieldValidation,
    ) -> Result<(Value, Vec<String>), Status> {
        self.decode_with(bytes, validation, |_, _| ())
    }

    fn decode_with(
        &self,
        bytes: &[u8],
        validation: FieldValidation,
        prune_nulls: fn(&mut Value, &Type),
    ) -> Result<(Value, Vec<String>), Status> {
        let identity =
            Identity { group: &self.names.group, version: &self.name, kind: &self.names.kind };
        let Document { resource, rest, mut warnings } = read_document(identity, bytes, validation)?;
        let mut object = Value::Object(rest);
        let mut unknown = prune::prune(&mut object, self.type_());
        prune_nulls(&mut object, self.type_());
        metadata::coerce_embedded(&mut object, self.type_(), &mut unknown).map_err(|error| {
            cannot_be_handled(identity, &format!("{}: {}", error.field, error.message))
        })?;
        if let (Value::Object(object), Value::Object(resource)) = (&mut object, resource) {
            object.extend(resource);
        }
        warnings.extend(unknown.iter().map(|path| format!("unknown field \"{path}\"")));
        judge(identity, object, warnings, validation)
    }

    /// Fills in the schema's defaults.
    pub fn apply_defaults(&self, object: &mut Value) -> Result<(), Status> {
        defaults::apply(object, self.type_())
    }

    /// An object as this version shows it, whenever and in whatever version it was stored: the
    /// schema may have changed since. Conversion is that of strategy `None`.
    pub fn present(&self, stored: &mut Value) {
        put(stored, "apiVersion", Some(Value::from(self.api_version())));
        prune::prune(stored, self.type_());
        defaults::prune_nulls(stored, self.type_());
        metadata::repair_embedded(stored, self.type_());
        // With defaults that are too large an object is shown with some: it can still be deleted.
        let _ = defaults::apply(stored, self.type_());
    }

    /// An object of another version as one of this, as it is written to the store: what this
    /// version does not know goes.
    pub fn convert(&self, object: &mut Value) {
        put(object, "apiVersion", Some(Value::from(self.api_version())));
        prune::prune(object, self.type_());
    }

    /// A client that creates an object cannot set its status, if that has a subresource of its own:
    /// it begins with its default, as every read from the store would show it.
    pub fn prepare_for_create(&self, object: &mut Value) {
        if self.has_status {
            put(object, "status", defaults::of_field(self.type_(), "status"));
        }
    }

    pub fn prepare_for_update(&self, new: &mut Value, old: &Value) {
        if self.has_status {
            put(new, "status", old.get("status").cloned());
        }
    }

    /// Of an update of the status, everything but the status stays as it was.
    pub fn prepare_for_status_update(&self, new: &mut Value, old: &Value) {
        // Applying `status: null` to an object without a status changes nothing.
        let nullable = self.type_().field("status").is_none_or(|status| status.nullable);
        let keeps_null = nullable || old.get("status").is_some();
        let status = new.get("status").filter(|status| keeps_null || !status.is_null()).cloned();
        let of_metadata =
            |key: &str| new.get("metadata").and_then(|metadata| metadata.get(key)).cloned();
        let (managed, revision) = (of_metadata("managedFields"), of_metadata("resourceVersion"));
        let mut kept = old.clone();
        put(&mut kept, "status", status);
        if let Some(metadata) = kept.get_mut("metadata") {
            put(metadata, "managedFields", managed);
            // The caller compares it with the stored one.
            if revision.is_some() {
                put(metadata, "resourceVersion", revision);
            }
        }
        *new = kept;
    }

    /// Whether the change from `old` to `new`, both prepared, raises `metadata.generation`:
    /// anything but metadata does, a status without a subresource included.
    pub fn bumps_generation(&self, new: &Value, old: &Value) -> bool {
        fn rest(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
            object.as_object().into_iter().flatten().filter(|(key, _)| *key != "metadata")
        }
        rest(new).ne(rest(old))
    }

    pub fn validate_create(&self, object: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        self.validate_identity(&mut errors, object);
        if !errors.is_empty() {
            return errors.into_vec();
        }
        errors.extend(metadata::validate_object(object, self.names.namespaced));
        errors.extend(validate::validate(object, self.type_(), ""));
        if let Some(scale) = &self.scale {
            scale.validate_spec(&mut errors, object);
            scale.validate_status(&mut errors, object);
        }
        errors.extend(metadata::validate_embedded(object, self.type_(), false));
        errors.extend(lists::validate(object, self.type_()));
        self.validate_rules(&mut errors, object, None);
        errors.into_vec()
    }

    /// What `old` broke already and `new` has left as it was is forgiven.
    pub fn validate_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        self.validate_identity(&mut errors, new);
        if !errors.is_empty() {
            return errors.into_vec();
        }
        errors.extend(metadata::validate_object(new, self.names.namespaced));
        errors.extend(validate_meta_update(new, old));
        errors.extend(validate::validate_update(new, old, self.type_(), ""));
        if let Some(scale) = &self.scale {
            scale.validate_spec(&mut errors, new);
            scale.validate_status(&mut errors, new);
        }
        errors.extend(metadata::validate_embedded(new, self.type_(), false));
        self.validate_lists_update(&mut errors, new, old);
        self.validate_rules(&mut errors, new, Some(old));
        errors.into_vec()
    }

    pub fn validate_status_update(&self, new: &Value, old: &Value) -> Vec<FieldError> {
        let mut errors = Errors::default();
        self.validate_identity(&mut errors, new);
        if !errors.is_empty() {
            return errors.into_vec();
        }
        errors.extend(validate_meta_update(new, old));
        if let (Some(status), Some(type_)) = (new.get("status"), self.type_().field("status")) {
            errors.extend(match old.get("status") {
                Some(old) => validate::validate_update(status, old, type_, "status"),
                None => validate::validate(status, type_, "status"),
            });
        }
        if let Some(scale) = &self.scale {
            scale.validate_status(&mut errors, new);
        }
        self.validate_lists_update(&mut errors, new, old);
        self.validate_rules(&mut errors, new, Some(old));
        errors.into_vec()
    }

    fn rules(&self) -> Option<&Validator> {
        self.rules.get_or_init(|| Validator::new(self.type_()).map(Box::new)).as_deref()
    }

    /// Rules rely on the types and size limits of the schema, so they run only if those hold.
    fn validate_rules(&self, errors: &mut Errors, new: &Value, old: Option<&Value>) {
        const BLOCKING: [&str; 5] = [
            "FieldValueNotSupported",
            "FieldValueRequired",
            "FieldValueTooLong",
            "FieldValueTooMany",
            "FieldValueTypeInvalid",
        ];
        let Some(rules) = self.rules() else { return };
        if errors.has_reason(&BLOCKING) {
            let message = "Invalid value: null: some validation rules were not checked because the object was invalid; correct the existing errors to complete validation";
            return errors.push(error("<nil>".into(), "FieldValueInvalid", message.into()));
        }
        errors.extend(rules.validate(new, old).errors);
    }

    fn validate_lists_update(&self, errors: &mut Errors, new: &Value, old: &Value) {
        let found = lists::validate(new, self.type_());
        if !found.is_empty() && lists::validate(old, self.type_()).is_empty() {
            errors.extend(found);
        }
    }

    fn validate_identity(&self, errors: &mut Errors, object: &Value) {
        let api_version = self.api_version();
        for (key, expected) in [("kind", &*self.names.kind), ("apiVersion", &api_version)] {
            let found = text(object, key);
            if found != expected {
                errors.invalid_text(key, found, &format!("must be {expected}"));
            }
        }
    }

    /// Warnings about an object that is about to be written.
    pub fn warnings(&self, new: &Value, old: Option<&Value>) -> Vec<String> {
        let deprecation = self.deprecation.as_deref().map(str::to_owned);
        let rules = old.and_then(|_| self.rules());
        let ratcheted = rules.into_iter().flat_map(|rules| rules.validate(new, old).ratcheted);
        let ratcheted = ratcheted.map(|error| format!("{}: {}", error.field, error.message));
        deprecation
            .into_iter()
            .chain(metadata::finalizer_warnings(new, old))
            .chain(ratcheted)
            .collect()
    }

    /// `Invalid` with its causes, in upstream's words.
    pub fn invalid(&self, name: &str, errors: &[FieldError]) -> Status {
        invalid(&self.names.group, &self.names.kind, name, errors)
    }

    pub fn cells(&self, object: &Value) -> Vec<Cell> {
        self.columns.iter().map(|column| column.cell(object)).collect()
    }

    /// The text of a selectable field as upstream compares it, empty if there is none. `None`:
    /// objects cannot be selected by that field.
    pub fn field_text<'a>(&'a self, object: &'a Value, path: &str) -> Option<Cow<'a, str>> {
        let value = match path {
            "metadata.name" => lookup(object, path),
            "metadata.namespace" if self.names.namespaced => lookup(object, path),
            path => self.selectable.iter().find(|field| *field.name == *path)?.path.first(object),
        };
        Some(match value {
            None | Some(Value::Null) => Cow::Borrowed(""),
            Some(Value::String(text)) => Cow::Borrowed(text),
            Some(value) => Cow::Owned(json_path::text(value)),
        })
    }
}

/// The `Invalid` status (422) of an object: all broken rules at once.
pub(crate) fn invalid(group: &str, kind: &str, name: &str, errors: &[FieldError]) -> Status {
    let mut texts: Vec<String> = Vec::new();
    for error in errors {
        let text = format!("{}: {}", error.field, error.message);
        if !texts.contains(&text) {
            texts.push(text);
        }
    }
    let joined = match texts.as_slice() {
        [text] => text.clone(),
        texts => format!("[{}]", texts.join(", ")),
    };
    let message = format!("{kind}.{group} {name:?} is invalid: {joined}");
    let mut status = Status::new(reason::INVALID, message);
    let cause = |error: &FieldError| Cause {
        reason: error.reason.to_owned(),
        message: error.message.clone(),
        field: error.field.clone(),
    };
    status.details = Some(Box::new(Details {
        name: name.to_owned(),
        group: group.to_owned(),
        kind: kind.to_owned(),
        causes: errors.iter().map(cause).collect(),
        ..Details::default()
    }));
    status
}
