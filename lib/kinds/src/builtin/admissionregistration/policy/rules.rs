//! Validation of admission policies and their bindings.

use std::collections::HashSet;

use serde_json::Value;
use skiff_cel::{CompileError, Program, is_identifier};

use super::super::{
    FAILURE_POLICY, MATCH_POLICY, REINVOCATION_POLICY, strings_at, validate_match_conditions,
    validate_rule,
};
use super::compiler::Compiler;
use super::fields::{PATCH_TYPE, VALIDATION_ACTION};
use crate::FieldError;
use crate::builtin::shared::names::{dns_1035_label, path_segment, qualified_name, subdomain};
use crate::builtin::shared::{conditions, selector};
use crate::json_path::Template;
use crate::path::Path;
use crate::validation::{Errors, list, text};

const MAX_AUDIT_ANNOTATIONS: usize = 20;
const MAX_VALUE_EXPRESSION_BYTES: usize = 5 * 1024;
const REASON: &[&str] = &["Forbidden", "Invalid", "RequestEntityTooLarge"];
const MUTATING_OPERATION: &[&str] = &["*", "CONNECT", "CREATE", "UPDATE"];

/// Runs `validate` on the field `key` of an object.
fn errors_in(
    object: &Value,
    key: &str,
    validate: impl FnOnce(&mut Errors, &Path<'_>, &Value),
) -> Vec<FieldError> {
    let mut errors = Errors::default();
    validate(&mut errors, &Path::ROOT.field(key), &object[key]);
    errors.into_vec()
}

pub(super) fn validating_policy(policy: &Value) -> Vec<FieldError> {
    errors_in(policy, "spec", |errors, path, spec| {
        let compiler = Compiler::new(spec);
        constraints(errors, path, spec);
        conditions_and_variables(errors, path, spec, &compiler);
        let validations = list(spec, "validations");
        if validations.is_empty() && list(spec, "auditAnnotations").is_empty() {
            let why = "validations or auditAnnotations must contain at least one item";
            errors.required(&path.field("validations"), why);
            errors.required(&path.field("auditAnnotations"), why);
        }
        for (at, rule) in validations.iter().enumerate() {
            validation(errors, &path.field("validations").index(at), rule, &compiler);
        }
        audit_annotations(errors, &path.field("auditAnnotations"), policy, &compiler);
    })
}

pub(super) fn mutating_policy(policy: &Value) -> Vec<FieldError> {
    errors_in(policy, "spec", |errors, path, spec| {
        let compiler = Compiler::new(spec);
        constraints(errors, path, spec);
        mutating_operations(errors, &path.field("matchConstraints"), &spec["matchConstraints"]);
        conditions_and_variables(errors, path, spec, &compiler);
        let mutations = list(spec, "mutations");
        if mutations.is_empty() {
            errors.required(&path.field("mutations"), "mutations must contain at least one item");
        }
        for (at, item) in mutations.iter().enumerate() {
            mutation(errors, &path.field("mutations").index(at), item, &compiler);
        }
        let key = "reinvocationPolicy";
        errors.required_one_of(&path.field(key), text(spec, key), REINVOCATION_POLICY);
    })
}

pub(super) fn validating_binding(object: &Value) -> Vec<FieldError> {
    errors_in(object, "spec", |errors, path, spec| {
        binding(errors, path, spec);
        let path = path.field("validationActions");
        let mut actions = HashSet::new();
        for (at, action) in strings_at(spec, "validationActions").enumerate() {
            errors.one_of(&path.index(at), action, VALIDATION_ACTION);
            if !actions.insert(action) {
                errors.duplicate(&path.index(at), action);
            }
        }
        if actions.contains("Deny") && actions.contains("Warn") {
            let why = "must not contain both Deny and Warn (repeating the same validation failure information in the API response and headers serves no purpose)";
            errors.invalid(&path, list(spec, "validationActions"), why);
        }
        if actions.is_empty() {
            errors.required(&path, "at least one validation action is required");
        }
    })
}

pub(super) fn mutating_binding(object: &Value) -> Vec<FieldError> {
    errors_in(object, "spec", |errors, path, spec| {
        binding(errors, path, spec);
        mutating_operations(errors, &path.field("matchResources"), &spec["matchResources"]);
    })
}

pub(super) fn status(new: &Value, _old: &Value) -> Vec<FieldError> {
    errors_in(new, "status", |errors, path, status| {
        let checking = path.field("typeChecking");
        let warnings = checking.field("expressionWarnings");
        for (at, item) in list(&status["typeChecking"], "expressionWarnings").iter().enumerate() {
            let path = warnings.index(at);
            if text(item, "warning").is_empty() {
                errors.required(&path.field("warning"), "");
            }
            let (field, path) = (text(item, "fieldRef").trim(), path.field("fieldRef"));
            if field.is_empty() {
                errors.required(&path, "");
            } else if let Err(error) = Template::parse(&format!("{{{field}}}")) {
                errors.invalid(&path, field, &format!("invalid JSONPath: {error}"));
            }
        }
        conditions::validate(errors, &path.field("conditions"), list(status, "conditions"));
    })
}

/// Reports the error of an expression, if it has one.
fn compiled(
    errors: &mut Errors,
    path: &Path<'_>,
    source: &str,
    result: Result<Program, CompileError>,
) {
    if let Err(error) = result {
        errors.invalid(path, source, &error.to_string());
    }
}

/// Reports all faults of a name as one error.
fn joined(errors: &mut Errors, path: &Path<'_>, value: &str, prefix: &str, faults: Vec<String>) {
    if !faults.is_empty() {
        errors.invalid(path, value, &format!("{prefix}{}", faults.join(",")));
    }
}

fn constraints(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    errors.one_of_if_said(path, spec, "failurePolicy", FAILURE_POLICY);
    if let Some(kind) = spec.get("paramKind") {
        param_kind(errors, &path.field("paramKind"), kind);
    }
    let path = path.field("matchConstraints");
    let Some(constraints) = spec.get("matchConstraints") else { return errors.required(&path, "") };
    match_resources(errors, &path, constraints);
    if list(constraints, "resourceRules").is_empty() {
        errors.required(&path.field("resourceRules"), "");
    }
}

fn param_kind(errors: &mut Errors, path: &Path<'_>, kind: &Value) {
    let (api_version, here) = (text(kind, "apiVersion"), path.field("apiVersion"));
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    if api_version.is_empty() {
        errors.required(&here, "");
    } else if version.contains('/') {
        let why = format!("unexpected GroupVersion string: {api_version}");
        errors.invalid(&here, api_version, &why);
    } else {
        if !group.is_empty() {
            joined(errors, &here, group, "", subdomain(group));
        }
        match version {
            "" => errors.invalid(&here, api_version, "version must be specified"),
            _ => joined(errors, &here, version, "", dns_1035_label(version)),
        }
    }
    let prefix = "may have mixed case, but should otherwise match: ";
    let here = path.field("kind");
    match text(kind, "kind") {
        "" => errors.required(&here, ""),
        name => joined(errors, &here, name, prefix, dns_1035_label(&name.to_lowercase())),
    }
}

fn match_resources(errors: &mut Errors, path: &Path<'_>, resources: &Value) {
    errors.one_of_if_said(path, resources, "matchPolicy", MATCH_POLICY);
    for key in ["namespaceSelector", "objectSelector"] {
        selector::validate(errors, &path.field(key), &resources[key]);
    }
    for key in ["resourceRules", "excludeResourceRules"] {
        let rules = path.field(key);
        for (at, rule) in list(resources, key).iter().enumerate() {
            let path = rules.index(at);
            let names = path.field("resourceNames");
            let mut seen = HashSet::new();
            for (at, name) in strings_at(rule, "resourceNames").enumerate() {
                errors.faults(&names.index(at), name, path_segment(name));
                if !seen.insert(name) {
                    errors.duplicate(&names.index(at), name);
                }
            }
            validate_rule(errors, &path, rule);
        }
    }
}

fn mutating_operations(errors: &mut Errors, path: &Path<'_>, resources: &Value) {
    let rules = path.field("resourceRules");
    for rule in list(resources, "resourceRules") {
        for operation in strings_at(rule, "operations") {
            errors.one_of(&rules.field("operations"), operation, MUTATING_OPERATION);
        }
    }
}

fn conditions_and_variables(
    errors: &mut Errors,
    path: &Path<'_>,
    spec: &Value,
    compiler: &Compiler,
) {
    validate_match_conditions(errors, path, spec, &|source| compiler.match_condition(source));
    let variables = path.field("variables");
    let results = list(spec, "variables").iter().zip(&compiler.variables);
    for (at, (variable, result)) in results.enumerate() {
        let path = variables.index(at);
        let (name, source) = (text(variable, "name"), text(variable, "expression"));
        if name.trim().is_empty() {
            errors.required(&path.field("name"), "name is not specified");
        } else if !is_identifier(name) {
            errors.invalid(&path.field("name"), name, "must be a valid CEL identifier");
        }
        if source.trim().is_empty() {
            errors.required(&path.field("expression"), "expression is not specified");
        } else if let Err(error) = result {
            errors.invalid(&path.field("expression"), source, &error.to_string());
        }
    }
}

fn validation(errors: &mut Errors, path: &Path<'_>, rule: &Value, compiler: &Compiler) {
    const BLANK: &str = "must be non-empty if specified";
    let (source, here) = (text(rule, "expression"), path.field("expression"));
    match source.trim() {
        "" => errors.required(&here, "expression is not specified"),
        _ => compiled(errors, &here, source, compiler.validation(source)),
    }
    let (source, here) = (text(rule, "messageExpression"), path.field("messageExpression"));
    match source.trim() {
        "" if source.is_empty() => {}
        "" => errors.invalid(&here, source, BLANK),
        _ => compiled(errors, &here, source, compiler.message(source)),
    }
    let (message, here) = (text(rule, "message"), path.field("message"));
    if !message.is_empty() && message.trim().is_empty() {
        errors.invalid(&here, message, BLANK);
    } else if message.trim().contains(['\n', '\r']) {
        errors.invalid(&here, message, "must not contain line breaks");
    }
    errors.one_of_if_said(path, rule, "reason", REASON);
}

fn audit_annotations(errors: &mut Errors, path: &Path<'_>, policy: &Value, compiler: &Compiler) {
    let annotations = list(&policy["spec"], "auditAnnotations");
    if annotations.len() > MAX_AUDIT_ANNOTATIONS {
        let why = format!("must not have more than {MAX_AUDIT_ANNOTATIONS} auditAnnotations");
        errors.invalid(path, annotations, &why);
    }
    let mut keys = HashSet::new();
    for (at, annotation) in annotations.iter().enumerate() {
        let path = path.index(at);
        let key = text(annotation, "key");
        let full_key = format!("{}/{key}", text(&policy["metadata"], "name"));
        errors.faults(&path.field("key"), &full_key, qualified_name(&full_key));
        let (source, here) = (text(annotation, "valueExpression"), path.field("valueExpression"));
        match source.trim() {
            "" => errors.required(&here, "valueExpression is not specified"),
            long if long.len() > MAX_VALUE_EXPRESSION_BYTES => {
                let why = format!("must not exceed {MAX_VALUE_EXPRESSION_BYTES} bytes in length");
                errors.required(&here, &why);
            }
            trimmed => compiled(errors, &here, source, compiler.audit_annotation(trimmed)),
        }
        if !keys.insert(key) {
            errors.duplicate(&path.field("key"), key);
        }
    }
}

fn mutation(errors: &mut Errors, path: &Path<'_>, mutation: &Value, compiler: &Compiler) {
    type Compile = fn(&Compiler, &str) -> Result<Program, CompileError>;
    let patch_type = text(mutation, "patchType");
    let (key, other, compile): (&str, &str, Compile) = match patch_type {
        "ApplyConfiguration" => ("applyConfiguration", "jsonPatch", Compiler::apply_configuration),
        "JSONPatch" => ("jsonPatch", "applyConfiguration", Compiler::json_patch),
        _ => return errors.required_one_of(&path.field("patchType"), patch_type, PATCH_TYPE),
    };
    let (here, when) = (path.field(key), format!("be specified when patchType is {patch_type}"));
    let expression = here.field("expression");
    match mutation.get(key).map(|patch| text(patch, "expression").trim()) {
        None => errors.required(&here, &format!("must {when}")),
        Some("") => errors.required(&expression, ""),
        Some(source) => compiled(errors, &expression, source, compile(compiler, source)),
    }
    if mutation.get(other).is_some() {
        errors.invalid(&path.field(other), format!("{{{other}}}"), &format!("must not {when}"));
    }
}

fn binding(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    match text(spec, "policyName") {
        "" => errors.required(&path.field("policyName"), ""),
        name => errors.faults(&path.field("policyName"), name, subdomain(name)),
    }
    if let Some(reference) = spec.get("paramRef") {
        param_ref(errors, &path.field("paramRef"), reference);
    }
    match_resources(errors, &path.field("matchResources"), &spec["matchResources"]);
}

fn param_ref(errors: &mut Errors, path: &Path<'_>, reference: &Value) {
    let name = text(reference, "name");
    errors.faults(&path.field("name"), name, path_segment(name));
    selector::validate(errors, &path.field("selector"), &reference["selector"]);
    match (name.is_empty(), reference.get("selector")) {
        (true, None) => errors.required(path, "one of name or selector must be specified"),
        (false, Some(_)) => {
            for key in ["name", "selector"] {
                errors.forbidden(&path.field(key), "name and selector are mutually exclusive");
            }
        }
        _ => {}
    }
    let key = "parameterNotFoundAction";
    errors.required_one_of(&path.field(key), text(reference, key), &["Deny", "Allow"]);
}
