//! The composition root: builds the components of the API server and hands them to the handlers.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use http::HeaderMap;
use skiff_client::Api;
use skiff_kinds::{Catalog, KindRef};
use skiff_proto::{Resource, Status};
use skiff_store::kv::{Kv, KvError};
use tokio::sync::watch;

pub use crate::config::{Config, ReadinessCheck, service_prefixes};

use crate::admission::{Admission, Cluster, Plugin, PodSecurityConfig};
use crate::audit::Record;
use crate::authn::User;
use crate::authn::authenticators::Authenticators;
use crate::authn::token::Issuer;
use crate::authz::node::NodeAuthorizer;
use crate::authz::rbac::Rbac;
use crate::authz::{Authorizers, Gate};
use crate::context::RequestContext;
use crate::controllers;
use crate::conversion_webhook::WebhookConverter;
use crate::egress::Egress;
use crate::flowcontrol::FlowControl;
use crate::join::revoked::Revoked;
use crate::metrics::Requests;
use crate::registry::audited::AuditedApi;
use crate::registry::edge::Edge;
use crate::registry::{Caller, Registry};
use crate::service_cidrs::ServiceCidrs;
use crate::storage::cache::{Hub, Observer};
use crate::storage::fence::ServerTerms;
use crate::storage::{self, Storage, wait};

/// The API server without its listener.
pub struct Core {
    registry: Arc<Registry>,
    flow_control: Arc<FlowControl>,
    requests: Requests,
}

/// Why the API server could not start.
#[derive(Debug, thiserror::Error)]
pub enum CoreError {
    #[error("configuration of the API server: {}", .0.join("; "))]
    Config(Vec<String>),
    #[error("invalid admission configuration: {0}")]
    Admission(#[from] crate::config_file::ConfigError),
    #[error("watching the store: {0}")]
    Store(#[from] KvError),
}

impl Core {
    /// Starts the watch cache and the built-in controllers.
    /// Boxed: see "Build time" in ARCHITECTURE.md.
    pub fn new(
        kv: Arc<dyn Kv>,
        config: Config,
    ) -> BoxFuture<'static, Result<Arc<Self>, CoreError>> {
        Self::with_plugins(kv, config, Vec::new())
    }

    /// Like `new`, with admission plugins that run after all others.
    pub fn with_plugins(
        kv: Arc<dyn Kv>,
        config: Config,
        plugins: Vec<Box<dyn Plugin>>,
    ) -> BoxFuture<'static, Result<Arc<Self>, CoreError>> {
        Box::pin(async move {
            config.validate().map_err(CoreError::Config)?;
            let pod_security = config.admission_config_file.as_deref().map(PodSecurityConfig::load);
            let pod_security = pod_security.transpose()?.unwrap_or_default();
            let config = Arc::new(config);
            let follow = || Revoked::follow(kv.clone(), config.shutdown.clone());
            let revoked = wait::retry(&config.shutdown, follow).await?;

            let rbac = Arc::new(Rbac::default());
            let nodes = Arc::new(NodeAuthorizer::default());
            let flow_control = Arc::new(FlowControl::new(config.flow_control));
            let service_cidrs = Arc::new(ServiceCidrs::new(config.service_cidr));
            let observers: Vec<Arc<dyn Observer>> =
                vec![rbac.clone(), nodes.clone(), flow_control.clone(), service_cidrs.clone()];
            let settings = storage::Settings {
                limits: config.limits,
                compaction_interval: config.compaction_interval,
                event_ttl: config.event_ttl,
                keyring: config.keyring.clone(),
                shutdown: config.shutdown.clone(),
            };
            let storage = Storage::start(kv, settings, observers).await?;

            let mut authorizers = Authorizers(vec![rbac.clone()]);
            if config.node_authorizer {
                authorizers.0.insert(0, nodes);
            }
            if config.always_allow {
                authorizers.0.push(Arc::new(crate::authz::AlwaysAllow));
            }
            let authorizers = Arc::new(authorizers);
            let egress = Arc::new(Egress::new(storage.clone(), config.clone()));
            storage.codec().set_converter(Box::new(WebhookConverter::new(&egress)));
            let cluster = Cluster::new(storage.clone(), authorizers.clone(), egress.clone());
            let mut admission = Admission::new(
                cluster,
                rbac.clone(),
                config.clone(),
                service_cidrs.clone(),
                pod_security,
            );
            plugins.into_iter().for_each(|plugin| admission.chain.push(plugin));
            if let Some(oidc) = config.oidc.clone() {
                let shutdown = config.shutdown.clone();
                skiff_kit::spawn(shutdown.run_until_cancelled_owned(oidc.watch_file()));
            }
            let gate = Gate {
                authenticators: Authenticators::new(
                    storage.clone(),
                    config.tokens.clone(),
                    config.oidc.clone(),
                )
                .with_static_tokens(config.static_tokens.clone()),
                authorizers,
                denials: Default::default(),
                rbac,
                storage: storage.clone(),
                anonymous_paths: config.anonymous_paths(),
            };
            let registry = Arc::new(Registry::new(
                config,
                storage,
                gate,
                admission,
                egress,
                revoked,
                service_cidrs,
            ));
            controllers::start(&registry).await;
            Ok(Arc::new(Self { registry, flow_control, requests: Requests::default() }))
        })
    }

    /// The API for a component in this process. Each call is a request of its own.
    pub fn as_user(&self, user: User) -> Arc<dyn Api> {
        self.registry.as_user(user)
    }

    /// Like `as_user`. Each write belongs to the term that is current when its call begins, and
    /// fails once that term is over.
    pub fn as_leader(&self, user: User, terms: ServerTerms) -> Arc<dyn Api> {
        self.registry.in_process(user, Some(terms))
    }

    /// The API for the handler of one request.
    pub fn caller(&self, context: Arc<RequestContext>) -> Caller {
        Caller::of_request(self.registry.clone(), context)
    }

    /// The same behind a guard against panics, and with auditing if the request has a record.
    pub fn request_api(
        &self,
        context: Arc<RequestContext>,
        record: Option<&Arc<Record>>,
    ) -> Box<dyn Api> {
        let api = Edge::new(self.caller(context));
        match record {
            Some(record) => {
                Box::new(AuditedApi::remote(self.registry.clone(), api, record.clone()))
            }
            None => Box::new(api),
        }
    }

    pub fn config(&self) -> &Config {
        &self.registry.config
    }

    pub fn storage(&self) -> &Arc<Storage> {
        &self.registry.storage
    }

    pub fn gate(&self) -> &Gate {
        &self.registry.gate
    }

    pub fn egress(&self) -> &Egress {
        &self.registry.egress
    }

    pub fn revoked(&self) -> &Arc<Revoked> {
        &self.registry.revoked
    }

    pub fn flow_control(&self) -> &FlowControl {
        &self.flow_control
    }

    pub fn requests(&self) -> &Requests {
        &self.requests
    }

    pub fn hub(&self) -> &Hub {
        self.storage().hub()
    }

    pub fn catalog(&self) -> Arc<Catalog> {
        self.storage().catalog()
    }

    pub fn follow_catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.storage().follow_catalog()
    }

    pub(crate) fn kind(&self, resource: &Resource) -> Result<KindRef, Status> {
        self.storage().kind(resource)
    }

    pub(crate) fn read_kind(&self, resource: &Resource) -> Result<KindRef, Status> {
        self.storage().read_kind(resource)
    }

    pub fn issuer(&self) -> Result<&Arc<Issuer>, Status> {
        self.gate().authenticators.issuer()
    }

    /// See `Gate::identify`.
    pub async fn identify(
        &self,
        certificate: Option<&Arc<User>>,
        headers: &HeaderMap,
    ) -> Result<Arc<User>, Status> {
        self.gate().identify(certificate, headers).await
    }

    /// True if this server has lost quorum, so that its caches may miss writes.
    pub fn may_be_stale(&self) -> bool {
        self.config().has_majority.as_ref().is_some_and(|has_majority| !has_majority())
    }

    /// Succeeds if the store responds.
    pub async fn ready(&self) -> Result<(), Status> {
        self.hub().fresh().await.map(drop)
    }
}
