//! What to do for one ReplicaSet: claim pods, make or remove some, report. Pure.

use std::time::{Duration, SystemTime};

use skiff_client::cache::Entry;
use skiff_proto::model::{ReplicaSet, ReplicaSetStatus};
use skiff_proto::{ObjectKey, Selector};

use super::status;
use crate::caches::pod::{Phase, Pod, is_active};
use crate::ownership::Owner;
use crate::podcontrol::{BURST_PODS, Claimed, burst, claim, rank};

pub struct Observed<'a> {
    pub set: &'a Entry<ReplicaSet>,
    pub selector: &'a Selector,
    /// Pods that name this set as their controller, and those without any.
    pub candidates: Vec<Pod>,
    /// Whether the cache shows all that was made and removed before.
    pub settled: bool,
    pub now: SystemTime,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Adopt(ObjectKey),
    Release(ObjectKey),
    /// Make that many pods.
    Create(usize),
    Delete(Vec<ObjectKey>),
}

#[derive(Debug)]
pub struct Plan {
    pub actions: Vec<Action>,
    pub status: ReplicaSetStatus,
    /// When a ready pod becomes available, or a pause ends.
    pub recheck: Option<Duration>,
}

/// `related` are the pods of all sets with the same controller: it is asked for only when
/// pods have to be chosen for removal.
pub fn plan(observed: Observed<'_>, related: impl FnOnce() -> Vec<Pod>) -> Plan {
    let Observed { set, selector, candidates, settled, now } = observed;
    let terminating = set.object.is_terminating();
    let owner = Owner { uid: set.object.uid(), selector, terminating };
    let Claimed { mut pods, adopt, release } = claim(&owner, candidates, is_active);
    let pause = pause(&pods, wanted(set), now);
    let is_stopping = |pod: &&Pod| pod.object.is_terminating() && !pod.value.phase.is_terminal();
    let stopping = pods.iter().filter(is_stopping).count();
    pods.retain(is_active);
    let pause = pause.filter(|_| pods.len() < wanted(set));
    let adopt = adopt.into_iter().map(Action::Adopt);
    let mut actions: Vec<Action> = adopt.chain(release.into_iter().map(Action::Release)).collect();
    let mut status = status::observed(set, &pods, now);
    status.terminating_replicas = i32::try_from(stopping).ok();
    let recheck = status::next_availability(set, &pods, now).into_iter().chain(pause).min();
    if settled && !terminating && pause.is_none() {
        actions.extend(scale(set, pods, now, related));
    }
    Plan { actions, status, recheck }
}

fn wanted(set: &Entry<ReplicaSet>) -> usize {
    usize::try_from(set.value.spec.replicas.unwrap_or(1)).unwrap_or(0)
}

/// How long no pod is made. A node that rejects every pod would otherwise be sent twenty a second.
/// Once all pods have failed twice within an hour it is a second, and doubles up to five minutes.
fn pause(pods: &[Pod], wanted: usize, now: SystemTime) -> Option<Duration> {
    let failed =
        pods.iter().filter(|pod| pod.value.phase == Phase::Failed && !pod.object.is_terminating());
    let created = failed.map(|pod| pod.object.index.metadata.creation_timestamp);
    let ages = created
        .filter_map(|at| Some(crate::stored_time::unless_in_future(at, now)?.elapsed_at(now)));
    let ages: Vec<Duration> = ages.filter(|age| age.as_secs() < 3600).collect();
    let doublings = ages.len().checked_div(wanted)?.checked_sub(2)?;
    let pause = Duration::from_secs((1 << doublings.min(9)).min(300));
    pause.checked_sub(*ages.iter().min()?).filter(|left| !left.is_zero())
}

fn scale(
    set: &Entry<ReplicaSet>,
    pods: Vec<Pod>,
    now: SystemTime,
    related: impl FnOnce() -> Vec<Pod>,
) -> Option<Action> {
    let wanted = wanted(set);
    if pods.len() < wanted {
        let now = burst(wanted - pods.len(), &pods);
        return (now > 0).then_some(Action::Create(now));
    }
    let surplus = (pods.len() - wanted).min(BURST_PODS);
    if surplus == 0 {
        return None;
    }
    // When all go, their order does not matter.
    let chosen = if surplus < pods.len() {
        rank::first_to_go(pods, &related(), now).into_iter().take(surplus).collect()
    } else {
        pods
    };
    Some(Action::Delete(chosen.iter().map(|pod| pod.object.key()).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{entry, pod};
    use serde_json::{Value, json};

    fn set(replicas: i32, extra: Value) -> Entry<ReplicaSet> {
        let mut json = json!({
            "apiVersion": "apps/v1", "kind": "ReplicaSet",
            "metadata": {"name": "web", "namespace": "shop", "uid": "rs", "generation": 3},
            "spec": {
                "replicas": replicas,
                "selector": {"matchLabels": {"app": "web"}},
                "template": {
                    "metadata": {"labels": {"app": "web"}, "creationTimestamp": null},
                    "spec": {"containers": [{"name": "c", "image": "i", "x-unknown": {"kept": true}}]}
                }
            }
        });
        if let (Some(meta), Some(extra)) = (json["metadata"].as_object_mut(), extra.as_object()) {
            meta.extend(extra.clone());
        }
        entry(json)
    }

    #[test]
    fn terminating_pods_are_counted_until_they_have_ended() {
        let terminating = |phase: &str| {
            pod(json!({
                "metadata": {"name": phase, "namespace": "shop", "labels": {"app": "web"},
                    "deletionTimestamp": "1970-01-01T00:01:00Z", "ownerReferences": [{"uid": "rs", "controller": true}]},
                "status": {"phase": phase}}))
        };
        let set = &set(0, json!({}));
        let selector = &set.value.spec.selector.compile().expect("a selector");
        let candidates = ["Pending", "Running", "Succeeded"].map(terminating).into();
        let now = SystemTime::UNIX_EPOCH;
        let observed = Observed { set, selector, candidates, settled: true, now };
        let status = plan(observed, Vec::new).status;
        assert_eq!((status.replicas, status.terminating_replicas), (0, Some(2)));
    }

    #[test]
    fn pods_that_fail_at_once_are_replaced_ever_more_slowly() {
        let rejected = pod(json!({
            "metadata": {"name": "p", "namespace": "shop", "labels": {"app": "web"},
                "creationTimestamp": "1970-01-01T00:01:00Z", "ownerReferences": [{"uid": "rs", "controller": true}]},
            "status": {"phase": "Failed"}}));
        let set = &set(1, json!({}));
        let selector = &set.value.spec.selector.compile().expect("a selector");
        let check = |failed: usize, after_s: u64| {
            let now = SystemTime::UNIX_EPOCH + Duration::from_secs(60 + after_s);
            let candidates = vec![rejected.clone(); failed];
            let plan = plan(Observed { set, selector, candidates, settled: true, now }, Vec::new);
            (plan.actions, plan.recheck.map(|left| left.as_secs()))
        };
        assert_eq!(check(1, 0), (vec![Action::Create(1)], None));
        assert_eq!(check(5, 3), (vec![], Some(5)));
        assert_eq!(check(5, 8), (vec![Action::Create(1)], None));
        assert_eq!(check(100, 0), (vec![], Some(300)));
    }

    fn member(name: &str, owner: Option<&str>, app: &str, phase: &str) -> Pod {
        let mut json = json!({
            "metadata": {"name": name, "namespace": "shop", "uid": name, "labels": {"app": app}},
            "spec": {"nodeName": "n"},
            "status": {"phase": phase}
        });
        if let Some(uid) = owner {
            json["metadata"]["ownerReferences"] = json!([{"uid": uid, "controller": true}]);
        }
        pod(json)
    }

    fn actions(set: &Entry<ReplicaSet>, candidates: Vec<Pod>, settled: bool) -> Vec<Action> {
        let selector = set.value.spec.selector.compile().expect("compiles");
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_704_067_200);
        let observed = Observed { set, selector: &selector, candidates, settled, now };
        plan(observed, Vec::new).actions
    }

    fn key(name: &str) -> ObjectKey {
        ObjectKey::new("shop", name)
    }

    #[test]
    fn makes_what_is_missing_in_bursts() {
        assert_eq!(actions(&set(3, json!({})), vec![], true), [Action::Create(3)]);
        assert_eq!(actions(&set(1200, json!({})), vec![], true), [Action::Create(500)]);
        let waits = pod(json!({"metadata": {"name": "p"}, "status": {"phase": "Pending"}}));
        assert_eq!(burst(10_000_000, &vec![waits.clone(); 9_990]), 10);
        assert_eq!(burst(10_000_000, &vec![waits; 10_000]), 0);
        let placed = pod(json!({"metadata": {"name": "p"}, "spec": {"nodeName": "nowhere"}}));
        assert_eq!(burst(10_000_000, &vec![placed; 10_000]), 0);
        let two = vec![
            member("a", Some("rs"), "web", "Running"),
            member("b", Some("rs"), "web", "Pending"),
        ];
        assert_eq!(actions(&set(3, json!({})), two.clone(), true), [Action::Create(1)]);
        assert_eq!(actions(&set(2, json!({})), two, true), []);
    }

    #[test]
    fn an_unsettled_cache_makes_and_removes_nothing() {
        assert_eq!(actions(&set(3, json!({})), vec![], false), []);
        let one = vec![member("a", Some("rs"), "web", "Running")];
        assert_eq!(actions(&set(0, json!({})), one, false), []);
    }

    #[test]
    fn finished_and_leaving_pods_are_replaced() {
        let mut leaving = member("gone", Some("rs"), "web", "Running");
        let mut object = (*leaving.object).clone();
        object.index.metadata.deletion_timestamp = skiff_proto::Timestamp::from_unix(1);
        leaving.object = object.into();
        let pods = vec![
            leaving,
            member("failed", Some("rs"), "web", "Failed"),
            member("done", Some("rs"), "web", "Succeeded"),
        ];
        assert_eq!(actions(&set(1, json!({})), pods, true), [Action::Create(1)]);
    }

    #[test]
    fn claims_come_first_and_count() {
        let pods = vec![
            member("orphan", None, "web", "Running"),
            member("relabelled", Some("rs"), "debug", "Running"),
            member("foreign", Some("other"), "web", "Running"),
            member("stranger", None, "db", "Running"),
        ];
        assert_eq!(
            actions(&set(2, json!({})), pods, true),
            [Action::Adopt(key("orphan")), Action::Release(key("relabelled")), Action::Create(1)]
        );
    }

    #[test]
    fn the_least_useful_pod_goes() {
        let pods = vec![
            member("a-running", Some("rs"), "web", "Running"),
            member("b-pending", Some("rs"), "web", "Pending"),
        ];
        assert_eq!(
            actions(&set(1, json!({})), pods.clone(), true),
            [Action::Delete(vec![key("b-pending")])]
        );
        assert_eq!(
            actions(&set(0, json!({})), pods, true),
            [Action::Delete(vec![key("a-running"), key("b-pending")])]
        );
    }

    #[test]
    fn a_set_that_goes_away_makes_nothing() {
        let going = set(3, json!({"deletionTimestamp": "2024-01-01T00:00:00Z"}));
        assert_eq!(actions(&going, vec![member("o", None, "web", "Running")], true), []);
    }
}
