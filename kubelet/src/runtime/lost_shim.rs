//! Shims that nobody answers for. When skiff is killed while containerd begins a task for it, containerd
//! drops the call between the start of the shim and its first word. That shim waits forever, and so does
//! every later task of the same container: containerd finds the shim by the container's id, and asks it.

use std::io;

use containerd_client::types::v1::Status as TaskStatus;
use skiff_kit::edge;

use super::Inner;
use super::embedded::SHIM_NAME;
use crate::runtime::supervisor::end_process;

impl Inner {
    /// Ends the shim of a container that has no task. For ids that this process has not begun itself.
    pub(super) async fn end_lost_shim(&self, id: &str) {
        let Ok(task) = self.get_task(id).await else { return };
        // Of a task that a later call has begun with it the shim does not say how it is.
        if task.is_some_and(|task| task.status() != TaskStatus::Unknown) {
            return;
        }
        // A shim keeps the ID of its first container, and may still run the pod's other containers.
        if self.shares_shim(id).await.unwrap_or(true) {
            return;
        }
        if let Err(why) = end_shims_of(id).await {
            tracing::warn!(container = id, error = %why, "failed to stop a leftover shim that has no task");
        }
    }
}

async fn end_shims_of(id: &str) -> io::Result<()> {
    let wanted = id.to_owned();
    let found = edge::blocking("kubelet-shim", id.to_owned(), move || shims_of(&wanted)).await??;
    for pid in found {
        tracing::info!(container = id, pid, "stopping a shim that has no task");
        end_process(pid, |pid| is_shim_of(pid, id)).await?;
    }
    Ok(())
}

fn shims_of(id: &str) -> io::Result<Vec<u32>> {
    let pids = std::fs::read_dir("/proc")?.flatten();
    let pids = pids.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    Ok(pids.filter(|pid| is_shim_of(*pid, id)).collect())
}

/// `containerd-shim-runc-v2 -namespace skiff -id ID -address SOCKET`. Ids are never used twice.
fn is_shim_of(pid: u32, id: &str) -> bool {
    let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let words: Vec<&[u8]> = command.split(|byte| *byte == 0).collect();
    let is_shim = words[0].windows(15).any(|part| part == b"containerd-shim");
    // skiff's shim exits by itself when it is unused.
    let is_shim = is_shim && !words[0].ends_with(SHIM_NAME.as_bytes());
    is_shim && words.windows(2).any(|pair| pair == [b"-id", id.as_bytes()])
}
