//! Rewrites the stored Secrets with the active key, and removes their old versions.

use anyhow::Context;
use bytes::Bytes;
use futures_util::future::try_join_all;
use skiff_apiserver::storage::cache::hub::prefix_end;
use skiff_apiserver::storage::encryption::{Key, Keys, SECRETS_PREFIX, STATE_KEY, key_id};
use skiff_store::kv::{KeyRange, KeyValue, Kv, KvError, RangeRequest, TxnRequest};

use super::state::{put, unchanged};

/// A Secret has at most 1.5 MiB.
const PAGE_SECRETS: i64 = 32;
/// More than one file of the embedded store's log, plus what a member keeps for slow followers.
const LOG_PADDING_MIB: usize = 8;

/// Reads the stored Secrets page by page.
pub struct Pages {
    next: Option<Bytes>,
}

impl Default for Pages {
    fn default() -> Self {
        Self::new()
    }
}

impl Pages {
    pub fn new() -> Self {
        Self { next: Some(SECRETS_PREFIX.into()) }
    }

    pub async fn next(&mut self, kv: &dyn Kv) -> Result<Option<Vec<KeyValue>>, KvError> {
        let Some(start) = self.next.clone() else { return Ok(None) };
        let range = KeyRange::Between(start, prefix_end(SECRETS_PREFIX.as_bytes()));
        let page =
            kv.range(RangeRequest { limit: PAGE_SECRETS, ..RangeRequest::new(range) }).await?;
        let last = page.kvs.last().filter(|_| page.more);
        self.next = last.map(|last| [&last.key[..], b"\0"].concat().into());
        Ok(Some(page.kvs))
    }
}

/// A rewrite that loses to another write needs no retry: either that write used the active key, or
/// the state has changed and the migration starts over.
pub async fn rewrite(kv: &dyn Kv, keys: &Keys, secrets: Vec<KeyValue>) -> anyhow::Result<()> {
    let active = keys.active.as_ref().map(Key::id);
    let outdated = secrets.into_iter().filter(|secret| key_id(&secret.value) != active);
    let rewrites = outdated.map(|secret| async move {
        let name = String::from_utf8_lossy(&secret.key[SECRETS_PREFIX.len()..]).into_owned();
        let Some(json) = keys.decrypt(&secret) else {
            tracing::warn!(secret = name, "skipping a Secret that cannot be decrypted");
            return Ok(());
        };
        let compare = vec![
            unchanged(secret.key.clone(), secret.mod_revision),
            unchanged(STATE_KEY.into(), keys.revision),
        ];
        let success = vec![put(secret.key.clone(), keys.encrypt(&secret.key, json)?)];
        let written = kv.txn(TxnRequest { compare, success, failure: Vec::new() }).await;
        written.map(drop).with_context(|| format!("rewrite Secret {name}"))
    });
    try_join_all(rewrites).await.map(drop)
}

/// Compacts the store, so that neither its history nor a snapshot has the old versions.
pub async fn drop_history(kv: &dyn Kv) -> Result<(), KvError> {
    let revision = kv.range(RangeRequest::new(KeyRange::One(STATE_KEY.into()))).await?.revision;
    match kv.compact(revision, true).await {
        Ok(_) | Err(KvError::Compacted { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Moves every member's Raft log on to a new file, because defragmentation deletes only full ones.
/// The transactions are logged, but their compare fails, so they change nothing.
pub async fn advance_log(kv: &dyn Kv) -> Result<(), KvError> {
    let (key, padding) = (Bytes::from("/skiff/padding"), Bytes::from(vec![0; 1 << 20]));
    for _ in 0..LOG_PADDING_MIB {
        let compare = vec![unchanged(key.clone(), i64::MAX)];
        let success = vec![put(key.clone(), padding.clone())];
        kv.txn(TxnRequest { compare, success, failure: Vec::new() }).await?;
    }
    Ok(())
}
