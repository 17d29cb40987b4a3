//! A pull's access to the content that local clusters share. A failure here is only logged, because
//! the node can work without the cache.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bytes::Bytes;
use skiff_layer::blob::{Check, LARGE_MIN_BYTES};
use skiff_layer::cache::Cache;
use skiff_layer::store::Store;
use skiff_registry::client::{Manifests, Registry};
use skiff_registry::manifest::{self, DOCUMENT_MAX_BYTES, Descriptor, Document};

use super::content;
use super::{Images, Resolved};

/// The node that holds the lock may be paused.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);
/// The other node may have a slower registry.
const DOWNLOAD_LOCK_TIMEOUT: Duration = Duration::from_secs(60);
const LOCK_INTERVAL: Duration = Duration::from_millis(20);

/// Waits for a lock that several nodes share.
pub(super) async fn lock(path: &Path) -> Option<File> {
    lock_within(path, LOCK_TIMEOUT).await
}

async fn lock_within(path: &Path, timeout: Duration) -> Option<File> {
    let (lock, started) = (File::create(path), Instant::now());
    let lock =
        lock.inspect_err(|error| tracing::warn!(%error, "cannot use the image cache")).ok()?;
    loop {
        match lock.try_lock() {
            Ok(()) => return Some(lock),
            Err(TryLockError::WouldBlock) if started.elapsed() < timeout => {}
            Err(_) => return None,
        }
        tokio::time::sleep(LOCK_INTERVAL).await;
    }
}

/// The cache, as one image's endpoints and credentials see it.
pub(super) struct PullCache {
    cache: Cache,
    /// With the endpoints, because clusters can have different mirrors.
    name: String,
}

/// What the image's name referred to when a registry last resolved it.
pub(super) struct LastKnown {
    pub manifests: Manifests,
    pub resolved_at: SystemTime,
    /// The cache has all of its blobs.
    pub is_complete: bool,
}

/// Where a blob is.
#[derive(Default)]
pub(super) struct Presence {
    pub on_node: bool,
    pub in_cache: bool,
}

impl PullCache {
    pub async fn last_known(&self) -> Option<LastKnown> {
        let (cache, name) = (self.cache.clone(), self.name.clone());
        run(move || Ok(read_last_known(&cache, &name))).await
    }

    pub async fn set_last_known(&self, digest: Option<&str>) {
        let (cache, name) = (self.cache.clone(), self.name.clone());
        let digest = digest.map(str::to_owned);
        run(move || cache.set_last_known(&name, digest.as_deref())).await
    }

    pub async fn trim(&self) {
        let cache = self.cache.clone();
        run(move || cache.trim()).await
    }

    pub fn blobs(&self, store: Store) -> Blobs {
        Blobs { cache: self.cache.clone(), store: Arc::new(store) }
    }
}

fn read_last_known(cache: &Cache, name: &str) -> Option<LastKnown> {
    let read = |digest: &str| {
        let path = cache.find(digest, Check::Full)?;
        let fits = path.metadata().ok()?.len() <= DOCUMENT_MAX_BYTES.unsigned_abs();
        let bytes = Bytes::from(fs::read(fits.then_some(path)?).ok()?);
        let document = Document::parse(&bytes).ok()?;
        (manifest::sha256(&bytes) == digest).then_some((bytes, document))
    };
    let (digest, resolved_at) = cache.last_known(name)?;
    let (mut bytes, mut document) = read(&digest)?;
    let (media_type, size) = (document.kind().to_owned(), bytes.len() as i64);
    let target = Descriptor { media_type, digest, size, ..Descriptor::default() };
    let mut documents = Vec::new();
    loop {
        documents.push((bytes, document.gc_labels()));
        let Some(children) = &document.manifests else { break };
        (bytes, document) = read(&manifest::choose(children, manifest::architecture())?.digest)?;
    }
    let config = document.config?;
    let mut blobs = document.layers.iter().flatten().chain(std::iter::once(&config));
    let is_complete = blobs.all(|blob| cache.find(&blob.digest, Check::Quick).is_some());
    let manifests = Manifests { target, config, documents, endpoint: 0 };
    Some(LastKnown { manifests, resolved_at, is_complete })
}

/// Moves blobs between the cache and the node's containerd.
#[derive(Clone)]
pub(super) struct Blobs {
    cache: Cache,
    store: Arc<Store>,
}

impl Blobs {
    /// Nodes that need the same layer at the same time download it once.
    pub async fn lock(&self, blob: &Descriptor) -> Option<File> {
        let path = self.store.entry(&format!("download {}", blob.digest));
        let is_large = blob.size.unsigned_abs() >= LARGE_MIN_BYTES;
        lock_within(is_large.then_some(&path)?, DOWNLOAD_LOCK_TIMEOUT).await
    }

    /// Deletes the node's blob if it is damaged.
    pub async fn locate(&self, digest: &str, check: Check) -> Presence {
        self.run(digest, move |Self { cache, store }, digest| {
            let on_node = store.keep_if_intact(digest, check)?;
            let check = if on_node { Check::Quick } else { check };
            Ok(Presence { on_node, in_cache: cache.find(digest, check).is_some() })
        })
        .await
    }

    /// Gives containerd the cached blob, unless it has it.
    pub async fn restore(&self, digest: &str) {
        self.run(digest, |Self { cache, store }, digest| match cache.find(digest, Check::Quick) {
            Some(path) => store.add_blob(digest, &path),
            None => Ok(()),
        })
        .await
    }

    /// Adds a blob that containerd has verified.
    pub async fn save(&self, digest: &str) {
        self.run(digest, |Self { cache, store }, digest| match cache.find(digest, Check::Quick) {
            Some(_) => Ok(()),
            None => cache.add(digest, &store.share_blob(digest)?),
        })
        .await
    }

    async fn run<T: Default + Send + 'static>(
        &self,
        digest: &str,
        work: impl FnOnce(Self, &str) -> io::Result<T> + Send + 'static,
    ) -> T {
        let (this, digest) = (self.clone(), digest.to_owned());
        run(move || work(this, &digest)).await
    }
}

impl Images {
    pub(super) fn pull_cache(&self, registry: &Registry<'_>) -> Option<PullCache> {
        let cache = Cache::new(self.cache_dir.as_ref()?).with_credentials(registry.credentials());
        Some(PullCache { cache, name: registry.cache_name() })
    }

    /// A shared blob that is damaged is deleted, so that the import brings it again.
    pub async fn has_blob(&self, digest: &str) -> bool {
        if content::size_and_start(&self.connection, digest).await.is_err() {
            return false;
        }
        let Some(store) = self.unpacker.open_store().await else { return true };
        let digest = digest.to_owned();
        run(move || store.keep_if_intact(&digest, Check::Quick)).await
    }

    /// Keeps one copy of an imported image's layers for all nodes. They are not cached, because the
    /// next import brings them again.
    pub(super) async fn share_layers(&self, image: Arc<Resolved>) {
        let Some(store) = self.unpacker.open_store().await else { return };
        let share = move |layer: &Descriptor| store.share_blob(&layer.digest).map(drop);
        run(move || image.layers.iter().try_for_each(share)).await
    }
}

async fn run<T: Default + Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> T {
    let result = tokio::task::spawn_blocking(work).await.map_err(io::Error::other).flatten();
    result
        .inspect_err(|error| tracing::warn!(%error, "cannot use the image cache"))
        .unwrap_or_default()
}
