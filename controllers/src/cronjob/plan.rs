//! What to do for one CronJob: see which of its Jobs run, forget old ones, make one that is due.
//! Pure.

use std::cmp::Reverse;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_proto::meta::MIGRATED_FROM;
use skiff_proto::model::{CronJob, CronJobStatus, Job};
use skiff_proto::{ObjectKey, ObjectReference, Schedule, TimeZone, Timestamp};

use crate::conditions;
use crate::ownership::controller_reference;
use crate::stored_time::{is_in_future, unless_in_future};

/// More missed times than that are told, since they are rather a clock gone wrong.
const MANY_MISSED: usize = 100;
/// How late a Job may start while the time of the last one is in the future.
const LOOKBACK_SECONDS: i64 = 60;
const SCHEDULED_AT: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";
/// `kubectl create job --from` sets this annotation.
const INSTANTIATE: &str = "cronjob.kubernetes.io/instantiate";

pub struct Observed<'a> {
    pub cron_job: &'a Entry<CronJob>,
    /// Those that it controls, with the `unseen` ones that are there.
    pub jobs: &'a [Entry<Job>],
    /// `None`: the one it names is not known.
    pub zone: Option<&'a TimeZone>,
    pub now: SystemTime,
}

#[derive(Debug, Default, PartialEq)]
pub struct Plan {
    /// Jobs that have ended long ago, or that the next one replaces.
    pub delete: Vec<ObjectKey>,
    pub create: Option<Value>,
    /// As it is once all that is done, but for the Job that is created.
    pub status: CronJobStatus,
    pub events: Vec<Told>,
    /// When the next Job is due.
    pub recheck: Option<Duration>,
}

/// An Event: whether it is a warning, its reason and its words.
pub type Told = (bool, &'static str, String);

/// Jobs that the status calls active and the cache lacks: gone, or too new for the cache. The server
/// has to be asked, or `Forbid` and `Replace` would overlook a Job that runs.
pub fn unseen<'a>(cron_job: &'a Entry<CronJob>, cached: &[Entry<Job>]) -> Vec<&'a ObjectReference> {
    let active = cron_job.value.status.active.iter();
    active.filter(|active| cached.iter().all(|job| job.object.uid() != active.uid)).collect()
}

pub fn plan(observed: Observed<'_>) -> Plan {
    let Observed { cron_job, jobs, now, .. } = observed;
    let (spec, old) = (&cron_job.value.spec, &cron_job.value.status);
    let mut plan = Plan { status: old.clone(), ..Plan::default() };
    let mut running = Vec::new();
    for job in jobs {
        let known = old.active.iter().find(|active| active.uid == job.object.uid());
        match (ended(job), known) {
            (Some(how), Some(_)) => {
                let words = format!("Saw completed job: {}, condition: {how}", job.object.name());
                plan.events.push((false, "SawCompletedJob", words));
            }
            (None, known) if is_scheduled(cron_job, job, known.is_some()) => {
                running.push(known.cloned().unwrap_or_else(|| reference(job)));
            }
            (None, _) => {
                let message = format!(
                    "Job {} was not started by the schedule, so the concurrency policy ignores it",
                    job.object.name()
                );
                plan.events.push((true, "UnexpectedJob", message));
            }
            (Some(_), None) => {}
        }
    }
    for job in unseen(cron_job, jobs) {
        plan.events.push((false, "MissingJob", format!("Active job went missing: {}", job.name)));
    }
    plan.status.active = running;
    let succeeded = jobs.iter().filter(|job| ended(job) == Some("Complete"));
    // What ran before the clock was set back counts as older than everything else.
    let order = |time: Option<Timestamp>| (unless_in_future(time, now), time);
    let completed = succeeded.map(|job| job.value.status.completion_time);
    plan.status.last_successful_time =
        completed.chain([old.last_successful_time]).max_by_key(|time| order(*time)).flatten();
    for (how, limit) in [
        ("Complete", spec.successful_jobs_history_limit),
        ("Failed", spec.failed_jobs_history_limit),
    ] {
        let kept = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let mut history: Vec<_> = jobs.iter().filter(|job| ended(job) == Some(how)).collect();
        history.sort_by_key(|job| Reverse((order(job.value.status.start_time), job.object.name())));
        plan.delete.extend(history.iter().skip(kept).map(|job| job.object.key()));
    }
    if !cron_job.object.is_terminating() && !spec.suspend {
        schedule(&observed, &mut plan, now);
    }
    plan
}

/// True if the schedule started the Job. The status lacks it if the controller stopped right after that.
fn is_scheduled(cron_job: &Entry<CronJob>, job: &Entry<Job>, is_listed: bool) -> bool {
    let suffix = job.object.name().strip_prefix(cron_job.object.name());
    let minute = suffix.and_then(|suffix| suffix.strip_prefix('-')?.parse::<u64>().ok());
    !job.value.metadata.annotations.contains_key(INSTANTIATE) && (is_listed || minute.is_some())
}

fn schedule(observed: &Observed<'_>, plan: &mut Plan, now: SystemTime) {
    let (cron_job, spec) = (observed.cron_job, &observed.cron_job.value.spec);
    let mut warn = |reason, words| plan.events.push((true, reason, words));
    let Some(zone) = observed.zone else {
        let name = spec.time_zone.as_deref().unwrap_or_default();
        return warn(
            "UnknownTimeZone",
            format!("invalid timeZone: {name:?}: unknown time zone {name}"),
        );
    };
    let schedule = match Schedule::parse(&spec.schedule) {
        Ok(schedule) => schedule,
        Err(why) => {
            let words = format!("unparseable schedule: {:?} : {why}", spec.schedule);
            return warn("UnparseableSchedule", words);
        }
    };
    let seconds = Timestamp::seconds(now).unix();
    if schedule.after(seconds, zone).is_none() {
        let words = format!("invalid schedule: {} : it matches no date", spec.schedule);
        return warn("InvalidSchedule", words);
    }

    let created = cron_job.object.index.metadata.creation_timestamp;
    let last = cron_job.value.status.last_schedule_time.or(created);
    // What lies further back than the deadline is given up.
    let deadline = spec.starting_deadline_seconds.map(|deadline| seconds.saturating_sub(deadline));
    let from = match last {
        Some(last) if is_in_future(last, now) => seconds - LOOKBACK_SECONDS,
        Some(last) => last.unix(),
        None => seconds,
    };
    // An `@every` interval keeps its phase: counted from the deadline, it might never end.
    let from = deadline.and_then(|deadline| schedule.latest(from, deadline, zone)).unwrap_or(from);
    let due = schedule.latest(from, seconds, zone);
    // An `@every` interval counts from the previous time, not from this reconcile.
    let next = schedule.after(due.unwrap_or(from), zone).and_then(Timestamp::from_unix);
    plan.recheck = next.and_then(|next| next.system_time().duration_since(now).ok());
    // The source of a migration may have run any time until the copy was resumed.
    let is_migrated = cron_job.value.metadata.annotations.contains_key(MIGRATED_FROM);
    if is_migrated && cron_job.value.status.last_schedule_time.is_none() {
        plan.status.last_schedule_time = Timestamp::from_unix(seconds);
        if let Some(due) = due {
            let time = local(due, zone);
            warn(
                "SkippedSchedule",
                format!("Not starting the job for {time}, which the source cluster may have run"),
            );
        }
        return;
    }
    let Some(due) = due else { return };
    let mut at = from;
    let mut missed = std::iter::from_fn(|| {
        at = schedule.after(at, zone).filter(|at| *at < due)?;
        Some(at)
    });
    if missed.nth(MANY_MISSED).is_some() {
        let words = "too many missed start times. Set or decrease .spec.startingDeadlineSeconds or check clock skew";
        warn("TooManyMissedTimes", words.into());
    }
    let name = job_name(cron_job, due);
    if observed.jobs.iter().any(|job| job.object.name() == name) {
        // It was made, and then the status was not written. Until the status is, only the Job
        // itself keeps this time from being run twice.
        plan.delete.retain(|job| *job.name != *name);
        plan.status.last_schedule_time = Timestamp::from_unix(due);
        return;
    }
    match &*spec.concurrency_policy {
        "Forbid" if !plan.status.active.is_empty() => {
            let words = "Not starting job because prior execution is running and concurrency policy is Forbid";
            plan.events.push((false, "JobAlreadyActive", words.into()));
            return;
        }
        "Replace" => {
            let running = std::mem::take(&mut plan.status.active).into_iter();
            plan.delete.extend(running.map(|job| ObjectKey::new(job.namespace, job.name)));
        }
        _ => {}
    }
    plan.status.last_schedule_time = Timestamp::from_unix(due);
    plan.create = Some(new_job(cron_job, due, zone));
}

/// `Complete` or `Failed`.
pub fn ended(job: &Entry<Job>) -> Option<&'static str> {
    ["Complete", "Failed"].into_iter().find(|how| {
        conditions::find(&job.value.status.conditions, how).is_some_and(|c| c.status == "True")
    })
}

/// Without its version, which changes all the time.
pub fn reference(job: &Entry<Job>) -> ObjectReference {
    let reference = skiff_client::event::reference(&job.object);
    ObjectReference { resource_version: String::new(), ..reference }
}

/// The name comes from the time: a second try finds the first.
fn job_name(cron_job: &Entry<CronJob>, due: i64) -> String {
    format!("{}-{}", cron_job.object.name(), due.div_euclid(60))
}

fn new_job(cron_job: &Entry<CronJob>, due: i64, zone: &TimeZone) -> Value {
    let template = &cron_job.value.spec.job_template;
    let of = |field: &str| {
        let of = template["metadata"].get(field).filter(|value| value.is_object());
        of.cloned().unwrap_or_else(|| json!({}))
    };
    let mut annotations = of("annotations");
    annotations[SCHEDULED_AT] = json!(local(due, zone));
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {
            "name": job_name(cron_job, due),
            "namespace": cron_job.object.namespace(),
            "labels": of("labels"),
            "annotations": annotations,
            "ownerReferences": [controller_reference(&cron_job.object)],
        },
        "spec": template["spec"],
    })
}

/// RFC 3339, as the clock on the wall shows it: `2024-05-01T02:00:00+02:00`.
fn local(unix: i64, zone: &TimeZone) -> String {
    let offset = zone.offset_at(unix);
    let wall = Timestamp::from_unix(unix + i64::from(offset));
    let mut text = wall.map(|wall| wall.to_string()).unwrap_or_default();
    if offset != 0 {
        let (sign, minutes) = (if offset < 0 { '-' } else { '+' }, offset.abs() / 60);
        text.truncate(text.len().saturating_sub(1));
        text += &format!("{sign}{:02}:{:02}", minutes / 60, minutes % 60);
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::entry;

    fn at(text: &str) -> SystemTime {
        Timestamp::parse(text).expect(text).system_time()
    }

    /// Hourly, last run at 10:00 in Berlin, which is 8:00 UTC.
    fn cron_job(spec: Value) -> Entry<CronJob> {
        let mut json = json!({
            "apiVersion": "batch/v1", "kind": "CronJob",
            "metadata": {"name": "often", "namespace": "shop", "uid": "cron", "creationTimestamp": "2024-05-01T07:30:00Z"},
            "spec": {"schedule": "0 * * * *", "concurrencyPolicy": "Allow", "successfulJobsHistoryLimit": 1,
                "failedJobsHistoryLimit": 1, "jobTemplate": {"metadata": {"labels": {"a": "b"}}, "spec": {"x": 1}}},
            "status": {"lastScheduleTime": "2024-05-01T08:00:00Z"}
        });
        for (key, value) in spec.as_object().expect("an object") {
            json["spec"][key] = value.clone();
        }
        entry(json)
    }

    fn job(name: &str, ended: &str, start: &str) -> Entry<Job> {
        entry(json!({
            "apiVersion": "batch/v1", "kind": "Job",
            "metadata": {"name": name, "namespace": "shop", "uid": name},
            "status": {"startTime": start, "completionTime": start,
                       "conditions": [{"type": ended, "status": "True"}]}
        }))
    }

    fn look(cron_job: &Entry<CronJob>, jobs: &[Entry<Job>], now: &str) -> Plan {
        let zone = TimeZone::bundled("Europe/Berlin").expect("a zone");
        plan(Observed { cron_job, jobs, zone: Some(&zone), now: at(now) })
    }

    fn created(plan: &Plan) -> Option<&str> {
        plan.create.as_ref().map(|job| job["metadata"]["name"].as_str().expect("a name"))
    }

    #[test]
    fn one_job_when_it_is_due() {
        let early = look(&cron_job(json!({})), &[], "2024-05-01T08:59:30Z");
        assert_eq!((created(&early), early.recheck), (None, Some(Duration::from_secs(30))));
        let due = look(&cron_job(json!({})), &[], "2024-05-01T09:00:00Z");
        assert_eq!(due.recheck, Some(Duration::from_secs(3600)));
        assert_eq!(due.status.last_schedule_time, Timestamp::parse("2024-05-01T09:00:00Z"));
        assert_eq!(
            due.create,
            Some(json!({
                "apiVersion": "batch/v1", "kind": "Job",
                "metadata": {"name": "often-28575900", "namespace": "shop", "labels": {"a": "b"},
                    "annotations": {"batch.kubernetes.io/cronjob-scheduled-timestamp": "2024-05-01T11:00:00+02:00"},
                    "ownerReferences": [{"apiVersion": "batch/v1", "kind": "CronJob", "name": "often", "uid": "cron",
                        "controller": true, "blockOwnerDeletion": true}]},
                "spec": {"x": 1}
            }))
        );
    }

    #[test]
    fn the_schedule_continues_after_the_clock_is_set_back() {
        let hourly = cron_job(json!({}));
        let between = look(&hourly, &[], "2024-04-29T08:30:00Z");
        assert_eq!((created(&between), between.recheck), (None, Some(Duration::from_secs(1800))));
        let due = look(&hourly, &[], "2024-04-29T09:00:01Z");
        assert!(due.create.is_some());
        assert_eq!(due.status.last_schedule_time, Timestamp::parse("2024-04-29T09:00:00Z"));
        // A short step does not repeat the last run.
        for now in ["2024-05-01T07:50:00Z", "2024-05-01T08:00:00Z"] {
            assert_eq!(created(&look(&hourly, &[], now)), None, "{now}");
        }
    }

    #[test]
    fn jobs_from_before_the_clock_was_set_back_leave_the_history_first() {
        let jobs = [
            job("ahead", "Complete", "2024-05-01T08:00:00Z"),
            job("recent", "Complete", "2024-04-29T09:00:00Z"),
        ];
        let plan = look(&cron_job(json!({})), &jobs, "2024-04-29T09:30:00Z");
        assert_eq!(plan.delete, [ObjectKey::new("shop", "ahead")]);
        assert_eq!(plan.status.last_successful_time, Timestamp::parse("2024-04-29T09:00:00Z"));
    }

    /// After an outage the last time missed is made up for, and no other.
    #[test]
    fn missed_times() {
        let late = "2024-05-01T15:20:00Z";
        let one = look(&cron_job(json!({})), &[], late);
        assert_eq!((created(&one), &*one.events), (Some("often-28576260"), &[][..]));
        let given_up = look(&cron_job(json!({"startingDeadlineSeconds": 600})), &[], late);
        assert_eq!(created(&given_up), None);
        let many = look(&cron_job(json!({"schedule": "* * * * *"})), &[], late);
        assert!(many.create.is_some());
        assert_eq!(many.events[0].1, "TooManyMissedTimes");
    }

    #[test]
    fn a_migrated_cron_job_skips_the_times_before_it_is_first_resumed() {
        let copy = |suspend: bool, status: &CronJobStatus| {
            let original = cron_job(json!({"suspend": suspend}));
            let mut json: Value = original.object.parse().expect("JSON");
            json["metadata"]["annotations"] = json!({MIGRATED_FROM: "source/1"});
            json["status"] = json!(status);
            entry(json)
        };
        for (resumed_at, next, reasons) in [
            ("2024-05-01T07:45:00Z", "2024-05-01T08:00:00Z", &[][..]),
            ("2024-05-01T08:00:20Z", "2024-05-01T09:00:00Z", &["SkippedSchedule"]),
        ] {
            let suspended = look(&copy(true, &CronJobStatus::default()), &[], resumed_at);
            let resumed = look(&copy(false, &suspended.status), &[], resumed_at);
            assert_eq!(created(&resumed), None);
            assert_eq!(resumed.events.iter().map(|event| event.1).collect::<Vec<_>>(), reasons);
            assert_eq!(resumed.recheck, at(next).duration_since(at(resumed_at)).ok());
            let copy = copy(false, &resumed.status);
            assert_eq!(created(&look(&copy, &[], resumed_at)), None);
            assert!(look(&copy, &[], next).create.is_some());
        }
    }

    #[test]
    fn what_still_runs_counts_by_the_policy() {
        let running: Entry<Job> = job("often-1", "Suspended", "2024-05-01T08:00:00Z");
        let with = |policy: &str| {
            look(
                &cron_job(json!({"concurrencyPolicy": policy})),
                std::slice::from_ref(&running),
                "2024-05-01T09:00:00Z",
            )
        };
        let allow = with("Allow");
        assert_eq!((allow.status.active.len(), allow.create.is_some()), (1, true));
        let forbid = with("Forbid");
        assert_eq!((created(&forbid), forbid.events[0].1), (None, "JobAlreadyActive"));
        assert_eq!(forbid.status.last_schedule_time, Timestamp::parse("2024-05-01T08:00:00Z"));
        let replace = with("Replace");
        assert_eq!(replace.delete, [ObjectKey::new("shop", "often-1")]);
        assert_eq!((replace.status.active.len(), replace.create.is_some()), (0, true));
    }

    #[test]
    fn the_policy_ignores_a_job_that_a_user_started() {
        let manual = [
            json!({"name": "rerun", "uid": "a"}),
            json!({"name": "often-2", "uid": "b", "annotations": {INSTANTIATE: "manual"}}),
        ];
        let jobs = manual.map(|metadata| entry(json!({"metadata": metadata})));
        for policy in ["Forbid", "Replace"] {
            let cron_job = cron_job(json!({"concurrencyPolicy": policy}));
            let plan = look(&cron_job, &jobs, "2024-05-01T09:00:00Z");
            assert!(plan.create.is_some() && plan.delete.is_empty(), "{plan:?}");
            assert!(plan.status.active.is_empty());
            assert_eq!(plan.events[0].1, "UnexpectedJob");
        }
    }

    #[test]
    fn a_deleted_active_job_is_reported() {
        let mut json: Value = cron_job(json!({})).object.parse().expect("JSON");
        json["status"]["active"] = json!([{"name": "often-1", "uid": "often-1"}]);
        let plan = look(&entry(json), &[], "2024-05-01T08:30:00Z");
        assert_eq!(plan.events, [(false, "MissingJob", "Active job went missing: often-1".into())]);
        assert!(plan.status.active.is_empty());
    }

    #[test]
    fn history_has_its_limits() {
        let jobs = [
            job("a", "Complete", "2024-05-01T06:00:00Z"),
            job("b", "Complete", "2024-05-01T07:00:00Z"),
            job("c", "Failed", "2024-05-01T05:00:00Z"),
        ];
        let plan = look(&cron_job(json!({"suspend": true})), &jobs, "2024-05-01T12:00:00Z");
        assert_eq!(plan.delete, [ObjectKey::new("shop", "a")]);
        assert_eq!(plan.status.last_successful_time, Timestamp::parse("2024-05-01T07:00:00Z"));
        assert_eq!((created(&plan), plan.recheck), (None, None));
    }

    #[test]
    fn what_cannot_come_is_told() {
        let never = look(&cron_job(json!({"schedule": "0 0 31 2 *"})), &[], "2024-05-01T12:00:00Z");
        assert_eq!(
            never.events,
            [(true, "InvalidSchedule", "invalid schedule: 0 0 31 2 * : it matches no date".into())]
        );
        assert_eq!((never.create, never.recheck), (None, None));
        let lost = cron_job(json!({"timeZone": "Mars/Olympus"}));
        let lost = plan(Observed {
            cron_job: &lost,
            jobs: &[],
            zone: None,
            now: at("2024-05-01T12:00:00Z"),
        });
        assert_eq!(lost.events[0].1, "UnknownTimeZone");
    }

    #[test]
    fn an_interval_counts_from_the_last_run_whenever_the_cron_job_is_reconciled() {
        let hourly = cron_job(json!({"schedule": "@every 1h"}));
        for (now, minutes) in [("2024-05-01T08:40:00Z", 20), ("2024-05-01T09:10:00Z", 50)] {
            assert_eq!(look(&hourly, &[], now).recheck, Some(Duration::from_secs(minutes * 60)));
        }
    }

    #[test]
    fn an_interval_that_is_longer_than_the_starting_deadline_runs() {
        let hourly = cron_job(json!({"schedule": "@every 1h", "startingDeadlineSeconds": 60}));
        assert!(look(&hourly, &[], "2024-05-01T09:00:30Z").create.is_some());
        let late = look(&hourly, &[], "2024-05-01T09:10:00Z");
        assert_eq!((created(&late), late.recheck), (None, Some(Duration::from_mins(50))));
        assert!(look(&hourly, &[], "2024-05-01T10:00:00Z").create.is_some());
    }
}
