//! The size and age of each stored Event, and the choice of those to delete.

use std::collections::{BTreeMap, BTreeSet, BinaryHeap, HashMap};
use std::sync::Arc;

const MAX_BYTES: usize = 8 << 20;
/// A smaller Event counts as this large, so `MAX_BYTES` also limits their number to 4,096. A pod's
/// life has about ten, and each costs the store a kilobyte on disk and half of one in memory.
const MIN_EVENT_BYTES: usize = 2 << 10;
/// What is left after deleting. The margin lets one transaction delete many Events.
const TRIMMED_BYTES: usize = 7 << 20;

#[derive(Debug)]
pub struct Tracker {
    /// By `namespace/name`.
    revisions: HashMap<Arc<str>, i64>,
    /// None is empty.
    namespaces: HashMap<Box<str>, Namespace>,
    bytes: usize,
    /// Counts the resets, so that a list from before one is ignored.
    generation: u64,
    /// Until the list is complete: the deleted Events, which one of its pages may still have.
    deleted_while_listing: Option<BTreeSet<Box<str>>>,
}

#[derive(Debug, Default)]
struct Namespace {
    bytes: usize,
    /// The sizes of its Events, by their revisions and paths.
    by_age: BTreeMap<(i64, Arc<str>), usize>,
}

fn namespace_of(path: &str) -> &str {
    path.split_once('/').map_or("", |(namespace, _)| namespace)
}

impl Default for Tracker {
    fn default() -> Self {
        Self {
            revisions: HashMap::new(),
            namespaces: HashMap::new(),
            bytes: 0,
            generation: 0,
            deleted_while_listing: Some(BTreeSet::new()),
        }
    }
}

impl Tracker {
    pub fn reset(&mut self) {
        *self = Self { generation: self.generation + 1, ..Self::default() };
    }

    /// The argument for `add_listed`, if the existing Events have not been listed yet.
    pub fn unlisted_generation(&self) -> Option<u64> {
        self.deleted_while_listing.is_some().then_some(self.generation)
    }

    /// Adds a page of paths, revisions and sizes. What the watch has reported takes precedence.
    pub fn add_listed<'a>(
        &mut self,
        generation: u64,
        page: impl Iterator<Item = (&'a str, i64, usize)>,
        is_last: bool,
    ) {
        if generation != self.generation {
            return;
        }
        let Some(deleted) = self.deleted_while_listing.take() else { return };
        for (path, revision, bytes) in page {
            if !deleted.contains(path) && !self.revisions.contains_key(path) {
                self.put(path, revision, bytes);
            }
        }
        if !is_last {
            self.deleted_while_listing = Some(deleted);
        }
    }

    pub fn put(&mut self, path: &str, revision: i64, bytes: usize) {
        let bytes = bytes.max(MIN_EVENT_BYTES);
        let path: Arc<str> = path.into();
        if let Some(old) = self.revisions.insert(path.clone(), revision) {
            self.remove_from_namespace(path.clone(), old);
        }
        let name = namespace_of(&path);
        let namespace = match self.namespaces.get_mut(name) {
            Some(namespace) => namespace,
            None => self.namespaces.entry(name.into()).or_default(),
        };
        namespace.bytes += bytes;
        namespace.by_age.insert((revision, path), bytes);
        self.bytes += bytes;
    }

    fn remove_from_namespace(&mut self, path: Arc<str>, revision: i64) {
        let key = (revision, path);
        let name = namespace_of(&key.1);
        let Some(namespace) = self.namespaces.get_mut(name) else { return };
        let bytes = namespace.by_age.remove(&key).unwrap_or(0);
        namespace.bytes -= bytes;
        self.bytes -= bytes;
        if namespace.by_age.is_empty() {
            self.namespaces.remove(name);
        }
    }

    pub fn delete(&mut self, path: &str) {
        if let Some((path, revision)) = self.revisions.remove_entry(path) {
            self.remove_from_namespace(path, revision);
            if self.revisions.is_empty() {
                self.revisions.shrink_to_fit();
                self.namespaces.shrink_to_fit();
            }
        }
        if let Some(deleted) = &mut self.deleted_while_listing {
            deleted.insert(path.into());
        }
    }

    /// False until all Events are known, because the largest namespace may be among the others.
    pub fn is_over_limit(&self) -> bool {
        self.bytes > MAX_BYTES && self.deleted_while_listing.is_none()
    }

    /// The paths and revisions of the Events to delete.
    pub fn excess(&self) -> Vec<(Arc<str>, i64)> {
        if !self.is_over_limit() {
            return Vec::new();
        }
        // The name breaks ties, so that all servers choose the same Events.
        let mut largest = BinaryHeap::new();
        let mut oldest = Vec::new();
        for (name, namespace) in &self.namespaces {
            largest.push((namespace.bytes, name, oldest.len()));
            oldest.push(namespace.by_age.iter());
        }
        let mut excess = Vec::new();
        let mut total = self.bytes;
        while total > TRIMMED_BYTES
            && let Some((held, name, position)) = largest.pop()
            && let Some(((revision, path), bytes)) = oldest[position].next()
        {
            excess.push((path.clone(), *revision));
            total -= bytes;
            largest.push((held - bytes, name, position));
        }
        excess
    }

    /// Removes what `excess` returned, except for Events that were written again since.
    pub fn forget(&mut self, deleted: &[(Arc<str>, i64)]) {
        for (path, revision) in deleted {
            if self.revisions.get(path) == Some(revision) {
                self.delete(path);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    fn listed() -> Tracker {
        let mut tracker = Tracker::default();
        tracker.add_listed(0, std::iter::empty(), true);
        tracker
    }

    fn paths(excess: &[(Arc<str>, i64)]) -> Vec<&str> {
        excess.iter().map(|(path, _)| &**path).collect()
    }

    #[test]
    fn the_namespace_with_the_most_events_loses_its_oldest() {
        let mut tracker = listed();
        tracker.put("quiet/old", 1, 300);
        for n in 2..=4096 {
            tracker.put(&format!("busy/{n}"), n, 300);
        }
        assert!(tracker.excess().is_empty());
        tracker.put("quiet/new", 4097, 300);
        let oldest: Vec<String> = (2..=514).map(|n| format!("busy/{n}")).collect();
        assert_eq!(paths(&tracker.excess()), oldest);
    }

    #[test]
    fn a_few_large_events_count_for_more_than_many_small_ones() {
        let mut tracker = listed();
        for n in 0..1000 {
            tracker.put(&format!("many/{n}"), n, 300);
        }
        for n in 0..7 {
            tracker.put(&format!("large/{n}"), 1000 + n, MIB);
        }
        let excess = tracker.excess();
        assert_eq!(paths(&excess), ["large/0", "large/1"]);
        tracker.put("large/1", 2000, 300);
        tracker.forget(&excess);
        assert_eq!(tracker.bytes, 1001 * MIN_EVENT_BYTES + 5 * MIB);
    }

    #[test]
    fn updates_and_deleted_events_do_not_add_up() {
        let mut tracker = listed();
        for revision in 0..20 {
            tracker.put("shop/updated", revision, MIB);
            tracker.put("shop/deleted", revision, MIB);
            tracker.delete("shop/deleted");
        }
        assert_eq!(tracker.bytes, MIB);
    }

    #[test]
    fn a_list_does_not_undo_what_the_watch_reported() {
        let mut tracker = Tracker::default();
        tracker.put("shop/updated", 9, 9 * MIB);
        tracker.delete("shop/deleted");
        let page = [("shop/deleted", 1, MIB), ("shop/kept", 2, MIB), ("shop/updated", 3, MIB)];
        tracker.add_listed(0, page.into_iter(), false);
        assert_eq!(tracker.bytes, 10 * MIB);
        assert!(tracker.excess().is_empty(), "the list is not complete");

        tracker.reset();
        tracker.add_listed(0, page.into_iter(), true);
        assert_eq!((tracker.bytes, tracker.unlisted_generation()), (0, Some(1)));
    }
}
