//! What is checked of the rules when a CRD is written: types, estimated costs and defaults.

use std::cmp::Reverse;
use std::sync::Arc;

use serde_json::Value;
use skiff_cel::{Budget, Program};

use super::{Compiled, Validator, sizes};
use crate::FieldError;
use crate::custom::errors::{Errors, error, shown};
use crate::custom::schema::{ListType, Rule, Shape, Type};
use crate::path::Path;

const MAX_RULE_COST: u64 = 10_000_000;
const MAX_SCHEMA_COST: u64 = 100_000_000;
/// The most expensive rules that are named if the schema costs too much.
const MAX_NAMED_RULES: usize = 4;

/// The problems with the rules of a structural schema at `path`.
pub(in crate::custom) fn check(schema: &Arc<Type>, path: &Path<'_>) -> Vec<FieldError> {
    let Some(validator) = Validator::new(schema) else { return Vec::new() };
    let mut checker = Checker::default();
    checker.visit(&validator, path, Scope { count: Some(1), unkeyed_list: None });
    let Checker { mut errors, total_cost, expensive } = checker;
    if total_cost > MAX_SCHEMA_COST {
        let why = "contributed to estimated rule cost total exceeding cost limit for entire OpenAPIv3 schema";
        expensive.iter().for_each(|(_, path)| errors.forbidden(path, why));
        let name = "x-kubernetes-validations estimated rule cost total for entire OpenAPIv3 schema";
        errors.forbidden(path, &over_budget(name, total_cost, MAX_SCHEMA_COST));
    }
    if errors.is_empty() {
        check_defaults(&mut errors, &validator, path, &mut Budget::default());
    }
    errors.into_vec()
}

#[derive(Default)]
struct Checker {
    errors: Errors,
    total_cost: u64,
    expensive: Vec<(u64, String)>,
}

#[derive(Clone, Copy)]
struct Scope<'a> {
    /// How many values an object can have in this place, if the schema limits that.
    count: Option<u64>,
    /// The outermost list above whose items cannot be paired with their old values.
    unkeyed_list: Option<&'a Path<'a>>,
}

impl Checker {
    fn visit(&mut self, validator: &Validator, path: &Path<'_>, scope: Scope<'_>) {
        let (schema, rules) = (&*validator.schema, path.field("x-kubernetes-validations"));
        for (index, (rule, compiled)) in validator.rules().enumerate() {
            let path = rules.index(index);
            match compiled {
                Ok(compiled) => self.rule(schema, rule, compiled, &path, scope),
                Err(why) => self.invalid(&path.field("rule"), rule, why),
            }
        }
        let properties = path.field("properties");
        for (name, below) in &validator.properties {
            self.visit(below, &properties.key(name), scope);
        }
        let Some(elements) = &validator.elements else { return };
        let count =
            scope.count.zip(sizes::declared_elements(schema)).map(|(a, b)| a.saturating_mul(b));
        let is_list = schema.shape == Shape::Array;
        let unkeyed_list =
            scope.unkeyed_list.or((is_list && schema.list != ListType::Map).then_some(path));
        let below = path.field(if is_list { "items" } else { "additionalProperties" });
        self.visit(elements, &below, Scope { count, unkeyed_list });
    }

    fn rule(
        &mut self,
        schema: &Type,
        rule: &Rule,
        compiled: &Compiled,
        path: &Path<'_>,
        scope: Scope<'_>,
    ) {
        let cost = |program: &Program| program.estimate_cost(&|path| sizes::max_size(schema, path));
        let count = scope.count.unwrap_or_else(|| sizes::max_count(schema));
        self.add_cost(path, "rule", cost(&compiled.rule).saturating_mul(count));
        match &compiled.message {
            Some(Ok(message)) => self.add_cost(path, "messageExpression", cost(message)),
            Some(Err(why)) => self.invalid(&path.field("messageExpression"), rule, why),
            None => {}
        }
        match (compiled.is_transition, scope.unkeyed_list, rule.optional_old_self) {
            (true, Some(list), _) => {
                let why = format!(
                    "oldSelf cannot be used on the uncorrelatable portion of the schema within {list}"
                );
                self.errors.invalid_text(path.field("rule"), &rule.rule, &why);
            }
            (false, _, Some(optional)) => {
                let why = "may not be set if oldSelf is not used in rule";
                self.errors.invalid(path.field("optionalOldSelf"), &optional.into(), why);
            }
            _ => {}
        }
    }

    fn add_cost(&mut self, rule: &Path<'_>, field: &str, cost: u64) {
        let path = rule.field(field);
        if cost > MAX_RULE_COST {
            self.errors.forbidden(
                path,
                &over_budget(&format!("estimated {field} cost"), cost, MAX_RULE_COST),
            );
        }
        self.total_cost = self.total_cost.saturating_add(cost);
        if cost >= MAX_SCHEMA_COST / 100 {
            self.expensive.push((cost, path.to_string()));
            self.expensive.sort_by_key(|(cost, _)| Reverse(*cost));
            self.expensive.truncate(MAX_NAMED_RULES);
        }
    }

    /// kube-apiserver shows the whole rule, with the names of its Go fields.
    fn invalid(&mut self, path: &Path<'_>, rule: &Rule, why: &str) {
        let [source, message, expression, field_path] =
            [&rule.rule, &rule.message, &rule.message_expression, &rule.field_path]
                .map(|text| shown(&Value::from(&**text)));
        let reason = Value::from(Some(&*rule.reason).filter(|reason| !reason.is_empty()));
        let optional = Value::from(rule.optional_old_self);
        let message = format!(
            r#"Invalid value: {{"Rule":{source},"Message":{message},"MessageExpression":{expression},"Reason":{reason},"FieldPath":{field_path},"OptionalOldSelf":{optional}}}: {why}"#
        );
        self.errors.push(error(path.to_string(), "FieldValueInvalid", message));
    }
}

fn over_budget(name: &str, cost: u64, limit: u64) -> String {
    let factor = match cost as f64 / limit as f64 {
        factor if factor > 100.0 => "more than 100".to_owned(),
        factor if factor < 1.5 => format!("{factor:.6}"),
        factor => format!("{factor:.1}"),
    };
    format!(
        "{name} exceeds budget by factor of {factor}x (try simplifying the rule, or adding maxItems, \
         maxProperties, and maxLength where arrays, maps, and strings are declared)"
    )
}

/// A default must pass the rules both as an unchanged value and as a new one. As in kube-apiserver,
/// defaults below `additionalProperties` are not checked.
fn check_defaults(
    errors: &mut Errors,
    validator: &Validator,
    path: &Path<'_>,
    budget: &mut Budget,
) {
    if let Some(default) = validator.schema.default.as_deref() {
        let path = path.field("default");
        let mut found = validator.validate_default(default, Some(default), &path, budget);
        if found.is_empty() {
            found = validator.validate_default(default, None, &path, budget);
        }
        errors.extend(found);
    }
    let properties = path.field("properties");
    for (name, below) in &validator.properties {
        check_defaults(errors, below, &properties.key(name), budget);
    }
    if let Some(items) =
        validator.elements.as_ref().filter(|_| validator.schema.shape == Shape::Array)
    {
        check_defaults(errors, items, &path.field("items"), budget);
    }
}
