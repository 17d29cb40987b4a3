//! Releases what a pod holds on the node. A finished pod keeps only its logs and its exit record,
//! and a deleted pod keeps nothing. Every step can be repeated.

use std::collections::BTreeMap;
use std::time::Duration;

use skiff_kit::edge;
use skiff_kit::soft_limit::SoftLimit;
use skiff_proto::model::{Pod, TracedContainer};

use super::Observed;
use super::error::SyncError;
use super::exit_record::ExitRecord;
use super::sync::{Worker, WorkerDeps};
use crate::host::inspection;
use crate::pod::history::latest;
use crate::pod::termination::StopRequest;

/// After an upgrade, thousands of finished pods may be due at once.
static RELEASES: SoftLimit = SoftLimit::new(8, Duration::from_secs(5));
/// A volume on a file server that is down must not delay the release.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(2);

impl WorkerDeps {
    /// Drops what the node's shared components hold for a pod.
    pub(super) async fn forget(&self, uid: &str) {
        self.allocation.admission.release(uid);
        self.containers.probes.probes.forget(uid);
        self.images.gc.release(uid).await;
        self.volumes.forget(uid);
    }
}

impl Worker {
    /// Removes the pod's stopped sandboxes with their containers and network.
    pub(super) async fn remove_sandboxes(&self, observed: &Observed) -> Result<(), SyncError> {
        for sandbox in &observed.sandboxes {
            // A retry reports the status again.
            self.containers.record_exits(observed, &sandbox.id);
            self.sandbox.remove(&sandbox.id).await?;
        }
        self.sandbox.remove_network_except(None).await?;
        self.allocation.release();
        Ok(())
    }

    /// Removes the pod's cgroup, volumes and directory.
    pub(super) async fn remove_files(&self, pod: &Pod) -> Result<(), SyncError> {
        self.volumes.report_unmounts(self.sandbox.remove_files(pod)).await
    }

    /// Releases a finished pod. It needs no API server, unless the disk is full.
    pub(super) async fn release_finished(
        &self,
        pod: &Pod,
        observed: &Observed,
    ) -> Result<(), SyncError> {
        if self.handle.stop_request().is_some_and(StopRequest::is_eviction) {
            self.containers.remove_logs(&self.pod_ref).await;
            return self.record_and_remove(pod, observed).await;
        }
        RELEASES.run(Box::pin(self.record_and_remove(pod, observed))).await
    }

    async fn record_and_remove(&self, pod: &Pod, observed: &Observed) -> Result<(), SyncError> {
        if self.handle.desired.borrow().is_deleted() {
            return Ok(());
        }
        self.containers.flush_logs(observed).await;
        if self.write_exit_record(observed).await.is_err() {
            // The API must have the status instead. A node that needs disk space does not wait
            // for that, because the API's disk may be the full one.
            self.handle.unless_stopping(self.status.flush()).await;
        }
        self.sandbox.stop(&observed.sandboxes).await?;
        self.remove_sandboxes(observed).await?;
        self.claims(pod).unprepare().await?;
        self.volumes.wake_on_driver_change();
        self.remove_files(pod).await?;
        self.deps.forget(&self.pod_ref.uid).await;
        self.handle.confirm_stop();
        // If the disk was full, it may have space now.
        self.write_exit_record(observed).await?;
        self.state().released = true;
        Ok(())
    }

    async fn write_exit_record(&self, observed: &Observed) -> Result<(), SyncError> {
        if self.state().has_exit_record {
            return Ok(());
        }
        let inspection = tokio::time::timeout(INSPECTION_TIMEOUT, self.inspect_failed(observed));
        let failed_containers = inspection.await.unwrap_or_default();
        let status = (*self.status.last()).clone();
        let record = ExitRecord { pod: self.pod_ref.clone(), status, failed_containers };
        let config = self.deps.sandbox.config.clone();
        let what = self.pod_ref.to_string();
        let written = edge::blocking("kubelet", what.clone(), move || record.write(&config));
        let operation = "write the exit record of";
        written.await.flatten().map_err(|why| SyncError::Files { operation, what, why })?;
        self.state().has_exit_record = true;
        Ok(())
    }

    async fn inspect_failed(&self, observed: &Observed) -> BTreeMap<String, TracedContainer> {
        let mut failed = BTreeMap::new();
        for container in &observed.containers {
            let is_latest = latest(&observed.containers, &container.name) == Some(container);
            if is_latest
                && container.exit_code != Some(0)
                && let Ok(spec) = self.deps.containers.runtime.oci_spec(&container.id).await
                && let Ok(found) = inspection::inspect(container.id.clone(), spec, None).await
            {
                failed.insert(container.name.clone(), found);
            }
        }
        failed
    }
}
