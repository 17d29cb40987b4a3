//! Decides which running pods get the recommendation, and how. Pure.

use std::collections::HashSet;
use std::time::{Duration, SystemTime};

use skiff_proto::allocation::{DEFERRED, RESIZE_IN_PROGRESS, RESIZE_PENDING};
use skiff_proto::model::{LimitRange, Pod, PodSpec, VerticalPodAutoscaler};
use skiff_proto::vertical::{Applied, Mode, OBSERVED_CONTAINERS, RESOURCES, apply};
use skiff_proto::{Condition, Quantity};

use crate::conditions;

/// The default of `updatePolicy.minReplicas`.
const MIN_REPLICAS: i32 = 2;
/// A pod whose requests are within the bounds is updated if it is older than `MIN_AGE`, and its
/// requests differ from the target by this fraction.
const MIN_CHANGE: f64 = 0.1;
const MIN_AGE: Duration = Duration::from_secs(12 * 3600);
/// A pod is updated at once if a container ran out of memory this soon after its start, and this recently.
const QUICK_OOM: Duration = Duration::from_secs(600);
/// How long a resize may be deferred or in progress before the pod is evicted.
const DEFERRED_TIMEOUT: Duration = Duration::from_secs(300);
const IN_PROGRESS_TIMEOUT: Duration = Duration::from_secs(3600);

/// The pods of one controller, such as one ReplicaSet of a Deployment.
pub struct Group {
    /// How many pods the controller should have. `None` if it has no such number.
    pub replicas: Option<usize>,
    pub pods: Vec<Pod>,
}

pub struct Observed<'a> {
    pub autoscaler: &'a VerticalPodAutoscaler,
    pub limit_ranges: &'a [LimitRange],
    /// The names of the pods whose last resize request failed.
    pub failed_resizes: &'a HashSet<String>,
    pub now: SystemTime,
}

/// Each action names a pod.
#[derive(Debug, PartialEq)]
pub enum Action {
    /// Admission gives the replacement the recommendation.
    Evict(String),
    Resize(String, Vec<Applied>),
}

pub fn plan(observed: &Observed<'_>, group: &Group) -> Vec<Action> {
    let mode = Mode::of(observed.autoscaler);
    if !matches!(mode, Mode::Recreate | Mode::InPlaceOrRecreate) {
        return Vec::new();
    }
    let live: Vec<&Pod> = group.pods.iter().filter(|pod| is_live(pod)).collect();
    let policy = observed.autoscaler.spec.update_policy.as_ref();
    let min_replicas = policy.and_then(|policy| policy.min_replicas).unwrap_or(MIN_REPLICAS);
    let has_min_replicas = live.len() >= usize::try_from(min_replicas).unwrap_or(0);
    let mut budget = if has_min_replicas { budget(group.replicas, &live) } else { 0 };

    let mut updates: Vec<Update<'_>> = live.iter().filter_map(|p| update(observed, p)).collect();
    updates.sort_by(|a, b| b.scales_up.cmp(&a.scales_up).then(b.change.total_cmp(&a.change)));
    let mut actions = Vec::new();
    for Update { pod, containers, .. } in updates {
        let (name, is_running) = (pod.metadata.name.clone(), pod.status.phase == "Running");
        let is_stuck = resize_is_stuck(pod, observed.now);
        let in_place = mode == Mode::InPlaceOrRecreate
            && is_stuck != Some(true)
            && !observed.failed_resizes.contains(&name);
        if is_stuck == Some(false) || in_place && !is_running {
            continue;
        }
        let is_disruptive = if in_place { restarts_on_resize(&pod.spec) } else { is_running };
        if is_disruptive && budget == 0 || !in_place && !has_min_replicas {
            continue;
        }
        budget -= usize::from(is_disruptive);
        actions.push(if in_place { Action::Resize(name, containers) } else { Action::Evict(name) });
    }
    actions
}

fn is_live(pod: &Pod) -> bool {
    let is_active = !pod.status.has_ended();
    is_active && !pod.spec.node_name.is_empty() && pod.metadata.deletion_timestamp.is_none()
}

/// How many running pods may be disrupted. Half of the desired replicas keep running, but a single
/// one may go.
fn budget(replicas: Option<usize>, live: &[&Pod]) -> usize {
    let running = live.iter().filter(|pod| pod.status.phase != "Pending").count();
    match replicas.unwrap_or(live.len()) {
        0 => 0,
        1 if running == 1 => 1,
        replicas => running.saturating_sub(replicas.div_ceil(2)),
    }
}

fn restarts_on_resize(pod: &PodSpec) -> bool {
    let mut policies = pod.containers.iter().flat_map(|container| &container.resize_policy);
    policies.any(|policy| policy.restart_policy == "RestartContainer")
}

/// `None` if no resize is under way.
fn resize_is_stuck(pod: &Pod, now: SystemTime) -> Option<bool> {
    let find = |type_| conditions::find(&pod.status.conditions, type_);
    let age = |c: &Condition| c.last_transition_time.map_or(Duration::ZERO, |t| t.elapsed_at(now));
    let pending = find(RESIZE_PENDING).map(|c| c.reason != DEFERRED || age(c) > DEFERRED_TIMEOUT);
    let in_progress = find(RESIZE_IN_PROGRESS);
    pending.or(in_progress.map(|c| c.reason == "Error" || age(c) > IN_PROGRESS_TIMEOUT))
}

/// A pod that should get the recommendation.
struct Update<'a> {
    pod: &'a Pod,
    containers: Vec<Applied>,
    scales_up: bool,
    /// The relative changes of the pod's CPU and memory requests, added up.
    change: f64,
}

fn update<'a>(observed: &Observed<'_>, pod: &'a Pod) -> Option<Update<'a>> {
    let spec = effective_spec(pod, observed.now);
    let mut containers = apply(observed.autoscaler, &spec, observed.limit_ranges);
    // A replacement would not get the recommendation for a container that admission did not see.
    if let Some(seen) = pod.metadata.annotations.get(OBSERVED_CONTAINERS) {
        containers.retain(|one| seen.split(", ").any(|n| n == spec.containers[one.index].name));
    }
    let (mut is_outside, mut scales_up, mut change) = (false, false, 0.0);
    for name in RESOURCES {
        let (mut requested, mut difference) = (0.0, 0.0);
        for Applied { index, recommended, .. } in &containers {
            let Some(target) = recommended.target.get(name) else { continue };
            let request = spec.containers[*index].resources.requests.get(name);
            requested += request.map_or(0.0, |request| request.milli() as f64);
            if request.is_some_and(|request| is_rounding_error(request, target)) {
                continue;
            }
            difference += target.milli() as f64 - request.map_or(0, Quantity::milli) as f64;
            scales_up |= Some(target) > request;
            is_outside |= request.is_none_or(|request| {
                recommended.lower_bound.get(name).is_some_and(|bound| request < bound)
                    || recommended.upper_bound.get(name).is_some_and(|bound| request > bound)
            });
        }
        change += f64::abs(difference) / f64::max(requested, 1.0);
    }
    let age = pod.status.start_time.map_or(Duration::ZERO, |start| start.elapsed_at(observed.now));
    let had_quick_oom =
        containers.iter().any(|c| had_quick_oom(pod, &spec.containers[c.index].name, observed.now));
    let is_due =
        is_outside || had_quick_oom && change > 0.0 || age >= MIN_AGE && change >= MIN_CHANGE;
    let is_allowed = containers.iter().any(|c| meets_requirements(observed.autoscaler, &spec, c));
    (is_due && is_allowed).then_some(Update { pod, containers, scales_up, change })
}

/// The spec with the resources that the containers run with. They differ during a resize.
fn effective_spec(pod: &Pod, now: SystemTime) -> PodSpec {
    let mut spec = pod.spec.clone();
    let is_resizing = resize_is_stuck(pod, now).is_some();
    for container in spec.containers.iter_mut().filter(|_| is_resizing) {
        let status = pod.status.container_statuses.iter().find(|s| s.name == container.name);
        if let Some(resources) = status.and_then(|status| status.resources.clone()) {
            container.resources = resources;
        }
    }
    spec
}

/// Rounding changes the ratio of a limit to its request, and with it the largest request that a
/// LimitRange allows. So the target for a new pod can be just beside what admission gave it.
fn is_rounding_error(request: &Quantity, target: &Quantity) -> bool {
    request.milli().abs_diff(target.milli()) <= 2 + request.milli().unsigned_abs() / 1000
}

/// A resized pod keeps its last state, so the kill must be recent.
fn had_quick_oom(pod: &Pod, container: &str, now: SystemTime) -> bool {
    let status = pod.status.container_statuses.iter().find(|status| status.name == container);
    let ended = status.and_then(|status| status.last_state.terminated.as_ref());
    let times =
        ended.filter(|e| e.reason == "OOMKilled").and_then(|e| e.started_at.zip(e.finished_at));
    times.is_some_and(|(start, end)| {
        start.elapsed_at(end.system_time()).max(end.elapsed_at(now)) < QUICK_OOM
    })
}

/// True if the container meets all `evictionRequirements`, or lacks a recommended request.
fn meets_requirements(autoscaler: &VerticalPodAutoscaler, pod: &PodSpec, one: &Applied) -> bool {
    let (requests, target) =
        (&pod.containers[one.index].resources.requests, &one.recommended.target);
    let mut requirements =
        autoscaler.spec.update_policy.iter().flat_map(|p| &p.eviction_requirements);
    target.keys().any(|name| !requests.contains_key(name))
        || requirements.all(|requirement| {
            let amounts = |name: &String| target.get(name).zip(requests.get(name));
            requirement.resources.iter().filter_map(amounts).any(|(target, request)| {
                match requirement.change_requirement.as_str() {
                    "TargetHigherThanRequests" => target > request,
                    _ => target < request,
                }
            })
        })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};
    use skiff_proto::Timestamp;

    use super::*;

    const HOUR_AGO: &str = "2024-05-02T11:00:00Z";
    const MINUTE_AGO: &str = "2024-05-02T11:59:00Z";
    const YESTERDAY: &str = "2024-05-01T11:00:00Z";

    /// Containers `c` and `d` are recommended 200m, within 150m to 400m.
    struct Case {
        spec: Value,
        limits: Value,
        replicas: Option<usize>,
    }

    fn case(update_policy: Value) -> Case {
        Case { spec: json!({"updatePolicy": update_policy}), limits: json!([]), replicas: None }
    }

    fn in_place() -> Case {
        case(json!({"updateMode": "InPlaceOrRecreate"}))
    }

    impl Case {
        #[track_caller]
        fn check(&self, pods: &[Value], expected: &[&str]) {
            let recommended = ["c", "d"].map(|name| {
                json!({"containerName": name, "lowerBound": {"cpu": "150m"}, "target": {"cpu": "200m"},
                    "upperBound": {"cpu": "400m"}})
            });
            let autoscaler = json!({"spec": self.spec,
                "status": {"recommendation": {"containerRecommendations": recommended}}});
            let observed = Observed {
                autoscaler: &from_value(autoscaler).expect("an autoscaler"),
                limit_ranges: &[
                    from_value(json!({"spec": {"limits": self.limits}})).expect("a range")
                ],
                failed_resizes: &HashSet::from(["failed".to_owned()]),
                now: Timestamp::parse("2024-05-02T12:00:00Z").expect("a time").system_time(),
            };
            let pods = from_value(json!(pods)).expect("pods");
            let describe = |action: &Action| match action {
                Action::Evict(name) => format!("evict {name}"),
                Action::Resize(name, containers) => {
                    format!("resize {name} to {}", containers[0].resources.requests["cpu"])
                }
            };
            let actions = plan(&observed, &Group { replicas: self.replicas, pods });
            assert_eq!(actions.iter().map(describe).collect::<Vec<_>>(), expected);
        }
    }

    fn pod(name: &str, cpu: &str) -> Value {
        let container = json!({"name": "c", "resources": {"requests": {"cpu": cpu}}});
        json!({"metadata": {"name": name}, "spec": {"nodeName": "n", "containers": [container]},
            "status": {"phase": "Running", "startTime": HOUR_AGO}})
    }

    fn with(mut pod: Value, section: &str, key: &str, value: Value) -> Value {
        pod[section][key] = value;
        pod
    }

    fn with_second_container(mut pod: Value, cpu: &str) -> Value {
        let container = json!({"name": "d", "resources": {"requests": {"cpu": cpu}}});
        pod["spec"]["containers"].as_array_mut().expect("containers").push(container);
        pod
    }

    fn small_pods() -> [Value; 4] {
        ["a", "b", "c", "d"].map(|name| pod(name, "100m"))
    }

    #[test]
    fn half_of_the_pods_outside_the_bounds_are_evicted() {
        let pods = small_pods();
        case(json!({})).check(&pods, &["evict a", "evict b"]);
        case(json!({"updateMode": "Off"})).check(&pods, &[]);
        case(json!({"updateMode": "Initial"})).check(&pods, &[]);
        case(json!({})).check(&pods[..1], &[]);
        case(json!({"minReplicas": 1})).check(&pods[..1], &["evict a"]);
        case(json!({})).check(&[pod("a", "300m"), pod("b", "300m")], &[]);
    }

    #[test]
    fn pods_that_need_more_go_first_and_then_the_largest_change() {
        case(json!({})).check(&[pod("a", "500m"), pod("b", "1")], &["evict b"]);
        case(json!({})).check(&[pod("a", "8"), pod("b", "140m")], &["evict b"]);
    }

    #[test]
    fn replacements_that_do_not_exist_or_run_use_up_the_budget() {
        let of_four = Case { replicas: Some(4), ..case(json!({})) };
        let [a, b, c, d] = small_pods();
        of_four.check(&[a.clone(), b.clone()], &[]);
        let pending = |pod| with(pod, "status", "phase", json!("Pending"));
        let unscheduled = with(pending(c), "spec", "nodeName", json!(""));
        of_four.check(&[a, b, unscheduled, pending(d)], &["evict d"]);
    }

    #[test]
    fn old_pods_and_quick_ooms_are_updated_within_the_bounds() {
        let old = |cpu| with(pod("old", cpu), "status", "startTime", json!(YESTERDAY));
        case(json!({})).check(&[pod("a", "300m"), old("300m")], &["evict old"]);
        case(json!({})).check(&[pod("a", "300m"), old("210m")], &[]);
        let oom = |container: &str, pod| {
            let ended =
                json!({"reason": "OOMKilled", "startedAt": MINUTE_AGO, "finishedAt": MINUTE_AGO});
            let statuses = json!([{"name": container, "lastState": {"terminated": ended}}]);
            with(pod, "status", "containerStatuses", statuses)
        };
        case(json!({}))
            .check(&[oom("c", pod("a", "200m")), oom("c", pod("b", "190m"))], &["evict b"]);
        let ended = json!({"reason": "OOMKilled", "startedAt": YESTERDAY, "finishedAt": YESTERDAY});
        let statuses = json!([{"name": "c", "lastState": {"terminated": ended}}]);
        let recovered = with(pod("b", "190m"), "status", "containerStatuses", statuses);
        case(json!({})).check(&[pod("a", "200m"), recovered], &[]);
        let mut excluded = case(json!({"minReplicas": 1}));
        excluded.spec["resourcePolicy"] =
            json!({"containerPolicies": [{"containerName": "d", "mode": "Off"}]});
        excluded.check(&[oom("d", with_second_container(pod("a", "190m"), "10m"))], &[]);
    }

    #[test]
    fn one_container_must_meet_all_eviction_requirements() {
        let requirement = |change: &str| json!({"resources": ["cpu"], "changeRequirement": change});
        let higher = requirement("TargetHigherThanRequests");
        let pods = [pod("a", "1"), pod("b", "100m")];
        case(json!({"evictionRequirements": [higher]})).check(&pods, &["evict b"]);
        case(json!({"updateMode": "InPlaceOrRecreate", "evictionRequirements": [higher]}))
            .check(&pods, &["resize b to 200m"]);
        let both = json!([higher, requirement("TargetLowerThanRequests")]);
        case(json!({"minReplicas": 1, "evictionRequirements": both}))
            .check(&[with_second_container(pod("a", "100m"), "1")], &[]);
    }

    #[test]
    fn a_pod_is_not_evicted_if_its_replacement_would_be_the_same() {
        let single = || case(json!({"minReplicas": 1}));
        let injected = with_second_container(pod("a", "200m"), "10m");
        let seen = json!({OBSERVED_CONTAINERS: "c"});
        single().check(&[with(injected.clone(), "metadata", "annotations", seen)], &[]);
        single().check(&[injected], &["evict a"]);

        let limits = json!([{"type": "Container", "max": {"cpu": "101m"}}]);
        let limited = |request: &str, limit: &str| {
            let mut pod = pod("a", request);
            pod["spec"]["containers"][0]["resources"]["limits"] = json!({"cpu": limit});
            [pod]
        };
        let capped = Case { limits, ..single() };
        capped.check(&limited("3m", "8m"), &["evict a"]);
        // This is what admission makes of the above. At the new ratio, the LimitRange allows 38m.
        capped.check(&limited("37m", "98m"), &[]);
    }

    #[test]
    fn only_resizes_that_restart_a_container_use_the_budget() {
        in_place().check(&[pod("a", "100m")], &["resize a to 200m"]);
        let restarting = small_pods().map(|mut pod| {
            pod["spec"]["containers"][0]["resizePolicy"] =
                json!([{"resourceName": "cpu", "restartPolicy": "RestartContainer"}]);
            pod
        });
        in_place().check(&restarting, &["resize a to 200m", "resize b to 200m"]);
        in_place().check(&restarting[..1], &[]);
        in_place().check(&[with(pod("a", "100m"), "status", "phase", json!("Pending"))], &[]);
    }

    #[test]
    fn a_resize_that_fails_falls_back_to_eviction() {
        let check = |type_: &str, reason: &str, since: &str, expected: &[&str]| {
            // The spec has the target already, and the status has the old request.
            let mut resizing = pod("a", "200m");
            resizing["status"]["containerStatuses"] =
                json!([{"name": "c", "resources": {"requests": {"cpu": "100m"}}}]);
            resizing["status"]["conditions"] = json!([{"type": type_, "status": "True", "reason": reason, "lastTransitionTime": since}]);
            in_place().check(&[resizing, pod("b", "200m")], expected);
        };
        check(RESIZE_PENDING, "Infeasible", MINUTE_AGO, &["evict a"]);
        check(RESIZE_PENDING, "Deferred", MINUTE_AGO, &[]);
        check(RESIZE_PENDING, "Deferred", HOUR_AGO, &["evict a"]);
        check(RESIZE_IN_PROGRESS, "", MINUTE_AGO, &[]);
        check(RESIZE_IN_PROGRESS, "", YESTERDAY, &["evict a"]);
        check(RESIZE_IN_PROGRESS, "Error", MINUTE_AGO, &["evict a"]);
        in_place().check(&[pod("a", "200m"), pod("failed", "100m")], &["evict failed"]);
    }
}
