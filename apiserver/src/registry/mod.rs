//! The verbs of the API. Every write takes the same steps, for every subresource and caller:
//!
//! ```text
//! authorize -> decode, default -> mutate -> prepare -> validate the kind -> validate -> quota -> commit
//! ```

mod allocation;
mod apply;
pub mod audited;
mod caller;
mod connect;
mod copies;
mod create;
mod delete;
mod discovery;
pub mod edge;
mod field_managers;
mod guaranteed_update;
mod history;
mod hooks;
mod lookups;
mod measured;
pub mod options;
mod patch;
mod pod;
mod records;
mod request;
mod reviews;
mod scale;
mod tokens;
mod update;

use std::sync::Arc;

use skiff_client::Api;
use skiff_kinds::KindRef;
use skiff_proto::Status;

pub use caller::Caller;
pub use guaranteed_update::{Next, Seen};

use crate::admission::{self, Admission};
use crate::authn::User;
use crate::authz::Gate;
use crate::config::Config;
use crate::egress::Egress;
use crate::history::History;
use crate::join::revoked::Revoked;
use crate::service_cidrs::ServiceCidrs;
use crate::storage::Storage;
use crate::storage::commit::{Outcome, Write};
use crate::storage::fence::{Fence, ServerTerms};
use hooks::KindHooks;

pub struct Registry {
    pub(crate) config: Arc<Config>,
    pub(crate) storage: Arc<Storage>,
    pub(crate) gate: Gate,
    pub(crate) egress: Arc<Egress>,
    pub(crate) revoked: Arc<Revoked>,
    pub(crate) history: History,
    admission: Admission,
    hooks: KindHooks,
}

skiff_proto::thread_safe!(Registry {
    config,
    storage,
    gate,
    egress,
    revoked,
    history,
    admission,
    hooks
});

impl Registry {
    pub fn new(
        config: Arc<Config>,
        storage: Arc<Storage>,
        gate: Gate,
        admission: Admission,
        egress: Arc<Egress>,
        revoked: Arc<Revoked>,
        service_cidrs: Arc<ServiceCidrs>,
    ) -> Self {
        let hooks = KindHooks::new(&config, &storage, service_cidrs, revoked.clone());
        let history = History::new(storage.clone(), config.history_retention);
        Self { config, storage, gate, egress, revoked, history, admission, hooks }
    }

    /// The API for a component in this process. Each call is a request of its own.
    pub fn as_user(self: &Arc<Self>, user: User) -> Arc<dyn Api> {
        self.in_process(user, None)
    }

    pub fn in_process(self: &Arc<Self>, user: User, terms: Option<ServerTerms>) -> Arc<dyn Api> {
        let caller = Caller::in_process(self.clone(), Arc::new(user), terms);
        match self.config.audit.clone() {
            Some(log) => Arc::new(audited::AuditedApi::in_process(caller, log)),
            None => Arc::new(edge::Edge::new(caller)),
        }
    }

    async fn commit(
        &self,
        kind: &KindRef,
        write: Write,
        fence: Option<&Fence>,
    ) -> Result<Outcome, Status> {
        let outcome = self.storage.commit(write, fence).await?;
        if let Outcome::Done { revision, .. } = outcome
            && admission::is_configured_by(kind)
            && let Err(status) = self.storage.hub().reached(revision).await
        {
            tracing::debug!(
                "the watch cache is behind a write that configures admission: {status}"
            );
        }
        Ok(outcome)
    }
}
