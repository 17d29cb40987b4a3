//! `/metrics`, in the text format of Prometheus, under the names that etcd has for the same.
//! `etcdctl check datascale` reads the memory from here.

use skiff_kit::metrics::Page;

use crate::store::Store;

pub fn render(store: &Store) -> String {
    let status = store.status();
    let (watches, slow) = store.watch_counts();
    let (syncs, written) = store.log_written();
    let mut page = Page::default();
    let mut gauge = |name: &'static str, help: &str, value: u64| page.gauge(name, help, &[], value);
    let number = |revision: i64| u64::try_from(revision).unwrap_or(0);
    gauge("etcd_server_has_leader", "Whether a leader exists.", (status.leader != 0).into());
    let leads = status.leader == status.member_id;
    gauge("etcd_server_is_leader", "Whether this member is the leader.", leads.into());
    gauge("etcd_server_is_learner", "Whether this member is a learner.", status.is_learner.into());
    let help = "Alarms that are raised.";
    gauge("etcd_debugging_server_alarms", help, status.alarms.len() as u64);
    let help = "Whether this member's data differed from the others' in the last comparison.";
    gauge("skiff_store_data_differs", help, store.data_differs().into());
    let help = "Bytes of records on disk.";
    gauge("etcd_mvcc_db_total_size_in_bytes", help, status.db_bytes);
    let help = "Bytes of keys and values that can still be read.";
    gauge("etcd_mvcc_db_total_size_in_use_in_bytes", help, status.db_bytes_in_use);
    if let Some(bytes) = status.quota_bytes {
        let help = "Bytes of keys and values, with their history, above which writes are rejected.";
        gauge("etcd_server_quota_backend_bytes", help, bytes);
    }
    gauge("skiff_store_log_bytes", "Bytes of the log on disk.", status.log_bytes);
    gauge("skiff_store_snapshot_bytes", "Bytes of the snapshot on disk.", status.snapshot_bytes);
    let help = "The newest revision.";
    gauge("etcd_debugging_mvcc_current_revision", help, number(status.revision));
    let help = "The revision of the last compaction.";
    gauge("etcd_debugging_mvcc_compact_revision", help, number(status.compacted));
    gauge("etcd_debugging_mvcc_watcher_total", "Watches that are up to date.", watches as u64);
    let help = "The last entry of the log that is applied.";
    gauge("etcd_server_proposals_applied_total", help, status.raft_applied_index);
    if let Some(bytes) = resident_bytes() {
        gauge("process_resident_memory_bytes", "Resident memory size in bytes.", bytes);
    }
    let help = "Watches that were closed because they were too slow.";
    page.counter("skiff_store_slow_watches_total", help, &[], slow);
    let help = "Panics that were caught.";
    page.counter("skiff_panics_total", help, &[], skiff_kit::panics::count());
    page.counter("skiff_store_log_syncs_total", "Syncs of the log.", &[], syncs);
    page.counter("skiff_store_log_written_bytes_total", "Bytes written to the log.", &[], written);
    page.text()
}

fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find(|line| line.starts_with("VmRSS:"))?;
    let kib: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kib * 1024)
}
