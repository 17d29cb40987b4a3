//! Taking the Job's finalizer off pods, and off those that no Job counts any more: their Job is
//! gone or has ended, or they are no longer its own.

use std::sync::Arc;

use skiff_client::cache::Change;
use skiff_client::{Queue, Target};
use skiff_proto::{Object, ObjectKey, resource};

use crate::caches::job::JobView;
use crate::caches::job::facts::{TRACKING, is_tracked};
use crate::caches::pod::{PodView, controller_of};
use crate::caches::store::removed;
use crate::caches::{Caches, term};
use crate::context::Context;
use crate::worker::{Activation, Reconcile, Workers};
use crate::write::{Result, Writer, remove_finalizer};

/// Others write to a pod as well: its kubelet, who deletes it.
const MAX_TRIES: usize = 16;

pub async fn untrack(writer: &Writer, pod: &Arc<Object>) -> Result<()> {
    let target = Target::of(&resource::PODS, pod);
    let mut seen = pod.clone();
    let mut tries = 0;
    loop {
        tries += 1;
        let edit = |value: &mut serde_json::Value| remove_finalizer(value, TRACKING);
        match writer.update(&resource::PODS, &seen, edit).await {
            Err(failure) if failure.is_race() && tries < MAX_TRIES => {}
            other => return other.map(drop),
        }
        match writer.find(&target).await? {
            Some(now) if now.uid() == pod.uid() && is_tracked(&now) => seen = now,
            _ => return Ok(()),
        }
    }
}

/// Frees pods that would otherwise stay forever.
pub struct StrayPods {
    writer: Writer,
    caches: Arc<Caches>,
    queue: Arc<Queue<ObjectKey>>,
}

impl StrayPods {
    pub fn new(context: &Context) -> Arc<Workers<Self>> {
        let controller = Arc::new(Self {
            writer: context.writer.clone(),
            caches: context.caches.clone(),
            queue: Queue::by_namespace(),
        });
        context.caches.pods.notify(&controller, Self::pod_changed);
        context.caches.jobs.notify(&controller, Self::job_changed);
        Workers::new("job-stray-pods", &controller, &controller.queue)
    }

    fn pod_changed(&self, change: &Change<'_, PodView>) {
        if change.new.is_some_and(|pod| is_tracked(&pod.object) && self.is_stray(&pod.object)) {
            self.queue.add(change.key.clone());
        }
    }

    fn job_changed(&self, change: &Change<'_, JobView>) {
        let Some(job) = removed(change).or(change.new.filter(|job| job.value.finished)) else {
            return;
        };
        let pods = self.caches.pods.by(&term::owner(job.object.uid()));
        let tracked = pods.iter().filter(|pod| is_tracked(&pod.object));
        tracked.for_each(|pod| self.queue.add(pod.object.key()));
    }

    fn is_stray(&self, pod: &Object) -> bool {
        let Some(owner) = controller_of(pod) else { return true };
        // Another controller counts this pod.
        if (&*owner.api_version, &*owner.kind) != ("batch/v1", "Job") {
            return false;
        }
        let job = self.caches.jobs.get(&ObjectKey::new(pod.namespace(), &*owner.name));
        job.is_none_or(|job| job.object.uid() != owner.uid || job.value.finished)
    }
}

impl Reconcile for StrayPods {
    type Key = ObjectKey;

    async fn reconcile(&self, key: &ObjectKey) -> Result<Activation> {
        let Some(pod) = self.caches.pods.get(key) else { return Ok(Activation::default()) };
        if !is_tracked(&pod.object) || !self.is_stray(&pod.object) {
            return Ok(Activation::default());
        }
        untrack(&self.writer, &pod.object).await?;
        Ok(Activation::of(1))
    }
}
