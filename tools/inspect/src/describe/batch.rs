//! Jobs, and what makes them on time.

use serde_json::Value;
use skiff_proto::Timestamp;
use skiff_proto::duration::human;
use skiff_proto::value::number;

use super::page::{Page, controller, date, dress, head, list, name};
use super::pod::{selector, template};
use crate::fields::text;

/// Of a list of indexes.
const MAX_INDEXES_BYTES: usize = 50;

pub fn job(page: &mut Page, job: &Value) {
    let (spec, status) = (&job["spec"], &job["status"]);
    name(page, job);
    page.field(0, "Selector", selector(&spec["selector"]));
    dress(page, job);
    controller(page, job);
    let count = |value: &Value| value.as_i64().map(|number| number.to_string());
    if let Some(parallelism) = count(&spec["parallelism"]) {
        page.field(0, "Parallelism", parallelism);
    }
    page.field(0, "Completions", count(&spec["completions"]).as_deref().unwrap_or("<unset>"));
    let mode = text(spec, &["completionMode"]);
    if !mode.is_empty() {
        page.field(0, "Completion Mode", mode);
    }
    if let Some(suspended) = spec["suspend"].as_bool() {
        page.field(0, "Suspend", suspended.to_string());
    }
    for (title, key) in [
        ("Backoff Limit", "backoffLimit"),
        ("TTL Seconds After Finished", "ttlSecondsAfterFinished"),
    ] {
        if let Some(value) = count(&spec[key]) {
            page.field(0, title, value);
        }
    }
    let (begin, end) = (text(status, &["startTime"]), text(status, &["completionTime"]));
    for (title, time) in [("Start Time", begin), ("Completed At", end)] {
        if !time.is_empty() {
            page.field(0, title, date(time));
        }
    }
    if let (Some(begin), Some(end)) = (Timestamp::parse(begin), Timestamp::parse(end)) {
        page.field(0, "Duration", human(begin.elapsed_at(end.system_time())));
    }
    if let Some(seconds) = count(&spec["activeDeadlineSeconds"]) {
        page.field(0, "Active Deadline Seconds", format!("{seconds}s"));
    }
    let ready = count(&status["ready"]).map(|ready| format!(" ({ready} Ready)"));
    let told = format!(
        "{} Active{} / {} Succeeded / {} Failed",
        number(&status["active"]),
        ready.unwrap_or_default(),
        number(&status["succeeded"]),
        number(&status["failed"])
    );
    page.field(0, "Pods Statuses", told);
    if mode == "Indexed" {
        page.field_or_none(0, "Completed Indexes", indexes(text(status, &["completedIndexes"])));
    }
    template(page, &spec["template"]);
}

fn indexes(all: &str) -> String {
    let from = all.get(MAX_INDEXES_BYTES..).and_then(|rest| rest.find(','));
    match from.and_then(|at| all.get(..=MAX_INDEXES_BYTES + at)) {
        Some(some) => format!("{some}..."),
        None => all.to_owned(),
    }
}

pub fn cron_job(page: &mut Page, object: &Value) {
    let (spec, status) = (&object["spec"], &object["status"]);
    let count = |value: &Value| value.as_i64().map(|number| number.to_string());
    let or_unset = |value: Option<String>| value.unwrap_or_else(|| "<unset>".to_owned());
    head(page, object);
    page.field(0, "Schedule", text(spec, &["schedule"]));
    page.field(0, "Concurrency Policy", text(spec, &["concurrencyPolicy"]));
    let suspended = spec["suspend"].as_bool().map(|on| if on { "True" } else { "False" });
    page.field(0, "Suspend", suspended.unwrap_or("<unset>"));
    page.field(0, "Time Zone", spec["timeZone"].as_str().unwrap_or("<unset>"));
    let kept = or_unset(count(&spec["successfulJobsHistoryLimit"]));
    page.field(0, "Successful Job History Limit", kept);
    let kept = or_unset(count(&spec["failedJobsHistoryLimit"]));
    page.field(0, "Failed Job History Limit", kept);
    let deadline = count(&spec["startingDeadlineSeconds"]).map(|seconds| seconds + "s");
    page.field(0, "Starting Deadline Seconds", or_unset(deadline));
    let job = &spec["jobTemplate"]["spec"];
    let chosen = Some(&job["selector"]).filter(|one| one.is_object()).map(selector);
    page.field(0, "Selector", or_unset(chosen));
    page.field(0, "Parallelism", or_unset(count(&job["parallelism"])));
    page.field(0, "Completions", or_unset(count(&job["completions"])));
    if let Some(seconds) = count(&job["activeDeadlineSeconds"]) {
        page.field(0, "Active Deadline Seconds", format!("{seconds}s"));
    }
    template(page, &job["template"]);
    let last = status["lastScheduleTime"].as_str().map(date);
    page.field(0, "Last Schedule Time", or_unset(last));
    let active: Vec<&str> = list(&status["active"]).map(|job| text(job, &["name"])).collect();
    page.field_or_none(0, "Active Jobs", active.join(", "));
}
