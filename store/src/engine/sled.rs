//! sled 0.34 as the engine: one tree, whose keys begin with what they are.
//!
//! ```text
//! l | lease id i64 BE            -> TTL in seconds, i64 BE
//! m                              -> meta
//! r | main i64 BE | sub u32 BE   -> record
//! ```
//!
//! sled writes its buffer with each batch, and its `flush()` makes no fsync (traced), so `flush`
//! here syncs the files itself. Its own background flusher is off: an idle store writes nothing.
//! Figures beside the segments are in the README; `--store-engine` chooses.

use std::fs::File;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use ::sled::{Db, Error, Mode};
use bytes::Bytes;
use parking_lot::RwLock;

use super::{Engine, EngineError, Meta, Tidy, Visit};
use crate::kv::LeaseId;
use crate::mvcc::record::Record;
use crate::mvcc::revision::Rev;
use crate::mvcc::{ReadFault, Records, WriteBatch};
use crate::wal::disk::is_no_space;

const META: &[u8] = b"m";
const LEASE: u8 = b'l';
const RECORD: u8 = b'r';
/// The file that every folder of sled's has.
const CONF: &str = "conf";

pub struct SledEngine {
    folder: PathBuf,
    /// `None` once it is closed.
    db: RwLock<Option<Db>>,
    /// Whether something was applied since the last sync.
    unsynced: AtomicBool,
}

/// sled panics on some damage; that is an error like any other here.
fn guarded<T>(
    operation: &'static str,
    call: impl FnOnce() -> Result<T, Error>,
) -> Result<T, EngineError> {
    match catch_unwind(AssertUnwindSafe(call)) {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(Error::Io(error))) if is_no_space(&error) => Err(EngineError::NoSpace { operation }),
        Ok(Err(error)) => Err(EngineError::Failed { operation, fault: error.to_string() }),
        Err(panic) => Err(EngineError::Failed { operation, fault: panic_text(&*panic) }),
    }
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().cloned();
    let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| (*text).to_owned()));
    format!("sled panicked: {}", text.unwrap_or_else(|| "no message".to_owned()))
}

fn record_key(rev: Rev) -> [u8; 13] {
    let mut key = [RECORD; 13];
    key[1..].copy_from_slice(&rev.to_bytes());
    key
}

fn lease_key(id: LeaseId) -> [u8; 9] {
    let mut key = [LEASE; 9];
    key[1..].copy_from_slice(&id.to_be_bytes());
    key
}

/// Syncs every file of a folder, and the folders with their names.
fn sync_all(folder: &Path) -> io::Result<()> {
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() { sync_all(&path)? } else { File::open(&path)?.sync_all()? }
    }
    File::open(folder)?.sync_all()
}

impl SledEngine {
    /// `cache_bytes` bound what sled keeps in memory.
    pub fn open(folder: &Path, cache_bytes: u64) -> Result<Self, EngineError> {
        if !folder.join(CONF).exists() {
            let found = std::fs::read_dir(folder).is_ok_and(|mut files| files.next().is_some());
            if found {
                return Err(EngineError::Foreign);
            }
        }
        let config = ::sled::Config::new()
            .path(folder)
            .cache_capacity(cache_bytes)
            .flush_every_ms(None)
            .mode(Mode::LowSpace);
        let db = guarded("open sled", || config.open())?;
        let folder = folder.to_owned();
        Ok(Self { folder, db: RwLock::new(Some(db)), unsynced: AtomicBool::new(true) })
    }

    fn with<T>(
        &self,
        operation: &'static str,
        call: impl FnOnce(&Db) -> Result<T, Error>,
    ) -> Result<T, EngineError> {
        let db = self.db.read();
        let Some(db) = db.as_ref() else {
            return Err(EngineError::Failed { operation, fault: "the engine is closed".into() });
        };
        guarded(operation, || call(db))
    }
}

impl Records for SledEngine {
    fn record(&self, rev: Rev) -> Result<Option<Record>, ReadFault> {
        let fault = |fault: String| ReadFault { rev, fault };
        let value = self.with("get", |db| db.get(record_key(rev)));
        let value = value.map_err(|error| fault(error.to_string()))?;
        let record = value.map(|value| Record::decode(Bytes::copy_from_slice(&value)));
        record.transpose().map_err(|error| fault(error.to_string()))
    }
}

impl Engine for SledEngine {
    fn apply(&self, writes: &WriteBatch, meta: Option<&Meta>) -> Result<(), EngineError> {
        let mut batch = ::sled::Batch::default();
        for (rev, record) in &writes.puts {
            batch.insert(&record_key(*rev)[..], record.encode());
        }
        for rev in &writes.removes {
            batch.remove(&record_key(*rev)[..]);
        }
        for (id, ttl_seconds) in &writes.leases {
            let key = lease_key(*id);
            match ttl_seconds {
                Some(ttl_seconds) => batch.insert(&key[..], &ttl_seconds.to_be_bytes()[..]),
                None => batch.remove(&key[..]),
            }
        }
        match meta {
            Some(meta) => batch.insert(META, meta.encode()),
            None => batch.remove(META),
        }
        self.unsynced.store(true, Ordering::Release);
        self.with("write", |db| db.apply_batch(batch))
    }

    fn meta(&self) -> Result<Option<Meta>, EngineError> {
        let (meta, blank) = self.with("read meta", |db| Ok((db.get(META)?, db.is_empty())))?;
        match meta {
            Some(bytes) => Ok(Some(Meta::decode(Bytes::copy_from_slice(&bytes))?)),
            None if blank => Ok(None),
            None => Err(EngineError::Inconsistent),
        }
    }

    fn leases(&self) -> Result<Vec<(LeaseId, i64)>, EngineError> {
        let entries = self
            .with("read leases", |db| db.scan_prefix([LEASE]).collect::<Result<Vec<_>, Error>>())?;
        let number = |bytes: &[u8]| bytes.try_into().map(i64::from_be_bytes);
        let lease = |(key, ttl_seconds): (::sled::IVec, ::sled::IVec)| {
            let id = number(key.get(1..).unwrap_or_default());
            id.ok().zip(number(&ttl_seconds).ok()).ok_or(EngineError::Inconsistent)
        };
        entries.into_iter().map(lease).collect()
    }

    fn scan(&self, from: Rev, to: Rev, visit: Visit) -> Result<(), EngineError> {
        let mut entries =
            self.with("scan", |db| Ok(db.range(record_key(from)..=record_key(to))))?;
        while let Some((key, value)) = guarded("scan", || entries.next().transpose())? {
            let rev = key.get(1..).and_then(Rev::from_bytes).ok_or(EngineError::Inconsistent)?;
            let record = Record::decode(Bytes::copy_from_slice(&value))?;
            if !visit(rev, record) {
                break;
            }
        }
        Ok(())
    }

    fn clear(&self) -> Result<(), EngineError> {
        self.unsynced.store(true, Ordering::Release);
        self.with("clear", |db| db.clear())
    }

    /// sled gives space back by itself, and has no call that asks for more.
    fn tidy(&self, _: Tidy) -> Result<bool, EngineError> {
        Ok(false)
    }

    fn flush(&self) -> Result<(), EngineError> {
        if !self.unsynced.swap(false, Ordering::AcqRel) {
            return Ok(());
        }
        let folder = &self.folder;
        let synced = self.with("flush", |db| {
            db.flush()?;
            Ok(sync_all(folder)?)
        });
        if synced.is_err() {
            self.unsynced.store(true, Ordering::Release);
        }
        synced
    }

    fn close(&self) -> Result<(), EngineError> {
        let flushed = self.flush();
        let db = self.db.write().take();
        guarded("close", || {
            drop(db);
            Ok(())
        })?;
        flushed
    }

    fn disk_bytes(&self) -> u64 {
        self.with("size", |db| db.size_on_disk()).unwrap_or(0)
    }
}
