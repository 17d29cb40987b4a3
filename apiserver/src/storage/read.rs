//! Reading single objects.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use skiff_client::ListOptions;
use skiff_kinds::KindRef;
use skiff_proto::{Object, Resource, Status};

use super::cache::ResourceCache;
use super::entry::{Entry, Fields};
use super::list::MAX_CACHES;
use super::{ObjectRef, Storage, key, unreadable};

impl Storage {
    /// The newest state of an object, in the requested version.
    pub async fn read(&self, target: ObjectRef<'_>) -> Result<Arc<Entry>, Status> {
        self.convert_entry(target.kind, self.read_stored(target).await?).await
    }

    /// Fills the kind's cache, whose history starts then. A client may watch from the version of its
    /// first write. A failure is left for the next read to report.
    pub async fn start_history(&self, kind: &KindRef) {
        if kind.is_cached() && self.hub.filled(kind.resource()).is_none() {
            let _ = self.hub.cache(kind).await;
        }
    }

    /// Like `read`, without conversion.
    pub async fn read_stored(&self, target: ObjectRef<'_>) -> Result<Arc<Entry>, Status> {
        if !target.kind.is_cached() {
            return self.read_direct(target).await;
        }
        let mut attempts = 0;
        loop {
            let cache = self.hub.cache(target.kind).await?;
            self.hub.fresh().await?;
            let found = find(&cache, target);
            attempts += 1;
            if !cache.is_closed() || attempts == MAX_CACHES {
                return found;
            }
        }
    }

    /// The entry in the version of `kind`. A converted entry has no selectable fields.
    pub async fn convert_entry(
        &self,
        kind: &KindRef,
        entry: Arc<Entry>,
    ) -> Result<Arc<Entry>, Status> {
        let mut objects = [entry.object.clone()];
        self.codec.convert_objects(&mut objects, kind).await?;
        let [object] = objects;
        if Arc::ptr_eq(&object, &entry.object) {
            return Ok(entry);
        }
        let (revision, outdated) = (entry.revision, entry.outdated);
        Ok(Arc::new(Entry { object, revision, fields: Fields::default(), outdated }))
    }

    /// An object from the cache, in the storage version. Only a miss waits for the newest state.
    pub async fn lookup(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Entry>>, Status> {
        let (cache, path) =
            (self.hub.cache(&self.kind(resource)?).await?, key::path(namespace, name));
        if let Ok(Some(entry)) = cache.find(&path) {
            return Ok(Some(entry));
        }
        self.hub.fresh().await?;
        cache.find(&path).map_err(|unread| unreadable::status(&cache.kind, name, &unread))
    }

    /// An object as of this server's last write, without asking the store if its kind is cached.
    pub async fn get_cached(
        &self,
        kind: &KindRef,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Object>>, Status> {
        let target = ObjectRef { kind, namespace, name };
        let found = if kind.is_cached() {
            let cache = self.hub.cache(kind).await?;
            self.hub.reached(self.last_written.load(Ordering::Relaxed)).await?;
            find(&cache, target)
        } else {
            self.read_direct(target).await
        };
        match found {
            Ok(entry) => Ok(Some(self.convert_entry(kind, entry).await?.object.clone())),
            Err(status) if status.is_not_found() => Ok(None),
            Err(status) => Err(status),
        }
    }

    /// Like `get_cached`, for all objects of a namespace.
    pub async fn list_cached(
        &self,
        kind: &KindRef,
        namespace: &str,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let resource_version = self.last_written.load(Ordering::Relaxed).to_string();
        let options = ListOptions { resource_version, ..ListOptions::default() };
        Ok(self.list(kind, namespace, &options).await?.items)
    }
}

fn find(cache: &ResourceCache, target: ObjectRef<'_>) -> Result<Arc<Entry>, Status> {
    match cache.find(&target.path()) {
        Ok(found) => found.ok_or_else(|| target.not_found()),
        Err(unread) => Err(unreadable::status(target.kind, target.name, &unread)),
    }
}
