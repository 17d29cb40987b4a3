//! What admission plugins may use besides the request.

use std::sync::Arc;

use serde_json::Value;
use skiff_kinds::{Catalog, KindRef};
use skiff_proto::resource::NAMESPACES;
use skiff_proto::{Object, Resource, Status};

use super::informer::Informer;
use crate::authn::User;
use crate::authz::{Authorizers, Decision, Request};
use crate::context::RequestContext;
use crate::egress::Egress;
use crate::storage::Storage;

/// Reads the watch caches, asks the authorizers and connects to Services. Cheap to clone.
#[derive(Clone)]
pub struct Cluster {
    pub(super) storage: Arc<Storage>,
    pub(super) authorizers: Arc<Authorizers>,
    egress: Arc<Egress>,
}

impl Cluster {
    pub fn new(storage: Arc<Storage>, authorizers: Arc<Authorizers>, egress: Arc<Egress>) -> Self {
        Self { storage, authorizers, egress }
    }

    /// The kinds that are served now.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.storage.catalog()
    }

    pub fn kind(&self, resource: &Resource) -> Result<KindRef, Status> {
        self.storage.kind(resource)
    }

    /// Follows all objects of a built-in resource.
    pub fn informer<T>(&self, resource: &Resource) -> Informer<T> {
        Informer::new(self.storage.clone(), resource.clone())
    }

    /// A Namespace from the cache. Only a miss asks the store.
    pub async fn namespace(&self, name: &str) -> Result<Option<Arc<Object>>, Status> {
        let entry = self.storage.lookup(&NAMESPACES, "", name).await?;
        Ok(entry.map(|entry| entry.object.clone()))
    }

    /// An object in the version of `kind`. It reflects every write through this server.
    pub async fn get(
        &self,
        kind: &KindRef,
        namespace: &str,
        name: &str,
    ) -> Result<Option<Arc<Object>>, Status> {
        self.storage.get_cached(kind, namespace, name).await
    }

    /// Like `get`, for all objects of a namespace, sorted by name. An empty namespace means all.
    pub async fn list(&self, kind: &KindRef, namespace: &str) -> Result<Vec<Arc<Object>>, Status> {
        self.storage.list_cached(kind, namespace).await
    }

    /// Waits until the caches hold every write that any server acknowledged before this request.
    /// Only the first call of a request asks the store.
    pub async fn refresh(&self, context: &RequestContext) -> Result<(), Status> {
        if !context.caches_are_fresh() {
            self.storage.hub().fresh().await?;
            context.mark_caches_fresh();
        }
        Ok(())
    }

    /// Asks the authorizers, without blocking.
    pub fn authorize(&self, user: &User, request: &Request<'_>) -> Decision {
        self.authorizers.decide(user, request)
    }

    /// The other versions of the same objects, for `matchPolicy: Equivalent`.
    pub fn equivalent_kinds(&self, resource: &Resource) -> Vec<KindRef> {
        self.storage.equivalent_kinds(resource)
    }

    /// Converts an object to an equivalent kind. This may call a conversion webhook.
    pub async fn convert(&self, object: Value, to: &KindRef) -> Result<Value, Status> {
        self.storage.codec().convert_one(object, to).await
    }

    /// Connects to Services.
    pub fn egress(&self) -> &Arc<Egress> {
        &self.egress
    }
}
