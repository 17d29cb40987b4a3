//! What a new node of a group will look like.

use std::collections::BTreeSet;

use skiff_proto::Model;
use skiff_proto::model::{DaemonSet, Node, Pod};
use skiff_proto::trial::Trial;

use super::DRAINING;
use super::cluster::PodView;
use crate::caches::pod::controller_of;

/// Either label names the group that a node belongs to.
const GROUP_LABELS: [&str; 2] = ["skiff.io/node-group", "skiff.dev/node-group"];
const HOST_LABEL: &str = "kubernetes.io/hostname";
const STARTUP_TAINT_PREFIXES: [&str; 3] = [
    "startup-taint.cluster-autoscaler.kubernetes.io/",
    "ignore-taint.cluster-autoscaler.kubernetes.io/",
    "node.cloudprovider.kubernetes.io/uninitialized",
];
/// These describe the state of one node, and not its group.
const STATUS_TAINT_PREFIXES: [&str; 5] = [
    "status-taint.cluster-autoscaler.kubernetes.io/",
    "node.kubernetes.io/",
    "node.cloudprovider.kubernetes.io/",
    "DeletionCandidateOfClusterAutoscaler",
    DRAINING,
];

pub fn group_of(node: &Node) -> Option<&String> {
    GROUP_LABELS.iter().find_map(|key| node.metadata.labels.get(*key))
}

/// Cilium and several CSI drivers use `agent-not-ready`.
pub fn is_startup_taint(key: &str) -> bool {
    STARTUP_TAINT_PREFIXES.iter().any(|prefix| key.starts_with(prefix))
        || key.ends_with("/agent-not-ready")
}

/// A healthy node like `model`, with another name.
pub fn renamed(model: &Node, name: &str) -> Node {
    let mut node = model.clone();
    node.metadata.name = name.to_owned();
    // A CSI driver's topology label may name the node too.
    for (key, value) in &mut node.metadata.labels {
        let is_about_node = key.contains("node") || key.contains("host");
        if is_about_node && *value == model.metadata.name && !GROUP_LABELS.contains(&key.as_str()) {
            name.clone_into(value);
        }
    }
    node.metadata.labels.insert(HOST_LABEL.to_owned(), name.to_owned());
    node.spec.unschedulable = false;
    node.spec.taints.retain(|taint| {
        let is_status = STATUS_TAINT_PREFIXES.iter().any(|prefix| taint.key.starts_with(prefix));
        !is_status && !is_startup_taint(&taint.key)
    });
    node.status.conditions.clear();
    node.status.images.clear();
    node
}

/// Completes what the command printed with the labels that every node of the group has.
pub fn from_command(mut node: Node, group: &str) -> Result<Node, String> {
    if node.status.allocatable.get("pods").is_none_or(|pods| pods.is_zero()) {
        return Err("the Node that it printed has no status.allocatable.pods".to_owned());
    }
    // If the template has neither label, the real node may get either.
    let has_group = group_of(&node).is_some();
    let labels = &mut node.metadata.labels;
    for key in GROUP_LABELS {
        if !has_group || labels.contains_key(key) {
            labels.insert(key.to_owned(), group.to_owned());
        }
    }
    labels.entry("kubernetes.io/os".to_owned()).or_insert_with(|| "linux".to_owned());
    // Its name is arbitrary, so a label with the same value does not refer to it.
    node.metadata.name = format!("template of {group}");
    Ok(node)
}

pub struct Template {
    pub node: Node,
    /// The pods that every new node gets, as the trial knows them.
    daemons: Vec<String>,
}

impl Template {
    /// `pods` run on `model`. DaemonSets that have none among them are added if they fit.
    pub fn new(
        group: &str,
        (model, pods): (&Node, &[PodView]),
        daemon_sets: &[DaemonSet],
        trial: &mut dyn Trial,
    ) -> Self {
        let name = format!("template node for {group}");
        let running = pods.iter().filter(|pod| pod.is_daemon() && !pod.is_terminating());
        let owners = running.clone().filter_map(|pod| controller_of(&pod.object));
        let owners: BTreeSet<&str> = owners.map(|owner| owner.uid.as_str()).collect();
        let daemons = running.map(|pod| pod.uid().to_owned()).collect();
        let mut template = Self { node: renamed(model, &name), daemons };
        trial.copy_devices(&model.metadata.name, &name);
        template.add(trial, &name);
        for set in daemon_sets.iter().filter(|set| !owners.contains(set.metadata.uid.as_str())) {
            let Some(pod) = pod_of(set) else { continue };
            trial.add_pod(&pod);
            if trial.first_fit(&pod.metadata.uid, &mut [name.as_str()].into_iter()).is_ok() {
                template.daemons.push(pod.metadata.uid);
            }
        }
        trial.remove_node(&name);
        template
    }

    /// Adds a node with its daemons, or replaces the node of this name.
    pub fn add(&self, trial: &mut dyn Trial, name: &str) {
        trial.set_node(&renamed(&self.node, name));
        if name != self.node.metadata.name {
            trial.copy_devices(&self.node.metadata.name, name);
        }
        self.daemons.iter().for_each(|daemon| trial.copy_pod(daemon, name));
    }
}

fn pod_of(set: &DaemonSet) -> Option<Pod> {
    let mut pod = Pod::from_json(set.spec.template.to_string().as_bytes()).ok()?;
    pod.metadata.uid.clone_from(&set.metadata.uid);
    pod.metadata.namespace.clone_from(&set.metadata.namespace);
    // The API server defaults requests to limits in pods, but not in their templates.
    for container in pod.spec.containers.iter_mut().chain(&mut pod.spec.init_containers) {
        for (name, limit) in container.resources.limits.clone() {
            container.resources.requests.entry(name).or_insert(limit);
        }
    }
    (pod.spec.node_name.is_empty() && set.metadata.deletion_timestamp.is_none()).then_some(pod)
}
