//! Runs on every server: keeps its keys current, shares them, and performs the steps of `plan`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use skiff_apiserver::storage::encryption::{Key, Keyring, Keys};
use skiff_kit::backoff::Backoff;
use skiff_store::Store;
use skiff_store::kv::{Kv, KvError, Revision};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout_at};

use super::files::KeyDirectory;
use super::migration::{self, Pages};
use super::plan::{KeyRequest, ServerState, Step};
use super::state::{Changes, Stored, WatchEnded};
use super::transfer::{self, Receiver};

/// How long a server waits for the others to send a key that is in use.
const KEY_TIMEOUT: Duration = Duration::from_secs(30);

/// An error that stops the server, because it could not serve all Secrets.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot decrypt Secrets: {0}. Copy the key file from another server or from a backup. If the key is \
     permanently lost, remove any damaged key file and start once with --discard-missing-encryption-keys"
)]
struct KeyError(String);

pub struct Settings {
    pub kv: Arc<dyn Kv>,
    /// The same store, if it is embedded.
    pub store: Option<Arc<Store>>,
    pub server_name: String,
    pub directory: KeyDirectory,
    pub keyring: Keyring,
    /// A secret that all servers share, and that is not in the store.
    pub shared_secret: String,
    pub flags: Flags,
    /// Has a message while a step keeps failing.
    pub problem: watch::Sender<Option<String>>,
}

/// The server's flags of the same names.
pub struct Flags {
    pub secrets_encryption: bool,
    pub discard_missing_encryption_keys: bool,
}

struct Controller {
    settings: Settings,
    /// By ID. Retired keys still decrypt the store's history, and Secrets whose key was discarded.
    keys: BTreeMap<String, Key>,
    receiver: Option<Receiver>,
    /// When to stop waiting for a missing key.
    deadline: Option<Instant>,
    /// The migration that is in progress for this revision of the state.
    migration: Option<(Revision, Pages)>,
    ready: Option<Box<dyn FnOnce() + Send>>,
}

/// Calls `ready` once the keyring is current. With `--secrets-encryption` on a single server, new
/// writes are encrypted from then on.
pub async fn run(settings: Settings, ready: Box<dyn FnOnce() + Send>) -> anyhow::Error {
    let keys = settings.directory.load_all().filter_map(|key| {
        let key = key.inspect_err(|error| tracing::warn!("{error:#}")).ok()?;
        Some((key.id().to_owned(), key))
    });
    let (keys, ready) = (keys.collect(), Some(ready));
    let mut controller =
        Controller { settings, keys, receiver: None, deadline: None, migration: None, ready };
    let mut backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(10));
    loop {
        let Err(error) = controller.follow(&mut backoff).await;
        let store_is_down = matches!(
            error.downcast_ref(),
            Some(KvError::NoLeader | KvError::Timeout | KvError::Unreachable { .. })
        );
        let starting = controller.ready.is_some();
        if error.is::<KeyError>() || (starting && !store_is_down && !error.is::<WatchEnded>()) {
            return error;
        }
        if store_is_down {
            // The other servers could not reply meanwhile.
            controller.deadline = None;
        }
        if starting && store_is_down {
            tracing::warn!(%error, "the store is unavailable, retrying");
        } else if store_is_down || error.is::<WatchEnded>() {
            tracing::debug!("cannot follow the Secrets encryption state, retrying: {error:#}");
        } else {
            tracing::warn!("Secrets encryption failed, retrying: {error:#}");
            let message = format!("Secrets encryption failed: {error:#}");
            controller.settings.problem.send_replace(Some(message));
        }
        sleep(backoff.next()).await;
    }
}

impl Controller {
    async fn follow(&mut self, backoff: &mut Backoff) -> anyhow::Result<std::convert::Infallible> {
        let kv = self.settings.kv.clone();
        let mut changes = Changes::watch(&*kv).await?;
        loop {
            changes.clear();
            let stored = Stored::read(&*kv).await?;
            let missing = self.load_keys(&stored)?;
            let has_keys = missing.is_empty();
            let result = Box::pin(self.reconcile(stored, missing)).await;
            // A server that cannot write, such as one with a full disk, must still start.
            if has_keys && !matches!(result, Ok(true)) {
                self.report_ready();
            }
            let has_more_steps = result?;
            self.settings.problem.send_replace(None);
            if has_more_steps {
                continue;
            }
            // A transfer that keeps failing must slow down.
            if self.receiver.is_none() {
                backoff.reset();
            }
            match self.deadline {
                Some(deadline) => timeout_at(deadline, changes.next()).await.unwrap_or(Ok(()))?,
                None => changes.next().await?,
            }
        }
    }

    fn report_ready(&mut self) {
        if let Some(ready) = self.ready.take() {
            ready();
        }
    }

    /// Updates the keyring, or returns the keys in use that are missing.
    fn load_keys(&mut self, stored: &Stored) -> Result<Vec<String>, KeyError> {
        let state = &stored.cluster.state;
        for id in state.needed() {
            if !self.keys.contains_key(id) {
                let key = self.settings.directory.load(id);
                let key = key.map_err(|error| KeyError(format!("{error:#}")))?;
                self.keys.extend(key.map(|key| (id.clone(), key)));
            }
        }
        let missing = state.in_use.iter().chain(&state.active);
        let missing: Vec<_> = missing.filter(|id| !self.keys.contains_key(*id)).cloned().collect();
        if missing.is_empty() {
            let active = state.active.as_ref().and_then(|id| self.keys.get(id)).cloned();
            let keys = Keys { revision: stored.revision, active, all: self.keys.clone() };
            self.settings.keyring.update(keys);
            self.deadline = None;
        }
        Ok(missing)
    }

    /// Does the next piece of work. Returns false if there was none.
    async fn reconcile(
        &mut self,
        mut stored: Stored,
        missing: Vec<String>,
    ) -> anyhow::Result<bool> {
        let (kv, name) = (self.settings.kv.clone(), self.settings.server_name.clone());
        stored.cluster.running.insert(name.clone());
        let (cluster, state) = (&stored.cluster, &stored.cluster.state);
        if self.receive_key(&stored)? {
            return Ok(true);
        }
        if !missing.is_empty() {
            let others = cluster.running.iter().chain(cluster.servers.keys()).any(|n| *n != name);
            let deadline = *self.deadline.get_or_insert_with(|| {
                tracing::info!(key = missing[0], "a Secrets encryption key is not on this server");
                Instant::now() + KEY_TIMEOUT
            });
            if !others || Instant::now() >= deadline {
                return self.give_up(&stored, &missing).await;
            }
            return self.report(&stored).await;
        }
        // The flags apply once per start, so that they do not undo a later command.
        self.settings.flags.discard_missing_encryption_keys = false;
        if self.settings.flags.secrets_encryption && !state.is_enabled() {
            return stored.write(&*kv, &state.with_new_key()).await.map(|_| true);
        }
        self.settings.flags.secrets_encryption = false;
        if stored.revision == 0 {
            return Ok(false);
        }
        if self.report(&stored).await? || self.send_key(&stored).await? {
            return Ok(true);
        }
        let next = match (cluster.coordinator() == Some(&name)).then(|| cluster.step()) {
            Some(Step::Generate) => {
                state.with_desired(Some(self.settings.directory.generate()?.id().to_owned()))
            }
            Some(Step::Activate) => state.activated(),
            Some(Step::Migrate) if self.migrate(stored.revision).await? => state.migrated(),
            Some(Step::Migrate) => return Ok(true),
            _ => return self.defragment(&stored).await,
        };
        if stored.write(&*kv, &next).await? {
            let (key, migrating) = (next.active.as_deref().unwrap_or("none"), next.migrating);
            tracing::info!(key, migrating, "updated the Secrets encryption state");
        }
        Ok(true)
    }

    async fn give_up(&mut self, stored: &Stored, missing: &[String]) -> anyhow::Result<bool> {
        let Settings { kv, directory, flags, .. } = &self.settings;
        if !flags.discard_missing_encryption_keys {
            let file = directory.file(&missing[0]);
            return Err(KeyError(format!("the key file {} is missing", file.display())).into());
        }
        let next = stored.cluster.state.without(missing, directory.generate()?.id());
        if stored.write(&**kv, &next).await? {
            tracing::warn!(key = missing[0], "discarded a missing key: its Secrets are unreadable");
        }
        Ok(true)
    }

    /// Saves the key that another server has sent, if there is one.
    fn receive_key(&mut self, stored: &Stored) -> anyhow::Result<bool> {
        let own = stored.cluster.servers.get(&self.settings.server_name);
        let Some(KeyRequest { public_key, reply: Some(reply), .. }) =
            own.and_then(|server| server.request.as_ref())
        else {
            return Ok(false);
        };
        let Some(receiver) = self.receiver.take_if(|own| own.request.public_key == *public_key)
        else {
            return Ok(false);
        };
        let key = receiver.receive(reply, &self.settings.shared_secret).context(
            "cannot decrypt the Secrets encryption key that another server sent: tls/service-account.key must be the \
             same on all servers",
        )?;
        self.settings.directory.save(&key)?;
        tracing::info!(key = key.id(), "received a Secrets encryption key");
        Ok(true)
    }

    /// Updates this server's entry with the keys that it has, and requests one that it lacks.
    async fn report(&mut self, stored: &Stored) -> anyhow::Result<bool> {
        let (name, state) = (self.settings.server_name.clone(), &stored.cluster.state);
        let current = stored.cluster.servers.get(&name);
        let lacking = state.needed().find(|id| !self.keys.contains_key(*id));
        if self.receiver.as_ref().map(|receiver| &receiver.request.key) != lacking {
            self.receiver = lacking.map(|id| Receiver::new(id)).transpose()?;
        }
        let next = ServerState {
            keys: state.needed().filter(|id| self.keys.contains_key(*id)).cloned().collect(),
            request: self.receiver.as_ref().map(|receiver| receiver.request.clone()),
            defragmented: current.map_or(0, |server| server.defragmented),
        };
        if current == Some(&next) {
            return Ok(false);
        }
        stored.write_server(&*self.settings.kv, &name, &next).await.map(|_| true)
    }

    /// Replies to one request of another server.
    async fn send_key(&mut self, stored: &Stored) -> anyhow::Result<bool> {
        for (name, server) in &stored.cluster.servers {
            let Some(mut request) = server.request.clone().filter(|r| r.reply.is_none()) else {
                continue;
            };
            let Some(key) = self.keys.get(&request.key) else { continue };
            // An invalid request gets an empty reply, so that it does not hold up other work.
            let reply = transfer::reply(&request, key, &self.settings.shared_secret);
            request.reply = Some(reply.unwrap_or_default());
            let server = ServerState { request: Some(request), ..server.clone() };
            return stored.write_server(&*self.settings.kv, name, &server).await.map(|_| true);
        }
        Ok(false)
    }

    /// Removes the Secrets' old versions from this server's store files, once per migration.
    async fn defragment(&mut self, stored: &Stored) -> anyhow::Result<bool> {
        self.report_ready();
        let Settings { kv, store, server_name, .. } = &self.settings;
        let defragmented = stored.cluster.state.migrations;
        let own = stored.cluster.servers.get(server_name);
        let Some(own) = own.filter(|own| own.defragmented < defragmented) else { return Ok(false) };
        if let Some(store) = store {
            store.defragment().await.context("defragment the store")?;
        }
        let next = ServerState { defragmented, ..own.clone() };
        stored.write_server(&**kv, server_name, &next).await.map(|_| true)
    }

    /// Rewrites one page of Secrets, so that key requests do not wait. Returns true after the last.
    async fn migrate(&mut self, revision: Revision) -> anyhow::Result<bool> {
        self.report_ready();
        let kv = &*self.settings.kv;
        // An error drops the position, so that no page is skipped.
        let resumed = self.migration.take().filter(|(started, _)| *started == revision);
        let mut pages = resumed.map_or_else(Pages::new, |(_, pages)| pages);
        if let Some(secrets) = pages.next(kv).await? {
            migration::rewrite(kv, &self.settings.keyring.keys(), secrets).await?;
            self.migration = Some((revision, pages));
            return Ok(false);
        }
        migration::drop_history(kv).await?;
        if self.settings.store.is_some() {
            migration::advance_log(kv).await?;
        }
        Ok(true)
    }
}
