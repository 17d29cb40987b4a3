//! Every decision of the cluster autoscaler, over the whole life of a node. Pure.
//!
//! ```text
//! requested ─▶ starting ─▶ ready ─▶ draining ─▶ gone
//!     │            │        ▲ │      ▲
//!     ▼            │        │ ▼      │
//! never arrived    └──────▶ unready ─┘
//! ```
//!
//! A requested machine is only a number in its group's `Request`. It is starting once its Node is
//! registered. Both count as capacity for pending pods. A new leader finds the requests in a
//! ConfigMap and the drains in the nodes' taints, and restarts all timers and backoffs.

mod cluster;
mod group;
mod packing;
mod scale_down;
mod scale_up;
mod template;
#[cfg(test)]
mod tests;
mod timers;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_client::event::reference;
use skiff_proto::model::Node;
use skiff_proto::trial::{Simulator, Trial};
use skiff_proto::{Object, ObjectReference};

use self::cluster::{Cluster, State, is_unhealthy};
use self::group::{GroupState, Operation, Request};
use self::scale_down::{NODE_RETRY_DELAY, Removal};
use self::timers::Timers;
use super::settings::Settings;

/// The taint of a node that is being removed. Other programs know it by this name.
pub const DRAINING: &str = skiff_proto::model::TO_BE_DELETED_TAINT;
/// The namespace and name of the ConfigMap with the size of each growing group.
pub const REQUESTS: (&str, &str) = ("kube-system", "skiff-cluster-autoscaler");
pub const SCAN_INTERVAL: Duration = Duration::from_secs(10);
/// While a node is drained, or just after a group was grown.
const FAST_SCAN_INTERVAL: Duration = Duration::from_secs(2);

/// A call of the node group command. Its outcome goes to [`Planner::finish`].
#[derive(Debug, Clone)]
pub enum Command {
    Grow(usize),
    Remove(Arc<Object>),
    Template,
}

impl Command {
    fn operation(&self) -> Operation {
        match self {
            Self::Grow(_) => Operation::Grow,
            Self::Remove(_) => Operation::Remove,
            Self::Template => Operation::Template,
        }
    }
}

/// Only [`Command::Template`] returns a Node.
pub type Outcome = Result<Option<Node>, String>;

#[derive(Debug)]
pub enum Action {
    SaveRequests(BTreeMap<String, String>),
    Run { group: String, command: Command },
    Taint(Arc<Object>),
    Untaint(Arc<Object>),
    Evict(Arc<Object>),
    DeleteNode(Arc<Object>),
    Event { about: ObjectReference, reason: &'static str, message: String },
    Warning { about: ObjectReference, reason: &'static str, message: String },
}

pub struct Plan {
    pub actions: Vec<Action>,
    /// When to plan again if nothing changes.
    pub again: Option<Duration>,
    /// Why nodes cannot be added or removed.
    pub problem: Option<String>,
}

/// What one leader remembers between plans. `now` is always the monotonic time since its creation.
pub struct Planner {
    unneeded_time: Duration,
    delay_after_add: Duration,
    simulator: Simulator,
    groups: Vec<GroupState>,
    timers: Timers,
    /// By the node's UID.
    removals: HashMap<String, Removal>,
    /// The last explanation for each object, by UID, so that it is recorded once.
    explained: HashMap<String, String>,
    last_scale_up: Option<Duration>,
    is_first_plan: bool,
}

/// The working state of one plan.
struct Pass<'a> {
    planner: &'a mut Planner,
    cluster: &'a Cluster,
    trial: Box<dyn Trial>,
    now: Duration,
    wall: SystemTime,
    /// The nodes that pods are expected to move to.
    targets: BTreeSet<String>,
    actions: Vec<Action>,
}

/// Events about a group refer to the ConfigMap.
fn requests_reference() -> ObjectReference {
    ObjectReference {
        api_version: "v1".into(),
        kind: "ConfigMap".into(),
        namespace: REQUESTS.0.into(),
        name: REQUESTS.1.into(),
        ..ObjectReference::default()
    }
}

impl Planner {
    pub fn new(settings: Settings, simulator: Simulator) -> Self {
        Self {
            unneeded_time: settings.unneeded_time,
            delay_after_add: settings.delay_after_add,
            simulator,
            groups: settings.groups.into_iter().map(GroupState::new).collect(),
            timers: Timers::default(),
            removals: HashMap::new(),
            explained: HashMap::new(),
            last_scale_up: None,
            is_first_plan: true,
        }
    }

    /// `objects` are the current ones of every kind that the driver lists.
    pub fn plan(&mut self, objects: &[Arc<Object>], now: Duration, wall: SystemTime) -> Plan {
        self.timers.advance(now);
        let mut trial = (self.simulator)(objects);
        let cluster = &Cluster::read(objects, self, &mut *trial, wall);
        self.forget_deleted(cluster);
        if std::mem::take(&mut self.is_first_plan) {
            self.load_requests(cluster, now);
        }
        let groups = self.groups.iter_mut().enumerate();
        let actions = groups.filter_map(|(at, g)| g.check_request(cluster, at, now)).collect();

        let is_paused = is_unhealthy(cluster.nodes.iter());
        let targets = cluster.nominated.clone();
        let mut pass = Pass { planner: self, cluster, trial, now, wall, targets, actions };
        let ranked = scale_down::rank(&pass);
        scale_down::continue_drains(&mut pass, &ranked, is_paused);
        if !is_paused {
            scale_up::scale_up(&mut pass);
            scale_down::start_drains(&mut pass, &ranked);
        }

        let mut actions = pass.actions;
        let sizes = self.groups.iter().filter_map(|group| {
            Some((group.limits.name.clone(), group.request.as_ref()?.size.to_string()))
        });
        let sizes: BTreeMap<_, _> = sizes.collect();
        if sizes != cluster.requests {
            actions.insert(0, Action::SaveRequests(sizes));
        }
        let problem = self.problem(cluster, is_paused, now);
        let again = self.again(cluster, &actions).or(problem.as_ref().map(|_| SCAN_INTERVAL));
        Plan { actions, again, problem }
    }

    fn forget_deleted(&mut self, cluster: &Cluster) {
        let nodes = cluster.nodes.iter().map(|node| node.object.uid());
        let uids: BTreeSet<&str> = nodes.chain(cluster.pending.iter().map(|p| p.uid())).collect();
        self.removals.retain(|uid, _| uids.contains(uid.as_str()));
        self.explained.retain(|uid, _| uids.contains(uid.as_str()));
    }

    fn load_requests(&mut self, cluster: &Cluster, now: Duration) {
        for group in &mut self.groups {
            let saved = cluster.requests.get(&group.limits.name);
            let Some(size) = saved.and_then(|size| size.parse::<usize>().ok()) else { continue };
            let size = size.min(group.limits.most);
            group.request = Some(Request { size, since: now, ..Request::default() });
            self.last_scale_up = Some(now);
        }
    }

    fn problem(&self, cluster: &Cluster, is_paused: bool, now: Duration) -> Option<String> {
        if is_paused {
            let unready = cluster.nodes.iter().filter(|node| node.state == State::Unready).count();
            return Some(format!(
                "no nodes are added or removed while {unready} of {} are unready. Repair them, or delete the Nodes whose machines are gone",
                cluster.nodes.len()
            ));
        }
        let problems: Vec<&str> = self.groups.iter().filter_map(|g| g.problem(now)).collect();
        (!problems.is_empty()).then(|| problems.join(". "))
    }

    fn again(&self, cluster: &Cluster, actions: &[Action]) -> Option<Duration> {
        let groups = || self.groups.iter().enumerate();
        let has_started = |action: &Action| matches!(action, Action::Run { .. } | Action::Taint(_));
        if actions.iter().any(has_started)
            || groups().any(|(at, _)| cluster.count(at, State::Draining) > 0)
        {
            return Some(FAST_SCAN_INTERVAL);
        }
        let is_busy =
            groups().any(|(at, g)| g.request.is_some() || cluster.staying(at) != g.limits.least);
        (is_busy || !cluster.pending.is_empty()).then_some(SCAN_INTERVAL)
    }

    /// Takes the outcome of a group's running command, and returns the Events for it.
    pub fn finish(&mut self, name: &str, outcome: Outcome, now: Duration) -> Vec<Action> {
        let group = self.groups.iter_mut().find(|group| group.limits.name == name);
        let Some(group) = group else { return Vec::new() };
        let Some((command, _)) = group.running.take() else { return Vec::new() };
        let outcome =
            outcome.and_then(|node| node.map(|n| template::from_command(n, name)).transpose());
        let mut events = Vec::new();
        match (command, outcome) {
            (Command::Template, Ok(node)) => {
                group.template = node.map(|node| (node, now));
                group.succeed(Operation::Template);
            }
            (Command::Template, Err(error)) => {
                events.push(group.fail(Operation::Template, &error, now).1)
            }
            (Command::Remove(node), Ok(_)) => {
                self.removals.entry(node.uid().to_owned()).or_default().is_removed = true;
                group.succeed(Operation::Remove);
            }
            (Command::Remove(node), Err(error)) => {
                let (retry_at, event) = group.fail(Operation::Remove, &error, now);
                // The group's other nodes get their turn first.
                self.removals.entry(node.uid().to_owned()).or_default().retry_at =
                    retry_at + NODE_RETRY_DELAY;
                let message = format!("failed to delete empty node: {error}");
                events.push(event);
                events.push(Action::Warning {
                    about: reference(&node),
                    reason: "ScaleDownFailed",
                    message,
                });
            }
            (Command::Grow(_), Ok(_)) => {
                let request = group.request.get_or_insert_default();
                (request.accepted, request.since) = (request.size, now);
                self.last_scale_up = Some(now);
                let message = format!("Scale-up: {}", request.summary);
                events.push(Action::Event {
                    about: requests_reference(),
                    reason: "ScaledUpGroup",
                    message,
                });
                events.extend(request.pods.drain(..).map(|pod| Action::Event {
                    about: reference(&pod),
                    reason: "TriggeredScaleUp",
                    message: format!("pod triggered scale-up: [{{{}}}]", request.summary),
                }));
            }
            (Command::Grow(_), Err(error)) => {
                events.push(group.fail(Operation::Grow, &error, now).1);
                // The machines of earlier calls are still expected.
                let request = group.request.get_or_insert_default();
                request.size = request.accepted;
                events.extend(request.pods.drain(..).map(|pod| Action::Warning {
                    about: reference(&pod),
                    reason: "FailedToScaleUpGroup",
                    message: format!("Scale-up failed for group {name}: {error}"),
                }));
                group.request.take_if(|request| request.size == 0);
            }
        }
        events
    }
}

impl Pass<'_> {
    /// Records why nothing is done for an object, unless that is already on record.
    fn explain(&mut self, object: &Object, reason: &'static str, message: String) {
        if self.planner.explained.get(object.uid()) != Some(&message) {
            self.planner.explained.insert(object.uid().to_owned(), message.clone());
            self.actions.push(Action::Event { about: reference(object), reason, message });
        }
    }
}
