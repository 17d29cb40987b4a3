//! Carries out ReplicaSet plans, and wakes the sets that a change concerns.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use skiff_client::Queue;
use skiff_client::cache::{Change, Entry};
use skiff_proto::model::{ReplicaSet, ReplicaSetStatus};
use skiff_proto::{Model, Object, ObjectKey, Resource, resource};

use super::plan::{self, Action, Observed, Plan};
use super::status;
use crate::adoption;
use crate::caches::pod::{Pod, PodView, controller_of};
use crate::caches::workload::keeps_spec;
use crate::caches::{Caches, Store, Workload, read_as, term};
use crate::context::Context;
use crate::pace::Pace;
use crate::podcontrol::{PodControl, new_pod};
use crate::timers::Timers;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Failure, Result, Writer, compile};

/// A set of six pods waits 30 ms after its status was written, one of a hundred half a second:
/// while they become ready one after the other, each would write its status and its Deployment's.
const EACH: Duration = Duration::from_millis(5);
const LONGEST: Duration = Duration::from_millis(500);

type Parse = fn(&Object) -> std::result::Result<ReplicaSet, serde_json::Error>;

/// Of ReplicaSets, or of ReplicationControllers, which are the same but for their selector.
pub struct ReplicaSetController {
    writer: Writer,
    resource: Resource,
    sets: Arc<Store<Workload>>,
    parse: Parse,
    caches: Arc<Caches>,
    pods: PodControl,
    queue: Arc<Queue<ObjectKey>>,
    pace: Pace,
    /// Sets whose pods have changed since a status that was written just now.
    paced: Arc<Timers<ObjectKey>>,
}

impl ReplicaSetController {
    pub fn replica_sets(context: &Context) -> Arc<Workers<Self>> {
        let pods = PodControl::new(
            context,
            &resource::REPLICA_SETS,
            "ReplicaSet",
            "replicaset-controller",
        );
        let (sets, parse): (_, Parse) = (&context.caches.replica_sets, |set| set.parse());
        Self::new("replicaset", context, resource::REPLICA_SETS, (sets, parse), pods)
    }

    pub fn replication_controllers(context: &Context) -> Arc<Workers<Self>> {
        let pods = PodControl::new(
            context,
            &resource::REPLICATION_CONTROLLERS,
            "ReplicationController",
            "replication-controller",
        );
        let sets = (&context.caches.replication_controllers, as_replica_set as Parse);
        let resource = resource::REPLICATION_CONTROLLERS;
        Self::new("replicationcontroller", context, resource, sets, pods)
    }

    fn new(
        name: &'static str,
        context: &Context,
        resource: Resource,
        (sets, parse): (&Arc<Store<Workload>>, Parse),
        pods: PodControl,
    ) -> Arc<Workers<Self>> {
        let queue = Queue::by_namespace();
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            resource,
            sets: sets.clone(),
            parse,
            caches: context.caches.clone(),
            pods,
            pace: Pace::new(EACH, LONGEST),
            paced: Timers::new(&queue),
            queue,
        });
        controller.sets.notify(&controller, Self::set_changed);
        context.caches.pods.notify(&controller, Self::pod_changed);
        Workers::timed(name, &controller, &controller.paced)
    }

    fn set_changed(&self, change: &Change<'_, Workload>) {
        match keeps_spec(change) {
            // Otherwise each status write would start the next one at once.
            true => self.pace.wake(change.key.clone(), &self.queue, &self.paced),
            false => self.queue.add(change.key.clone()),
        }
    }

    fn pod_changed(&self, change: &Change<'_, PodView>) {
        for set in self.pods.observe(change) {
            self.pace.wake(set, &self.queue, &self.paced);
        }
        let Some(pod) = change.new else { return };
        for key in adoption::adopters(&self.sets, &pod.object, |set| &set.selector) {
            self.queue.add(key);
        }
    }

    /// The pods of all sets with the same controller, this one included.
    fn related(&self, set: &Entry<ReplicaSet>) -> Vec<Pod> {
        let owned = |set: &Object| self.caches.pods.by(&term::owner(set.uid()));
        match controller_of(&set.object) {
            Some(owner) => {
                let siblings = self.sets.by(&term::owner(&owner.uid));
                siblings.iter().flat_map(|set| owned(&set.object)).collect()
            }
            None => owned(&set.object),
        }
    }

    async fn execute(
        &self,
        set: &Entry<ReplicaSet>,
        actions: Vec<Action>,
    ) -> std::result::Result<(), (&'static str, Failure)> {
        let owner = &*set.object;
        for action in actions {
            let (reason, done) = match action {
                Action::Adopt(key) => ("", self.pods.adopt(owner, &key).await),
                Action::Release(key) => ("", self.pods.release(owner, &key).await),
                Action::Create(count) => {
                    let pod = new_pod(owner, &set.value.spec.template);
                    let pods = std::iter::repeat_n(&pod, count);
                    ("FailedCreate", self.pods.create(owner, pods).await)
                }
                Action::Delete(keys) => ("FailedDelete", self.pods.delete(owner, &keys).await),
            };
            done.map_err(|failure| (reason, failure))?;
        }
        Ok(())
    }

    async fn write_status(&self, set: &Entry<ReplicaSet>, status: ReplicaSetStatus) -> Result<()> {
        if set.value.status == status {
            return Ok(());
        }
        let replicas = usize::try_from(status.replicas).unwrap_or(0);
        self.pace.wrote(&set.object.key(), replicas);
        self.writer.set_status(&self.resource, &set.object, &status).await?;
        Ok(())
    }
}

/// A ReplicationController is a ReplicaSet of a time before label selectors.
fn as_replica_set(controller: &Object) -> std::result::Result<ReplicaSet, serde_json::Error> {
    let mut value: Value = controller.parse()?;
    let labels = value["spec"]["selector"].take();
    value["spec"]["selector"] = json!({"matchLabels": labels});
    ReplicaSet::from_value(&value)
}

impl Reconcile for ReplicaSetController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let set = self.sets.get(key).and_then(|set| read_as(&set, self.parse));
        let Some(set) = set else {
            self.pods.expectations.forget(key);
            return Ok(Activation::default());
        };
        let selector = compile(&set.value.spec.selector, key)?;
        let now = SystemTime::now();
        let candidates = adoption::candidates(&self.caches.pods, &set.object);
        self.pace.scanned(key, candidates.len());
        let settled = self.pods.settled(&set.object, &candidates).await?;
        let observed = Observed { set: &set, selector: &selector, candidates, settled, now };
        let Plan { actions, mut status, recheck } = plan::plan(observed, || self.related(&set));
        if self.resource == resource::REPLICATION_CONTROLLERS {
            // Its status has no such field.
            status.terminating_replicas = None;
        }
        let activation = Activation::of(actions.len()).recheck(recheck);
        let moves = |action: &Action| matches!(action, Action::Create(_) | Action::Delete(_));
        let moved = actions.iter().any(moves);
        let outcome = self.execute(&set, actions).await;
        let activation = activation.at_latest(self.pods.expectations.recheck(key));
        if moved && outcome.is_ok() {
            // The pods' own events bring the next look, whose status counts them.
            return Ok(activation);
        }
        match &outcome {
            Err((reason, failure)) if !reason.is_empty() => {
                let message = failure.status().map(ToString::to_string).unwrap_or_default();
                status::report_failure(&mut status, Some((reason, message)), now);
            }
            Err(_) => {}
            Ok(()) => status::report_failure(&mut status, None, now),
        }
        self.write_status(&set, status).await?;
        outcome.map(|()| activation).map_err(|(_, failure)| failure)
    }
}
