//! A value against its type, in upstream's words. Whether a branch of `anyOf` and its like
//! holds is tried without writing errors; only the branch that fits best tells its own.
//!
//! On an update, what was broken before and has not changed is not held against the object.

mod scalars;

use std::collections::HashMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use super::errors::{self, Below};
use super::schema::{Additional, Checks, ListType, Logic, Type};
use crate::FieldError;
use crate::path::Path;

/// Values looked at in one object, those of every tried branch included.
const MAX_STEPS: u64 = 20_000_000;

/// The rules of `type_` that `value` breaks. `prefix` is the path of `value` itself, as errors
/// tell it: empty for a whole object, `status` for its status.
pub fn validate(value: &Value, type_: &Type, prefix: &str) -> Vec<FieldError> {
    let mut checker = Checker::new(prefix);
    checker.value(type_, value, None, &Path::ROOT);
    checker.finish()
}

/// The same, but what is broken in the same way in `old` does not count.
pub fn validate_update(value: &Value, old: &Value, type_: &Type, prefix: &str) -> Vec<FieldError> {
    let mut checker = Checker::new(prefix);
    checker.child(type_, value, Some(old), &Path::ROOT);
    checker.finish()
}

struct Checker<'p> {
    prefix: &'p str,
    errors: Vec<FieldError>,
    /// Errors found, told or not.
    failures: usize,
    /// Checks done: of several branches that fail, the one with most is the one meant.
    matches: u64,
    steps: u64,
    quiet: bool,
}

/// How far the errors had come.
#[derive(Clone, Copy)]
struct Mark {
    errors: usize,
    failures: usize,
}

struct Trial {
    valid: bool,
    matches: u64,
}

impl<'p> Checker<'p> {
    fn new(prefix: &'p str) -> Self {
        Self { prefix, errors: Vec::new(), failures: 0, matches: 0, steps: 0, quiet: false }
    }

    fn finish(mut self) -> Vec<FieldError> {
        if self.steps > MAX_STEPS {
            let why = format!("the schema needs more than {MAX_STEPS} steps for this object");
            let field = if self.prefix.is_empty() { "<nil>" } else { self.prefix };
            let message = format!("Invalid value: \"\": {why}");
            self.errors.push(errors::error(field.to_owned(), "FieldValueInvalid", message));
        }
        self.errors
    }

    fn mark(&self) -> Mark {
        Mark { errors: self.errors.len(), failures: self.failures }
    }

    fn reset(&mut self, mark: Mark) {
        self.errors.truncate(mark.errors);
        self.failures = mark.failures;
    }

    /// A broken rule; `message` is made only if it is told.
    fn fail(
        &mut self,
        path: &Path<'_>,
        reason: &'static str,
        message: impl FnOnce(&str) -> String,
    ) {
        self.failures += 1;
        if self.quiet || self.errors.len() >= errors::MAX_ERRORS {
            return;
        }
        let field = Below(self.prefix, path).to_string();
        let message = message(&path.to_string());
        self.told(errors::error(field, reason, message));
    }

    fn invalid(&mut self, path: &Path<'_>, value: &Value, why: impl FnOnce(&str) -> String) {
        self.fail(path, "FieldValueInvalid", |place| {
            format!("Invalid value: {}: {}", errors::shown(value), why(place))
        });
    }

    fn wrong_type(&mut self, path: &Path<'_>, expected: &str, found: &str) {
        self.fail(path, "FieldValueTypeInvalid", |place| {
            format!(
                "Invalid value: {found:?}: {place} in body must be of type {expected}: {found:?}"
            )
        });
    }

    /// An error that upstream tells without its field.
    fn invalid_somewhere(&mut self, path: &Path<'_>, why: impl FnOnce(&str) -> String) {
        self.failures += 1;
        if self.quiet || self.errors.len() >= errors::MAX_ERRORS {
            return;
        }
        let field = if self.prefix.is_empty() { "<nil>" } else { self.prefix };
        let message = format!("Invalid value: \"\": {}", why(&path.to_string()));
        self.told(errors::error(field.to_owned(), "FieldValueInvalid", message));
    }

    fn told(&mut self, error: FieldError) {
        if !self.errors.contains(&error) {
            self.errors.push(error);
        }
    }

    /// A field or an element. What it broke before and still has unchanged is forgiven.
    fn child(&mut self, type_: &Type, value: &Value, old: Option<&Value>, path: &Path<'_>) {
        let mark = self.mark();
        self.value(type_, value, old, path);
        if self.failures > mark.failures && old == Some(value) {
            self.reset(mark);
        }
    }

    fn value(&mut self, type_: &Type, value: &Value, old: Option<&Value>, path: &Path<'_>) {
        self.steps += 1;
        if self.steps > MAX_STEPS {
            // Told at the end, whatever is forgiven or tried in silence.
            self.failures += 1;
            return;
        }
        let checks = type_.checks.as_deref();
        self.type_(type_, checks, value, path);
        if value.is_null() {
            self.values(checks, value, path);
            return;
        }
        self.matches += 2;
        if let Some(logic) = checks.and_then(|checks| checks.logic.as_deref()) {
            self.logic(logic, value, old, path);
        }
        match value {
            Value::String(text) => self.text(checks, text, path),
            Value::Number(_) => self.number(type_, checks, value, path),
            Value::Array(list) => self.array(type_, checks, list, old, path),
            _ => {}
        }
        self.values(checks, value, path);
        if let Value::Object(object) = value {
            self.object(type_, checks, object, old, path);
        }
        self.matches += 2;
    }

    fn values(&mut self, checks: Option<&Checks>, value: &Value, path: &Path<'_>) {
        let Some(checks) = checks.filter(|checks| !checks.values.is_empty()) else { return };
        if checks.values.iter().any(|allowed| scalars::same(allowed, value)) {
            return;
        }
        self.fail(path, "FieldValueNotSupported", |_| {
            let choices: Vec<String> = checks.values.iter().map(choice).collect();
            let choices: Vec<&str> = choices.iter().map(String::as_str).collect();
            errors::unsupported(value, &choices)
        });
    }

    fn array(
        &mut self,
        type_: &Type,
        checks: Option<&Checks>,
        list: &[Value],
        old: Option<&Value>,
        path: &Path<'_>,
    ) {
        if let Some(items) = &type_.items {
            let old = Correlated::new(type_, old);
            for (at, value) in list.iter().enumerate() {
                self.child(items, value, old.of(value), &path.index(at));
            }
        }
        self.matches += 2;
        let Some(sizes) = checks.and_then(|checks| checks.sizes.as_deref()) else { return };
        let count = list.len();
        if let Some(min) = sizes.min_items.filter(|min| (count as i64) < *min) {
            self.invalid(path, &count.into(), |place| {
                format!("{place} in body should have at least {min} items")
            });
        }
        if let Some(max) = sizes.max_items.filter(|max| count as i64 > *max) {
            self.fail(path, "FieldValueTooMany", |_| errors::too_many(count, max));
        }
    }

    fn object(
        &mut self,
        type_: &Type,
        checks: Option<&Checks>,
        object: &Map<String, Value>,
        old: Option<&Value>,
        path: &Path<'_>,
    ) {
        self.matches += 1;
        let count = object.len();
        if let Some(sizes) = checks.and_then(|checks| checks.sizes.as_deref()) {
            if let Some(min) = sizes.min_properties.filter(|min| (count as i64) < *min) {
                self.invalid(path, &count.into(), |place| {
                    format!("{place} in body should have at least {min} properties")
                });
            }
            if let Some(max) = sizes.max_properties.filter(|max| count as i64 > *max) {
                self.fail(path, "FieldValueTooMany", |_| errors::too_many(count, max));
            }
        }
        for (key, value) in object {
            let old = old.and_then(|old| old.get(key));
            if let Some(below) = type_.below(key) {
                self.child(below, value, old, &path.field(key));
            } else if type_.additional == Additional::Forbidden {
                self.invalid(path, &key.as_str().into(), |place| {
                    format!("{place}.{key} in body is a forbidden property")
                });
            }
        }
        for name in checks.map_or(&[][..], |checks| &checks.required) {
            if !object.contains_key(&**name) {
                self.fail(&path.field(name), "FieldValueRequired", |_| "Required value".to_owned());
            }
        }
    }

    /// Whether a branch holds, without a word.
    fn trial(
        &mut self,
        type_: &Type,
        value: &Value,
        old: Option<&Value>,
        path: &Path<'_>,
    ) -> Trial {
        let mark = self.mark();
        let quiet = std::mem::replace(&mut self.quiet, true);
        let matches = std::mem::take(&mut self.matches);
        self.value(type_, value, old, path);
        let trial = Trial { valid: self.failures == mark.failures, matches: self.matches };
        self.reset(mark);
        self.quiet = quiet;
        self.matches = matches;
        trial
    }

    fn logic(&mut self, logic: &Logic, value: &Value, old: Option<&Value>, path: &Path<'_>) {
        if !logic.any_of.is_empty() {
            let (valid, best) = self.branches(&logic.any_of, value, old, path, true);
            if valid == 0 {
                self.invalid_somewhere(path, |place| {
                    format!("{place:?} must validate at least one schema (anyOf)")
                });
                self.tell_best(best, value, old, path);
            }
        }
        if !logic.one_of.is_empty() {
            let (valid, best) = self.branches(&logic.one_of, value, old, path, false);
            if valid != 1 {
                self.invalid_somewhere(path, |place| {
                    let found = match valid {
                        0 => "Found none valid".to_owned(),
                        valid => format!("Found {valid} valid alternatives"),
                    };
                    format!("{place:?} must validate one and only one schema (oneOf). {found}")
                });
            }
            if valid == 0 {
                self.tell_best(best, value, old, path);
            }
        }
        let mut broken = 0;
        for type_ in &logic.all_of {
            let mark = self.mark();
            self.value(type_, value, old, path);
            broken += usize::from(self.failures > mark.failures);
        }
        if broken > 0 {
            let none = if broken == logic.all_of.len() { ". None validated" } else { "" };
            self.invalid_somewhere(path, |place| {
                format!("{place:?} must validate all the schemas (allOf){none}")
            });
        }
        if let Some(not) = &logic.not
            && self.trial(not, value, old, path).valid
        {
            self.invalid_somewhere(path, |place| {
                format!("{place:?} must not validate the schema (not)")
            });
        }
    }

    /// How many branches hold (`first`: looks no further than one), and the one that comes
    /// nearest when none does.
    fn branches<'t>(
        &mut self,
        branches: &'t [Arc<Type>],
        value: &Value,
        old: Option<&Value>,
        path: &Path<'_>,
        first: bool,
    ) -> (usize, Option<&'t Type>) {
        let mut valid = 0;
        let mut best: Option<(u64, &Type)> = None;
        for branch in branches {
            let trial = self.trial(branch, value, old, path);
            if trial.valid {
                valid += 1;
                if valid == 1 {
                    self.matches += trial.matches;
                }
                if first {
                    break;
                }
            } else if best.is_none_or(|(matches, _)| trial.matches > matches) {
                best = Some((trial.matches, branch));
            }
        }
        (valid, best.map(|(_, branch)| branch))
    }

    fn tell_best(
        &mut self,
        best: Option<&Type>,
        value: &Value,
        old: Option<&Value>,
        path: &Path<'_>,
    ) {
        // A quiet walk has heard all it needs.
        if let Some(best) = best.filter(|_| !self.quiet) {
            self.value(best, value, old, path);
        }
    }
}

/// A choice of an enumeration: a text as it is, anything else as JSON.
fn choice(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The elements of a list as they were, found by their keys. Elements of other lists have no
/// identity, so nothing is forgiven them one by one.
pub(super) struct Correlated<'a> {
    keys: &'a [Box<str>],
    elements: HashMap<Vec<Option<&'a Value>>, &'a Value>,
}

impl<'a> Correlated<'a> {
    pub(super) fn new(type_: &'a Type, old: Option<&'a Value>) -> Self {
        let keys = type_.list_keys();
        let old = old.and_then(Value::as_array).filter(|_| type_.list == ListType::Map);
        let elements = old.into_iter().flatten();
        Self { keys, elements: elements.map(|value| (key_of(keys, value), value)).collect() }
    }

    pub(super) fn of(&self, value: &'a Value) -> Option<&'a Value> {
        if self.elements.is_empty() {
            return None;
        }
        self.elements.get(&key_of(self.keys, value)).copied()
    }
}

fn key_of<'a>(keys: &[Box<str>], value: &'a Value) -> Vec<Option<&'a Value>> {
    keys.iter().map(|key| value.get(&**key)).collect()
}

#[cfg(test)]
mod tests;
