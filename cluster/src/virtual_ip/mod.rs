//! The API's virtual IP in the store and in the data directory. See "Virtual IP" in README.md.

pub mod plan;

use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use skiff_kit::pki::write_private;
use skiff_store::kv::{
    DeleteRequest, KeyRange, KeyValue, Kv, KvError, LeaseId, Op, PutRequest, RangeRequest,
    TxnRequest, WatchMessage, WatchRequest,
};

use plan::{Change, Entry, View};

const PREFIX: &str = "/skiff/virtual-ip/";
const SETTINGS: &str = "/skiff/virtual-ip/settings/";
const CANDIDATES: &str = "/skiff/virtual-ip/candidates/";
/// This server's copy, for its certificate and for `skiff kubeconfig`.
const FILE: &str = "api-virtual-ip";

/// How often a server renews its registration and decides again.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(1);
/// How long a decision to hold the address is valid, from before the read that it is based on.
pub const HOLD_TIME: Duration = Duration::from_secs(3);
/// Longer than `HOLD_TIME`, so that a holder stops before the others lose sight of it.
const LEASE_SECONDS: i64 = 5;

#[derive(Debug, thiserror::Error)]
#[error("--api-virtual-ip {0} is the address of {1}: choose an unused address")]
pub struct InUse(pub IpAddr, pub String);

/// The virtual IP and the API's port, as this server last saw them.
pub fn load(data_dir: &Path) -> Option<SocketAddr> {
    std::fs::read_to_string(data_dir.join(FILE)).ok()?.trim().parse().ok()
}

pub fn save(data_dir: &Path, address: Option<SocketAddr>) -> anyhow::Result<()> {
    let path = data_dir.join(FILE);
    match address {
        Some(address) => Ok(write_private(&path, format!("{address}\n").as_bytes())?),
        None => match std::fs::remove_file(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => {
                anyhow::bail!("remove {}: {error}", path.display())
            }
            _ => Ok(()),
        },
    }
}

/// One server's access to the entries of all.
pub struct Registry {
    kv: Arc<dyn Kv>,
    server: String,
    member: Option<u64>,
    lease: Option<LeaseId>,
    /// The address that is registered under that lease.
    registered: Option<IpAddr>,
}

impl Registry {
    pub fn new(kv: Arc<dyn Kv>, server: &str, member: Option<u64>) -> Self {
        Self { kv, server: server.to_owned(), member, lease: None, registered: None }
    }

    /// Fails without a quorum.
    pub async fn read(&self) -> Result<View, KvError> {
        let found = self.kv.range(RangeRequest::new(KeyRange::Prefix(PREFIX.into()))).await?;
        let entries = |prefix| found.kvs.iter().filter_map(|kv| parse(prefix, kv)).collect();
        let (settings, candidates) = (entries(SETTINGS), entries(CANDIDATES));
        Ok(View { settings, candidates, revision: found.revision })
    }

    pub async fn apply(&self, changes: Vec<Change>) -> Result<(), KvError> {
        let operation = |change| match change {
            Change::Set(address) => self.put(SETTINGS, address, 0),
            Change::Delete(server) => {
                let range = KeyRange::One(format!("{SETTINGS}{server}").into());
                Op::Delete(DeleteRequest { range, prev_kv: false })
            }
        };
        let success: Vec<Op> = changes.into_iter().map(operation).collect();
        if !success.is_empty() {
            self.kv.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
        }
        Ok(())
    }

    /// Keeps this server a candidate for `address`, or withdraws it. A renewal writes nothing.
    /// Safe to cancel.
    pub async fn register(&mut self, address: Option<IpAddr>) -> Result<(), KvError> {
        match self.try_register(address).await {
            Err(KvError::LeaseNotFound(_)) => {
                (self.lease, self.registered) = (None, None);
                self.try_register(address).await
            }
            outcome => outcome,
        }
    }

    async fn try_register(&mut self, address: Option<IpAddr>) -> Result<(), KvError> {
        let Some(address) = address else {
            self.registered = None;
            if let Some(lease) = self.lease.take() {
                self.kv.lease_revoke(lease).await?;
            }
            return Ok(());
        };
        let lease = match self.lease {
            Some(lease) => self.kv.lease_keep_alive(lease).await.map(|_| lease)?,
            None => *self.lease.insert(self.kv.lease_grant(0, LEASE_SECONDS).await?.0),
        };
        if self.registered != Some(address) {
            let success = vec![self.put(CANDIDATES, address, lease)];
            self.kv.txn(TxnRequest { success, ..TxnRequest::default() }).await?;
            self.registered = Some(address);
        }
        Ok(())
    }

    /// Returns when an entry may have changed since `view` was read.
    pub async fn changed(&self, view: &View) -> Result<(), KvError> {
        let (range, start_revision) = (KeyRange::Prefix(PREFIX.into()), view.revision + 1);
        let mut watch =
            self.kv.watch(WatchRequest { range, start_revision, prev_kv: false }).await?;
        while let Some(WatchMessage::Progress { .. }) = watch.messages.recv().await {}
        Ok(())
    }

    fn put(&self, prefix: &str, address: IpAddr, lease: LeaseId) -> Op {
        let member = self.member.map(|member| format!(" {member}")).unwrap_or_default();
        Op::Put(PutRequest {
            lease,
            ..PutRequest::new(format!("{prefix}{}", self.server), format!("{address}{member}"))
        })
    }
}

fn parse(prefix: &str, kv: &KeyValue) -> Option<Entry> {
    let server = std::str::from_utf8(&kv.key).ok()?.strip_prefix(prefix)?.to_owned();
    let mut words = std::str::from_utf8(&kv.value).ok()?.split(' ');
    let address = words.next()?.parse().ok()?;
    let member = words.next().and_then(|member| member.parse().ok());
    Some(Entry { server, address, member, revision: kv.mod_revision })
}

#[cfg(test)]
mod tests {
    use skiff_store::{Config, Store};

    use super::*;

    #[tokio::test]
    async fn a_renewal_writes_nothing_and_a_lost_lease_is_replaced() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = Store::open(Config::new("s1", dir.path().join("store"))).await.expect("opens");
        let mut registry = Registry::new(store.clone(), "s1", Some(7));
        let address = IpAddr::from([192, 0, 2, 10]);
        let empty = registry.read().await.expect("reads");
        registry.apply(vec![Change::Set(address)]).await.expect("writes");
        registry.changed(&empty).await.expect("watches");
        assert_eq!(registry.read().await.expect("reads").address(), Some(address));

        // The test must not depend on the time between two calls.
        registry.lease = Some(store.lease_grant(0, 3600).await.expect("grants").0);
        registry.register(Some(address)).await.expect("registers");
        let view = registry.read().await.expect("reads");
        assert_eq!((view.candidates.len(), view.candidates[0].member), (1, Some(7)));
        registry.register(Some(address)).await.expect("renews");
        assert_eq!(store.revision(), view.revision);

        let lost = registry.lease.expect("a lease");
        store.lease_revoke(lost).await.expect("revokes");
        registry.register(Some(address)).await.expect("registers again");
        assert!(registry.lease != Some(lost) && registry.registered == Some(address));
        registry.register(None).await.expect("withdraws");
        assert_eq!(registry.read().await.expect("reads").candidates, []);
        store.shutdown().await;
    }
}
