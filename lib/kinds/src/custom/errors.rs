//! Broken rules as upstream words them, bounded: what others send must not blow up an answer.

use std::fmt;
use std::io;

use serde_json::Value;

use crate::FieldError;
use crate::path::Path;

/// Broken rules told of one object; the others are counted.
pub const MAX_ERRORS: usize = 100;
/// Bytes of a value, a path or a list of choices that one message shows.
const MAX_SHOWN_BYTES: usize = 2_000;

/// The broken rules found so far.
#[derive(Default)]
pub(super) struct Errors {
    list: Vec<FieldError>,
    untold: usize,
}

impl Errors {
    pub(super) fn into_vec(mut self) -> Vec<FieldError> {
        if self.untold > 0 {
            let message = format!("Invalid value: \"\": and {} more errors", self.untold);
            self.list.push(error(String::from("<nil>"), "FieldValueInvalid", message));
        }
        self.list
    }

    pub(super) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(super) fn has_reason(&self, reasons: &[&str]) -> bool {
        self.list.iter().any(|error| reasons.contains(&error.reason))
    }

    pub(super) fn push(&mut self, error: FieldError) {
        if self.list.len() < MAX_ERRORS { self.list.push(error) } else { self.untold += 1 }
    }

    pub(super) fn extend(&mut self, errors: impl IntoIterator<Item = FieldError>) {
        errors.into_iter().for_each(|error| self.push(error));
    }

    fn add(&mut self, path: impl fmt::Display, reason: &'static str, message: String) {
        self.push(error(path.to_string(), reason, message));
    }

    /// `why` may be empty.
    pub(super) fn required(&mut self, path: impl fmt::Display, why: &str) {
        let colon = if why.is_empty() { "" } else { ": " };
        self.add(path, "FieldValueRequired", format!("Required value{colon}{why}"));
    }

    pub(super) fn invalid(&mut self, path: impl fmt::Display, value: &Value, why: &str) {
        let message = format!("Invalid value: {}: {why}", shown(value));
        self.add(path, "FieldValueInvalid", message);
    }

    pub(super) fn invalid_text(&mut self, path: impl fmt::Display, value: &str, why: &str) {
        self.invalid(path, &Value::from(value), why);
    }

    pub(super) fn not_supported(
        &mut self,
        path: impl fmt::Display,
        value: &Value,
        supported: &[&str],
    ) {
        self.add(path, "FieldValueNotSupported", unsupported(value, supported));
    }

    pub(super) fn forbidden(&mut self, path: impl fmt::Display, why: &str) {
        self.add(path, "FieldValueForbidden", format!("Forbidden: {why}"));
    }

    pub(super) fn duplicate(&mut self, path: impl fmt::Display, value: &Value) {
        self.add(path, "FieldValueDuplicate", format!("Duplicate value: {}", shown(value)));
    }

    pub(super) fn too_many(&mut self, path: impl fmt::Display, actual: usize, max: i64) {
        self.add(path, "FieldValueTooMany", too_many(actual, max));
    }
}

pub(super) fn error(field: String, reason: &'static str, message: String) -> FieldError {
    FieldError { field: cut(field), reason, message: cut(message) }
}

pub(super) fn unsupported(value: &Value, supported: &[&str]) -> String {
    let supported: Vec<String> = supported.iter().map(|s| format!("{s:?}")).collect();
    let supported = supported.join(", ");
    format!("Unsupported value: {}: supported values: {supported}", shown(value))
}

pub(super) fn too_many(actual: usize, max: i64) -> String {
    let items = if max == 1 { "item" } else { "items" };
    format!("Too many: {actual}: must have at most {max} {items}")
}

/// A text no longer than a message may be.
pub(super) fn cut(mut text: String) -> String {
    const MAX_BYTES: usize = 2 * MAX_SHOWN_BYTES;
    if text.len() > MAX_BYTES {
        let end = (0..=MAX_BYTES).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
        text.push_str("...");
    }
    text
}

/// A value as upstream shows it: JSON, but null in quotes.
pub(super) fn shown(value: &Value) -> String {
    match value {
        Value::Null => "\"null\"".to_owned(),
        Value::Number(_) => crate::gojson::shown(value),
        value => {
            let mut short = Short(Vec::new());
            let whole = serde_json::to_writer(&mut short, value).is_ok();
            let text = String::from_utf8_lossy(&short.0).into_owned();
            if whole { text } else { text + "..." }
        }
    }
}

/// Writes up to the limit and fails beyond, so that a huge value is not printed in vain.
struct Short(Vec<u8>);

impl io::Write for Short {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = MAX_SHOWN_BYTES.saturating_sub(self.0.len());
        if room == 0 {
            return Err(io::ErrorKind::WriteZero.into());
        }
        let taken = bytes.len().min(room);
        self.0.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A path, seen from what it stands in: `status`, or `spec.versions[0].schema...`.
pub(super) struct Below<'a>(pub(super) &'a str, pub(super) &'a Path<'a>);

impl fmt::Display for Below<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.1.to_string();
        match (self.0.is_empty(), path.is_empty()) {
            (true, _) => f.write_str(&path),
            (false, true) => f.write_str(self.0),
            (false, false) => write!(f, "{}.{path}", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn numbers_as_go_prints_them() {
        for (number, expected) in [
            (json!(3000000), "3000000"),
            (json!(3000000.5), "3.0000005e+06"),
            (json!(-2.5e-7), "-2.5e-07"),
        ] {
            assert_eq!(shown(&number), expected);
        }
    }

    #[test]
    fn a_huge_value_is_shown_in_part() {
        let huge = Value::from(vec![7; 1_000_000]);
        assert_eq!(shown(&huge).len(), MAX_SHOWN_BYTES + 3);
        assert_eq!(shown(&json!({"a": [1, null]})), r#"{"a":[1,null]}"#);
        assert_eq!(shown(&Value::Null), "\"null\"");
    }

    #[test]
    fn errors_are_counted_beyond_the_limit() {
        let mut errors = Errors::default();
        for _ in 0..MAX_ERRORS + 5 {
            errors.required("spec", "");
        }
        let list = errors.into_vec();
        assert_eq!(list.len(), MAX_ERRORS + 1);
        assert_eq!(list[MAX_ERRORS].message, "Invalid value: \"\": and 5 more errors");
    }
}
