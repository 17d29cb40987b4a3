//! Validation of lists of `metav1.Condition`.

use std::collections::HashSet;

use serde_json::Value;

use super::names::qualified_name;
use crate::path::Path;
use crate::validation::{Errors, number, text};

const MAX_REASON_BYTES: usize = 1024;
const MAX_MESSAGE_BYTES: usize = 32 * 1024;
const REASON_FORMAT: &str = "a condition reason must start with alphabetic character, optionally followed by a string of alphanumeric characters or '_,:', and must end with an alphanumeric character or '_' (e.g. 'my_name',  or 'MY_NAME',  or 'MyName',  or 'ReasonA,ReasonB',  or 'ReasonA:ReasonB', regex used for validation is '[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?')";

pub(crate) fn validate(errors: &mut Errors, path: &Path<'_>, conditions: &[Value]) {
    let mut types = HashSet::new();
    for (at, condition) in conditions.iter().enumerate() {
        let path = path.index(at);
        let name = text(condition, "type");
        if !types.insert(name) {
            errors.duplicate(&path.field("type"), name);
        }
        errors.faults(&path.field("type"), name, qualified_name(name));
        let status = text(condition, "status");
        errors.one_of(&path.field("status"), status, &["False", "True", "Unknown"]);
        if let Some(generation @ ..0) = number(condition, "observedGeneration") {
            let why = "must be greater than or equal to zero";
            errors.invalid(&path.field("observedGeneration"), generation, why);
        }
        if text(condition, "lastTransitionTime").is_empty() {
            errors.required(&path.field("lastTransitionTime"), "");
        }
        match text(condition, "reason") {
            "" => errors.required(&path.field("reason"), ""),
            reason if is_reason(reason) => {}
            reason => errors.invalid(&path.field("reason"), reason, REASON_FORMAT),
        }
        for (key, max_bytes) in [("reason", MAX_REASON_BYTES), ("message", MAX_MESSAGE_BYTES)] {
            if text(condition, key).len() > max_bytes {
                errors.too_long(&path.field(key), max_bytes);
            }
        }
    }
}

fn is_reason(reason: &str) -> bool {
    reason.starts_with(|c: char| c.is_ascii_alphabetic())
        && !reason.ends_with([',', ':'])
        && reason.chars().all(|c| c.is_ascii_alphanumeric() || "_,:".contains(c))
}
