//! What the servers record in the store about Secrets encryption. It contains no readable key.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Context;
use bytes::Bytes;
use serde::Serialize;
use skiff_apiserver::storage::encryption::STATE_KEY;
use skiff_store::kv::{
    Compare, KeyRange, KeyValue, Kv, KvError, Op, PutRequest, RangeRequest, Revision, TxnRequest,
    Watch, WatchMessage, WatchRequest,
};

use super::plan::{Cluster, ServerState};
use crate::presence;

const PREFIX: &str = "/skiff/secrets-encryption/";
const SERVERS_PREFIX: &str = "/skiff/secrets-encryption/servers/";

/// The cluster's state, with the revisions that writes compare. A missing key has revision 0.
#[derive(Default)]
pub struct Stored {
    pub cluster: Cluster,
    pub revision: Revision,
    server_revisions: BTreeMap<String, Revision>,
}

impl Stored {
    pub async fn read(kv: &dyn Kv) -> anyhow::Result<Self> {
        let mut stored = Self::default();
        for entry in read_prefix(kv, PREFIX).await? {
            let key = String::from_utf8_lossy(&entry.key);
            let invalid = || format!("the store's key {key} is invalid");
            if let Some(name) = key.strip_prefix(SERVERS_PREFIX) {
                // Its server rewrites an invalid one.
                let server = serde_json::from_slice(&entry.value).unwrap_or_default();
                stored.cluster.servers.insert(name.to_owned(), server);
                stored.server_revisions.insert(name.to_owned(), entry.mod_revision);
            } else if key == STATE_KEY {
                stored.cluster.state =
                    serde_json::from_slice(&entry.value).with_context(invalid)?;
                stored.revision = entry.mod_revision;
            }
        }
        if stored.revision != 0 {
            stored.cluster.running = running_servers(kv).await?;
        }
        Ok(stored)
    }

    /// Replaces the state. Returns false if it has changed since it was read.
    pub async fn write(&self, kv: &dyn Kv, state: &super::plan::State) -> anyhow::Result<bool> {
        replace(kv, STATE_KEY.into(), self.revision, state).await
    }

    /// Like `write`, for the entry of one server.
    pub async fn write_server(
        &self,
        kv: &dyn Kv,
        name: &str,
        server: &ServerState,
    ) -> anyhow::Result<bool> {
        let revision = self.server_revisions.get(name).copied().unwrap_or(0);
        replace(kv, format!("{SERVERS_PREFIX}{name}").into(), revision, server).await
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the watch on the store ended")]
pub struct WatchEnded;

/// Reports changes to everything that `Stored::read` reads.
pub struct Changes(Watch);

impl Changes {
    pub async fn watch(kv: &dyn Kv) -> Result<Self, KvError> {
        let range = KeyRange::Prefix("/skiff/".into());
        kv.watch(WatchRequest { range, start_revision: 0, prev_kv: false }).await.map(Self)
    }

    pub async fn next(&mut self) -> Result<(), WatchEnded> {
        loop {
            match self.0.messages.recv().await {
                Some(WatchMessage::Events { .. }) => return Ok(()),
                Some(WatchMessage::Progress { .. }) => {}
                _ => return Err(WatchEnded),
            }
        }
    }

    /// Drops the changes that the next read will see anyway.
    pub fn clear(&mut self) {
        while self.0.messages.try_recv().is_ok() {}
    }
}

async fn running_servers(kv: &dyn Kv) -> Result<BTreeSet<String>, KvError> {
    let entries = read_prefix(kv, presence::PREFIX).await?;
    Ok(entries.iter().filter_map(|entry| presence::name(&entry.key)).collect())
}

async fn read_prefix(kv: &dyn Kv, prefix: &'static str) -> Result<Vec<KeyValue>, KvError> {
    Ok(kv.range(RangeRequest::new(KeyRange::Prefix(prefix.into()))).await?.kvs)
}

async fn replace(
    kv: &dyn Kv,
    key: Bytes,
    revision: Revision,
    value: &impl Serialize,
) -> anyhow::Result<bool> {
    let compare = vec![unchanged(key.clone(), revision)];
    let success = vec![put(key, serde_json::to_vec(value)?.into())];
    Ok(kv.txn(TxnRequest { compare, success, failure: Vec::new() }).await?.succeeded)
}

pub fn unchanged(key: Bytes, revision: Revision) -> Compare {
    Compare::unchanged(key, revision)
}

pub fn put(key: Bytes, value: Bytes) -> Op {
    Op::Put(PutRequest::new(key, value))
}
