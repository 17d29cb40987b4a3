//! Objects in the store: where they lie, how they are printed, what failures mean. The watch
//! cache builds on this module, so nothing here may use the cache.

pub mod codec;
pub mod compactor;
pub mod error;
pub mod key;
mod other_keys;
pub mod print;
pub mod probe;
pub mod splice;

pub use other_keys::{Guard, KeyWrite};

use std::sync::Arc;

use skiff_kinds::{Catalog, KindRef};
use skiff_proto::{Object, Resource, Status};
use tokio::sync::watch;

use crate::cache::{Entry, Hub};
use codec::Codec;

pub struct Storage {
    pub hub: Arc<Hub>,
    pub codec: Codec,
    pub catalog: watch::Receiver<Arc<Catalog>>,
}

impl Storage {
    pub fn hub(&self) -> &Hub {
        &self.hub
    }

    pub fn codec(&self) -> &Codec {
        &self.codec
    }

    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog.borrow().clone()
    }

    pub fn kind(&self, resource: &Resource) -> Result<KindRef, Status> {
        self.catalog().find(resource).ok_or_else(Status::not_served)
    }

    /// The other served versions of a resource.
    pub fn equivalent_kinds(&self, resource: &Resource) -> Vec<KindRef> {
        let mut kinds: Vec<KindRef> = match self.kind(resource) {
            Ok(KindRef::Custom(kind)) => {
                let versions = kind.definition().served().into_iter();
                let find = |version: String| {
                    self.kind(&Resource { version: version.into(), ..resource.clone() }).ok()
                };
                versions.filter_map(|version| find(version.name.to_string())).collect()
            }
            Ok(kind) => codec::builtin_versions(&kind).collect(),
            Err(_) => Vec::new(),
        };
        kinds.retain(|kind| !kind.is(resource));
        kinds
    }

    pub async fn lookup(
        &self,
        resource: &Resource,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Entry>>, Status> {
        let cache = self.hub.cache(&self.kind(resource)?).await?;
        self.hub.fresh().await?;
        Ok(cache.get(&key::path(namespace, name)))
    }

    pub async fn get_cached(
        &self,
        kind: &KindRef,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Object>>, Status> {
        Ok(self.lookup(kind.resource(), namespace, name).await?.map(|entry| entry.object.clone()))
    }

    pub async fn list_cached(
        &self,
        kind: &KindRef,
        namespace: &str,
    ) -> Result<Vec<Arc<Object>>, Status> {
        let mut objects = Vec::new();
        self.hub.cache(kind).await?.visit(namespace, |entry| objects.push(entry.object.clone()));
        Ok(objects)
    }
}
