//! Counts the inodes of a container's writable layer, for eviction under inode pressure.

use containerd_client::services::v1::snapshots::UsageRequest;

use super::Inner;
use crate::ports::RuntimeError;

impl Inner {
    pub(super) async fn writable_layer_inodes(&self, id: &str) -> Result<u64, RuntimeError> {
        let request = UsageRequest { snapshotter: self.snapshotter.clone(), key: id.to_owned() };
        let usage = self.connection.snapshots().usage(self.connection.request(request)).await;
        let usage = usage.map_err(|status| {
            self.connection.failed(format!("count the inodes of container {id}"), &status)
        })?;
        Ok(u64::try_from(usage.into_inner().inodes).unwrap_or(0))
    }
}
