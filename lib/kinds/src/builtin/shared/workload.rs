//! What all kinds share that select pods and make them of a template.

use serde_json::Value;
use skiff_proto::Selector;

use super::names::percent;
use super::{meta, pod_spec, selector};
use crate::FieldError;
use crate::builtin::core::pod::app_armor;
use crate::path::Path;
use crate::validation::{Errors, list, map, number, text};

pub(crate) fn selector_is_immutable(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("spec");
    let of = |object: &Value| object["spec"].get("selector").cloned();
    errors.immutable(&path.field("selector"), of(new).as_ref(), of(old).as_ref());
    errors.into_vec()
}

/// What all have that select pods and make them of a template. `kind` and `owner` are how upstream
/// writes the kind where it speaks of the selector, and of the template.
pub(crate) fn common(errors: &mut Errors, path: &Path<'_>, spec: &Value, kind: &str, owner: &str) {
    for key in ["replicas", "minReadySeconds"] {
        errors.non_negative(&path.field(key), number(spec, key).unwrap_or(0));
    }
    let (chosen, selector_path) = (spec.get("selector"), path.field("selector"));
    match chosen {
        None => {
            errors.required(&selector_path, "");
            // A selector that is not there selects nothing.
            unmatched_labels(errors, &path.field("template"), &spec["template"]);
        }
        Some(chosen) => {
            selector::validate(errors, &selector_path, chosen);
            let empty = map(chosen, "matchLabels").is_none_or(|labels| labels.is_empty())
                && list(chosen, "matchExpressions").is_empty();
            if empty {
                let why = format!("empty selector is invalid for {kind}");
                errors.invalid(&selector_path, chosen.clone(), &why);
            }
            // Upstream sums up the faults, for each kind in another way.
            if selector::compile(chosen).is_none() && kind != "daemonset" {
                let why = if kind == "statefulset" { "" } else { "invalid label selector" };
                errors.invalid(&selector_path, chosen.clone(), why);
            }
        }
    }
    let chosen = chosen.and_then(selector::compile);
    template(errors, &path.field("template"), &spec["template"], chosen, owner);
}

/// Tells that the selector does not select the pods of the template at `path`.
pub(crate) fn unmatched_labels(errors: &mut Errors, path: &Path<'_>, template: &Value) {
    let labels = template["metadata"]["labels"].clone();
    let why = "`selector` does not match template `labels`";
    errors.invalid(&path.field("metadata").field("labels"), labels, why);
}

/// Upstream tells these without `metadata`.
pub(crate) fn template_meta(errors: &mut Errors, path: &Path<'_>, template: &Value) {
    let meta = &template["metadata"];
    meta::labels(errors, &path.field("labels"), map(meta, "labels"));
    meta::annotations(errors, &path.field("annotations"), map(meta, "annotations"));
    app_armor::validate_annotations(errors, &path.field("annotations"), template);
}

pub(crate) fn template(
    errors: &mut Errors,
    path: &Path<'_>,
    template: &Value,
    chosen: Option<Selector>,
    owner: &str,
) {
    // An empty or broken selector has been told.
    if let Some(chosen) = chosen.filter(|chosen| !chosen.is_empty())
        && !chosen.matches(&selector::labels_of(&template["metadata"]))
    {
        unmatched_labels(errors, path, template);
    }
    template_meta(errors, path, template);
    let (pod_spec, path) = (&template["spec"], path.field("spec"));
    pod_spec::validate(errors, &path, pod_spec, None);
    let restart = text(pod_spec, "restartPolicy");
    if matches!(restart, "OnFailure" | "Never") {
        errors.not_supported(&path.field("restartPolicy"), restart, &["Always"]);
    }
    if pod_spec.get("activeDeadlineSeconds").is_some() {
        let why = format!("activeDeadlineSeconds in {owner} is not Supported");
        errors.forbidden(&path.field("activeDeadlineSeconds"), &why);
    }
}

/// Checks a count or a percentage, and returns its number; of a broken one, which has been told, 1.
pub(crate) fn count_or_percent(errors: &mut Errors, path: &Path<'_>, value: &Value) -> i64 {
    if let Value::String(text) = value {
        errors.faults(path, text, percent(text));
        return text.trim_end_matches('%').parse().unwrap_or(1);
    }
    let count = value.as_i64().unwrap_or(0);
    errors.non_negative(path, count);
    count
}

pub(crate) fn at_most_all(errors: &mut Errors, path: &Path<'_>, value: &Value) {
    if let Value::String(share) = value
        && share.trim_end_matches('%').parse::<i64>().is_ok_and(|n| n > 100)
    {
        errors.invalid(path, share.as_str(), "must not be greater than 100%");
    }
}
