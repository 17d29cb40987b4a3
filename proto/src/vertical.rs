//! Which pods a VerticalPodAutoscaler controls, and the resources that it gives their containers.
//! The admission plugin and the controller must agree on both, or pods would be evicted in vain.

use crate::Resource;
use crate::meta::OwnerReference;
use crate::model::{
    Container, ContainerResourcePolicy, LimitRange, LimitRangeItem, PodSpec,
    RecommendedContainerResources, ResourceRequirements, VerticalPodAutoscaler,
};
use crate::quantity::Quantity;
use crate::quota::{Amounts, peak};
use crate::resource::{
    CRON_JOBS, DAEMON_SETS, DEPLOYMENTS, JOBS, REPLICA_SETS, REPLICATION_CONTROLLERS, STATEFUL_SETS,
};

/// The resources that have recommendations.
pub const RESOURCES: [&str; 2] = ["cpu", "memory"];

/// The pod annotation that lists the containers that admission has seen.
pub const OBSERVED_CONTAINERS: &str = "vpaObservedContainers";

/// How recommendations are applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// They are only reported.
    Off,
    /// New pods get them.
    Initial,
    /// Running pods are also evicted, so that their replacements get them.
    Recreate,
    /// Running pods are resized, and evicted if that fails.
    InPlaceOrRecreate,
}

impl Mode {
    /// `Recreate` is the default, and `Auto` is its deprecated name.
    pub fn of(autoscaler: &VerticalPodAutoscaler) -> Self {
        let policy = autoscaler.spec.update_policy.as_ref();
        match policy.map_or("", |policy| policy.update_mode.as_str()) {
            "Off" => Self::Off,
            "Initial" => Self::Initial,
            "InPlaceOrRecreate" => Self::InPlaceOrRecreate,
            _ => Self::Recreate,
        }
    }
}

/// The API group of a reference. A built-in workload is also known without its group, and under
/// the former group `extensions`.
pub fn group_of<'a>(api_version: &'a str, kind: &str) -> &'a str {
    match (api_version.split_once('/').map_or("", |(group, _)| group), kind) {
        ("" | "extensions", "Deployment" | "ReplicaSet" | "StatefulSet" | "DaemonSet") => "apps",
        ("", "Job" | "CronJob") => "batch",
        (group, _) => group,
    }
}

/// The resource of a built-in workload. Other targets need the `scale` subresource.
pub fn workload(api_version: &str, kind: &str) -> Option<Resource> {
    Some(match (group_of(api_version, kind), kind) {
        ("apps", "Deployment") => DEPLOYMENTS,
        ("apps", "ReplicaSet") => REPLICA_SETS,
        ("apps", "StatefulSet") => STATEFUL_SETS,
        ("apps", "DaemonSet") => DAEMON_SETS,
        ("batch", "Job") => JOBS,
        ("batch", "CronJob") => CRON_JOBS,
        ("", "ReplicationController") => REPLICATION_CONTROLLERS,
        _ => return None,
    })
}

/// The autoscaler that updates the pods under these controllers: the oldest one that targets one
/// of them, is not `Off`, and has a supported configuration.
pub fn controlling<'a>(
    autoscalers: impl Iterator<Item = &'a VerticalPodAutoscaler>,
    controllers: &[OwnerReference],
) -> Option<&'a VerticalPodAutoscaler> {
    let applies = |autoscaler: &&VerticalPodAutoscaler| {
        let (target, conditions) = (&autoscaler.spec.target_ref, &autoscaler.status.conditions);
        let group = group_of(&target.api_version, &target.kind);
        Mode::of(autoscaler) != Mode::Off
            && !conditions.iter().any(|c| c.type_ == "ConfigUnsupported" && c.status == "True")
            && controllers.iter().any(|owner| {
                (&owner.kind, &owner.name) == (&target.kind, &target.name)
                    && group_of(&owner.api_version, &owner.kind) == group
            })
    };
    autoscalers.filter(applies).min_by_key(|&autoscaler| {
        let metadata = &autoscaler.metadata;
        (metadata.creation_timestamp.map(|at| at.system_time()), &metadata.name)
    })
}

/// The container's own policy, or else the one for `*`.
pub fn policy<'a>(
    autoscaler: &'a VerticalPodAutoscaler,
    container: &str,
) -> Option<&'a ContainerResourcePolicy> {
    let policies = &autoscaler.spec.resource_policy.as_ref()?.container_policies;
    let named = |name: &str| policies.iter().find(|policy| policy.container_name == name);
    named(container).or_else(|| named("*"))
}

/// True if the policy lets the autoscaler change this resource.
pub fn controls(policy: Option<&ContainerResourcePolicy>, resource: &str) -> bool {
    policy.is_none_or(|policy| {
        let controlled = policy.controlled_resources.as_ref();
        policy.mode != "Off" && controlled.is_none_or(|all| all.iter().any(|one| one == resource))
    })
}

/// The amount, limited to the policy's `minAllowed` and `maxAllowed`.
pub fn within(
    policy: Option<&ContainerResourcePolicy>,
    resource: &str,
    amount: &Quantity,
) -> Quantity {
    let Some(policy) = policy else { return amount.clone() };
    clamp(amount, nonzero(&policy.min_allowed, resource), nonzero(&policy.max_allowed, resource))
}

/// A recommendation as it applies to one container of one pod.
#[derive(Debug, Clone, PartialEq)]
pub struct Applied {
    /// The container's position in `spec.containers`.
    pub index: usize,
    /// The controlled resources only, limited by LimitRanges and the resource policy.
    pub recommended: RecommendedContainerResources,
    /// The container's resources with the recommended target.
    pub resources: ResourceRequirements,
}

/// Applies the recommendation to each container that has one. `ranges` are the LimitRanges of the
/// pod's namespace. If they conflict with the resource policy, the policy wins.
pub fn apply(
    autoscaler: &VerticalPodAutoscaler,
    pod: &PodSpec,
    ranges: &[LimitRange],
) -> Vec<Applied> {
    let fit = Fit { autoscaler, pod, ranges };
    let (targets, lower, upper) =
        (fit.all(|r| &r.target), fit.all(|r| &r.lower_bound), fit.all(|r| &r.upper_bound));
    let mut applied = Vec::new();
    for (index, target) in targets.into_iter().enumerate().filter(|(_, all)| !all.is_empty()) {
        let container = &pod.containers[index];
        let mut resources = container.resources.clone();
        for (name, request) in &target {
            resources.limits.extend(fit.limit(container, name, request).map(|l| (name.clone(), l)));
            resources.requests.insert(name.clone(), request.clone());
        }
        let recommended = RecommendedContainerResources {
            target,
            lower_bound: lower[index].clone(),
            upper_bound: upper[index].clone(),
            ..RecommendedContainerResources::default()
        };
        applied.push(Applied { index, recommended, resources });
    }
    if RESOURCES.iter().any(|name| fit.exceeds_pod_ratio(&applied, name)) {
        applied.clear();
    }
    applied
}

/// Selects the target or one of the bounds.
type Field = fn(&RecommendedContainerResources) -> &Amounts;

/// Fits recommended amounts to one pod.
struct Fit<'a> {
    autoscaler: &'a VerticalPodAutoscaler,
    pod: &'a PodSpec,
    ranges: &'a [LimitRange],
}

impl Fit<'_> {
    /// The amounts of each container, in the order of `spec.containers`.
    fn all(&self, field: Field) -> Vec<Amounts> {
        let mut all = vec![Amounts::new(); self.pod.containers.len()];
        for name in RESOURCES {
            let scale = self.pod_scale(field, name);
            for (container, amounts) in self.pod.containers.iter().zip(&mut all) {
                let Some(amount) = self.recommended(container, field, name) else { continue };
                let amount = match scale {
                    Some((to, from)) => scaled(name, amount, to, from, to > from),
                    None => amount.clone(),
                };
                amounts.insert(name.to_owned(), self.for_container(container, name, &amount));
            }
        }
        all
    }

    fn recommended(&self, container: &Container, field: Field, name: &str) -> Option<&Quantity> {
        let all = &self.autoscaler.status.recommendation.as_ref()?.container_recommendations;
        let own = all.iter().find(|one| one.container_name == container.name)?;
        field(own).get(name).filter(|_| controls(policy(self.autoscaler, &container.name), name))
    }

    /// The factor, as a fraction, that brings the recommended amounts within a `Pod` LimitRange.
    fn pod_scale(&self, field: Field, name: &str) -> Option<(i128, i128)> {
        let (min, max) = self.range("Pod", name);
        let units = |amount: Option<&Quantity>| amount.map_or(0, |amount| units(name, amount));
        // The sums of the amounts that scale, and of those that the autoscaler leaves as they are.
        let (mut requests, mut limits, mut fixed_requests, mut fixed_limits) = (0, 0, 0, 0);
        let sidecars = self.pod.init_containers.iter().filter(|c| c.restart_policy == "Always");
        let containers = self.pod.containers.iter().map(|c| (c, self.recommended(c, field, name)));
        for (container, request) in containers.chain(sidecars.map(|c| (c, None))) {
            match request {
                Some(_) => requests += units(request),
                None => fixed_requests += units(container.resources.requests.get(name)),
            }
            match request.and_then(|request| self.limit(container, name, request)) {
                Some(limit) => limits += units(Some(&limit)),
                None => fixed_limits += units(container.resources.limits.get(name)),
            }
        }
        let (needed, allowed) = (units(min) - fixed_requests, units(max) - fixed_limits);
        if requests < needed {
            return Some((needed, requests));
        }
        (allowed > 0 && limits > allowed).then_some((allowed, limits))
    }

    /// Applies a `Container` LimitRange, then the policy, then a limit that does not change.
    fn for_container(&self, container: &Container, name: &str, amount: &Quantity) -> Quantity {
        let (min, max) = self.range("Container", name);
        // The request at which the limit reaches the maximum.
        let max = max.map(|max| match self.ratio(container, name) {
            Some((limit, request)) => scaled(name, max, request, limit, false),
            None => max.clone(),
        });
        let limit = nonzero(&container.resources.limits, name);
        let fixed_limit = limit.filter(|_| self.keeps_limits(container));
        // A pod meets its ratio if each container does.
        let ratio = ["Container", "Pod"].iter().filter_map(|of| self.max_ratio(of, name)).min();
        let lowest = fixed_limit.zip(ratio).map(|(limit, r)| scaled(name, limit, 1000, r, true));
        let amount = clamp(amount, min.max(lowest.as_ref()), max.as_ref());
        let amount = within(policy(self.autoscaler, &container.name), name, &amount);
        clamp(&amount, None, fixed_limit)
    }

    /// The lowest `maxLimitRequestRatio`, in thousandths.
    fn max_ratio(&self, type_: &'static str, name: &str) -> Option<i128> {
        let ratios = self.items(type_).filter_map(|i| nonzero(&i.max_limit_request_ratio, name));
        ratios.min().map(|ratio| ratio.milli().into())
    }

    /// True if a `Pod` LimitRange would reject the pod for its ratio. That can happen when the
    /// containers have different ratios, and their shares change.
    fn exceeds_pod_ratio(&self, applied: &[Applied], name: &str) -> bool {
        let Some(ratio) = self.max_ratio("Pod", name) else { return false };
        let mut pod = self.pod.clone();
        applied.iter().for_each(|one| pod.containers[one.index].resources = one.resources.clone());
        let [requests, limits] = [peak(&pod, |r| &r.requests), peak(&pod, |r| &r.limits)]
            .map(|amounts| amounts.get(name).map_or(0, |amount| units(name, amount)));
        limits * 1000 > requests * ratio
    }

    /// The limit that goes with a new request. `None` if the limit does not change.
    fn limit(&self, container: &Container, name: &str, new: &Quantity) -> Option<Quantity> {
        let (limit, request) = self.ratio(container, name)?;
        Some(scaled(name, new, limit, request, false))
    }

    /// The limit and the request whose ratio is kept. A missing request equals the limit.
    fn ratio(&self, container: &Container, name: &str) -> Option<(i128, i128)> {
        let default = || self.items("Container").find_map(|item| nonzero(&item.default, name));
        let limit = nonzero(&container.resources.limits, name).or_else(default)?;
        let request = nonzero(&container.resources.requests, name).unwrap_or(limit);
        (!self.keeps_limits(container)).then(|| (units(name, limit), units(name, request)))
    }

    fn keeps_limits(&self, container: &Container) -> bool {
        let policy = policy(self.autoscaler, &container.name);
        policy.is_some_and(|policy| policy.controlled_values == "RequestsOnly")
    }

    /// The highest minimum and the lowest maximum of the LimitRanges.
    fn range(&self, type_: &'static str, name: &str) -> (Option<&Quantity>, Option<&Quantity>) {
        let min = self.items(type_).filter_map(|item| nonzero(&item.min, name)).max();
        (min, self.items(type_).filter_map(|item| nonzero(&item.max, name)).min())
    }

    fn items(&self, type_: &'static str) -> impl Iterator<Item = &LimitRangeItem> {
        let items = self.ranges.iter().flat_map(|range| &range.spec.limits);
        items.filter(move |item| item.type_ == type_)
    }
}

fn nonzero<'a>(amounts: &'a Amounts, name: &str) -> Option<&'a Quantity> {
    amounts.get(name).filter(|amount| !amount.is_zero())
}

fn clamp(amount: &Quantity, min: Option<&Quantity>, max: Option<&Quantity>) -> Quantity {
    let raised = min.filter(|min| *min > amount).unwrap_or(amount);
    max.filter(|max| *max < raised).unwrap_or(raised).clone()
}

/// Millicores or bytes.
fn units(name: &str, amount: &Quantity) -> i128 {
    i128::from(if name == "cpu" { amount.milli() } else { amount.value() })
}

/// `amount * to / from`, in whole millicores or bytes.
fn scaled(name: &str, amount: &Quantity, to: i128, from: i128, round_up: bool) -> Quantity {
    if to == from || from <= 0 {
        return amount.clone();
    }
    let product = units(name, amount).saturating_mul(to);
    let result = product / from + i128::from(round_up && product % from != 0);
    // This is the API's canonical form, which admission must write itself.
    let nanos = if name == "cpu" { 1_000_000 } else { 1_000_000_000 };
    Quantity::from_nanos(result.saturating_mul(nanos))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// Returns the resources of the containers that have a recommendation. `app` and `helper` are
    /// both recommended 200m and 300M.
    fn applied(policy: &Value, limits: &Value, pod: &Value) -> Value {
        let target = json!({"cpu": "200m", "memory": "300M"});
        let all = ["app", "helper"].map(|name| json!({"containerName": name, "target": target}));
        let autoscaler = json!({"spec": {"resourcePolicy": {"containerPolicies": [policy]}},
            "status": {"recommendation": {"containerRecommendations": all}}});
        let autoscaler = from_value(autoscaler).expect("an autoscaler");
        let range = from_value(json!({"spec": {"limits": limits}})).expect("a LimitRange");
        let applied = apply(&autoscaler, &from_value(pod.clone()).expect("a pod"), &[range]);
        applied.iter().map(|one| json!(one.resources)).collect()
    }

    fn app(resources: &Value) -> Value {
        json!({"containers": [{"name": "app", "resources": resources}]})
    }

    fn cpu(request: &str, limit: &str) -> Value {
        json!({"requests": {"cpu": request}, "limits": {"cpu": limit}})
    }

    fn cpu_only() -> Value {
        json!({"containerName": "*", "controlledResources": ["cpu"]})
    }

    #[test]
    fn requests_are_the_target_and_limits_keep_their_ratio() {
        let check = |resources: Value, expected: Value| {
            assert_eq!(applied(&json!({}), &json!([]), &app(&resources)), json!([expected]));
        };
        let target = json!({"cpu": "200m", "memory": "300M"});
        check(json!({}), json!({"requests": target}));
        check(
            json!({"requests": {"cpu": "100m", "memory": "100M"}, "limits": {"cpu": "1", "memory": "100M"}}),
            json!({"requests": target, "limits": {"cpu": "2", "memory": "300M"}}),
        );
    }

    #[test]
    fn a_policy_bounds_or_excludes_resources() {
        let check = |policy: Value, resources: Value, expected: Value| {
            assert_eq!(applied(&policy, &json!([]), &app(&resources)), expected);
        };
        check(
            json!({"containerName": "app", "minAllowed": {"cpu": "500m"}, "maxAllowed": {"memory": "64M"}}),
            json!({}),
            json!([{"requests": {"cpu": "500m", "memory": "64M"}}]),
        );
        check(json!({"containerName": "app", "mode": "Off"}), json!({}), json!([]));
        check(json!({"containerName": "app", "controlledResources": []}), json!({}), json!([]));
        let mut requests_only = cpu_only();
        requests_only["controlledValues"] = "RequestsOnly".into();
        check(requests_only, cpu("50m", "100m"), json!([cpu("100m", "100m")]));
    }

    #[test]
    fn a_container_stays_within_the_limit_ranges_unless_the_policy_conflicts() {
        let check = |policy: &Value, limits: Value, resources: Value, expected: Value| {
            assert_eq!(applied(policy, &limits, &app(&resources)), json!([expected]));
        };
        let item = |key: &str, cpu: &str| json!({"type": "Container", key: {"cpu": cpu}});
        let (max, start) =
            (|| json!([item("max", "2"), item("max", "450m")]), || cpu("50m", "150m"));
        check(&cpu_only(), max(), start(), cpu("150m", "450m"));
        check(&cpu_only(), json!([item("min", "300m")]), start(), cpu("300m", "900m"));
        let no_limit = json!({"requests": {"cpu": "100m"}});
        check(&cpu_only(), json!([item("default", "400m")]), no_limit, cpu("200m", "800m"));
        let mut policy = cpu_only();
        policy["minAllowed"] = json!({"cpu": "180m"});
        check(&policy, max(), start(), cpu("180m", "540m"));
    }

    #[test]
    fn containers_share_what_the_limit_range_leaves_to_the_pod() {
        let container = |name: &str| json!({"name": name, "resources": cpu("50m", "100m")});
        let mut sidecar = container("sidecar");
        sidecar["restartPolicy"] = "Always".into();
        let containers = ["app", "helper", "other"].map(container);
        let pod = json!({"containers": containers, "initContainers": [sidecar]});
        let check = |key: &str, amount: &str, each: Value| {
            let limits = json!([{"type": "Pod", key: {"cpu": amount}}]);
            assert_eq!(applied(&cpu_only(), &limits, &pod), json!([each, each]));
        };
        check("max", "1", cpu("200m", "400m"));
        check("max", "700m", cpu("125m", "250m"));
        check("min", "701m", cpu("301m", "602m"));
    }

    #[test]
    fn no_pod_exceeds_the_ratio_of_a_limit_range() {
        let ratio = |of: &str| json!([{"type": of, "maxLimitRequestRatio": {"cpu": "3"}}]);
        let mut requests_only = cpu_only();
        requests_only["controlledValues"] = "RequestsOnly".into();
        for of in ["Container", "Pod"] {
            let found = applied(&requests_only, &ratio(of), &app(&cpu("500m", "1")));
            assert_eq!(found, json!([cpu("334m", "1")]));
        }
        let pod = |limit: &str| {
            json!({"containers": [{"name": "app", "resources": cpu("10m", limit)},
                {"name": "other", "resources": cpu("100m", "100m")}]})
        };
        assert_eq!(applied(&cpu_only(), &ratio("Pod"), &pod("40m")), json!([cpu("200m", "800m")]));
        assert_eq!(applied(&cpu_only(), &ratio("Pod"), &pod("50m")), json!([]));
    }

    #[test]
    fn the_oldest_autoscaler_that_may_update_a_pod_controls_it() {
        let autoscaler = |name: &str, day: u8, api_version: &str, change: &str, value: Value| {
            let mut autoscaler = json!({
                "metadata": {"name": name, "creationTimestamp": format!("2024-05-0{day}T12:00:00Z")},
                "spec": {"targetRef": {"apiVersion": api_version, "kind": "Deployment", "name": "web"},
                    "updatePolicy": {}, "recommenders": []},
                "status": {}});
            *autoscaler.pointer_mut(change).expect("a field") = value;
            from_value::<VerticalPodAutoscaler>(autoscaler).expect("an autoscaler")
        };
        let unsupported = json!({"conditions": [{"type": "ConfigUnsupported", "status": "True"}]});
        let all = [
            autoscaler("newer", 6, "apps/v1", "/status", json!({})),
            autoscaler("other-recommender", 5, "", "/spec/recommenders", json!([{"name": "x"}])),
            autoscaler("other-group", 4, "example.com/v1", "/status", json!({})),
            autoscaler("other-name", 3, "apps/v1", "/spec/targetRef/name", json!("db")),
            autoscaler("unsupported", 2, "apps/v1", "/status", unsupported),
            autoscaler("off", 1, "apps/v1", "/spec/updatePolicy", json!({"updateMode": "Off"})),
        ];
        let owner =
            json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": "u"});
        let found = controlling(all.iter(), &[from_value(owner).expect("a reference")]);
        assert_eq!(found.map(|one| one.metadata.name.as_str()), Some("other-recommender"));
    }
}
