//! Stops and removes a pod's containers.

use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use skiff_proto::model::{Container, Pod};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::containers::Containers;
use super::error::SyncError;
use super::{Observed, pod_logs};
use crate::host::edge;
use crate::pod::history::Exit;
use crate::pod::plan::{Kill, role};
use crate::pod::reference::{about_container, find_container};
use crate::pod::restart::{policy, restarts_after_kill};
use crate::pod::termination::{MIN_STOP_TIMEOUT, kill_grace, stop_order};
use crate::ports::{ContainerState, Phase, PodRef, RuntimeError};

impl Containers {
    /// Stops all running containers. Their preStop hooks all start at once. A sidecar gets its stop
    /// signal after the main containers and the sidecars declared after it have exited.
    pub async fn stop_all(
        &self,
        pod: &Pod,
        observed: &Observed,
        grace: Duration,
    ) -> Result<(), SyncError> {
        let mut running = Vec::new();
        for state in &observed.containers {
            if state.phase == Phase::Running {
                running.push((state, stop_order(pod, &state.name), CancellationToken::new()));
            }
        }
        let mut stops = Vec::new();
        for (state, order, stopped) in &running {
            let running = &running;
            let turn = async move {
                for (_, other_order, other_stopped) in running {
                    if other_order < order {
                        other_stopped.cancelled().await;
                    }
                }
            };
            stops.push(async move {
                let text = format!("Stopping container {}", state.name);
                let result = match find_container(pod, &state.name) {
                    Some(container) => {
                        self.stop(pod, container, &state.id, &text, grace, turn).await
                    }
                    None => self.signal(&state.name, &state.id, grace).await,
                };
                stopped.cancel();
                result
            });
        }
        join_all(stops).await.into_iter().collect()
    }

    pub async fn kill(&self, pod: &Pod, id: &str, name: &str, why: Kill) -> Result<(), SyncError> {
        let Some(container) = find_container(pod, name) else { return Ok(()) };
        let restarts = restarts_after_kill(pod, container, why);
        if restarts {
            self.state().history.require_restart(name, id);
        }
        let text = why.message(name, role(pod, name), restarts);
        self.stop(pod, container, id, &text, kill_grace(pod, container, why), async {}).await
    }

    /// Runs the preStop hook, waits for `turn`, and sends the stop signal, all within `grace`.
    pub async fn stop(
        &self,
        pod: &Pod,
        container: &Container,
        id: &str,
        message: &str,
        grace: Duration,
        turn: impl Future<Output = ()>,
    ) -> Result<(), SyncError> {
        let about = about_container(pod, container);
        self.deps.recorder.normal(&about, "Killing", message);
        self.deps.holds.pod_stops(&pod.metadata.uid);
        let deadline = Instant::now() + grace;
        let hook = container.lifecycle.as_ref().and_then(|hooks| hooks.pre_stop.as_ref());
        // An eviction or a shutdown has no time to spare.
        let is_urgent = grace.is_zero() || self.handle.stop_request().is_some();
        let mut min_timeout =
            if is_urgent { grace.min(MIN_STOP_TIMEOUT) } else { MIN_STOP_TIMEOUT };
        let first = self.state().hooked.insert(id.to_owned());
        if let Some(hook) = hook
            && first
            && !grace.is_zero()
        {
            self.hooks(pod, container, id).pre_stop(hook, grace).await;
            min_timeout = MIN_STOP_TIMEOUT;
        }
        let _ = tokio::time::timeout_at(deadline, turn).await;
        let timeout = deadline.saturating_duration_since(Instant::now()).max(min_timeout);
        self.signal(&container.name, id, timeout).await
    }

    async fn signal(&self, name: &str, id: &str, grace: Duration) -> Result<(), SyncError> {
        match self.deps.runtime.stop_container(id, grace).await {
            Ok(()) | Err(RuntimeError::NotFound { .. }) => Ok(()),
            Err(why) => Err(SyncError::Stop { name: name.to_owned(), why }),
        }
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
            && let Err(why) = self.signal(&container.name, id, Duration::ZERO).await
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
