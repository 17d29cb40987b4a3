//! One task a pod. It is woken by a change of the pod, of an object it refers to, of the
//! runtime, of a probe, or by a timer; it reads everything again, plans, executes, and looks
//! once more until nothing is left to do. Nothing is carried by the wake-up itself.
//!
//! ```text
//!          ┌──────────── woken ────────────┐
//!          ▼                               │
//!   look ─▶ status ─▶ plan ─▶ execute ─▶ (look)   nothing to do: sleep
//!          deleted ─▶ terminate ─▶ gone
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use skiff_kit::backoff::Backoff;
use skiff_kit::clock::{Steps, Stopwatch};
use skiff_proto::model::Pod;
use tokio::sync::{Notify, watch};
use tokio_util::sync::CancellationToken;

use super::context::{
    Context, about_container, capability_args, find_container, full_name, network_key, pod_ref,
};
use super::execute::SyncError;
use super::history::{Exit, History, latest};
use super::message::termination_message;
use super::plan::{self, Action};
use super::resize::Resize;
use crate::eviction::worker::Eviction;
use crate::ports::{ContainerState, Phase, PodRef, RuntimeError, SandboxState};
use crate::probe::prober::Prober;
use crate::shutdown::{Farewell, TERMINATED, TERMINATED_MESSAGE};
use crate::status::writer::Writer;
use crate::status::{self, Waiting};
use crate::volume::MountedVolumes;

/// After a failure of the runtime, the network or a volume.
const FIRST_RETRY: Duration = Duration::from_millis(500);
const LAST_RETRY: Duration = Duration::from_secs(60);
/// A pull that failed says so for a moment before it says that it waits.
const SHOW_FAILURE: Duration = Duration::from_secs(2);
/// The logger of an ended container writes what it still holds within this.
const LOGGER_PATIENCE: Duration = Duration::from_secs(5);
/// Looks in a row without sleeping; a plan that never settles is a bug, not a reason to spin.
const MAX_LOOKS: usize = 64;

/// What the pod should be, from the API.
#[derive(Clone)]
pub struct Desired {
    pub pod: Arc<Pod>,
    /// It is no longer in the API.
    pub removed: bool,
}

/// How others reach the worker of a pod.
pub struct WorkerHandle {
    pub wake: Arc<Notify>,
    pub desired: watch::Sender<Desired>,
    /// The same pod, but a change of its status alone is news, too.
    pub in_api: watch::Sender<Arc<Pod>>,
    /// Stops the pod before the host goes down, or for an eviction.
    pub farewell: Farewell,
    pub eviction: Eviction,
}

/// The pod as the runtime has it.
#[derive(Debug, Clone, Default)]
pub struct Observed {
    pub sandboxes: Vec<SandboxState>,
    pub containers: Vec<ContainerState>,
}

impl Observed {
    pub fn live_sandbox(&self) -> Option<&SandboxState> {
        let live = self.sandboxes.iter().filter(|s| s.phase == Phase::Running);
        live.max_by_key(|s| (s.attempt, s.created_at))
    }
}

/// What a worker remembers between looks. Everything here can be lost: it is read again or
/// only shortens a wait.
#[derive(Default)]
pub struct Memory {
    pub history: History,
    pub waiting: BTreeMap<String, Waiting>,
    pub retries: BTreeMap<String, SystemTime>,
    /// The time since the pod's start, for `activeDeadlineSeconds`.
    pub active: Option<Stopwatch>,
    /// Termination messages by container id.
    pub messages: BTreeMap<String, String>,
    pub pod_ips: Vec<IpAddr>,
    /// The network of this sandbox attempt has been asked for its addresses.
    pub network_of: Option<u32>,
    pub failed: Option<Waiting>,
    pub resize: Resize,
    pub metrics: crate::stats::metrics::PodMetrics,
    /// The node has decided whether it takes the pod.
    pub admitted: bool,
    pub terminated: bool,
    /// Ends for which a back-off was announced.
    pub announced: BTreeMap<String, u32>,
    /// Containers whose preStop hook has run: it runs once.
    pub hooked: BTreeSet<String>,
    /// Containers that never ran and are being removed: how they end says nothing of the pod.
    pub discarded: BTreeSet<String>,
    pub volumes: MountedVolumes,
    /// Versions of what the volumes were made from.
    pub volumes_of: Option<Vec<String>>,
    /// The pod has ended, and has no volumes any more.
    pub volumes_gone: bool,
}

pub struct Worker {
    pub ctx: Arc<Context>,
    pub handle: Arc<WorkerHandle>,
    pub pod_ref: PodRef,
    pub memory: Mutex<Memory>,
    pub writer: Writer,
    pub prober: Prober,
    /// Ends waits that make no sense once the pod is to go.
    pub ending: CancellationToken,
}

impl Worker {
    pub fn new(ctx: Arc<Context>, handle: Arc<WorkerHandle>) -> Self {
        let pod = handle.desired.borrow().pod.clone();
        let writer = Writer::start(ctx.api.clone(), handle.in_api.subscribe());
        let prober = Prober::new(ctx.clone(), handle.wake.clone());
        prober.inherit(&pod.status);
        let history = History::from_status(&pod.status, SystemTime::now());
        let pod_ips = pod.status.pod_ips.iter().filter_map(|ip| ip.ip.parse().ok()).collect();
        let memory = Mutex::new(Memory { history, pod_ips, ..Default::default() });
        let ending = CancellationToken::new();
        Self { pod_ref: pod_ref(&pod), ctx, handle, memory, writer, prober, ending }
    }

    pub fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
    }

    /// A step of the pod's start: the log's timestamps say what takes long.
    pub fn trace(&self, step: &str) {
        tracing::debug!(pod = %self.pod_ref, "{step}");
    }

    /// Works until the pod is gone, or until shutdown, which leaves its containers running.
    pub async fn run(self) {
        let ended = self.ctx.shutdown.clone();
        let work = async {
            tokio::select! {
                () = self.work() => {}
                () = self.limit_local_storage() => {}
            }
        };
        ended.run_until_cancelled(work).await;
    }

    async fn work(&self) {
        let mut updates = self.handle.desired.subscribe();
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        let mut steps = Steps::subscribe();
        // Before any other wait: after a restart, garbage collection starts right away.
        let pod = updates.borrow().pod.clone();
        Box::pin(async move { self.protect_images(&pod).await }).await;
        loop {
            let desired = updates.borrow_and_update().clone();
            if desired.removed || desired.pod.metadata.deletion_timestamp.is_some() {
                self.ending.cancel();
                return Box::pin(self.terminate(updates)).await;
            }
            // Apart, so that a pod at rest does not keep the memory of all that it may ever do.
            let wait = match Box::pin(self.sync(&desired.pod, &mut updates)).await {
                Ok(wait) => {
                    backoff.reset();
                    wait
                }
                Err(error) => {
                    let retry = backoff.next();
                    tracing::warn!(pod = %self.pod_ref.name, namespace = %self.pod_ref.namespace, ?retry, "{error}");
                    Some(SystemTime::now() + retry)
                }
            };
            tokio::select! {
                () = self.handle.wake.notified() => {}
                _ = updates.changed() => {}
                () = sleep_until(wait) => {}
                () = steps.next() => self.memory().retries.clear(),
            }
        }
    }

    /// Brings the pod where it should be; returns when to look again even if nothing happens.
    async fn sync(
        &self,
        pod: &Arc<Pod>,
        updates: &mut watch::Receiver<Desired>,
    ) -> Result<Option<SystemTime>, SyncError> {
        let operation = if self.memory().admitted { "sync" } else { "create" };
        let _timer = crate::stats::metrics::POD_SYNCS.timer([operation]);
        for _ in 0..MAX_LOOKS {
            if updates.has_changed().unwrap_or(false) {
                return Ok(Some(SystemTime::now()));
            }
            let observed = self.look(pod).await?;
            self.admit(pod, &observed).await;
            self.heed_shutdown();
            let pod = &self.allocate(pod);
            self.protect_images(pod).await;
            self.refresh_volumes(pod, &observed).await?;
            let now = SystemTime::now();
            let actions = self.plan(pod, &observed, now);
            self.write_status(pod, &observed, now);
            self.release_volumes(&observed).await;
            let wait = match actions.last() {
                Some(Action::WaitUntil(at)) => Some(*at),
                _ => None,
            };
            if actions.iter().all(|action| matches!(action, Action::WaitUntil(_))) {
                self.clean_up_for_eviction(pod, &observed).await?;
                if self.handle.farewell.grace().is_some() {
                    self.writer.flush().await;
                    self.handle.farewell.end();
                }
                self.finish_resize(pod, &observed);
                self.announce_back_off(pod, &observed, now);
                let renew = |_| self.ctx.tokens.renew_at(&self.pod_ref.uid);
                let wait = earliest(wait, observed.live_sandbox().and_then(renew));
                return Ok(earliest(wait, self.soften_failures()));
            }
            self.trace("executing a sync plan");
            self.execute_watching(pod, &observed, actions, updates).await?;
        }
        tracing::error!(pod = %self.pod_ref.name, "pod sync did not converge; retrying later");
        Ok(Some(SystemTime::now() + LAST_RETRY))
    }

    /// A pod that is evicted, or whose host goes down, has failed: whoever made it makes another one elsewhere.
    fn heed_shutdown(&self) {
        if self.handle.farewell.grace().is_some() && !is_over(&self.writer) {
            let why = self.handle.eviction.failure();
            let why = why.unwrap_or_else(|| Waiting::new(TERMINATED, TERMINATED_MESSAGE));
            self.memory().failed.get_or_insert(why);
        }
    }

    /// Keeps the pod's images from being removed for as long as it may start a container.
    async fn protect_images(&self, pod: &Pod) {
        let has_ended = self.memory().failed.is_some() || is_over(&self.writer);
        match has_ended {
            true => crate::image_gc::release(&self.ctx, &self.pod_ref.uid).await,
            false => crate::image_gc::protect(&self.ctx, pod).await,
        }
    }

    /// Executes, and keeps the status true meanwhile: pulls and hooks can take long.
    async fn execute_watching(
        &self,
        pod: &Arc<Pod>,
        observed: &Observed,
        actions: Vec<Action>,
        updates: &mut watch::Receiver<Desired>,
    ) -> Result<(), SyncError> {
        let executed = self.execute(pod, observed, actions);
        tokio::pin!(executed);
        loop {
            tokio::select! {
                biased;
                result = &mut executed => return result,
                _ = updates.changed() => {
                    // Seen again by the caller.
                    updates.mark_changed();
                    // The current step finishes first, but a deletion, now or later, ends its waits.
                    let mut later = updates.clone();
                    let deleted = async move { later.wait_for(is_ending).await.is_ok() };
                    tokio::select! {
                        biased;
                        true = deleted => self.ending.cancel(),
                        result = &mut executed => return result,
                    }
                    return executed.await;
                }
                () = self.handle.wake.notified() => {
                    if let Ok(observed) = self.look(pod).await {
                        self.write_status(pod, &observed, SystemTime::now());
                    }
                }
            }
        }
    }

    /// Reads the pod's state from the runtime, and what follows from it.
    pub async fn look(&self, pod: &Pod) -> Result<Observed, SyncError> {
        let (sandboxes, mut containers) =
            self.ctx.runtime.pod_state(&self.pod_ref.uid).await.map_err(SyncError::State)?;
        containers.retain(|container| !self.memory().discarded.contains(&container.id));
        self.memory().history.correct(&containers);
        let observed = Observed { sandboxes, containers };
        self.learn_addresses(pod, &observed).await;
        self.read_messages(pod, &observed).await;
        let ips = self.memory().pod_ips.clone();
        self.prober.reconcile(pod, &observed.containers, &ips);
        Ok(observed)
    }

    pub fn plan(&self, pod: &Pod, observed: &Observed, now: SystemTime) -> Vec<Action> {
        let results = self.prober.results();
        let out_of_range = self.is_out_of_range(observed);
        let mut memory = self.memory();
        let begun = self.writer.last().start_time.map(|start| {
            now - memory.active.get_or_insert_with(|| Stopwatch::new(start.system_time())).elapsed()
        });
        let actions = plan::plan(&plan::Input {
            pod,
            sandboxes: &observed.sandboxes,
            containers: &observed.containers,
            history: &memory.history,
            probes: &results,
            retries: &memory.retries,
            ended: memory.failed.is_some() || is_over(&self.writer),
            out_of_range,
            begun,
            now,
        });
        let deadline = Action::KillPod { why: plan::KillPod::DeadlineExceeded };
        if actions.contains(&deadline) {
            let text = "Pod was active on the node longer than the specified deadline";
            memory.failed = Some(Waiting::new("DeadlineExceeded", text));
        }
        actions
    }

    /// Whether the live sandbox has an address that is in none of the node's ranges. A pod of the
    /// host's network has no addresses of its own.
    fn is_out_of_range(&self, observed: &Observed) -> bool {
        let Some(sandbox) = observed.live_sandbox() else { return false };
        if self.memory().network_of != Some(sandbox.attempt) {
            return false;
        }
        let ranges = self.ctx.network.ranges();
        let is_outside = |ip: &IpAddr| !ranges.iter().any(|range| range.contains(*ip));
        !ranges.is_empty() && self.memory().pod_ips.iter().any(is_outside)
    }

    pub fn write_status(&self, pod: &Pod, observed: &Observed, now: SystemTime) {
        let results = self.prober.results();
        let previous = self.writer.last();
        let memory = self.memory();
        let host_ips = self.ctx.config.node_ips();
        let ips = if pod.spec.host_network { &host_ips } else { &memory.pod_ips };
        let status = status::pod_status(&status::Input {
            pod,
            previous: &previous,
            sandboxes: &observed.sandboxes,
            containers: &observed.containers,
            history: &memory.history,
            probes: &results,
            waiting: &memory.waiting,
            messages: &memory.messages,
            pod_ips: ips,
            host_ips: &host_ips,
            failed: memory.failed.as_ref(),
            resize: &memory.resize,
            terminated: memory.terminated,
            now,
        });
        memory.metrics.update(pod, &previous, &status, memory.volumes.len());
        // Before anybody hears of it: who comes in the pod's place may be here at once.
        if matches!(status.phase.as_str(), "Succeeded" | "Failed") {
            self.ctx.admission.release(&self.pod_ref.uid);
            self.ctx.devices.release(&self.pod_ref.uid);
        }
        self.writer.write(status);
    }

    /// After a restart of the kubelet the addresses of a running pod are asked for once.
    async fn learn_addresses(&self, pod: &Pod, observed: &Observed) {
        let Some(sandbox) = observed.live_sandbox() else { return };
        let known = self.memory().network_of == Some(sandbox.attempt);
        if known || pod.spec.host_network || sandbox.network_namespace.is_none() {
            return;
        }
        let key = network_key(&self.pod_ref, sandbox.attempt);
        // It was made with what can be read.
        let Ok(wanted) = capability_args(pod) else { return };
        match self.ctx.network.set_up(&self.pod_ref, &key, &wanted).await {
            Ok(network) => {
                let mut memory = self.memory();
                memory.pod_ips = network.ips;
                memory.network_of = Some(sandbox.attempt);
            }
            Err(why) => {
                tracing::warn!(pod = %self.pod_ref.name, "failed to read the pod's IP addresses: {why}")
            }
        }
    }

    /// Reads each ended container's message once.
    async fn read_messages(&self, pod: &Pod, observed: &Observed) {
        for state in observed.containers.iter().filter(|c| c.phase == Phase::Exited) {
            if self.memory().messages.contains_key(&state.id) {
                continue;
            }
            let container = find_container(pod, &state.name);
            let policy = container.map_or("", |c| c.termination_message_policy.as_str());
            let logged = async {
                let settled = self.ctx.runtime.settle(&state.id);
                let settled = tokio::time::timeout(LOGGER_PATIENCE, settled).await;
                if let Ok(Err(why)) = settled {
                    tracing::debug!(
                        container = state.id,
                        "the container's log may be incomplete: {why}"
                    );
                }
            };
            let message = termination_message(state, policy, logged).await;
            self.memory().messages.insert(state.id.clone(), message);
        }
        let mut memory = self.memory();
        memory.messages.retain(|id, _| observed.containers.iter().any(|c| c.id == *id));
    }

    /// One event for each end that is waited out.
    fn announce_back_off(&self, pod: &Pod, observed: &Observed, now: SystemTime) {
        let mut memory = self.memory();
        for container in pod.spec.init_containers.iter().chain(&pod.spec.containers) {
            let name = &container.name;
            let running =
                latest(&observed.containers, name).is_some_and(|c| c.phase == Phase::Running);
            let exit = plan::last_exit(&observed.containers, &memory.history, name);
            let Some(exit) = exit.filter(|_| !running) else { continue };
            let starts = plan::should_start(
                pod,
                &observed.containers,
                &memory.history,
                container,
                Some(&exit),
            );
            let waits = plan::not_before(&observed.containers, &exit, container, now) > now;
            if !starts || !waits || memory.announced.get(name) == Some(&exit.attempt) {
                continue;
            }
            memory.announced.insert(name.clone(), exit.attempt);
            let text = format!(
                "Back-off restarting failed container {name} in pod {}",
                full_name(&self.pod_ref)
            );
            self.ctx.recorder.warning(&about_container(pod, container), "BackOff", text);
        }
    }

    /// `ErrImagePull` becomes `ImagePullBackOff` after a moment; returns when.
    fn soften_failures(&self) -> Option<SystemTime> {
        let now = SystemTime::now();
        let mut memory = self.memory();
        let mut soonest = None;
        let pod = self.handle.desired.borrow().pod.clone();
        let Memory { waiting, retries, .. } = &mut *memory;
        for (name, why) in waiting.iter_mut().filter(|(_, why)| why.reason == "ErrImagePull") {
            let Some(retry) = retries.get(name).filter(|retry| **retry > now) else { continue };
            let container = find_container(&pod, name);
            let image = container.map_or("", |c| c.image.as_str());
            let text = format!("Back-off pulling image {image:?}");
            if let Some(about) = container.map(|c| about_container(&pod, c)) {
                self.ctx.recorder.normal(&about, "BackOff", text.clone());
                self.ctx.recorder.warning(&about, "Failed", "Error: ImagePullBackOff".to_owned());
            }
            *why =
                Waiting::new("ImagePullBackOff", format!("{text}: ErrImagePull: {}", why.message));
            soonest = earliest(soonest, Some((now + SHOW_FAILURE).min(*retry)));
        }
        soonest
    }

    /// Keeps what matters of containers whose records are about to go.
    pub fn remember(&self, containers: &[ContainerState]) {
        let mut memory = self.memory();
        for state in containers {
            let message = memory.messages.get(&state.id).cloned().unwrap_or_default();
            let exit = Exit::of(state, &message).or_else(|| killed(state));
            if let Some(exit) = exit {
                memory.history.remember(&state.name, exit);
            }
        }
    }

    /// The pod's containers alone: its addresses, messages and probes stay as they were.
    pub async fn look_quietly(&self) -> Result<Observed, RuntimeError> {
        let (sandboxes, containers) = self.ctx.runtime.pod_state(&self.pod_ref.uid).await?;
        self.memory().history.correct(&containers);
        Ok(Observed { sandboxes, containers })
    }
}

/// A container that went together with its sandbox.
fn killed(state: &ContainerState) -> Option<Exit> {
    if state.phase == Phase::Created {
        return None;
    }
    let mut gone = state.clone();
    gone.phase = Phase::Exited;
    gone.finished_at = Some(state.finished_at.unwrap_or_else(SystemTime::now));
    Exit::of(&gone, "")
}

pub fn is_ending(desired: &Desired) -> bool {
    desired.removed || desired.pod.metadata.deletion_timestamp.is_some()
}

/// Whether the pod will never run again.
pub fn is_over(writer: &Writer) -> bool {
    matches!(writer.last().phase.as_str(), "Succeeded" | "Failed")
}

pub fn earliest(a: Option<SystemTime>, b: Option<SystemTime>) -> Option<SystemTime> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}

async fn sleep_until(at: Option<SystemTime>) {
    match at {
        // A little later than asked for, so that the wait is surely over.
        Some(at) => {
            let left = at.duration_since(SystemTime::now()).unwrap_or_default();
            tokio::time::sleep(left + Duration::from_millis(1)).await;
        }
        None => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bytes_of<F: Future>(_: impl Fn(Worker) -> F) -> usize {
        size_of::<F>()
    }

    #[test]
    fn a_pod_at_rest_keeps_little_memory() {
        let bytes = bytes_of(Worker::run);
        assert!(bytes <= 4096, "{bytes}");
    }
}
