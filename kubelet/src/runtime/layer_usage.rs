//! The disk usage of containerd's snapshots.

use containerd_client::services::v1::snapshots::UsageRequest;
use tonic::{Code, Status};

use super::Inner;
use crate::ports::{DiskUsage, RuntimeError};

impl Inner {
    /// The bytes include the container's anonymous volumes.
    pub(super) async fn writable_layer(&self, id: &str) -> Result<DiskUsage, RuntimeError> {
        let layer = self.snapshot_usage(id).await.map_err(|status| {
            self.connection.failed(format!("measure the writable layer of container {id}"), &status)
        })?;
        let volumes = self.anonymous_volume_bytes(id).await.map_err(|why| {
            Inner::failed(format!("measure the anonymous volumes of container {id}"), why)
        })?;
        Ok(DiskUsage { bytes: layer.bytes.saturating_add(volumes), ..layer })
    }

    /// containerd records the size of a snapshot when it is committed, so this walks no directory.
    pub(super) async fn image_usage(&self) -> Result<DiskUsage, Status> {
        let mut total = DiskUsage::default();
        for snapshot in self.views("kind==committed".into()).await? {
            match self.snapshot_usage(&snapshot.name).await {
                Err(status) if status.code() == Code::NotFound => {}
                layer => total = total.plus(layer?),
            }
        }
        Ok(total)
    }

    async fn snapshot_usage(&self, key: &str) -> Result<DiskUsage, Status> {
        let request = UsageRequest { snapshotter: self.snapshotter.clone(), key: key.to_owned() };
        let usage = self.connection.snapshots().usage(self.connection.request(request)).await?;
        let count = |number| u64::try_from(number).unwrap_or(0);
        Ok(DiskUsage { bytes: count(usage.get_ref().size), inodes: count(usage.get_ref().inodes) })
    }
}
