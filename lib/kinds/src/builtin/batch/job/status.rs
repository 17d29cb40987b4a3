//! The status of a Job: what no controller may write, ours or another that a Job names in
//! `managedBy`. It keeps a Job from being counted back, or from ending twice.

use std::collections::HashSet;

use serde_json::Value;

use super::policy::count_indexes;
use super::rules;
use crate::FieldError;
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, flag, list, number, text};

tables! {
    /// The progress of a Job.
    pub(crate) static JOB_STATUS = "JobStatus" {
        /// Conditions of the Job: SuccessCriteriaMet, Complete, FailureTarget, Failed and
        /// Suspended.
        1: objects("conditions", &JOB_CONDITION).merge("type"),
        /// When the Job started or was last resumed.
        2: time("startTime"),
        /// When the Job completed. Not set if it failed.
        3: time("completionTime"),
        /// Number of pending and running pods.
        4: int32("active"),
        /// Number of pods that have succeeded.
        5: int32("succeeded"),
        /// Number of pods that have failed.
        6: int32("failed"),
        /// Number of pods that are being deleted and have not yet stopped.
        11: int32("terminating").pointer(),
        /// Indexes that have succeeded, such as 1,3-5.
        7: string("completedIndexes"),
        /// Indexes that have failed and will not be retried.
        10: string("failedIndexes").pointer(),
        /// Finished pods that are not yet included in succeeded or failed.
        8: object("uncountedTerminatedPods", &UNCOUNTED_TERMINATED_PODS),
        /// Number of active pods that are ready.
        9: int32("ready").pointer(),
    }

    /// One aspect of an object's state, and whether it currently holds.
    static JOB_CONDITION = "JobCondition" {
        /// SuccessCriteriaMet, Complete, FailureTarget, Failed or Suspended.
        1: text("type", "JobConditionType").required(),
        /// True, False or Unknown.
        2: text("status", "ConditionStatus").required(),
        /// When the condition was last checked.
        3: time("lastProbeTime").always(),
        /// When the condition's status last changed.
        4: time("lastTransitionTime").always(),
        /// CamelCase code that explains the status.
        5: string("reason"),
        /// Explanation of the status, for people to read.
        6: string("message"),
    }

    /// Finished pods that the Job controller has yet to count.
    static UNCOUNTED_TERMINATED_PODS = "UncountedTerminatedPods" {
        /// UIDs of the pods that succeeded.
        1: texts("succeeded", "UID").set(),
        /// UIDs of the pods that failed.
        2: texts("failed", "UID").set(),
    }
}

pub(crate) fn validate(new: &Value, old: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let path = root.field("status");
    let (spec, new, old) = (&new["spec"], &new["status"], &old["status"]);
    counters(&mut errors, &path, new, old);
    uncounted(&mut errors, &path.field("uncountedTerminatedPods"), new);
    indexes(&mut errors, &path, spec, new);
    conditions(&mut errors, &path.field("conditions"), new, old);
    finished(&mut errors, &path, new);
    times(&mut errors, &path, spec, new, old);
    errors.into_vec()
}

fn is_true(status: &Value, condition: &str) -> bool {
    let conditions = list(status, "conditions");
    conditions.iter().any(|c| text(c, "type") == condition && text(c, "status") == "True")
}

fn counters(errors: &mut Errors, path: &Path<'_>, new: &Value, old: &Value) {
    let of = |status: &Value, key: &str| number(status, key).unwrap_or(0);
    for key in ["active", "succeeded", "failed", "ready", "terminating"] {
        errors.non_negative(&path.field(key), of(new, key));
    }
    // An Indexed Job that is made smaller forgets indexes.
    let counts_down = |key: &str| of(new, key) < of(old, key);
    if counts_down("failed") {
        let why = "cannot decrease the failed counter";
        errors.invalid(&path.field("failed"), of(new, "failed"), why);
    }
    if counts_down("succeeded") && text(old, "completedIndexes").is_empty() {
        let why = "cannot decrease the succeeded counter";
        errors.invalid(&path.field("succeeded"), of(new, "succeeded"), why);
    }
    if of(new, "ready") > of(new, "active") {
        let why = "cannot set more ready pods than active";
        errors.invalid(&path.field("ready"), of(new, "ready"), why);
    }
}

fn uncounted(errors: &mut Errors, path: &Path<'_>, status: &Value) {
    let mut seen = HashSet::new();
    for key in ["succeeded", "failed"] {
        let path = path.field(key);
        let uids = list(&status["uncountedTerminatedPods"], key).iter();
        for (at, uid) in uids.filter_map(Value::as_str).enumerate() {
            match uid {
                "" => errors.invalid(&path.index(at), "", "must not be empty"),
                uid if !seen.insert(uid) => errors.duplicate(&path.index(at), uid),
                _ => {}
            }
        }
    }
}

fn indexes(errors: &mut Errors, path: &Path<'_>, spec: &Value, status: &Value) {
    let completed = text(status, "completedIndexes");
    if !completed.is_empty() && !rules::is_indexed(spec) {
        let why = "cannot set non-empty completedIndexes when non-indexed completion mode";
        errors.invalid(&path.field("completedIndexes"), completed, why);
    }
    let failed = status.get("failedIndexes").and_then(Value::as_str);
    if let Some(failed) = failed.filter(|_| spec.get("backoffLimitPerIndex").is_none()) {
        let why = "cannot set non-null failedIndexes when backoffLimitPerIndex is null";
        errors.invalid(&path.field("failedIndexes"), failed, why);
    }
    let Some(completions) = number(spec, "completions") else { return };
    for (key, indexes) in [("completedIndexes", completed), ("failedIndexes", failed.unwrap_or(""))]
    {
        if let Err(why) = count_indexes(indexes, completions) {
            errors.invalid(&path.field(key), indexes, &format!("error parsing {key}: {why}"));
        }
    }
}

fn conditions(errors: &mut Errors, path: &Path<'_>, new: &Value, old: &Value) {
    let mut refuse =
        |why: &str| errors.add(path, "FieldValueInvalid", format!("Invalid value: {why}"));
    for condition in ["Failed", "Complete", "FailureTarget"] {
        if is_true(old, condition) && !is_true(new, condition) {
            refuse(&format!("cannot disable the terminal {condition}=True condition"));
        }
    }
    if is_true(old, "SuccessCriteriaMet") && !is_true(new, "SuccessCriteriaMet") {
        refuse("cannot disable the SuccessCriteriaMet=True condition");
    }
    for (one, other, why) in [
        ("Complete", "Failed", "cannot set Complete=True and Failed=true conditions"),
        ("Complete", "FailureTarget", "cannot set Complete=True and FailureTarget=true conditions"),
        (
            "SuccessCriteriaMet",
            "Failed",
            "cannot set SuccessCriteriaMet=True and Failed=true conditions",
        ),
        (
            "SuccessCriteriaMet",
            "FailureTarget",
            "cannot set SuccessCriteriaMet=True and FailureTarget=true conditions",
        ),
    ] {
        if is_true(new, one) && is_true(new, other) {
            refuse(why);
        }
    }
    for (end, before, why) in [
        (
            "Failed",
            "FailureTarget",
            "cannot set Failed=True condition without the FailureTarget=true condition",
        ),
        (
            "Complete",
            "SuccessCriteriaMet",
            "cannot set Complete=True condition without the SuccessCriteriaMet=true condition",
        ),
    ] {
        if is_true(new, end) && !is_true(new, before) {
            refuse(why);
        }
    }
}

/// A Job that has ended has no pods left to tell of.
fn finished(errors: &mut Errors, path: &Path<'_>, status: &Value) {
    if !is_true(status, "Complete") && !is_true(status, "Failed") {
        return;
    }
    for key in ["active", "terminating"] {
        if let Some(count) = number(status, key).filter(|count| *count > 0) {
            errors.invalid(
                &path.field(key),
                count,
                &format!("{key}>0 is invalid for finished job"),
            );
        }
    }
    if status.get("startTime").is_none() {
        errors.required(&path.field("startTime"), "startTime is required for finished job");
    }
    let uncounted = &status["uncountedTerminatedPods"];
    if !list(uncounted, "succeeded").is_empty() || !list(uncounted, "failed").is_empty() {
        let path = path.field("uncountedTerminatedPods");
        errors.invalid(&path, uncounted.clone(), "must be empty for finished job");
    }
}

fn times(errors: &mut Errors, path: &Path<'_>, spec: &Value, new: &Value, old: &Value) {
    let (completion, start) = (text(new, "completionTime"), text(new, "startTime"));
    let completion_path = path.field("completionTime");
    match (completion.is_empty(), is_true(new, "Complete")) {
        (true, true) => {
            errors.required(&completion_path, "completionTime is required for Complete jobs");
        }
        (false, false) => {
            let why = "cannot set completionTime when there is no Complete=True condition";
            errors.invalid(&completion_path, completion, why);
        }
        _ => {}
    }
    // Both are printed in the same form, in which the order of texts is that of times.
    if !completion.is_empty() && completion < start {
        errors.invalid(&completion_path, completion, "must be equal to or after `startTime`");
    }
    let before = text(old, "completionTime");
    if !before.is_empty() && !completion.is_empty() && before != completion {
        errors.invalid(&completion_path, completion, "field is immutable");
    }
    let before = text(old, "startTime");
    let is_resumed = |c: &Value| c["type"] == "Suspended" && c["status"] == "False";
    let is_resuming = is_true(old, "Suspended") && list(new, "conditions").iter().any(is_resumed);
    if !before.is_empty() && before != start && !flag(spec, "suspend") && !is_resuming {
        let why = "field is immutable for unsuspended job once set";
        errors.invalid(&path.field("startTime"), start, why);
    }
}
