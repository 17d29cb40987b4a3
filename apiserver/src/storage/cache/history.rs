//! The recent changes of one resource, for watches that begin in the past. Bounded in bytes and
//! in age; what a watch asks for beyond its start is gone (`Expired`).
//!
//! Nearly every change holds an object that nothing else does, so an idle server would go on
//! keeping what its last burst has left.

use std::collections::VecDeque;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Instant;

use parking_lot::Mutex;
use skiff_client::WatchEvent;
use skiff_proto::Object;

use super::filter::Filter;
use crate::storage::entry::Entry;

/// An event on its way to one watcher.
#[derive(Debug)]
pub struct Delivery {
    pub event: WatchEvent,
    /// The object before a modification, with the event's resourceVersion.
    pub previous: Option<Arc<Object>>,
}

impl From<WatchEvent> for Delivery {
    fn from(event: WatchEvent) -> Self {
        Self { event, previous: None }
    }
}

/// One change: `old` is what was there before, `new` what is there now.
#[derive(Debug)]
pub struct Change {
    pub revision: i64,
    pub old: Option<Arc<Entry>>,
    pub new: Option<Arc<Entry>>,
    at: Instant,
    /// `old` under this change's revision, as long as a watcher has not read it yet: of many pods
    /// that went it would be as much as the pods were.
    gone: Mutex<Weak<Object>>,
}

impl Change {
    pub fn new(revision: i64, old: Option<Arc<Entry>>, new: Option<Arc<Entry>>) -> Self {
        Self { revision, old, new, at: Instant::now(), gone: Mutex::default() }
    }

    /// What a watcher with this filter sees: an object that steps into the selection is
    /// added, one that steps out is deleted.
    pub fn seen_by(&self, filter: &Filter) -> Option<WatchEvent> {
        let old = self.old.as_ref().filter(|e| filter.matches(e));
        let new = self.new.as_ref().filter(|e| filter.matches(e));
        match (old, new) {
            (None, None) => None,
            (None, Some(new)) => Some(WatchEvent::Added(new.object.clone())),
            (Some(_), Some(new)) => Some(WatchEvent::Modified(new.object.clone())),
            (Some(old), None) => Some(WatchEvent::Deleted(self.gone(old))),
        }
    }

    /// Like `seen_by`, with the previous object if the filter needs it after conversion.
    pub fn delivered_to(&self, filter: &Filter) -> Option<Delivery> {
        let event = self.seen_by(filter)?;
        let needs_previous =
            filter.has_deferred_fields() && matches!(event, WatchEvent::Modified(_));
        let previous = self.old.as_ref().filter(|_| needs_previous).map(|old| self.gone(old));
        Some(Delivery { event, previous })
    }

    fn gone(&self, old: &Entry) -> Arc<Object> {
        let mut gone = self.gone.lock();
        gone.upgrade().unwrap_or_else(|| {
            let made = old.object_at(self.revision);
            *gone = Arc::downgrade(&made);
            made
        })
    }

    /// Roughly what it keeps in memory. `old` is counted where it was `new`.
    fn bytes(&self) -> usize {
        /// Index, map nodes and counters of a pod, as measured.
        const OVERHEAD: usize = 1400;
        self.new.as_ref().or(self.old.as_ref()).map_or(0, |e| e.object.json.len()) + OVERHEAD
    }
}

/// Names the object.
impl fmt::Display for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entry = self.new.as_ref().or(self.old.as_ref());
        entry.map_or(Ok(()), |entry| entry.object.key().fmt(f))
    }
}

/// The changes after `floor`, oldest first.
#[derive(Debug)]
pub struct History {
    changes: VecDeque<Arc<Change>>,
    bytes: usize,
    limit_bytes: usize,
    /// Everything after this revision is known.
    floor: i64,
}

impl History {
    pub fn new(floor: i64, limit_bytes: usize) -> Self {
        Self { changes: VecDeque::new(), bytes: 0, limit_bytes, floor }
    }

    pub fn push(&mut self, change: Arc<Change>) {
        self.bytes += change.bytes();
        self.changes.push_back(change);
        while self.bytes > self.limit_bytes && self.drop_oldest() {}
    }

    fn drop_oldest(&mut self) -> bool {
        let Some(oldest) = self.changes.pop_front() else { return false };
        self.bytes -= oldest.bytes();
        self.floor = oldest.revision;
        true
    }

    /// Drops what happened before `before`, and the room that it took. Returns how many changes
    /// are left.
    pub fn trim(&mut self, before: Instant) -> usize {
        while self.changes.front().is_some_and(|oldest| oldest.at < before) {
            self.drop_oldest();
        }
        self.changes.shrink_to(self.changes.len() * 2);
        self.changes.len()
    }

    pub fn floor(&self) -> i64 {
        self.floor
    }

    /// The changes after `revision`; `None` when some of them are gone. A revision that was
    /// dropped in part counts as gone, so a transaction is never seen halfway.
    pub fn after(&self, revision: i64) -> Option<Vec<Arc<Change>>> {
        if revision < self.floor {
            return None;
        }
        let start = self.changes.partition_point(|c| c.revision <= revision);
        Some(self.changes.range(start..).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A moment after all that was before it: a clock may stand still for two changes.
    fn later() -> Instant {
        let now = Instant::now();
        while Instant::now() == now {}
        Instant::now()
    }

    #[test]
    fn what_is_old_goes_and_is_told_as_gone() {
        let mut history = History::new(0, 1 << 20);
        let begin = Instant::now();
        (1..4).for_each(|n| history.push(Arc::new(Change::new(n, None, None))));
        let between = later();
        history.push(Arc::new(Change::new(7, None, None)));
        assert_eq!(history.trim(begin), 4);
        assert_eq!(history.after(0).map(|changes| changes.len()), Some(4));
        assert_eq!(history.trim(between), 1);
        assert_eq!((history.floor(), history.after(2).is_none()), (3, true));
        assert_eq!(history.after(3).map(|changes| changes.len()), Some(1));
        assert_eq!(history.trim(later()), 0);
        assert_eq!((history.floor(), history.bytes), (7, 0));
    }
}
