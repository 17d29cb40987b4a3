//! Jobs.

pub(crate) mod policy;
pub(crate) mod rules;
pub(crate) mod status;

use std::time::SystemTime;

use serde_json::{Map, Value, json};
use skiff_proto::{Timestamp, duration};

use self::policy::{POD_FAILURE_POLICY, SUCCESS_POLICY};
use self::rules::{CONTROLLER_UID, JOB_NAME, LEGACY_CONTROLLER_UID, LEGACY_JOB_NAME};
use self::status::JOB_STATUS;
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::pod_spec::POD_TEMPLATE_SPEC;
use crate::builtin::shared::pod_spec::defaults::template;
use crate::builtin::shared::selector::LABEL_SELECTOR;
use crate::columns::{Column, Columns, age, containers, count, has_condition, name, selector};
use crate::field_table::tables;
use crate::rules::Rules;
use crate::validation::{flag, text};
use crate::{DefaultRoles, Kind, warnings};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::JOBS,
    kind: "Job",
    singular: "job",
    categories: &["all"],
    namespaced: true,
    subresources: &["status"],
    fields: &JOB,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    selectable: &["status.successful"],
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    has_generation: true,
    prepare_create: select_own_pods,
    validate: rules::validate,
    validate_change: rules::validate_change,
    validate_status: status::validate,
    spec_warnings: warnings::of_workload,
    ..Rules::DEFAULT
};

tables! {
    /// Runs pods until a given number of them succeed.
    static JOB = "Job" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &JOB_SPEC).or_empty(),
        3: object("status", &JOB_STATUS).or_empty(),
    }

    /// The pod template, completion target and failure handling of a Job.
    pub(crate) static JOB_SPEC = "JobSpec" {
        /// Maximum number of pods that run at once. Defaults to 1.
        1: int32("parallelism").pointer(),
        /// Number of pods that must succeed. If unset, the Job completes once one pod has succeeded
        /// and the others have exited.
        2: int32("completions").pointer(),
        /// Seconds after its start at which the Job fails and its pods are stopped.
        3: int64("activeDeadlineSeconds").pointer(),
        /// Rules that handle pod failures by exit code or pod condition. Requires restartPolicy
        /// Never.
        11: object("podFailurePolicy", &POD_FAILURE_POLICY),
        /// Rules that let an Indexed Job succeed before all indexes have.
        16: object("successPolicy", &SUCCESS_POLICY),
        /// Number of retries before the Job fails. Defaults to 6, or to no practical limit with
        /// backoffLimitPerIndex.
        7: int32("backoffLimit").pointer(),
        /// Number of retries for each index of an Indexed Job.
        12: int32("backoffLimitPerIndex").pointer(),
        /// The Job fails once more than this many indexes have failed. Requires
        /// backoffLimitPerIndex.
        13: int32("maxFailedIndexes").pointer(),
        /// Selects the Job's pods. The server generates it unless manualSelector is true.
        4: object("selector", &LABEL_SELECTOR),
        /// If true, you provide the selector, and must make sure that it matches no other pods.
        5: boolean("manualSelector").pointer(),
        /// Template for the pods. Its restartPolicy must be Never or OnFailure.
        6: object("template", &POD_TEMPLATE_SPEC).required().or_empty(),
        /// Seconds after finishing at which the Job and its pods are deleted. If unset, they are
        /// kept.
        8: int32("ttlSecondsAfterFinished").pointer(),
        /// NonIndexed (default) counts any successful pod. Indexed gives each pod an index in
        /// JOB_COMPLETION_INDEX, and needs one success per index.
        9: text("completionMode", "CompletionMode").one_of(&COMPLETION_MODE).pointer(),
        /// If true, running pods are deleted and none are created until it is false again.
        10: boolean("suspend").pointer(),
        /// TerminatingOrFailed replaces a pod as soon as it starts terminating. Failed waits until
        /// it has stopped, and is the default with podFailurePolicy.
        14: text("podReplacementPolicy", "PodReplacementPolicy")
            .one_of(&POD_REPLACEMENT_POLICY)
            .pointer(),
        /// Name of an external controller that manages the Job instead of the built-in one.
        15: string("managedBy").pointer(),
    }
}

pub(crate) const COMPLETION_MODE: &[&str] = &["NonIndexed", "Indexed"];
pub(crate) const POD_REPLACEMENT_POLICY: &[&str] = &["Failed", "TerminatingOrFailed"];

/// Not in the table: the template of a CronJob has the same fields, and is kept as it was written.
fn defaults(job: &mut Value) {
    template(job);
    let Some(spec) = job.get_mut("spec").and_then(Value::as_object_mut) else { return };
    // Without any parallelism it is one pod that has to succeed, else any.
    if !spec.contains_key("parallelism") {
        spec.entry("completions").or_insert(json!(1));
    }
    let limit = if spec.contains_key("backoffLimitPerIndex") { i32::MAX } else { 6 };
    let replacement =
        if spec.contains_key("podFailurePolicy") { "Failed" } else { "TerminatingOrFailed" };
    for (key, default) in [
        ("parallelism", json!(1)),
        ("backoffLimit", json!(limit)),
        ("completionMode", json!("NonIndexed")),
        ("suspend", json!(false)),
        ("manualSelector", json!(false)),
        ("podReplacementPolicy", json!(replacement)),
    ] {
        spec.entry(key).or_insert(default);
    }
    let labels = job.pointer("/spec/template/metadata/labels").cloned();
    let metadata = job.get_mut("metadata").and_then(Value::as_object_mut);
    if let (Some(labels), Some(metadata)) = (labels, metadata) {
        metadata.entry("labels").or_insert(labels);
    }
}

/// Generates the selector, and the labels that it selects by, from the Job's own uid: no two
/// Jobs take each other's pods. Labels that the user has set stay, and are refused later.
fn select_own_pods(job: &mut Value) {
    if flag(&job["spec"], "manualSelector") {
        return;
    }
    // A Job that got the labels of its pods, since it has none of its own, gets these as well.
    let follows = job.pointer("/metadata/labels").is_none_or(|own| {
        own.as_object().is_some_and(Map::is_empty)
            || Some(own) == job.pointer("/spec/template/metadata/labels")
    });
    let of = |key: &str| json!(text(&job["metadata"], key));
    let (uid, name) = (of("uid"), of("name"));
    let mut labels = |pointer: &[&str], pairs: &[(&str, &Value)]| {
        let Some(labels) = object_at(job, pointer) else { return };
        for (key, value) in pairs {
            labels.entry(*key).or_insert_with(|| (*value).clone());
        }
    };
    let generated = [
        (LEGACY_JOB_NAME, &name),
        (JOB_NAME, &name),
        (LEGACY_CONTROLLER_UID, &uid),
        (CONTROLLER_UID, &uid),
    ];
    labels(&["spec", "template", "metadata", "labels"], &generated);
    labels(&["spec", "selector", "matchLabels"], &[(CONTROLLER_UID, &uid)]);
    if follows {
        labels(&["metadata", "labels"], &generated);
    }
}

/// The object at a path, made on the way where there is none.
fn object_at<'a>(object: &'a mut Value, path: &[&str]) -> Option<&'a mut Map<String, Value>> {
    let mut here = object.as_object_mut()?;
    for key in path {
        here = here.entry(*key).or_insert_with(|| json!({})).as_object_mut()?;
    }
    Some(here)
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Status", "Status of the job."),
        Column::text("Completions", "How many pods have succeeded, of how many."),
        Column::text("Duration", "Time required to complete the job."),
        Column::AGE,
        Column::CONTAINERS,
        Column::IMAGES,
        Column::text("Selector", "Label selector for pods.").wide(),
    ],
    cells: |o, now| {
        let spec = &o["spec"];
        vec![
            name(o),
            status(o).into(),
            completions(o).into(),
            lasted(&o["status"], now).into(),
            age(o, now),
            containers(&spec["template"], "name"),
            containers(&spec["template"], "image"),
            selector(&spec["selector"]),
        ]
    },
};

fn status(job: &Value) -> &'static str {
    let is_going = job["metadata"].get("deletionTimestamp").is_some();
    match () {
        () if has_condition(job, "Complete") => "Complete",
        () if has_condition(job, "Failed") => "Failed",
        () if is_going => "Terminating",
        () if has_condition(job, "Suspended") => "Suspended",
        () if has_condition(job, "FailureTarget") => "FailureTarget",
        () if has_condition(job, "SuccessCriteriaMet") => "SuccessCriteriaMet",
        () => "Running",
    }
}

/// Without a number one success is enough, of however many pods.
fn completions(job: &Value) -> String {
    let succeeded = count(&job["status"]["succeeded"]);
    match (job["spec"]["completions"].as_i64(), count(&job["spec"]["parallelism"])) {
        (Some(completions), _) => format!("{succeeded}/{completions}"),
        (None, parallelism) if parallelism > 1 => format!("{succeeded}/1 of {parallelism}"),
        (None, _) => format!("{succeeded}/1"),
    }
}

fn lasted(status: &Value, now: SystemTime) -> String {
    let Some(start) = Timestamp::parse(text(status, "startTime")) else { return String::new() };
    let end = Timestamp::parse(text(status, "completionTime"));
    duration::human(start.elapsed_at(end.map_or(now, |end| end.system_time())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_selects_the_pods_that_carry_its_uid() {
        let mut job = json!({"metadata": {"name": "once", "uid": "u1"}, "spec": {"template": {}}});
        select_own_pods(&mut job);
        assert_eq!(
            job["spec"],
            json!({
                "selector": {"matchLabels": {"batch.kubernetes.io/controller-uid": "u1"}},
                "template": {"metadata": {"labels": {
                    "batch.kubernetes.io/controller-uid": "u1", "controller-uid": "u1",
                    "batch.kubernetes.io/job-name": "once", "job-name": "once",
                }}},
            })
        );
        assert_eq!(job["metadata"]["labels"], job["spec"]["template"]["metadata"]["labels"]);
        let own = json!({"name": "once", "uid": "u1", "labels": {"a": "b"}});
        let mut labelled = json!({"metadata": own, "spec": {"template": {}}});
        select_own_pods(&mut labelled);
        assert_eq!(labelled["metadata"], own);
        let manual = json!({"metadata": {"name": "once"}, "spec": {"manualSelector": true}});
        let mut same = manual.clone();
        select_own_pods(&mut same);
        assert_eq!(same, manual);
    }
}
