//! What an object uses up of its namespace's quotas, and which quotas it falls under: what admission
//! and the controller that counts again have to agree on. Names, rules and words are upstream's.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use serde::Deserialize;
use serde_json::Value;

use crate::allocation::held_spec;
use crate::device_claims::{CLASS_RESOURCE_PREFIX, extended_claim_name, is_extended_resource};
use crate::model::device::DeviceClass;
use crate::model::{
    Pod, PodAffinityTerm, PodSpec, ResourceQuotaSpec, ResourceRequirements, ScopeRequirement,
};
use crate::quantity::Quantity;
use crate::resource::{PERSISTENT_VOLUME_CLAIMS, PODS, Resource, SERVICES};
use crate::selector::{LabelSelector, LabelSelectorRequirement, Labels};
use crate::timestamp::Timestamp;

/// Amounts by the names that quotas have for them: `requests.cpu`, `count/deployments.apps`.
pub type Amounts = BTreeMap<String, Quantity>;

/// What quotas say of the claims of one class: `gold.storageclass.storage.k8s.io/requests.storage`.
const OF_CLASS: &str = ".storageclass.storage.k8s.io/";
/// The end of the quota name for the devices of one class, such as `gpu.example.com`.
const DEVICES_OF_CLASS: &str = ".deviceclass.resource.k8s.io/devices";
const RESOURCE_CLAIMS: &str = "resourceclaims.resource.k8s.io";
/// A request for all matching devices is charged the most that a claim can be allocated.
const MAX_ALLOCATED_DEVICES: i64 = 32;
/// A quota on one of these wants every container to say how much of it it takes.
const ASKED_OF_CONTAINERS: [&str; 6] =
    ["cpu", "memory", "requests.cpu", "requests.memory", "limits.cpu", "limits.memory"];
/// Resources that are counted under their own name, too.
const PLAIN_COUNTS: [&str; 4] =
    ["configmaps", "replicationcontrollers", "resourcequotas", "secrets"];

/// One object as quotas see it.
#[derive(Debug, Default)]
pub struct Charge {
    pub amounts: Amounts,
    /// When it is charged less without being changed: a pod that should have ended by then.
    pub until: Option<SystemTime>,
    /// Only pods and claims fall under quotas with scopes.
    scoped: Option<Scoped>,
}

#[derive(Debug)]
enum Scoped {
    Pod(Box<PodSpec>),
    Claim { attributes_classes: Vec<String> },
}

/// The resource whose objects are counted under a quota's name: `pods`, `deployments.apps`.
pub fn counted(name: &str) -> &str {
    if let Some(resource) = name.strip_prefix("count/") {
        return resource;
    }
    match name {
        "services" | "services.loadbalancers" | "services.nodeports" => "services",
        "persistentvolumeclaims" | "requests.storage" => "persistentvolumeclaims",
        name if name.contains(OF_CLASS) => "persistentvolumeclaims",
        name if name.ends_with(DEVICES_OF_CLASS) => RESOURCE_CLAIMS,
        name if PLAIN_COUNTS.contains(&name) => name,
        _ => "pods",
    }
}

/// Like [`counted`], with resource claims for an extended resource that a DeviceClass may provide.
pub fn all_counted(name: &str) -> impl Iterator<Item = &str> {
    let is_extended = name.strip_prefix("requests.").is_some_and(is_extended_resource);
    std::iter::once(counted(name)).chain(is_extended.then_some(RESOURCE_CLAIMS))
}

impl Charge {
    /// Also charges a claim's devices as the extended resources of their classes. If the scheduler
    /// created the claim for `owner`, what that pod is charged already does not count again.
    pub fn add_extended_resources(
        &mut self,
        claim: &Value,
        classes: &[DeviceClass],
        owner: Option<&Pod>,
    ) {
        let is_for_owner = |pod: &&Pod| {
            claim["metadata"]["name"] == extended_claim_name(&pod.metadata.name, &pod.metadata.uid)
                && !pod.status.has_ended()
        };
        let paid = owner.filter(is_for_owner).map(|pod| pod_amounts(&pod.spec)).unwrap_or_default();
        let mut extended = Amounts::new();
        for (name, count) in &self.amounts {
            let Some(class) = name.strip_suffix(DEVICES_OF_CLASS) else { continue };
            let named = classes.iter().find(|known| known.metadata.name == class);
            let named = named
                .map(|class| class.spec.extended_resource_name.clone())
                .filter(|name| !name.is_empty());
            for resource in named.into_iter().chain([format!("{CLASS_RESOURCE_PREFIX}{class}")]) {
                add(&mut extended, &[(format!("requests.{resource}"), count.clone())].into());
            }
        }
        for (name, count) in extended {
            let unpaid = paid.get(&name).map_or_else(|| count.clone(), |paid| count.minus(paid));
            self.amounts.insert(name, unpaid);
        }
    }

    pub fn of(resource: &Resource, object: &Value, now: SystemTime) -> Self {
        let one = || Quantity::from_value(1);
        let name = resource.group_resource();
        let mut charge = Self::default();
        if PLAIN_COUNTS.contains(&name.as_str()) {
            charge.amounts.insert(name.clone(), one());
        }
        charge.amounts.insert(format!("count/{name}"), one());
        if *resource == PODS {
            // What a broken field hides is not counted; the pod itself is.
            charge.pod(Pod::deserialize(object).unwrap_or_default(), now);
        } else if *resource == SERVICES {
            charge.service(&object["spec"]);
        } else if *resource == PERSISTENT_VOLUME_CLAIMS {
            charge.claim(object);
        } else if name == RESOURCE_CLAIMS {
            charge.devices(object);
        }
        charge
    }

    fn pod(&mut self, pod: Pod, now: SystemTime) {
        let over = pod.status.has_ended();
        let end = pod.metadata.deletion_timestamp.map(|at: Timestamp| {
            let grace = pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
            at.system_time() + Duration::from_secs(u64::try_from(grace).unwrap_or(0).min(1 << 31))
        });
        // One that does not come to its end, since its node is lost, must not keep others away.
        if !over && end.is_none_or(|end| now <= end) {
            self.until = end;
            self.amounts.extend(pod_amounts(&held_spec(&pod)));
        }
        self.scoped = Some(Scoped::Pod(Box::new(pod.spec)));
    }

    fn service(&mut self, spec: &Value) {
        let ports = spec["ports"].as_array().map_or(&[][..], Vec::as_slice);
        let kind = spec["type"].as_str().unwrap_or("");
        let balanced = kind == "LoadBalancer";
        let given = ports.iter().filter(|port| port["nodePort"].as_i64().unwrap_or(0) != 0);
        let node_ports = match kind {
            "LoadBalancer" if spec["allocateLoadBalancerNodePorts"] == false => given.count(),
            "LoadBalancer" | "NodePort" => ports.len(),
            _ => 0,
        };
        let mut put = |name: &str, count: usize| {
            let count = Quantity::from_value(i64::try_from(count).unwrap_or(i64::MAX));
            self.amounts.insert(name.to_owned(), count);
        };
        put("services", 1);
        put("services.loadbalancers", usize::from(balanced));
        put("services.nodeports", node_ports);
    }

    fn claim(&mut self, claim: &Value) {
        let size = |at: &str| claim.pointer(at)?.as_str().and_then(Quantity::parse);
        let asked = size("/spec/resources/requests/storage");
        // While a volume grows, the larger of both is what it takes.
        let size = asked.max(size("/status/allocatedResources/storage"));
        let class = claim["spec"]["storageClassName"].as_str().unwrap_or("");
        let mut put = |name: &str, amount: Quantity| {
            if !class.is_empty() {
                self.amounts.insert(format!("{class}{OF_CLASS}{name}"), amount.clone());
            }
            self.amounts.insert(name.to_owned(), amount);
        };
        put("persistentvolumeclaims", Quantity::from_value(1));
        if let Some(size) = size {
            put("requests.storage", size);
        }
        // While a volume moves between classes, it counts against each of them.
        let classes = [
            &claim["spec"]["volumeAttributesClassName"],
            &claim["status"]["currentVolumeAttributesClassName"],
            &claim["status"]["modifyVolumeStatus"]["targetVolumeAttributesClassName"],
        ];
        let classes = classes.into_iter().filter_map(Value::as_str).filter(|name| !name.is_empty());
        self.scoped = Some(Scoped::Claim { attributes_classes: classes.map(Into::into).collect() });
    }

    /// Only one alternative of a request is allocated, so each class is charged its largest.
    fn devices(&mut self, claim: &Value) {
        for request in claim["spec"]["devices"]["requests"].as_array().into_iter().flatten() {
            let alternatives = request["firstAvailable"].as_array().into_iter().flatten();
            let mut largest = Amounts::new();
            for alternative in alternatives.chain(request.get("exactly")) {
                let class = alternative["deviceClassName"].as_str().unwrap_or("");
                let count = alternative["count"].as_i64().unwrap_or(MAX_ALLOCATED_DEVICES);
                let name = format!("{class}{DEVICES_OF_CLASS}");
                raise(&mut largest, [(name, Quantity::from_value(count))].into());
            }
            add(&mut self.amounts, &largest);
        }
    }

    /// Whether all scopes of a quota hold for it. A quota without any is for everything.
    pub fn in_scope(&self, quota: &ResourceQuotaSpec) -> bool {
        let selector = quota.scope_selector.iter();
        let mut expressions = selector.flat_map(|selector| &selector.match_expressions);
        quota.scopes.iter().all(|scope| self.is(scope, None))
            && expressions.all(|wanted| self.is(&wanted.scope_name, Some(wanted)))
    }

    fn is(&self, scope: &str, wanted: Option<&ScopeRequirement>) -> bool {
        match (&self.scoped, scope) {
            (Some(Scoped::Pod(pod)), "Terminating") => pod.active_deadline_seconds >= Some(0),
            (Some(Scoped::Pod(pod)), "NotTerminating") => pod.active_deadline_seconds < Some(0),
            (Some(Scoped::Pod(pod)), "BestEffort") => is_best_effort(pod),
            (Some(Scoped::Pod(pod)), "NotBestEffort") => !is_best_effort(pod),
            (Some(Scoped::Pod(pod)), "PriorityClass") => {
                selects(scope, &pod.priority_class_name, wanted)
            }
            (Some(Scoped::Pod(pod)), "CrossNamespacePodAffinity") => looks_abroad(pod),
            (Some(Scoped::Claim { attributes_classes }), "VolumeAttributesClass") => {
                attributes_classes.iter().any(|class| selects(scope, class, wanted))
                    || attributes_classes.is_empty() && selects(scope, "", wanted)
            }
            _ => false,
        }
    }

    /// What of a pod's containers a quota needs to know and they do not say, as
    /// `requests.cpu for: a,b; limits.cpu for: b`.
    pub fn unsaid(&self, names: &BTreeSet<&str>) -> Option<String> {
        let Some(Scoped::Pod(pod)) = &self.scoped else { return None };
        // What is said for the pod as a whole is enough.
        let is_said =
            |own: &ResourceRequirements| !own.requests.is_empty() || !own.limits.is_empty();
        if pod.resources.as_ref().is_some_and(is_said) {
            return None;
        }
        let mut missing: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
        for container in pod.containers.iter().chain(&pod.init_containers) {
            let said = named_amounts(&container.resources.requests, &container.resources.limits);
            for name in ASKED_OF_CONTAINERS.into_iter().filter(|name| names.contains(name)) {
                if !said.contains_key(name) {
                    missing.entry(name).or_default().insert(&container.name);
                }
            }
        }
        let one = |(name, containers): (&&str, &BTreeSet<&str>)| {
            let containers: Vec<&str> = containers.iter().copied().collect();
            format!("{name} for: {}", containers.join(","))
        };
        (!missing.is_empty()).then(|| missing.iter().map(one).collect::<Vec<_>>().join("; "))
    }
}

/// Of a name, such as that of a priority class; empty: it has none.
fn selects(scope: &str, name: &str, wanted: Option<&ScopeRequirement>) -> bool {
    let Some(wanted) = wanted else { return !name.is_empty() };
    let requirement = LabelSelectorRequirement {
        key: scope.to_owned(),
        operator: wanted.operator.clone(),
        values: wanted.values.clone(),
    };
    let selector =
        LabelSelector { match_expressions: vec![requirement], ..LabelSelector::default() };
    let named = (!name.is_empty()).then(|| (scope.to_owned(), name.to_owned()));
    let labels: Labels = named.into_iter().collect();
    selector.compile().is_ok_and(|selector| selector.matches(&labels))
}

fn is_best_effort(pod: &PodSpec) -> bool {
    let asks = |list: &Amounts| {
        ["cpu", "memory"].iter().any(|name| list.get(*name).is_some_and(|q| !q.is_zero()))
    };
    let own = pod.resources.iter();
    let containers = pod.containers.iter().chain(&pod.init_containers).map(|c| &c.resources);
    !own.chain(containers).any(|resources| asks(&resources.requests) || asks(&resources.limits))
}

/// Whether its place depends on pods of other namespaces.
fn looks_abroad(pod: &PodSpec) -> bool {
    let abroad =
        |term: &PodAffinityTerm| !term.namespaces.is_empty() || term.namespace_selector.is_some();
    let affinity = pod.affinity.iter();
    let mut sides = affinity.flat_map(|a| a.pod_affinity.iter().chain(&a.pod_anti_affinity));
    sides.any(|side| {
        side.required_during_scheduling_ignored_during_execution.iter().any(abroad)
            || side
                .preferred_during_scheduling_ignored_during_execution
                .iter()
                .any(|weighted| abroad(&weighted.pod_affinity_term))
    })
}

/// The pod itself and what it needs at its peak.
fn pod_amounts(spec: &PodSpec) -> Amounts {
    let mut requests = peak(spec, |resources| &resources.requests);
    let mut limits = peak(spec, |resources| &resources.limits);
    add(&mut requests, &spec.overhead);
    for (name, amount) in &spec.overhead {
        if let Some(limit) = limits.get_mut(name) {
            *limit = limit.plus(amount);
        }
    }
    let mut amounts = named_amounts(&requests, &limits);
    amounts.insert("pods".to_owned(), Quantity::from_value(1));
    amounts
}

/// What a pod needs at its peak, without its overhead. Init containers run one after another before
/// the containers; sidecars run beside all that follows them. What is said for the pod as a whole
/// counts instead.
pub fn peak(spec: &PodSpec, of: impl Fn(&ResourceRequirements) -> &Amounts) -> Amounts {
    let mut running = Amounts::new();
    spec.containers.iter().for_each(|container| add(&mut running, of(&container.resources)));
    let (mut sidecars, mut starting) = (Amounts::new(), Amounts::new());
    for container in &spec.init_containers {
        let mut step = sidecars.clone();
        add(&mut step, of(&container.resources));
        if container.restart_policy == "Always" {
            add(&mut running, of(&container.resources));
            sidecars.clone_from(&step);
        }
        raise(&mut starting, step);
    }
    raise(&mut running, starting);
    running.extend(spec.resources.iter().flat_map(|whole| of(whole).clone()));
    running
}

pub fn add(to: &mut Amounts, more: &Amounts) {
    for (name, amount) in more {
        let sum = to.get(name).map_or_else(|| amount.clone(), |known| known.plus(amount));
        to.insert(name.clone(), sum);
    }
}

pub fn raise(to: &mut Amounts, other: Amounts) {
    for (name, amount) in other {
        if to.get(&name).is_none_or(|known| *known < amount) {
            to.insert(name, amount);
        }
    }
}

/// Requests and limits under the names that quotas have for them.
fn named_amounts(requests: &Amounts, limits: &Amounts) -> Amounts {
    let mut amounts = Amounts::new();
    for (name, amount) in requests {
        let standard = matches!(name.as_str(), "cpu" | "memory" | "ephemeral-storage");
        if standard || name.starts_with("hugepages-") {
            amounts.insert(name.clone(), amount.clone());
        }
        if standard || name.starts_with("hugepages-") || name.contains('/') {
            amounts.insert(format!("requests.{name}"), amount.clone());
        }
    }
    for name in ["cpu", "memory", "ephemeral-storage"] {
        if let Some(amount) = limits.get(name) {
            amounts.insert(format!("limits.{name}"), amount.clone());
        }
    }
    amounts
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::resource::{CONFIG_MAPS, DEPLOYMENTS};

    fn noon() -> SystemTime {
        Timestamp::parse("2024-05-01T12:00:00Z").expect("a time").system_time()
    }

    fn told(resource: &Resource, object: &Value) -> String {
        let amounts = Charge::of(resource, object, noon()).amounts;
        amounts.iter().map(|(name, q)| format!("{name}={q}")).collect::<Vec<_>>().join(" ")
    }

    fn container(requests: Value, limits: Value) -> Value {
        json!({"name": "c", "resources": {"requests": requests, "limits": limits}})
    }

    #[test]
    fn a_claim_counts_as_the_extended_resource_of_its_class_unless_its_pod_has_paid() {
        use crate::Model;
        let class =
            json!({"metadata": {"name": "gpu"}, "spec": {"extendedResourceName": "a.test/gpu"}});
        let classes = [DeviceClass::from_value(&class).expect("a class")];
        let spec = json!({"containers": [container(json!({"a.test/gpu": "2"}), json!({}))]});
        let pod = Pod::from_value(&json!({"metadata": {"name": "web", "uid": "1"}, "spec": spec}))
            .expect("a pod");
        for (name, expected) in [("own".to_owned(), 2), (extended_claim_name("web", "1"), 0)] {
            let request = json!({"name": "r", "exactly": {"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 2}});
            let claim =
                json!({"metadata": {"name": name}, "spec": {"devices": {"requests": [request]}}});
            let mut charge = Charge::of(&crate::resource::RESOURCE_CLAIMS, &claim, noon());
            charge.add_extended_resources(&claim, &classes, Some(&pod));
            assert_eq!(charge.amounts["requests.a.test/gpu"].value(), expected);
            assert_eq!(
                charge.amounts["requests.deviceclass.resource.kubernetes.io/gpu"].value(),
                2
            );
        }
    }

    #[test]
    fn what_is_counted() {
        assert_eq!(told(&DEPLOYMENTS, &json!({})), "count/deployments.apps=1");
        assert_eq!(told(&CONFIG_MAPS, &json!({})), "configmaps=1 count/configmaps=1");
        let ports = json!([{"port": 80}, {"port": 81, "nodePort": 30081}]);
        for (spec, node_ports, balancers) in [
            (json!({"type": "ClusterIP", "ports": ports}), 0, 0),
            (json!({"type": "NodePort", "ports": ports}), 2, 0),
            (json!({"type": "LoadBalancer", "ports": ports}), 2, 1),
            (
                json!({"type": "LoadBalancer", "ports": ports, "allocateLoadBalancerNodePorts": false}),
                1,
                1,
            ),
        ] {
            let expected = format!(
                "count/services=1 services=1 services.loadbalancers={balancers} services.nodeports={node_ports}"
            );
            assert_eq!(told(&SERVICES, &json!({"spec": spec})), expected);
        }
        let claim = json!({"spec": {"storageClassName": "gold", "resources": {"requests": {"storage": "2Gi"}}},
            "status": {"allocatedResources": {"storage": "1Gi"}}});
        assert_eq!(
            told(&PERSISTENT_VOLUME_CLAIMS, &claim),
            "count/persistentvolumeclaims=1 \
             gold.storageclass.storage.k8s.io/persistentvolumeclaims=1 \
             gold.storageclass.storage.k8s.io/requests.storage=2Gi \
             persistentvolumeclaims=1 requests.storage=2Gi"
        );
        for (name, resource) in [
            ("count/widgets.example.com", "widgets.example.com"),
            ("gold.storageclass.storage.k8s.io/requests.storage", "persistentvolumeclaims"),
            ("services.nodeports", "services"),
            ("secrets", "secrets"),
            ("requests.example.com/gpu", "pods"),
            ("limits.cpu", "pods"),
        ] {
            assert_eq!(counted(name), resource, "{name}");
        }
    }

    #[test]
    fn a_pod_is_charged_for_its_peak_while_it_lives() {
        let spec = json!({
            "overhead": {"cpu": "250m"},
            "initContainers": [container(json!({"cpu": "2", "memory": "1Gi"}), json!({}))],
            "containers": [container(json!({"cpu": "500m", "example.com/gpu": "1"}), json!({"cpu": "1"})),
                           container(json!({"memory": "64Mi"}), json!({}))],
        });
        let whole = "count/pods=1 cpu=2250m limits.cpu=1250m memory=1Gi pods=1 \
                     requests.cpu=2250m requests.example.com/gpu=1 requests.memory=1Gi";
        assert_eq!(told(&PODS, &json!({"spec": spec})), whole);
        for phase in ["Succeeded", "Failed"] {
            let pod = json!({"spec": spec, "status": {"phase": phase}});
            assert_eq!(told(&PODS, &pod), "count/pods=1");
        }
        let leaving = |at: &str| json!({"metadata": {"deletionTimestamp": at, "deletionGracePeriodSeconds": 30}, "spec": spec});
        assert_eq!(told(&PODS, &leaving("2024-05-01T11:59:31Z")), whole);
        assert_eq!(told(&PODS, &leaving("2024-05-01T11:59:29Z")), "count/pods=1");
        let until = Charge::of(&PODS, &leaving("2024-05-01T12:00:00Z"), noon()).until;
        assert_eq!(until, Some(noon() + Duration::from_secs(30)));
    }

    #[test]
    fn scopes_must_all_hold() {
        let pod = |spec: Value| Charge::of(&PODS, &json!({"spec": spec}), noon());
        let quota = |scopes: Value, expressions: Value| -> ResourceQuotaSpec {
            serde_json::from_value(
                json!({"scopes": scopes, "scopeSelector": {"matchExpressions": expressions}}),
            )
            .expect("a quota")
        };
        let class = |operator: &str, values: Value| {
            quota(
                json!([]),
                json!([{"scopeName": "PriorityClass", "operator": operator, "values": values}]),
            )
        };
        let burstable = json!({"containers": [container(json!({"cpu": "1"}), json!({}))]});
        for (spec, quota, expected) in [
            (json!({}), quota(json!([]), json!([])), true),
            (json!({}), quota(json!(["BestEffort"]), json!([])), true),
            (burstable.clone(), quota(json!(["BestEffort"]), json!([])), false),
            (burstable, quota(json!(["NotBestEffort", "NotTerminating"]), json!([])), true),
            (json!({"activeDeadlineSeconds": 5}), quota(json!(["Terminating"]), json!([])), true),
            (
                json!({"activeDeadlineSeconds": 5}),
                quota(json!(["NotTerminating"]), json!([])),
                false,
            ),
            (json!({"priorityClassName": "high"}), class("In", json!(["high"])), true),
            (json!({"priorityClassName": "high"}), class("NotIn", json!(["high"])), false),
            (json!({}), class("NotIn", json!(["high"])), true),
            (json!({}), class("Exists", json!([])), false),
            (json!({}), quota(json!(["Unheard"]), json!([])), false),
        ] {
            assert_eq!(pod(spec.clone()).in_scope(&quota), expected, "{spec} {quota:?}");
        }
        let service = Charge::of(&SERVICES, &json!({}), noon());
        assert!(!service.in_scope(&quota(json!(["BestEffort"]), json!([]))));
    }

    #[test]
    fn containers_must_say_what_is_limited() {
        let pod = json!({"spec": {"containers": [
            {"name": "b"}, {"name": "a"}, {"name": "c", "resources": {"requests": {"cpu": "1"}}}]}});
        let charge = Charge::of(&PODS, &pod, noon());
        let unsaid = |names: &[&'static str]| charge.unsaid(&names.iter().copied().collect());
        assert_eq!(unsaid(&["pods", "requests.storage"]), None);
        assert_eq!(
            unsaid(&["requests.cpu", "limits.cpu"]).as_deref(),
            Some("limits.cpu for: a,b,c; requests.cpu for: a,b")
        );
        let whole =
            json!({"spec": {"resources": {"limits": {"cpu": "2"}}, "containers": [{"name": "a"}]}});
        let charge = Charge::of(&PODS, &whole, noon());
        assert_eq!(charge.unsaid(&BTreeSet::from(["limits.cpu"])), None);
        assert_eq!(told(&PODS, &whole), "count/pods=1 limits.cpu=2 pods=1");
    }
}
