//! Where skiff unpacks the layers of one image before they become snapshots. containerd prepares a
//! snapshot only on top of a committed one, so layers could not be unpacked there in parallel.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use containerd_client::types::Mount;
use skiff_host::{rootless, tree};
use skiff_kit::edge;
use skiff_layer::store::{Store, blob_path};
use skiff_layer::{Error, Layer};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use super::super::accounts;
use super::Resolved;
use super::limits::{self, Allowance};

const QUEUED_PIECES: usize = 2;
/// A flush affects the whole file system, so a slow download must not cause many.
const FLUSH_MIN_BYTES: u64 = 32 << 20;
const LAYER_TYPES: [&str; 2] =
    ["application/vnd.oci.image.layer.", "application/vnd.docker.image.rootfs."];
/// In a layer's directory: its files, and the size of its archive.
const FILES: &str = "fs";
const SIZE: &str = "size";

type Piece = Box<dyn Read + Send>;

/// Passes a blob to the unpacker while it is downloaded. The default discards it.
#[derive(Default)]
pub(super) struct Feed {
    pieces: Option<mpsc::Sender<Piece>>,
    sent_bytes: u64,
}

impl Feed {
    /// True if the blob is about to be unpacked.
    pub fn is_read(&self) -> bool {
        self.pieces.is_some()
    }

    /// A download that resumes an earlier pull is not passed on, and is read from disk afterwards.
    pub async fn push(&mut self, offset: u64, data: Bytes) {
        if offset < self.sent_bytes {
            // The download has started again, so the unpacker got wrong bytes.
            self.pieces = None;
        } else if let Some(pieces) = self.pieces.as_ref().filter(|_| offset == self.sent_bytes) {
            self.sent_bytes += data.len() as u64;
            // If the unpacker has failed, containerd still needs the blob.
            let _ = pieces.send(Box::new(io::Cursor::new(data))).await;
        }
    }

    /// Sends the rest of the stored blob. Returns false if it cannot.
    async fn finish(self, blob: &Path) -> bool {
        let (Some(pieces), Ok(mut file)) = (self.pieces, File::open(blob)) else { return false };
        file.seek(SeekFrom::Start(self.sent_bytes)).is_ok()
            && pieces.send(Box::new(file)).await.is_ok()
    }
}

struct FeedReader {
    pieces: mpsc::Receiver<Piece>,
    current: Piece,
}

impl Read for FeedReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let length = self.current.read(buffer)?;
            if length > 0 || buffer.is_empty() {
                return Ok(length);
            }
            let Some(next) = self.pieces.blocking_recv() else { return Ok(0) };
            self.current = next;
        }
    }
}

pub(super) struct Workspace {
    /// It is deleted with the workspace.
    pub dir: PathBuf,
    pub _lock: Option<File>,
    pub content_dir: PathBuf,
    pub store: Option<Store>,
    pub allowance: Option<Allowance>,
    pub unflushed_bytes: AtomicU64,
}

/// A layer that is ready to become a snapshot.
pub(super) struct Staged {
    pub size_bytes: u64,
    /// `None` if the store already has the layer.
    new: Option<(Layer, PathBuf)>,
    store_entry: Option<PathBuf>,
}

impl Workspace {
    /// True if much was unpacked since it last returned true.
    pub fn needs_flush(&self) -> bool {
        let reset = |bytes| (bytes >= FLUSH_MIN_BYTES).then_some(0);
        self.unflushed_bytes.try_update(Relaxed, Relaxed, reset).is_ok()
    }

    /// Unpacks a layer while `fetch` stores its blob. Returns `None` to leave it to containerd.
    pub async fn stage<E: From<Status>, F: Future<Output = Result<Feed, E>>>(
        self: &Arc<Self>,
        image: &Resolved,
        at: usize,
        fetch: impl FnOnce(Feed) -> F,
    ) -> Result<Option<Staged>, E> {
        let (layer, diff_id) = (&image.layers[at], image.diff_ids[at].clone());
        let is_known = LAYER_TYPES.iter().any(|prefix| layer.media_type.starts_with(prefix));
        let (Ok(blob), true) = (blob_path(&self.content_dir, &layer.digest), is_known) else {
            return fetch(Feed::default()).await.map(|_| None);
        };
        // Only a node that has the blob gets the entry, so claiming a digest is not enough.
        let key = format!("{} {diff_id} {}", layer.digest, image.chain_ids[at]);
        let store_entry = self.store.as_ref().map(|store| store.entry(&key));
        let stored_size = |entry: &Path| fs::read_to_string(entry.join(SIZE)).ok()?.parse().ok();
        if let Some(size_bytes) = store_entry.as_deref().and_then(stored_size) {
            fetch(Feed::default()).await?;
            return Ok(blob.exists().then_some(Staged { size_bytes, new: None, store_entry }));
        }

        let (sender, pieces) = mpsc::channel(QUEUED_PIECES);
        let fetched = fetch(Feed { pieces: Some(sender), sent_bytes: 0 });
        let feeding = async {
            let feed = fetched.await?;
            Ok::<_, E>(feed.finish(&blob).await)
        };
        let (this, compressed_bytes) = (self.clone(), layer.size.unsigned_abs());
        let cancelled = CancellationToken::new();
        let _cancel = cancelled.clone().drop_guard();
        let unpack = move || {
            let (dir, charged_bytes) = (this.dir.join(at.to_string()), Default::default());
            let check = |bytes| match &this.allowance {
                _ if cancelled.is_cancelled() => Err(io::Error::other("cancelled")),
                Some(allowance) => allowance
                    .charge(compressed_bytes, bytes, &charged_bytes)
                    .and_then(|()| limits::check_headroom(&dir))
                    .map_err(io::Error::other),
                None => Ok(()),
            };
            let counted_bytes = AtomicU64::new(0);
            let check = |bytes: u64| {
                let more = bytes.saturating_sub(counted_bytes.fetch_max(bytes, Relaxed));
                this.unflushed_bytes.fetch_add(more, Relaxed);
                check(bytes)
            };
            let mut blob = FeedReader { pieces, current: Box::new(io::empty()) };
            let (files, is_rootless) = (dir.join(FILES), rootless::current().is_some());
            fs::create_dir(&dir)?;
            let layer = skiff_layer::unpack(&mut blob, &diff_id, &files, is_rootless, &check);
            let layer = layer.inspect_err(|_| _ = tree::remove(&dir))?;
            Ok(Staged { size_bytes: layer.size_bytes, new: Some((layer, dir)), store_entry })
        };
        let unpacking = async { Ok(or_fall_back(&layer.digest, unpack).await?) };
        let (is_complete, staged) = tokio::try_join!(feeding, unpacking)?;
        Ok(staged.filter(|_| is_complete))
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        let dir = std::mem::take(&mut self.dir);
        // Whatever remains is collected with the snapshot or the store that contains it.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || tree::remove(&dir));
        }
    }
}

impl Staged {
    /// Replaces the empty directory of a prepared snapshot. Returns the layer's size, or `None` to
    /// leave the layer to containerd.
    pub async fn install(self, digest: &str, mounts: &[Mount]) -> Result<Option<u64>, Status> {
        let Some(target) = limits::writable_dir(mounts) else { return Ok(None) };
        let lower = accounts::layers(mounts).into_iter().map(PathBuf::from);
        let lower: Vec<_> = lower.filter(|dir| *dir != target).collect();
        let userxattr = mounts.iter().flat_map(|mount| &mount.options).any(|o| o == "userxattr");
        let install = move || {
            if let Some((layer, dir)) = self.new {
                layer.stack_on(&lower, userxattr).inspect_err(|_| _ = tree::remove(&dir))?;
                match &self.store_entry {
                    Some(entry) => publish(&dir, self.size_bytes, entry).map_err(fatal)?,
                    None => fs::rename(dir.join(FILES), &target)?,
                }
            }
            if let Some(entry) = self.store_entry {
                fs::remove_dir(&target)?;
                symlink(entry.join(FILES), target).map_err(fatal)?;
            }
            Ok(self.size_bytes)
        };
        or_fall_back(digest, install).await
    }
}

fn publish(dir: &Path, size_bytes: u64, entry: &Path) -> io::Result<()> {
    fs::write(dir.join(SIZE), size_bytes.to_string())?;
    skiff_host::disk::sync(dir)?;
    match fs::rename(dir, entry) {
        // Otherwise another node was faster.
        Err(error) if !entry.join(SIZE).exists() => Err(error),
        _ => skiff_host::file::sync_entry(entry),
    }
}

fn fatal(error: io::Error) -> io::Error {
    io::Error::other(Status::internal(format!("write a shared layer to disk: {error}")))
}

/// Runs blocking work. Only an error that wraps a `Status` fails the image.
async fn or_fall_back<T: Send + 'static>(
    layer: &str,
    work: impl FnOnce() -> Result<T, Error> + Send + 'static,
) -> Result<Option<T>, Status> {
    let reason = match edge::blocking("kubelet-pull", layer.to_owned(), work).await {
        Ok(Ok(result)) => return Ok(Some(result)),
        Err(error) | Ok(Err(Error::Io(error))) => match error.downcast::<Status>() {
            Ok(status) => return Err(status),
            Err(error) => error.into(),
        },
        Ok(Err(error)) => error,
    };
    tracing::debug!(layer, %reason, "leaving a layer to containerd's unpacker");
    Ok(None)
}
