//! One resource's cache with a secondary index and many listeners. Lookups by term touch
//! only the objects that carry it, whatever the size of the cluster.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, RwLock};
use skiff_client::cache::{Builder, Cache, Change, Entry};
use skiff_client::{Api, ListOptions, Queue, Target};
use skiff_kit::panics;
use skiff_proto::{FieldSelector, Object, ObjectKey, Resource};
use tokio_util::sync::CancellationToken;

use crate::write::{Failure, failed};

type Project<T> = fn(&Arc<Object>) -> Result<T, serde_json::Error>;
type Handler<T> = Box<dyn Fn(&Change<'_, T>) + Send + Sync>;

/// A cache before and after its start: listeners subscribe first, reading comes after.
pub struct Store<T> {
    resource: Resource,
    project: Project<T>,
    selection: fn(Builder<T>) -> Builder<T>,
    terms: fn(&Entry<T>) -> Vec<String>,
    index: Index,
    handlers: Mutex<Vec<Handler<T>>>,
    cache: OnceLock<Arc<Cache<T>>>,
    api: OnceLock<Arc<dyn Api>>,
    /// The highest resourceVersion handed to listeners.
    seen_revision: AtomicU64,
    is_on_demand: bool,
    /// What the first `demand` starts the watch with.
    deferred: Mutex<Option<(Arc<dyn Api>, CancellationToken)>>,
}

impl<T: Send + Sync + 'static> Store<T> {
    /// `terms` are what an object is found by, see `by`.
    pub fn new(
        resource: &Resource,
        project: Project<T>,
        terms: fn(&Entry<T>) -> Vec<String>,
    ) -> Self {
        Self {
            resource: resource.clone(),
            project,
            selection: |all| all,
            terms,
            index: Index::default(),
            handlers: Mutex::default(),
            cache: OnceLock::new(),
            api: OnceLock::new(),
            seen_revision: AtomicU64::new(0),
            is_on_demand: false,
            deferred: Mutex::default(),
        }
    }

    /// Keeps only a part of the resource.
    pub fn only(self, selection: fn(Builder<T>) -> Builder<T>) -> Self {
        Self { selection, ..self }
    }

    /// The watch starts with the first `demand`, and the controllers' start does not wait for it.
    /// Its handlers must not hold the caches, which would then never be freed.
    pub fn on_demand(self) -> Self {
        Self { is_on_demand: true, ..self }
    }

    /// Starts the watch of an `on_demand` store. Returns true once it has listed all objects.
    pub fn demand(self: &Arc<Self>) -> bool {
        let mut deferred = self.deferred.lock();
        if let Some((api, shutdown)) = deferred.take() {
            self.watch(&api, &shutdown);
        }
        self.cache.get().is_some_and(|cache| cache.is_synced())
    }

    /// Starts the watch of an `on_demand` store, and returns once it has listed all objects.
    pub async fn demand_synced(self: &Arc<Self>) {
        if !self.demand() {
            self.synced().await;
        }
    }

    /// Called on every change after the index has it; one that panics keeps no other from being
    /// called. Subscribe before `start`.
    pub fn subscribe(&self, handler: impl Fn(&Change<'_, T>) + Send + Sync + 'static) {
        let mut handlers = self.handlers.lock();
        handlers.push(Box::new(handler));
    }

    /// Subscribes a method of `listener`.
    pub fn notify<L: Send + Sync + 'static>(
        &self,
        listener: &Arc<L>,
        handler: fn(&L, &Change<'_, T>),
    ) {
        let listener = listener.clone();
        self.subscribe(move |change| handler(&listener, change));
    }

    /// Queues the key of each object that changes.
    pub fn enqueue(&self, queue: &Arc<Queue<ObjectKey>>) {
        self.notify(queue, |queue, change| queue.add(change.key.clone()));
    }

    /// Has a controller look at each object that asks for something else than before, and at those
    /// that are gone; not for the status that it writes itself.
    pub fn wake<S: PartialEq + 'static>(&self, queue: &Arc<Queue<ObjectKey>>, spec: fn(&T) -> &S) {
        let queue = queue.clone();
        self.subscribe(move |change| {
            let (old, new) = (change.old, change.new);
            if removed(change).is_some()
                || new.map(|entry| spec(&entry.value)) != old.map(|entry| spec(&entry.value))
            {
                queue.add(change.key.clone());
            }
        });
    }

    pub fn start(self: &Arc<Self>, api: &Arc<dyn Api>, shutdown: &CancellationToken) {
        self.api.get_or_init(|| api.clone());
        if !self.is_on_demand {
            return self.watch(api, shutdown);
        }
        let mut deferred = self.deferred.lock();
        *deferred = Some((api.clone(), shutdown.clone()));
    }

    fn watch(self: &Arc<Self>, api: &Arc<dyn Api>, shutdown: &CancellationToken) {
        let handlers = std::mem::take(&mut *self.handlers.lock());
        let store = self.clone();
        let all = Cache::projected(api.clone(), &self.resource, self.project);
        let cache = (self.selection)(all)
            .on_change(move |change| {
                store.reindex(&change);
                for handler in &handlers {
                    let handled = panics::catch(|| {
                        panics::drill("event-handler", change.key);
                        handler(&change);
                    });
                    if let Err(panicked) = handled {
                        let about = format_args!("{} {}", store.resource, change.key);
                        panicked.tell("event-handler", about);
                    }
                }
            })
            .start(shutdown);
        // Set twice only by starting twice, which leaves the first.
        let _ = self.cache.set(cache);
    }

    pub async fn synced(&self) {
        if let Some(cache) = self.cache.get() {
            cache.synced().await;
        }
    }

    pub fn get(&self, key: &ObjectKey) -> Option<Entry<T>> {
        self.cache.get()?.get_key(key)
    }

    /// Gets a cluster-scoped object.
    pub fn named(&self, name: &str) -> Option<Entry<T>> {
        self.get(&ObjectKey::new("", name))
    }

    /// Reads an object from the server. It uses a list, which the cache's account may always do.
    pub async fn fetch(&self, key: &ObjectKey) -> Result<Option<Arc<Object>>, Failure> {
        let api = self.api.get().expect("caches start before controllers");
        let all = Target::all(&self.resource, &key.namespace);
        let fields = FieldSelector::equal("metadata.name", &key.name);
        let list = api.list(&all, &ListOptions { fields, ..ListOptions::default() }).await;
        Ok(list.map_err(|status| failed("list", &all, status))?.items.pop())
    }

    /// Every object: for the kinds of which there are few.
    pub fn list(&self) -> Vec<Entry<T>> {
        self.cache.get().map(|cache| cache.list()).unwrap_or_default()
    }

    /// All objects that carry a term, in the order of their names.
    pub fn by(&self, term: &str) -> Vec<Entry<T>> {
        self.index.keys(term).iter().filter_map(|key| self.get(key)).collect()
    }

    /// How many objects carry a term.
    pub fn count(&self, term: &str) -> usize {
        self.index.count(term)
    }

    /// True if `by` would find nothing for any term.
    pub fn has_no_terms(&self) -> bool {
        self.index.0.read().is_empty()
    }

    /// Whether a write of ours with this resourceVersion has come back through the watch.
    pub fn has_seen(&self, revision: u64) -> bool {
        self.seen_revision.load(Ordering::Acquire) >= revision
    }

    fn reindex(&self, change: &Change<'_, T>) {
        let old = change.old.map(self.terms).unwrap_or_default();
        let new = change.new.map(self.terms).unwrap_or_default();
        if old != new {
            let shared = self.cache.get().and_then(|cache| cache.shared_key(change.key));
            self.index.replace(&shared.unwrap_or_else(|| Arc::new(change.key.clone())), old, new);
        }
        if let Some(entry) = change.new {
            self.seen_revision.fetch_max(revision_of(&entry.object), Ordering::AcqRel);
        }
    }
}

/// The keys of the objects that carry a term.
#[derive(Default)]
struct Index(RwLock<HashMap<String, HashSet<Arc<ObjectKey>>>>);

impl Index {
    /// In their order.
    fn keys(&self, term: &str) -> Vec<Arc<ObjectKey>> {
        let mut keys: Vec<_> = {
            let index = self.0.read();
            index.get(term).map(|keys| keys.iter().cloned().collect()).unwrap_or_default()
        };
        keys.sort_unstable();
        keys
    }

    fn count(&self, term: &str) -> usize {
        let index = self.0.read();
        index.get(term).map_or(0, HashSet::len)
    }

    /// The object carried the old terms, and carries the new ones.
    fn replace(&self, key: &Arc<ObjectKey>, old: Vec<String>, new: Vec<String>) {
        let mut index = self.0.write();
        for term in old {
            if let Some(keys) = index.get_mut(&term) {
                keys.remove(key);
                if keys.is_empty() {
                    index.remove(&term);
                }
            }
        }
        for term in new {
            index.entry(term).or_default().insert(key.clone());
        }
    }
}

/// The object that a change removes. After a relist, another one may have taken its name.
pub fn removed<'a, T>(change: &Change<'a, T>) -> Option<&'a Entry<T>> {
    change.old.filter(|old| change.new.is_none_or(|new| new.object.uid() != old.object.uid()))
}

/// The resourceVersion as the number it is: the store's revision.
pub fn revision_of(object: &Object) -> u64 {
    object.resource_version().parse().unwrap_or(0)
}

const WRITTEN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

/// The revision of the last object written for a key. Until the cache has seen it, a plan
/// would make the same object again. What has been seen is forgotten.
#[derive(Default)]
pub struct Written(Mutex<HashMap<ObjectKey, (u64, tokio::time::Instant)>>);

impl Written {
    pub fn remember(&self, key: &ObjectKey, object: &Object) {
        let mut written = self.0.lock();
        // The cache never shows an object that is deleted before a relist.
        let deadline = tokio::time::Instant::now() + WRITTEN_TIMEOUT;
        written.insert(key.clone(), (revision_of(object), deadline));
    }

    /// Whether this is the object as it was written last: its event tells nothing.
    pub fn is_own(&self, key: &ObjectKey, object: &Object) -> bool {
        let written = self.0.lock();
        written.get(key).is_some_and(|(at, _)| *at == revision_of(object))
    }

    pub fn is_behind<T: Send + Sync + 'static>(&self, key: &ObjectKey, store: &Store<T>) -> bool {
        let mut written = self.0.lock();
        match written.get(key) {
            Some((at, deadline)) if !store.has_seen(*at) => tokio::time::Instant::now() < *deadline,
            Some(_) => {
                written.remove(key);
                false
            }
            None => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_client::testing::FakeApi;
    use skiff_proto::resource::NODES;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_object_that_a_relist_replaces_wakes_although_its_spec_is_equal() {
        let (api, queue) = (FakeApi::new(), Queue::new());
        let store = Arc::new(Store::new(&NODES, |_| Ok(()), |_| Vec::new()));
        store.wake(&queue, |spec| spec);
        store.start(&(api.clone() as Arc<dyn Api>), &CancellationToken::new());
        for _ in 0..2 {
            api.put(&NODES, json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n"}}));
            api.compact();
            tokio::time::sleep(std::time::Duration::from_secs(5)).await;
            assert_eq!(queue.len(), 1);
            queue.done(&queue.get().await);
            api.remove(&NODES, "", "n");
        }
    }
}
