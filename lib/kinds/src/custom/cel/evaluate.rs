//! Evaluates the rules over an object.

use std::cell::OnceCell;
use std::ops::ControlFlow::{self, Break, Continue};

use serde_json::Value;
use skiff_cel::{Bindings, Budget, EvalError, Type as CelType};

use super::{Compiled, OLD_SELF, SELF, Validator};
use crate::FieldError;
use crate::custom::errors::{MAX_ERRORS, cut, shown};
use crate::custom::schema::{ListType, Rule, Shape, Type};
use crate::custom::validate::Correlated;
use crate::path::Path;
use crate::validation::list;

const MAX_MESSAGE_BYTES: usize = 5 * 1024;

#[derive(Default)]
pub(in crate::custom) struct Outcome {
    pub errors: Vec<FieldError>,
    /// Failures that are tolerated because the value has not changed.
    pub ratcheted: Vec<FieldError>,
}

impl Validator {
    /// Validates a whole object. `old` is the object before an update.
    pub(in crate::custom) fn validate(&self, new: &Value, old: Option<&Value>) -> Outcome {
        let is_metadata_update = old.is_some_and(|old| content(new).eq(content(old)));
        if is_metadata_update && old.is_some_and(|old| helps_deletion(new, old)) {
            return Outcome::default();
        }
        let budget = &mut Budget::default();
        let mut walk =
            Walk { budget, ratchets: true, is_metadata_update, outcome: Outcome::default() };
        let _ = walk.visit(self, new, old, &Path::ROOT, None);
        walk.outcome
    }

    pub(super) fn validate_default(
        &self,
        value: &Value,
        old: Option<&Value>,
        path: &Path<'_>,
        budget: &mut Budget,
    ) -> Vec<FieldError> {
        let mut walk = Walk {
            budget,
            ratchets: false,
            is_metadata_update: false,
            outcome: Outcome::default(),
        };
        let _ = walk.visit(self, value, old, path, None);
        walk.outcome.errors
    }
}

fn content(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten().filter(|(key, _)| *key != "metadata")
}

/// An object may be older than the enforcement of its rules, and must still be deletable.
fn helps_deletion(new: &Value, old: &Value) -> bool {
    let finalizers = |object: &Value| list(&object["metadata"], "finalizers").len();
    !old["metadata"]["deletionTimestamp"].is_null() || finalizers(new) < finalizers(old)
}

struct Walk<'w> {
    budget: &'w mut Budget,
    ratchets: bool,
    is_metadata_update: bool,
    outcome: Outcome,
}

/// The innermost value that has an old value to compare with.
struct Pair<'a> {
    schema: &'a Type,
    new: &'a Value,
    old: &'a Value,
    is_unchanged: OnceCell<bool>,
}

impl Pair<'_> {
    fn is_unchanged(&self) -> bool {
        *self.is_unchanged.get_or_init(|| is_unchanged(self.schema, self.new, self.old))
    }
}

/// The order of a list of type map does not count. As in kube-apiserver, an object with fields that
/// its schema does not describe counts as changed.
fn is_unchanged(schema: &Type, new: &Value, old: &Value) -> bool {
    match (new, old, &schema.items) {
        (Value::Object(new), Value::Object(old), _) => {
            new.len() == old.len()
                && new.iter().all(|(name, new)| {
                    let pair = schema.below(name).zip(old.get(name));
                    pair.is_some_and(|(schema, old)| is_unchanged(schema, new, old))
                })
        }
        (Value::Array(items), Value::Array(before), Some(item)) if schema.list == ListType::Map => {
            let by_key = Correlated::new(schema, Some(old));
            items.len() == before.len()
                && items
                    .iter()
                    .all(|new| by_key.of(new).is_some_and(|old| is_unchanged(item, new, old)))
        }
        _ => new == old,
    }
}

/// A value, and where it is.
#[derive(Clone, Copy)]
struct Subject<'a> {
    validator: &'a Validator,
    value: &'a Value,
    old: Option<&'a Value>,
    path: &'a Path<'a>,
    pair: Option<&'a Pair<'a>>,
}

impl<'a> Subject<'a> {
    fn bindings(self, rule: &Rule) -> Bindings<'a> {
        let type_ = self.validator.type_.as_ref().unwrap_or(&CelType::Dyn);
        let bindings = Bindings::new().bind_typed(SELF, self.value, type_);
        match (rule.optional_old_self, self.old) {
            (Some(true), old) => bindings.bind_optional(OLD_SELF, old, type_),
            (_, Some(old)) => bindings.bind_typed(OLD_SELF, old, type_),
            (_, None) => bindings,
        }
    }

    fn is_unchanged(self) -> bool {
        self.pair.is_some_and(Pair::is_unchanged)
    }

    /// An error about the evaluation, which shows the type in place of the value.
    fn problem(self, why: &str) -> FieldError {
        let message = format!("Invalid value: {:?}: {why}", self.validator.schema.shape.name());
        field_error(self.path, "FieldValueInvalid", cut(message))
    }

    /// The error of a rule that is false.
    fn failure(self, rule: &Rule, detail: &str) -> FieldError {
        let value = match self.validator.schema.shape {
            Shape::Object | Shape::Array => String::new(),
            _ => format!(": {}", shown(self.value)),
        };
        let (reason, message) = match &*rule.reason {
            "FieldValueForbidden" => ("FieldValueForbidden", format!("Forbidden: {detail}")),
            "FieldValueRequired" => ("FieldValueRequired", format!("Required value: {detail}")),
            "FieldValueDuplicate" => ("FieldValueDuplicate", format!("Duplicate value{value}")),
            _ => ("FieldValueInvalid", format!("Invalid value{value}: {detail}")),
        };
        let below = self.path.field(&rule.field_path);
        field_error(if rule.field_path.is_empty() { self.path } else { &below }, reason, message)
    }
}

fn field_error(path: &Path<'_>, reason: &'static str, message: String) -> FieldError {
    let field = Some(path.to_string()).filter(|field| !field.is_empty());
    FieldError { field: field.map_or_else(|| "<nil>".to_owned(), cut), reason, message }
}

/// How errors name a rule.
fn label(rule: &Rule) -> &str {
    if rule.message.is_empty() { rule.rule.trim() } else { rule.message.trim() }
}

impl Walk<'_> {
    /// Breaks when no further rule may run.
    fn visit(
        &mut self,
        validator: &Validator,
        value: &Value,
        old: Option<&Value>,
        path: &Path<'_>,
        pair: Option<&Pair<'_>>,
    ) -> ControlFlow<()> {
        if value.is_null() {
            return Continue(());
        }
        let (schema, old) = (&*validator.schema, old.filter(|old| !old.is_null()));
        let own = old.map(|old| Pair { schema, new: value, old, is_unchanged: OnceCell::new() });
        let pair = own.as_ref().or(pair).filter(|_| self.ratchets);
        let subject = Subject { validator, value, old, path, pair };
        for (rule, compiled) in validator.rules() {
            match compiled {
                Ok(compiled) => self.rule(subject, rule, compiled)?,
                // An earlier release stored the CRD without compiling its rules.
                Err(why) => {
                    let is_tolerated = self.is_metadata_update || subject.is_unchanged();
                    self.report(
                        subject.problem(&format!("rule compile error: {why}")),
                        is_tolerated,
                    )?;
                }
            }
        }
        let old_field = |name: &str| old.and_then(|old| old.get(name));
        for (name, below) in &validator.properties {
            if let Some(field) = value.get(&**name) {
                self.visit(below, field, old_field(name), &path.field(name), pair)?;
            }
        }
        match (&validator.elements, value) {
            (Some(below), Value::Object(entries)) => entries.iter().try_for_each(|(key, entry)| {
                self.visit(below, entry, old_field(key), &path.key(key), pair)
            }),
            (Some(below), Value::Array(items)) => {
                let by_key = Correlated::new(schema, old);
                items.iter().enumerate().try_for_each(|(index, item)| {
                    self.visit(below, item, by_key.of(item), &path.index(index), pair)
                })
            }
            _ => Continue(()),
        }
    }

    fn rule(&mut self, subject: Subject<'_>, rule: &Rule, compiled: &Compiled) -> ControlFlow<()> {
        if compiled.is_transition && subject.old.is_none() && rule.optional_old_self != Some(true) {
            return Continue(());
        }
        let error = match compiled.rule.eval(&mut subject.bindings(rule), self.budget) {
            Ok(Value::Bool(true)) => return Continue(()),
            Ok(_) => return self.fail(subject, rule, compiled),
            Err(error) => error,
        };
        let name = label(rule);
        let why = match &error {
            EvalError::NoOverload(why) => format!(
                "'{why}': call arguments did not match a supported operator, function or macro signature for rule: {name}"
            ),
            EvalError::Failed(why) => format!("{why} evaluating rule: {name}"),
            EvalError::CostLimit => format!(
                "'{error}': no further validation rules will be run due to call cost exceeds limit for rule: {name}"
            ),
            EvalError::OutOfBudget => error.to_string(),
        };
        self.report(subject.problem(&why), false)?;
        if error.is_limit() { Break(()) } else { Continue(()) }
    }

    fn fail(&mut self, subject: Subject<'_>, rule: &Rule, compiled: &Compiled) -> ControlFlow<()> {
        let is_ratcheted = !compiled.is_transition && subject.is_unchanged();
        if is_ratcheted && self.outcome.ratcheted.len() == MAX_ERRORS {
            return Continue(());
        }
        let expression = compiled.message.as_ref().and_then(|message| message.as_ref().ok());
        let evaluated =
            expression.map(|message| message.eval(&mut subject.bindings(rule), self.budget));
        let is_usable =
            |text: &str| (1..=MAX_MESSAGE_BYTES).contains(&text.len()) && !text.contains('\n');
        let detail = match evaluated {
            Some(Ok(Value::String(text))) if is_usable(text.trim()) => text.trim().to_owned(),
            Some(Err(EvalError::CostLimit)) => {
                let source = &rule.message_expression;
                return self.stop(subject, &format!(
                    "no further validation rules will be run due to call cost exceeds limit for messageExpression: {source:?}"
                ));
            }
            Some(Err(EvalError::OutOfBudget)) => {
                return self.stop(subject, "messageExpression evaluation failed due to running out of cost budget, no further validation rules will be run");
            }
            _ if rule.message.is_empty() => cut(format!("failed rule: {}", label(rule))),
            _ => cut(label(rule).to_owned()),
        };
        self.report(subject.failure(rule, &detail), is_ratcheted)
    }

    /// This is never ratcheted, since the remaining rules have not been checked.
    fn stop(&mut self, subject: Subject<'_>, why: &str) -> ControlFlow<()> {
        self.outcome.errors.push(subject.problem(why));
        Break(())
    }

    fn report(&mut self, error: FieldError, is_ratcheted: bool) -> ControlFlow<()> {
        if !is_ratcheted {
            self.outcome.errors.push(error);
        } else if self.outcome.ratcheted.len() < MAX_ERRORS {
            self.outcome.ratcheted.push(error);
        }
        if self.outcome.errors.len() < MAX_ERRORS { Continue(()) } else { Break(()) }
    }
}
