//! Stops and removes a pod's containers.

use std::time::{Duration, SystemTime};

use skiff_kit::edge;
use skiff_proto::model::Pod;

use super::containers::Containers;
use super::error::SyncError;
use super::stopper::signal;
use super::{Observed, pod_logs};
use crate::pod::history::Exit;
use crate::pod::plan::{Kill, role};
use crate::pod::reference::find_container;
use crate::pod::restart::{policy, restarts_after_kill};
use crate::pod::termination::kill_grace;
use crate::ports::{ContainerState, Phase, PodRef, RuntimeError};

impl Containers {
    pub async fn stop_all(
        &self,
        pod: &Pod,
        observed: &Observed,
        grace: Duration,
    ) -> Result<(), SyncError> {
        self.stopper(pod).stop_all(&observed.containers, grace).await
    }

    pub async fn kill(&self, pod: &Pod, id: &str, name: &str, why: Kill) -> Result<(), SyncError> {
        let Some(container) = find_container(pod, name) else { return Ok(()) };
        let restarts = restarts_after_kill(pod, container, why);
        if restarts {
            self.state().history.require_restart(name, id);
        }
        let text = why.message(name, role(pod, name), restarts);
        let grace = kill_grace(pod, container, why);
        self.stopper(pod).stop(container, id, &text, grace, async {}).await
    }

    /// A container that is stopped with its sandbox has not completed, even if it exits with 0.
    pub fn require_restarts(&self, pod: &Pod, observed: &Observed) {
        for state in observed.containers.iter().filter(|state| state.phase == Phase::Running) {
            let container = pod.spec.containers.iter().find(|c| c.name == state.name);
            if container.is_some_and(|container| policy(pod, container) == "OnFailure") {
                self.state().history.require_restart(&state.name, &state.id);
            }
        }
    }

    pub fn skip_pre_stop_hooks(&self, observed: &Observed) {
        self.state().hooked.extend(observed.containers.iter().map(|state| state.id.clone()));
    }

    /// Records the exits of a sandbox's containers, before the runtime forgets them.
    pub fn record_exits(&self, observed: &Observed, sandbox: &str) {
        let mut state = self.state();
        for container in observed.containers.iter().filter(|c| c.sandbox_id == sandbox) {
            let message = state.messages.get(&container.id).map_or("", String::as_str);
            if let Some(exit) = Exit::of(container, message).or_else(|| killed(container)) {
                state.history.remember(&container.name, exit);
            }
        }
    }

    /// Removes a container and its log.
    pub async fn remove(&self, observed: &Observed, id: &str) -> Result<(), SyncError> {
        let Some(container) = observed.containers.iter().find(|c| c.id == id) else {
            return Ok(());
        };
        self.state().discarded = (container.phase == Phase::Created).then(|| id.to_owned());
        if container.phase != Phase::Exited
            && let Err(why) = signal(&*self.deps.runtime, &container.name, id, Duration::ZERO).await
        {
            tracing::debug!(container = id, "removing a container that did not stop: {why}");
        }
        let removed = self.deps.runtime.remove_container(id).await;
        self.state().discarded = None;
        match removed {
            Ok(()) | Err(RuntimeError::NotFound { .. }) => {}
            Err(why) => return Err(SyncError::Remove { what: format!("container {id}"), why }),
        }
        for file in crate::host::cri_log::files(&container.log_path) {
            // What stays is removed with the pod.
            let _ = tokio::fs::remove_file(file).await;
        }
        Ok(())
    }

    pub async fn remove_logs(&self, pod: &PodRef) {
        let dir = self.deps.config.pod_log_dir(pod);
        let removed =
            edge::blocking("kubelet-logs", pod.to_string(), move || pod_logs::remove_dirs(&[dir]));
        if let Err(why) = removed.await.flatten() {
            tracing::warn!(%pod, "failed to remove the pod's logs: {why}");
        }
    }
}

/// The exit of a container that is removed with its sandbox.
fn killed(state: &ContainerState) -> Option<Exit> {
    if state.phase == Phase::Created {
        return None;
    }
    let mut gone = state.clone();
    gone.phase = Phase::Exited;
    gone.finished_at = Some(state.finished_at.unwrap_or_else(SystemTime::now));
    Exit::of(&gone, "")
}
