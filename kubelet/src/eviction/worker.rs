//! The pod worker's side of an eviction.

use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use skiff_proto::model::Pod;
use tokio_util::sync::CancellationToken;

use super::usage::EVICTED;
use crate::pod::execute::SyncError;
use crate::pod::plan::Action;
use crate::pod::worker::{Observed, Worker, WorkerHandle, is_over};
use crate::status::Waiting;

#[derive(Default)]
pub struct Eviction {
    message: OnceLock<String>,
    wants_cleanup: AtomicBool,
    cleaned_up: CancellationToken,
}

impl Eviction {
    /// The reason and message for the status of a pod that is being evicted.
    pub fn failure(&self) -> Option<Waiting> {
        self.message.get().map(|message| Waiting::new(EVICTED, message.as_str()))
    }

    /// Whether the pod was evicted, or has finished and is losing its containers and logs.
    pub(super) fn has_begun(&self) -> bool {
        self.wants_cleanup.load(Ordering::Acquire)
    }
}

impl WorkerHandle {
    /// Fails the pod, stops it within `grace`, and frees its disk space.
    pub(super) fn evict(&self, message: String, grace: Duration) {
        self.eviction.message.get_or_init(|| message);
        self.farewell.begin(grace);
        self.request_cleanup();
    }

    /// Removes the containers, logs and volumes of the pod once it has finished.
    pub(super) fn request_cleanup(&self) {
        self.eviction.wants_cleanup.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    pub(super) async fn cleaned_up(&self) {
        tokio::select! {
            () = self.eviction.cleaned_up.cancelled() => {}
            // The pod was deleted.
            () = self.farewell.ended() => {}
        }
    }
}

impl Worker {
    /// Carries out `request_cleanup`. The status keeps the last state of each container.
    pub async fn clean_up_for_eviction(
        &self,
        pod: &Arc<Pod>,
        observed: &Observed,
    ) -> Result<(), SyncError> {
        let eviction = &self.handle.eviction;
        if !eviction.has_begun() || eviction.cleaned_up.is_cancelled() || !is_over(&self.writer) {
            return Ok(());
        }
        self.release_volumes(observed).await;
        match tokio::fs::remove_dir_all(self.ctx.config.pod_log_dir(&self.pod_ref)).await {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                tracing::warn!(pod = %self.pod_ref, "failed to remove the pod's logs: {error}");
            }
            _ => {}
        }
        let sandboxes = observed.sandboxes.iter();
        let removals = sandboxes.map(|sandbox| Action::RemoveSandbox { id: sandbox.id.clone() });
        Box::pin(self.execute(pod, observed, removals.collect())).await?;
        eviction.cleaned_up.cancel();
        Ok(())
    }
}
