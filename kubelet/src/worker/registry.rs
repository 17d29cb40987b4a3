//! Which pods have a worker: those that the API binds to this node, until they have finished. A handler of the pod
//! cache and of the runtime's events, it only hands on what pods should be, and wakes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use skiff_kit::edge::{self, Pauses};
use skiff_proto::Object;
use skiff_proto::model::Pod;
use tokio::sync::{Notify, mpsc};
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::exit_record::ExitRecord;
use super::handle::{Desired, WorkerHandle};
use super::sync::{Outcome, Worker, WorkerDeps};
use crate::config::shutdown::Grace;
use crate::pod::plan::is_terminal;
use crate::pod::reference::{about_pod, pod_ref};
use crate::pod::source::is_static_uid;
use crate::pod::status::conditions::of_others;
use crate::ports::{PodRef, RuntimeEvent};

/// The safety net under lost events.
const RELOOK: Duration = Duration::from_secs(300);

pub struct Workers {
    deps: Arc<WorkerDeps>,
    shutdown: CancellationToken,
    workers: Mutex<HashMap<String, Arc<WorkerHandle>>>,
    /// The UIDs of the pods that have an exit record and no worker. Locked after `workers`.
    finished: Mutex<HashSet<String>>,
    powers_off: CancellationToken,
    /// A sandbox or container without a worker was heard of.
    pub orphans: Arc<Notify>,
    pub static_pod_ended: Notify,
}

impl Workers {
    pub fn new(deps: Arc<WorkerDeps>, shutdown: CancellationToken) -> Arc<Self> {
        Arc::new(Self {
            deps,
            shutdown,
            powers_off: CancellationToken::new(),
            static_pod_ended: Notify::new(),
            workers: Mutex::default(),
            finished: Mutex::default(),
            orphans: Arc::default(),
        })
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<String, Arc<WorkerHandle>>> {
        self.workers.lock()
    }

    pub fn has(&self, uid: &str) -> bool {
        self.lock().contains_key(uid)
    }

    /// True for a pod with a worker, and for a finished pod that is not deleted.
    pub fn knows(&self, uid: &str) -> bool {
        let workers = self.lock();
        workers.contains_key(uid) || self.finished.lock().contains(uid)
    }

    pub fn get(&self, uid: &str) -> Option<Arc<WorkerHandle>> {
        self.lock().get(uid).cloned()
    }

    /// All that have a worker.
    pub fn by_priority(&self) -> Vec<(i32, Arc<WorkerHandle>)> {
        let workers = self.lock();
        let priority = |handle: &WorkerHandle| handle.desired.borrow().pod.spec.priority;
        workers.values().map(|handle| (priority(handle).unwrap_or(0), handle.clone())).collect()
    }

    /// Stops all containers, those of critical pods last. The workers then do nothing more, and
    /// report no status.
    pub async fn power_off(&self, grace: Grace) {
        self.deps.containers.runtime.begin_power_off();
        self.powers_off.cancel();
        for group in grace.groups(self.by_priority()) {
            for handle in &group.pods {
                handle.request_power_off(group.grace);
            }
            for handle in &group.pods {
                handle.powered_off.cancelled().await;
            }
        }
    }

    /// Where the API's pods come in. A pod of a known name and another uid is another pod.
    pub fn changed(self: &Arc<Self>, old: Option<&Object>, new: Option<Arc<Pod>>) {
        if let Some(old) = old
            && new.as_ref().is_none_or(|new| new.metadata.uid != old.uid())
        {
            self.remove(old);
        }
        if let Some(pod) = new {
            self.update(&pod.metadata.uid, Desired::new(pod.clone()));
        }
    }

    fn remove(&self, pod: &Object) {
        let workers = self.lock();
        if let Some(handle) = workers.get(pod.uid()) {
            handle.mark_removed();
        } else if self.finished.lock().remove(pod.uid()) {
            self.deps.sandbox.logs.expire_later(PodRef {
                namespace: pod.namespace().to_owned(),
                name: pod.name().to_owned(),
                uid: pod.uid().to_owned(),
            });
        }
    }

    pub fn add_static(self: &Arc<Self>, pod: Arc<Pod>) {
        self.update(&pod.metadata.uid, Desired::new(pod.clone()));
    }

    pub fn remove_static(&self, uid: &str) {
        if let Some(handle) = self.lock().get(uid) {
            handle.mark_removed();
        }
    }

    /// Directs the status of a static pod to this mirror pod.
    pub fn set_mirror(&self, uid: &str, mirror: &Arc<Pod>) {
        if let Some(handle) = self.lock().get(uid) {
            handle.in_api.send_if_modified(|known| {
                !Arc::ptr_eq(&std::mem::replace(known, mirror.clone()), mirror)
            });
        }
    }

    fn update(self: &Arc<Self>, uid: &str, desired: Desired) {
        let mut workers = self.lock();
        if let Some(handle) = workers.get(uid) {
            handle.desired.send_if_modified(|known| {
                if known.removed || (known.is_deleted() && !desired.is_deleted()) {
                    // This worker never learns the new version, so it cannot write to the pod.
                    (known.removed, known.restored) = (true, Some(desired.pod));
                    return true;
                }
                handle.in_api.send_replace(desired.pod.clone());
                let news = !only_status_changed(&known.pod, &desired.pod);
                *known = desired;
                news
            });
            return;
        }
        self.start(&mut workers, uid, desired);
    }

    /// True if the pod has finished, and neither the API nor the node waits for anything. The
    /// sweep for orphans removes what an interrupted release has left.
    fn needs_no_worker(&self, desired: &Desired) -> bool {
        let metadata = &desired.pod.metadata;
        is_terminal(&desired.pod)
            && !desired.removed
            && metadata.deletion_grace_period_seconds.unwrap_or(0) == 0
            && ExitRecord::exists(&self.deps.sandbox.config, &metadata.uid)
    }

    /// Starts a worker, if the pod needs one.
    fn start(
        self: &Arc<Self>,
        workers: &mut HashMap<String, Arc<WorkerHandle>>,
        uid: &str,
        desired: Desired,
    ) {
        if self.needs_no_worker(&desired) {
            self.finished.lock().insert(uid.to_owned());
            return;
        }
        self.finished.lock().remove(uid);
        let handle = Arc::new(WorkerHandle::new(desired));
        workers.insert(uid.to_owned(), handle.clone());
        let (pods, uid) = (self.clone(), uid.to_owned());
        skiff_kit::spawn(async move {
            let outcome = pods.work(&handle).await;
            handle.confirm_stop();
            handle.powered_off.cancel();
            Box::pin(pods.deps.forget(&uid)).await;
            pods.finish(&uid, outcome);
            if is_static_uid(&uid) {
                pods.static_pod_ended.notify_one();
            }
            if pods.deps.volumes.config.pod_dir(&uid).exists() {
                pods.orphans.notify_one();
            }
        });
    }

    /// Removes a worker that has ended, and starts another if its pod has changed meanwhile.
    fn finish(self: &Arc<Self>, uid: &str, outcome: Option<Outcome>) {
        let mut workers = self.lock();
        let Some(handle) = workers.remove(uid) else { return };
        let desired = handle.desired.borrow().clone();
        if outcome == Some(Outcome::Finished) {
            self.start(&mut workers, uid, desired);
        } else if let Some(pod) = desired.restored {
            self.start(&mut workers, uid, Desired::new(pod));
        }
    }

    /// Returns `None` if the kubelet stops. A worker that panics is followed by another one after a
    /// pause: all that it remembered can be lost.
    async fn work(&self, handle: &Arc<WorkerHandle>) -> Option<Outcome> {
        let mut pauses = Pauses::default();
        let object = pod_ref(&handle.desired.borrow().pod).to_string();
        loop {
            let begun = Instant::now();
            let worker = async {
                tokio::select! {
                    outcome = Worker::new(self.deps.clone(), handle.clone()).run(&self.powers_off) => Some(outcome),
                    () = self.shutdown.cancelled() => None,
                }
            };
            let span = tracing::info_span!("pod", object = %object);
            let panicked = match edge::caught("kubelet", &object, worker).instrument(span).await {
                Ok(outcome) => return outcome,
                Err(panicked) => panicked,
            };
            let (pod, was_ending) = {
                let desired = handle.desired.borrow();
                (desired.pod.clone(), desired.is_deleted())
            };
            let text = format!("Error syncing pod, skipping: {panicked}");
            self.deps.recorder.warning(&about_pod(&pod), "FailedSync", text);
            let mut updates = handle.desired.subscribe();
            tokio::select! {
                () = tokio::time::sleep(pauses.after(begun.elapsed())) => {}
                _ = updates.wait_for(|desired| desired.is_deleted() && !was_ending) => {}
                () = self.shutdown.cancelled() => return None,
            }
        }
    }

    pub fn wake(&self, uid: &str) -> bool {
        let workers = self.lock();
        let handle = workers.get(uid);
        handle.iter().for_each(|handle| handle.wake.notify_one());
        handle.is_some()
    }

    pub fn wake_all(&self) {
        self.lock().values().for_each(|handle| handle.wake.notify_one());
        self.orphans.notify_one();
    }

    /// Follows the runtime until its events end.
    pub async fn follow_forever(&self, events: mpsc::Receiver<RuntimeEvent>) {
        let events = tokio::sync::Mutex::new(events);
        edge::forever("kubelet", "events", || async {
            self.follow(&mut *events.lock().await).await
        })
        .await;
    }

    async fn follow(&self, events: &mut mpsc::Receiver<RuntimeEvent>) {
        let mut relook = tokio::time::interval(RELOOK);
        relook.tick().await;
        loop {
            tokio::select! {
                event = events.recv() => match event {
                    Some(RuntimeEvent { pod: Some(pod) }) => {
                        if !self.wake(&pod.uid) {
                            self.orphans.notify_one();
                        }
                    }
                    Some(RuntimeEvent { pod: None }) => self.wake_all(),
                    None => return,
                },
                _ = relook.tick() => self.wake_all(),
            }
        }
    }
}

/// The echo of our own status needs no look.
fn only_status_changed(old: &Pod, new: &Pod) -> bool {
    let (a, b) = (&old.metadata, &new.metadata);
    old.spec == new.spec
        && of_others(old).eq(of_others(new))
        && old.status.resource_claim_statuses == new.status.resource_claim_statuses
        && a.labels == b.labels
        && a.annotations == b.annotations
        && a.deletion_timestamp == b.deletion_timestamp
        && a.deletion_grace_period_seconds == b.deletion_grace_period_seconds
        && a.generation == b.generation
}
