//! The rules of a HorizontalPodAutoscaler.

use serde_json::Value;
use skiff_proto::Quantity;

use crate::FieldError;
use crate::builtin::shared::names::{dns_label, path_segment};
use crate::builtin::shared::resources;
use crate::path::Path;
use crate::validation::{Errors, list, number, text};

const MAX_PERIOD_SECONDS: i64 = 1800;
const MAX_WINDOW_SECONDS: i64 = 3600;
/// The types of metrics and the fields that say more, in the order in which they are looked at.
const SOURCES: [(&str, &str); 5] = [
    ("Object", "object"),
    ("External", "external"),
    ("Pods", "pods"),
    ("Resource", "resource"),
    ("ContainerResource", "containerResource"),
];

pub(crate) fn validate(autoscaler: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&autoscaler["spec"], root.field("spec"));
    let (least, most) = (number(spec, "minReplicas"), number(spec, "maxReplicas").unwrap_or(0));
    if let Some(least) = least.filter(|least| *least < 1) {
        let why = "must be greater than or equal to 1";
        errors.invalid(&path.field("minReplicas"), least, why);
    }
    let max_path = path.field("maxReplicas");
    if most == 0 {
        errors.required(&max_path, "must be set and greater than 0");
    } else if most < 0 {
        errors.invalid(&max_path, most, "must be greater than or equal to 1");
    }
    if least.is_some_and(|least| most < least) {
        errors.invalid(&max_path, most, "must be greater than or equal to `minReplicas`");
    }
    reference(&mut errors, &path.field("scaleTargetRef"), &spec["scaleTargetRef"]);
    let metrics = path.field("metrics");
    for (at, metric) in list(spec, "metrics").iter().enumerate() {
        metric_spec(&mut errors, &metrics.index(at), metric);
    }
    let behavior = path.field("behavior");
    for direction in ["scaleUp", "scaleDown"] {
        if let Some(rules) = spec["behavior"].get(direction) {
            scaling_rules(&mut errors, &behavior.field(direction), rules);
        }
    }
    errors.into_vec()
}

/// `v1` is soon written where `apps/v1` is meant, and then there is nothing to scale. Of the kinds
/// without a group only one can be.
pub(crate) fn validate_new(autoscaler: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let target = &autoscaler["spec"]["scaleTargetRef"];
    let version = text(target, "apiVersion");
    let group = version.split_once('/').map_or("", |(group, _)| group);
    if group.is_empty() && text(target, "kind") != "ReplicationController" {
        let (root, why) = (Path::ROOT, "apiVersion must specify API group");
        let (spec, key) = (root.field("spec"), "apiVersion");
        errors.invalid(&spec.field("scaleTargetRef").field(key), version, why);
    }
    errors.into_vec()
}

/// Those that were made before this rule can still be changed.
pub(crate) fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let same = new["spec"]["scaleTargetRef"] == old["spec"]["scaleTargetRef"];
    if same { Vec::new() } else { validate_new(new) }
}

fn reference(errors: &mut Errors, path: &Path<'_>, reference: &Value) {
    for key in ["kind", "name"] {
        let value = text(reference, key);
        if value.is_empty() {
            errors.required(&path.field(key), "");
        } else {
            errors.faults(&path.field(key), value, path_segment(value));
        }
    }
    let version = text(reference, "apiVersion");
    if version.matches('/').count() > 1 {
        let why = format!("unexpected GroupVersion string: {version}");
        errors.invalid(&path.field("apiVersion"), version, &why);
    }
}

fn metric_spec(errors: &mut Errors, path: &Path<'_>, metric: &Value) {
    let of = text(metric, "type");
    let types = ["ContainerResource", "External", "Object", "Pods", "Resource"];
    if of.is_empty() {
        errors.required(&path.field("type"), "must specify a metric source type");
    }
    errors.one_of(&path.field("type"), of, &types);
    let given = SOURCES.iter().filter(|(_, field)| metric.get(*field).is_some());
    let given: Vec<&str> = given.map(|(_, field)| *field).collect();
    if let Some(first) = given.first() {
        source(errors, &path.field(first), first, &metric[*first]);
    }
    let wanted = SOURCES.iter().find(|(name, _)| *name == of).map(|(_, field)| *field);
    if let Some(wanted) = wanted.filter(|wanted| !given.contains(wanted)) {
        let why = "must populate information for the given metric source";
        errors.required(&path.field(wanted), why);
    }
    if given.len() > 1 {
        for other in given.iter().filter(|field| Some(**field) != wanted) {
            let why = "must populate the given metric source only";
            errors.forbidden(&path.field(other), why);
        }
    }
}

fn source(errors: &mut Errors, path: &Path<'_>, field: &str, source: &Value) {
    let wanted = &source["target"];
    let has = |key: &str| wanted.get(key).is_some();
    let target_path = path.field("target");
    let (value, average) = (target_path.field("value"), target_path.field("averageValue"));
    match field {
        "resource" | "containerResource" => {
            let name = text(source, "name");
            if name.is_empty() {
                errors.required(&path.field("name"), "must specify a resource name");
            }
            if field == "containerResource" {
                let container = text(source, "container");
                if !name.is_empty() {
                    resources::name(errors, &path.field("name"), name);
                }
                if container.is_empty() {
                    errors.required(&path.field("container"), "must specify a container");
                } else {
                    errors.faults(&path.field("container"), container, dns_label(container));
                }
            }
            target(errors, &target_path, wanted);
            if !has("averageUtilization") && !has("averageValue") {
                let why = "must set either a target raw value or a target utilization";
                errors.required(&target_path.field("averageUtilization"), why);
            }
            if has("averageUtilization") && has("averageValue") {
                let why = "may not set both a target raw value and a target utilization";
                errors.forbidden(&average, why);
            }
            return;
        }
        "object" => {
            reference(errors, &path.field("describedObject"), &source["describedObject"]);
        }
        _ => {}
    }
    let (metric, name) = (path.field("metric"), text(&source["metric"], "name"));
    if name.is_empty() {
        errors.required(&metric.field("name"), "must specify a metric name");
    } else {
        errors.faults(&metric.field("name"), name, path_segment(name));
    }
    target(errors, &target_path, wanted);
    match field {
        "pods" if !has("averageValue") => {
            errors.required(&average, "must specify a positive target averageValue");
        }
        "object" if !has("value") && !has("averageValue") => {
            errors.required(&average, "must set either a target value or averageValue");
        }
        "external" if !has("value") && !has("averageValue") => {
            let why = "must set either a target value for metric or a per-pod target";
            errors.required(&average, why);
        }
        "external" if has("value") && has("averageValue") => {
            let why = "may not set both a target value for metric and a per-pod target";
            errors.forbidden(&value, why);
        }
        _ => {}
    }
}

fn target(errors: &mut Errors, path: &Path<'_>, target: &Value) {
    let of = text(target, "type");
    if of.is_empty() {
        errors.required(&path.field("type"), "must specify a metric target type");
    }
    if !["Utilization", "Value", "AverageValue"].contains(&of) {
        let why = "must be either Utilization, Value, or AverageValue";
        errors.invalid(&path.field("type"), of, why);
    }
    for key in ["value", "averageValue"] {
        let amount = target[key].as_str().and_then(Quantity::parse);
        if amount.is_some_and(|amount| amount.is_zero() || amount.is_negative()) {
            errors.invalid(&path.field(key), target[key].clone(), "must be positive");
        }
    }
    if let Some(share) = number(target, "averageUtilization").filter(|share| *share < 1) {
        errors.invalid(&path.field("averageUtilization"), share, "must be greater than 0");
    }
}

fn scaling_rules(errors: &mut Errors, path: &Path<'_>, rules: &Value) {
    let window_path = path.field("stabilizationWindowSeconds");
    match number(rules, "stabilizationWindowSeconds") {
        Some(window) if window < 0 => {
            errors.invalid(&window_path, window, "must be greater than or equal to zero");
        }
        Some(window) if window > MAX_WINDOW_SECONDS => {
            let why = format!("must be less than or equal to {MAX_WINDOW_SECONDS}");
            errors.invalid(&window_path, window, &why);
        }
        _ => {}
    }
    if let Some(policy) = rules.get("selectPolicy").and_then(Value::as_str) {
        errors.one_of(&path.field("selectPolicy"), policy, &["Disabled", "Max", "Min"]);
    }
    let policies = path.field("policies");
    if list(rules, "policies").is_empty() {
        errors.required(&policies, "must specify at least one Policy");
    }
    for (at, policy) in list(rules, "policies").iter().enumerate() {
        let here = policies.index(at);
        errors.one_of(&here.field("type"), text(policy, "type"), &["Percent", "Pods"]);
        for key in ["value", "periodSeconds"] {
            let value = number(policy, key).unwrap_or(0);
            if value <= 0 {
                errors.invalid(&here.field(key), value, "must be greater than zero");
            }
        }
        let period = number(policy, "periodSeconds").unwrap_or(0);
        if period > MAX_PERIOD_SECONDS {
            let why = format!("must be less than or equal to {MAX_PERIOD_SECONDS}");
            errors.invalid(&here.field("periodSeconds"), period, &why);
        }
    }
    let tolerance = rules["tolerance"].as_str().and_then(Quantity::parse);
    if tolerance.is_some_and(|tolerance| tolerance.is_negative()) {
        let shown = rules["tolerance"].clone();
        errors.invalid(&path.field("tolerance"), shown, "must be greater than or equal to 0");
    }
}

pub(crate) fn validate_status(new: &Value, _old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("status");
    for key in ["currentReplicas", "desiredReplicas"] {
        errors.non_negative(&path.field(key), number(&new["status"], key).unwrap_or(0));
    }
    errors.into_vec()
}
