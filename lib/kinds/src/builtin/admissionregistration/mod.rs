//! The `admissionregistration.k8s.io` group. This file has the field tables and validation that
//! webhooks and admission policies share.

pub mod client_config;
pub mod environment;
pub mod policy;
pub mod webhook;

use std::collections::HashSet;

use serde_json::Value;
use skiff_cel::{CompileError, Program};

use crate::builtin::shared::names::qualified_name;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, list, text};

pub const GROUP: &str = "admissionregistration.k8s.io";

const FAILURE_POLICY: &[&str] = &["Fail", "Ignore"];
const MATCH_POLICY: &[&str] = &["Equivalent", "Exact"];
const OPERATION: &[&str] = &["*", "CONNECT", "CREATE", "DELETE", "UPDATE"];
const REINVOCATION_POLICY: &[&str] = &["IfNeeded", "Never"];
const SCOPE: &[&str] = &["*", "Cluster", "Namespaced"];

const MAX_MATCH_CONDITIONS: usize = 64;

tables! {
    /// Selects requests by operation and resource.
    static RULE_WITH_OPERATIONS = "RuleWithOperations" {
        /// CREATE, UPDATE, DELETE, CONNECT, or * for all.
        1: texts("operations", "OperationType").one_of(&OPERATION),
        /// API groups, or * for all. The core group is the empty string.
        1: strings("apiGroups").inside(2),
        /// API versions, or * for all.
        2: strings("apiVersions").inside(2),
        /// Resources such as pods or pods/exec. * matches all resources, and */* also matches
        /// their subresources.
        3: strings("resources").inside(2),
        /// Cluster, Namespaced, or * for both. Defaults to *.
        4: text("scope", "ScopeType").inside(2).pointer().or("*"),
    }

    /// A condition that a request must meet.
    static MATCH_CONDITION = "MatchCondition" {
        /// Identifies the condition. Must be a qualified name.
        1: string("name").required(),
        /// CEL expression that returns a bool. It can read object, oldObject, request and
        /// authorizer.
        2: string("expression").required(),
    }
}

/// True if `key` is valid as the key of an audit annotation or a label.
pub fn is_qualified_name(key: &str) -> bool {
    qualified_name(key).is_empty()
}

fn strings_at<'a>(object: &'a Value, key: &str) -> impl Iterator<Item = &'a str> {
    list(object, key).iter().map(|item| item.as_str().unwrap_or(""))
}

/// Validates a `RuleWithOperations`.
fn validate_rule(errors: &mut Errors, path: &Path<'_>, rule: &Value) {
    let wildcard_list = |errors: &mut Errors, key: &str, what: &str| {
        let items = list(rule, key);
        if items.is_empty() {
            errors.required(&path.field(key), "");
        } else if items.len() > 1 && items.iter().any(|item| item == "*") {
            let why = format!("if '*' is present, must not specify other {what}");
            errors.invalid(&path.field(key), items, &why);
        }
    };
    wildcard_list(errors, "operations", "operations");
    for (at, operation) in strings_at(rule, "operations").enumerate() {
        errors.one_of(&path.field("operations").index(at), operation, OPERATION);
    }
    wildcard_list(errors, "apiGroups", "API groups");
    wildcard_list(errors, "apiVersions", "API versions");
    for (at, version) in strings_at(rule, "apiVersions").enumerate() {
        if version.is_empty() {
            errors.required(&path.field("apiVersions").index(at), "");
        }
    }
    validate_resources(errors, &path.field("resources"), rule);
    errors.one_of_if_said(path, rule, "scope", SCOPE);
}

/// Rejects entries that an earlier wildcard already covers.
fn validate_resources(errors: &mut Errors, path: &Path<'_>, rule: &Value) {
    let resources = list(rule, "resources");
    if resources.is_empty() {
        errors.required(path, "");
    }
    let mut earlier = HashSet::new();
    for (at, entry) in strings_at(rule, "resources").enumerate() {
        if entry.is_empty() {
            errors.required(&path.index(at), "");
        }
        if let Some((resource, subresource)) = entry.split_once('/') {
            for wildcard in [format!("{resource}/*"), format!("*/{subresource}")] {
                if earlier.contains(wildcard.as_str()) {
                    let why = format!("if '{wildcard}' is present, must not specify {entry}");
                    errors.invalid(&path.index(at), entry, &why);
                }
            }
        }
        earlier.insert(entry);
    }
    if resources.len() > 1 && earlier.contains("*/*") {
        errors.invalid(path, resources, "if '*/*' is present, must not specify other resources");
    }
    // Kubernetes looks only at the last plain resource, so it accepts ["pods", "*"].
    let plain = strings_at(rule, "resources").filter(|e| !e.is_empty() && !e.contains('/'));
    if earlier.contains("*") && plain.last() != Some("*") {
        let why = "if '*' is present, must not specify other resources without subresources";
        errors.invalid(path, resources, why);
    }
}

/// Validates the `matchConditions` of `owner`, which is at `path`.
fn validate_match_conditions(
    errors: &mut Errors,
    path: &Path<'_>,
    owner: &Value,
    compile: &dyn Fn(&str) -> Result<Program, CompileError>,
) {
    let (conditions, path) = (list(owner, "matchConditions"), path.field("matchConditions"));
    if conditions.len() > MAX_MATCH_CONDITIONS {
        return errors.too_many(&path, conditions.len(), MAX_MATCH_CONDITIONS);
    }
    let mut names = HashSet::new();
    for (at, condition) in conditions.iter().enumerate() {
        let path = path.index(at);
        let expression = text(condition, "expression").trim();
        if expression.is_empty() {
            errors.required(&path.field("expression"), "");
        } else if let Err(why) = compile(expression) {
            errors.invalid(&path.field("expression"), expression, &why.to_string());
        }
        let (name, path) = (text(condition, "name"), path.field("name"));
        if name.is_empty() {
            errors.required(&path, "");
            continue;
        }
        errors.faults(&path, name, qualified_name(name));
        if !names.insert(name) {
            errors.duplicate(&path, name);
        }
    }
}
