//! Compacts the log: when it has grown enough, writes a snapshot and lets the log before it
//! go. A snapshot that fails (a full disk) is tried again when the log has grown further;
//! until then nothing is lost but space.

use std::sync::Arc;

use openraft::async_runtime::watch::WatchReceiver as _;

use super::Inner;
use crate::config::Config;
use crate::raft::state_machine::write_snapshot;

/// Written to the log between two looks at the disk's space; the leader looks at every write.
const LOOK_EVERY_BYTES: u64 = 1 << 20;

pub(super) async fn run(inner: Arc<Inner>) {
    let mut applied = inner.raft.data_metrics();
    let mut failed_at_bytes = 0;
    let mut looked_at = 0;
    let mut compacted = inner.replica.mvcc().compacted();
    loop {
        if applied.changed().await.is_err() {
            return;
        }
        let written = inner.wal.written().1;
        if written >= looked_at + LOOK_EVERY_BYTES {
            looked_at = written;
            inner.replica.space_wake.notify_one();
        }
        let log_bytes = inner.wal.bytes();
        let (bytes, now) = {
            let mvcc = inner.replica.mvcc();
            (mvcc.bytes(), mvcc.compacted())
        };
        let is_compacted = std::mem::replace(&mut compacted, now) != now;
        // This runs for every write and heartbeat, and counting the entries reads the snapshot file.
        let at_most = Log { bytes: log_bytes.saturating_sub(failed_at_bytes), entries: u64::MAX };
        if !is_due(&inner.config, &at_most, bytes, is_compacted) {
            continue;
        }
        let (applied, covered) = (inner.replica.applied().log_id, inner.replica.snapshot_index());
        let applied = applied.map_or(0, |id| id.index());
        let entries = applied.saturating_sub(covered.unwrap_or(0));
        if entries == 0 {
            // What fills the log is not applied yet, so no snapshot can stand for it.
            continue;
        }
        // One that failed is not tried again with every entry.
        let entries = if failed_at_bytes > 0 { 0 } else { entries };
        let log = Log { entries, ..at_most };
        if !is_due(&inner.config, &log, bytes, is_compacted) {
            continue;
        }
        match compact_log(&inner).await {
            Ok(()) => failed_at_bytes = 0,
            Err(error) => {
                tracing::error!(%error, log_bytes, "cannot write a snapshot, so the log keeps growing");
                failed_at_bytes = log_bytes;
            }
        }
    }
}

/// What no snapshot covers yet.
struct Log {
    bytes: u64,
    entries: u64,
}

/// Whether a snapshot is worth its writing: it takes as many bytes as the state has.
fn is_due(config: &Config, log: &Log, state_bytes: u64, is_compacted: bool) -> bool {
    let threshold = if is_compacted {
        // There is least to write now, and the state may have shrunk to a part of its log.
        config.snapshot_log_bytes_compacted().max(state_bytes / 2)
    } else {
        config.snapshot_log_bytes.max(state_bytes)
    };
    log.bytes >= threshold || config.snapshot_entries.is_some_and(|limit| log.entries >= limit)
}

/// Writes a snapshot now and purges the log up to it.
pub(super) async fn compact_log(
    inner: &Inner,
) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    if write_snapshot(&inner.replica).await?.is_none() {
        return Ok(());
    }
    let index = inner.replica.snapshot_index();
    inner.raft.trigger().snapshot().await?;
    // The log may go only once Raft has taken note of the snapshot.
    let wait = inner.raft.wait(Some(std::time::Duration::from_secs(30)));
    let noted = |id: Option<u64>| id >= index;
    wait.metrics(
        |metrics| noted(metrics.snapshot.as_ref().map(|id| id.index())),
        "the snapshot is known",
    )
    .await?;
    if let Some(index) = index {
        let keep = if inner.sole_voter.is_only() { 0 } else { kept_for_others(inner, index) };
        inner.raft.trigger().purge_log(index.saturating_sub(keep)).await?;
    }
    Ok(())
}

/// Entries that stay for members which lag a little. They must not by themselves be enough for
/// the next snapshot.
fn kept_for_others(inner: &Inner, index: u64) -> u64 {
    let config = &inner.config;
    let fitting = inner.wal.entries_within(config.snapshot_log_bytes_compacted() / 2, index);
    fitting.min(config.snapshot_keep_entries)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_snapshot_is_written_when_it_is_smaller_than_the_log_it_frees() {
        let config = Config::new("a", "/data");
        let due = |log_bytes, state_bytes, is_compacted| {
            let log = Log { bytes: log_bytes, entries: 1 };
            is_due(&config, &log, state_bytes, is_compacted)
        };
        assert!(!due(8 * MIB - 1, 0, false) && due(8 * MIB, 0, false));
        assert!(!due(99 * MIB, 100 * MIB, false) && due(100 * MIB, 100 * MIB, false));
        // Behind a compaction a small store keeps no more than a segment.
        assert!(!due(4 * MIB - 1, MIB / 10, true) && due(4 * MIB, MIB / 10, true));
        assert!(!due(49 * MIB, 100 * MIB, true) && due(50 * MIB, 100 * MIB, true));
    }

    #[test]
    fn or_after_so_many_entries() {
        let config = Config { snapshot_entries: Some(10), ..Config::new("a", "/data") };
        let due = |entries| is_due(&config, &Log { bytes: 100, entries }, MIB, false);
        assert!(!due(9) && due(10));
    }
}
