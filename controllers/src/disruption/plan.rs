//! The status of one PodDisruptionBudget from its pods. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use skiff_client::cache::Entry;
use skiff_proto::model::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use skiff_proto::{IntOrString, Timestamp};

use crate::caches::pod::Pod;
use crate::conditions;

/// A pod whose eviction was granted and that is still there after this time was not evicted.
const DELETION_TIMEOUT: Duration = Duration::from_secs(120);
const ALLOWED: &str = "DisruptionAllowed";

/// Whether the number of pods that there should be is a matter of their controllers, rather than
/// of the pods that there are.
pub fn needs_scale(budget: &PodDisruptionBudget) -> bool {
    let spec = &budget.spec;
    spec.max_unavailable.is_some() || matches!(spec.min_available, Some(IntOrString::String(_)))
}

/// `expected`: how many pods there should be. Returns the status, and when it changes by itself.
pub fn observed(
    budget: &Entry<PodDisruptionBudget>,
    pods: &[Pod],
    expected: i32,
    now: SystemTime,
) -> (PodDisruptionBudgetStatus, Option<Duration>) {
    let (spec, old) = (&budget.value.spec, &budget.value.status);
    let share = |of: &IntOrString| of.scaled(expected, true).unwrap_or(0);
    let desired = match (&spec.max_unavailable, &spec.min_available) {
        (Some(away), _) => expected.saturating_sub(share(away)).max(0),
        (None, Some(there)) => share(there),
        (None, None) => 0,
    };
    let mut disrupted = BTreeMap::new();
    let mut recheck = None;
    for pod in pods.iter().filter(|pod| !pod.object.is_terminating()) {
        let Some(granted) = old.disrupted_pods.get(pod.object.name()) else { continue };
        let granted = crate::stored_time::corrected(*granted, now);
        let left = DELETION_TIMEOUT.saturating_sub(granted.elapsed_at(now));
        if !left.is_zero() {
            disrupted.insert(pod.object.name().to_owned(), granted);
            recheck = Some(recheck.map_or(left, |soonest: Duration| soonest.min(left)));
        }
    }
    let healthy = pods.iter().filter(|pod| {
        pod.value.ready
            && !pod.object.is_terminating()
            && !disrupted.contains_key(pod.object.name())
    });
    let healthy = i32::try_from(healthy.count()).unwrap_or(i32::MAX);
    // Without pods none may go: the first may come before this is looked at again.
    let allowed = if expected > 0 { healthy.saturating_sub(desired).max(0) } else { 0 };
    let (value, reason) =
        if allowed > 0 { ("True", "SufficientPods") } else { ("False", "InsufficientPods") };
    let mut status = PodDisruptionBudgetStatus {
        disruptions_allowed: allowed,
        current_healthy: healthy,
        desired_healthy: desired,
        expected_pods: expected,
        observed_generation: budget.object.index.metadata.generation,
        disrupted_pods: disrupted,
        conditions: old.conditions.clone(),
    };
    tell(&mut status, (value, reason, ""), now);
    (status, recheck)
}

/// When the pods cannot be counted, none may go.
pub fn failed(
    budget: &Entry<PodDisruptionBudget>,
    why: &str,
    now: SystemTime,
) -> PodDisruptionBudgetStatus {
    let old = &budget.value.status;
    let mut status = PodDisruptionBudgetStatus { disruptions_allowed: 0, ..old.clone() };
    status.observed_generation = budget.object.index.metadata.generation;
    tell(&mut status, ("False", "SyncFailed", why), now);
    status
}

fn tell(
    status: &mut PodDisruptionBudgetStatus,
    (value, reason, message): (&str, &str, &str),
    now: SystemTime,
) {
    let now = Timestamp::seconds(now);
    let mut condition = conditions::condition(ALLOWED, value, reason, message, now);
    condition.observed_generation = Some(status.observed_generation);
    let told = conditions::find(&status.conditions, ALLOWED);
    if let Some(told) = told.filter(|told| told.status == value) {
        condition.last_transition_time = told.last_transition_time;
    }
    conditions::remove(&mut status.conditions, ALLOWED);
    status.conditions.push(condition);
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::{entry, pod};

    fn check(spec: Value, expected: i32, ready: usize, desired: i32, allowed: i32) {
        let budget: Entry<PodDisruptionBudget> =
            entry(json!({"metadata": {"name": "web", "generation": 3}, "spec": spec}));
        let pods: Vec<Pod> = (0..ready).map(|n| healthy(&format!("p{n}"), json!({}))).collect();
        let (status, recheck) = observed(&budget, &pods, expected, SystemTime::UNIX_EPOCH);
        let found = (status.desired_healthy, status.disruptions_allowed, status.current_healthy);
        assert_eq!(found, (desired, allowed, ready as i32), "{spec}");
        assert_eq!((status.observed_generation, recheck), (3, None));
    }

    fn healthy(name: &str, more: Value) -> Pod {
        let mut metadata = json!({"name": name});
        for (key, value) in more.as_object().into_iter().flatten() {
            metadata[key] = value.clone();
        }
        pod(json!({"metadata": metadata, "status": {"phase": "Running",
            "conditions": [{"type": "Ready", "status": "True"}]}}))
    }

    #[test]
    fn what_may_go() {
        check(json!({"minAvailable": 2}), 3, 3, 2, 1);
        check(json!({"minAvailable": 5}), 3, 3, 5, 0);
        check(json!({"minAvailable": "50%"}), 5, 5, 3, 2);
        check(json!({"maxUnavailable": 1}), 3, 2, 2, 0);
        check(json!({"maxUnavailable": "30%"}), 7, 7, 4, 3);
        check(json!({"minAvailable": 0}), 0, 0, 0, 0);
        check(json!({}), 2, 2, 0, 2);
    }

    #[test]
    fn pods_that_are_about_to_go_are_not_counted() {
        let now = Timestamp::parse("2024-05-01T12:00:00Z").expect("a time").system_time();
        let budget: Entry<PodDisruptionBudget> = entry(json!({
            "metadata": {"name": "web"}, "spec": {"minAvailable": 1},
            "status": {"disruptedPods": {"granted": "2024-05-01T11:59:00Z", "kept": "2024-05-01T11:50:00Z",
                                         "gone": "2024-05-01T11:59:00Z"}}}));
        let going = json!({"deletionTimestamp": "2024-05-01T12:00:30Z"});
        let pods =
            [healthy("granted", json!({})), healthy("kept", json!({})), healthy("going", going)];
        let (status, recheck) = observed(&budget, &pods, 3, now);
        assert_eq!((status.current_healthy, status.disruptions_allowed), (1, 0));
        assert_eq!(status.disrupted_pods.keys().collect::<Vec<_>>(), ["granted"]);
        assert_eq!(recheck, Some(Duration::from_secs(60)));
        let set_back = now - Duration::from_secs(3600);
        let restarted = observed(&budget, &pods, 3, set_back).0.disrupted_pods["granted"];
        assert_eq!(restarted, Timestamp::seconds(set_back));
        let failed = failed(&budget, "no scale", now);
        assert_eq!((failed.disruptions_allowed, &*failed.conditions[0].reason), (0, "SyncFailed"));
    }
}
