//! Carries out DaemonSet plans, and wakes the sets that a change concerns.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use skiff_client::Queue;
use skiff_client::cache::{Change, Entry};
use skiff_client::event::reference;
use skiff_kit::backoff::Backoff;
use skiff_proto::model::{DaemonSet, DaemonSetStatus, Node};
use skiff_proto::{ObjectKey, Selector, resource};
use tokio::time::Instant;

use super::plan::{self, Action, Observed, Plan};
use super::pod::new_daemon_pod;
use crate::adoption;
use crate::caches::pod::PodView;
use crate::caches::store::removed;
use crate::caches::workload::keeps_spec;
use crate::caches::{Caches, Workload, read};
use crate::context::Context;
use crate::pace::Pace;
use crate::podcontrol::PodControl;
use crate::revisions::{History, REVISION_LABEL, Revision, RevisionControl};
use crate::timers::Timers;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer, compile};

/// As for ReplicaSets: pods that change one after the other are counted together.
const EACH: Duration = Duration::from_millis(5);
const LONGEST: Duration = Duration::from_millis(500);
/// How long a pod that has failed is left where it is. Upstream's.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LAST_PAUSE: Duration = Duration::from_secs(15 * 60);

pub struct DaemonSetController {
    writer: Writer,
    caches: Arc<Caches>,
    pods: PodControl,
    revisions: RevisionControl,
    queue: Arc<Queue<ObjectKey>>,
    pace: Pace,
    paced: Arc<Timers<ObjectKey>>,
    failed: Mutex<Failed>,
}

/// By the uid of the set and the node: the next pause, and when the last one is over.
type Failed = HashMap<String, HashMap<String, (Backoff, Instant)>>;

impl DaemonSetController {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let (sets, queue) = (&resource::DAEMON_SETS, Queue::by_namespace());
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            pods: PodControl::new(context, sets, "DaemonSet", "daemonset-controller"),
            revisions: RevisionControl::new(context, sets),
            pace: Pace::new(EACH, LONGEST),
            paced: Timers::new(&queue),
            queue,
            failed: Mutex::default(),
        });
        context.caches.daemon_sets.notify(&controller, Self::set_changed);
        context.caches.pods.notify(&controller, Self::pod_changed);
        context.caches.nodes.notify(&controller, Self::node_changed);
        controller.revisions.wake_on_deletion(&controller.queue, "DaemonSet");
        Workers::timed("daemonset", &controller, &controller.paced)
    }

    fn set_changed(&self, change: &Change<'_, Workload>) {
        // A changed set starts without the back-off of its earlier pods.
        let generation = |set: &Entry<_>| set.object.index.metadata.generation;
        let edited = change.old.filter(|old| change.new.map(generation) != Some(generation(old)));
        if let Some(old) = removed(change).or(edited) {
            self.failed.lock().remove(old.object.uid());
        }
        match keeps_spec(change) {
            // Otherwise each status write would start the next one at once.
            true => self.pace.wake(change.key.clone(), &self.queue, &self.paced),
            false => self.queue.add(change.key.clone()),
        }
    }

    fn wake(&self, set: ObjectKey) {
        self.pace.wake(set, &self.queue, &self.paced);
    }

    fn pod_changed(&self, change: &Change<'_, PodView>) {
        self.pods.observe(change).into_iter().for_each(|set| self.wake(set));
        let Some(pod) = change.new else { return };
        let sets = &self.caches.daemon_sets;
        for key in adoption::adopters(sets, &pod.object, |set| &set.selector) {
            self.queue.add(key);
        }
    }

    /// Where pods belong depends on labels and taints alone.
    fn node_changed(&self, change: &Change<'_, Node>) {
        let same = change.old.zip(change.new).is_some_and(|(old, new)| {
            old.object.labels() == new.object.labels()
                && old.value.spec.taints == new.value.spec.taints
        });
        if !same {
            self.caches.daemon_sets.list().iter().for_each(|set| self.wake(set.object.key()));
        }
    }

    fn pause(&self, set: &str, node: &str) -> Duration {
        let failed = self.failed.lock();
        let until = failed.get(set).and_then(|nodes| nodes.get(node)).map(|(_, until)| *until);
        until.map_or(Duration::ZERO, |until| until.saturating_duration_since(Instant::now()))
    }

    fn note_failure(&self, set: &str, node: &str) {
        let mut failed = self.failed.lock();
        let nodes = failed.entry(set.to_owned()).or_default();
        nodes.retain(|_, (_, until)| until.elapsed() < 2 * LAST_PAUSE);
        let new = || (Backoff::new(FIRST_PAUSE, LAST_PAUSE), Instant::now());
        let (backoff, until) = nodes.entry(node.to_owned()).or_insert_with(new);
        *until = Instant::now() + backoff.next();
    }

    async fn execute(
        &self,
        set: &Entry<DaemonSet>,
        hash: &str,
        actions: Vec<Action>,
    ) -> Result<()> {
        let owner = &*set.object;
        for action in actions {
            match action {
                Action::Adopt(key) => self.pods.adopt(owner, &key).await?,
                Action::Release(key) => self.pods.release(owner, &key).await?,
                Action::Tell { pod, node, failed } => self.tell(set, &pod, &node, failed),
                Action::Delete(keys) => self.pods.delete(owner, &keys).await?,
                Action::Create(nodes) => {
                    let template = &set.value.spec.template;
                    let pods = nodes.iter().map(|n| new_daemon_pod(owner, template, hash, n));
                    self.pods.create(owner, pods).await?;
                }
            }
        }
        Ok(())
    }

    fn tell(&self, set: &Entry<DaemonSet>, pod: &ObjectKey, node: &str, failed: bool) {
        let about = reference(&set.object);
        if failed {
            self.note_failure(set.object.uid(), node);
            let message =
                format!("Found failed daemon pod {pod} on node {node}, will try to kill it");
            self.pods.recorder.warning(&about, "FailedDaemonPod", message);
        } else {
            let message =
                format!("Found succeeded daemon pod {pod} on node {node}, will try to delete it");
            self.pods.recorder.normal(&about, "SucceededDaemonPod", message);
        }
    }

    async fn write_status(&self, set: &Entry<DaemonSet>, new: DaemonSetStatus) -> Result<()> {
        if set.value.status == new {
            return Ok(());
        }
        let pods = usize::try_from(new.desired_number_scheduled).unwrap_or(0);
        self.pace.wrote(&set.object.key(), pods);
        self.writer.set_status(&resource::DAEMON_SETS, &set.object, &new).await.map(drop)
    }

    /// Makes pods what they are to be, with the set's revisions at hand.
    async fn advance(
        &self,
        set: &Entry<DaemonSet>,
        selector: &Selector,
        revisions: &[Revision],
    ) -> Result<Activation> {
        let hash = revisions.last().map(hash_of).unwrap_or_default();
        let uid = set.object.uid();
        let nodes = self.caches.nodes.list();
        self.pace.scanned(&set.object.key(), nodes.len());
        let candidates = adoption::candidates(&self.caches.pods, &set.object);
        let settled = self.pods.settled(&set.object, &candidates).await?;
        let observed = Observed {
            set,
            selector,
            candidates,
            nodes: &nodes,
            hash,
            settled,
            pause: &|node| self.pause(uid, node),
            now: SystemTime::now(),
        };
        let Plan { actions, status, recheck, in_use } = plan::plan(observed);
        let activation = Activation::of(actions.len()).recheck(recheck);
        let outcome = self.execute(set, hash, actions).await;
        self.write_status(set, status).await?;
        outcome?;
        let in_use = |r: &&Revision| hash_of(r) == hash || in_use.iter().any(|h| h == hash_of(r));
        let live: HashSet<&str> =
            revisions.iter().filter(in_use).map(|r| r.object.name()).collect();
        let limit = set.value.spec.revision_history_limit;
        self.revisions.truncate(revisions, &live, limit).await?;
        Ok(activation.at_latest(self.pods.expectations.recheck(&set.object.key())))
    }
}

/// How pods say that they are of a revision.
fn hash_of(revision: &Revision) -> &str {
    let labels = revision.object.labels();
    labels.get(REVISION_LABEL).map_or(revision.object.name(), String::as_str)
}

impl Reconcile for DaemonSetController {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        // What belongs to one that is being removed is the garbage collector's.
        let set = self.caches.daemon_sets.get(key).filter(|set| !set.object.is_terminating());
        let set = set.as_ref().and_then(read::<DaemonSet, _>);
        let Some(set) = set else {
            self.pods.expectations.forget(key);
            return Ok(Activation::default());
        };
        let spec = &set.value.spec;
        let selector = compile(&spec.selector, key)?;
        let collisions = set.value.status.collision_count;
        let history = self.revisions.history(&set.object, &selector, &spec.template, collisions);
        match history.await? {
            History::Known(revisions) => self.advance(&set, &selector, &revisions).await,
            History::Collision(next) => {
                let mut status = set.value.status.clone();
                status.collision_count = Some(next);
                self.write_status(&set, status).await?;
                Ok(Activation::of(1))
            }
        }
    }
}
