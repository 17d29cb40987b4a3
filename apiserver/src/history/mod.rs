//! Records who changed which object, and how pods ended.
//!
//! A record is queued after its write has committed, and one task stores the queue. It does so at
//! once, but at most four times a second, so that a burst of writes costs few transactions.

mod diff;
mod key;
mod plan;
mod queue;
mod share;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use parking_lot::Mutex;
use skiff_client::Api;
use skiff_client::event::Recorder;
use skiff_kit::backoff::Backoff;
use skiff_proto::model::Change;
use skiff_proto::resource::NAMESPACES;
use skiff_proto::{ObjectReference, Status, Timestamp};
use skiff_store::kv::{DeleteRequest, KeyRange, KvError, Op, PutRequest, RangeRequest, TxnRequest};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::storage::{ObjectRef, Storage, error};
use key::{KEY_BYTES, Key, Limits, Stream};
pub use plan::Author;
use plan::Planned;
use queue::Queue;

const MAX_STORED_BYTES: usize = 4 << 20;
/// The store is trimmed after this much was written, or with the first write after `TRIM_INTERVAL`.
const TRIM_BYTES: usize = MAX_STORED_BYTES / 16;
const TRIM_INTERVAL: Duration = Duration::from_secs(3600);
const WRITE_PAUSE: Duration = Duration::from_millis(250);
const LAST_WRITE_TIMEOUT: Duration = Duration::from_secs(1);
/// etcd's default limits are 128 operations and 1.5 MiB.
const OPS_PER_TRANSACTION: usize = 100;

pub struct History {
    storage: Arc<Storage>,
    retention: Duration,
    unstored: Mutex<Unstored>,
    queued: Notify,
}

#[derive(Default)]
struct Unstored {
    queue: Queue,
    /// The keys and values that are being stored.
    writing: Vec<(Bytes, Bytes)>,
}

/// A record whose write has not committed yet.
pub struct Pending {
    planned: Planned,
    incarnation: u64,
}

fn since_1970() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

impl History {
    /// With a retention of zero, nothing is recorded.
    pub fn new(storage: Arc<Storage>, retention: Duration) -> Self {
        Self { storage, retention, unstored: Mutex::default(), queued: Notify::new() }
    }

    pub fn retention(&self) -> Duration {
        self.retention
    }

    fn incarnation(&self, namespace: &str) -> Option<u64> {
        if namespace.is_empty() {
            return Some(0);
        }
        let entry = self.storage.hub().filled(&NAMESPACES)?.get(namespace)?;
        Some(key::incarnation(entry.object.uid()))
    }

    /// `old` is `None` for a create, and `new` for a removal. Most writes need no record.
    pub fn prepare(
        &self,
        author: Author<'_>,
        target: ObjectRef<'_>,
        old: Option<&serde_json::Value>,
        new: Option<&serde_json::Value>,
    ) -> Option<Box<Pending>> {
        if self.retention.is_zero() {
            return None;
        }
        let planned = plan::plan(author, target, old, new)?;
        Some(Box::new(Pending { planned, incarnation: self.incarnation(target.namespace)? }))
    }

    /// Call it when the write has committed.
    pub fn record(&self, pending: Option<Box<Pending>>) {
        let Some(Pending { planned, incarnation }) = pending.map(|pending| *pending) else {
            return;
        };
        let Planned { mut change, source, needs_event } = planned;
        change.time = Some(Timestamp::micros(SystemTime::now()));
        let stream = Stream { namespace: change.namespace.clone(), incarnation, source };
        let queue = &mut self.unstored.lock().queue;
        if queue.is_empty() {
            self.queued.notify_one();
        }
        queue.add(stream, &change);
        if needs_event {
            queue.add_event(change);
        }
    }

    /// The stored and the queued records of a namespace, or of the cluster, as JSON lines. A line
    /// can occur twice, and can be older than the retention.
    pub async fn read(&self, namespace: Option<&str>) -> Result<Vec<Bytes>, Status> {
        self.storage.hub().cache(&self.storage.kind(&NAMESPACES)?).await?;
        // Before the store is read, so that a record that moves there meanwhile is not missed.
        let mut found = {
            let unstored = self.unstored.lock();
            let queued = unstored.queue.values();
            let queued =
                queued.map(|(stream, value)| (stream.key(Duration::ZERO, 0, 0).into(), value));
            Vec::from_iter(queued.chain(unstored.writing.iter().cloned()))
        };
        let range = RangeRequest::new(KeyRange::Prefix(key::prefix(namespace).into()));
        let stored = self.storage.kv().range(range).await.map_err(error::status)?;
        self.storage.hub().reached(stored.revision).await?;
        found.extend(stored.kvs.into_iter().map(|kv| (kv.key, kv.value)));
        let is_wanted = |key: Key<'_>| {
            namespace.is_none_or(|namespace| namespace == key.namespace)
                && self.incarnation(key.namespace) == Some(key.incarnation)
        };
        let wanted = found.into_iter().filter(|(key, _)| Key::parse(key).is_some_and(is_wanted));
        Ok(wanted.map(|(_, value)| value).collect())
    }

    /// Stores the queue until `shutdown`, and once more after it. `api` writes the Events.
    pub async fn run(&self, api: Arc<dyn Api>, shutdown: CancellationToken) {
        shutdown.run_until_cancelled(self.write_forever(api)).await;
        // The first call may only finish an interrupted write.
        let last = async { self.write().await.and(self.write().await) };
        if !matches!(timeout(LAST_WRITE_TIMEOUT, last).await, Ok(Ok(_))) {
            tracing::debug!("the latest changes were not added to the history");
        }
    }

    async fn write_forever(&self, api: Arc<dyn Api>) {
        let (mut recorder, mut untrimmed, mut next_trim) = (None, 0, Instant::now());
        // Records need this cache, which a server that only updates objects would not fill.
        if let Ok(kind) = self.storage.kind(&NAMESPACES) {
            self.storage.hub().cache(&kind).await.ok();
        }
        loop {
            self.queued.notified().await;
            let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));
            untrimmed += loop {
                match self.write().await {
                    Ok(bytes) => break bytes,
                    Err(error) => tracing::debug!("cannot store the history, retrying: {error}"),
                }
                sleep(backoff.next()).await;
            };
            let events = self.unstored.lock().queue.take_events();
            for Change { api_version, kind, namespace, name, uid, user, verb, .. } in events {
                let pod = ObjectReference {
                    api_version,
                    kind,
                    namespace,
                    name,
                    uid,
                    ..Default::default()
                };
                let how = if verb == Change::EVICT { "Evicted" } else { "Deleted" };
                let recorder =
                    recorder.get_or_insert_with(|| Recorder::new(api.clone(), "apiserver", ""));
                recorder.normal(&pod, "Deleted", format!("{how} by {user}"));
            }
            if untrimmed >= TRIM_BYTES || Instant::now() >= next_trim {
                match self.trim().await {
                    Ok(()) => (untrimmed, next_trim) = (0, Instant::now() + TRIM_INTERVAL),
                    Err(error) => tracing::debug!("cannot trim the history: {error}"),
                }
            }
            sleep(WRITE_PAUSE).await;
        }
    }

    /// Stores what a failed call has left, or else the queue. Returns the size that counts.
    async fn write(&self) -> Result<usize, KvError> {
        let writing = {
            let Unstored { queue, writing } = &mut *self.unstored.lock();
            if writing.is_empty() {
                let now = since_1970();
                writing.extend(queue.values().map(|(stream, value)| {
                    (stream.key(now, rand::random(), value.len()).into(), value)
                }));
                queue.clear();
            }
            writing.clone()
        };
        let bytes = writing.iter().map(|(_, value)| value.len() + KEY_BYTES).sum();
        let puts = writing.into_iter().map(|(key, value)| Op::Put(PutRequest::new(key, value)));
        self.commit(puts.collect()).await?;
        self.unstored.lock().writing = Vec::new();
        Ok(bytes)
    }

    async fn trim(&self) -> Result<(), KvError> {
        let range = RangeRequest::new(KeyRange::Prefix(key::prefix(None).into()));
        let stored = self.storage.kv().range(RangeRequest { keys_only: true, ..range }).await?;
        let limits = Limits { max_age: self.retention, max_bytes: MAX_STORED_BYTES - TRIM_BYTES };
        let keys = stored.kvs.iter().map(|kv| &*kv.key);
        let obsolete = key::obsolete(keys, &limits, since_1970(), |name| self.incarnation(name));
        let delete = |key: &[u8]| {
            let range = KeyRange::One(Bytes::copy_from_slice(key));
            Op::Delete(DeleteRequest { range, prev_kv: false })
        };
        self.commit(obsolete.into_iter().map(delete).collect()).await
    }

    async fn commit(&self, ops: Vec<Op>) -> Result<(), KvError> {
        for success in ops.chunks(OPS_PER_TRANSACTION).map(<[Op]>::to_vec) {
            let request = TxnRequest { compare: Vec::new(), success, failure: Vec::new() };
            self.storage.kv().txn(request).await?;
        }
        Ok(())
    }
}
