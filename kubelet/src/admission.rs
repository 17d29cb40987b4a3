//! Whether this node takes a pod that was bound to it. The scheduler has looked already, but whoever sets
//! `spec.nodeName` goes past it, and two schedulers may not know of each other.
//!
//! Reasons and messages are upstream's (`pkg/kubelet/lifecycle/predicate.go`): `OutOfpods`, `OutOfcpu`, `OutOfmemory`,
//! `NodeAffinity`, `NodePorts`. A pod that is refused has failed; its controller makes another one.

pub mod cgroup_layout;
pub mod pressure;
pub mod qos_cgroups;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use skiff_proto::Quantity;
use skiff_proto::allocation::{DEFERRED, INFEASIBLE};
use skiff_proto::model::{NodeSelectorTerm, Pod, PodSpec};
use skiff_proto::phrases::kubelet::REJECTED;
use skiff_proto::placement::NodeTerm;
use tokio::sync::Notify;

use crate::host::capacity::NodeSize;
use crate::pod::resources::{Qos, qos, request, total};
use crate::pod::status::Waiting;

/// What the node has to give.
#[derive(Debug, Clone, Copy)]
pub struct Capacity {
    pub size: NodeSize,
    pub pods: u32,
}

/// The pods that this node has taken and that still need their share of it.
#[derive(Default)]
pub struct Admission(Mutex<State>);

#[derive(Default)]
struct State {
    /// As room was set aside for them, by their uids.
    taken: HashMap<String, Arc<Pod>>,
    /// The resizes that wait for capacity, by priority, QoS class and age, with their workers.
    deferred: Vec<(Arc<Pod>, Arc<Notify>)>,
    /// Notified when `taken` changes.
    changed: Arc<Notify>,
}

impl Admission {
    /// Takes the pod, or says why not. `labels` are the node's; none where they could not be read.
    pub fn admit(
        &self,
        pod: &Arc<Pod>,
        capacity: Capacity,
        node_name: &str,
        labels: Option<&BTreeMap<String, String>>,
    ) -> Result<(), Waiting> {
        let mut state = self.state();
        check(pod, &others(&state.taken, pod), capacity, node_name, labels)?;
        state.taken.insert(pod.metadata.uid.clone(), pod.clone());
        state.changed.notify_one();
        Ok(())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// The pod as room was set aside for it.
    pub fn allocation(&self, uid: &str) -> Option<Arc<Pod>> {
        self.state().taken.get(uid).cloned()
    }

    /// Sets aside what a pod that is here asks for now, or says why not: `Infeasible` is for good, and
    /// after `Deferred` it is woken when there may be room.
    pub fn resize(
        &self,
        pod: &Arc<Pod>,
        capacity: Capacity,
        wake: &Arc<Notify>,
    ) -> Result<(), Waiting> {
        let uid = &pod.metadata.uid;
        let mut state = self.state();
        if !state
            .deferred
            .iter()
            .any(|(known, _)| known.metadata.uid == *uid && known.spec == pod.spec)
        {
            state.dequeue(uid);
            fits_at_all(pod, capacity)?;
            let rank =
                |pod: &Pod| (pod.spec.priority.unwrap_or(0), qos(&pod.spec) == Qos::Guaranteed);
            let place = state.deferred.partition_point(|(other, _)| rank(other) >= rank(pod));
            state.deferred.insert(place, (pod.clone(), wake.clone()));
        }
        let fits = |pod: &Pod, taken: &_| check(pod, &others(taken, pod), capacity, "", None);
        // The resizes ahead of this one go first, whichever worker wakes first.
        let mut promised = state.taken.clone();
        for (ahead, _) in state.deferred.iter().take_while(|(pod, _)| pod.metadata.uid != *uid) {
            if fits(ahead, &promised).is_ok() {
                promised.insert(ahead.metadata.uid.clone(), ahead.clone());
            }
        }
        if let Err(why) = fits(pod, &state.taken).and(fits(pod, &promised)) {
            return Err(Waiting::new(DEFERRED, why.message.trim_start_matches(REJECTED)));
        }
        state.taken.insert(uid.clone(), pod.clone());
        state.dequeue(uid);
        Ok(())
    }

    /// All pods that hold resources of the node.
    pub fn allocations(&self) -> Vec<Arc<Pod>> {
        self.state().taken.values().cloned().collect()
    }

    /// Wakes a single waiter after `allocations` has changed.
    pub(crate) fn on_allocation_change(&self) -> Arc<Notify> {
        self.state().changed.clone()
    }

    /// A resize that waited is not wanted any more.
    pub fn give_up(&self, uid: &str) {
        self.state().dequeue(uid);
    }

    /// A pod that runs already, from before this process: it has its share, whatever the node has left.
    pub fn take_up(&self, pod: &Arc<Pod>) {
        let mut state = self.state();
        state.taken.insert(pod.metadata.uid.clone(), pod.clone());
        state.changed.notify_one();
    }

    /// The pod has ended or is gone.
    pub fn release(&self, uid: &str) {
        let mut state = self.state();
        state.dequeue(uid);
        if state.taken.remove(uid).is_some() {
            state.wake();
        }
    }
}

fn others<'a>(taken: &'a HashMap<String, Arc<Pod>>, pod: &Pod) -> Vec<&'a Pod> {
    taken.iter().filter(|(uid, _)| **uid != pod.metadata.uid).map(|(_, pod)| &**pod).collect()
}

impl State {
    fn dequeue(&mut self, uid: &str) {
        if let Some(place) = self.deferred.iter().position(|(pod, _)| pod.metadata.uid == uid) {
            self.deferred.remove(place);
            self.wake();
        }
    }

    fn wake(&self) {
        self.changed.notify_one();
        self.deferred.iter().for_each(|(_, wake)| wake.notify_one());
    }
}

/// What a node counts of its processor time and memory.
const COUNTED: [(&str, Read); 2] = [("cpu", Quantity::milli), ("memory", Quantity::value)];

impl Capacity {
    fn of(&self, name: &str) -> i64 {
        if name == "cpu" { self.size.milli_cpu } else { self.size.memory_bytes }
    }
}

/// Whether an empty node could give the pod what it asks for.
fn fits_at_all(pod: &Pod, capacity: Capacity) -> Result<(), Waiting> {
    for (name, read) in COUNTED {
        let (requested, capacity) = (request(&pod.spec, name, read), capacity.of(name));
        if requested > capacity {
            let text = format!(
                "Node didn't have enough capacity: {name}, requested: {requested}, capacity: {capacity}"
            );
            return Err(Waiting::new(INFEASIBLE, text));
        }
    }
    Ok(())
}

/// The unit in which a resource is counted.
type Read = fn(&Quantity) -> i64;

/// Whether the node's labels matter to the pod at all.
pub fn asks_for_labels(pod: &Pod) -> bool {
    !pod.spec.node_selector.is_empty() || required_terms(&pod.spec).is_some()
}

fn check(
    pod: &Pod,
    others: &[&Pod],
    capacity: Capacity,
    node_name: &str,
    labels: Option<&BTreeMap<String, String>>,
) -> Result<(), Waiting> {
    let lacks = |name: &str, requested: i64, used: i64, capacity: i64| {
        let text = format!(
            "Pod was rejected: Node didn't have enough resource: {name}, requested: {requested}, used: {used}, capacity: {capacity}"
        );
        Waiting::new(&format!("OutOf{name}"), text)
    };
    let count = i64::try_from(others.len()).unwrap_or(i64::MAX);
    if count + 1 > i64::from(capacity.pods) {
        return Err(lacks("pods", 1, count, i64::from(capacity.pods)));
    }
    for (name, read) in COUNTED {
        let capacity = capacity.of(name);
        let requested = request(&pod.spec, name, read);
        let used = total(others.iter().map(|other| request(&other.spec, name, read)));
        // A pod that asks for nothing finds room on a full node.
        if requested > 0 && requested.saturating_add(used) > capacity {
            return Err(lacks(name, requested, used, capacity));
        }
    }
    let failed = |predicate: &str, why: &str| {
        Waiting::new(predicate, format!("Pod was rejected: Predicate {predicate} failed: {why}"))
    };
    if labels.is_some_and(|labels| !matches_node(&pod.spec, node_name, labels)) {
        return Err(failed("NodeAffinity", "node(s) didn't match Pod's node affinity/selector"));
    }
    let wanted = ports(&pod.spec);
    let taken = |port: &HostPort| others.iter().flat_map(|o| ports(&o.spec)).any(|o| o.meets(port));
    if wanted.iter().any(taken) {
        let why = "node(s) didn't have free ports for the requested pod ports";
        return Err(failed("NodePorts", why));
    }
    Ok(())
}

struct HostPort<'a> {
    ip: &'a str,
    protocol: &'a str,
    port: u16,
}

impl HostPort<'_> {
    fn meets(&self, other: &HostPort<'_>) -> bool {
        let all = |ip: &str| matches!(ip, "" | "0.0.0.0" | "::");
        self.port == other.port
            && self.protocol == other.protocol
            && (all(self.ip) || all(other.ip) || self.ip == other.ip)
    }
}

fn ports(spec: &PodSpec) -> Vec<HostPort<'_>> {
    let sidecars = spec.init_containers.iter().filter(|c| c.restart_policy == "Always");
    let asked = spec.containers.iter().chain(sidecars).flat_map(|c| &c.ports);
    let port = |p: &skiff_proto::model::ContainerPort| match p.host_port {
        0 if spec.host_network => p.container_port,
        port => port,
    };
    let described = asked.map(|p| HostPort {
        ip: &p.host_ip,
        protocol: if p.protocol.is_empty() { "TCP" } else { &p.protocol },
        port: port(p),
    });
    described.filter(|p| p.port != 0).collect()
}

fn required_terms(spec: &PodSpec) -> Option<&[NodeSelectorTerm]> {
    let affinity = spec.affinity.as_ref()?.node_affinity.as_ref()?;
    let required = affinity.required_during_scheduling_ignored_during_execution.as_ref()?;
    Some(&required.node_selector_terms)
}

fn matches_node(spec: &PodSpec, name: &str, labels: &BTreeMap<String, String>) -> bool {
    let selected = spec.node_selector.iter().all(|(key, value)| labels.get(key) == Some(value));
    let term = |term: &NodeSelectorTerm| NodeTerm::compile(term).matches(name, labels);
    selected && required_terms(spec).is_none_or(|terms| terms.iter().any(term))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const CAPACITY: Capacity = Capacity {
        size: NodeSize { milli_cpu: 2000, memory_bytes: 1 << 30, storage_bytes: 0 },
        pods: 3,
    };

    fn pod(uid: &str, spec: Value) -> Arc<Pod> {
        let mut pod =
            json!({"metadata": {"name": uid, "uid": uid}, "spec": {"containers": [{"name": "c"}]}});
        for (key, value) in spec.as_object().expect("an object") {
            pod["spec"][key] = value.clone();
        }
        Arc::new(serde_json::from_value(pod).expect("a pod"))
    }

    fn cpu(uid: &str, cpu: &str) -> Arc<Pod> {
        pod(uid, json!({"containers": [{"name": "c", "resources": {"requests": {"cpu": cpu}}}]}))
    }

    #[track_caller]
    fn check(taken: &[Arc<Pod>], asked: &Arc<Pod>, expect: &str) {
        let admission = Admission::default();
        taken.iter().for_each(|pod| admission.take_up(pod));
        let labels = BTreeMap::from([("disk".to_owned(), "ssd".to_owned())]);
        let said = admission.admit(asked, CAPACITY, "node-1", Some(&labels));
        let said =
            said.map_or_else(|why| format!("{}: {}", why.reason, why.message), |()| "taken".into());
        assert_eq!(said, expect);
    }

    #[test]
    fn a_full_node_takes_no_more() {
        let three = [cpu("a", "500m"), cpu("b", "500m"), cpu("c", "500m")];
        check(
            &three,
            &cpu("d", "0"),
            "OutOfpods: Pod was rejected: Node didn't have enough resource: pods, requested: 1, used: 3, capacity: 3",
        );
        check(&three, &three[0], "taken");
        check(&three[..2], &cpu("d", "1"), "taken");
        check(
            &three[..2],
            &cpu("d", "1500m"),
            "OutOfcpu: Pod was rejected: Node didn't have enough resource: cpu, requested: 1500, used: 1000, capacity: 2000",
        );
        check(&[cpu("a", "3")], &cpu("d", "0"), "taken");
        let memory = pod(
            "m",
            json!({"initContainers": [{"name": "i", "resources": {"requests": {"memory": "2Gi"}}}]}),
        );
        check(
            &[],
            &memory,
            "OutOfmemory: Pod was rejected: Node didn't have enough resource: memory, requested: 2147483648, used: 0, capacity: 1073741824",
        );
    }

    #[test]
    fn ports_of_the_node_are_taken_once() {
        let with = |uid: &str, ip: &str, protocol: &str| {
            pod(
                uid,
                json!({"containers": [{"name": "c", "ports": [
                {"containerPort": 80, "hostPort": 8080, "hostIP": ip, "protocol": protocol}]}]}),
            )
        };
        let refused = "NodePorts: Pod was rejected: Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports";
        check(&[with("a", "", "TCP")], &with("b", "10.0.0.1", "TCP"), refused);
        check(&[with("a", "10.0.0.2", "TCP")], &with("b", "10.0.0.1", "TCP"), "taken");
        check(&[with("a", "", "UDP")], &with("b", "", "TCP"), "taken");
        let host = json!({"hostNetwork": true, "containers": [{"name": "c", "ports": [{"containerPort": 8080}]}]});
        check(&[with("a", "", "")], &pod("b", host), refused);
    }

    #[test]
    fn labels_and_names() {
        let refused = "NodeAffinity: Pod was rejected: Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector";
        check(&[], &pod("a", json!({"nodeSelector": {"disk": "ssd"}})), "taken");
        check(&[], &pod("a", json!({"nodeSelector": {"disk": "hdd"}})), refused);
        let affinity = |term: Value| {
            pod(
                "a",
                json!({"affinity": {"nodeAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}}),
            )
        };
        let expression = |operator: &str, values: Value| {
            affinity(
                json!({"matchExpressions": [{"key": "disk", "operator": operator, "values": values}]}),
            )
        };
        check(&[], &expression("NotIn", json!(["ssd"])), refused);
        check(&[], &expression("Exists", json!([])), "taken");
        check(
            &[],
            &affinity(
                json!({"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["node-1"]}]}),
            ),
            "taken",
        );
        check(&[], &affinity(json!({})), refused);
    }

    #[tokio::test]
    async fn a_resize_waits_for_room_and_hears_of_it() {
        let (admission, wake) = (Admission::default(), Arc::new(Notify::new()));
        admission.admit(&cpu("a", "1"), CAPACITY, "n", None).expect("room");
        admission.admit(&cpu("b", "1"), CAPACITY, "n", None).expect("room");
        let resize = |amount: &str| {
            let done = admission.resize(&cpu("a", amount), CAPACITY, &wake);
            done.map_or_else(|why| format!("{}: {}", why.reason, why.message), |()| "done".into())
        };
        assert_eq!(
            resize("3"),
            "Infeasible: Node didn't have enough capacity: cpu, requested: 3000, capacity: 2000"
        );
        assert_eq!(
            resize("1500m"),
            "Deferred: Node didn't have enough resource: cpu, requested: 1500, used: 1000, capacity: 2000"
        );
        let kept = admission.allocation("a").expect("taken");
        assert_eq!(kept.spec, cpu("a", "1").spec, "it keeps what it has");
        admission.release("b");
        wake.notified().await;
        assert_eq!(resize("1500m"), "done");
    }

    #[test]
    fn deferred_resizes_go_by_priority_and_then_by_age() {
        let admission = Admission::default();
        let resize = |name: &str| {
            let mut pod = cpu(name, "1500m");
            Arc::make_mut(&mut pod).spec.priority = Some((name == "high").into());
            admission.resize(&pod, CAPACITY, &Arc::default()).is_ok()
        };
        admission.take_up(&cpu("large", "2"));
        assert_eq!(["old", "new", "high"].map(resize), [false; 3]);
        admission.release("large");
        assert_eq!(["new", "old", "high"].map(resize), [false, false, true]);
        admission.release("high");
        assert_eq!(["new", "old"].map(resize), [false, true]);
    }

    #[test]
    fn what_has_ended_gives_its_share_back() {
        let admission = Admission::default();
        admission.admit(&cpu("a", "2"), CAPACITY, "n", None).expect("room");
        assert!(admission.admit(&cpu("b", "1"), CAPACITY, "n", None).is_err());
        admission.release("a");
        admission.admit(&cpu("b", "1"), CAPACITY, "n", None).expect("room again");
    }
}
