//! The store as an API server sees it, with faults.

use std::sync::Arc;

use async_trait::async_trait;
use skiff_store::Store;
use skiff_store::kv::*;

use super::bugs;
use super::shared::{AUTHOR, has_bug, lag, shared, write_effect};
use crate::history::Author;
use crate::os::sleep_ms;
use crate::plan::{Bug, Component, Fault, Host, WatchEnd, WriteEffect};

#[derive(Clone)]
pub struct FaultyKv {
    pub server: usize,
    pub store: Arc<Store>,
}

/// The key of a transaction's first write, if it was made.
fn written_key<'a>(request: &'a TxnRequest, response: &TxnResponse) -> Option<&'a [u8]> {
    match (request.success.first().filter(|_| response.succeeded)?, response.responses.first()?) {
        (Op::Txn(request), OpResponse::Txn(response)) => written_key(request, response),
        (Op::Put(PutRequest { key, .. }), _)
        | (Op::Delete(DeleteRequest { range: KeyRange::One(key), .. }), _) => Some(key),
        _ => None,
    }
}

impl FaultyKv {
    async fn commit(
        self,
        request: TxnRequest,
        author: Option<Arc<Author>>,
        delay_ms: u64,
    ) -> Result<TxnResponse, KvError> {
        sleep_ms(delay_ms).await;
        let response = self.store.txn(request.clone()).await?;
        if let Some(key) = written_key(&request, &response)
            && self.count_write(key, response.revision, author) == Some(Host::Server(self.server))
        {
            std::future::pending::<()>().await;
        }
        Ok(response)
    }

    /// Returns the host that crashes after this write.
    fn count_write(&self, key: &[u8], at: Revision, author: Option<Arc<Author>>) -> Option<Host> {
        let mut shared = shared();
        let host = author.as_ref().map(|author| author.host).filter(|host| *host != Host::User);
        let host = host.unwrap_or(Host::Server(self.server));
        shared.history.authors.extend(author.map(|author| (at, author)));
        if key.starts_with(b"/registry/events") || key.starts_with(b"/registry/leases") {
            return None;
        }
        shared.writes += 1;
        shared.writes_until_crash = Some(shared.writes_until_crash?.saturating_sub(1));
        shared.writes_until_crash.take_if(|left| *left == 0)?;
        shared.exits.push((host, format!("crash after write #{at}")));
        Some(host)
    }
}

#[async_trait]
impl Kv for FaultyKv {
    async fn txn(&self, mut request: TxnRequest) -> Result<TxnResponse, KvError> {
        let author = AUTHOR.try_with(Arc::clone).ok();
        bugs::alter_transaction(&mut request, author.as_deref());
        let is_user = author.as_ref().is_some_and(|author| author.host == Host::User);
        let commit = |delay_ms| self.clone().commit(request, author, delay_ms);
        match write_effect(Component::ApiServer) {
            None => commit(0).await,
            Some(WriteEffect::Rejected) => Err(KvError::NoLeader),
            // A late write of the user would change what the user has asked for.
            Some(WriteEffect::Late { ms }) if !is_user => {
                tokio::spawn(commit(ms));
                Err(KvError::Timeout)
            }
            Some(WriteEffect::Slow { ms }) => commit(ms).await,
            Some(_) => commit(0).await.and(Err(KvError::Timeout)),
        }
    }

    async fn watch(&self, mut request: WatchRequest) -> Result<Watch, KvError> {
        if has_bug(Bug::DroppedWatchEvent) && shared().endpoints.contains_key(&self.server) {
            request.start_revision += 1;
        }
        let Watch { revision, messages: mut source } = self.store.watch(request).await?;
        let (sender, messages) = tokio::sync::mpsc::channel(16);
        let this = self.clone();
        tokio::spawn(async move {
            while let Some(message) = source.recv().await {
                let lag = lag(|fault| match fault {
                    Fault::CacheLag { server, then } if *server == this.server => Some(*then),
                    _ => None,
                });
                let (ms, then) = lag.unwrap_or((0, WatchEnd::Resume));
                sleep_ms(ms).await;
                let message = match then {
                    WatchEnd::Resume => message,
                    WatchEnd::Close => WatchMessage::TooSlow,
                    WatchEnd::Expire => {
                        WatchMessage::Compacted { compacted: this.store.revision() }
                    }
                };
                if sender.send(message).await.is_err() || then != WatchEnd::Resume {
                    return;
                }
            }
        });
        Ok(Watch { revision, messages })
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, KvError> {
        self.store.range(request).await
    }

    async fn compact(&self, revision: Revision, physical: bool) -> Result<Revision, KvError> {
        self.store.compact(revision, physical).await
    }

    async fn lease_grant(&self, id: LeaseId, ttl_seconds: i64) -> Result<(LeaseId, i64), KvError> {
        self.store.lease_grant(id, ttl_seconds).await
    }

    async fn lease_revoke(&self, id: LeaseId) -> Result<Revision, KvError> {
        self.store.lease_revoke(id).await
    }

    async fn lease_keep_alive(&self, id: LeaseId) -> Result<i64, KvError> {
        self.store.lease_keep_alive(id).await
    }

    async fn lease_time_to_live(&self, id: LeaseId, keys: bool) -> Result<LeaseInfo, KvError> {
        self.store.lease_time_to_live(id, keys).await
    }

    async fn leases(&self) -> Result<Vec<LeaseId>, KvError> {
        self.store.leases().await
    }

    fn sizes(&self) -> Option<Sizes> {
        self.store.sizes()
    }
}
