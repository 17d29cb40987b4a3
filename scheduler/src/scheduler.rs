//! The scheduler's whole state and every decision, without I/O: what the cluster tells goes
//! in, decisions come out, time and randomness are given.

mod device_claims;

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use skiff_kit::panics::{self, Panicked};
use skiff_proto::{Labels, ObjectKey, Selector};

use crate::budgets::{Budget, Budgets};
use crate::devices::{Held, Plan, Watched};
use crate::framework::{Attempt, ClusterEvent, Framework, NO_NODES, Rejected};
use crate::nodes::{NodeId, NodeInfo, Nodes};
use crate::plugins::choose_volumes;
use crate::pod::{PodInfo, PodUid};
use crate::preemption::{self, NoPreemption, Preemption};
use crate::queue::{Depths, Moment, SchedulingQueue};
use crate::random::Random;
use crate::storage::Storage;

/// How long after a successful binding the watch may take to show it.
const ASSUMED_FOR: Duration = Duration::from_secs(30);
/// The first wait before a binding with an unknown outcome is repeated.
const FIRST_REPEAT: Duration = Duration::from_secs(1);

/// What to do next.
#[derive(Debug, Clone, PartialEq)]
pub enum Decision {
    /// Bind, then report by `bound`, `bind_unknown` or `bind_failed`. The room is taken already.
    Bind { pod: Arc<PodInfo>, node: Arc<str> },
    /// Tell why the pod waits, and carry out the preemption if there is one.
    Wait {
        pod: Arc<PodInfo>,
        message: String,
        /// Its `nominatedNodeName` from now on, which may be empty.
        nominated_node: String,
        preemption: Option<Preemption>,
    },
    /// Take the allocation from a resource claim that keeps the pod from running, or delete the
    /// claim if it is for the pod's extended resources. The pod is tried again after a back-off.
    Release { pod: Arc<PodInfo>, claim: ObjectKey, message: String },
    /// Report that a filter cannot judge the pod. It is tried again after a back-off.
    Error { pod: Arc<PodInfo>, message: String },
    /// The attempt panicked: tell so. The pod is tried again after a back-off.
    Broken { pod: Arc<PodInfo>, panicked: Box<Panicked> },
}

impl Decision {
    pub fn pod(&self) -> &Arc<PodInfo> {
        match self {
            Self::Bind { pod, .. }
            | Self::Wait { pod, .. }
            | Self::Release { pod, .. }
            | Self::Error { pod, .. }
            | Self::Broken { pod, .. } => pod,
        }
    }
}

/// A pod whose room is taken though the API does not show it yet.
#[derive(Debug)]
struct Assumed {
    pod: Arc<PodInfo>,
    /// When the binding is repeated. `None` while a request is in progress.
    expires: Option<Moment>,
    repeats: u32,
    stage: Stage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// No Binding has been sent yet, so a preemption can free the node without deleting the pod.
    AwaitsClaims,
    Preempted,
    Binding,
}

pub struct Scheduler {
    name: String,
    framework: Framework,
    nodes: Nodes,
    budgets: Budgets,
    queue: SchedulingQueue,
    assumed: HashMap<PodUid, Assumed>,
    expiries: BTreeSet<(Moment, PodUid)>,
    held: Held,
    /// What pods have needed so far.
    needs_watched: Watched,
    /// From the decision until the claims are written, even if the pod is deleted meanwhile.
    device_plans: HashMap<PodUid, Arc<Plan>>,
    start: NodeId,
    random: Random,
}

impl Scheduler {
    /// `name` is the `schedulerName` of the pods it places.
    pub fn new(name: &str, framework: Framework, seed: u64) -> Self {
        Self {
            name: name.to_owned(),
            framework,
            nodes: Nodes::default(),
            budgets: Budgets::default(),
            queue: SchedulingQueue::default(),
            assumed: HashMap::new(),
            expiries: BTreeSet::new(),
            held: Held::default(),
            needs_watched: Watched::Nothing,
            device_plans: HashMap::new(),
            start: 0,
            random: Random::new(seed),
        }
    }

    pub fn nodes(&self) -> &Nodes {
        &self.nodes
    }

    pub fn depths(&self) -> Depths {
        let depths = self.queue.depths();
        Depths { gated: depths.gated + self.held.count(), ..depths }
    }

    pub fn set_node(&mut self, node: NodeInfo, now: Moment) {
        let Some(old) = self.nodes.set_node(node.clone()) else {
            return self.wake(&ClusterEvent::NodeAdded(&node), now);
        };
        // Heartbeats change nothing that matters here.
        if old != node {
            self.wake(&ClusterEvent::NodeUpdated { old: &old, new: &node }, now);
        }
    }

    pub fn remove_node(&mut self, name: &str, now: Moment) {
        if let Some(old) = self.nodes.remove_node(name) {
            self.wake(&ClusterEvent::NodeRemoved(&old), now);
        }
    }

    /// The labels of a namespace, or `None` once it is gone.
    pub fn set_namespace(&mut self, name: &str, labels: Option<Labels>) {
        match labels {
            Some(labels) => self.nodes.namespaces.insert(name.to_owned(), labels),
            None => self.nodes.namespaces.remove(name),
        };
    }

    /// The selector of a Service, or `None` once it is gone.
    pub fn set_service(&mut self, key: &ObjectKey, selector: Option<Arc<Selector>>) {
        self.nodes.services.set(key, selector);
    }

    /// A disruption budget, or `None` once it is gone. Budgets only choose among victims, so a
    /// change wakes no pod.
    pub fn set_budget(&mut self, key: &ObjectKey, budget: Option<Arc<Budget>>) {
        self.budgets.set(key, budget);
    }

    /// Takes in a change of claims, volumes or classes.
    pub fn change_storage(&mut self, change: impl FnOnce(&mut Storage), now: Moment) {
        change(&mut self.nodes.storage);
        self.wake(&ClusterEvent::StorageChanged, now);
    }

    /// Whether the pod has room on a node and waits for its binding.
    pub fn is_assumed(&self, uid: &PodUid) -> bool {
        self.assumed.contains_key(uid)
    }

    /// True if the pod has lost its node to a more important one while it waited for its claims.
    pub fn is_preempted(&self, uid: &PodUid) -> bool {
        self.assumed.get(uid).is_some_and(|assumed| assumed.stage == Stage::Preempted)
    }

    /// Ends the wait for claims. Returns false if the pod was preempted, and must not be bound.
    pub fn start_binding(&mut self, uid: &PodUid) -> bool {
        if self.is_preempted(uid) {
            return false;
        }
        if let Some(assumed) = self.assumed.get_mut(uid) {
            assumed.stage = Stage::Binding;
        }
        true
    }

    /// Returns true if the victim gives up its node by itself, and need not be deleted.
    fn cancel_binding(&mut self, victim: &PodUid) -> bool {
        let assumed = self.assumed.get_mut(victim);
        let Some(assumed) = assumed.filter(|assumed| assumed.stage != Stage::Binding) else {
            return false;
        };
        assumed.stage = Stage::Preempted;
        true
    }

    /// A victim could not be deleted, so no event will wake the pod.
    pub fn preemption_failed(&mut self, uid: &PodUid, now: Moment) {
        self.queue.wake(now, |pod, _| pod.uid == *uid);
    }

    /// True if an earlier request may have bound the pod.
    pub fn may_be_bound(&self, uid: &PodUid) -> bool {
        self.assumed.get(uid).is_some_and(|assumed| assumed.repeats > 0)
    }

    /// A pod as the API shows it now.
    pub fn set_pod(&mut self, pod: Arc<PodInfo>, now: Moment) {
        self.held.remove(&pod.uid);
        // The API does not bind a terminating pod.
        if pod.finished || (pod.terminating && pod.node_name.is_empty()) {
            self.remove_pod(&pod.uid, now);
        } else if !pod.node_name.is_empty() {
            self.set_assigned(pod, now);
        } else if let Some(assumed) = self.assumed.get_mut(&pod.uid) {
            // Its binding is under way; this is what to come back to if that fails.
            assumed.pod = pod;
        } else if pod.scheduler_name != self.name {
            self.queue.remove(&pod.uid);
            self.nodes.withdraw(&pod.uid);
        } else {
            if !pod.nominated_node.is_empty() {
                self.nodes.nominate(&pod, &pod.nominated_node);
            } else if self.is_nomination_stored(&pod.uid) {
                self.end_nomination(&pod.uid, None, now);
            }
            self.queue.update(pod, now);
        }
    }

    /// False while the watch has not shown a new nomination.
    fn is_nomination_stored(&self, uid: &PodUid) -> bool {
        self.nodes.nomination(uid).is_some_and(|(pod, node)| pod.nominated_node == node)
    }

    fn set_assigned(&mut self, pod: Arc<PodInfo>, now: Moment) {
        self.forget_assumed(&pod.uid, now);
        self.queue.remove(&pod.uid);
        self.end_nomination(&pod.uid, Some(&pod.node_name), now);
        let home = self.nodes.home(&pod.uid);
        let moved = home.is_none_or(|(node, _)| *node.info.name != *pod.node_name);
        let relabelled = home.is_some_and(|(_, known)| known.labels != pod.labels);
        let resized = home.is_some_and(|(_, known)| known.requests != pod.requests);
        let outdated =
            home.filter(|_| moved || relabelled || resized).map(|(_, known)| known.clone());
        self.nodes.place(&pod, &pod.node_name);
        if let Some(known) = outdated {
            self.wake(&ClusterEvent::PodRemoved(&known), now);
        }
        if moved || relabelled {
            self.wake(&ClusterEvent::PodPlaced(&pod), now);
        }
    }

    /// The pod is gone or has finished.
    pub fn remove_pod(&mut self, uid: &PodUid, now: Moment) {
        self.forget_assumed(uid, now);
        self.queue.remove(uid);
        self.held.remove(uid);
        self.end_nomination(uid, None, now);
        if let Some(pod) = self.nodes.take_away(uid) {
            self.forget_unseen_claim(&pod, now);
            self.wake(&ClusterEvent::PodRemoved(&pod), now);
        }
    }

    /// Tries the next pod. `None`: nothing to do until something changes or `next_moment`.
    pub fn decide(&mut self, now: Moment) -> Option<Decision> {
        if let Some(binding) = self.repeat_binding(now) {
            return Some(binding);
        }
        let pod = match self.pop_unless_held(now)? {
            Ok(pod) => pod,
            Err(release) => return Some(*release),
        };
        // Whatever a pod makes a plugin do, the others are placed.
        let decided = panics::catch(|| {
            panics::drill("scheduler", &pod.key);
            self.attempt(&pod, now)
        });
        Some(decided.unwrap_or_else(|panicked| {
            self.forget_assumed(&pod.uid, now);
            self.end_device_plan(&pod, now);
            self.nodes.take_away(&pod.uid);
            self.nodes.withdraw(&pod.uid);
            self.queue.add_backoff(pod.clone(), now);
            Decision::Broken { pod, panicked: Box::new(panicked) }
        }))
    }

    fn attempt(&mut self, pod: &Arc<PodInfo>, now: Moment) -> Decision {
        let (start, random) = (&mut self.start, &mut self.random);
        match self.framework.schedule(pod, &self.nodes, start, random) {
            Attempt::Fits { node } => match self.assume_devices(pod, node) {
                Ok(()) => self.assume(pod.clone(), node, now),
                Err(failure) => self.fail(pod.clone(), failure.to_string(), now),
            },
            Attempt::Rejected(Rejected { error: Some(error), .. }) => {
                self.fail(pod.clone(), error.into_owned(), now)
            }
            Attempt::Rejected(rejected) => {
                match self.framework.claim_to_release(pod, &self.nodes, rejected.by) {
                    Some(claim) => {
                        self.release(pod.clone(), claim, &rejected.diagnosis.message(), now)
                    }
                    None => self.refuse(pod.clone(), rejected, now),
                }
            }
        }
    }

    fn fail(&mut self, pod: Arc<PodInfo>, message: String, now: Moment) -> Decision {
        self.queue.add_backoff(pod.clone(), now);
        Decision::Error { pod, message }
    }

    /// When `decide` may have something to do without any change.
    pub fn next_moment(&self) -> Option<Moment> {
        let expiry = self.expiries.first().map(|(at, _)| *at);
        self.queue.next_moment().into_iter().chain(expiry).min()
    }

    /// The API accepted the binding; the watch will show it.
    pub fn bound(&mut self, uid: &PodUid, now: Moment) {
        self.repeat_after(uid, ASSUMED_FOR, now);
    }

    /// The binding may have been applied, or may still be. The pod keeps its node.
    pub fn bind_unknown(&mut self, uid: &PodUid, now: Moment) {
        self.repeat_after(uid, FIRST_REPEAT, now);
    }

    fn repeat_after(&mut self, uid: &PodUid, first: Duration, now: Moment) {
        if let Some(assumed) = self.assumed.get_mut(uid) {
            let expires = now + (first * 2u32.saturating_pow(assumed.repeats)).min(ASSUMED_FOR);
            assumed.expires = Some(expires);
            self.expiries.insert((expires, uid.clone()));
        }
    }

    /// The API refused the binding: the room is free again, the pod waits and is tried anew.
    pub fn bind_failed(&mut self, uid: &PodUid, now: Moment) {
        // Meanwhile the watch may have shown it assigned or deleted.
        if let Some(pod) = self.forget_assumed(uid, now) {
            self.give_back(uid, now);
            self.queue.add_backoff(pod, now);
        }
    }

    fn assume(&mut self, pod: Arc<PodInfo>, node: NodeId, now: Moment) -> Decision {
        let chosen =
            self.nodes.at(node).map(|n| choose_volumes(&pod, &self.nodes.storage, &n.info));
        for (claim, volume) in chosen.into_iter().flatten() {
            self.nodes.storage.reserve(&pod.uid, claim, volume);
        }
        let node = self.nodes.at(node).map(|n| n.info.name.clone()).unwrap_or_default();
        self.end_nomination(&pod.uid, Some(&node), now);
        self.nodes.place(&pod, &node);
        let has_claims = !pod.claims.is_empty() || self.device_plans.contains_key(&pod.uid);
        let stage = if has_claims { Stage::AwaitsClaims } else { Stage::Binding };
        let assumed = Assumed { pod: pod.clone(), expires: None, repeats: 0, stage };
        self.assumed.insert(pod.uid.clone(), assumed);
        self.wake(&ClusterEvent::PodPlaced(&pod), now);
        Decision::Bind { pod, node }
    }

    fn refuse(&mut self, pod: Arc<PodInfo>, rejected: Rejected, now: Moment) -> Decision {
        let mut message = rejected.diagnosis.message();
        let mut nominated_node = String::new();
        let mut preemption = None;
        if self.nodes.is_empty() {
            debug_assert_eq!(message, NO_NODES);
        } else {
            let (nodes, budgets) = (&mut self.nodes, &self.budgets);
            match preemption::preempt(&self.framework, nodes, budgets, &pod, &rejected.resolvable) {
                Ok(mut made) => {
                    made.victims.retain(|victim| !self.cancel_binding(&victim.uid));
                    nominated_node = made.node.to_string();
                    preemption = Some(made);
                }
                Err(why) => {
                    message.push_str(&format!(" preemption: {}", why.message()));
                    if let NoPreemption::NotEligible(_) = why {
                        nominated_node.clone_from(&pod.nominated_node);
                    }
                }
            }
        }
        let mut waiting = pod.clone();
        if preemption.is_some() || nominated_node != pod.nominated_node {
            self.end_nomination(&pod.uid, Some(&nominated_node), now);
            self.nodes.nominate(&pod, &nominated_node);
            waiting =
                Arc::new(PodInfo { nominated_node: nominated_node.clone(), ..(*pod).clone() });
        }
        for other in preemption.iter().flat_map(|made| &made.displaced) {
            self.end_nomination(&other.uid, None, now);
        }
        self.queue.add_unschedulable(waiting, rejected.by, now);
        Decision::Wait { pod, message, nominated_node, preemption }
    }

    fn forget_assumed(&mut self, uid: &PodUid, now: Moment) -> Option<Arc<PodInfo>> {
        if self.nodes.storage.release(uid) {
            self.wake(&ClusterEvent::StorageChanged, now);
        }
        let assumed = self.assumed.remove(uid)?;
        if let Some(expires) = assumed.expires {
            self.expiries.remove(&(expires, uid.clone()));
        }
        Some(assumed.pod)
    }

    /// The reserved capacity becomes free, unless the pod is placed on its nominated node.
    fn end_nomination(&mut self, uid: &PodUid, placed_on: Option<&str>, now: Moment) {
        let freed = self.nodes.nomination(uid).filter(|(_, node)| placed_on != Some(node));
        let freed = freed.map(|(pod, _)| pod.clone());
        self.nodes.withdraw(uid);
        if let Some(pod) = freed {
            self.wake(&ClusterEvent::PodRemoved(&pod), now);
        }
    }

    fn give_back(&mut self, uid: &PodUid, now: Moment) {
        if let Some(placed) = self.nodes.take_away(uid) {
            self.wake(&ClusterEvent::PodRemoved(&placed), now);
        }
    }

    /// The next binding that the watch has not shown in time. The watch may only be behind, so the
    /// pod keeps its node for as long as that exists.
    fn repeat_binding(&mut self, now: Moment) -> Option<Decision> {
        while self.expiries.first().is_some_and(|(at, _)| *at <= now) {
            let (_, uid) = self.expiries.pop_first()?;
            let node = self.nodes.home(&uid).and_then(|(node, _)| self.nodes.get(&node.info.name));
            if let (Some(node), Some(assumed)) = (node, self.assumed.get_mut(&uid)) {
                (assumed.expires, assumed.repeats) = (None, assumed.repeats + 1);
                return Some(Decision::Bind {
                    pod: assumed.pod.clone(),
                    node: node.info.name.clone(),
                });
            }
            self.bind_failed(&uid, now);
        }
        None
    }

    fn wake(&mut self, event: &ClusterEvent<'_>, now: Moment) {
        let framework = &self.framework;
        let helps = |pod: &PodInfo, by: u32| {
            let may_help = panics::catch(|| framework.may_help(event, pod, by));
            // A wrong "yes" costs an attempt.
            may_help.unwrap_or_else(|panicked| {
                panicked.tell("scheduler", &pod.key);
                true
            })
        };
        match event {
            ClusterEvent::PodPlaced(_) => self.queue.wake_dependent(now, helps),
            _ => self.queue.wake(now, helps),
        }
    }
}
