//! The watch cache of one resource: every object, in the store's order, the recent changes,
//! and the watchers.
//!
//! Only the hub writes, one revision after the other. A reader takes the lock, so it sees the
//! state between two revisions:
//!
//! ```text
//! hub's progress   ... 40 ... 43 ...      everything up to it is in every cache
//! this cache           40   42            42 changed this resource, 41 and 43 another
//! a list at that time carries max(progress, last change here): 43, or 42 while 43 is not yet known
//! ```

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::RwLock;
use skiff_proto::Status;
use skiff_proto::object::Json;

use super::compressor::{self, Compressor};
use super::filter::Filter;
use super::history::{Change, History};
use super::observer::Observer;
use super::watchers::{Backlog, Subscription, Watchers};
use crate::storage::entry::Entry;
use crate::storage::key;
use skiff_kinds::KindRef;

/// What the store said about one path.
#[derive(Debug)]
pub struct Update {
    pub path: Box<str>,
    pub revision: i64,
    pub now: Now,
}

#[derive(Debug)]
pub enum Now {
    Removed,
    Object(Arc<Entry>),
    /// Something is stored that is no object; the text says why.
    Unreadable(Box<str>),
}

/// A stored value that cannot be read. Lists and watches keep showing the version before it, if any.
#[derive(Debug, Clone)]
pub struct Unread {
    pub revision: i64,
    pub why: Box<str>,
}

pub struct ResourceCache {
    pub kind: KindRef,
    /// `/registry/pods/`
    pub prefix: String,
    limits: Limits,
    observers: Vec<Arc<dyn Observer>>,
    state: RwLock<State>,
    /// The server stops: watches end without a complaint.
    stopping: AtomicBool,
    /// It hears of no changes any more: another takes its place.
    closed: AtomicBool,
}

/// What one resource's cache may hold beyond the objects themselves.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub history_bytes: usize,
    /// Of one watcher.
    pub queue_events: usize,
    pub queue_bytes: usize,
}

struct State {
    objects: BTreeMap<Box<str>, Arc<Entry>>,
    unreadable: BTreeMap<Box<str>, Unread>,
    /// The revision of the first list.
    filled_at: i64,
    /// The revision of the first list or of the last change since.
    revision: i64,
    history: History,
    watchers: Watchers,
    /// Only while the cache is large.
    compressor: Option<Compressor>,
    /// What came in before the first list did; `None` once it is there.
    early: Option<Vec<Update>>,
}

/// One page of a list.
#[derive(Debug, Default)]
pub struct Page {
    pub entries: Vec<Arc<Entry>>,
    pub revision: i64,
    /// The last path looked at, when there is more.
    pub more_after: Option<Box<str>>,
    /// Of a list that only the namespace narrows.
    pub remaining: Option<i64>,
}

impl ResourceCache {
    pub fn new(kind: KindRef, limits: Limits, observers: Vec<Arc<dyn Observer>>) -> Self {
        let state = State {
            objects: BTreeMap::new(),
            unreadable: BTreeMap::new(),
            filled_at: 0,
            revision: 0,
            history: History::new(0, limits.history_bytes),
            watchers: Watchers::new(&kind.resource().plural),
            compressor: None,
            early: Some(Vec::new()),
        };
        Self {
            prefix: key::prefix(kind.resource()),
            kind,
            limits,
            observers,
            state: RwLock::new(state),
            stopping: AtomicBool::new(false),
            closed: AtomicBool::new(false),
        }
    }

    /// The first list. Changes that came in meanwhile follow.
    pub fn fill(&self, listed: Vec<Update>, revision: i64) {
        let mut state = self.state.write();
        for update in listed {
            match update.now {
                Now::Object(entry) => drop(state.objects.insert(update.path, entry)),
                Now::Unreadable(why) => {
                    let unread = Unread { revision: update.revision, why };
                    state.unreadable.insert(update.path, unread);
                }
                Now::Removed => {}
            }
        }
        (state.filled_at, state.revision) = (revision, revision);
        state.history = History::new(revision, self.limits.history_bytes);
        for observer in &self.observers {
            observer.listed(self.kind.resource(), &mut state.objects.values());
        }
        state.adjust_compressor();
        if let Some(early) = state.early.take() {
            state.apply(early, self);
        }
    }

    /// The hub's entry point: changes of this resource in the order of their revisions.
    pub fn apply(&self, updates: Vec<Update>) {
        let mut state = self.state.write();
        match &mut state.early {
            Some(early) => early.extend(updates),
            None => state.apply(updates, self),
        }
    }

    /// The revision of the last change to this resource, or of the first list.
    pub fn revision(&self) -> i64 {
        self.state.read().revision
    }

    pub fn get(&self, path: &str) -> Option<Arc<Entry>> {
        self.state.read().objects.get(path).cloned()
    }

    /// Like `get`, but fails if the newest version cannot be read.
    pub fn find(&self, path: &str) -> Result<Option<Arc<Entry>>, Unread> {
        let state = self.state.read();
        match state.unreadable.get(path) {
            Some(unread) => Err(unread.clone()),
            None => Ok(state.objects.get(path).cloned()),
        }
    }

    /// What is stored at `path`, if it is no object.
    pub fn unreadable(&self, path: &str) -> Option<Unread> {
        self.state.read().unreadable.get(path).cloned()
    }

    /// The paths in a namespace, or in all, at which no object can be read.
    pub fn unreadable_paths(&self, namespace: &str) -> Vec<Box<str>> {
        let state = self.state.read();
        let inside = |path: &str| {
            namespace.is_empty()
                || path.strip_prefix(namespace).is_some_and(|rest| rest.starts_with('/'))
        };
        state.unreadable.keys().filter(|path| inside(path)).cloned().collect()
    }

    /// `progress`: the hub's, read before.
    pub fn list(&self, filter: &Filter, after: Option<&str>, limit: usize, progress: i64) -> Page {
        self.state.read().list(filter, after, limit, progress)
    }

    /// The page as of `revision`, if nothing of this resource changed since.
    pub fn list_at(
        &self,
        filter: &Filter,
        after: Option<&str>,
        limit: usize,
        revision: i64,
    ) -> Option<Page> {
        let state = self.state.read();
        (state.revision <= revision).then(|| state.list(filter, after, limit, revision))
    }

    /// Calls `visit` for every object of a namespace, or of all.
    pub fn visit(&self, namespace: &str, mut visit: impl FnMut(&Arc<Entry>)) {
        let state = self.state.read();
        for (_, entry) in state.range(namespace, None) {
            visit(entry);
        }
    }

    /// A watch of the changes after `from`, or with every object that exists first.
    pub fn subscribe(
        self: &Arc<Self>,
        filter: Filter,
        from: Option<i64>,
        bookmarks: bool,
        progress: i64,
    ) -> Result<Subscription, Status> {
        let mut state = self.state.write();
        if self.is_closed() {
            let gone = Status::unavailable("the API server is shutting down");
            return Err(self.cut_off_reason().unwrap_or(gone));
        }
        let backlog = match from {
            None => {
                let page = state.list(&filter, None, usize::MAX, progress);
                let entries = VecDeque::from(page.entries);
                Backlog::State { entries, bookmark: bookmarks.then_some(page.revision) }
            }
            Some(from) => match state.history.after(from) {
                Some(changes) => Backlog::Changes(changes.into()),
                None => {
                    let floor = state.history.floor();
                    let message = format!("too old resource version: {from} ({floor})");
                    return Err(Status::expired(message));
                }
            },
        };
        let (id, queue) = state.watchers.add(&filter, from.unwrap_or(0), bookmarks, &self.limits);
        Ok(Subscription {
            cache: self.clone(),
            id,
            filter,
            backlog,
            queue,
            done: false,
            last_bookmark: None,
        })
    }

    /// Forgets the changes before `before`; returns how many are left to forget.
    pub fn trim(&self, before: Instant) -> usize {
        self.state.write().history.trim(before)
    }

    /// The JSON that is large and not yet compressed.
    pub fn compressible(&self) -> Vec<Json> {
        let state = self.state.read();
        let all = state.objects.values().map(|entry| &entry.object.json);
        all.filter(|json| json.is_compressible()).cloned().collect()
    }

    pub fn unsubscribe(&self, id: u64, filter: &Filter) {
        self.state.write().watchers.remove(id, filter);
    }

    /// Queues a bookmark behind the events that one watcher has yet to read.
    pub fn bookmark(&self, id: u64, filter: &Filter) {
        let mut state = self.state.write();
        let revision = state.revision;
        state.watchers.bookmark_one(id, filter, revision);
    }

    pub fn watchers(&self) -> usize {
        self.state.read().watchers.count()
    }

    pub fn len(&self) -> usize {
        self.state.read().objects.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Ends all watches: `stopping` without an error, else telling them to list again.
    pub fn close(&self, stopping: bool) {
        self.stopping.store(stopping, Ordering::Relaxed);
        let mut state = self.state.write();
        self.closed.store(true, Ordering::Release);
        state.watchers.clear();
    }

    /// Whether what was read may be older than what the hub knows.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    /// Why a watch that did not end itself has ended.
    pub fn cut_off_reason(&self) -> Option<Status> {
        let why = "The resourceVersion for the provided watch is too old.";
        (!self.stopping.load(Ordering::Relaxed)).then(|| Status::expired(why))
    }
}

impl State {
    fn apply(&mut self, updates: Vec<Update>, cache: &ResourceCache) {
        for Update { path, revision, now } in updates {
            if revision <= self.filled_at || revision < self.revision {
                // Already in the first list, or told twice.
                continue;
            }
            self.revision = revision;
            self.unreadable.remove(&path);
            let (entry, old) = match now {
                Now::Object(entry) => {
                    let old = self.objects.insert(path, entry.clone());
                    (Some(entry), old)
                }
                Now::Removed => (None, self.objects.remove(&path)),
                Now::Unreadable(why) => {
                    // The object still exists, so watchers must not see it deleted.
                    self.unreadable.insert(path, Unread { revision, why });
                    continue;
                }
            };
            if old.is_none() && entry.is_none() {
                continue;
            }
            for observer in &cache.observers {
                observer.changed(cache.kind.resource(), old.as_deref(), entry.as_deref());
            }
            if let (Some(compressor), Some(entry)) = (&mut self.compressor, &entry) {
                compressor.written(entry);
            }
            let change = Arc::new(Change::new(revision, old, entry));
            self.watchers.send(&change);
            self.history.push(change);
        }
        self.watchers.bookmark(self.revision, Instant::now());
        self.adjust_compressor();
    }

    fn adjust_compressor(&mut self) {
        if self.objects.len() < compressor::MIN_OBJECTS / 2 {
            self.compressor = None;
        } else if self.objects.len() >= compressor::MIN_OBJECTS && self.compressor.is_none() {
            let compressor = self.compressor.insert(Compressor::default());
            self.objects.values().for_each(|entry| compressor.compress(&entry.object));
        }
    }

    fn range(
        &self,
        namespace: &str,
        after: Option<&str>,
    ) -> impl Iterator<Item = (&Box<str>, &Arc<Entry>)> {
        let prefix = if namespace.is_empty() { String::new() } else { format!("{namespace}/") };
        let start = match after {
            Some(after) if after >= prefix.as_str() => Bound::Excluded(after),
            _ => Bound::Included(prefix.as_str()),
        };
        let range = self.objects.range::<str, _>((start, Bound::Unbounded));
        range.take_while(move |(path, _)| path.starts_with(prefix.as_str()))
    }

    fn list(&self, filter: &Filter, after: Option<&str>, limit: usize, progress: i64) -> Page {
        let mut page = Page { revision: self.revision.max(progress), ..Page::default() };
        if let Some(path) = filter.path() {
            let found = self.objects.get(path).filter(|e| filter.matches(e));
            page.entries.extend(found.cloned());
            return page;
        }
        let mut range = self.range(filter.namespace(), after);
        while let Some((path, entry)) = range.next() {
            if !filter.is_plain() && !filter.matches(entry) {
                continue;
            }
            page.entries.push(entry.clone());
            if page.entries.len() == limit {
                // Upstream counts what remains only where no selector hides some of it.
                let remaining = range.by_ref().count();
                page.more_after = (remaining > 0).then(|| path.clone());
                page.remaining = (remaining > 0 && filter.is_plain()).then_some(remaining as i64);
                break;
            }
        }
        page
    }
}
