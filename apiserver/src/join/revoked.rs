//! Certificates that count no longer although they have not ended: all that a user had until a certain time. One key a
//! user in the store, so that all servers know. The Node of a machine that joined takes the machine's with it, in the
//! transaction that deletes it.
//!
//! A certificate that the API server signs has a generation: the time of its user's last revocation. Each revocation
//! has a later time than the one before, so these certificates are judged correctly whatever the clocks showed. Other
//! certificates are judged by their time of issue.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use rustls::pki_types::CertificateDer;
use serde_json::Value;
use skiff_kit::backoff::Backoff;
use skiff_kit::pki::Leaf;
use skiff_kit::tls::{TlsError, made_at, not_after, peer};
use skiff_proto::model::MACHINE_KEY;
use skiff_proto::{Status, Timestamp};
use skiff_store::kv::{
    KeyRange, Kv, KvError, Op, PutRequest, RangeRequest, TxnRequest, WatchMessage, WatchRequest,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::token::refused;
use crate::storage::{KeyWrite, error};

const PREFIX: &str = "/skiff/revoked/";
/// How long issuing waits for this server's clock to pass a revocation.
const MAX_WAIT_SECONDS: i64 = 60;

/// Until when the certificates of whom do not count, in seconds since 1970.
type List = HashMap<String, i64>;

pub struct Revoked {
    kv: Arc<dyn Kv>,
    list: watch::Receiver<Arc<List>>,
}

/// A certificate that a client has shown.
pub struct Shown {
    user: String,
    made: i64,
    pub not_after: SystemTime,
    pub leaf: Leaf,
}

impl Shown {
    pub fn read(certificate: &CertificateDer<'_>) -> Result<Self, TlsError> {
        let user = peer(certificate)?.common_name;
        let leaf = Leaf::read(certificate).map_err(|error| TlsError::Config(error.to_string()))?;
        Ok(Self {
            user,
            made: seconds(made_at(certificate)?),
            not_after: not_after(certificate)?,
            leaf,
        })
    }

    fn is_revoked(&self, list: &List) -> bool {
        list.get(&self.user).is_some_and(|until| match self.leaf.generation {
            Some(generation) => generation < until.unsigned_abs(),
            None => self.made <= *until,
        })
    }
}

impl Revoked {
    /// Reads the list, and follows it until `shutdown`.
    pub async fn follow(
        kv: Arc<dyn Kv>,
        shutdown: CancellationToken,
    ) -> Result<Arc<Self>, KvError> {
        let (tell, list) = watch::channel(Arc::new(read(&*kv).await?));
        skiff_kit::spawn(shutdown.run_until_cancelled_owned(keep(kv.clone(), tell)));
        Ok(Arc::new(Self { kv, list }))
    }

    /// `Unauthorized`, with what to do, for a certificate that counts no longer.
    pub fn check(&self, shown: &Shown) -> Result<(), Status> {
        let list = self.list.borrow();
        if !shown.is_revoked(&list) {
            return Ok(());
        }
        let user = &shown.user;
        Err(refused(match user.strip_prefix("system:node:") {
            Some(node) => format!(
                "the certificate of node {node} is revoked: to join again, start that machine with a token (skiff \
                 token create)"
            ),
            None if user.starts_with(super::WITNESS) => format!(
                "the certificate of {user} is revoked: to join again, start that machine with a token (skiff token \
                 create --role witness)"
            ),
            None if is_ahead(&list, user, seconds(SystemTime::now())) => format!(
                "the certificates of {user} were revoked while the clock was ahead: use another user name, or a \
                 CertificateSigningRequest"
            ),
            None => {
                format!(
                    "the certificate of {user} is revoked: create a new one with `skiff kubeconfig`"
                )
            }
        }))
    }

    /// Returns when a certificate is revoked that counted until now.
    pub async fn revocation(&self, shown: &Shown) {
        let mut list = self.list.clone();
        let counts = !shown.is_revoked(&list.borrow_and_update());
        if !counts || list.wait_for(|list| shown.is_revoked(list)).await.is_err() {
            std::future::pending().await
        }
    }

    /// The generation of a certificate that is signed now. `None` means that it is too early: servers of earlier
    /// releases would reject a certificate from the second of the revocation.
    pub fn generation(&self, user: &str) -> Option<u64> {
        generation(&self.list.borrow(), user, seconds(SystemTime::now()))
    }

    /// All that the user has now.
    pub async fn revoke(&self, user: &str) -> Result<(), Status> {
        let (key, value) = self.record(user);
        self.put(key, value).await
    }

    /// The time of a revocation that preceded this certificate, if a restore has removed it from the store.
    pub fn lost_before(&self, shown: &Shown) -> Option<Timestamp> {
        let known = self.list.borrow().get(&shown.user).copied().unwrap_or(0);
        let generation = i64::try_from(shown.leaf.generation?).ok()?;
        Timestamp::from_unix(generation).filter(|_| generation > known)
    }

    /// Records the revocation that `lost_before` returned.
    pub async fn repeat(&self, shown: &Shown, time: Timestamp) -> Result<(), Status> {
        self.put(format!("{PREFIX}{}", shown.user).into(), time.to_string().into()).await
    }

    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Status> {
        let put = PutRequest::new(key, value);
        let put = TxnRequest { success: vec![Op::Put(put)], ..TxnRequest::default() };
        self.kv.txn(put).await.map(drop).map_err(error::status)
    }

    /// What is to be written together with the deletion of a Node.
    pub fn with_deletion(&self, node: &Value) -> Option<KeyWrite> {
        let (key, value) = self.record(&user_of_joined(node)?);
        Some(KeyWrite::Put(key, value))
    }

    fn record(&self, user: &str) -> (Bytes, Bytes) {
        let now = SystemTime::now();
        let time = Timestamp::from_unix(next_revocation(&self.list.borrow(), user, seconds(now)));
        let time = time.unwrap_or_else(|| Timestamp::seconds(now));
        (Bytes::from(format!("{PREFIX}{user}")), Bytes::from(time.to_string()))
    }
}

/// Only machines that joined have certificates that the cluster made for their Node.
fn user_of_joined(node: &Value) -> Option<String> {
    let metadata = &node["metadata"];
    metadata["annotations"].get(MACHINE_KEY)?;
    Some(format!("system:node:{}", metadata["name"].as_str()?))
}

fn is_ahead(list: &List, user: &str, now: i64) -> bool {
    list.get(user).is_some_and(|until| *until > now + MAX_WAIT_SECONDS)
}

fn generation(list: &List, user: &str, now: i64) -> Option<u64> {
    let Some(until) = list.get(user) else { return Some(0) };
    (*until < now || is_ahead(list, user, now)).then(|| until.unsigned_abs())
}

fn next_revocation(list: &List, user: &str, now: i64) -> i64 {
    list.get(user).filter(|until| **until > now).map_or(now, |until| until + 1)
}

async fn keep(kv: Arc<dyn Kv>, tell: watch::Sender<Arc<List>>) {
    let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));
    loop {
        let error = match keep_once(&*kv, &tell, &mut backoff).await {
            Ok(()) => "the watch ended".to_owned(),
            Err(error) => error.to_string(),
        };
        tracing::debug!("cannot watch certificate revocations, retrying: {error}");
        tokio::time::sleep(backoff.next()).await;
    }
}

async fn keep_once(
    kv: &dyn Kv,
    tell: &watch::Sender<Arc<List>>,
    backoff: &mut Backoff,
) -> Result<(), KvError> {
    let range = KeyRange::Prefix(PREFIX.into());
    let mut changes = kv.watch(WatchRequest { range, start_revision: 0, prev_kv: false }).await?;
    loop {
        tell.send_replace(Arc::new(read(kv).await?));
        backoff.reset();
        loop {
            match changes.messages.recv().await {
                Some(WatchMessage::Events { .. }) => break,
                Some(WatchMessage::Progress { .. }) => {}
                _ => return Ok(()),
            }
        }
    }
}

async fn read(kv: &dyn Kv) -> Result<List, KvError> {
    let found = kv.range(RangeRequest::new(KeyRange::Prefix(PREFIX.into()))).await?;
    let entry = |kv: &skiff_store::kv::KeyValue| {
        let user = std::str::from_utf8(&kv.key).ok()?.strip_prefix(PREFIX)?;
        let until = std::str::from_utf8(&kv.value).ok().and_then(Timestamp::parse);
        if until.is_none() {
            tracing::error!(
                user,
                "the time of a revocation cannot be read, so all of the user's certificates are \
                 rejected: run `skiff cert revoke` for the user again"
            );
        }
        let until = until.map_or_else(SystemTime::now, |until| until.system_time());
        Some((user.to_owned(), seconds(until)))
    };
    Ok(found.kvs.iter().filter_map(entry).collect())
}

fn seconds(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() as i64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn older_certificates_of_the_user_do_not_count() {
        let list = List::from([("alice".to_owned(), 1000)]);
        let counts = |user: &str, made| {
            !Shown { user: user.into(), made, not_after: UNIX_EPOCH, leaf: Leaf::default() }
                .is_revoked(&list)
        };
        assert!(!counts("alice", 999) && !counts("alice", 1000));
        assert!(counts("alice", 1001) && counts("bob", 1));
    }

    #[test]
    fn a_machine_that_joined_goes_with_its_node() {
        let joined =
            serde_json::json!({"metadata": {"name": "n2", "annotations": {MACHINE_KEY: "k"}}});
        assert_eq!(user_of_joined(&joined).as_deref(), Some("system:node:n2"));
        assert_eq!(user_of_joined(&serde_json::json!({"metadata": {"name": "n1"}})), None);
    }

    #[test]
    fn a_revocation_covers_exactly_the_earlier_certificates_whatever_the_clock_showed() {
        let (mut list, mut issued) = (List::new(), Vec::new());
        for now in [900_000, 1000, 2000, 950_000, 500] {
            let leaf = Leaf { generation: generation(&list, "alice", now), ..Leaf::default() };
            assert!(leaf.generation.is_some(), "at {now}");
            let shown = Shown { user: "alice".into(), made: now, not_after: UNIX_EPOCH, leaf };
            assert!(!shown.is_revoked(&list), "at {now}");
            issued.push(shown);
            list.insert("alice".into(), next_revocation(&list, "alice", now - 100));
            assert!(issued.iter().all(|shown| shown.is_revoked(&list)), "at {now}");
        }
    }
}
