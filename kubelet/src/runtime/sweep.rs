//! After every (re)connection: ends that nobody saw are recorded, and snapshots that a killed skiff made for
//! containers which never came to be are removed. Interrupted probes and hooks are killed.

use std::collections::HashSet;
use std::sync::Weak;

use containerd_client::services::v1 as api;
use containerd_client::services::v1::snapshots as snap;
use containerd_client::types::v1::Status as TaskStatus;
use tonic::Status;

use super::{Inner, events, record};

/// On every container's snapshot.
pub(super) const LABEL_SNAPSHOT: &str = "skiff.io/snapshot";

pub(super) async fn run(inner: Weak<Inner>) {
    let stopped = match inner.upgrade() {
        Some(inner) => inner.stopped_tasks().await.unwrap_or_default(),
        None => return,
    };
    for id in stopped {
        events::reap(&inner, &id).await;
    }
    let Some(inner) = inner.upgrade() else { return };
    if let Err(status) = inner.remove_orphans().await {
        tracing::debug!(
            why = status.message(),
            "failed to remove orphaned snapshots; retrying at the next cleanup"
        );
    }
    if let Err(status) = inner.remove_leftover_execs().await {
        tracing::debug!(why = status.message(), "failed to end interrupted probes and hooks");
    }
}

impl Inner {
    async fn stopped_tasks(&self) -> Result<Vec<String>, Status> {
        let request = self.connection.request(api::ListTasksRequest::default());
        let tasks = self.connection.tasks().list(request).await?.into_inner().tasks;
        // The answer to a list names the container as `id`.
        let stopped = tasks.into_iter().filter(|task| task.status() == TaskStatus::Stopped);
        Ok(stopped.map(|task| task.id).collect())
    }

    /// Only those from before this process: another one may just be in the making.
    async fn remove_orphans(&self) -> Result<(), Status> {
        let request = snap::ListSnapshotsRequest {
            snapshotter: self.snapshotter.clone(),
            filters: vec![format!("labels.\"{LABEL_SNAPSHOT}\"==container")],
        };
        let request = self.connection.request(request);
        let mut stream = self.connection.snapshots().list(request).await?.into_inner();
        let mut snapshots = Vec::new();
        while let Some(piece) = stream.message().await? {
            snapshots.extend(piece.info);
        }
        let records = self.records().await?;
        let used: HashSet<&str> = records.iter().map(|kept| kept.id.as_str()).collect();
        for snapshot in &snapshots {
            let old =
                record::time(snapshot.created_at.as_ref()).is_some_and(|at| at < self.connected);
            if !old || used.contains(snapshot.name.as_str()) {
                continue;
            }
            self.remove_snapshot(&snapshot.name).await?;
        }
        Ok(())
    }
}
