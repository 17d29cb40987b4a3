//! Fencing: a leader's write commits only if its term still holds in the same transaction.

use std::sync::Arc;

use skiff_client::election::{Holder, LEADERSHIP_LOST, Term, leadership_lost};
use skiff_proto::Status;
use skiff_proto::model::Lease;
use skiff_proto::resource::LEASES;
use skiff_store::kv::{Compare, Kv, Op, OpResponse, TxnRequest, TxnResponse};
use tokio::sync::watch;
use tokio::time::Instant;

use super::commit::{Outcome, Write, unchanged};
use super::{Storage, error, key};

/// Attempts of a write while its leader renews the Lease.
const MAX_ATTEMPTS: usize = 8;

/// The term of the components that lead in this process.
#[derive(Debug)]
pub struct ServerTerm {
    pub term: Term,
    /// True in the store while no other server has taken over. At most two.
    pub conditions: Vec<Compare>,
}

/// The latest term of this server. It is over while the server is on standby.
pub type ServerTerms = watch::Receiver<Arc<ServerTerm>>;

impl ServerTerm {
    /// A term that is already over.
    pub fn none() -> Arc<Self> {
        Arc::new(Self { term: Term::new(Instant::now()), conditions: Vec::new() })
    }

    /// A rejection by the store ends the term, which stops its components.
    fn end_if_lost<T>(&self, result: Result<T, Status>) -> Result<T, Status> {
        if result.as_ref().is_err_and(|status| status.is(LEADERSHIP_LOST)) {
            self.term.end();
        }
        result
    }
}

/// The term in which a request was made.
#[derive(Debug)]
pub enum Fence {
    Server(Arc<ServerTerm>),
    /// Of a standalone component.
    Lease(Box<Holder>),
}

impl Storage {
    pub(super) async fn commit_fenced(
        &self,
        write: &mut Write,
        fence: &Fence,
    ) -> Result<Outcome, Status> {
        let holder = match fence {
            Fence::Server(server) if server.term.is_over() => return Err(leadership_lost()),
            Fence::Server(server) => {
                return server.end_if_lost(self.commit_if(write, &server.conditions).await);
            }
            Fence::Lease(holder) => holder,
        };
        // Each renewal changes the Lease's revision, so only the newest Lease can reject a write.
        let mut cached = self.lease_condition(holder).await?;
        for _ in 0..MAX_ATTEMPTS {
            let condition = match cached.take() {
                Some(condition) => condition,
                None => self.newest_lease_condition(holder).await?,
            };
            match self.commit_if(write, &[condition]).await {
                Err(status) if status.is(LEADERSHIP_LOST) => {}
                result => return result,
            }
        }
        Err(Status::unavailable("the leader's Lease kept changing during the write: try again"))
    }

    /// Fails if the term is over. For a request whose effect is outside the store.
    pub async fn check_fence(&self, fence: Option<&Fence>) -> Result<(), Status> {
        match fence {
            None => Ok(()),
            Some(Fence::Server(server)) if server.term.is_over() => Err(leadership_lost()),
            Some(Fence::Server(server)) => {
                let checked = txn(&*self.kv, TxnRequest::default(), &server.conditions).await;
                server.end_if_lost(checked).map(drop)
            }
            Some(Fence::Lease(holder)) => self.newest_lease_condition(holder).await.map(drop),
        }
    }

    async fn newest_lease_condition(&self, holder: &Holder) -> Result<Compare, Status> {
        self.hub.fresh().await?;
        self.lease_condition(holder).await?.ok_or_else(leadership_lost)
    }

    /// A comparison with the cached Lease, if that records the holder's term.
    async fn lease_condition(&self, holder: &Holder) -> Result<Option<Compare>, Status> {
        let Holder { namespace, name, transitions, identity } = holder;
        let Some(entry) = self.lookup(&LEASES, namespace, name).await? else { return Ok(None) };
        let spec = entry.object.parse::<Lease>().map_err(Status::internal)?.spec;
        let is_held = spec.holder_identity.as_deref() == Some(identity.as_str())
            && spec.lease_transitions.unwrap_or(0) == *transitions;
        let key = key::of(&LEASES, namespace, name);
        Ok(is_held.then(|| unchanged(&key, entry.revision)))
    }
}

/// Runs `request` inside a transaction on `conditions`, so that a lost term is not mistaken for a
/// conflict.
pub(super) async fn txn(
    kv: &dyn Kv,
    mut request: TxnRequest,
    conditions: &[Compare],
) -> Result<TxnResponse, Status> {
    if !conditions.is_empty() {
        let (compare, success) = (conditions.to_vec(), vec![Op::Txn(request)]);
        request = TxnRequest { compare, success, failure: Vec::new() };
    }
    let mut response = kv.txn(request).await.map_err(error::status)?;
    if conditions.is_empty() {
        return Ok(response);
    }
    match response.responses.pop() {
        _ if !response.succeeded => Err(leadership_lost()),
        Some(OpResponse::Txn(inner)) => Ok(TxnResponse { revision: response.revision, ..inner }),
        _ => Err(Status::internal("the store did not return the result of a nested transaction")),
    }
}
