//! Requests and limits as the kernel knows them: CPU shares and quota, memory limit, QoS
//! class and OOM score. Pure.

use std::collections::{BTreeMap, HashMap};

use skiff_proto::Quantity;
use skiff_proto::model::{Container, PodSpec, ResourceRequirements};
use skiff_proto::quota::peak;

use crate::ports::Resources;

/// The kernel refuses fewer.
pub const MIN_SHARES: u64 = 2;
const MAX_SHARES: u64 = 262_144;
const SHARES_PER_CPU: i64 = 1024;
/// Period of the CPU bandwidth controller.
pub const PERIOD_MICROS: i64 = 100_000;
const MIN_QUOTA_MICROS: i64 = 1000;
const GUARANTEED_OOM_SCORE: i32 = -997;

/// How a pod is ranked when the node runs short.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Qos {
    Guaranteed,
    Burstable,
    BestEffort,
}

impl Qos {
    /// As `status.qosClass` writes it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Guaranteed => "Guaranteed",
            Self::Burstable => "Burstable",
            Self::BestEffort => "BestEffort",
        }
    }

    fn folder(self) -> &'static str {
        match self {
            Self::Guaranteed => "guaranteed",
            Self::Burstable => "burstable",
            Self::BestEffort => "besteffort",
        }
    }
}

fn all_containers(spec: &PodSpec) -> impl Iterator<Item = &Container> {
    spec.init_containers.iter().chain(&spec.containers)
}

/// `spec.resources`, unless it is empty.
fn pod_level(spec: &PodSpec) -> Option<&ResourceRequirements> {
    spec.resources.as_ref().filter(|pod| !pod.requests.is_empty() || !pod.limits.is_empty())
}

/// The container's own limit, or else the pod's. Zero means that there is none.
pub fn limit<'a>(spec: &'a PodSpec, container: &'a Container, name: &str) -> Option<&'a Quantity> {
    let mut levels = std::iter::once(&container.resources).chain(&spec.resources);
    levels.find_map(|resources| resources.limits.get(name).filter(|limit| !limit.is_zero()))
}

/// Guaranteed: every container limits CPU and memory and requests as much. BestEffort: nobody
/// asks for either. Everything else is Burstable. If the pod has pod-level resources, only they count.
pub fn qos(spec: &PodSpec) -> Qos {
    let counts = |resources: &BTreeMap<String, Quantity>, name: &str| {
        resources.get(name).filter(|q| !q.is_zero()).cloned()
    };
    let mut any = false;
    let mut guaranteed = true;
    let whole = pod_level(spec);
    let containers = all_containers(spec).filter(|_| whole.is_none()).map(|c| &c.resources);
    for resources in whole.into_iter().chain(containers) {
        for name in ["cpu", "memory"] {
            let limit = counts(&resources.limits, name);
            let request = counts(&resources.requests, name);
            any |= limit.is_some() || request.is_some();
            // An absent request is defaulted to the limit.
            guaranteed &= limit.is_some() && (request.is_none() || request == limit);
        }
    }
    match (any, guaranteed) {
        (false, _) => Qos::BestEffort,
        (true, true) => Qos::Guaranteed,
        (true, false) => Qos::Burstable,
    }
}

pub fn shares(milli_cpu: i64) -> u64 {
    if milli_cpu <= 0 {
        return MIN_SHARES;
    }
    ((milli_cpu.saturating_mul(SHARES_PER_CPU) / 1000) as u64).clamp(MIN_SHARES, MAX_SHARES)
}

/// `None`: no limit.
pub fn quota_micros(milli_cpu: i64) -> Option<i64> {
    (milli_cpu > 0).then(|| (milli_cpu.saturating_mul(PERIOD_MICROS) / 1000).max(MIN_QUOTA_MICROS))
}

/// Who dies first when memory is short: between 2 and 999 by the share of memory requested,
/// -997 for Guaranteed and node-critical pods, 1000 for BestEffort.
pub fn oom_score_adj(spec: &PodSpec, container: &Container, node_memory_bytes: i64) -> i32 {
    if spec.priority_class_name == "system-node-critical" {
        return GUARANTEED_OOM_SCORE;
    }
    match qos(spec) {
        Qos::Guaranteed => GUARANTEED_OOM_SCORE,
        Qos::BestEffort => 1000,
        Qos::Burstable => {
            let memory = |c: &Container| request_of(c, "memory").map_or(0, Quantity::value);
            let mut request = memory(container);
            // A sidecar is not killed before the containers that depend on it.
            let is_init = spec.init_containers.iter().any(|init| init.name == container.name);
            if is_init && container.restart_policy == "Always" {
                request = request.max(spec.containers.iter().map(memory).min().unwrap_or(0));
            }
            let request = i128::from(request) + i128::from(spare_memory_per_container(spec));
            let score = 1000 - 1000 * request / i128::from(node_memory_bytes.max(1));
            // Guaranteed pods keep what lies below.
            score.clamp(i128::from(1000 + GUARANTEED_OOM_SCORE), 999) as i32
        }
    }
}

/// The part of the pod-level memory request that no container requests, divided evenly.
fn spare_memory_per_container(spec: &PodSpec) -> i64 {
    let Some(whole) = pod_level(spec).and_then(|pod| pod.requests.get("memory")) else { return 0 };
    let containers = PodSpec {
        containers: spec.containers.clone(),
        init_containers: spec.init_containers.clone(),
        ..PodSpec::default()
    };
    let spare = whole.value().saturating_sub(request(&containers, "memory", Quantity::value));
    spare.max(0) / all_containers(spec).count().max(1) as i64
}

/// A request, which defaults to the limit.
fn request_of<'a>(container: &'a Container, name: &str) -> Option<&'a Quantity> {
    container.resources.requests.get(name).or_else(|| container.resources.limits.get(name))
}

pub fn container(spec: &PodSpec, container: &Container, node_memory_bytes: i64) -> Resources {
    let limit = |name: &str| limit(spec, container, name);
    let cpu_request = container.resources.requests.get("cpu").or_else(|| limit("cpu"));
    let quota = limit("cpu").and_then(|q| quota_micros(q.milli()));
    Resources {
        cpu_shares: Some(shares(cpu_request.map_or(0, |q| q.milli()))),
        cpu_quota_micros: quota,
        cpu_period_micros: quota.map(|_| PERIOD_MICROS as u64),
        memory_limit_bytes: limit("memory").map(|q| q.value()),
        pids_limit: None,
        oom_score_adj: oom_score_adj(spec, container, node_memory_bytes),
    }
}

/// Users may ask for more than can be counted.
pub fn total(amounts: impl Iterator<Item = i64>) -> i64 {
    amounts.fold(0, i64::saturating_add)
}

/// What the pod's own cgroup gets: its pod-level resources, or else the peak of its containers.
/// It has a limit only if every container has one.
pub fn pod(spec: &PodSpec) -> Resources {
    let limits = peak(spec, |resources| &resources.limits);
    let pod_limit = |name: &str, read: fn(&Quantity) -> i64| {
        let complete = all_containers(spec).all(|c| limit(spec, c, name).is_some());
        let amount = limits.get(name).filter(|amount| complete && !amount.is_zero())?;
        Some(read(amount).saturating_add(spec.overhead.get(name).map_or(0, read)))
    };
    let requested = request(spec, "cpu", Quantity::milli);
    let quota = pod_limit("cpu", Quantity::milli).and_then(quota_micros);
    Resources {
        cpu_shares: Some(if qos(spec) == Qos::BestEffort { MIN_SHARES } else { shares(requested) }),
        cpu_quota_micros: quota,
        cpu_period_micros: quota.map(|_| PERIOD_MICROS as u64),
        memory_limit_bytes: pod_limit("memory", Quantity::value),
        pids_limit: None,
        oom_score_adj: 0,
    }
}

/// The CPU shares of each QoS class that has pods: the sum of their requests.
pub fn qos_shares<'a>(pods: impl Iterator<Item = &'a PodSpec>) -> HashMap<Qos, u64> {
    let mut requests: HashMap<Qos, i64> = HashMap::new();
    for spec in pods {
        let class = qos(spec);
        let sum = requests.entry(class).or_default();
        if class != Qos::BestEffort {
            *sum = sum.saturating_add(request(spec, "cpu", Quantity::milli));
        }
    }
    requests.into_iter().map(|(class, milli_cpu)| (class, shares(milli_cpu))).collect()
}

/// `/kubepods/burstable`
pub fn qos_cgroup(config: &crate::config::Config, qos: Qos) -> String {
    config.cgroup_layout.parent(&config.cgroup_root, qos.folder())
}

/// What the pod may need at one time: its containers and sidecars together, or its largest init container.
/// A pod-level request replaces that amount.
pub(crate) fn request(spec: &PodSpec, name: &str, read: fn(&Quantity) -> i64) -> i64 {
    let of = |c: &Container| {
        let found = c.resources.requests.get(name).or_else(|| c.resources.limits.get(name));
        found.map_or(0, read)
    };
    let (mut beside, mut init) = (0, 0);
    for container in &spec.init_containers {
        if container.restart_policy == "Always" {
            beside = total([beside, of(container)].into_iter());
            init = init.max(beside);
        } else {
            init = init.max(total([beside, of(container)].into_iter()));
        }
    }
    let main = total(spec.containers.iter().map(of));
    let at_once = total([main, beside].into_iter()).max(init);
    let pod_level = spec.resources.as_ref().and_then(|pod| pod.requests.get(name));
    let at_once = pod_level.map_or(at_once, read);
    total([at_once, spec.overhead.get(name).map_or(0, read)].into_iter())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(json: serde_json::Value) -> PodSpec {
        serde_json::from_value(serde_json::json!({ "containers": json })).expect("a pod spec")
    }

    #[test]
    fn classes() {
        let case = |json, expected| assert_eq!(qos(&spec(json)), expected);
        case(serde_json::json!([{}]), Qos::BestEffort);
        case(serde_json::json!([{"resources": {"requests": {"cpu": "0"}}}]), Qos::BestEffort);
        case(serde_json::json!([{"resources": {"requests": {"cpu": "1"}}}]), Qos::Burstable);
        let both = serde_json::json!({"limits": {"cpu": "1", "memory": "1Gi"}});
        case(serde_json::json!([{ "resources": both }]), Qos::Guaranteed);
        case(serde_json::json!([{ "resources": both }, {}]), Qos::Burstable);
        let less = serde_json::json!({"limits": {"cpu": "1", "memory": "1Gi"}, "requests": {"cpu": "500m", "memory": "1Gi"}});
        case(serde_json::json!([{ "resources": less }]), Qos::Burstable);
    }

    fn whole(json: serde_json::Value) -> PodSpec {
        serde_json::from_value(json).expect("a pod spec")
    }

    #[test]
    fn pod_level_resources_limit_the_pod_and_its_containers() {
        let spec = whole(serde_json::json!({
            "resources": {"requests": {"cpu": "500m", "memory": "600"}, "limits": {"cpu": "1", "memory": "800"}},
            "containers": [{"name": "a"}, {"name": "b", "resources": {"limits": {"memory": "200"}}}]}));
        let numbers = |r: Resources| {
            (r.cpu_shares, r.cpu_quota_micros, r.memory_limit_bytes, r.oom_score_adj)
        };
        let of = |index: usize| numbers(container(&spec, &spec.containers[index], 1000));
        assert_eq!(qos(&spec), Qos::Burstable);
        assert_eq!(numbers(pod(&spec)), (Some(512), Some(100_000), Some(800), 0));
        assert_eq!(of(0), (Some(1024), Some(100_000), Some(800), 800));
        assert_eq!(of(1), (Some(1024), Some(100_000), Some(200), 600));
        let limits = serde_json::json!({"limits": {"cpu": "1", "memory": "1Gi"}});
        let guaranteed = whole(serde_json::json!({"resources": limits, "containers": [{}]}));
        assert_eq!(qos(&guaranteed), Qos::Guaranteed);
    }

    #[test]
    fn sidecars_and_node_critical_pods_are_killed_late() {
        let mut spec = whole(serde_json::json!({
            "initContainers": [{"name": "s", "restartPolicy": "Always"}],
            "containers": [{"name": "a", "resources": {"requests": {"memory": "300"}}}]}));
        assert_eq!(oom_score_adj(&spec, &spec.init_containers[0], 1000), 700);
        spec.priority_class_name = "system-node-critical".into();
        assert_eq!(oom_score_adj(&spec, &spec.containers[0], 1000), -997);
    }

    #[test]
    fn a_qos_class_weighs_as_much_as_its_pods_request() {
        let burstable = spec(serde_json::json!([{"resources": {"requests": {"cpu": "250m"}}}]));
        let pods = [burstable.clone(), burstable, spec(serde_json::json!([{}]))];
        let expected = HashMap::from([(Qos::Burstable, 512), (Qos::BestEffort, 2)]);
        assert_eq!(qos_shares(pods.iter()), expected);
    }

    #[test]
    fn kernel_numbers() {
        let spec = spec(
            serde_json::json!([{"resources": {"limits": {"cpu": "500m", "memory": "64Mi"}, "requests": {"cpu": "250m", "memory": "32Mi"}}}]),
        );
        let node = 1 << 30;
        assert_eq!(
            container(&spec, &spec.containers[0], node),
            Resources {
                cpu_shares: Some(256),
                cpu_quota_micros: Some(50_000),
                cpu_period_micros: Some(100_000),
                memory_limit_bytes: Some(64 << 20),
                pids_limit: None,
                oom_score_adj: 1000 - 31,
            }
        );
        assert_eq!(shares(0), 2);
        assert_eq!(shares(1), 2);
        assert_eq!(quota_micros(1), Some(1000));
        assert_eq!(quota_micros(0), None);
    }

    #[test]
    fn scores_by_upstream_bounds() {
        let one = |json| {
            let spec = spec(json);
            oom_score_adj(&spec, &spec.containers[0], 1000)
        };
        assert_eq!(one(serde_json::json!([{}])), 1000);
        assert_eq!(one(serde_json::json!([{"resources": {"requests": {"cpu": "1"}}}])), 999);
        assert_eq!(one(serde_json::json!([{"resources": {"requests": {"memory": "1000"}}}])), 3);
        assert_eq!(
            one(serde_json::json!([{"resources": {"limits": {"cpu": "1", "memory": "9"}}}])),
            -997
        );
    }

    #[test]
    fn a_pod_is_limited_only_when_all_its_containers_are() {
        let limited = serde_json::json!({"limits": {"cpu": "500m", "memory": "64Mi"}});
        let both =
            pod(&spec(serde_json::json!([{ "resources": limited }, { "resources": limited }])));
        assert_eq!(both.memory_limit_bytes, Some(128 << 20));
        assert_eq!(both.cpu_quota_micros, Some(100_000));
        assert_eq!(both.cpu_shares, Some(1024));
        let one = pod(&spec(serde_json::json!([{ "resources": limited }, {}])));
        assert_eq!((one.memory_limit_bytes, one.cpu_quota_micros), (None, None));
        assert_eq!(one.cpu_shares, Some(512));
    }
}
