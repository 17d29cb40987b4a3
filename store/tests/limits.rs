//! What bounds a store: its quota, its history, its disk.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use skiff_store::kv::*;
use skiff_store::{AutoCompaction, Config, Store};

use crate::support::*;

const MIB: u64 = 1 << 20;

/// Blocks that files have for their own, reserved ones too.
fn disk_bytes(folder: &Path) -> u64 {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    entries
        .map(|entry| match entry.metadata() {
            Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
            Ok(metadata) => metadata.blocks() * 512,
            // Gone meanwhile.
            Err(_) => 0,
        })
        .sum()
}

/// Overwrites `count` of the keys, from the one after the last.
async fn overwrite(store: &Store, next: &mut usize, keys: usize, count: usize, value: &[u8]) {
    let put = |key: usize| {
        Op::Put(PutRequest {
            key: format!("/registry/pods/default/pod-{:05}", key % keys).into(),
            value: value.to_vec().into(),
            lease: 0,
            prev_kv: false,
            ignore_value: false,
            ignore_lease: false,
        })
    };
    let success = (*next..*next + count).map(put).collect();
    *next += count;
    store.txn(TxnRequest { success, ..Default::default() }).await.unwrap();
}

/// As the API server compacts: up to where the newest revision was the time before.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_small_store_stays_small_on_disk_under_endless_churn() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store");
    let store = Store::open(Config::new("a", &path)).await.unwrap();
    let idle = disk_bytes(&path);
    assert!(idle <= 9 * MIB, "an idle member takes {idle} bytes");
    let value = vec![b'v'; 2000];
    const KEYS: usize = 1000;
    let (mut next, mut mark, mut most) = (0, 0, 0);
    for round in 1..=1200 {
        overwrite(&store, &mut next, KEYS, 64, &value).await;
        if round % 25 == 0 {
            let revision = store.revision();
            if mark > 0 {
                store.compact(mark, false).await.unwrap();
            }
            mark = revision;
        }
        most = most.max(disk_bytes(&path));
    }
    let sizes = store.sizes().unwrap();
    assert!(sizes.live_bytes < 5 * MIB / 2, "{sizes:?}");
    assert!(sizes.history_bytes < 8 * MIB, "{sizes:?}");
    println!("{} MiB at most", most / MIB);
    assert!(most <= 64 * MIB, "{most} bytes on disk");
    store.shutdown().await;
}

/// What a compaction has freed does not stay on the disk as log.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_of_a_store_that_shrank_goes_with_its_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("store");
    let store = Store::open(Config::new("a", &path)).await.unwrap();
    let (mut next, value) = (0, vec![b'v'; 2000]);
    // History, so that no snapshot is due by the log alone.
    for _ in 0..300 {
        overwrite(&store, &mut next, 50, 50, &value).await;
    }
    let before = store.status();
    assert!(before.log_bytes >= 20 * MIB, "{before:?}");
    store.compact(store.revision(), true).await.unwrap();
    let small = async {
        while store.status().log_bytes > 9 * MIB {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let patience = tokio::time::timeout(Duration::from_secs(60), small).await;
    let after = store.status();
    assert!(patience.is_ok(), "{after:?}");
    assert!(after.db_bytes_in_use < MIB / 4, "{after:?}");
    // The log is not the database.
    assert!(after.db_bytes < 16 * MIB, "{after:?}");
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sizes_tell_what_there_is_from_what_was() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(config(dir.path())).await.unwrap();
    assert_eq!(store.sizes(), Some(Sizes { live_bytes: 0, history_bytes: 0 }));
    for value in ["1", "22", "333"] {
        put(&store, "k", value).await;
    }
    put(&store, "gone", "v").await;
    assert_eq!(store.sizes(), Some(Sizes { live_bytes: 4 + 5, history_bytes: 2 + 3 }));
    let range = KeyRange::One("gone".into());
    let delete = Op::Delete(DeleteRequest { range, prev_kv: false });
    let txn = TxnRequest { success: vec![delete], ..Default::default() };
    store.txn(txn).await.unwrap();
    // The tombstone has a key.
    let sizes = Sizes { live_bytes: 4, history_bytes: 2 + 3 + 5 + 4 };
    assert_eq!(store.sizes(), Some(sizes));
    store.shutdown().await;
    drop(store);
    let store = Store::open(config(dir.path())).await.unwrap();
    assert_eq!(store.sizes(), Some(sizes), "after a start");
    put(&store, "k", "1").await;
    store.compact(store.revision(), true).await.unwrap();
    assert_eq!(store.sizes(), Some(Sizes { live_bytes: 2, history_bytes: 0 }));
    store.shutdown().await;
}

async fn try_put(store: &Arc<Store>, key: &str, bytes: usize) -> Result<TxnResponse, KvError> {
    let put = PutRequest {
        key: key.to_owned().into(),
        value: vec![0; bytes].into(),
        lease: 0,
        prev_kv: false,
        ignore_value: false,
        ignore_lease: false,
    };
    store.txn(TxnRequest { success: vec![Op::Put(put)], ..Default::default() }).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quota_that_is_used_up_refuses_writes_until_there_is_space() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.quota_bytes = Some(300_000);
    let store = Store::open(config).await.unwrap();
    for _ in 0..3 {
        try_put(&store, "k", 100_000).await.unwrap();
    }
    let refused = try_put(&store, "k", 1).await.unwrap_err();
    assert_eq!(refused, KvError::Alarmed(Alarm::NoSpace));
    let raised = async {
        while store.alarms().is_empty() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), raised).await.expect("an alarm");
    assert_eq!(store.alarms()[0].alarm, Alarm::NoSpace);
    // What frees space is taken.
    store.compact(store.revision(), true).await.unwrap();
    let again = async {
        while try_put(&store, "k", 1).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), again).await.expect("writes go on");
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_compacts_by_itself_if_it_is_set_up_so() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.auto_compaction = Some(AutoCompaction::Periodic(Duration::from_secs(1)));
    let store = Store::open(config).await.unwrap();
    for n in 0..10 {
        put(&store, "k", &n.to_string()).await;
    }
    let revision = store.revision();
    let compacted = async {
        while store.status().compacted < revision {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), compacted).await.expect("compacted");
    assert_eq!(store.sizes().unwrap().history_bytes, 0);
    store.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_after_so_many_entries() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.snapshot_entries = Some(20);
    let store = Store::open(config).await.unwrap();
    for n in 0..30 {
        put(&store, "k", &n.to_string()).await;
    }
    let written = async {
        while store.status().snapshot_bytes == 0 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), written).await.expect("a snapshot");
    store.shutdown().await;
}
