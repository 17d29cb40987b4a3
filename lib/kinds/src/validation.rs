//! What the rules of kinds are written with: upstream's words for a broken rule, and readers of
//! fields that may be absent.

use std::fmt::Display;

use serde_json::{Map, Value};

use super::FieldError;
use super::path::Path;

/// The broken rules found so far.
#[derive(Default)]
pub struct Errors(Vec<FieldError>);

impl Errors {
    pub fn into_vec(self) -> Vec<FieldError> {
        self.0
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn add(&mut self, path: &Path<'_>, reason: &'static str, message: String) {
        self.0.push(FieldError { field: path.to_string(), reason, message });
    }

    /// `why` may be empty.
    pub fn required(&mut self, path: &Path<'_>, why: &str) {
        let colon = if why.is_empty() { "" } else { ": " };
        self.add(path, "FieldValueRequired", format!("Required value{colon}{why}"));
    }

    pub fn invalid(&mut self, path: &Path<'_>, value: impl Into<Value>, why: &str) {
        let (value, colon) = (value.into(), if why.is_empty() { "" } else { ": " });
        self.add(path, "FieldValueInvalid", format!("Invalid value: {value}{colon}{why}"));
    }

    pub fn not_supported(&mut self, path: &Path<'_>, value: &str, supported: &[&str]) {
        self.not_supported_as(path, format_args!("{value:?}"), supported);
    }

    /// Where upstream shows a whole object, and not the text in it that is wrong.
    pub fn not_supported_as(&mut self, path: &Path<'_>, shown: impl Display, supported: &[&str]) {
        let supported: Vec<String> = supported.iter().map(|s| format!("{s:?}")).collect();
        let supported = supported.join(", ");
        let message = format!("Unsupported value: {shown}: supported values: {supported}");
        self.add(path, "FieldValueNotSupported", message);
    }

    pub fn forbidden(&mut self, path: &Path<'_>, why: &str) {
        self.add(path, "FieldValueForbidden", format!("Forbidden: {why}"));
    }

    pub fn duplicate(&mut self, path: &Path<'_>, value: impl Into<Value>) {
        let value = value.into();
        self.add(path, "FieldValueDuplicate", format!("Duplicate value: {value}"));
    }

    pub fn not_found(&mut self, path: &Path<'_>, value: &str) {
        self.add(path, "FieldValueNotFound", format!("Not found: {value:?}"));
    }

    pub fn too_long(&mut self, path: &Path<'_>, bytes: usize) {
        let message = format!("Too long: may not be more than {bytes} bytes");
        self.add(path, "FieldValueTooLong", message);
    }

    pub fn too_many(&mut self, path: &Path<'_>, actual: usize, max: usize) {
        let message = format!("Too many: {actual}: must have at most {max} items");
        self.add(path, "FieldValueTooMany", message);
    }

    /// Each fault that a name check found is an `Invalid value` of its own.
    pub fn faults(&mut self, path: &Path<'_>, value: &str, faults: Vec<String>) {
        for fault in faults {
            self.invalid(path, value, &fault);
        }
    }

    /// A text that must be one of `supported`; absent is another rule's matter.
    pub fn one_of(&mut self, path: &Path<'_>, value: &str, supported: &[&str]) {
        if !supported.contains(&value) {
            self.not_supported(path, value, supported);
        }
    }

    /// The same, where upstream tells an empty one as missing.
    pub fn required_one_of(&mut self, path: &Path<'_>, value: &str, supported: &[&str]) {
        match value {
            "" => self.required(path, ""),
            value => self.one_of(path, value, supported),
        }
    }

    /// A text that may be left out, but not be empty: upstream has a pointer there.
    pub fn one_of_if_said(
        &mut self,
        path: &Path<'_>,
        object: &Value,
        key: &str,
        supported: &[&str],
    ) {
        if let Some(value) = object.get(key).and_then(Value::as_str) {
            self.one_of(&path.field(key), value, supported);
        }
    }

    pub fn non_negative(&mut self, path: &Path<'_>, value: i64) {
        if value < 0 {
            self.invalid(path, value, "must be greater than or equal to 0");
        }
    }

    pub fn immutable(&mut self, path: &Path<'_>, new: Option<&Value>, old: Option<&Value>) {
        if new != old {
            let shown = new.cloned().unwrap_or(Value::Null);
            self.invalid(path, shown, "field is immutable");
        }
    }
}

/// The text at `key`; empty if there is none.
pub fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object.get(key).and_then(Value::as_str).unwrap_or("")
}

pub fn number(object: &Value, key: &str) -> Option<i64> {
    object.get(key).and_then(Value::as_i64)
}

pub fn flag(object: &Value, key: &str) -> bool {
    object.get(key).and_then(Value::as_bool).unwrap_or(false)
}

/// The elements of the list at `key`; none if there is none.
pub fn list<'a>(object: &'a Value, key: &str) -> &'a [Value] {
    object.get(key).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

pub fn map<'a>(object: &'a Value, key: &str) -> Option<&'a Map<String, Value>> {
    object.get(key).and_then(Value::as_object)
}
