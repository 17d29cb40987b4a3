//! The worker's side of a resize: asks the node for room, has the runtime change what runs, and tells.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_proto::allocation::INFEASIBLE;
use skiff_proto::model::Pod;

use super::context::{about_pod, find_container};
use super::resize::{self, RESOURCES_ANNOTATION, Resize};
use super::worker::{Observed, Worker};
use crate::admission::Capacity;
use crate::resources;

/// Between tries to change a container, as when it uses more memory than it is to have.
const RETRY: Duration = Duration::from_secs(10);

impl Worker {
    /// The pod as the node has set room aside for it: while a resize waits, its containers keep what
    /// they have.
    pub fn allocate(&self, pod: &Arc<Pod>) -> Arc<Pod> {
        let (uid, recorder) = (&self.pod_ref.uid, &self.ctx.recorder);
        let Some(allocated) = self.ctx.admission.allocation(uid) else { return pod.clone() };
        if resize::is_same(&pod.spec, &allocated.spec) {
            if self.memory().resize.pending.take().is_some() {
                self.ctx.admission.give_up(uid);
            }
            return pod.clone();
        }
        let capacity = Capacity { size: self.ctx.allocatable, pods: self.ctx.config.max_pods };
        match self.ctx.admission.resize(pod, capacity, &self.handle.wake) {
            Ok(()) => {
                let text = resize::summary("started", pod, None);
                recorder.normal(&about_pod(pod), "ResizeStarted", text);
                self.memory().resize = Resize { granted: true, ..Resize::default() };
                // Before its containers may use more, the pod must.
                self.ctx.cgroups.raise(&self.cgroup_parent(pod), &resources::pod(&pod.spec));
                pod.clone()
            }
            Err(why) => {
                let known = self.memory().resize.pending.replace(why.clone());
                if known.as_ref() != Some(&why) {
                    let infeasible = why.reason == INFEASIBLE;
                    let reason = if infeasible { "ResizeInfeasible" } else { "ResizeDeferred" };
                    let text = resize::summary(&why.reason, pod, Some(&why.message));
                    recorder.warning(&about_pod(pod), reason, text);
                }
                Arc::new(resize::with_resources_of(pod, &allocated))
            }
        }
    }

    /// Gives a running container what the pod says now.
    pub async fn resize(&self, pod: &Pod, id: &str, name: &str) {
        let Some(container) = find_container(pod, name) else { return };
        let resources = resources::container(&pod.spec, container, self.ctx.node.memory_bytes);
        let note = BTreeMap::from([(RESOURCES_ANNOTATION.to_owned(), resize::note(container))]);
        let changed = self.ctx.runtime.resize_container(id, &resources, &note).await;
        let mut memory = self.memory();
        let Err(why) = changed else {
            memory.retries.remove(name);
            memory.resize.error = None;
            return;
        };
        let why = why.to_string();
        memory.retries.insert(name.to_owned(), SystemTime::now() + RETRY);
        if memory.resize.error.replace(why.clone()).as_ref() != Some(&why) {
            let text = resize::summary("error", pod, Some(&why));
            self.ctx.recorder.warning(&about_pod(pod), "ResizeError", text);
        }
    }

    /// Once all containers run with what they are to have, the pod gives back what it has too much.
    pub fn finish_resize(&self, pod: &Pod, observed: &Observed) {
        let granted = self.memory().resize.granted;
        if !granted || resize::is_in_progress(pod, &observed.containers) {
            return;
        }
        self.memory().resize = Resize::default();
        if observed.live_sandbox().is_some() {
            let (group, limits) = (self.cgroup_parent(pod), resources::pod(&pod.spec));
            if let Err(why) = self.ctx.cgroups.create(&group, &limits) {
                tracing::warn!(pod = %self.pod_ref, "failed to update the pod's cgroup limits: {why}");
            }
        }
        let text = resize::summary("completed", pod, None);
        self.ctx.recorder.normal(&about_pod(pod), "ResizeCompleted", text);
    }
}
