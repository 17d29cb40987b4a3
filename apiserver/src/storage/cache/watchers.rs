//! Who watches one resource, and what each of them is sent. A watcher has a bounded queue;
//! one that does not empty it is cut off and must list again, so that it cannot hold up or
//! grow the others.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use futures_util::Stream;
use skiff_client::WatchEvent;
use skiff_kit::panics;
use skiff_proto::Status;
use tokio::sync::mpsc;
use tokio::time::Sleep;

use super::filter::Filter;
use super::history::{Change, Delivery};
use super::resource::{Limits, ResourceCache};
use super::watcher_index::WatcherIndex;
use crate::storage::entry::Entry;

/// Events waiting for one watcher. A burst of a thousand pods and their first updates fits;
/// they are shared objects, so a full queue costs some 100 KiB beside them.
pub const QUEUE_EVENTS: usize = 4096;
/// And their objects: it may be the queue alone that still keeps them in memory.
pub const QUEUE_BYTES: usize = 32 << 20;
/// A watcher is told how far history has come at most this often, and only when something
/// of its resource changed.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
const LAST_BOOKMARK_LEAD: Duration = Duration::from_secs(2);

/// The watchers of one resource.
#[derive(Debug)]
pub struct Watchers {
    /// `pods`
    resource: String,
    watchers: WatcherIndex<Watcher>,
    next: u64,
    bookmarked: Instant,
}

#[derive(Debug)]
struct Watcher {
    filter: Filter,
    /// The revision that the client already has. It may be ahead of this cache.
    after: i64,
    bookmarks: bool,
    queue: mpsc::Sender<Delivery>,
    queued_bytes: Arc<AtomicUsize>,
    limit_bytes: usize,
}

impl Watcher {
    /// Whether there was room.
    fn put(&self, event: Delivery) -> bool {
        let bytes = bytes(&event);
        let before = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        // One object alone fits whatever its size.
        (before == 0 || before + bytes <= self.limit_bytes) && self.queue.try_send(event).is_ok()
    }

    /// Returns false if the watcher wants the bookmark and its queue is full.
    fn put_bookmark(&self, revision: i64) -> bool {
        if !self.bookmarks || revision < self.after {
            return true;
        }
        let resource_version = revision.to_string();
        self.put(WatchEvent::Bookmark { resource_version, initial_events_end: false }.into())
    }
}

fn bytes(delivery: &Delivery) -> usize {
    let previous = delivery.previous.as_ref().map_or(0, |object| object.json.len());
    match &delivery.event {
        WatchEvent::Added(object) | WatchEvent::Modified(object) | WatchEvent::Deleted(object) => {
            object.json.len() + previous
        }
        WatchEvent::Bookmark { .. } => 0,
    }
}

/// The watcher's end of its queue.
#[derive(Debug)]
pub struct Queue {
    events: mpsc::Receiver<Delivery>,
    bytes: Arc<AtomicUsize>,
}

impl Queue {
    fn poll_next(&mut self, context: &mut Context<'_>) -> Poll<Option<Delivery>> {
        let next = self.events.poll_recv(context);
        if let Poll::Ready(Some(event)) = &next {
            self.bytes.fetch_sub(bytes(event), Ordering::Relaxed);
        }
        next
    }
}

impl Watchers {
    pub fn new(resource: &str) -> Self {
        let resource = resource.to_owned();
        Self { resource, watchers: WatcherIndex::default(), next: 0, bookmarked: Instant::now() }
    }

    pub fn add(
        &mut self,
        filter: &Filter,
        after: i64,
        bookmarks: bool,
        limits: &Limits,
    ) -> (u64, Queue) {
        let (queue, events) = mpsc::channel(limits.queue_events);
        let queued_bytes = Arc::<AtomicUsize>::default();
        let end = Queue { events, bytes: queued_bytes.clone() };
        let limit_bytes = limits.queue_bytes;
        let watcher =
            Watcher { filter: filter.clone(), after, bookmarks, queue, queued_bytes, limit_bytes };
        self.next += 1;
        self.watchers.insert(self.next, filter, watcher);
        (self.next, end)
    }

    pub fn remove(&mut self, id: u64, filter: &Filter) {
        self.watchers.remove(id, filter);
    }

    pub fn count(&self) -> usize {
        self.watchers.count()
    }

    /// Sends `change` to those who see it. A full queue cuts its watcher off, and so does a
    /// panic over what it is to see: it must list again.
    pub fn send(&mut self, change: &Change) {
        let resource = &self.resource;
        self.watchers.retain_concerned(change, |watcher| {
            if change.revision <= watcher.after {
                return true;
            }
            let seen = panics::catch(|| {
                panics::drill("apiserver-watch", format_args!("{resource}/{change}"));
                change.delivered_to(&watcher.filter)
            });
            match seen {
                Ok(Some(event)) => watcher.put(event),
                Ok(None) => true,
                Err(panicked) => {
                    let about = format_args!("a watch of {resource}, at {change}");
                    panicked.tell("apiserver", about);
                    false
                }
            }
        });
    }

    /// Tells everybody how far history is, if that was long ago.
    pub fn bookmark(&mut self, revision: i64, now: Instant) {
        if now.duration_since(self.bookmarked) < BOOKMARK_INTERVAL {
            return;
        }
        self.bookmarked = now;
        self.watchers.retain(|watcher| watcher.put_bookmark(revision));
    }

    /// Sends a bookmark to one watcher, or cuts it off if its queue is full.
    pub fn bookmark_one(&mut self, id: u64, filter: &Filter, revision: i64) {
        if self.watchers.get(id, filter).is_some_and(|watcher| !watcher.put_bookmark(revision)) {
            self.remove(id, filter);
        }
    }

    /// Cuts everybody off.
    pub fn clear(&mut self) {
        self.watchers = WatcherIndex::default();
    }
}

/// What a watch delivers before the live events.
#[derive(Debug)]
pub enum Backlog {
    /// Every object that exists, then a bookmark of the state.
    State { entries: VecDeque<Arc<Entry>>, bookmark: Option<i64> },
    /// Changes since the version that was asked for.
    Changes(VecDeque<Arc<Change>>),
}

/// One watch as a stream. Dropping it ends the watch.
pub struct Subscription {
    pub(super) cache: Arc<ResourceCache>,
    pub(super) id: u64,
    pub(super) filter: Filter,
    pub(super) backlog: Backlog,
    pub(super) queue: Queue,
    pub(super) done: bool,
    pub(super) last_bookmark: Option<Pin<Box<Sleep>>>,
}

impl Subscription {
    /// Sends a bookmark shortly before the watch times out, as kube-apiserver does. Otherwise the
    /// client's version may be older than the history, and it would have to list again.
    pub fn bookmark_before(&mut self, timeout: Duration) {
        if timeout > LAST_BOOKMARK_LEAD {
            self.last_bookmark = Some(Box::pin(tokio::time::sleep(timeout - LAST_BOOKMARK_LEAD)));
        }
    }

    fn take_backlog(&mut self) -> Option<Delivery> {
        match &mut self.backlog {
            Backlog::State { entries, bookmark } => match entries.pop_front() {
                Some(entry) => Some(WatchEvent::Added(entry.object.clone()).into()),
                None => bookmark.take().map(|at| {
                    WatchEvent::Bookmark {
                        resource_version: at.to_string(),
                        initial_events_end: true,
                    }
                    .into()
                }),
            },
            Backlog::Changes(changes) => loop {
                if let Some(event) = changes.pop_front()?.delivered_to(&self.filter) {
                    return Some(event);
                }
            },
        }
    }
}

impl Stream for Subscription {
    type Item = Result<Delivery, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = &mut *self;
        if this.done {
            return Poll::Ready(None);
        }
        if let Some(event) = this.take_backlog() {
            return Poll::Ready(Some(Ok(event)));
        }
        if this.last_bookmark.take_if(|timer| timer.as_mut().poll(context).is_ready()).is_some() {
            this.cache.bookmark(this.id, &this.filter);
        }
        match this.queue.poll_next(context) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Some(event)) => Poll::Ready(Some(Ok(event))),
            Poll::Ready(None) => {
                this.done = true;
                Poll::Ready(this.cache.cut_off_reason().map(Err))
            }
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.cache.unsubscribe(self.id, &self.filter);
    }
}
