//! Exact actions for what the random histories leave out: `OnDelete`, `minReadySeconds` and huge sets.

use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_proto::model::StatefulSet;
use skiff_proto::{ObjectKey, Selector, Timestamp};

use super::plan::{Action, NewMember, Observed, Plan, Revisions, plan};
use super::pod::new_member;
use crate::caches::pod::Pod;
use crate::testing::{entry, pod};

const NOW: i64 = 1_800_000_000;

fn set(spec: Value) -> Entry<StatefulSet> {
    entry(json!({"apiVersion": "apps/v1", "kind": "StatefulSet",
        "metadata": {"name": "db", "namespace": "shop", "uid": "set"}, "spec": spec}))
}

fn pending(set: &Entry<StatefulSet>, ordinal: i64, revision: &str) -> Value {
    let template = json!({"metadata": {"labels": {"app": "db"}}, "spec": {}});
    new_member(set, &template, revision, ordinal)
}

fn ready(set: &Entry<StatefulSet>, ordinal: i64, revision: &str, for_seconds: i64) -> Pod {
    let mut member = pending(set, ordinal, revision);
    member["status"] = json!({"phase": "Running", "conditions": [
        {"type": "Ready", "status": "True", "lastTransitionTime": Timestamp::from_unix(NOW - for_seconds)}]});
    pod(member)
}

fn look(set: &Entry<StatefulSet>, candidates: Vec<Pod>) -> Plan {
    plan(Observed {
        set,
        selector: &Selector::parse("app=db").expect("parses"),
        candidates,
        revisions: Revisions { current: "old", update: "new" },
        settled: true,
        now: SystemTime::UNIX_EPOCH + Duration::from_secs(NOW.unsigned_abs()),
    })
}

fn create(ordinal: i64) -> [Action; 1] {
    [Action::Create(vec![NewMember { ordinal, revision: "new".into() }])]
}

#[test]
fn on_delete_updates_only_the_pod_that_somebody_removed() {
    let set = set(json!({"replicas": 2, "updateStrategy": {"type": "OnDelete"}}));
    let untouched = look(&set, vec![ready(&set, 0, "old", 60), ready(&set, 1, "old", 60)]);
    assert_eq!((untouched.actions, untouched.status.updated_replicas), (vec![], 0));
    assert_eq!(look(&set, vec![ready(&set, 1, "old", 60)]).actions, create(0));
    let half = look(&set, vec![ready(&set, 0, "new", 60), ready(&set, 1, "old", 60)]);
    assert_eq!(half.actions, []);
    assert_eq!((half.status.current_replicas, half.status.updated_replicas), (1, 1));
}

#[test]
fn min_ready_seconds_hold_back_the_next_pod_and_the_next_update() {
    let set = set(json!({"replicas": 2, "minReadySeconds": 10}));
    let early = look(&set, vec![ready(&set, 0, "new", 4)]);
    assert_eq!((early.actions, early.recheck), (vec![], Some(Duration::from_secs(6))));
    assert_eq!((early.status.ready_replicas, early.status.available_replicas), (1, 0));
    assert_eq!(look(&set, vec![ready(&set, 0, "new", 10)]).actions, create(1));

    let update =
        |seconds| look(&set, vec![ready(&set, 0, "old", 60), ready(&set, 1, "new", seconds)]);
    assert_eq!((update(9).actions, update(9).recheck), (vec![], Some(Duration::from_secs(1))));
    assert_eq!(update(10).actions, [Action::Delete(vec![ObjectKey::new("shop", "db-0")])]);
}

#[test]
fn a_parallel_set_of_ten_million_stops_while_ten_thousand_wait() {
    let set = set(json!({"replicas": 10_000_000, "podManagementPolicy": "Parallel"}));
    let mut pods: Vec<Pod> = (0..10_000).map(|n| pod(pending(&set, n, "new"))).collect();
    assert_eq!(look(&set, pods.clone()).actions, []);
    pods.pop();
    assert_eq!(look(&set, pods).actions, create(9_999));
}

#[test]
fn a_pod_that_a_stalled_rollout_has_not_reached_returns_at_its_revision() {
    let set = entry(json!({"apiVersion": "apps/v1", "kind": "StatefulSet",
        "metadata": {"name": "db", "namespace": "shop", "uid": "set"},
        "spec": {"replicas": 3, "updateStrategy": {"type": "RollingUpdate"}},
        "status": {"currentReplicas": 2}}));
    let pods = vec![ready(&set, 1, "old", 60), pod(pending(&set, 2, "new"))];
    let old = NewMember { ordinal: 0, revision: "old".into() };
    assert_eq!(look(&set, pods).actions, [Action::Create(vec![old])]);
}

#[test]
fn a_stalled_rollout_does_not_spread_to_a_pod_that_is_not_ready() {
    let set = set(json!({"replicas": 3, "podManagementPolicy": "Parallel"}));
    let with_last = |last: Pod| {
        look(&set, vec![pod(pending(&set, 0, "old")), ready(&set, 1, "old", 60), last]).actions
    };
    assert_eq!(with_last(pod(pending(&set, 2, "new"))), []);
    let first = Action::Delete(vec![ObjectKey::new("shop", "db-0")]);
    assert_eq!(with_last(ready(&set, 2, "new", 60)), [first]);
}

#[test]
fn a_parallel_update_replaces_unready_pods_one_at_a_time() {
    let set = set(json!({"replicas": 2, "podManagementPolicy": "Parallel"}));
    let mut last = pending(&set, 1, "old");
    last["metadata"]["deletionTimestamp"] = json!("2024-01-01T00:00:00Z");
    assert_eq!(look(&set, vec![pod(pending(&set, 0, "old")), pod(last)]).actions, []);
}

#[test]
fn a_parallel_update_does_not_wait_for_a_pod_below_the_partition() {
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"partition": 1}});
    let set =
        set(json!({"replicas": 2, "podManagementPolicy": "Parallel", "updateStrategy": strategy}));
    let pods = vec![pod(pending(&set, 0, "old")), ready(&set, 1, "old", 60)];
    assert_eq!(look(&set, pods).actions, [Action::Delete(vec![ObjectKey::new("shop", "db-1")])]);
}
