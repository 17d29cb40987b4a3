//! Executes admission and resizing: the pod's share of the node's resources and devices.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use skiff_client::event::Recorder;
use skiff_client::{Api, Target};
use skiff_proto::allocation::INFEASIBLE;
use skiff_proto::model::{Node, Pod};
use skiff_proto::resource;
use tokio::sync::Notify;

use super::Observed;
use crate::admission::pressure::NodePressure;
use crate::admission::{Admission, Capacity, asks_for_labels};
use crate::config::Config;
use crate::device::Devices;
use crate::host::apparmor;
use crate::host::cgroup::Cgroups;
use crate::pod::reference::{about_pod, find_container, pod_cgroup, pod_ref};
use crate::pod::resize::{self, Resize};
use crate::pod::status::Waiting;
use crate::pod::sync::AdmissionStage;
use crate::pod::{fields, resources};
use crate::ports::{ContainerState, Runtime};

pub struct AllocationDeps {
    pub api: Arc<dyn Api>,
    pub runtime: Arc<dyn Runtime>,
    pub config: Arc<Config>,
    pub recorder: Recorder,
    pub cgroups: Cgroups,
    pub admission: Arc<Admission>,
    pub pressure: Arc<NodePressure>,
    pub devices: Arc<Devices>,
    pub allocatable: Capacity,
    pub node_memory_bytes: i64,
}

pub struct Allocation {
    deps: Arc<AllocationDeps>,
    uid: String,
    state: Mutex<State>,
}

#[derive(Default)]
pub struct State {
    pub admission: AdmissionStage,
    pub resize: Resize,
}

impl Allocation {
    pub fn new(deps: Arc<AllocationDeps>, pod: &Pod) -> Self {
        Self { deps, uid: pod.metadata.uid.clone(), state: Mutex::default() }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// The pod with the resources that the node has reserved for it.
    pub fn allocated(&self, pod: &Arc<Pod>) -> Arc<Pod> {
        match self.deps.admission.allocation(&self.uid) {
            Some(allocated) if !resize::is_same(&pod.spec, &allocated.spec) => {
                Arc::new(resize::with_resources_of(pod, &allocated))
            }
            _ => pod.clone(),
        }
    }

    pub fn adopt(&self, pod: &Pod, containers: &[ContainerState]) {
        self.deps.admission.take_up(&Arc::new(resize::as_it_runs(pod, containers)));
        self.state().admission = AdmissionStage::Done;
    }

    pub async fn admit(&self, pod: &Arc<Pod>) -> Result<(), Waiting> {
        let AllocationDeps { config, pressure, admission, allocatable, .. } = &*self.deps;
        let labels = self.node_labels(pod).await;
        self.state().admission = AdmissionStage::NeedsDevices;
        if config.shutdown.has_begun() {
            let message = "Pod was rejected: Pod was rejected as the node is shutting down.";
            return Err(Waiting::new("NodeShutdown", message));
        }
        pressure.admit(pod)?;
        fields::refused(pod, apparmor::is_enabled(), &config.allowed_unsafe_sysctls)?;
        admission.admit(pod, *allocatable, &config.node_name, labels.as_ref())
    }

    /// `None` if they are not needed or cannot be read. The scheduler has checked them already.
    async fn node_labels(&self, pod: &Pod) -> Option<BTreeMap<String, String>> {
        if !asks_for_labels(pod) {
            return None;
        }
        let target = Target::one(&resource::NODES, "", &self.deps.config.node_name);
        let node: Node = self.deps.api.get(&target).await.ok()?.parse().ok()?;
        Some(node.metadata.labels.into_iter().collect())
    }

    pub async fn allocate_devices(&self, pod: &Pod) -> Result<(), Waiting> {
        self.state().admission = AdmissionStage::Done;
        Box::pin(self.deps.devices.admit(pod)).await
    }

    pub fn release(&self) {
        self.deps.admission.release(&self.uid);
        self.deps.devices.release(&self.uid);
    }

    /// If the resize is deferred, `wake` is notified when resources become free.
    pub fn reserve_resize(&self, pod: &Arc<Pod>, wake: &Arc<Notify>) {
        let AllocationDeps { config, recorder, cgroups, admission, allocatable, .. } = &*self.deps;
        let Err(why) = admission.resize(pod, *allocatable, wake) else {
            recorder.normal(
                &about_pod(pod),
                "ResizeStarted",
                resize::summary("started", pod, None),
            );
            self.state().resize = Resize { granted: true, ..Resize::default() };
            // The pod's limits must grow before those of its containers.
            return cgroups.raise(&pod_cgroup(config, pod), &resources::pod(&pod.spec));
        };
        if self.state().resize.pending.replace(why.clone()).as_ref() != Some(&why) {
            let reason =
                if why.reason == INFEASIBLE { "ResizeInfeasible" } else { "ResizeDeferred" };
            let text = resize::summary(&why.reason, pod, Some(&why.message));
            recorder.warning(&about_pod(pod), reason, text);
        }
    }

    pub fn cancel_resize(&self) {
        self.state().resize.pending = None;
        self.deps.admission.give_up(&self.uid);
    }

    /// Returns false if it must be retried, as when the container uses more than its new limit.
    pub async fn resize_container(&self, pod: &Pod, id: &str, name: &str) -> bool {
        let Some(container) = find_container(pod, name) else { return true };
        let resources = resources::container(&pod.spec, container, self.deps.node_memory_bytes);
        let annotations = resize::annotations(pod, container);
        let resized = self.deps.runtime.resize_container(id, &resources, &annotations).await;
        let error = resized.err().map(|error| error.to_string());
        let previous = std::mem::replace(&mut self.state().resize.error, error.clone());
        if error.is_some() && error != previous {
            let text = resize::summary("error", pod, error.as_deref());
            self.deps.recorder.warning(&about_pod(pod), "ResizeError", text);
        }
        error.is_none()
    }

    /// Lowers the pod's limits, now that those of its containers are lower.
    pub fn finish_resize(&self, pod: &Pod, observed: &Observed) {
        let AllocationDeps { config, recorder, cgroups, .. } = &*self.deps;
        self.state().resize = Resize::default();
        if observed.live_sandbox().is_some()
            && let Err(why) = cgroups.create(&pod_cgroup(config, pod), &resources::pod(&pod.spec))
        {
            tracing::warn!(pod = %pod_ref(pod), "failed to update the pod's cgroup limits: {why}");
        }
        recorder.normal(
            &about_pod(pod),
            "ResizeCompleted",
            resize::summary("completed", pod, None),
        );
    }
}
