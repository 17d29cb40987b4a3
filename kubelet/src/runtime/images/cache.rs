//! A directory that the nodes of local clusters share, with one OCI archive for each image name.
//! A failure here is only logged, because the node can work without the cache.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::json;
use skiff_layer::store::Store;

use super::{Images, builtin, content, limits, manifest};
use crate::ports::Image;
use crate::ports::image_store::Archive;

/// The node that holds the lock may be paused.
const LOCK_TIMEOUT: Duration = Duration::from_secs(600);
const LOCK_INTERVAL: Duration = Duration::from_millis(50);
/// The start of an archive, which contains its index.
const INDEX_BYTES: u64 = 2048;
const SHARED_BLOB_MIN_BYTES: u64 = 256 << 10;

/// The right to pull an image and to replace its archive.
pub(super) struct Entry {
    path: PathBuf,
    _lock: File,
}

/// Waits for a lock that several nodes share.
pub(super) async fn lock(path: &Path) -> Option<File> {
    let (lock, started) = (File::create(path), Instant::now());
    let lock =
        lock.inspect_err(|error| tracing::warn!(%error, "cannot use the image cache")).ok()?;
    loop {
        match lock.try_lock() {
            Ok(()) => return Some(lock),
            Err(TryLockError::WouldBlock) if started.elapsed() < LOCK_TIMEOUT => {}
            Err(_) => return None,
        }
        tokio::time::sleep(LOCK_INTERVAL).await;
    }
}

impl Images {
    fn cache_path(&self, name: &str) -> Option<PathBuf> {
        let dir = self.cache_dir.as_ref().filter(|_| name != builtin::NAME)?;
        let digest = &manifest::sha256(name.as_bytes())["sha256:".len()..][..16];
        Some(dir.join(format!("{:.150}-{digest}.tar", name.replace(['/', ':'], "_"))))
    }

    pub(super) async fn lock_cached(&self, name: &str) -> Option<Entry> {
        let path = self.cache_path(name)?;
        Some(Entry { _lock: lock(&path.with_extension("lock")).await?, path })
    }

    /// Imports the cached image, unless the node has one of this name.
    pub(super) async fn load_cached(&self, name: &str) {
        let Some(path) = self.cache_path(name) else { return };
        let _only = self.blobs.lock(name).await;
        if let Ok(None) = self.find(name).await
            && let Ok(archive) = Archive::open(&path, false)
        {
            self.for_each_blob(path.clone(), Store::link_blob).await;
            match Box::pin(self.import_uncached(archive)).await {
                Ok(_) => self.for_each_blob(path, share_blob).await,
                Err(error) => tracing::warn!(%error, "cannot load an image from the cache"),
            }
        }
    }

    pub(super) async fn save_cached(&self, entry: Entry, image: &Image) {
        match self.export(entry, image).await {
            // The nodes that wait for the lock then find the blobs.
            Ok(entry) => self.for_each_blob(entry.path.clone(), share_blob).await,
            Err(error) => {
                tracing::warn!(%error, image = image.reference, "cannot add an image to the cache")
            }
        }
    }

    /// Applies `action` to the digest of each large blob of a cached archive. Nodes share no other
    /// blobs, so the store gives a node nothing that the cache would not.
    async fn for_each_blob(&self, archive: PathBuf, action: fn(&Store, &str) -> io::Result<()>) {
        let Some(store) = self.unpacker.open_store().await else { return };
        let apply = move || {
            for entry in tar::Archive::new(File::open(archive)?).entries_with_seek()? {
                let entry = entry?;
                if entry.size() >= SHARED_BLOB_MIN_BYTES
                    && let Ok(hex) = entry.path()?.strip_prefix("blobs/sha256")
                {
                    action(&store, &format!("sha256:{}", hex.display()))?;
                }
            }
            io::Result::Ok(())
        };
        if let Ok(Err(error)) = tokio::task::spawn_blocking(apply).await {
            tracing::warn!(%error, "cannot share the blobs of a cached image");
        }
    }

    async fn export(&self, entry: Entry, image: &Image) -> io::Result<Entry> {
        let content = limits::content_dir(&self.connection).await.ok_or(io::ErrorKind::NotFound)?;
        let image = image.clone();
        tokio::task::spawn_blocking(move || {
            let partial = entry.path.with_extension("partial");
            let result = write(&entry, &partial, &content, &image);
            result.inspect_err(|_| _ = fs::remove_file(partial)).map(|()| entry)
        })
        .await?
    }
}

fn share_blob(store: &Store, digest: &str) -> io::Result<()> {
    store.share_blob(digest, &store.entry(&content::unique("blob")))
}

/// Copies the image's blobs for this platform from containerd's `content` directory.
fn write(entry: &Entry, partial: &Path, content: &Path, image: &Image) -> io::Result<()> {
    let mut start = Vec::new();
    if let Ok(file) = File::open(&entry.path)
        && file.metadata()?.len() > image.size_bytes
        && file.take(INDEX_BYTES).read_to_end(&mut start).is_ok()
        && String::from_utf8_lossy(&start).contains(&image.id)
    {
        return Ok(());
    }
    limits::check_fits(partial.parent(), image.size_bytes).map_err(io::Error::other)?;
    let blob = |digest: &str| format!("blobs/{}", digest.replace('/', "").replacen(':', "/", 1));
    let read = |digest: &str| -> io::Result<_> {
        let bytes = fs::read(content.join(blob(digest)))?;
        Ok((manifest::Document::parse(&bytes).map_err(io::Error::other)?, bytes.len()))
    };
    let (mut document, size) = read(&image.id)?;
    let index = json!({"schemaVersion": 2, "manifests": [{"mediaType": document.kind(),
        "digest": image.id, "size": size, "annotations": {"io.containerd.image.name": image.reference}}]});
    let mut digests = vec![image.id.clone()];
    while let Some(children) = &document.manifests {
        let child = manifest::choose(children, manifest::architecture());
        let digest = child.ok_or(io::ErrorKind::NotFound)?.digest.clone();
        document = read(&digest)?.0;
        digests.push(digest);
    }
    digests.extend(document.layers.into_iter().flatten().chain(document.config).map(|b| b.digest));

    let mut archive = tar::Builder::new(File::create(partial)?);
    archive.sparse(false);
    builtin::append(&mut archive, "index.json", index.to_string().as_bytes())?;
    builtin::append(&mut archive, "oci-layout", br#"{"imageLayoutVersion":"1.0.0"}"#)?;
    for name in digests.iter().map(|digest| blob(digest)) {
        archive.append_path_with_name(content.join(&name), name)?;
    }
    archive.into_inner()?.sync_all()?;
    fs::rename(partial, &entry.path)?;
    skiff_host::file::sync_entry(&entry.path)
}
