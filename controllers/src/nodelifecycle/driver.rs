//! Listens to Leases and nodes, and carries out node plans. A renewed Lease is noted, not
//! acted on: the timer set for its expiry finds the note.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use serde_json::{Value, json};
use skiff_client::cache::{Change, Entry};
use skiff_client::event::{Recorder, reference};
use skiff_client::{Queue, Target};
use skiff_proto::model::{Lease, Node, Taint};
use skiff_proto::{Condition, Object, ObjectKey, Timestamp, resource};
use tokio::time::Instant;

use super::plan::{self, Action, Observed, Plan};
use super::taints::{NO_EXECUTE, NOT_READY, UNREACHABLE};
use super::zones::{self, Zone};
use crate::caches::pod::{Pod, PodView};
use crate::caches::{Caches, NODE_LEASE_NAMESPACE, term};
use crate::conditions::{self, disruption_target};
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer};

pub struct NodeLifecycleController {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
    recorder: Recorder,
    grace: Duration,
    in_process_node: Option<String>,
    /// The time of the first reconcile.
    started: OnceLock<Instant>,
    heard: Mutex<HashMap<String, Heard>>,
    zones: Mutex<HashMap<String, Zone>>,
    /// When a node of this zone was last given up.
    given_up: Mutex<HashMap<String, Instant>>,
    /// When a pod was bound to a node that had a `NoExecute` taint.
    arrivals: Mutex<HashMap<ObjectKey, Instant>>,
}

/// By our own clock, so that a node's clock does not matter.
struct Heard {
    at: Instant,
    /// How long the node's Lease lasts, as it has said last. A Lease that is taken away, alone or
    /// with its namespace, says nothing else: the node makes it anew when it is to be renewed.
    lasts: Duration,
    /// When each `NoExecute` taint was first observed, by key and value.
    taints: HashMap<(String, String), Instant>,
}

impl Default for Heard {
    fn default() -> Self {
        Self { at: Instant::now(), lasts: Duration::ZERO, taints: HashMap::new() }
    }
}

impl NodeLifecycleController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            arrivals: Mutex::default(),
            queue: Queue::new(),
            recorder: context.recorder("node-controller"),
            grace: context.config.node_monitor_grace,
            in_process_node: context.config.in_process_node.clone(),
            started: OnceLock::new(),
            heard: Mutex::default(),
            zones: Mutex::default(),
            given_up: Mutex::default(),
        });
        context.caches.leases.notify(&controller, Self::lease_changed);
        context.caches.nodes.notify(&controller, Self::node_changed);
        context.caches.pods.notify(&controller, Self::pod_changed);
        Workers::new("nodelifecycle", &controller, &controller.queue)
    }

    fn hear(&self, node: &str) {
        self.heard.lock().entry(node.to_owned()).or_default().at = Instant::now();
    }

    fn lease_changed(&self, change: &Change<'_, Lease>) {
        let name = &*change.key.name;
        let Some(lease) = change.new else {
            if self.caches.nodes.named(name).is_none() {
                self.heard.lock().remove(name);
            }
            return;
        };
        let renewed = |entry: Option<&Entry<Lease>>| entry.and_then(|e| e.value.spec.renew_time);
        if renewed(change.old) != renewed(change.new) {
            self.hear(name);
        }
        let seconds = lease.value.spec.lease_duration_seconds;
        let seconds = seconds.and_then(|seconds| u64::try_from(seconds).ok()).unwrap_or(0);
        let lasts = Duration::from_secs(seconds);
        let before = {
            let mut heard = self.heard.lock();
            std::mem::replace(&mut heard.entry(name.to_owned()).or_default().lasts, lasts)
        };
        if before != lasts {
            // The timer that runs was set for the other.
            self.queue.add(ObjectKey::new("", name));
        }
    }

    fn node_changed(&self, change: &Change<'_, Node>) {
        let beat = |entry: Option<&Entry<Node>>| {
            conditions::find(&entry?.value.status.conditions, "Ready")?.last_heartbeat_time
        };
        match change.new {
            None => self.node_gone(&change.key.name),
            Some(_) if change.old.is_none() || beat(change.old) != beat(change.new) => {
                self.hear(&change.key.name);
            }
            Some(_) => {}
        }
        let [old_zone, new_zone] =
            [change.old, change.new].map(|node| zones::counted_in(node?.object.labels()));
        let old = old_zone.as_deref().zip(change.old.map(is_ready));
        let new = new_zone.as_deref().zip(change.new.map(is_ready));
        let pace_changed = zones::recount(&mut self.zones.lock(), old, new);
        self.queue.add(change.key.clone());
        if pace_changed {
            for node in self.caches.nodes.by(term::NOT_READY) {
                self.queue.add(node.object.key());
            }
        }
    }

    /// One whose Lease is still there may only have been deleted by hand, and comes back with it.
    fn node_gone(&self, node: &str) {
        let lease = ObjectKey::new(NODE_LEASE_NAMESPACE, node);
        if self.caches.leases.get(&lease).is_none() {
            self.heard.lock().remove(node);
        }
    }

    /// A pod that comes to a tainted node, or changes what it tolerates.
    fn pod_changed(&self, change: &Change<'_, PodView>) {
        let Some(new) = change.new.filter(|pod| !pod.value.node_name.is_empty()) else {
            self.arrivals.lock().remove(change.key);
            return;
        };
        let same = change.old.is_some_and(|old| {
            old.value.node_name == new.value.node_name
                && old.value.tolerations == new.value.tolerations
                && old.value.ready == new.value.ready
        });
        if same {
            return;
        }
        let key = ObjectKey::new("", &*new.value.node_name);
        let Some(node) = self.caches.nodes.get(&key) else { return };
        let tainted = node.value.spec.taints.iter().any(|taint| taint.effect == NO_EXECUTE);
        if tainted && change.old.is_none_or(|old| old.value.node_name != new.value.node_name) {
            self.arrivals.lock().insert(change.key.clone(), Instant::now());
        }
        if tainted || !is_ready(&node) {
            self.queue.add(key);
        }
    }

    fn silent_in(&self, node: &str) -> Duration {
        let grace = self.grace_of(node);
        let heard = self.heard.lock();
        heard.get(node).map_or(grace, |heard| grace.saturating_sub(heard.at.elapsed()))
    }

    /// The kubelet in this process may be silent for the duration of its Lease. A long Lease of any
    /// other node is left over from a server that was renamed, restored or lost.
    fn grace_of(&self, node: &str) -> Duration {
        if self.in_process_node.as_deref() != Some(node) {
            return self.grace;
        }
        self.grace.max(self.heard.lock().get(node).map_or(Duration::ZERO, |heard| heard.lasts))
    }

    /// As in Kubernetes, tolerations count from when this controller first observed the taint.
    /// `timeAdded` would include an outage of the control plane, when no node could report. For the
    /// same reason, a node that is not ready keeps its pods for one grace period after the start.
    fn evicts_from(&self, node: &str, taint: &Taint, started: Instant, now: Instant) -> Instant {
        let key = timer_key(taint);
        let mut heard = self.heard.lock();
        let seen = heard.get_mut(node).map_or(now, |heard| *heard.taints.entry(key).or_insert(now));
        match [NOT_READY, UNREACHABLE].contains(&&*taint.key) {
            true => seen.max(started + self.grace),
            false => seen,
        }
    }

    fn forget_taints(&self, node: &Entry<Node>) {
        if let Some(heard) = self.heard.lock().get_mut(node.object.name()) {
            let taints = &node.value.spec.taints;
            heard.taints.retain(|key, _| {
                taints.iter().any(|taint| taint.effect == NO_EXECUTE && timer_key(taint) == *key)
            });
        }
    }

    fn plan(&self, node: &Entry<Node>) -> Plan {
        let name = node.object.name();
        let now = Instant::now();
        let started = *self.started.get_or_init(|| now);
        self.forget_taints(node);
        let silent_in = self.silent_in(name);
        // One that has just come says nothing yet.
        let known = conditions::find(&node.value.status.conditions, "Ready");
        let is_well = known.is_none_or(|ready| ready.status == "True") && !silent_in.is_zero();
        let (may_evict, again) = match is_well {
            true => (true, None),
            false => self.may_give_up(node),
        };
        let observed = Observed {
            node: &node.value,
            silent_in,
            may_evict,
            evicts_from: &|taint| self.evicts_from(name, taint, started, now).into_std(),
            arrived: &|pod| self.arrivals.lock().get(&pod.object.key()).map(|at| at.into_std()),
            now: SystemTime::now(),
            monotonic_now: now.into_std(),
        };
        let mut plan = plan::plan(&observed, || self.caches.pods.by(&term::node(name)));
        plan.recheck = plan.recheck.into_iter().chain(again).min();
        plan
    }

    /// Whether pods may have to leave this node, which is not ready; or else when it may be its turn.
    fn may_give_up(&self, node: &Entry<Node>) -> (bool, Option<Duration>) {
        let zone = zones::of(node.object.labels());
        let mut all = self.zones.lock().clone();
        // A silent node counts as not ready before its status says so.
        if is_ready(node) && zones::counted_in(node.object.labels()).is_some() {
            zones::recount(&mut all, Some((&zone, true)), Some((&zone, false)));
        }
        let Some(pace) = zones::pace(&all, &zone) else { return (false, None) };
        let ours = |taint: &Taint| [NOT_READY, UNREACHABLE].contains(&&*taint.key);
        if node.value.spec.taints.iter().any(|taint| taint.effect == NO_EXECUTE && ours(taint)) {
            return (true, None);
        }
        let mut given_up = self.given_up.lock();
        let passed = given_up.get(&zone).map(Instant::elapsed);
        match passed.map(|passed| pace.saturating_sub(passed)).filter(|left| !left.is_zero()) {
            Some(left) => (false, Some(left)),
            None => {
                given_up.insert(zone, Instant::now());
                (true, None)
            }
        }
    }

    async fn execute(&self, node: &Entry<Node>, actions: Vec<Action>) -> Result<()> {
        let mut latest = node.object.clone();
        // A pod whose writes a webhook rejects must not hold back the node's other pods.
        let mut failed = None;
        for action in actions {
            match action {
                Action::SetConditions(conditions) => {
                    let edit = |value: &mut Value| merge_conditions(value, &conditions);
                    latest = self.writer.update_status(&resource::NODES, &latest, edit).await?;
                    let grace = self.grace_of(latest.name());
                    tracing::warn!(node = latest.name(), ?grace, "node stopped sending heartbeats");
                    let message = format!("Node {} status is now: NodeNotReady", latest.name());
                    self.recorder.normal(&reference(&latest), "NodeNotReady", message);
                }
                Action::SetTaints(taints) => {
                    let edit = |value: &mut Value| value["spec"]["taints"] = json!(taints);
                    latest = self.writer.update(&resource::NODES, &latest, edit).await?;
                }
                Action::MarkPodNotReady(key) => {
                    failed = failed.or(self.mark_not_ready(&key).await.err())
                }
                Action::EvictPod(key) => failed = failed.or(self.evict(&key).await.err()),
            }
        }
        failed.map_or(Ok(()), Err)
    }

    async fn mark_not_ready(&self, key: &ObjectKey) -> Result<()> {
        let Some(pod) = self.caches.pods.get(key) else { return Ok(()) };
        let now = Timestamp::seconds(SystemTime::now());
        let edit = |value: &mut Value| {
            let conditions = value.pointer_mut("/status/conditions").and_then(Value::as_array_mut);
            for condition in conditions.into_iter().flatten() {
                if condition["type"] == "Ready" {
                    condition["status"] = "False".into();
                    condition["lastTransitionTime"] = json!(now);
                }
            }
        };
        unless_gone(self.writer.update_status(&resource::PODS, &pod.object, edit).await)?;
        self.recorder.warning(&reference(&pod.object), "NodeNotReady", "Node is not ready");
        Ok(())
    }

    async fn evict(&self, key: &ObjectKey) -> Result<()> {
        let Some(pod) = self.caches.pods.get(key) else { return Ok(()) };
        let message = format!("Marking for deletion Pod {key}");
        self.recorder.normal(&reference(&pod.object), "TaintManagerEviction", message);
        let why = "Taint manager: deleting due to NoExecute taint";
        let now = SystemTime::now();
        let edit = |value: &mut Value| disruption_target(value, "DeletionByTaintManager", why, now);
        if let Some(target) = self.live(&pod).await? {
            unless_gone(self.writer.update_status(&resource::PODS, &target, edit).await)?;
        }
        self.writer.delete_object(&resource::PODS, &pod.object).await
    }

    /// Marking it not ready may just have changed it.
    async fn live(&self, pod: &Pod) -> Result<Option<Arc<Object>>> {
        let target = Target::of(&resource::PODS, &pod.object);
        let live = self.writer.find(&target).await?;
        Ok(live.filter(|live| live.uid() == pod.object.uid()))
    }
}

/// `not-ready` and `unreachable` share a timer. Otherwise a node that alternates between them would
/// keep its pods permanently.
fn timer_key(taint: &Taint) -> (String, String) {
    let key = if taint.key == UNREACHABLE { NOT_READY } else { &taint.key };
    (key.to_owned(), taint.value.clone())
}

fn is_ready(node: &Entry<Node>) -> bool {
    node.value.is_ready()
}

fn unless_gone(result: Result<Arc<Object>>) -> Result<()> {
    match result {
        Err(failure) if failure.is_not_found() => Ok(()),
        other => other.map(drop),
    }
}

/// Changed conditions replace those of their type; fields unknown here stay in the others.
fn merge_conditions(node: &mut Value, conditions: &[Condition]) {
    let list = &mut node["status"]["conditions"];
    if !list.is_array() {
        *list = json!([]);
    }
    let Some(list) = list.as_array_mut() else { return };
    for condition in conditions {
        match list.iter_mut().find(|c| c["type"] == *condition.type_) {
            Some(known) if known["status"] == *condition.status => {}
            Some(known) => *known = json!(condition),
            None => list.push(json!(condition)),
        }
    }
}

impl Reconcile for NodeLifecycleController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(node) = self.caches.nodes.get(key) else { return Ok(Activation::default()) };
        let Plan { actions, recheck } = self.plan(&node);
        let activation = Activation::of(actions.len()).recheck(recheck);
        self.execute(&node, actions).await?;
        Ok(activation)
    }
}

#[cfg(test)]
mod tests {
    use skiff_client::testing::FakeApi;
    use tokio_util::sync::CancellationToken;

    use super::*;
    use crate::config::Config;

    /// The Lease of a node that speaks rarely goes, with its namespace or after the Node that was
    /// deleted by hand: that is no silence.
    #[tokio::test]
    async fn a_lease_taken_away_leaves_what_it_said() {
        check_deleted_leases("rare", "back").await;
        check_deleted_leases("back", "rare").await;
    }

    async fn check_deleted_leases(in_process: &str, other: &str) {
        let api = FakeApi::new();
        let node = |name: &str| json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "spec": {}});
        for name in ["rare", "back"] {
            let metadata = json!({"name": name, "namespace": NODE_LEASE_NAMESPACE});
            let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
                "metadata": metadata, "spec": {"leaseDurationSeconds": 3600}});
            api.put(&resource::LEASES, lease);
            api.put(&resource::NODES, node(name));
        }
        let shared: Arc<dyn skiff_client::Api> = api.clone();
        let config = Config { in_process_node: Some(in_process.into()), ..Config::default() };
        let context = Context::new(
            crate::accounts::Accounts { shared: shared.clone(), enabled: false },
            config,
        );
        let (caches, grace) = (context.caches.clone(), context.config.node_monitor_grace);
        let controller = NodeLifecycleController::new(&context).controller.clone();
        let (sender, mut heard) = tokio::sync::mpsc::unbounded_channel();
        let also = sender.clone();
        caches.nodes.subscribe(move |change| sender.send(change.new.is_some()).expect("heard"));
        caches.leases.subscribe(move |change| also.send(change.new.is_some()).expect("heard"));
        caches.start(&shared, &CancellationToken::new());
        for _ in 0..4 {
            assert_eq!(heard.recv().await, Some(true), "two Leases and two nodes");
        }
        api.remove(&resource::NODES, "", "back");
        assert_eq!(heard.recv().await, Some(false));
        api.put(&resource::NODES, node("back"));
        assert_eq!(heard.recv().await, Some(true));
        for name in ["rare", "back"] {
            api.remove(&resource::LEASES, NODE_LEASE_NAMESPACE, name);
            assert_eq!(heard.recv().await, Some(false));
            assert_eq!(controller.grace_of(in_process), Duration::from_secs(3600), "{name}");
            assert!(controller.silent_in(in_process) > Duration::from_secs(3500), "{name}");
            assert_eq!(controller.grace_of(other), grace, "{name}");
        }
        for name in ["rare", "back"] {
            api.remove(&resource::NODES, "", name);
            assert_eq!(heard.recv().await, Some(false));
        }
        assert!(controller.heard.lock().is_empty(), "nothing is kept of what is gone");
        assert_eq!(controller.grace_of(in_process), grace);
    }
}
