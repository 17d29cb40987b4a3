//! Encrypts Secrets on their way to the store, and decrypts them on their way back.
//!
//! The cluster's encryption state is at `STATE_KEY`. The embedding process follows it and updates
//! the `Keyring`. Each write of a Secret compares that key's revision, so a server that lags behind
//! cannot write with an outdated key, or without one.

mod key;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use skiff_proto::Status;
use skiff_store::kv::{KeyRange, KeyValue, Kv, RangeRequest, Revision};
use tokio::sync::watch;

pub use key::{KEY_BYTES, Key, RandomError, key_id};

use super::{Guard, error};

pub const STATE_KEY: &str = "/skiff/secrets-encryption/state";
pub const SECRETS_PREFIX: &str = "/registry/secrets/";
/// How long a request waits for this server to get a new key.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(10);

/// The keys for one revision of the encryption state.
#[derive(Default)]
pub struct Keys {
    /// The revision of `STATE_KEY`, or 0 if it does not exist.
    pub revision: Revision,
    /// The key for new writes. Without one, Secrets are stored unencrypted.
    pub active: Option<Key>,
    /// By ID.
    pub all: BTreeMap<String, Key>,
}

impl Keys {
    /// What to store for the Secret at `store_key`.
    pub fn encrypt(&self, store_key: &[u8], json: Bytes) -> Result<Bytes, RandomError> {
        match &self.active {
            Some(key) => key.encrypt(store_key, &json).map(Bytes::from),
            None => Ok(json),
        }
    }

    /// The JSON of a stored Secret, or `None` if it cannot be decrypted.
    pub fn decrypt(&self, stored: &KeyValue) -> Option<Bytes> {
        match key_id(&stored.value) {
            Some(id) => self.all.get(id)?.decrypt(&stored.key, &stored.value).map(Bytes::from),
            None => Some(stored.value.clone()),
        }
    }

    pub(super) fn guard(&self) -> Guard {
        Guard { key: Bytes::from_static(STATE_KEY.as_bytes()), revision: self.revision }
    }
}

/// This server's current keys. The default has none, which is right until encryption is enabled.
#[derive(Clone, Default)]
pub struct Keyring(watch::Sender<Arc<Keys>>);

impl Keyring {
    /// `keys` must include every key that the state of its revision lists as in use.
    pub fn update(&self, keys: Keys) {
        self.0.send_replace(Arc::new(keys));
    }

    pub fn keys(&self) -> Arc<Keys> {
        self.0.borrow().clone()
    }

    /// Decrypts a Secret in place, and leaves other values alone. A Secret that cannot be decrypted
    /// stays as it is, and the codec reports it as unreadable.
    pub(super) async fn decrypt(&self, kv: &dyn Kv, stored: &mut KeyValue) -> Result<(), Status> {
        let Some(id) = key_id(&stored.value).filter(|_| is_secret(&stored.key)) else {
            return Ok(());
        };
        let mut keys = self.keys();
        if !keys.all.contains_key(id) {
            // Boxed, because the rare case must not enlarge the future of every request.
            keys = Box::pin(self.catch_up(kv)).await?;
        }
        if let Some(json) = keys.decrypt(stored) {
            stored.value = json;
        }
        Ok(())
    }

    /// Waits until the keys match the store's current state.
    pub(super) async fn catch_up(&self, kv: &dyn Kv) -> Result<Arc<Keys>, Status> {
        let request = RangeRequest::new(KeyRange::One(STATE_KEY.into()));
        let state = kv.range(request).await.map_err(error::status)?;
        let revision = state.kvs.first().map_or(0, |state| state.mod_revision);
        let mut updates = self.0.subscribe();
        let updated = updates.wait_for(|keys| keys.revision >= revision);
        match tokio::time::timeout(UPDATE_TIMEOUT, updated).await {
            Ok(Ok(keys)) => Ok(keys.clone()),
            _ => Err(Status::unavailable(
                "this server does not have the current Secrets encryption key yet",
            )),
        }
    }
}

pub(super) fn is_secret(store_key: &[u8]) -> bool {
    store_key.starts_with(SECRETS_PREFIX.as_bytes())
}
