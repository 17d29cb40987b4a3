//! A value that is computed from all objects of a resource, such as compiled policies.

use std::sync::Arc;

use parking_lot::RwLock;
use skiff_proto::{Object, Resource, Status};

use crate::storage::Storage;
use crate::storage::cache::ResourceCache;

/// It has no task: the value is rebuilt by the first request that needs it after a change.
///
/// A write to a kind of `admissionregistration.k8s.io` returns only once this server's cache has
/// it, so the next request sees the change.
pub struct Informer<T> {
    storage: Arc<Storage>,
    resource: Resource,
    built: RwLock<Option<Built<T>>>,
}

struct Built<T> {
    cache: Arc<ResourceCache>,
    revision: i64,
    is_empty: bool,
    value: Arc<T>,
}

impl<T> Built<T> {
    fn is_current(&self) -> bool {
        !self.cache.is_closed() && self.cache.revision() == self.revision
    }
}

impl<T> Informer<T> {
    pub(super) fn new(storage: Arc<Storage>, resource: Resource) -> Self {
        Self { storage, resource, built: RwLock::new(None) }
    }

    /// True if the resource is known to have no objects. It is false from a change until the next
    /// `get`, and before the first one. Meant for `Plugin::handles`.
    pub fn is_empty(&self) -> bool {
        self.built.read().as_ref().is_some_and(|built| built.is_empty && built.is_current())
    }

    /// The value, unless it has to be rebuilt by `get`.
    pub fn current(&self) -> Option<Arc<T>> {
        self.built
            .read()
            .as_ref()
            .filter(|built| built.is_current())
            .map(|built| built.value.clone())
    }

    /// The current value. After a change, `build` gets all objects sorted by name, and the
    /// previous value.
    pub async fn get(
        &self,
        build: impl FnOnce(&[Arc<Object>], Option<&T>) -> T,
    ) -> Result<Arc<T>, Status> {
        if let Some(value) = self.current() {
            return Ok(value);
        }
        let cache = self.storage.hub().cache(&self.storage.kind(&self.resource)?).await?;
        // Read before the objects: a change in between then causes another rebuild.
        let revision = cache.revision();
        let mut objects = Vec::new();
        cache.visit("", |entry| objects.push(entry.object.clone()));
        let previous = self.built.read().as_ref().map(|built| built.value.clone());
        let value = Arc::new(build(&objects, previous.as_deref()));
        let built = Built { cache, revision, is_empty: objects.is_empty(), value: value.clone() };
        *self.built.write() = Some(built);
        Ok(value)
    }
}
