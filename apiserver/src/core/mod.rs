//! The core: one meaning for every face. A face is a protocol that clients speak, gRPC or
//! Kubernetes' REST: it authenticates, turns its request into a call of `client::Api`, and turns
//! the answer back; everything else happens here.
//!
//! ```text
//! write: authz -> decode -> defaults -> admission -> prepare, validate -> one transaction
//! read:  authz -> the watch cache, once it is as fresh as the store
//! ```

pub mod admission;
pub mod aggregated;
pub mod allocation;
pub mod apply;
mod authenticators;
pub mod backend;
pub mod bootstrap;
pub mod caller;
pub mod certificates;
mod commit;
mod config;
pub mod create;
pub mod csi;
pub mod definitions;
pub mod delete;
pub mod direct;
pub mod edge;
pub mod event_lease;
pub mod field_managers;
pub mod gate;
pub mod list;
pub mod measured;
pub mod meta;
pub mod node;
mod node_images;
pub mod node_page;
pub mod options;
mod own_groups;
pub mod own_ports;
pub mod patch;
pub mod pod;
pub mod reviews;
pub mod roles;
pub mod scale;
pub mod service_addresses;
mod store_wait;
pub mod stored;
pub mod tokens;
pub mod trace;
pub mod update;
mod volume_phase;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use skiff_client::Api;
use skiff_proto::{Resource, Status};
use skiff_store::kv::{Kv, KvError};

pub use config::{Config, ReadinessCheck, service_prefixes};

use crate::authn::User;
use crate::authz::Authorizers;
use crate::authz::node::NodeAuthorizer;
use crate::authz::rbac::Rbac;
use crate::cache::{Hub, Observer};
use crate::join::revoked::Revoked;
use crate::server::metrics::Requests;
use crate::tunnels::Tunnels;
use allocation::service::Addresses;
use event_lease::EventLease;
use skiff_kinds::{Catalog, KindRef};
use tokio::sync::watch;

/// The API server without its faces.
pub struct Core {
    kv: Arc<dyn Kv>,
    hub: Arc<Hub>,
    config: Config,
    authorizers: Authorizers,
    rbac: Arc<Rbac>,
    addresses: Addresses,
    /// The kinds served. Swapped whole by `definitions`.
    catalog: watch::Sender<Arc<Catalog>>,
    event_lease: EventLease,
    nodes: node::Nodes,
    quota_locks: admission::QuotaLocks,
    revoked: Arc<Revoked>,
    requests: Requests,
}

/// Why the API server could not start.
#[derive(Debug, thiserror::Error)]
pub enum CoreError {
    #[error("configuration of the API server: {}", .0.join("; "))]
    Config(Vec<String>),
    #[error("watching the store: {0}")]
    Store(#[from] KvError),
}

impl Core {
    /// Starts the watch of the store and makes the objects that every cluster has, as soon as
    /// they can be made.
    /// Boxed: see "Build time" in ARCHITECTURE.md.
    pub fn new(
        kv: Arc<dyn Kv>,
        config: Config,
    ) -> BoxFuture<'static, Result<Arc<Self>, CoreError>> {
        Box::pin(async move {
            config.validate().map_err(CoreError::Config)?;
            let rbac = Arc::new(Rbac::default());
            let nodes = Arc::new(NodeAuthorizer::default());
            let observers: Vec<Arc<dyn Observer>> = vec![rbac.clone(), nodes.clone()];
            let (limits, shutdown) = (config.limits, config.shutdown.clone());
            let follow = || Revoked::follow(kv.clone(), shutdown.clone());
            let revoked = store_wait::retry(&shutdown, follow).await?;
            let start = || Hub::start(kv.clone(), limits, observers.clone(), shutdown.clone());
            let hub = store_wait::retry(&shutdown, start).await?;
            let addresses = Addresses::new(&config);
            let core = Arc::new(Self {
                catalog: watch::Sender::new(Arc::default()),
                event_lease: EventLease::default(),
                nodes: node::Nodes::new(config.node_client.clone()),
                quota_locks: admission::QuotaLocks::default(),
                revoked,
                requests: Requests::default(),
                kv,
                hub,
                authorizers: Authorizers(vec![nodes, rbac.clone()]),
                rbac,
                addresses,
                config,
            });
            crate::storage::compactor::start(
                core.kv.clone(),
                core.hub.follow(),
                core.config.compaction_interval,
                core.config.shutdown.clone(),
            );
            roles::start(&core);
            definitions::start(&core).await;
            bootstrap::start(&core).await;
            own_groups::start(&core);
            Ok(core)
        })
    }

    /// The API as this user may use it.
    pub fn as_user(self: &Arc<Self>, user: User) -> Arc<dyn Api> {
        Arc::new(self.caller(Arc::new(user)))
    }

    /// The same, for a face that keeps its callers by value.
    pub fn caller(self: &Arc<Self>, user: Arc<User>) -> edge::Edge {
        edge::Edge::new(caller::Caller::new(self.clone(), user))
    }

    pub fn config(&self) -> &Config {
        &self.config
    }

    pub fn revoked(&self) -> &Arc<Revoked> {
        &self.revoked
    }

    pub fn tunnels(&self) -> &Arc<Tunnels> {
        self.nodes.tunnels()
    }

    pub fn requests(&self) -> &Requests {
        &self.requests
    }

    /// Whether reads of the caches may miss writes, because this server has lost the others.
    pub fn may_be_stale(&self) -> bool {
        self.config.has_majority.as_ref().is_some_and(|has_majority| !has_majority())
    }

    pub fn hub(&self) -> &Hub {
        &self.hub
    }

    /// Whether the store answers: what readiness is about.
    pub async fn ready(&self) -> Result<(), Status> {
        self.hub.fresh().await.map(drop)
    }

    /// Fails with the store's error if it rejects writes.
    pub async fn check_writes(&self) -> Result<(), Status> {
        crate::storage::probe::check_writes(&*self.kv).await
    }

    /// The kinds served now.
    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog.borrow().clone()
    }

    /// Follows the kinds served, for what must know of new ones.
    pub fn follow_catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.catalog.subscribe()
    }

    pub(crate) fn kind(&self, resource: &Resource) -> Result<KindRef, Status> {
        let found = KindRef::builtin(resource).or_else(|| self.catalog.borrow().find(resource));
        found.ok_or_else(no_resource)
    }

    /// Whether this server itself answers for the resource.
    pub(crate) fn serves(&self, resource: &Resource) -> bool {
        self.read_kind(resource).is_ok() || skiff_kinds::reviews::find(resource).is_some()
    }

    /// What can be read: those kinds too of which nothing is stored.
    pub(crate) fn read_kind(&self, resource: &Resource) -> Result<KindRef, Status> {
        match skiff_kinds::measured::find(resource) {
            Some(kind) => Ok(KindRef::Builtin(kind)),
            None => self.kind(resource),
        }
    }
}

/// A kind or a subresource that is not served.
fn no_resource() -> Status {
    Status::not_served()
}
