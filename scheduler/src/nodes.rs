//! The nodes and what is placed on them, kept incrementally: placing or removing a pod
//! touches its node and a few indexes, and no cycle copies the cluster.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use skiff_proto::model::{Node, Taint};
use skiff_proto::node::conditions::DNS_UNAVAILABLE;
use skiff_proto::storage::VolumeSpace;
use skiff_proto::{Labels, Object};

use crate::devices::Devices;
use crate::listening::{self, Server};
use crate::pod::{HostPort, PodInfo, PodUid, Rules, Template};
use crate::resources::Resources;
use crate::services::Services;
use crate::storage::Storage;
use crate::terms::Namespaces;

pub const HOST: &str = "kubernetes.io/hostname";
const ZONE: &str = "topology.kubernetes.io/zone";

/// What a Node object says, as far as placement depends on it. Two equal ones mean that
/// an update (a heartbeat) cannot help any pod.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct NodeInfo {
    pub name: Arc<str>,
    pub labels: Labels,
    pub taints: Vec<Taint>,
    pub unschedulable: bool,
    /// It has the condition `DNSUnavailable`.
    pub lacks_dns: bool,
    pub allocatable: Resources,
    pub allowed_pods: i64,
    pub volume_space: VolumeSpace,
    /// Ports that the cluster itself has there.
    pub listening: Vec<HostPort>,
    /// The sizes of its images in bytes, by each of their names.
    pub images: BTreeMap<String, i64>,
}

impl NodeInfo {
    pub fn read(object: &Object, server: Option<&Server>) -> Result<Self, serde_json::Error> {
        let node: Node = object.parse()?;
        Ok(Self::from_node(&node, server))
    }

    pub fn from_node(node: &Node, server: Option<&Server>) -> Self {
        let allocatable = &node.status.allocatable;
        let mut conditions = node.status.conditions.iter();
        let images = node
            .status
            .images
            .iter()
            .flat_map(|image| image.names.iter().map(|name| (name.clone(), image.size_bytes)));
        Self {
            images: images.collect(),
            name: node.metadata.name.as_str().into(),
            labels: node.metadata.labels.clone(),
            taints: node.spec.taints.clone(),
            unschedulable: node.spec.unschedulable,
            lacks_dns: conditions.any(|c| c.type_ == DNS_UNAVAILABLE && c.status == "True"),
            allocatable: Resources::from_list(allocatable),
            allowed_pods: allocatable.get("pods").map_or(0, |q| q.value()),
            volume_space: VolumeSpace::read(&node.metadata.annotations),
            listening: listening::on(node, server),
        }
    }
}

/// A node's place in the table; stable as long as the node or a pod on it is known.
pub type NodeId = usize;

#[derive(Debug, Default)]
pub struct NodeState {
    pub id: NodeId,
    pub info: NodeInfo,
    /// False: pods were seen on it before the node itself, or after its removal.
    pub present: bool,
    /// From its labels. Most scheduling attempts need both for hundreds of nodes.
    pub zone: Option<Arc<str>>,
    pub has_hostname: bool,
    pub requested: Resources,
    pub requested_for_scoring: Resources,
    pub pods: HashMap<PodUid, Arc<PodInfo>>,
    /// Pods for which a preemption is making room here.
    pub nominated: Vec<Arc<PodInfo>>,
}

impl NodeState {
    pub fn topology(&self, key: &str) -> Option<&str> {
        self.info.labels.get(key).map(String::as_str)
    }

    /// The nominated pods whose place `pod` may not take.
    pub fn nominated_before<'a>(&'a self, pod: &'a PodInfo) -> impl Iterator<Item = &'a PodInfo> {
        self.nominated.iter().map(Arc::as_ref).filter(move |other| {
            other.uid != pod.uid
                && other.priority >= pod.priority
                && !self.pods.contains_key(&other.uid)
        })
    }

    fn place(&mut self, pod: &Arc<PodInfo>) {
        self.requested.add(&pod.requests);
        self.requested_for_scoring.add(&pod.requests_for_scoring);
        self.pods.insert(pod.uid.clone(), pod.clone());
    }

    fn take_away(&mut self, uid: &PodUid) -> Option<Arc<PodInfo>> {
        let pod = self.pods.remove(uid)?;
        self.requested.subtract(&pod.requests);
        self.requested_for_scoring.subtract(&pod.requests_for_scoring);
        Some(pod)
    }
}

/// How many pods of one controller each node and each zone has.
#[derive(Debug, Clone, Default)]
pub struct Replicas {
    pub per_node: BTreeMap<NodeId, u32>,
    pub per_zone: BTreeMap<Arc<str>, u32>,
}

impl Replicas {
    fn add(&mut self, node: &NodeState) {
        increment(&mut self.per_node, node.id);
        if let Some(zone) = &node.zone {
            increment(&mut self.per_zone, zone.clone());
        }
    }
}

fn increment<K: Ord>(counts: &mut BTreeMap<K, u32>, key: K) {
    *counts.entry(key).or_default() += 1;
}

fn decrement<K: Ord>(counts: &mut BTreeMap<K, u32>, key: &K) {
    match counts.get_mut(key) {
        Some(count) if *count > 1 => *count -= 1,
        _ => drop(counts.remove(key)),
    }
}

/// The nodes that have each value of a label.
pub type Domains = BTreeMap<String, Vec<NodeId>>;

/// The table. Indexes beside it answer what plugins ask of the whole cluster without a
/// walk over all pods.
#[derive(Debug, Default)]
pub struct Nodes {
    slots: Vec<NodeState>,
    free: Vec<NodeId>,
    by_name: HashMap<Arc<str>, NodeId>,
    present: usize,
    homes: HashMap<PodUid, NodeId>,
    /// Grouped by their labels, so that a selector is evaluated once for each group.
    by_namespace: HashMap<String, HashMap<Arc<Labels>, HashSet<PodUid>>>,
    /// Pods that have affinity rules of their own, which concern others too. Grouped by the
    /// address of their shared template.
    with_pod_rules: HashMap<usize, (Arc<Template>, HashSet<PodUid>)>,
    by_controller: HashMap<Arc<str>, Replicas>,
    /// By topology key. Filled on demand, and dropped when the labels of a node change.
    domains: Mutex<HashMap<String, Arc<Domains>>>,
    priorities: BTreeMap<i32, u32>,
    nominations: HashMap<PodUid, NodeId>,
    /// How many nodes have an image of this name.
    image_holders: BTreeMap<String, u32>,
    pub services: Services,
    pub namespaces: Namespaces,
    pub storage: Storage,
    pub devices: Devices,
}

impl Nodes {
    /// Adds a node or replaces what is known of it; returns what was known before.
    pub fn set_node(&mut self, info: NodeInfo) -> Option<NodeInfo> {
        let id = self.slot(&info.name);
        let state = &mut self.slots[id];
        let known = std::mem::replace(&mut state.info, info);
        let was_present = std::mem::replace(&mut state.present, true);
        if known.images != state.info.images {
            known.images.keys().for_each(|image| decrement(&mut self.image_holders, image));
            for image in state.info.images.keys() {
                increment(&mut self.image_holders, image.clone());
            }
        }
        if known.labels != state.info.labels {
            self.domains = Mutex::default();
        }
        self.update_topology(id);
        if was_present {
            return Some(known);
        }
        self.present += 1;
        None
    }

    pub fn remove_node(&mut self, name: &str) -> Option<NodeInfo> {
        let id = *self.by_name.get(name)?;
        let state = &mut self.slots[id];
        if !std::mem::take(&mut state.present) {
            return None;
        }
        let bare = NodeInfo { name: state.info.name.clone(), ..NodeInfo::default() };
        let known = std::mem::replace(&mut state.info, bare);
        known.images.keys().for_each(|image| decrement(&mut self.image_holders, image));
        self.present -= 1;
        self.domains = Mutex::default();
        self.update_topology(id);
        self.release(id);
        Some(known)
    }

    fn update_topology(&mut self, id: NodeId) {
        let state = &mut self.slots[id];
        state.has_hostname = state.topology(HOST).is_some();
        if state.zone.as_deref() == state.topology(ZONE) {
            return;
        }
        let new: Option<Arc<str>> = state.topology(ZONE).map(Arc::from);
        let old = std::mem::replace(&mut state.zone, new.clone());
        for controller in state.pods.values().filter_map(|pod| pod.spread_controller()) {
            let Some(replicas) = self.by_controller.get_mut(controller) else { continue };
            if let Some(zone) = &old {
                decrement(&mut replicas.per_zone, zone);
            }
            if let Some(zone) = &new {
                increment(&mut replicas.per_zone, zone.clone());
            }
        }
    }

    /// Puts a pod on a node, away from where it was.
    pub fn place(&mut self, pod: &Arc<PodInfo>, node: &str) {
        self.take_away(&pod.uid);
        let id = self.slot(node);
        self.slots[id].place(pod);
        self.homes.insert(pod.uid.clone(), id);
        let namespace = self.by_namespace.entry(pod.key.namespace.clone()).or_default();
        namespace.entry(pod.labels.clone()).or_default().insert(pod.uid.clone());
        if pod.has_pod_rules() {
            let group = self.with_pod_rules.entry(Arc::as_ptr(&pod.template).addr());
            let (_, uids) = group.or_insert_with(|| (pod.template.clone(), HashSet::new()));
            uids.insert(pod.uid.clone());
        }
        if let Some(controller) = pod.spread_controller() {
            self.by_controller.entry(controller.clone()).or_default().add(&self.slots[id]);
        }
        increment(&mut self.priorities, pod.priority);
    }

    /// Takes a pod off its node.
    pub fn take_away(&mut self, uid: &PodUid) -> Option<Arc<PodInfo>> {
        let id = self.homes.remove(uid)?;
        let pod = self.slots[id].take_away(uid)?;
        if let Some(namespace) = self.by_namespace.get_mut(&pod.key.namespace)
            && let Some(uids) = namespace.get_mut(&pod.labels)
        {
            uids.remove(uid);
            if uids.is_empty() {
                namespace.remove(&pod.labels);
            }
            if namespace.is_empty() {
                self.by_namespace.remove(&pod.key.namespace);
            }
        }
        let template = Arc::as_ptr(&pod.template).addr();
        if let Some((_, uids)) = self.with_pod_rules.get_mut(&template) {
            uids.remove(uid);
            if uids.is_empty() {
                self.with_pod_rules.remove(&template);
            }
        }
        if let Some(controller) = pod.spread_controller()
            && let Some(replicas) = self.by_controller.get_mut(controller)
        {
            decrement(&mut replicas.per_node, &id);
            if let Some(zone) = &self.slots[id].zone {
                decrement(&mut replicas.per_zone, zone);
            }
            if replicas.per_node.is_empty() {
                self.by_controller.remove(controller);
            }
        }
        decrement(&mut self.priorities, &pod.priority);
        self.release(id);
        Some(pod)
    }

    /// Keeps room on a node for a pod that waits for others to leave it.
    pub fn nominate(&mut self, pod: &Arc<PodInfo>, node: &str) {
        self.withdraw(&pod.uid);
        if let Some(id) = self.by_name.get(node) {
            self.slots[*id].nominated.push(pod.clone());
            self.nominations.insert(pod.uid.clone(), *id);
        }
    }

    /// The pod with this nomination, and its node.
    pub fn nomination(&self, uid: &PodUid) -> Option<(&Arc<PodInfo>, &str)> {
        let node = &self.slots[*self.nominations.get(uid)?];
        Some((node.nominated.iter().find(|pod| pod.uid == *uid)?, &node.info.name))
    }

    pub fn has_nominations(&self) -> bool {
        !self.nominations.is_empty()
    }

    /// Ends a nomination.
    pub fn withdraw(&mut self, uid: &PodUid) {
        if let Some(id) = self.nominations.remove(uid) {
            self.slots[id].nominated.retain(|pod| pod.uid != *uid);
        }
    }

    /// Nodes that exist.
    pub fn len(&self) -> usize {
        self.present
    }

    pub fn is_empty(&self) -> bool {
        self.present == 0
    }

    pub fn slot_count(&self) -> usize {
        self.slots.len()
    }

    /// The node in a slot, if one exists there.
    pub fn at(&self, id: NodeId) -> Option<&NodeState> {
        self.slots.get(id).filter(|state| state.present)
    }

    pub fn get(&self, name: &str) -> Option<&NodeState> {
        self.by_name.get(name).and_then(|id| self.at(*id))
    }

    pub fn iter(&self) -> impl Iterator<Item = &NodeState> {
        self.slots.iter().filter(|state| state.present)
    }

    pub fn domains(&self, topology_key: &str) -> Arc<Domains> {
        let mut known = self.domains.lock();
        if let Some(domains) = known.get(topology_key) {
            return domains.clone();
        }
        let mut domains = Domains::new();
        for node in self.iter() {
            if let Some(value) = node.topology(topology_key) {
                domains.entry(value.into()).or_default().push(node.id);
            }
        }
        let domains = Arc::new(domains);
        // Pods can name any number of keys that no node has.
        if !domains.is_empty() {
            known.insert(topology_key.into(), domains.clone());
        }
        domains
    }

    /// Where a pod is placed, and as what.
    pub fn home(&self, uid: &PodUid) -> Option<(&NodeState, &Arc<PodInfo>)> {
        let state = &self.slots[*self.homes.get(uid)?];
        Some((state, state.pods.get(uid)?))
    }

    pub fn pod_count(&self) -> usize {
        self.homes.len()
    }

    /// The placed pods of a namespace whose labels are selected, with their nodes.
    pub fn in_namespace<'a, F: Fn(&Labels) -> bool>(
        &'a self,
        name: &str,
        selects: F,
    ) -> impl Iterator<Item = (&'a NodeState, &'a Arc<PodInfo>)> + use<'a, F> {
        let groups = self.by_namespace.get(name).into_iter().flatten();
        let selected = groups.filter(move |(labels, _)| selects(labels));
        selected.flat_map(|(_, uids)| uids).filter_map(|uid| self.home(uid))
    }

    pub fn holders_of(&self, image: &str) -> u32 {
        self.image_holders.get(image).copied().unwrap_or(0)
    }

    /// Where the pods are that the Services of this pod select. `None` if it has no Service.
    pub fn behind_services_of(&self, pod: &PodInfo) -> Option<Replicas> {
        let selectors = self.services.selecting(&pod.key.namespace, &pod.labels);
        if selectors.is_empty() {
            return None;
        }
        let selects = |labels: &Labels| selectors.iter().all(|selector| selector.matches(labels));
        let mut replicas = Replicas::default();
        for (node, other) in self.in_namespace(&pod.key.namespace, selects) {
            if !other.terminating {
                replicas.add(node);
            }
        }
        Some(replicas)
    }

    pub fn namespaces_with_pods(&self) -> impl Iterator<Item = &str> {
        self.by_namespace.keys().map(String::as_str)
    }

    /// The placed pods with affinity rules that are relevant to the caller, with their nodes.
    pub fn with_pod_rules(
        &self,
        is_relevant: impl Fn(&Rules) -> bool,
    ) -> impl Iterator<Item = (&NodeState, &Arc<PodInfo>)> {
        let groups = self.with_pod_rules.values();
        let relevant = groups.filter(move |(template, _)| is_relevant(&template.rules));
        relevant.flat_map(|(_, uids)| uids).filter_map(|uid| self.home(uid))
    }

    pub fn of_controller(&self, controller: &str) -> Option<&Replicas> {
        self.by_controller.get(controller)
    }

    pub fn has_pod_below(&self, priority: i32) -> bool {
        self.priorities.first_key_value().is_some_and(|(lowest, _)| *lowest < priority)
    }

    fn slot(&mut self, name: &str) -> NodeId {
        if let Some(id) = self.by_name.get(name) {
            return *id;
        }
        let id = self.free.pop().unwrap_or_else(|| {
            self.slots.push(NodeState::default());
            self.slots.len() - 1
        });
        let name: Arc<str> = name.into();
        self.slots[id].id = id;
        self.slots[id].info.name = name.clone();
        self.by_name.insert(name, id);
        id
    }

    /// Frees a slot that neither a node nor a pod needs.
    fn release(&mut self, id: NodeId) {
        let state = &self.slots[id];
        if !state.present && state.pods.is_empty() {
            self.by_name.remove(&state.info.name);
            self.slots[id] = NodeState::default();
            self.free.push(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domains_follow_added_relabeled_and_removed_nodes() {
        let node = |name: &str, rack: &str| NodeInfo {
            name: name.into(),
            labels: [("rack".into(), rack.into())].into(),
            ..NodeInfo::default()
        };
        let racks = |nodes: &Nodes| nodes.domains("rack").keys().cloned().collect::<String>();
        let mut nodes = Nodes::default();
        for (name, rack, expected) in [("a", "1", "1"), ("b", "2", "12"), ("a", "3", "23")] {
            nodes.set_node(node(name, rack));
            assert_eq!(racks(&nodes), expected);
        }
        nodes.remove_node("b");
        assert_eq!(racks(&nodes), "3");
    }
}
