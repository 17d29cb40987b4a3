//! How a component reaches the API, and how it knows whether it leads.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use skiff_apiserver::Core;
use skiff_apiserver::authn::{self, User};
use skiff_apiserver::storage::fence::ServerTerms;
use skiff_client::{Api, GrpcApi, election};
use skiff_cluster::leadership::{self, Work};
use skiff_kit::graph::Context;
use tokio::sync::watch;

/// A component with its configuration. It runs with the values of its inputs `I`, and provides a `T`.
pub type Component<I, T = ()> =
    Box<dyn FnOnce(I, Context<T>) -> BoxFuture<'static, anyhow::Result<()>> + Send>;

pub fn component<I, T, F>(run: impl FnOnce(I, Context<T>) -> F + Send + 'static) -> Component<I, T>
where
    F: Future<Output = anyhow::Result<()>> + Send + 'static,
{
    Box::new(|inputs, context| Box::pin(run(inputs, context)))
}

#[derive(Clone)]
pub enum Access {
    /// The API server runs in this process.
    Local(Arc<Core>, Leadership),
    /// The connection's certificate decides the user. Without an election, the process always leads.
    Remote(Arc<dyn Api>, Option<(Arc<election::Config>, Arc<GrpcApi>)>),
}

/// Whether this server leads the others, and its terms.
#[derive(Clone)]
pub struct Leadership {
    pub leading: watch::Receiver<bool>,
    pub terms: ServerTerms,
}

impl Access {
    pub fn as_user(&self, user: &str, groups: &[&str]) -> Arc<dyn Api> {
        match self {
            Self::Local(core, _) => core.as_user(User::new(user, groups)),
            Self::Remote(api, _) => api.clone(),
        }
    }

    pub fn as_admin(&self) -> Arc<dyn Api> {
        self.as_user("system:apiserver", &["system:masters"])
    }

    pub fn as_node(&self, name: &str) -> Arc<dyn Api> {
        self.as_user(&format!("system:node:{name}"), &[authn::NODES, authn::SERVERS])
    }

    /// Runs `work` as `user` whenever this process leads. A standalone component competes for the Lease `lease`.
    pub async fn while_leading(
        self,
        lease: &str,
        user: &str,
        part: Context,
        work: Work,
    ) -> anyhow::Result<()> {
        match self {
            Self::Local(core, Leadership { terms, .. }) => {
                leadership::run_in_server(core, User::new(user, &[]), terms, part, work).await
            }
            Self::Remote(_, Some((config, api))) => {
                let config = election::Config { name: lease.to_owned(), ..(*config).clone() };
                leadership::run_with_lease(api, config, part, work).await
            }
            Self::Remote(api, None) => work(api, part.shutdown.clone(), part.ready()).await,
        }
    }
}
