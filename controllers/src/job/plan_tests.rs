//! Exact actions for a Job and its pods.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_proto::model::{Job, JobStatus};
use skiff_proto::{ObjectKey, Timestamp};

use super::backoff::Failures;
use super::plan::{Action, Observed, Plan, plan};
use super::scale::NewPod;
use crate::caches::job::facts::{COMPLETION_INDEX, INDEX_FAILURES, TRACKING};
use crate::caches::pod::Pod;
use crate::testing::{entry, pod};

/// 12:00 on that day; pods end a minute before.
fn noon() -> SystemTime {
    Timestamp::parse("2024-05-01T12:00:00Z").expect("a time").system_time()
}

fn job(spec: Value, status: Value) -> Entry<Job> {
    let mut json = json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": {"name": "sum", "namespace": "shop", "uid": "job"},
        "spec": {"parallelism": 2, "completions": 2, "backoffLimit": 1,
            "completionMode": "NonIndexed", "podReplacementPolicy": "TerminatingOrFailed",
            "selector": {"matchLabels": {"job": "sum"}}, "template": {"spec": {"restartPolicy": "Never"}}},
        "status": {"startTime": "2024-05-01T11:00:00Z"}
    });
    for (part, more) in [("spec", spec), ("status", status)] {
        for (key, value) in more.as_object().expect("an object") {
            json[part][key] = value.clone();
        }
    }
    entry(json)
}

fn member(name: &str, phase: &str) -> Value {
    json!({
        "metadata": {"name": name, "namespace": "shop", "uid": name, "labels": {"job": "sum"},
            "finalizers": [TRACKING],
            "ownerReferences": [{"kind": "Job", "name": "sum", "uid": "job", "controller": true}]},
        "status": {"phase": phase, "conditions": [
            {"type": "Ready", "status": "False", "lastTransitionTime": "2024-05-01T11:59:00Z"}]}
    })
}

fn with(mut pod: Value, pointer: &str, value: Value) -> Value {
    let (above, key) = pointer.rsplit_once('/').expect("a pointer");
    pod.pointer_mut(above).expect("it is there")[key] = value;
    pod
}

fn indexed(name: &str, phase: &str, index: u32) -> Value {
    with(member(name, phase), "/metadata/annotations", json!({COMPLETION_INDEX: index.to_string()}))
}

fn look(job: &Entry<Job>, pods: &[Value], settled: bool) -> Plan {
    let selector = job.value.spec.selector.compile().expect("a selector");
    let candidates: Vec<Pod> = pods.iter().cloned().map(pod).collect();
    let untracked = HashSet::from(["untracked".to_owned()]);
    plan(
        Observed {
            job,
            selector: &selector,
            candidates,
            untracked: &untracked,
            settled,
            now: noon(),
            timer_now: noon(),
        },
        &mut Failures::default(),
    )
}

fn key(name: &str) -> ObjectKey {
    ObjectKey::new("shop", name)
}

/// The actions but for the report, and the report.
fn parts(plan: Plan) -> (Vec<Action>, JobStatus) {
    let (mut actions, mut report) = (Vec::new(), JobStatus::default());
    for action in plan.actions {
        match action {
            Action::Report(status) => report = *status,
            other => actions.push(other),
        }
    }
    (actions, report)
}

fn conditions(status: &JobStatus) -> Vec<(&str, &str)> {
    status.conditions.iter().map(|c| (&*c.type_, &*c.reason)).collect()
}

#[test]
fn a_new_job_gets_its_pods() {
    let (actions, report) = parts(look(&job(json!({}), json!({})), &[], true));
    assert_eq!(actions, [Action::Create(vec![NewPod::default(); 2])]);
    assert_eq!((report.active, report.ready, report.terminating), (2, Some(0), Some(0)));
    // While the cache does not show what was made, nothing is made.
    assert_eq!(parts(look(&job(json!({}), json!({})), &[], false)).0, []);
}

#[test]
fn a_pod_is_counted_in_three_steps() {
    let pods = [member("a", "Succeeded"), member("b", "Running")];
    let (actions, report) = parts(look(&job(json!({}), json!({})), &pods, true));
    assert_eq!(actions, [Action::Untrack(vec![key("a")])]);
    let uncounted = report.uncounted_terminated_pods.clone().expect("a list");
    assert_eq!((report.succeeded, uncounted.succeeded), (0, vec!["a".to_owned()]));

    // The finalizer is still there: a crash came between.
    let before = json!({"uncountedTerminatedPods": {"succeeded": ["a"]}, "active": 1, "ready": 0, "terminating": 0});
    let again = look(&job(json!({}), before.clone()), &pods, true);
    assert_eq!(again.actions, [Action::Untrack(vec![key("a")])]);

    let gone =
        [with(member("a", "Succeeded"), "/metadata/finalizers", json!([])), member("b", "Running")];
    for pods in [&gone[..], &gone[1..]] {
        let (actions, report) = parts(look(&job(json!({}), before.clone()), pods, true));
        assert_eq!((actions, report.succeeded), (vec![], 1));
        assert_eq!(report.uncounted_terminated_pods, Some(Default::default()));
    }
}

/// What was taken off and is still seen does not count again.
#[test]
fn a_stale_cache_counts_nothing_twice() {
    let pods = [member("untracked", "Succeeded"), member("b", "Running")];
    let before = json!({"succeeded": 1, "uncountedTerminatedPods": {}, "active": 1, "ready": 0, "terminating": 0});
    assert_eq!(look(&job(json!({}), before), &pods, true), Plan::default());
}

#[test]
fn a_job_completes_when_its_last_pod_is_counted() {
    let first = json!({"succeeded": 1, "active": 1});
    let (actions, report) = parts(look(&job(json!({}), first), &[member("b", "Succeeded")], true));
    assert_eq!(actions, [Action::Untrack(vec![key("b")])]);
    assert_eq!(conditions(&report), [("SuccessCriteriaMet", "CompletionsReached")]);
    let next = serde_json::to_value(&report).expect("a status");
    let (actions, report) = parts(look(&job(json!({}), next), &[], true));
    assert_eq!((actions, report.succeeded, report.active), (vec![], 2, 0));
    assert_eq!(conditions(&report)[1], ("Complete", "CompletionsReached"));
    assert_eq!(report.completion_time, Some(Timestamp::seconds(noon())));
}

#[test]
fn a_failed_pod_is_replaced_after_a_pause() {
    let just = |name: &str| {
        with(
            member(name, "Failed"),
            "/status/conditions/0/lastTransitionTime",
            json!("2024-05-01T11:59:57Z"),
        )
    };
    let plan = look(&job(json!({}), json!({})), &[just("a"), member("b", "Running")], true);
    assert_eq!(plan.recheck, Some(Duration::from_secs(7)));
    assert_eq!(parts(plan).0, [Action::Untrack(vec![key("a")])]);
    let later = [member("a", "Failed"), member("b", "Running")];
    let (actions, _) = parts(look(&job(json!({}), json!({})), &later, true));
    assert_eq!(actions[0], Action::Create(vec![NewPod::default()]));
}

#[test]
fn beyond_the_limit_the_job_fails_with_what_still_runs() {
    let pods = [member("a", "Failed"), member("b", "Failed"), member("c", "Running")];
    let (actions, report) = parts(look(&job(json!({}), json!({})), &pods, true));
    assert_eq!(
        actions,
        [Action::Delete(vec![key("c")]), Action::Untrack(vec![key("a"), key("b"), key("c")])]
    );
    assert_eq!(conditions(&report), [("FailureTarget", "BackoffLimitExceeded")]);
    assert_eq!((report.active, report.terminating), (0, Some(1)));
    // It has failed once the last pod is gone.
    let next = serde_json::to_value(&report).expect("a status");
    let going = with(
        with(member("c", "Running"), "/metadata/finalizers", json!([])),
        "/metadata/deletionTimestamp",
        json!("2024-05-01T12:00:30Z"),
    );
    let (_, waiting) = parts(look(&job(json!({}), next.clone()), &[going], true));
    assert_eq!((waiting.failed, conditions(&waiting).len()), (3, 1));
    let (_, failed) = parts(look(&job(json!({}), next), &[], true));
    assert_eq!(conditions(&failed)[1], ("Failed", "BackoffLimitExceeded"));
}

#[test]
fn deadlines() {
    let soon = look(
        &job(json!({"activeDeadlineSeconds": 3660}), json!({})),
        &[member("a", "Running"), member("b", "Running")],
        true,
    );
    assert_eq!(soon.recheck, Some(Duration::from_secs(60)));
    let (actions, report) = parts(look(
        &job(json!({"activeDeadlineSeconds": 60}), json!({})),
        &[member("a", "Running")],
        true,
    ));
    assert_eq!(actions[0], Action::Delete(vec![key("a")]));
    assert_eq!(conditions(&report), [("FailureTarget", "DeadlineExceeded")]);
}

#[test]
fn suspension_removes_pods_without_counting_them() {
    let pods = [member("a", "Running")];
    let (actions, report) = parts(look(&job(json!({"suspend": true}), json!({})), &pods, true));
    assert_eq!(actions, [Action::Discard(vec![key("a")])]);
    assert_eq!((conditions(&report), report.failed), (vec![("Suspended", "JobSuspended")], 0));
    assert_eq!(report.start_time, None);
    let before = serde_json::to_value(&report).expect("a status");
    let (actions, report) = parts(look(&job(json!({}), before), &[], true));
    assert_eq!(actions, [Action::Create(vec![NewPod::default(); 2])]);
    assert_eq!(report.conditions[0].status, "False");
    assert_eq!(report.start_time, Some(Timestamp::seconds(noon())), "the deadline begins again");
}

#[test]
fn an_indexed_job_fills_its_gaps() {
    let spec = json!({"completionMode": "Indexed", "completions": 6, "parallelism": 4});
    let pods = [
        indexed("a", "Succeeded", 1),
        indexed("b", "Running", 2),
        indexed("c", "Running", 4),
        with(indexed("gone", "Succeeded", 0), "/metadata/finalizers", json!([])),
    ];
    let before = json!({"completedIndexes": "0", "succeeded": 1});
    let (actions, report) = parts(look(&job(spec.clone(), before.clone()), &pods, true));
    let new = |index| NewPod { index: Some(index), index_failures: None };
    assert_eq!(actions, [Action::Create(vec![new(3), new(5)]), Action::Untrack(vec![key("a")])]);
    assert_eq!((&*report.completed_indexes, report.succeeded), ("0,1", 2));
    // Of two pods with one index the one that has come further stays; one without any goes.
    let twice = [indexed("a", "Running", 2), indexed("b", "Pending", 2), member("c", "Running")];
    let (actions, _) = parts(look(&job(spec, before), &twice, true));
    assert_eq!(actions, [Action::Discard(vec![key("c"), key("b")])]);
}

#[test]
fn limits_index_by_index() {
    let spec = json!({"completionMode": "Indexed", "completions": 3, "parallelism": 3,
                      "backoffLimit": i32::MAX, "backoffLimitPerIndex": 1, "maxFailedIndexes": 2});
    let failed = |name: &str, index: u32, before: u32| {
        with(
            indexed(name, "Failed", index),
            "/metadata/annotations",
            json!({
            COMPLETION_INDEX: index.to_string(), INDEX_FAILURES: before.to_string()}),
        )
    };
    let pods = [failed("a", 0, 1), failed("b", 1, 0), indexed("c", "Running", 2)];
    let (actions, report) = parts(look(&job(spec.clone(), json!({})), &pods, true));
    // Index 0 has failed for good; the failure of 1 moves on to its successor before it goes.
    let next = NewPod { index: Some(1), index_failures: Some((1, 0)) };
    assert_eq!(actions, [Action::Create(vec![next]), Action::Untrack(vec![key("a")])]);
    assert_eq!(report.failed_indexes.as_deref(), Some("0"));
    let all = json!({"failedIndexes": "0-1", "completedIndexes": "2"});
    let (_, report) = parts(look(&job(spec, all), &[], true));
    assert_eq!(conditions(&report)[0], ("FailureTarget", "FailedIndexes"));
}

#[test]
fn after_the_end() {
    let done = json!({"conditions": [
        {"type": "Complete", "status": "True", "lastTransitionTime": "2024-05-01T11:59:00Z"}]});
    let after =
        |ttl: i32| look(&job(json!({"ttlSecondsAfterFinished": ttl}), done.clone()), &[], true);
    assert_eq!(after(60).actions, [Action::Expire]);
    assert_eq!(after(100), Plan { actions: vec![], recheck: Some(Duration::from_secs(40)) });
    assert_eq!(look(&job(json!({}), done), &[], true), Plan::default());
    let foreign = job(json!({"managedBy": "acme.io/jobs"}), json!({}));
    assert_eq!(look(&foreign, &[], true), Plan::default());
}

#[test]
fn a_job_of_ten_million_is_made_in_bursts_and_stops_while_ten_thousand_wait() {
    let created = |job: &Entry<Job>, pods: &[Value]| -> Vec<NewPod> {
        let (actions, _) = parts(look(job, pods, true));
        let made = |action| if let Action::Create(pods) = action { pods } else { Vec::new() };
        actions.into_iter().flat_map(made).collect()
    };
    let huge = job(json!({"parallelism": 10_000_000, "completions": 10_000_000}), json!({}));
    assert_eq!(created(&huge, &[]).len(), 500);
    let waiting: Vec<Value> = (0..10_000).map(|n| member(&format!("p{n}"), "Pending")).collect();
    assert_eq!(created(&huge, &waiting), []);

    let spec =
        json!({"parallelism": 100_000, "completions": 10_000_000, "completionMode": "Indexed"});
    let nearly_done =
        job(spec, json!({"succeeded": 9_999_998, "completedIndexes": "0-6,8-9999998"}));
    let indexes: Vec<_> = created(&nearly_done, &[]).iter().map(|pod| pod.index).collect();
    assert_eq!(indexes, [Some(7), Some(9_999_999)]);
}

#[test]
fn a_step_forward_ends_neither_the_deadline_nor_the_ttl() {
    let complete =
        json!({"type": "Complete", "status": "True", "lastTransitionTime": "2024-05-01T11:00:00Z"});
    for job in [
        job(json!({"activeDeadlineSeconds": 3700}), json!({})),
        job(json!({"ttlSecondsAfterFinished": 3700}), json!({"conditions": [complete]})),
    ] {
        assert_eq!(super::plan::timer_start(&job.value), Timestamp::parse("2024-05-01T11:00:00Z"));
        let planned = plan(
            Observed {
                job: &job,
                selector: &job.value.spec.selector.compile().expect("a selector"),
                candidates: Vec::new(),
                untracked: &HashSet::new(),
                settled: true,
                now: noon() + Duration::from_secs(48 * 3600),
                timer_now: noon(),
            },
            &mut Failures::default(),
        );
        assert_eq!(planned.recheck, Some(Duration::from_secs(100)));
    }
}
