//! Statuses that count pods: no count is negative, and a part is never more than its whole.

use serde_json::Value;

use crate::FieldError;
use crate::path::Path;
use crate::validation::{Errors, number};

pub(crate) const OF_ALL: &str = "cannot be greater than status.replicas";

/// The pods that a count is a part of.
type Parts<'a> = &'a [(&'a str, &'a str, &'a str)];

pub(crate) fn validate(
    new: &Value,
    old: &Value,
    counts: &[&str],
    parts: Parts<'_>,
) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (status, path) = (&new["status"], root.field("status"));
    let count = |key: &str| number(status, key).unwrap_or(0);
    for key in counts {
        errors.non_negative(&path.field(key), count(key));
    }
    for (part, whole, why) in parts {
        if count(part) > count(whole) {
            errors.invalid(&path.field(part), count(part), why);
        }
    }
    // Names are made with it: an earlier one would be taken.
    let collisions = "collisionCount";
    let before = number(&old["status"], collisions);
    if before.is_some_and(|before| number(status, collisions).is_none_or(|now| now < before)) {
        errors.invalid(&path.field(collisions), count(collisions), "cannot be decremented");
    }
    errors.into_vec()
}
