//! CronJobs.

use serde_json::Value;
use skiff_proto::{Schedule, TimeZone};

use super::job::{JOB_SPEC, rules};
use crate::builtin::shared::meta::OBJECT_META;
use crate::builtin::shared::pod_spec::defaults;
use crate::builtin::shared::references::OBJECT_REFERENCE;
use crate::columns::{Column, Columns, age, containers, name, or, selector, since, size};
use crate::field_table::tables;
use crate::path::Path;
use crate::rules::Rules;
use crate::validation::{Errors, flag, number, text};
use crate::{DefaultRoles, FieldError, Kind, warnings};

pub(crate) static KIND: Kind = Kind {
    resource: skiff_proto::resource::CRON_JOBS,
    kind: "CronJob",
    singular: "cronjob",
    short_names: &["cj"],
    categories: &["all"],
    namespaced: true,
    subresources: &["status"],
    fields: &CRON_JOB,
    columns: &COLUMNS,
    defaults,
    rules: &RULES,
    default_roles: DefaultRoles::ViewReadsEditWrites,
    ..Kind::DEFAULT
};

static RULES: Rules = Rules {
    has_status: true,
    has_generation: true,
    validate,
    validate_new,
    spec_warnings: warnings::of_job_template,
    ..Rules::DEFAULT
};

tables! {
    /// Creates Jobs on a schedule.
    static CRON_JOB = "CronJob" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
        2: object("spec", &CRON_JOB_SPEC).or_empty(),
        3: object("status", &CRON_JOB_STATUS).or_empty(),
    }

    /// The schedule and Job template of a CronJob.
    static CRON_JOB_SPEC = "CronJobSpec" {
        /// Cron expression with minute, hour, day of month, month and day of week, such as "30 2 *
        /// * *", or a macro such as @daily.
        1: string("schedule").required().or(""),
        /// IANA time zone of the schedule, such as Europe/Berlin.
        8: string("timeZone").pointer(),
        /// Seconds after its scheduled time within which a missed run can still start. Later runs
        /// are skipped.
        2: int64("startingDeadlineSeconds").pointer(),
        /// What to do if the previous Job is still running: Allow (default) starts another, Forbid
        /// does not, and Replace deletes the old one first.
        3: text("concurrencyPolicy", "ConcurrencyPolicy").one_of(&CONCURRENCY_POLICY).or("Allow"),
        /// If true, no new Jobs are created. Running Jobs continue.
        4: boolean("suspend").pointer().or_bool(false),
        /// Template for the Jobs.
        5: object("jobTemplate", &JOB_TEMPLATE_SPEC).required().or_empty(),
        /// Number of successful Jobs to keep. Defaults to 3.
        6: int32("successfulJobsHistoryLimit").pointer().or_int(3),
        /// Number of failed Jobs to keep. Defaults to 1.
        7: int32("failedJobsHistoryLimit").pointer().or_int(1),
    }

    /// The template from which a CronJob creates Jobs.
    static JOB_TEMPLATE_SPEC = "JobTemplateSpec" {
        /// Labels and annotations for each Job.
        1: object("metadata", &OBJECT_META).or_empty(),
        /// Spec for each Job.
        2: object("spec", &JOB_SPEC).or_empty(),
    }

    /// The running Jobs and latest runs of a CronJob.
    static CRON_JOB_STATUS = "CronJobStatus" {
        /// Jobs that have not finished.
        1: objects("active", &OBJECT_REFERENCE),
        /// Scheduled time of the most recently created Job.
        4: time("lastScheduleTime"),
        /// When a Job last completed successfully.
        5: time("lastSuccessfulTime"),
    }
}

const CONCURRENCY_POLICY: &[&str] = &["Allow", "Forbid", "Replace"];
/// A Job's name is the CronJob's with 11 bytes more, and has 63 at most.
const NAME_MAX_BYTES: usize = 52;

/// The template's own defaults come with each Job that is made of it.
fn defaults(cron_job: &mut Value) {
    if let Some(job) = cron_job.pointer_mut("/spec/jobTemplate") {
        defaults::template(job);
    }
}

fn validate(cron_job: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (spec, path) = (&cron_job["spec"], root.field("spec"));
    schedule(&mut errors, &path.field("schedule"), text(spec, "schedule"));
    for key in ["startingDeadlineSeconds", "successfulJobsHistoryLimit", "failedJobsHistoryLimit"] {
        errors.non_negative(&path.field(key), number(spec, key).unwrap_or(0));
    }
    if let Some(zone) = spec.get("timeZone").and_then(Value::as_str) {
        time_zone(&mut errors, &path.field("timeZone"), zone);
    }
    let policy = text(spec, "concurrencyPolicy");
    errors.one_of(&path.field("concurrencyPolicy"), policy, CONCURRENCY_POLICY);
    let (template, path) = (&spec["jobTemplate"]["spec"], path.field("jobTemplate"));
    let path = path.field("spec");
    rules::spec(&mut errors, &path, template);
    if let Some(selector) = template.get("selector") {
        let why = "`selector` will be auto-generated";
        errors.invalid(&path.field("selector"), selector.clone(), why);
    }
    if flag(template, "manualSelector") {
        errors.not_supported(&path.field("manualSelector"), "true", &["nil", "false"]);
    }
    errors.into_vec()
}

fn validate_new(cron_job: &Value) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let root = Path::ROOT;
    let (name, metadata) = (text(&cron_job["metadata"], "name"), root.field("metadata"));
    if name.len() > NAME_MAX_BYTES {
        let why = format!("must be no more than {NAME_MAX_BYTES} characters");
        errors.invalid(&metadata.field("name"), name, &why);
    }
    errors.into_vec()
}

fn schedule(errors: &mut Errors, path: &Path<'_>, schedule: &str) {
    if schedule.is_empty() {
        errors.required(path, "");
    } else if schedule.contains("TZ") {
        let why = "cannot use TZ or CRON_TZ in schedule, use timeZone field instead";
        errors.invalid(path, schedule, why);
    } else if let Err(why) = Schedule::parse(schedule) {
        errors.invalid(path, schedule, &why.to_string());
    }
}

fn time_zone(errors: &mut Errors, path: &Path<'_>, zone: &str) {
    if zone.is_empty() {
        errors.invalid(path, "", "timeZone must be nil or non-empty string");
    } else if zone.eq_ignore_ascii_case("local") {
        let why =
            "timeZone must be an explicit time zone as defined in https://www.iana.org/time-zones";
        errors.invalid(path, zone, why);
    } else if TimeZone::bundled(zone).is_none() {
        errors.invalid(path, zone, &format!("unknown time zone {zone}"));
    }
}

static COLUMNS: Columns = Columns {
    columns: &[
        Column::NAME,
        Column::text("Schedule", "The schedule in Cron format."),
        Column::text("Timezone", "Time zone of the schedule."),
        Column::text("Suspend", "Whether new runs are suspended."),
        Column::integer("Active", "Number of running Jobs."),
        Column::text("Last Schedule", "Time since the last scheduled run."),
        Column::AGE,
        Column::CONTAINERS,
        Column::IMAGES,
        Column::text("Selector", "Label selector for pods.").wide(),
    ],
    cells: |o, now| {
        let (spec, status) = (&o["spec"], &o["status"]);
        let last = text(status, "lastScheduleTime");
        let job = &spec["jobTemplate"]["spec"];
        vec![
            name(o),
            text(spec, "schedule").into(),
            or(text(spec, "timeZone"), "<none>").into(),
            if flag(spec, "suspend") { "True" } else { "False" }.into(),
            size(&status["active"]).into(),
            if last.is_empty() { "<none>".into() } else { since(last, now).into() },
            age(o, now),
            containers(&job["template"], "name"),
            containers(&job["template"], "image"),
            selector(&job["selector"]),
        ]
    },
};
