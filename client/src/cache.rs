//! A collection kept current: every object, projected to what the component wants to see.
//! A reader never waits for the network, and a change handler runs in watch order. One that
//! panics over an object is told and keeps nobody else from hearing of it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::RwLock;
use skiff_kit::panics;
use skiff_proto::object::Json;
use skiff_proto::{FieldSelector, Model, Object, ObjectKey, Resource, Selector};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::api::{Api, ListOptions, Target, WatchEvent};
use crate::watcher::{Step, Watcher};

/// What changed for one key. Both sides are there on an update, only `old` on a removal.
#[derive(Debug)]
pub struct Change<'a, T> {
    pub key: &'a ObjectKey,
    pub old: Option<&'a Entry<T>>,
    pub new: Option<&'a Entry<T>>,
}

/// An object beside its projection. The object is shared with the server's watch cache when
/// both live in one process.
#[derive(Debug)]
pub struct Entry<T> {
    pub object: Arc<Object>,
    pub value: Arc<T>,
}

impl<T> Clone for Entry<T> {
    fn clone(&self) -> Self {
        Self { object: self.object.clone(), value: self.value.clone() }
    }
}

/// Room for so many is kept when most objects have gone.
const SPARE_ENTRIES: usize = 256;

/// An object as it is kept.
enum Held<T> {
    Read(Entry<T>),
    /// Settled: its projection is made again when somebody asks for it.
    Unread(Arc<Object>),
}

impl<T> Held<T> {
    fn object(&self) -> &Arc<Object> {
        match self {
            Self::Read(entry) => &entry.object,
            Self::Unread(object) => object,
        }
    }
}

impl<T> Clone for Held<T> {
    fn clone(&self) -> Self {
        match self {
            Self::Read(entry) => Self::Read(entry.clone()),
            Self::Unread(object) => Self::Unread(object.clone()),
        }
    }
}

type Project<T> = Box<dyn Fn(&Arc<Object>) -> Result<T, serde_json::Error> + Send + Sync>;
type Handler<T> = Box<dyn Fn(Change<'_, T>) + Send + Sync>;

/// Configures a cache before it starts.
pub struct Builder<T> {
    api: Arc<dyn Api>,
    target: Target,
    selection: ListOptions,
    project: Project<T>,
    handlers: Vec<Handler<T>>,
    kept: Kept,
    settled: fn(&T) -> bool,
    is_optional: bool,
}

/// What a cache keeps of an object beside its projection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kept {
    Whole,
    /// The whole if somebody else in the process has it too, else nothing.
    Shared,
    Metadata,
}

/// A running cache. It stops with its shutdown token.
pub struct Cache<T> {
    entries: RwLock<HashMap<Arc<ObjectKey>, Held<T>>>,
    project: Project<T>,
    synced: watch::Sender<bool>,
}

impl<T: Model + Send + Sync + 'static> Cache<T> {
    /// A cache of the typed model `T`.
    pub fn typed(api: Arc<dyn Api>, resource: &Resource) -> Builder<T> {
        Self::projected(api, resource, |object| object.parse())
    }
}

impl<T: Send + Sync + 'static> Cache<T> {
    /// A cache of what `project` makes of each object. An object that it cannot read is
    /// left out, with a warning.
    pub fn projected(
        api: Arc<dyn Api>,
        resource: &Resource,
        project: impl Fn(&Arc<Object>) -> Result<T, serde_json::Error> + Send + Sync + 'static,
    ) -> Builder<T> {
        Builder {
            api,
            target: Target::all(resource, ""),
            selection: ListOptions::default(),
            project: Box::new(project),
            handlers: Vec::new(),
            kept: Kept::Whole,
            settled: |_| false,
            is_optional: false,
        }
    }

    /// Returns once the first list is in.
    pub async fn synced(&self) {
        is_true(self.synced.subscribe()).await;
    }

    pub fn is_synced(&self) -> bool {
        *self.synced.borrow()
    }

    pub fn get(&self, namespace: &str, name: &str) -> Option<Entry<T>> {
        self.get_key(&ObjectKey::new(namespace, name))
    }

    pub fn get_key(&self, key: &ObjectKey) -> Option<Entry<T>> {
        let held = self.read().get(key).cloned()?;
        self.entry(held)
    }

    /// The cache's own copy of a key, for an index to share.
    pub fn shared_key(&self, key: &ObjectKey) -> Option<Arc<ObjectKey>> {
        self.read().get_key_value(key).map(|(key, _)| key.clone())
    }

    pub fn list(&self) -> Vec<Entry<T>> {
        let held: Vec<Held<T>> = self.read().values().cloned().collect();
        held.into_iter().filter_map(|held| self.entry(held)).collect()
    }

    fn entry(&self, held: Held<T>) -> Option<Entry<T>> {
        match held {
            Held::Read(entry) => Some(entry),
            // It could be read before.
            Held::Unread(object) => {
                let value = Arc::new((self.project)(&object).ok()?);
                Some(Entry { object, value })
            }
        }
    }

    /// Those for which `keep` holds; only they are cloned.
    pub fn filter(&self, keep: impl Fn(&Entry<T>) -> bool) -> Vec<Entry<T>> {
        let kept = |held: &Held<T>| match held {
            Held::Read(entry) => keep(entry).then(|| entry.clone()),
            Held::Unread(_) => self.entry(held.clone()).filter(&keep),
        };
        self.read().values().filter_map(kept).collect()
    }

    pub fn len(&self) -> usize {
        self.read().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    fn read(&self) -> parking_lot::RwLockReadGuard<'_, HashMap<Arc<ObjectKey>, Held<T>>> {
        // A panic in a handler must not take all readers with it.
        self.entries.read()
    }

    fn replace(&self, key: &ObjectKey, new: Option<Held<T>>) -> Option<Held<T>> {
        let mut entries = self.entries.write();
        match new {
            Some(entry) => match entries.get_mut(key) {
                Some(known) => Some(std::mem::replace(known, entry)),
                None => entries.insert(Arc::new(key.clone()), entry),
            },
            None => {
                let gone = entries.remove(key);
                let len = entries.len();
                if entries.capacity() > SPARE_ENTRIES.max(4 * len) {
                    entries.shrink_to(2 * len);
                }
                gone
            }
        }
    }
}

impl<T: Send + Sync + 'static> Builder<T> {
    pub fn namespace(mut self, namespace: &str) -> Self {
        self.target.namespace = namespace.into();
        self
    }

    pub fn labels(mut self, labels: Selector) -> Self {
        self.selection.labels = labels;
        self
    }

    pub fn fields(mut self, fields: FieldSelector) -> Self {
        self.selection.fields = fields;
        self
    }

    /// Of an object that nobody else in the process has, nothing is kept beside the projection.
    /// After a new list each is read again.
    pub fn without_objects(mut self) -> Self {
        self.kept = Kept::Shared;
        self
    }

    /// Of the objects only the metadata that are indexed are kept, and no JSON: for large ones that
    /// are asked for again when they are needed.
    pub fn without_content(mut self) -> Self {
        self.kept = Kept::Metadata;
        self
    }

    /// For kinds of which there are thousands that rest: of an object whose projection is `settled`
    /// only the object is kept. It is read again when it is asked for, or changes.
    pub fn unread_when(mut self, settled: fn(&T) -> bool) -> Self {
        self.settled = settled;
        self
    }

    /// Called after each change, in order, on the cache's task: be quick, wake a queue.
    pub fn on_change(mut self, handler: impl Fn(Change<'_, T>) + Send + Sync + 'static) -> Self {
        self.handlers.push(Box::new(handler));
        self
    }

    /// Makes the cache empty, and synced, while the server does not serve its resource.
    pub fn optional(mut self) -> Self {
        self.is_optional = true;
        self
    }

    pub fn start(self, shutdown: &CancellationToken) -> Arc<Cache<T>> {
        let cache = Arc::new(Cache {
            entries: RwLock::default(),
            project: self.project,
            synced: watch::Sender::new(false),
        });
        let resource = self.target.resource.clone();
        let watcher =
            Watcher::new(self.api, self.target, self.selection).optional(self.is_optional);
        let follower = Follower {
            cache: cache.clone(),
            resource,
            handlers: self.handlers,
            kept: self.kept,
            settled: self.settled,
            nothing: Arc::default(),
        };
        follow(watcher, Box::new(follower), shutdown.clone());
        cache
    }
}

async fn is_true(mut told: watch::Receiver<bool>) {
    // The sender lives as long as the cache.
    let _ = told.wait_for(|told| *told).await;
}

/// What follows a collection, whatever it keeps of the objects.
trait Follow: Send + Sync {
    /// Removes the objects that are not in the list.
    fn retain(&self, listed: &[Arc<Object>]);
    fn set_synced(&self);
    fn upsert(&self, object: Arc<Object>);
    fn remove(&self, key: &ObjectKey);
}

/// Compiled once, for caches of every type.
fn follow(mut watcher: Watcher, follower: Box<dyn Follow>, shutdown: CancellationToken) {
    skiff_kit::spawn(async move {
        while let Some(step) = shutdown.run_until_cancelled(watcher.next()).await {
            match step {
                Step::Listed(objects) => relist(&*follower, objects).await,
                Step::Event(WatchEvent::Added(o) | WatchEvent::Modified(o)) => follower.upsert(o),
                Step::Event(WatchEvent::Deleted(o)) => follower.remove(&o.key()),
                Step::Event(WatchEvent::Bookmark { .. }) => {}
            }
        }
    });
}

/// A large list takes seconds, during which other tasks must still run.
async fn relist(follower: &dyn Follow, objects: Vec<Arc<Object>>) {
    const OBJECTS_PER_TURN: usize = 64;
    follower.retain(&objects);
    for (count, object) in (1..).zip(objects) {
        follower.upsert(object);
        if count % OBJECTS_PER_TURN == 0 {
            tokio::task::yield_now().await;
        }
    }
    follower.set_synced();
}

fn keys(objects: &[Arc<Object>]) -> HashSet<(&str, &str)> {
    objects.iter().map(|object| (object.namespace(), object.name())).collect()
}

fn left_out(object: &Object, error: &serde_json::Error) {
    let (kind, key) = (&object.index.kind, object.key());
    tracing::warn!(kind, %key, %error, "object cannot be read, leaving it out");
}

struct Follower<T> {
    cache: Arc<Cache<T>>,
    resource: Resource,
    handlers: Vec<Handler<T>>,
    kept: Kept,
    settled: fn(&T) -> bool,
    /// In place of objects that are not kept.
    nothing: Arc<Object>,
}

impl<T: Send + Sync + 'static> Follow for Follower<T> {
    fn retain(&self, listed: &[Arc<Object>]) {
        let listed = keys(listed);
        let gone: Vec<Arc<ObjectKey>> = self
            .cache
            .read()
            .keys()
            .filter(|key| !listed.contains(&(&*key.namespace, &*key.name)))
            .cloned()
            .collect();
        for key in gone {
            self.change(&key, None);
        }
    }

    fn set_synced(&self) {
        self.cache.synced.send_replace(true);
    }

    fn upsert(&self, object: Arc<Object>) {
        let key = object.key();
        let same = |held: &Held<T>| held.object().resource_version() == object.resource_version();
        if self.cache.read().get(&key).is_some_and(same) {
            return;
        }
        let projected = panics::catch(|| {
            panics::drill("cache", format_args!("{} {key}", self.resource));
            (self.cache.project)(&object)
        });
        match projected {
            Ok(Ok(value)) => {
                let is_shared = Arc::strong_count(&object) > 1;
                let object = match self.kept {
                    Kept::Whole => object,
                    Kept::Shared if is_shared => object,
                    Kept::Shared => self.nothing.clone(),
                    Kept::Metadata => {
                        Arc::new(Object { json: Json::default(), index: object.index.clone() })
                    }
                };
                self.change(&key, Some(Entry { object, value: Arc::new(value) }));
            }
            Ok(Err(error)) => {
                left_out(&object, &error);
                self.change(&key, None);
            }
            // What was known of it stays: an object left out would look as if it were gone.
            Err(panicked) => self.tell(&panicked, &key),
        }
    }

    fn remove(&self, key: &ObjectKey) {
        self.change(key, None);
    }
}

impl<T: Send + Sync + 'static> Follower<T> {
    fn tell(&self, panicked: &panics::Panicked, key: &ObjectKey) {
        panicked.tell("cache", format_args!("{} {key}", self.resource));
    }

    fn change(&self, key: &ObjectKey, new: Option<Entry<T>>) {
        let held = new.clone().map(|entry| match (self.settled)(&entry.value) {
            true => Held::Unread(entry.object),
            false => Held::Read(entry),
        });
        let old = self.cache.replace(key, held).and_then(|held| self.cache.entry(held));
        if old.is_none() && new.is_none() {
            return;
        }
        for handler in &self.handlers {
            let change = Change { key, old: old.as_ref(), new: new.as_ref() };
            if let Err(panicked) = panics::catch(|| handler(change)) {
                self.tell(&panicked, key);
            }
        }
    }
}
