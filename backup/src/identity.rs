//! The cluster ID in the names of snapshots and in backups. Retention deletes only what has this ID.
//!
//! It is the store's cluster ID until a server finds that it is a copy, such as a cloned machine. That
//! server then stores a new ID for its cluster, so that it neither deletes nor claims the original's backups.

use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};
use skiff_kit::pki::write_private;
use skiff_store::Store;
use skiff_store::kv::{KeyRange, Kv, Op, PutRequest, RangeRequest, TxnRequest};

const STORE_KEY: &str = "/skiff/backup-id";
const TIMEOUT: Duration = Duration::from_secs(5);
/// A hypervisor gives each clone another UUID, and each board has its own serial number.
const HARDWARE_FILES: [&str; 2] =
    ["/sys/class/dmi/id/product_uuid", "/proc/device-tree/serial-number"];

/// The value of [`STORE_KEY`], and this server's copy of it for the commands on its host.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Record {
    /// A restore gives the store another ID, which makes the record obsolete.
    store: u64,
    id: u64,
    /// Only in the server's copy.
    machine: Machine,
}

/// What differs between a server and a copy of it. A field is `None` if the host cannot provide it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Machine {
    hardware: Option<String>,
    /// Of the store's directory, in microseconds. It shows a copy of the files.
    created: Option<u64>,
    /// The program that made the copy has said so.
    is_copy: bool,
}

impl Machine {
    fn current(data_dir: &Path) -> Self {
        let hardware = HARDWARE_FILES.iter().find_map(|file| std::fs::read_to_string(file).ok());
        let created = data_dir.join("store").metadata().and_then(|dir| dir.created()).ok();
        let created = created.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        let created = created.and_then(|time| time.as_micros().try_into().ok());
        Self { hardware, created, is_copy: false }
    }

    fn is_copy_of(&self, recorded: &Self) -> bool {
        fn differ<T: PartialEq>(now: Option<T>, recorded: Option<T>) -> bool {
            now.zip(recorded).is_some_and(|(now, recorded)| now != recorded)
        }
        recorded.is_copy
            || differ(self.hardware.as_ref(), recorded.hardware.as_ref())
            || differ(self.created, recorded.created)
    }
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("store/backup-id.json")
}

fn load(data_dir: &Path) -> Option<Record> {
    serde_json::from_slice(&std::fs::read(path(data_dir)).ok()?).ok()
}

fn save(data_dir: &Path, record: &Record) -> io::Result<()> {
    write_private(&path(data_dir), &serde_json::to_vec(record)?).map_err(io::Error::other)
}

/// The ID that the server with this data directory uses. `store_id` is its store's cluster ID.
pub fn of(data_dir: &Path, store_id: u64) -> u64 {
    load(data_dir).filter(|record| record.store == store_id).map_or(store_id, |record| record.id)
}

/// Like [`of`], with the cluster ID in the store's files. `None` if this is not a server's data directory.
pub fn of_server(data_dir: &Path) -> Option<u64> {
    let member = std::fs::read(data_dir.join("store/member")).ok()?;
    let member: skiff_store::Identity = serde_json::from_slice(&member).ok()?;
    Some(of(data_dir, member.cluster_id))
}

/// Has the server with this copied data directory choose a new ID when it starts.
pub fn mark_as_copy(data_dir: &Path) -> io::Result<()> {
    let machine = Machine { is_copy: true, ..Machine::default() };
    save(data_dir, &Record { machine, ..Record::default() })
}

/// Returns the current ID, which is a new one if this server has been copied or moved to other hardware.
pub async fn refresh(store: &Store, data_dir: &Path) -> u64 {
    let machine = Machine::current(data_dir);
    let recorded = load(data_dir);
    if recorded.as_ref().is_some_and(|recorded| machine.is_copy_of(&recorded.machine)) {
        return renew(
            store,
            data_dir,
            "this server's files were copied, or its hardware has changed",
        )
        .await;
    }
    let store_id = store.identity().cluster_id;
    let read = RangeRequest::new(KeyRange::One(STORE_KEY.into()));
    let Ok(found) = store.range(RangeRequest { serializable: true, ..read }).await else {
        return of(data_dir, store_id);
    };
    let stored = found.kvs.first().and_then(|kv| serde_json::from_slice::<Record>(&kv.value).ok());
    let id = stored.filter(|stored| stored.store == store_id).map_or(store_id, |stored| stored.id);
    let record = Record { store: store_id, id, machine };
    if recorded.as_ref() != Some(&record)
        && let Err(error) = save(data_dir, &record)
    {
        tracing::warn!("cannot record the cluster ID of backups: {error}");
    }
    id
}

/// Gives the cluster a new ID, and returns it. `reason` is for the log.
pub async fn renew(store: &Store, data_dir: &Path, reason: &str) -> u64 {
    let store_id = store.identity().cluster_id;
    let id = skiff_cluster::epoch::random_cluster_id().unwrap_or(!of(data_dir, store_id));
    let mut record = Record { store: store_id, id, machine: Machine::default() };
    let put = PutRequest::new(STORE_KEY, serde_json::to_vec(&record).unwrap_or_default());
    let write = store.txn(TxnRequest { success: vec![Op::Put(put)], ..TxnRequest::default() });
    let is_stored = tokio::time::timeout(TIMEOUT, write).await.is_ok_and(|written| written.is_ok());
    // Otherwise the next call would take the original's ID from the store again.
    record.machine = Machine { is_copy: !is_stored, ..Machine::current(data_dir) };
    if let Err(error) = save(data_dir, &record) {
        tracing::warn!("cannot record the cluster ID of backups: {error}");
    }
    tracing::warn!(
        "{reason}, so snapshots and backups now have the cluster ID {id:x}. Those with an earlier ID \
         stay until you delete them"
    );
    id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_known_difference_shows_a_copy() {
        let machine = |hardware: Option<&str>, created| Machine {
            hardware: hardware.map(str::to_owned),
            created,
            is_copy: false,
        };
        let original = machine(Some("a"), Some(1));
        assert!(machine(Some("b"), Some(1)).is_copy_of(&original));
        assert!(machine(Some("a"), Some(2)).is_copy_of(&original));
        assert!(!machine(None, Some(1)).is_copy_of(&original));
        assert!(original.is_copy_of(&Machine { is_copy: true, ..Machine::default() }));
    }
}
