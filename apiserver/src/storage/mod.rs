//! Stored objects: their keys, the codec, the watch cache, and transactions. It knows nothing of
//! users or admission.

pub mod cache;
pub mod codec;
pub mod commit;
mod compactor;
mod converted;
mod direct;
pub mod encryption;
pub mod entry;
pub mod error;
mod event_lease;
mod event_limit;
pub mod fence;
pub mod ip_address;
pub mod key;
pub mod list;
mod other_keys;
mod outline;
pub mod print;
mod probe;
mod read;
pub mod splice;
mod unreadable;
pub mod wait;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use skiff_kinds::{Catalog, KindRef};
use skiff_proto::{Resource, Status};
use skiff_store::kv::{Compare, Kv, KvError, LeaseId};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

pub use key::ObjectRef;
pub use other_keys::{Guard, KeyWrite};

use cache::{Hub, Limits, Observer};
use codec::Codec;
use commit::{Outcome, Write};
use encryption::Keyring;
use event_lease::EventLease;
use fence::Fence;

pub struct Settings {
    pub limits: Limits,
    pub compaction_interval: Duration,
    pub event_ttl: Duration,
    pub keyring: Keyring,
    pub shutdown: CancellationToken,
}

pub struct Storage {
    kv: Arc<dyn Kv>,
    hub: Arc<Hub>,
    codec: Arc<Codec>,
    /// The kinds that are served. It is replaced as a whole when a CRD changes.
    catalog: watch::Sender<Arc<Catalog>>,
    event_lease: EventLease,
    event_ttl: Duration,
    /// The revision of this server's newest write.
    last_written: AtomicI64,
    shutdown: CancellationToken,
}

skiff_proto::thread_safe!(Storage {
    kv,
    hub,
    codec,
    catalog,
    event_lease,
    event_ttl,
    last_written,
    shutdown
});

impl Storage {
    /// Starts the watch cache and compaction.
    pub async fn start(
        kv: Arc<dyn Kv>,
        settings: Settings,
        observers: Vec<Arc<dyn Observer>>,
    ) -> Result<Arc<Self>, KvError> {
        let Settings { limits, compaction_interval, event_ttl, keyring, shutdown } = settings;
        let codec = Arc::new(Codec::new(keyring));
        let catalog = watch::Sender::new(Arc::default());
        let start = || {
            Hub::start(
                kv.clone(),
                codec.clone(),
                limits,
                catalog.subscribe(),
                observers.clone(),
                shutdown.clone(),
            )
        };
        let hub = wait::retry(&shutdown, start).await?;
        compactor::start(kv.clone(), hub.follow(), compaction_interval, shutdown.clone());
        Ok(Arc::new(Self {
            kv,
            hub,
            codec,
            catalog,
            event_lease: EventLease::default(),
            event_ttl,
            last_written: AtomicI64::new(0),
            shutdown,
        }))
    }

    /// For keys that are not objects, such as allocated IP addresses.
    pub fn kv(&self) -> &dyn Kv {
        &*self.kv
    }

    pub fn hub(&self) -> &Hub {
        &self.hub
    }

    pub fn codec(&self) -> &Codec {
        &self.codec
    }

    pub fn catalog(&self) -> Arc<Catalog> {
        self.catalog.borrow().clone()
    }

    pub fn follow_catalog(&self) -> watch::Receiver<Arc<Catalog>> {
        self.catalog.subscribe()
    }

    pub fn replace_catalog(&self, change: impl FnOnce(&Catalog) -> Catalog) {
        self.catalog.send_modify(|catalog| *catalog = Arc::new(change(catalog)));
    }

    /// The kind of a stored resource.
    pub fn kind(&self, resource: &Resource) -> Result<KindRef, Status> {
        let found = KindRef::builtin(resource).or_else(|| self.catalog.borrow().find(resource));
        found.ok_or_else(Status::not_served)
    }

    /// Like `kind`, including kinds that are computed on request, such as metrics.
    pub fn read_kind(&self, resource: &Resource) -> Result<KindRef, Status> {
        match skiff_kinds::measured::find(resource) {
            Some(kind) => Ok(KindRef::Builtin(kind)),
            None => self.kind(resource),
        }
    }

    /// True if this server serves the resource itself, and not an aggregated API server.
    pub fn serves(&self, resource: &Resource) -> bool {
        self.read_kind(resource).is_ok() || skiff_kinds::reviews::find(resource).is_some()
    }

    /// The other versions of a resource, including those of a CRD that are not served.
    pub fn equivalent_kinds(&self, resource: &Resource) -> Vec<KindRef> {
        let mut kinds: Vec<KindRef> = match self.kind(resource) {
            Ok(KindRef::Custom(kind)) => kind.all_versions().map(KindRef::Custom).collect(),
            Ok(kind) => codec::builtin_versions(&kind).collect(),
            Err(_) => Vec::new(),
        };
        kinds.retain(|kind| !kind.is(resource));
        kinds
    }

    /// Runs one write as one transaction. With a fence, it fails unless that term still holds.
    pub async fn commit(&self, mut write: Write, fence: Option<&Fence>) -> Result<Outcome, Status> {
        match fence {
            None => self.commit_if(&mut write, &[]).await,
            Some(fence) => Box::pin(self.commit_fenced(&mut write, fence)).await,
        }
    }

    async fn commit_if(&self, write: &mut Write, fence: &[Compare]) -> Result<Outcome, Status> {
        let (kv, hub) = (&*self.kv, &*self.hub);
        let outcome = match encryption::is_secret(&write.key) {
            true => Box::pin(commit::secret(kv, hub, &self.codec.keyring, write, fence)).await?,
            false => commit::commit(kv, hub, write, write.value(), fence).await?,
        };
        if let Outcome::Done { revision, .. } = outcome {
            self.last_written.fetch_max(revision, Ordering::Relaxed);
        }
        Ok(outcome)
    }

    /// The store lease that expires an object, or 0 if objects of its kind do not expire.
    pub async fn lease(&self, kind: &KindRef) -> Result<LeaseId, Status> {
        if !kind.short_lived() {
            return Ok(0);
        }
        self.event_lease.join(&*self.kv, self.event_ttl).await
    }

    /// Fails with the store's error if it rejects writes.
    pub async fn check_writes(&self) -> Result<(), Status> {
        probe::check_writes(&*self.kv).await
    }
}
