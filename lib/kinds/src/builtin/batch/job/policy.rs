//! When the failure of a pod ends a Job, and when some of its indexes are enough.

use std::collections::HashSet;

use serde_json::Value;

use super::rules;
use crate::builtin::shared::names::qualified_name;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, list, number, text};

tables! {
    /// How a Job handles failed pods.
    pub(crate) static POD_FAILURE_POLICY = "PodFailurePolicy" {
        /// Rules, checked in order. The first match applies. Without a match, the failure counts
        /// toward backoffLimit.
        1: objects("rules", &POD_FAILURE_POLICY_RULE).required(),
    }

    /// An action for certain pod failures. Set either onExitCodes or onPodConditions.
    static POD_FAILURE_POLICY_RULE = "PodFailurePolicyRule" {
        /// FailJob fails the Job, FailIndex fails the pod's index, Ignore retries without counting
        /// the failure, and Count counts it toward backoffLimit.
        1: text("action", "PodFailurePolicyAction").one_of(&FAILURE_ACTION).required(),
        /// Matches the exit codes of failed containers.
        2: object("onExitCodes", &ON_EXIT_CODES),
        /// Matches a pod that has any of these conditions.
        3: objects("onPodConditions", &ON_POD_CONDITION),
    }

    /// Matches a container's exit code.
    static ON_EXIT_CODES = "PodFailurePolicyOnExitCodesRequirement" {
        /// Check only this container. By default, all containers are checked.
        1: string("containerName").pointer(),
        /// In or NotIn.
        2: text("operator", "PodFailurePolicyOnExitCodesOperator").required(),
        /// Exit codes to compare with.
        3: int32s("values").required().set(),
    }

    /// Matches a pod condition.
    static ON_POD_CONDITION = "PodFailurePolicyOnPodConditionsPattern" {
        /// Type of the condition, such as DisruptionTarget.
        1: text("type", "PodConditionType").required(),
        /// Status that the condition must have. Defaults to True.
        2: text("status", "ConditionStatus").or("True"),
    }

    /// When an Indexed Job succeeds early.
    pub(crate) static SUCCESS_POLICY = "SuccessPolicy" {
        /// Alternatives. The Job succeeds as soon as one is met, and its remaining pods are
        /// stopped.
        1: objects("rules", &SUCCESS_POLICY_RULE).required(),
    }

    /// Indexes that must succeed, by list, by count or both.
    static SUCCESS_POLICY_RULE = "SuccessPolicyRule" {
        /// Indexes that must succeed, such as 1,3-5.
        1: string("succeededIndexes").pointer(),
        /// Number of indexes that must succeed. With succeededIndexes, only those are counted.
        2: int32("succeededCount").pointer(),
    }
}

const FAILURE_ACTION: &[&str] = &["Count", "FailIndex", "FailJob", "Ignore"];
const MOST_RULES: usize = 20;
const MOST_PATTERNS: usize = 20;
const MOST_EXIT_CODES: usize = 255;
const INDEXES_MAX_BYTES: usize = 64 * 1024;

pub(crate) fn failure(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let Some(policy) = spec.get("podFailurePolicy") else { return };
    let pod = &spec["template"]["spec"];
    let containers = list(pod, "containers").iter().chain(list(pod, "initContainers"));
    let containers: HashSet<&str> = containers.map(|container| text(container, "name")).collect();
    let (rules, path) = (list(policy, "rules"), path.field("rules"));
    if rules.len() > MOST_RULES {
        errors.too_many(&path, rules.len(), MOST_RULES);
    }
    for (at, rule) in rules.iter().enumerate() {
        let path = path.index(at);
        action(errors, &path.field("action"), rule, spec);
        let (codes, conditions) = (rule.get("onExitCodes"), list(rule, "onPodConditions"));
        if let Some(codes) = codes {
            exit_codes(errors, &path.field("onExitCodes"), codes, &containers);
        }
        pod_conditions(errors, &path.field("onPodConditions"), conditions);
        let why = match (codes, conditions) {
            (Some(_), [_, ..]) => {
                "specifying both OnExitCodes and OnPodConditions is not supported"
            }
            (None, []) => "specifying one of OnExitCodes and OnPodConditions is required",
            _ => continue,
        };
        errors.add(&path, "FieldValueInvalid", format!("Invalid value: {why}"));
    }
}

fn action(errors: &mut Errors, path: &Path<'_>, rule: &Value, spec: &Value) {
    match text(rule, "action") {
        "" => {
            errors.required(path, "valid values: [\"Count\" \"FailIndex\" \"FailJob\" \"Ignore\"]")
        }
        "FailIndex" if spec.get("backoffLimitPerIndex").is_none() => {
            errors.invalid(path, "FailIndex", "requires the backoffLimitPerIndex to be set");
        }
        action => errors.one_of(path, action, FAILURE_ACTION),
    }
}

fn exit_codes(errors: &mut Errors, path: &Path<'_>, codes: &Value, containers: &HashSet<&str>) {
    let operator = text(codes, "operator");
    match operator {
        "" => errors.required(&path.field("operator"), "valid values: [\"In\" \"NotIn\"]"),
        operator => errors.one_of(&path.field("operator"), operator, &["In", "NotIn"]),
    }
    if let Some(name) = codes.get("containerName").and_then(Value::as_str)
        && !containers.contains(name)
    {
        let why = "must be one of the container or initContainer names in the pod template";
        errors.invalid(&path.field("containerName"), name, why);
    }
    let (values, path) = (list(codes, "values"), path.field("values"));
    match values.len() {
        0 => errors.invalid(&path, values.to_vec(), "at least one value is required"),
        count if count > MOST_EXIT_CODES => errors.too_many(&path, count, MOST_EXIT_CODES),
        _ => {}
    }
    let values: Vec<i64> = values.iter().filter_map(Value::as_i64).collect();
    let mut seen = HashSet::new();
    for (at, value) in values.iter().enumerate() {
        if operator == "In" && *value == 0 {
            errors.invalid(&path.index(at), 0, "must not be 0 for the In operator");
        }
        if !seen.insert(value) {
            errors.duplicate(&path.index(at), *value);
        }
    }
    if !values.is_sorted() {
        errors.invalid(&path, values, "must be ordered");
    }
}

fn pod_conditions(errors: &mut Errors, path: &Path<'_>, patterns: &[Value]) {
    if patterns.len() > MOST_PATTERNS {
        errors.too_many(path, patterns.len(), MOST_PATTERNS);
    }
    for (at, pattern) in patterns.iter().enumerate() {
        let path = path.index(at);
        let condition = text(pattern, "type");
        errors.faults(&path.field("type"), condition, qualified_name(condition));
        let status = text(pattern, "status");
        errors.one_of(&path.field("status"), status, &["False", "True", "Unknown"]);
    }
}

pub(crate) fn success(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let Some(policy) = spec.get("successPolicy") else { return };
    if !rules::is_indexed(spec) {
        return errors.invalid(path, policy.clone(), "requires indexed completion mode");
    }
    let (rules, path) = (list(policy, "rules"), path.field("rules"));
    if rules.is_empty() {
        let why = "at least one rules must be specified when the successPolicy is specified";
        errors.required(&path, why);
    }
    if rules.len() > MOST_RULES {
        errors.too_many(&path, rules.len(), MOST_RULES);
    }
    let completions = number(spec, "completions").unwrap_or(0);
    for (at, rule) in rules.iter().enumerate() {
        success_rule(errors, &path.index(at), rule, completions);
    }
}

fn success_rule(errors: &mut Errors, path: &Path<'_>, rule: &Value, completions: i64) {
    let indexes = rule.get("succeededIndexes").and_then(Value::as_str);
    let count = number(rule, "succeededCount");
    if indexes.is_none() && count.is_none() {
        let why = "at least one of succeededCount or succeededIndexes must be specified";
        errors.required(path, why);
    }
    let mut listed = None;
    if let Some(indexes) = indexes {
        let path = path.field("succeededIndexes");
        if indexes.len() > INDEXES_MAX_BYTES {
            errors.too_long(&path, INDEXES_MAX_BYTES);
        }
        match count_indexes(indexes, completions) {
            Ok(total) => listed = Some(total),
            Err(why) => {
                listed = Some(0);
                errors.invalid(&path, indexes, &format!("error parsing succeededIndexes: {why}"));
            }
        }
    }
    let Some(count) = count else { return };
    let path = path.field("succeededCount");
    errors.non_negative(&path, count);
    if count > completions {
        let why = format!(
            "must be less than or equal to {completions} (the number of specified completions)"
        );
        errors.invalid(&path, count, &why);
    }
    if let Some(listed) = listed.filter(|listed| count > *listed) {
        let why = format!(
            "must be less than or equal to {listed} (the number of indexes in the specified succeededIndexes field)"
        );
        errors.invalid(&path, count, &why);
    }
}

/// How many indexes a text such as `1,3-5` lists. They must rise, and be below `completions`.
pub(crate) fn count_indexes(text: &str, completions: i64) -> Result<i64, String> {
    let number = |text: &str| match text.parse::<i64>() {
        Err(_) => Err(format!("cannot convert string to integer for index: {text:?}")),
        Ok(index) if index >= completions => Err(format!("too large index: {text:?}")),
        Ok(index) => Ok(index),
    };
    let (mut total, mut previous) = (0, None);
    for interval in text.split(',').filter(|_| !text.is_empty()) {
        let (first, last) = match interval.split('-').collect::<Vec<_>>()[..] {
            [only] => (number(only)?, number(only)?),
            [first, last] => match (number(first)?, number(last)?) {
                (first, last) if first >= last => return Err(falling(first, last)),
                both => both,
            },
            _ => {
                return Err(format!(
                    "the fragment {interval:?} violates the requirement that an index interval can have at most two parts separated by '-'"
                ));
            }
        };
        if let Some(previous) = previous.filter(|previous| *previous >= first) {
            return Err(falling(previous, first));
        }
        total += last - first + 1;
        previous = Some(last);
    }
    Ok(total)
}

fn falling(previous: i64, current: i64) -> String {
    format!("non-increasing order, previous: {previous}, current: {current}")
}
