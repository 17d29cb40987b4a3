//! The objects of one plan, and the state of each node.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_proto::allocation::held_spec;
use skiff_proto::model::{ConfigMap, DaemonSet, Node, PersistentVolume, Pod, PodDisruptionBudget};
use skiff_proto::node::conditions::DNS_UNAVAILABLE;
use skiff_proto::quota::{Amounts, add, peak};
use skiff_proto::storage::Reach;
use skiff_proto::trial::Trial;
use skiff_proto::{Object, Quantity, Selector};

use super::group::PROVISION_TIMEOUT;
use super::template::{group_of, is_startup_taint};
use super::timers::Timer;
use super::{DRAINING, Planner};
use crate::caches::pod::controller_of;

/// Pods of a lower priority neither add nor keep a node.
const EXPENDABLE_BELOW: i32 = -10;
const MIRROR: &str = "kubernetes.io/config.mirror";
/// A pod that is still there this long after its grace period will not finish terminating.
const TERMINATION_MARGIN: Duration = Duration::from_secs(30);
const UNREADY_TAINTS: [&str; 4] = [
    "node.kubernetes.io/not-ready",
    "node.kubernetes.io/unreachable",
    "node.kubernetes.io/network-unavailable",
    "node.kubernetes.io/disk-pressure",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// It registered recently, and does not take pods yet.
    Starting,
    Ready,
    /// It failed, or did not start in time.
    Unready,
    Draining,
    /// Only the Node object is left.
    Gone,
}

pub struct NodeView {
    pub object: Arc<Object>,
    pub node: Node,
    /// The position of its group in the settings.
    pub group: Option<usize>,
    pub state: State,
    pub age: Duration,
    /// Without finished and expendable pods.
    pub pods: Vec<PodView>,
}

pub struct PodView {
    pub object: Arc<Object>,
    pub pod: Box<Pod>,
    pub terminating_for: Option<Duration>,
}

pub struct Budget {
    pub namespace: String,
    pub selector: Selector,
    pub allows_disruption: bool,
}

#[derive(Default)]
pub struct Cluster {
    pub nodes: Vec<NodeView>,
    /// The pods that the scheduler could not place, and that do not wait for a preemption.
    pub pending: Vec<PodView>,
    /// The nodes on which a pod waits for a preemption.
    pub nominated: BTreeSet<String>,
    pub budgets: Vec<Budget>,
    pub daemon_sets: Vec<DaemonSet>,
    /// The volumes whose data must be kept.
    pub volumes: Vec<(PersistentVolume, Reach)>,
    /// The saved size of each group that is growing.
    pub requests: BTreeMap<String, String>,
}

impl Cluster {
    /// Also adds the nodes and pods to `trial`.
    pub fn read(
        objects: &[Arc<Object>],
        planner: &mut Planner,
        trial: &mut dyn Trial,
        wall: SystemTime,
    ) -> Self {
        let mut cluster = Self::default();
        let mut pods = HashMap::<String, Vec<PodView>>::new();
        let mut ephemeral_claims = HashSet::new();
        for object in objects {
            match object.index.kind.as_str() {
                "Node" => cluster.nodes.extend(NodeView::read(object, planner, wall)),
                "Pod" => {
                    let Some(pod) = PodView::read(object, planner) else { continue };
                    let (node, nominated) =
                        (&pod.pod.spec.node_name, &pod.pod.status.nominated_node_name);
                    trial.add_pod(&pod.pod);
                    if !node.is_empty() {
                        trial.move_pod(pod.uid(), Some(node));
                        pods.entry(node.clone()).or_default().push(pod);
                    } else if !nominated.is_empty() {
                        trial.move_pod(pod.uid(), Some(nominated));
                        cluster.nominated.insert(nominated.clone());
                    } else if pod.is_unschedulable() {
                        cluster.pending.push(pod);
                    }
                }
                "PodDisruptionBudget" => cluster.budgets.extend(Budget::read(object)),
                "DaemonSet" => cluster.daemon_sets.extend(object.parse::<DaemonSet>().ok()),
                "PersistentVolume" => {
                    let volume = object.parse::<PersistentVolume>().ok();
                    cluster.volumes.extend(volume.map(|volume| {
                        let reach = Reach::of(&volume);
                        (volume, reach)
                    }));
                }
                "PersistentVolumeClaim"
                    if controller_of(object).is_some_and(|o| o.kind == "Pod") =>
                {
                    ephemeral_claims.insert(object.uid());
                }
                "ConfigMap" => {
                    cluster.requests = object.parse::<ConfigMap>().unwrap_or_default().data
                }
                _ => {}
            }
        }
        cluster.volumes.retain(|(volume, _)| {
            let is_discarded = volume.status.phase != "Bound"
                && volume.spec.persistent_volume_reclaim_policy == "Delete";
            let claim = volume.spec.claim_ref.as_ref();
            !is_discarded
                && claim.is_some_and(|claim| !ephemeral_claims.contains(claim.uid.as_str()))
        });
        for node in &mut cluster.nodes {
            trial.set_node(&node.node);
            node.pods = pods.remove(node.object.name()).unwrap_or_default();
        }
        for (index, group) in planner.groups.iter().enumerate() {
            cluster.wait_for_devices(index, group.template.as_ref().map(|(node, _)| node));
        }
        cluster
    }

    /// A new node is still starting while it lacks a device, such as a GPU, that its group has.
    fn wait_for_devices(&mut self, group: usize, template: Option<&Node>) {
        let known = self.members(group).map(|member| &member.node).chain(template);
        let expected: BTreeSet<String> = known.flat_map(devices).cloned().collect();
        for node in self.nodes.iter_mut().filter(|node| node.group == Some(group)) {
            let is_new = node.state == State::Ready && node.age < PROVISION_TIMEOUT;
            if is_new && devices(&node.node).count() < expected.len() {
                node.state = State::Starting;
            }
        }
    }

    /// The nodes of a group that have a machine.
    pub fn members(&self, group: usize) -> impl Iterator<Item = &NodeView> {
        self.nodes.iter().filter(move |node| node.group == Some(group) && node.state != State::Gone)
    }

    pub fn count(&self, group: usize, state: State) -> usize {
        self.members(group).filter(|node| node.state == state).count()
    }

    /// The number of a group's nodes that are not being removed.
    pub fn staying(&self, group: usize) -> usize {
        self.members(group).count() - self.count(group, State::Draining)
    }
}

/// The extended resources that a node has.
pub fn devices(node: &Node) -> impl Iterator<Item = &String> {
    let resources = node.status.allocatable.iter();
    resources.filter(|(name, amount)| name.contains('/') && !amount.is_zero()).map(|(name, _)| name)
}

/// True if more than three of the nodes, and more than 45%, are unready.
pub fn is_unhealthy<'a>(nodes: impl Iterator<Item = &'a NodeView>) -> bool {
    let states: Vec<State> = nodes.map(|node| node.state).collect();
    let unready = states.iter().filter(|state| **state == State::Unready).count();
    unready > 3 && unready * 100 > states.len() * 45
}

/// The fraction of `count` such nodes' resource that is requested.
pub fn fraction(requested: &Amounts, node: &Node, count: usize, resource: &str) -> f64 {
    let amount = |amounts: &Amounts| amounts.get(resource).map_or(0, Quantity::nanos) as f64;
    let available = amount(&node.status.allocatable) * count as f64;
    if available > 0.0 { amount(requested) / available } else { 0.0 }
}

/// The sum of the pods' requests at their peak, with their overhead.
pub fn requests<'a>(pods: impl IntoIterator<Item = &'a PodView>) -> Amounts {
    let mut sum = Amounts::new();
    for pod in pods {
        let spec = held_spec(&pod.pod);
        add(&mut sum, &peak(&spec, |resources| &resources.requests));
        add(&mut sum, &spec.overhead);
    }
    sum
}

impl NodeView {
    fn read(object: &Arc<Object>, planner: &mut Planner, wall: SystemTime) -> Option<Self> {
        let node: Node = object.parse().ok()?;
        let name = group_of(&node);
        let group = planner.groups.iter().position(|group| Some(&group.limits.name) == name);
        // A node that appears later is new, whatever the clocks of the servers say.
        let created = node.metadata.creation_timestamp.filter(|_| planner.is_first_plan);
        let age = created.map(|created| created.elapsed_at(wall)).unwrap_or_default();
        let age = planner.timers.read(Timer::Exists, object.uid(), age);
        let mut view = Self {
            object: object.clone(),
            node,
            group,
            state: State::Ready,
            age,
            pods: Vec::new(),
        };
        let is_removed = planner.removals.get(object.uid()).is_some_and(|node| node.is_removed);
        let has_failed = view.is_unreachable() || view.has_condition("DiskPressure", "True");
        let mut taints = view.node.spec.taints.iter().map(|taint| taint.key.as_str());
        let is_ready = view.node.is_ready()
            && !has_failed
            && !view.has_condition("NetworkUnavailable", "True")
            && !view.has_condition(DNS_UNAVAILABLE, "True")
            && !taints.any(|key| UNREADY_TAINTS.contains(&key) || is_startup_taint(key));
        view.state = if is_removed || object.is_terminating() {
            State::Gone
        } else if view.is_tainted_for_removal() {
            State::Draining
        } else if is_ready {
            State::Ready
        } else if age < PROVISION_TIMEOUT && !has_failed {
            State::Starting
        } else {
            State::Unready
        };
        Some(view)
    }

    pub fn name(&self) -> &str {
        self.object.name()
    }

    fn has_condition(&self, type_: &str, status: &str) -> bool {
        self.node.status.conditions.iter().any(|c| c.type_ == type_ && c.status == status)
    }

    fn is_tainted_for_removal(&self) -> bool {
        self.node.spec.taints.iter().any(|taint| taint.key == DRAINING)
    }

    pub fn is_unreachable(&self) -> bool {
        self.has_condition("Ready", "Unknown")
    }

    /// The pods that must leave before the node does.
    pub fn workload(&self) -> impl Iterator<Item = &PodView> {
        self.pods.iter().filter(|pod| !pod.is_daemon() && !pod.is_stuck(Duration::MAX))
    }
}

impl PodView {
    fn read(object: &Arc<Object>, planner: &mut Planner) -> Option<Self> {
        let pod: Pod = object.parse().ok()?;
        let is_finished = pod.status.has_ended();
        if is_finished || pod.spec.priority.unwrap_or(0) < EXPENDABLE_BELOW {
            return None;
        }
        let timer = || planner.timers.read(Timer::Terminating, object.uid(), Duration::ZERO);
        let terminating_for = object.is_terminating().then(timer);
        Some(Self { object: object.clone(), pod: Box::new(pod), terminating_for })
    }

    pub fn uid(&self) -> &str {
        self.object.uid()
    }

    pub fn annotation(&self, key: &str) -> Option<&str> {
        self.pod.metadata.annotations.get(key).map(String::as_str)
    }

    pub fn controller_kind(&self) -> Option<&str> {
        controller_of(&self.object).map(|owner| owner.kind.as_str())
    }

    /// It comes and goes with its node.
    pub fn is_daemon(&self) -> bool {
        self.annotation(MIRROR).is_some() || self.controller_kind() == Some("DaemonSet")
    }

    pub fn is_terminating(&self) -> bool {
        self.terminating_for.is_some()
    }

    /// True if it has been terminating for longer than its grace period, or than `max_grace`.
    pub fn is_stuck(&self, max_grace: Duration) -> bool {
        let grace = self.pod.metadata.deletion_grace_period_seconds.unwrap_or(0);
        let grace = Duration::from_secs(grace.try_into().unwrap_or(0)).min(max_grace);
        self.terminating_for.is_some_and(|time| time > grace + TERMINATION_MARGIN)
    }

    fn is_unschedulable(&self) -> bool {
        let mut conditions = self.pod.status.conditions.iter();
        let is_rejected =
            conditions.any(|c| c.type_ == "PodScheduled" && c.reason == "Unschedulable");
        is_rejected && !self.is_terminating() && !self.is_daemon()
    }
}

impl Budget {
    fn read(object: &Object) -> Option<Self> {
        let budget: PodDisruptionBudget = object.parse().ok()?;
        Some(Self {
            selector: budget.spec.selector?.compile().ok()?,
            namespace: budget.metadata.namespace,
            allows_disruption: budget.status.disruptions_allowed > 0,
        })
    }
}
