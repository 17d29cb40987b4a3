//! Exact actions for what the random histories leave out: `minReadySeconds`, and a surge beside a tainted node.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_proto::{ObjectKey, Selector, Timestamp};

use super::plan::{Action, Observed, Plan, plan};
use crate::revisions::REVISION_LABEL;
use crate::testing::{entry, pod};

const NOW: i64 = 1_800_000_000;

/// Of each pod its node, `a` or `b`, its template, and for how many seconds it has been ready.
fn look(rolling: &Value, pods: &[(&str, &str, i64)]) -> Plan {
    look_with_taints(rolling, pods, &json!([]))
}

/// The taints are those of node `a`.
fn look_with_taints(rolling: &Value, pods: &[(&str, &str, i64)], taints: &Value) -> Plan {
    let set = entry(json!({"metadata": {"name": "log", "namespace": "shop", "uid": "set"},
        "spec": {"minReadySeconds": 10, "template": {"spec": {}},
                 "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": rolling}}}));
    let pods = pods.iter().map(|(node, hash, seconds)| {
        let name = format!("{node}-{hash}");
        pod(json!({
            "metadata": {"name": name, "namespace": "shop", "uid": name,
                "deletionTimestamp": (*hash == "terminating").then_some("2024-01-01T00:00:00Z"),
                "labels": {"app": "log", REVISION_LABEL: hash},
                "ownerReferences": [{"kind": "DaemonSet", "name": "log", "uid": "set", "controller": true}]},
            "spec": {"nodeName": node},
            "status": {"phase": "Running", "conditions": [
                {"type": "Ready", "status": "True", "lastTransitionTime": Timestamp::from_unix(NOW - seconds)}]},
        }))
    });
    plan(Observed {
        set: &set,
        selector: &Selector::parse("app=log").expect("parses"),
        candidates: pods.collect(),
        nodes: &[
            entry(json!({"metadata": {"name": "a"}, "spec": {"taints": taints}})),
            entry(json!({"metadata": {"name": "b"}})),
        ],
        hash: "new",
        settled: true,
        pause: &|_| Duration::ZERO,
        now: SystemTime::UNIX_EPOCH + Duration::from_secs(NOW.unsigned_abs()),
    })
}

fn delete(name: &str) -> [Action; 1] {
    [Action::Delete(vec![ObjectKey::new("shop", name)])]
}

#[test]
fn min_ready_seconds_hold_back_the_next_node() {
    let rolling = json!({"maxUnavailable": 1});
    let early = look(&rolling, &[("a", "new", 4), ("b", "old", 60)]);
    assert_eq!((early.actions, early.recheck), (vec![], Some(Duration::from_secs(6))));
    assert_eq!((early.status.number_ready, early.status.number_available), (2, 1));
    assert_eq!(look(&rolling, &[("a", "new", 10), ("b", "old", 60)]).actions, delete("b-old"));
}

#[test]
fn min_ready_seconds_keep_the_old_pod_beside_a_surge() {
    let rolling = json!({"maxUnavailable": 0, "maxSurge": 1});
    let after =
        |seconds| look(&rolling, &[("a", "old", 60), ("a", "new", seconds), ("b", "old", 60)]);
    assert_eq!((after(4).actions, after(4).recheck), (vec![], Some(Duration::from_secs(6))));
    assert_eq!(after(10).actions, delete("a-old"));
}

#[test]
fn a_surge_skips_a_node_that_takes_no_new_pods() {
    let rolling = json!({"maxUnavailable": 0, "maxSurge": 1});
    let taints = json!([{"key": "dedicated", "effect": "NoSchedule"}]);
    let actions = |seconds_on_a, seconds_on_b| {
        let pods = [("a", "old", seconds_on_a), ("b", "old", seconds_on_b)];
        look_with_taints(&rolling, &pods, &taints).actions
    };
    let [delete] = delete("a-old");
    let create = Action::Create(vec!["b".into()]);
    assert_eq!(actions(60, 60), [delete.clone(), create.clone()]);
    assert_eq!(actions(4, 4), [delete, create.clone()]);
    // It is the only available pod.
    assert_eq!(actions(60, 4), [create]);
}

#[test]
fn an_unavailable_old_pod_counts_against_max_unavailable() {
    let plan = look(&json!({"maxUnavailable": 1}), &[("a", "old", 60), ("b", "old", 4)]);
    assert_eq!(plan.actions, delete("b-old"));
}

#[test]
fn a_surge_does_not_wait_for_a_pod_that_stays_terminating() {
    let rolling = json!({"maxUnavailable": 0, "maxSurge": 1});
    let taints = json!([{"key": "node.kubernetes.io/unreachable", "effect": "NoSchedule"}]);
    let plan = look_with_taints(&rolling, &[("a", "terminating", 60), ("b", "old", 60)], &taints);
    assert_eq!(plan.actions, [Action::Create(vec!["b".into()])]);
}
