//! Feeds the watch caches: one watch on the whole store, taken apart by resource.
//!
//! One watch for all, because then every write of the store, whoever made it, moves one
//! `progress`, and "as fresh as the newest write" is one comparison of revisions instead of a
//! question per resource. A resource's cache is made when it is first asked for, and kept.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use skiff_proto::{Resource, Status};
use skiff_store::kv::{
    Event, EventType, KeyRange, Kv, KvError, RangeRequest, Watch, WatchMessage, WatchRequest,
};
use tokio::sync::{Notify, OnceCell, watch};
use tokio_util::sync::CancellationToken;

use super::fill;
use super::observer::Observer;
use super::resource::{Limits, Now, ResourceCache, Update};
use crate::storage::codec::{Codec, storage_kind};
use crate::storage::entry::Prepared;
use crate::storage::event_limit::{self, EventLimit};
use crate::storage::{error, key};
use skiff_kinds::{Catalog, KindRef};

/// How long a reader waits for a revision that the store has but the caches have not.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a change is remembered, at least, if there is room for it: upstream's window. A
/// watch that broke off is back sooner.
const HISTORY_AGE: Duration = Duration::from_secs(75);
/// How often the old is looked for. Giving memory back takes some milliseconds.
const TRIM_INTERVAL: Duration = Duration::from_secs(15);

/// All watch caches, and the one watch of the store that feeds them.
pub struct Hub {
    kv: Arc<dyn Kv>,
    limits: Limits,
    codec: Arc<Codec>,
    /// By the resource's segment. Each holds the storage version.
    caches: RwLock<HashMap<String, Arc<Cached>>>,
    catalog: watch::Receiver<Arc<Catalog>>,
    observers: Vec<Arc<dyn Observer>>,
    event_limit: Arc<EventLimit>,
    /// A cache was dropped; those that are observed must come again.
    dropped: Notify,
    progress: watch::Sender<i64>,
    inflight: Mutex<HashMap<Bytes, Arc<Prepared>>>,
}

/// What is new for one cache.
type Batch = (Arc<ResourceCache>, Vec<Update>);

struct Cached {
    cache: Arc<ResourceCache>,
    filled: OnceCell<()>,
}

/// Takes a prepared object out of the hub's hands when the write is over. If the writer is answered
/// before the store's watch comes by, the object waits for the watch.
pub struct InFlight<'a> {
    hub: &'a Hub,
    key: Bytes,
    prepared: Arc<Prepared>,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut inflight = self.hub.inflight.lock();
        let waits = self.prepared.revision().is_some_and(|written| written > self.hub.progress());
        if !waits && inflight.get(&self.key).is_some_and(|p| Arc::ptr_eq(p, &self.prepared)) {
            inflight.remove(&self.key);
        }
    }
}

impl Hub {
    /// Begins to watch the store; runs until `shutdown`. The caches that are observed are there
    /// from the beginning, as far as the store answers.
    pub async fn start(
        kv: Arc<dyn Kv>,
        codec: Arc<Codec>,
        limits: Limits,
        catalog: watch::Receiver<Arc<Catalog>>,
        observers: Vec<Arc<dyn Observer>>,
        shutdown: CancellationToken,
    ) -> Result<Arc<Self>, KvError> {
        let revision = current_revision(&*kv).await?;
        let watch = open(&*kv, revision + 1).await?;
        let hub = Arc::new(Self {
            kv,
            codec,
            limits,
            caches: RwLock::default(),
            catalog,
            observers,
            event_limit: Arc::default(),
            dropped: Notify::new(),
            progress: watch::Sender::new(revision),
            inflight: Mutex::default(),
        });
        skiff_kit::spawn(shutdown.clone().run_until_cancelled_owned(hub.clone().trim()));
        skiff_kit::spawn(hub.clone().run(watch, shutdown.clone()));
        hub.event_limit.start(hub.kv.clone(), shutdown.clone());
        if let Err(status) = hub.fill_observed().await {
            tracing::warn!("cannot read the observed resources, retrying: {status}");
        }
        skiff_kit::spawn(shutdown.run_until_cancelled_owned(hub.clone().keep_observed()));
        Ok(hub)
    }

    async fn fill_observed(&self) -> Result<(), Status> {
        for resource in self.observers.iter().flat_map(|observer| observer.resources()) {
            if let Some(kind) = KindRef::builtin(resource) {
                self.cache(&kind).await?;
            }
        }
        Ok(())
    }

    /// An observer hears nothing of a cache that nobody asks for.
    async fn keep_observed(self: Arc<Self>) {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(5));
        loop {
            match self.fill_observed().await {
                Ok(()) => {
                    backoff.reset();
                    self.dropped.notified().await;
                }
                Err(_) => tokio::time::sleep(backoff.next()).await,
            }
        }
    }

    /// Forgets what is old, compresses what nobody reads, and gives back the memory of what else was
    /// freed meanwhile. The clock runs only while there is something to forget.
    async fn trim(self: Arc<Self>) {
        let mut progress = self.follow();
        while progress.changed().await.is_ok() {
            loop {
                tokio::time::sleep(TRIM_INTERVAL).await;
                let Some(before) = Instant::now().checked_sub(HISTORY_AGE) else { continue };
                let left: usize = self.caches().iter().map(|cache| cache.trim(before)).sum();
                self.compress_unread().await;
                skiff_kit::memory::give_back();
                if left == 0 {
                    break;
                }
            }
        }
    }

    async fn compress_unread(&self) {
        for cache in self.caches() {
            for json in cache.compressible() {
                json.compress_if_unread();
                // Megabytes of it must not hold up requests.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Everything up to this revision is in every cache.
    pub fn progress(&self) -> i64 {
        *self.progress.borrow()
    }

    /// Follows the progress, for what is driven by writes.
    pub fn follow(&self) -> watch::Receiver<i64> {
        self.progress.subscribe()
    }

    /// The filled cache of a kind's storage version.
    pub async fn cache(&self, kind: &KindRef) -> Result<Arc<ResourceCache>, Status> {
        let cached = self.cached(kind);
        cached.filled.get_or_try_init(|| self.fill(&cached.cache)).await?;
        Ok(cached.cache.clone())
    }

    /// Returns once the caches hold every write that was acknowledged before the call.
    pub async fn fresh(&self) -> Result<i64, Status> {
        let revision = current_revision(&*self.kv).await.map_err(error::status)?;
        self.reached(revision).await
    }

    /// Returns once the caches have come to `revision`.
    pub async fn reached(&self, revision: i64) -> Result<i64, Status> {
        let now = self.progress();
        if now >= revision {
            return Ok(now);
        }
        let mut progress = self.progress.subscribe();
        let waited =
            tokio::time::timeout(CATCH_UP_TIMEOUT, progress.wait_for(|p| *p >= revision)).await;
        match waited {
            Ok(Ok(progress)) => Ok(*progress),
            Ok(Err(_)) => Err(Status::unavailable("the API server is shutting down")),
            Err(_) => Err(error::too_large(revision, self.progress())),
        }
    }

    /// Announces a write, so that its event need not be parsed again.
    pub fn announce(&self, key: &Bytes, prepared: &Arc<Prepared>) -> InFlight<'_> {
        let mut inflight = self.inflight.lock();
        inflight.insert(key.clone(), prepared.clone());
        InFlight { hub: self, key: key.clone(), prepared: prepared.clone() }
    }

    /// The caches that exist, for metrics.
    pub fn caches(&self) -> Vec<Arc<ResourceCache>> {
        let caches = self.caches.read();
        caches.values().map(|cached| cached.cache.clone()).collect()
    }

    /// The cache of a resource, if it is filled already.
    pub fn filled(&self, resource: &Resource) -> Option<Arc<ResourceCache>> {
        let caches = self.caches.read();
        let cached = caches.get(&*key::segment(resource))?;
        cached.filled.initialized().then(|| cached.cache.clone())
    }

    fn cached(&self, kind: &KindRef) -> Arc<Cached> {
        let segment = key::segment(kind.resource());
        let known = self.caches.read();
        if let Some(cached) = known.get(&*segment).filter(|cached| serves(cached, kind)) {
            return cached.clone();
        }
        drop(known);
        let mut caches = self.caches.write();
        match caches.get(&*segment) {
            Some(cached) if serves(cached, kind) => return cached.clone(),
            Some(outdated) => outdated.cache.close(false),
            None => {}
        }
        let requested = kind;
        let kind = storage_kind(kind);
        let observes = |o: &&Arc<dyn Observer>| o.resources().contains(kind.resource());
        let observers = self.observers.iter().filter(observes).cloned().collect();
        let cache = Arc::new(ResourceCache::new(kind, self.limits, observers));
        let cached = Arc::new(Cached { cache, filled: OnceCell::new() });
        caches.insert(segment.into_owned(), cached.clone());
        drop(caches);
        // The request may have begun before its CRD was deleted. Nothing else would drop this cache.
        if self.is_deleted(requested) {
            self.retire(requested.resource());
        }
        cached
    }

    fn is_deleted(&self, kind: &KindRef) -> bool {
        let resource = kind.resource();
        let catalog = self.catalog.borrow();
        matches!(kind, KindRef::Custom(_))
            && catalog.get(&resource.group, &resource.plural).is_none()
    }

    /// Drops the cache of a custom resource whose kinds have changed or are gone. Its watchers
    /// list again.
    pub fn retire(&self, resource: &Resource) {
        let mut caches = self.caches.write();
        let removed = caches.remove(&*key::segment(resource));
        drop(caches);
        if let Some(cached) = removed {
            cached.cache.close(false);
        }
    }

    /// Lists a resource from the store. Changes since are already being collected, because
    /// the cache was registered before.
    async fn fill(&self, cache: &ResourceCache) -> Result<(), Status> {
        let (objects, revision) = fill::list(&*self.kv, &self.codec, cache).await?;
        tracing::debug!(resource = %cache.kind.resource(), objects = objects.len(), revision, "watch cache filled");
        cache.fill(objects, revision);
        Ok(())
    }

    async fn run(self: Arc<Self>, mut watch: Watch, shutdown: CancellationToken) {
        loop {
            let message = tokio::select! {
                () = shutdown.cancelled() => break,
                message = watch.messages.recv() => message,
            };
            match message {
                Some(WatchMessage::Events { revision, mut events }) => {
                    if shutdown.run_until_cancelled(self.decrypt(&mut events)).await.is_none() {
                        break;
                    }
                    if let Err(panicked) = panics::catch(|| self.dispatch(events)) {
                        panicked.tell("apiserver", "the feed of the watch caches");
                        self.forget();
                    }
                    self.progress.send_replace(revision);
                    let mut inflight = self.inflight.lock();
                    inflight.retain(|_, write| write.revision().is_none_or(|at| at > revision));
                }
                Some(WatchMessage::Progress { revision }) => {
                    self.progress.send_if_modified(|p| {
                        let ahead = revision > *p;
                        *p = revision.max(*p);
                        ahead
                    });
                }
                Some(WatchMessage::Compacted { compacted }) => {
                    tracing::warn!(
                        compacted,
                        "the store's history was compacted, refilling the watch caches"
                    );
                    match self.reopen(None, &shutdown).await {
                        Some(opened) => watch = opened,
                        None => break,
                    }
                }
                Some(WatchMessage::TooSlow) | None => {
                    match self.reopen(Some(self.progress() + 1), &shutdown).await {
                        Some(opened) => watch = opened,
                        None => break,
                    }
                }
            }
        }
        for cache in self.caches() {
            cache.close(true);
        }
    }

    /// Waits only if this server was cut off during a key rotation and lacks the new key. Going on
    /// would show intact Secrets to watchers as deleted.
    async fn decrypt(&self, events: &mut [Event]) {
        for event in events {
            while let Err(status) = self.codec.keyring.decrypt(&*self.kv, &mut event.kv).await {
                tracing::warn!("cannot decrypt a Secret, retrying: {status}");
                tokio::time::sleep(Duration::from_secs(1)).await;
            }
        }
    }

    /// Watches again, from `start` or, after forgetting everything, from now on.
    async fn reopen(&self, start: Option<i64>, shutdown: &CancellationToken) -> Option<Watch> {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(5));
        loop {
            let opened = async {
                match start {
                    Some(start) => open(&*self.kv, start).await,
                    None => {
                        let revision = current_revision(&*self.kv).await?;
                        let watch = open(&*self.kv, revision + 1).await?;
                        // A cache that was filled before `revision` would miss changes.
                        self.forget();
                        self.progress.send_replace(revision);
                        Ok(watch)
                    }
                }
            };
            match opened.await {
                Ok(watch) => return Some(watch),
                Err(KvError::Stopped) => return None,
                Err(error) => tracing::warn!("watching the store failed, trying again: {error}"),
            }
            tokio::select! {
                () = shutdown.cancelled() => return None,
                () = tokio::time::sleep(backoff.next()) => {}
            }
        }
    }

    /// Drops all caches; their watchers list again, which fills new ones.
    fn forget(&self) {
        let caches = std::mem::take(&mut *self.caches.write());
        for cached in caches.into_values() {
            cached.cache.close(false);
        }
        self.event_limit.reset();
        self.dropped.notify_one();
    }

    /// Runs for all resources in one task, so it never waits and never calls a converter.
    fn dispatch(&self, events: Vec<Event>) {
        let mut batches: HashMap<String, Batch> = HashMap::new();
        for event in events {
            let Some((segment, path)) = key::split(&event.kv.key) else { continue };
            if segment == event_limit::SEGMENT {
                self.event_limit.observe(path, &event);
            }
            let (cache, updates) = match batches.get_mut(segment) {
                Some(batch) => batch,
                None => {
                    let caches = self.caches.read();
                    let Some(cached) = caches.get(segment) else { continue };
                    batches.entry(segment.to_owned()).or_insert((cached.cache.clone(), Vec::new()))
                }
            };
            let now = match event.kind {
                EventType::Delete => Now::Removed,
                EventType::Put => self.entry(cache, path, &event),
            };
            updates.push(Update { path: path.into(), revision: event.kv.mod_revision, now });
        }
        for (segment, (cache, updates)) in batches {
            if let Err(panicked) = panics::catch(|| cache.apply(updates)) {
                panicked.tell("apiserver", format_args!("the watch cache of {segment}"));
                // It may have stopped halfway: the next reader fills another.
                self.drop_cache(&segment, &cache);
            }
        }
    }

    fn drop_cache(&self, segment: &str, cache: &Arc<ResourceCache>) {
        let mut caches = self.caches.write();
        if caches.get(segment).is_some_and(|cached| Arc::ptr_eq(&cached.cache, cache)) {
            caches.remove(segment);
        }
        drop(caches);
        cache.close(false);
        self.dropped.notify_one();
    }

    fn entry(&self, cache: &ResourceCache, path: &str, event: &Event) -> Now {
        let kv = &event.kv;
        let known = self.inflight.lock().get(&kv.key).cloned();
        match known {
            Some(prepared) if prepared.is(&cache.kind, &kv.value) => {
                Now::Object(prepared.entry(kv.mod_revision))
            }
            _ => fill::parse(&self.codec, &cache.kind, path, kv),
        }
    }
}

/// A cache of a newer CRD also serves a request that began before the CRD changed.
fn serves(cached: &Cached, kind: &KindRef) -> bool {
    match (&cached.cache.kind, kind) {
        (KindRef::Custom(served), KindRef::Custom(wanted)) => served.revision >= wanted.revision,
        _ => true,
    }
}

/// The store's newest revision, asked from the quorum.
async fn current_revision(kv: &dyn Kv) -> Result<i64, KvError> {
    // Any key would do: the answer carries the revision.
    let mut request = RangeRequest::new(KeyRange::One(Bytes::from_static(b"/registry/")));
    request.count_only = true;
    Ok(kv.range(request).await?.revision)
}

async fn open(kv: &dyn Kv, start_revision: i64) -> Result<Watch, KvError> {
    let range = KeyRange::From(Bytes::from_static(b"\0"));
    kv.watch(WatchRequest { range, start_revision, prev_kv: false }).await
}

/// The first key behind a prefix that ends in `/`.
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    if let Some(last) = end.last_mut() {
        // Prefixes end in '/', so there is always a next byte.
        *last += 1;
    }
    Bytes::from(end)
}
