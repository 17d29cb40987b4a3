//! The watch caches when their watch of the store breaks.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use skiff_apiserver::authn::User;
use skiff_apiserver::{Config, Core};
use skiff_client::{ListOptions, Target};
use skiff_proto::resource::PODS;
use skiff_store::kv::*;
use tokio::sync::{Notify, mpsc};

use crate::support::Server;

struct BrokenWatch {
    store: Arc<dyn Kv>,
    /// Adds messages to the first watch of all keys.
    feed: OnceLock<mpsc::Sender<WatchMessage>>,
    rejects: AtomicBool,
    rejected: Notify,
}

#[async_trait]
impl Kv for BrokenWatch {
    async fn watch(&self, request: WatchRequest) -> Result<Watch, KvError> {
        if self.rejects.load(Ordering::SeqCst) {
            self.rejected.notify_one();
            return Err(KvError::NoLeader);
        }
        let (sender, messages) = mpsc::channel(16);
        if matches!(request.range, KeyRange::From(_)) {
            self.feed.get_or_init(|| sender.clone());
        }
        let Watch { revision, messages: mut source } = self.store.watch(request).await?;
        tokio::spawn(async move {
            while let Some(message) = source.recv().await {
                sender.send(message).await.ok();
            }
        });
        Ok(Watch { revision, messages })
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, KvError> {
        self.store.txn(request).await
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
}

#[tokio::test]
async fn a_cache_that_is_filled_before_the_watch_reopens_misses_nothing() {
    let server = Server::start().await;
    let (feed, rejects, rejected) = Default::default();
    let kv = Arc::new(BrokenWatch { store: server.kv.clone(), feed, rejects, rejected });
    let core = Core::new(kv.clone(), Config::default()).await.unwrap();
    let api = core.as_user(User::server());
    kv.rejects.store(true, Ordering::SeqCst);
    kv.feed.get().unwrap().send(WatchMessage::Compacted { compacted: 1 }).await.unwrap();
    kv.rejected.notified().await;

    let pods = Target::all(&PODS, "default");
    let cached = ListOptions { resource_version: "0".into(), ..Default::default() };
    assert!(api.list(&pods, &cached).await.unwrap().items.is_empty());
    let written: i64 = server.pod("web").await.resource_version().parse().unwrap();
    kv.rejects.store(false, Ordering::SeqCst);
    core.hub().follow().wait_for(|progress| *progress >= written).await.unwrap();
    assert_eq!(api.list(&pods, &ListOptions::default()).await.unwrap().items.len(), 1);
}
