//! The rules of Jobs, and of the specs of Jobs that CronJobs hold.

use serde_json::{Value, json};

use super::{COMPLETION_MODE, POD_REPLACEMENT_POLICY, policy};
use crate::FieldError;
use crate::builtin::shared::names::{dns_label, subdomain};
use crate::builtin::shared::workload::{template_meta, unmatched_labels};
use crate::builtin::shared::{pod_spec, selector};
use crate::path::Path;
use crate::validation::{Errors, flag, number, text};

/// Limits of an Indexed Job, whose status lists its indexes.
const MOST_INDEXES: i64 = 100_000;
const MOST_INDEXES_OF_MANY: i64 = 10_000;
const MANAGED_BY_MAX_BYTES: usize = 63;
pub(crate) const CONTROLLER_UID: &str = "batch.kubernetes.io/controller-uid";
pub(crate) const JOB_NAME: &str = "batch.kubernetes.io/job-name";
/// The labels of the same meaning from before they had a prefix.
pub(crate) const LEGACY_CONTROLLER_UID: &str = "controller-uid";
pub(crate) const LEGACY_JOB_NAME: &str = "job-name";

pub(crate) fn validate(job: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&job["spec"], root.field("spec"));
    generated_selector(&mut errors, job);
    self::spec(&mut errors, &path, spec);
    let (chosen, selector_path) = (spec.get("selector"), path.field("selector"));
    match chosen {
        None => errors.required(&selector_path, ""),
        Some(chosen) => selector::validate(&mut errors, &selector_path, chosen),
    }
    let labels = selector::labels_of(&spec["template"]["metadata"]);
    // A selector that is not there selects nothing; a broken one has been told.
    if chosen.is_none_or(|chosen| selector::compile(chosen).is_some_and(|s| !s.matches(&labels))) {
        unmatched_labels(&mut errors, &path.field("template"), &spec["template"]);
    }
    pod_host_names(&mut errors, job);
    errors.into_vec()
}

/// What was generated must be there: a user may have set labels of these names.
fn generated_selector(errors: &mut Errors, job: &Value) {
    let Some(chosen) = job["spec"].get("selector") else { return };
    if flag(&job["spec"], "manualSelector") {
        return;
    }
    let root = Path::ROOT;
    let spec = root.field("spec");
    let template = spec.field("template");
    let metadata = template.field("metadata");
    let path = metadata.field("labels");
    let (uid, name) = (text(&job["metadata"], "uid"), text(&job["metadata"], "name"));
    let expected = [
        (LEGACY_CONTROLLER_UID, uid),
        (LEGACY_JOB_NAME, name),
        (CONTROLLER_UID, uid),
        (JOB_NAME, name),
    ];
    let labels = &job["spec"]["template"]["metadata"]["labels"];
    for (key, value) in expected {
        let why = format!("must be '{value}'");
        match labels.get(key) {
            None => errors.required(&path.key(key), &why),
            Some(found) if found != value => errors.invalid(&path.key(key), labels.clone(), &why),
            Some(_) => {}
        }
    }
    let generated =
        json!({"labels": expected.into_iter().collect::<std::collections::BTreeMap<_, _>>()});
    let matches = |chosen: skiff_proto::Selector| chosen.matches(&selector::labels_of(&generated));
    if !selector::compile(chosen).is_none_or(matches) {
        errors.invalid(&spec.field("selector"), chosen.clone(), "`selector` not auto-generated");
    }
}

/// The pods of an Indexed Job are called after it and their index.
fn pod_host_names(errors: &mut Errors, job: &Value) {
    let last = number(&job["spec"], "completions").unwrap_or(0) - 1;
    let name = text(&job["metadata"], "name");
    let host = format!("{name}-{last}");
    if is_indexed(&job["spec"]) && last >= 0 && !dns_label(&host).is_empty() {
        let root = Path::ROOT;
        let metadata = root.field("metadata");
        let why = format!("will not able to create pod with invalid DNS label: {host}");
        errors.invalid(&metadata.field("name"), name, &why);
    }
}

pub(crate) fn is_indexed(spec: &Value) -> bool {
    text(spec, "completionMode") == "Indexed"
}

/// The rules of a JobSpec but for its selector.
pub(crate) fn spec(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    for key in [
        "parallelism",
        "completions",
        "activeDeadlineSeconds",
        "backoffLimit",
        "ttlSecondsAfterFinished",
        "backoffLimitPerIndex",
        "maxFailedIndexes",
    ] {
        errors.non_negative(&path.field(key), number(spec, key).unwrap_or(0));
    }
    if spec.get("maxFailedIndexes").is_some() && spec.get("backoffLimitPerIndex").is_none() {
        errors.required(&path.field("backoffLimitPerIndex"), "when maxFailedIndexes is specified");
    }
    if let Some(manager) = spec.get("managedBy").and_then(Value::as_str) {
        managed_by(errors, &path.field("managedBy"), manager);
    }
    match spec["completionMode"].as_str().unwrap_or("NonIndexed") {
        "NonIndexed" => {
            for key in ["backoffLimitPerIndex", "maxFailedIndexes"] {
                if let Some(value) = number(spec, key) {
                    errors.invalid(&path.field(key), value, "requires indexed completion mode");
                }
            }
        }
        "Indexed" => indexed(errors, path, spec),
        other => {
            let path = path.field("completionMode");
            errors.not_supported(&path, other, COMPLETION_MODE);
        }
    }
    policy::failure(errors, &path.field("podFailurePolicy"), spec);
    policy::success(errors, &path.field("successPolicy"), spec);
    replacement(errors, &path.field("podReplacementPolicy"), spec);
    template(errors, &path.field("template"), spec);
}

fn indexed(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let of = |key: &str| number(spec, key);
    let (parallel, parallelism) = (of("parallelism").unwrap_or(0), path.field("parallelism"));
    let (failed, max_failed) = (of("maxFailedIndexes"), path.field("maxFailedIndexes"));
    let Some(completions) = of("completions") else {
        return errors.required(&path.field("completions"), "when completion mode is Indexed");
    };
    if parallel > MOST_INDEXES {
        let why =
            format!("must be less than or equal to {MOST_INDEXES} when completion mode is Indexed");
        errors.invalid(&parallelism, parallel, &why);
    }
    if let Some(failed) = failed {
        if failed > completions {
            errors.invalid(&max_failed, failed, "must be less than or equal to completions");
        }
        if failed > MOST_INDEXES {
            let why = format!("must be less than or equal to {MOST_INDEXES}");
            errors.invalid(&max_failed, failed, &why);
        }
    }
    if completions <= MOST_INDEXES || of("backoffLimitPerIndex").is_none() {
        return;
    }
    let why = format!(
        "must be less than or equal to {MOST_INDEXES_OF_MANY} when completions are above {MOST_INDEXES} and used with backoff limit per index"
    );
    if failed.is_none() {
        let why = format!("must be specified when completions is above {MOST_INDEXES}");
        errors.required(&max_failed, &why);
    }
    if parallel > MOST_INDEXES_OF_MANY {
        errors.invalid(&parallelism, parallel, &why);
    }
    if let Some(failed) = failed.filter(|failed| *failed > MOST_INDEXES_OF_MANY) {
        errors.invalid(&max_failed, failed, &why);
    }
}

/// `acme.io/foo`
fn managed_by(errors: &mut Errors, path: &Path<'_>, manager: &str) {
    const PATH: &str = "[A-Za-z0-9/\\-._~%!$&'()*+,;=:]+";
    match manager.split_once('/') {
        _ if manager.is_empty() => errors.required(path, ""),
        Some((domain, rest)) if !domain.is_empty() && !rest.is_empty() => {
            errors.faults(path, domain, subdomain(domain));
            let plain = |c: char| c.is_ascii_alphanumeric() || "/-._~%!$&'()*+,;=:".contains(c);
            if !rest.chars().all(plain) {
                let why =
                    format!("Invalid path (e.g. '/path', regex used for validation is '{PATH}')");
                errors.invalid(path, rest, &why);
            }
        }
        _ => {
            let why = "must be a domain-prefixed path (such as \"acme.io/foo\")";
            errors.invalid(path, manager, why);
        }
    }
    if manager.len() > MANAGED_BY_MAX_BYTES {
        errors.too_long(path, MANAGED_BY_MAX_BYTES);
    }
}

fn replacement(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let Some(policy) = spec.get("podReplacementPolicy").and_then(Value::as_str) else { return };
    let supported: &[&str] = match spec.get("podFailurePolicy") {
        Some(_) => &["Failed"],
        None => POD_REPLACEMENT_POLICY,
    };
    errors.one_of(path, policy, supported);
}

fn template(errors: &mut Errors, path: &Path<'_>, spec: &Value) {
    let template = &spec["template"];
    template_meta(errors, path, template);
    let (pod_spec, path) = (&template["spec"], path.field("spec"));
    pod_spec::validate(errors, &path, pod_spec, None);
    let path = path.field("restartPolicy");
    match text(pod_spec, "restartPolicy") {
        "Always" | "" => errors.required(&path, "valid values: \"OnFailure\", \"Never\""),
        "OnFailure" if spec.get("podFailurePolicy").is_some() => {
            let why = "only \"Never\" is supported when podFailurePolicy is specified";
            errors.invalid(&path, "OnFailure", why);
        }
        "OnFailure" | "Never" => {}
        other => errors.not_supported(&path, other, &["OnFailure", "Never"]),
    }
}

/// What may change of a Job that exists.
pub(crate) fn validate_change(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("spec");
    let is_at_rest = is_at_rest(old);
    let (new, old) = (&new["spec"], &old["spec"]);
    let completions = number(new, "completions");
    if !is_indexed(new) {
        let path = path.field("completions");
        errors.immutable(&path, new.get("completions"), old.get("completions"));
    } else if completions.is_some()
        && completions != number(old, "completions")
        && completions != number(new, "parallelism")
    {
        let why = "can only be modified in tandem with spec.parallelism";
        errors.invalid(&path.field("completions"), completions, why);
    }
    let mut before = old["template"].clone();
    if is_at_rest {
        allow_changes(&mut before, &new["template"]);
    }
    errors.immutable(&path.field("template"), new.get("template"), Some(&before));
    for key in [
        "selector",
        "completionMode",
        "podFailurePolicy",
        "backoffLimitPerIndex",
        "managedBy",
        "successPolicy",
    ] {
        errors.immutable(&path.field(key), new.get(key), old.get(key));
    }
    errors.into_vec()
}

/// True if the Job is suspended and its controller has stopped its pods, or never started any.
fn is_at_rest(job: &Value) -> bool {
    let status = &job["status"];
    let mut conditions = status["conditions"].as_array().into_iter().flatten();
    let has_stopped = conditions.any(|one| one["type"] == "Suspended" && one["status"] == "True");
    flag(&job["spec"], "suspend")
        && (status.get("startTime").is_none() || has_stopped)
        && number(status, "active").unwrap_or(0) == 0
}

/// Before a suspended Job goes on, a queue may say where its pods run and what they get: those
/// fields of `old` become what they are in `new`.
fn allow_changes(old: &mut Value, new: &Value) {
    for list in ["containers", "initContainers"] {
        let pointer = format!("/spec/{list}");
        let containers = old.pointer_mut(&pointer).and_then(Value::as_array_mut);
        let wanted = new.pointer(&pointer).and_then(Value::as_array);
        for (container, wanted) in
            containers.into_iter().flatten().zip(wanted.into_iter().flatten())
        {
            if container["name"] == wanted["name"] {
                crate::rules::put(container, "resources", wanted.get("resources").cloned());
            }
        }
    }
    for (above, keys) in [
        ("/metadata", &["labels", "annotations"][..]),
        ("/spec", &["nodeSelector", "tolerations", "schedulingGates"]),
    ] {
        for key in keys {
            let wanted = new.pointer(above).and_then(|above| above.get(key)).cloned();
            if let Some(above) = old.pointer_mut(above) {
                crate::rules::put(above, key, wanted);
            }
        }
    }
    let node = new.pointer("/spec/affinity/nodeAffinity").cloned();
    let Some(spec) = old.get_mut("spec") else { return };
    let mut affinity = spec.get("affinity").cloned().unwrap_or_else(|| json!({}));
    crate::rules::put(&mut affinity, "nodeAffinity", node);
    let is_empty = affinity.as_object().is_some_and(|affinity| affinity.is_empty());
    let is_wanted = new.pointer("/spec/affinity").is_some();
    crate::rules::put(spec, "affinity", (is_wanted || !is_empty).then_some(affinity));
}
