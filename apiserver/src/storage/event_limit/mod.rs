//! Bounds the stored Events, by deleting the oldest of the namespace that has the most.
//!
//! Every server follows all Events through the hub's watch, whichever server wrote them, and reads
//! the existing ones at start. Servers that see the same Events choose the same ones to delete.

mod tracker;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_store::kv::{
    DeleteRequest, Event, EventType, KeyRange, Kv, KvError, Op, RangeRequest, TxnRequest,
};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use self::tracker::Tracker;
use crate::storage::key;

/// The Events' part of a key in the store.
pub const SEGMENT: &str = "events";
const PREFIX: &str = "/registry/events/";
/// The first key after those that have the prefix.
const PREFIX_END: &str = "/registry/events0";
/// Events that are read at a time, with their values.
const PAGE_EVENTS: i64 = 256;
/// etcd's default limit.
const DELETES_PER_TXN: usize = 128;

#[derive(Default)]
pub struct EventLimit {
    tracker: Mutex<Tracker>,
    has_work: Notify,
}

impl EventLimit {
    /// Runs until `shutdown`. The watch that calls `observe` must be open already.
    pub fn start(self: &Arc<Self>, kv: Arc<dyn Kv>, shutdown: CancellationToken) {
        let limit = self.clone();
        skiff_kit::spawn(shutdown.run_until_cancelled_owned(async move {
            let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
            loop {
                match panics::caught(limit.enforce(&*kv)).await {
                    Ok(Ok(())) => {
                        backoff.reset();
                        limit.has_work.notified().await;
                        continue;
                    }
                    Ok(Err(KvError::Stopped)) => return,
                    Ok(Err(error)) => tracing::warn!(%error, "cannot limit the Events, retrying"),
                    Err(panicked) => panicked.tell("apiserver", "the limit of Events"),
                }
                tokio::time::sleep(backoff.next()).await;
            }
        }));
    }

    /// Records a change to the Event at `path`.
    pub fn observe(&self, path: &str, change: &Event) {
        let mut tracker = self.tracker.lock();
        match change.kind {
            EventType::Put => tracker.put(path, change.kv.mod_revision, change.kv.value.len()),
            EventType::Delete => tracker.delete(path),
        }
        if tracker.is_over_limit() {
            self.has_work.notify_one();
        }
    }

    /// Reads all Events again, because the watch has missed changes.
    pub fn reset(&self) {
        self.tracker.lock().reset();
        self.has_work.notify_one();
    }

    async fn enforce(&self, kv: &dyn Kv) -> Result<(), KvError> {
        let unlisted = self.tracker.lock().unlisted_generation();
        if let Some(generation) = unlisted {
            self.list(kv, generation).await?;
        }
        let excess = self.tracker.lock().excess();
        let deletes = excess.chunks(DELETES_PER_TXN).map(|events| {
            let success = events.iter().map(|(path, _)| delete(path)).collect();
            kv.txn(TxnRequest { success, ..TxnRequest::default() })
        });
        try_join_all(deletes).await?;
        // The watch may report the deletes later, and they must not be planned again.
        self.tracker.lock().forget(&excess);
        Ok(())
    }

    async fn list(&self, kv: &dyn Kv, generation: u64) -> Result<(), KvError> {
        let mut start = Bytes::from(PREFIX);
        loop {
            let mut request = RangeRequest::new(KeyRange::Between(start, PREFIX_END.into()));
            request.limit = PAGE_EVENTS;
            let page = kv.range(request).await?;
            let events = page.kvs.iter().filter_map(|stored| {
                let (_, path) = key::split(&stored.key)?;
                Some((path, stored.mod_revision, stored.value.len()))
            });
            self.tracker.lock().add_listed(generation, events, !page.more);
            match page.kvs.last() {
                Some(last) if page.more => start = [&last.key[..], b"\0"].concat().into(),
                _ => return Ok(()),
            }
        }
    }
}

fn delete(path: &str) -> Op {
    let range = KeyRange::One([PREFIX, path].concat().into());
    Op::Delete(DeleteRequest { range, prev_kv: false })
}
