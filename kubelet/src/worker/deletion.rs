//! Removes a deleted pod: its containers within the grace period, its sandbox, its API object and
//! its files. Every step can be repeated, and a shorter grace period applies at once.

use std::time::Duration;

use skiff_client::{DeleteOptions, Target};
use skiff_kit::backoff::Backoff;
use skiff_proto::model::Pod;
use skiff_proto::resource;
use tokio::sync::watch;

use super::error::SyncError;
use super::handle::Desired;
use super::status_writer::next_version;
use super::sync::Worker;
use crate::pod::reference::about_pod;
use crate::pod::termination::deletion_grace;
use crate::ports::Phase;

const FIRST_RETRY: Duration = Duration::from_millis(500);
const LAST_RETRY: Duration = Duration::from_secs(30);
/// After this many failures to remove its files, the pod is left to the sweep for orphans.
const DISK_TRIES: u32 = 5;

fn grace(desired: &Desired) -> Duration {
    deletion_grace(&desired.pod, desired.removed)
}

impl Worker {
    /// Returns when nothing of the pod is left.
    pub async fn delete(&self, mut updates: watch::Receiver<Desired>) {
        let (mut backoff, mut disk_failures) = (Backoff::new(FIRST_RETRY, LAST_RETRY), 0);
        loop {
            let desired = updates.borrow_and_update().clone();
            // The worker's own final deletion also shortens the grace period.
            let is_shorter =
                |new: &Desired| grace(new) < grace(&desired) && !self.state().terminated;
            let result = tokio::select! {
                biased;
                _ = updates.wait_for(is_shorter) => continue,
                result = self.try_delete(&desired) => result,
            };
            let Err(why) = result else { return };
            let wait = backoff.next();
            tracing::warn!(pod = %self.pod_ref.name, ?wait, "failed to terminate the pod; retrying: {why}");
            if matches!(why, SyncError::Files { .. }) {
                disk_failures += 1;
            } else {
                let text = format!("error killing pod: {why}");
                self.deps.recorder.warning(&about_pod(&desired.pod), "FailedKillPod", text);
            }
            if disk_failures == DISK_TRIES {
                return;
            }
            tokio::time::sleep(wait).await;
        }
    }

    async fn try_delete(&self, desired: &Desired) -> Result<(), SyncError> {
        let pod = &desired.pod;
        let observed = self.containers.list().await?;
        self.containers.prober.only_readiness();
        self.report_status(pod, &observed);
        tokio::select! {
            biased;
            stopped = self.containers.stop_all(pod, &observed, grace(desired)) => stopped?,
            () = self.report_while_stopping(pod) => {}
        }
        self.containers.prober.stop();
        let observed = self.containers.observe(pod).await?;
        self.sandbox.stop(&observed.sandboxes).await?;
        if self.deps.device_claims.holds(&self.pod_ref.uid) {
            self.report_status(pod, &self.containers.list().await?);
            self.handle.unless_removed(self.claims(pod).unprepare_until_done()).await;
        }
        self.state().terminated = true;
        // Before the final status, after which a controller may delete the object at once.
        self.deps.volumes.volumes_in_use.mark_stopped(&self.pod_ref.uid);
        let observed = self.containers.list().await?;
        self.report_status(pod, &observed);
        // Before the object is deleted, because a replacement pod may need the same host port.
        self.remove_sandboxes(&observed).await?;
        if self.handle.unless_removed(self.status.flush()).await.is_some()
            && self.unmount_external(pod).await
        {
            self.delete_object(pod).await;
        }
        // First, because after a crash only the pod's directory names its logs.
        let expired = self.deps.sandbox.logs.expire(&self.pod_ref).await;
        self.remove_files(pod).await?;
        // A force-deleted pod has not waited for its drivers yet.
        self.claims(pod).unprepare_until_done().await;
        let (operation, what) = ("remove the logs of", self.pod_ref.to_string());
        expired.map_err(|why| SyncError::Files { operation, what, why })
    }

    /// Once the object is gone, a driver may delete the volumes, and a drained host may be turned
    /// off. Returns false if the object was force-deleted meanwhile.
    async fn unmount_external(&self, pod: &Pod) -> bool {
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        while let Err(why) = self.volumes.unmount_external().await {
            let text = format!("the pod is not deleted until its volumes are unmounted: {why}");
            self.deps.recorder.warning(&about_pod(pod), "FailedUnmount", text);
            let wait = tokio::time::timeout(backoff.next(), self.handle.wake.notified());
            if self.handle.unless_removed(wait).await.is_none() {
                return false;
            }
        }
        true
    }

    /// Reports readiness changes and exits during the grace period. Never returns.
    async fn report_while_stopping(&self, pod: &Pod) {
        loop {
            self.handle.wake.notified().await;
            // The final status is written after the sandbox has stopped.
            if let Ok(observed) = self.containers.observe(pod).await
                && observed.containers.iter().any(|c| c.phase == Phase::Running)
            {
                self.report_status(pod, &observed);
            }
        }
    }

    /// Does not wait for finalizers. The version protects a pod that a restore has brought back.
    async fn delete_object(&self, pod: &Pod) {
        let target = Target::one(&resource::PODS, &pod.metadata.namespace, &pod.metadata.name);
        let mut options = DeleteOptions {
            grace_period_seconds: Some(0),
            uid: pod.metadata.uid.clone(),
            resource_version: self.status.version(&self.handle.in_api.borrow()).unwrap_or_default(),
            ..Default::default()
        };
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        loop {
            let (seen, wait) = (self.handle.in_api.borrow().clone(), backoff.next());
            let Err(status) = self.deps.api.delete(&target, &options).await else { return };
            if status.is_not_found() {
                return;
            }
            if !status.is_conflict() {
                tracing::warn!(pod = %self.pod_ref.name, ?wait, "failed to delete the pod from the API server; retrying: {status}");
            }
            // Only the watch shows that a pod on another node has the name now: the API forbids the request.
            let changed = next_version(self.handle.in_api.subscribe(), &seen, wait);
            if self.handle.unless_removed(changed).await.is_none() {
                return;
            }
            if status.is_conflict() {
                options
                    .resource_version
                    .clone_from(&self.handle.in_api.borrow().metadata.resource_version);
            }
        }
    }
}
