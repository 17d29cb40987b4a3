//! The end of a pod: preStop hooks and stop signals within its grace period, sidecars last;
//! then sandbox and network, the API object, and everything on disk. Every step may be
//! repeated, and a shorter grace period asked for meanwhile counts at once.

use std::cmp::Reverse;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use skiff_client::{DeleteOptions, Target};
use skiff_kit::backoff::Backoff;
use skiff_proto::model::{Container, Pod};
use skiff_proto::resource;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::context::{about_container, about_pod, find_container};
use super::execute::SyncError;
use super::log_links;
use super::plan::is_sidecar;
use super::volumes::release_images;
use super::worker::{Desired, Observed, Worker};
use crate::edge;
use crate::ports::{ContainerState, Phase, RuntimeError};
use crate::volume;

const FIRST_RETRY: Duration = Duration::from_millis(500);
const LAST_RETRY: Duration = Duration::from_secs(30);
/// The least time between the stop signal and SIGKILL for a container that has spent its grace
/// period in its preStop hook or waiting for other containers.
pub const MIN_STOP_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_GRACE_SECS: i64 = 30;
/// Longer than anybody waits, and what clocks can add without running over.
const GRACE_MAX_SECS: i64 = i32::MAX as i64;
/// After so many failures in a row with what is left on the disk of a pod that is gone otherwise, it is among the
/// orphans: they are looked at again and again, and no worker waits for it.
const DISK_TRIES: u32 = 5;

/// A number of seconds that a user wrote.
pub fn bounded_grace(seconds: i64) -> Duration {
    Duration::from_secs(seconds.clamp(0, GRACE_MAX_SECS) as u64)
}

/// How long the pod may take from now on.
fn grace(desired: &Desired) -> Duration {
    let spec = desired.pod.spec.termination_grace_period_seconds.unwrap_or(DEFAULT_GRACE_SECS);
    let seconds = desired.pod.metadata.deletion_grace_period_seconds.unwrap_or(spec);
    // Deleted by force: nobody waits for it any more.
    let is_forced = desired.removed && !crate::static_pod::is_static(&desired.pod);
    let seconds = if is_forced { seconds.min(1) } else { seconds };
    bounded_grace(seconds)
}

impl Worker {
    /// Returns when nothing of the pod is left.
    pub async fn terminate(&self, mut updates: watch::Receiver<Desired>) {
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        let mut disk_failures = 0;
        loop {
            let desired = updates.borrow_and_update().clone();
            let ended = self.terminate_once(&desired);
            let again = tokio::select! {
                biased;
                changed = shorter(&mut updates, grace(&desired)) => {
                    tracing::debug!(pod = %self.pod_ref.name, changed, "grace period shortened");
                    continue;
                }
                result = ended => result,
            };
            match again {
                Ok(()) => return,
                Err(why) => {
                    let wait = backoff.next();
                    tracing::warn!(pod = %self.pod_ref.name, ?wait, "failed to terminate the pod; retrying: {why}");
                    if matches!(why, SyncError::Files { .. }) {
                        disk_failures += 1;
                        if disk_failures == DISK_TRIES {
                            return;
                        }
                    } else {
                        let text = format!("error killing pod: {why}");
                        self.ctx.recorder.warning(&about_pod(&desired.pod), "FailedKillPod", text);
                    }
                    tokio::time::sleep(wait).await;
                }
            }
        }
    }

    async fn terminate_once(&self, desired: &Desired) -> Result<(), SyncError> {
        let pod = &desired.pod;
        let observed = self.look_quietly().await.map_err(SyncError::State)?;
        self.prober.only_readiness();
        self.write_status(pod, &observed, SystemTime::now());
        tokio::select! {
            biased;
            killed = self.kill_containers(pod, &observed, grace(desired)) => killed?,
            () = self.report_while_stopping(pod) => {}
        }
        self.prober.stop();
        let observed = self.look(pod).await?;
        self.prober.stop();
        self.stop_sandboxes(&observed).await?;
        self.memory().terminated = true;
        let observed = self.look_quietly().await.map_err(SyncError::State)?;
        self.write_status(pod, &observed, SystemTime::now());
        for sandbox in &observed.sandboxes {
            let removed = self.ctx.runtime.remove_sandbox(&sandbox.id).await;
            removed.map_err(|why| SyncError::Remove {
                what: format!("sandbox {}", sandbox.id),
                why,
            })?;
        }
        self.sweep_network().await?;
        // Before the object goes: who comes in its place may be here at once, and wants the same port.
        self.ctx.admission.release(&self.pod_ref.uid);
        self.ctx.devices.release(&self.pod_ref.uid);
        if !desired.removed {
            self.writer.flush().await;
            self.delete_object(pod).await;
        }
        self.clean_disk(pod).await
    }

    /// Reports readiness changes and exits during the grace period. Never returns.
    async fn report_while_stopping(&self, pod: &Pod) {
        loop {
            self.handle.wake.notified().await;
            // The final status is written after the sandbox has stopped.
            if let Ok(observed) = self.look(pod).await
                && observed.containers.iter().any(|c| c.phase == Phase::Running)
            {
                self.write_status(pod, &observed, SystemTime::now());
            }
        }
    }

    /// The last delete; finalizers may keep the object longer, which is not ours to wait for.
    async fn delete_object(&self, pod: &Pod) {
        let target = Target::one(&resource::PODS, &pod.metadata.namespace, &pod.metadata.name);
        let options = DeleteOptions {
            grace_period_seconds: Some(0),
            uid: pod.metadata.uid.clone(),
            ..Default::default()
        };
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        loop {
            match self.ctx.api.delete(&target, &options).await {
                Ok(_) => return,
                Err(status) if status.is_not_found() || status.is_conflict() => return,
                Err(status) => {
                    let wait = backoff.next();
                    tracing::warn!(pod = %self.pod_ref.name, ?wait, "failed to delete the pod from the API server; retrying: {status}");
                    tokio::time::sleep(wait).await;
                }
            }
        }
    }

    /// Stops all running containers. Their preStop hooks all start at once. A sidecar gets its stop
    /// signal after the main containers and the sidecars declared after it have exited.
    pub async fn kill_containers(
        &self,
        pod: &Arc<Pod>,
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
                let result = self.kill_one(pod, state, grace, turn).await;
                stopped.cancel();
                result
            });
        }
        join_all(stops).await.into_iter().collect()
    }

    async fn kill_one(
        &self,
        pod: &Arc<Pod>,
        state: &ContainerState,
        grace: Duration,
        turn: impl Future<Output = ()>,
    ) -> Result<(), SyncError> {
        match find_container(pod, &state.name) {
            Some(container) => {
                let text = format!("Stopping container {}", state.name);
                self.end_in_turn(pod, container, &state.id, &text, grace, turn).await
            }
            None => self.stop(&state.name, &state.id, grace).await,
        }
    }

    /// Hook first, then the stop signal, all within `grace`.
    pub async fn end_container(
        &self,
        pod: &Pod,
        container: &Container,
        id: &str,
        message: &str,
        grace: Duration,
    ) -> Result<(), SyncError> {
        self.end_in_turn(pod, container, id, message, grace, async {}).await
    }

    /// Between the hook and the signal, waits for `turn` or the end of the grace period.
    async fn end_in_turn(
        &self,
        pod: &Pod,
        container: &Container,
        id: &str,
        message: &str,
        grace: Duration,
        turn: impl Future<Output = ()>,
    ) -> Result<(), SyncError> {
        let about = about_container(pod, container);
        self.ctx.recorder.normal(&about, "Killing", message);
        self.ctx.holds.pod_stops(&pod.metadata.uid);
        let deadline = Instant::now() + grace;
        let has_hook = container.lifecycle.as_ref().is_some_and(|l| l.pre_stop.is_some());
        let mut min_timeout = grace.min(MIN_STOP_TIMEOUT);
        let first = self.memory().hooked.insert(id.to_owned());
        if has_hook && first && !grace.is_zero() {
            self.pre_stop(pod, container, id, grace).await;
            min_timeout = MIN_STOP_TIMEOUT;
        }
        let _ = tokio::time::timeout_at(deadline, turn).await;
        let timeout = deadline.saturating_duration_since(Instant::now()).max(min_timeout);
        self.stop(&container.name, id, timeout).await
    }

    async fn stop(&self, name: &str, id: &str, grace: Duration) -> Result<(), SyncError> {
        match self.ctx.runtime.stop_container(id, grace).await {
            Ok(()) | Err(RuntimeError::NotFound { .. }) => Ok(()),
            Err(why) => Err(SyncError::Stop { name: name.to_owned(), why }),
        }
    }

    /// Takes down a network that was made but never got its sandbox.
    async fn sweep_network(&self) -> Result<(), SyncError> {
        let (uid, dir) = (&self.pod_ref.uid, self.ctx.config.pod_dir(&self.pod_ref.uid));
        let Some(key) = super::prepare::noted_network(&dir, uid).await else { return Ok(()) };
        self.ctx.network.tear_down(&self.pod_ref, &key).await.map_err(SyncError::Network)
    }

    async fn clean_disk(&self, pod: &Pod) -> Result<(), SyncError> {
        let dirs = (
            self.ctx.config.pod_dir(&self.pod_ref.uid),
            self.ctx.config.pod_log_dir(&self.pod_ref),
        );
        release_images(&*self.ctx.runtime, &dirs.0, &self.pod_ref.uid).await;
        let (cgroups, group) = (self.ctx.cgroups.clone(), self.cgroup_parent(pod));
        let has_drivers = volume::csi::is_used(&dirs.0);
        let clean = move || {
            if let Err(why) = cgroups.remove(&group) {
                tracing::warn!(group, "failed to remove the pod's cgroup: {why}");
            }
            remove_files(&dirs.1, &dirs.0)
        };
        let what = self.pod_ref.to_string();
        let cleaned = edge::blocking("kubelet-volume", what.clone(), clean).await;
        if has_drivers {
            self.ctx.attached_volumes.notify();
        }
        let operation = "clean up after";
        cleaned.flatten().map_err(|why| SyncError::Files { operation, what, why })
    }
}

/// Containers with a smaller key stop first: all but sidecars, then sidecars from last to first.
fn stop_order(pod: &Pod, name: &str) -> Option<Reverse<usize>> {
    pod.spec.init_containers.iter().position(|c| c.name == name && is_sidecar(c)).map(Reverse)
}

/// Volumes and logs. The pod's folder goes last: by it the rest is found again.
pub fn remove_files(logs: &Path, pod_dir: &Path) -> std::io::Result<()> {
    volume::tear_down(pod_dir)?;
    log_links::remove(logs);
    remove_dir(logs)?;
    volume::remove(pod_dir)
}

fn remove_dir(path: &Path) -> std::io::Result<()> {
    match std::fs::remove_dir_all(path) {
        // A name that no folder can have has none.
        Err(why) if !matches!(why.kind(), ErrorKind::NotFound | ErrorKind::InvalidFilename) => {
            Err(why)
        }
        _ => Ok(()),
    }
}

/// Returns when the pod is to end sooner than `grace` allowed.
async fn shorter(updates: &mut watch::Receiver<Desired>, grace_now: Duration) -> bool {
    loop {
        if updates.changed().await.is_err() {
            return std::future::pending().await;
        }
        if grace(&updates.borrow()) < grace_now {
            return true;
        }
    }
}
