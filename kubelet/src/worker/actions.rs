//! Runs the actions on the sandbox and the containers. Stops and removals go first. Then
//! resource claims are prepared, and the sandbox is created while volumes and images are prepared.
//! Then containers start in order.
//!
//! Large futures are boxed, because most pods of a burst only wait for their turn.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_proto::model::Pod;

use super::Observed;
use super::configure::Start;
use super::error::SyncError;
use super::sync::{FIRST_RETRY, Worker, sleep_until};
use crate::image::ImageFailure;
use crate::pod::plan::{Action, KillPod};
use crate::pod::reference::{about_pod, find_container};
use crate::pod::restart::{Anew, may_begin_anew};
use crate::pod::sync::status_delay;
use crate::pod::termination::{StopRequest, kill_pod_grace};
use crate::ports::Image;

/// A pod also starts while the API is unavailable.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(1);
/// The time that other nodes get to write their rules for a new address.
const PEER_DELAY: Duration = Duration::from_millis(60);

impl Worker {
    /// Keeps the status current meanwhile, because pulls and hooks can take long.
    pub async fn run_actions(
        &self,
        pod: &Arc<Pod>,
        observed: &Observed,
        actions: &[Action],
    ) -> Result<(), SyncError> {
        tracing::debug!(pod = %self.pod_ref, "executing a sync plan");
        // Concurrently, because an observation may wait for a lock that an action holds.
        let result = tokio::select! {
            biased;
            result = Box::pin(self.execute(pod, observed, actions)) => result,
            () = self.report_on_wake(pod, observed) => Ok(()),
        };
        // A stop request whose wake-up was consumed here must not wait for a retry.
        if !self.has_ended() && self.handle.stop_request().and_then(StopRequest::failure).is_some()
        {
            self.handle.wake.notify_one();
        }
        result
    }

    /// Never returns.
    async fn report_on_wake(&self, pod: &Pod, observed: &Observed) {
        // Not the current time, because the delay may have ended since the plan skipped the status.
        let mut delay = status_delay(pod, &observed.containers, observed.time);
        loop {
            tokio::select! {
                () = self.handle.wake.notified() => {}
                () = sleep_until(delay.take()) => {}
            }
            let Ok(observed) = self.containers.observe(pod).await else {
                delay = Some(SystemTime::now() + FIRST_RETRY);
                continue;
            };
            delay = status_delay(pod, &observed.containers, observed.time);
            if delay.is_some() {
                continue;
            }
            // Conditions that others set must be current. A newer generation is not observed yet.
            let status = self.handle.desired.borrow().pod.status.clone();
            self.report_status(&Pod { status, ..pod.clone() }, &observed);
        }
    }

    async fn execute(
        &self,
        pod: &Arc<Pod>,
        observed: &Observed,
        actions: &[Action],
    ) -> Result<(), SyncError> {
        let (mut new_sandbox, mut starts) = (None, Vec::new());
        for action in actions {
            if self.handle.desired.borrow().is_deleted() {
                return Ok(());
            }
            match action {
                Action::KillPod { why } => Box::pin(self.kill_pod(pod, observed, *why)).await?,
                Action::RemoveSandbox { id } => {
                    self.containers.record_exits(&self.containers.list().await?, id);
                    let sandbox =
                        observed.sandboxes.iter().find(|sandbox| sandbox.id == *id).cloned();
                    self.sandbox.stop(sandbox.as_slice()).await?;
                    self.sandbox.remove(id).await?;
                }
                Action::RemoveContainer { id } => self.containers.remove(observed, id).await?,
                Action::RepeatPostStart { id, name } => {
                    Box::pin(self.containers.post_start(pod, name, id)).await;
                }
                Action::Kill { id, name, why } => {
                    let kill = Box::pin(self.containers.kill(pod, id, name, *why));
                    self.handle.unless_deleted(kill).await.transpose()?;
                }
                Action::Resize { id, name } => {
                    let is_resized = self.allocation.resize_container(pod, id, name).await;
                    self.containers.set_retry(name, !is_resized);
                }
                Action::CreateSandbox { attempt } => new_sandbox = Some(*attempt),
                Action::Start { name, attempt, backoff, .. } => {
                    let start =
                        |container| Start { container, attempt: *attempt, backoff: *backoff };
                    starts.extend(find_container(pod, name).map(start));
                }
                Action::WaitUntil(_) => {}
            }
        }
        if new_sandbox.is_none() && starts.is_empty() {
            return Ok(());
        }
        if !Box::pin(self.claims(pod).prepare(new_sandbox.is_some())).await? {
            return Ok(());
        }
        let sandbox = async {
            match new_sandbox {
                Some(attempt) => {
                    let id = self.sandbox.create(pod, attempt).await?;
                    Box::pin(self.publish_address(pod)).await;
                    Ok::<_, SyncError>(Some(id))
                }
                None => Ok(observed.live_sandbox().map(|sandbox| sandbox.id.clone())),
            }
        };
        let (sandbox, images) = tokio::join!(sandbox, Box::pin(self.prepare(pod, &starts)));
        let Some(sandbox) = sandbox? else { return Ok(()) };
        let round = may_begin_anew(pod).then(|| Anew::of(pod, &observed.containers).next_round());
        for (start, image) in starts.iter().zip(images?) {
            if !self.handle.is_stopping() {
                let volumes = self.volumes.mounted();
                Box::pin(self.containers.start(pod, &sandbox, start, volumes, image, round)).await;
            }
        }
        Ok(())
    }

    /// Lets the NetworkPolicies on other nodes know the pod before it sends its first packet.
    async fn publish_address(&self, pod: &Pod) {
        if pod.spec.host_network || !self.deps.sandbox.network.peers_need_addresses() {
            return;
        }
        // The next observation reports the error.
        let Ok(observed) = self.containers.observe(pod).await else { return };
        let status = self.handle.desired.borrow().pod.status.clone();
        self.report_status(&Pod { status, ..pod.clone() }, &observed);
        if tokio::time::timeout(PUBLISH_TIMEOUT, self.status.flush_now()).await.is_ok() {
            tokio::time::sleep(PEER_DELAY).await;
        }
    }

    /// No image is pulled while a volume is missing.
    async fn prepare(
        &self,
        pod: &Pod,
        starts: &[Start<'_>],
    ) -> Result<Vec<Result<Image, ImageFailure>>, SyncError> {
        self.sandbox.write_pod_file(pod).await?;
        self.volumes.prepare(pod, self.sandbox.facts(pod)).await?;
        tracing::debug!(pod = %self.pod_ref, "volumes are ready");
        let pulls = self
            .deps
            .images
            .of_containers(pod, starts.iter().map(|start| start.container).collect());
        let images = self.handle.unless_stopping(pulls).await.unwrap_or_default();
        tracing::debug!(pod = %self.pod_ref, "images are ready");
        Ok(images)
    }

    async fn kill_pod(
        &self,
        pod: &Pod,
        observed: &Observed,
        why: KillPod,
    ) -> Result<(), SyncError> {
        match why {
            KillPod::SandboxChanged => {
                let text = "Pod sandbox changed, it will be killed and re-created.";
                self.deps.recorder.normal(&about_pod(pod), "SandboxChanged", text);
                self.containers.require_restarts(pod, observed);
            }
            KillPod::OutOfRange => {
                let text = "The node's podCIDR changed: the pod is stopped, and gets a new IP address if it restarts.";
                self.deps.recorder.warning(&about_pod(pod), "PodCIDRChanged", text);
                self.containers.require_restarts(pod, observed);
            }
            KillPod::BeginsAnew => self.containers.skip_pre_stop_hooks(observed),
            KillPod::Finished | KillPod::InitFailed | KillPod::DeadlineExceeded => {}
        }
        let grace = kill_pod_grace(pod, why, self.handle.stop_request());
        let stopped =
            self.handle.unless_deleted(self.containers.stop_all(pod, observed, grace)).await;
        if stopped.transpose()?.is_some() && why != KillPod::BeginsAnew {
            self.sandbox.stop(&observed.sandboxes).await?;
        }
        Ok(())
    }
}
