//! Turns layers into snapshots. skiff unpacks several layers at once, and commits them in order under
//! their chain IDs. containerd unpacks those that skiff cannot.

use std::collections::HashMap;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use containerd_client::services::v1 as api;
use containerd_client::services::v1::snapshots as snap;
use containerd_client::types;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use skiff_layer::store::{self, Store};
use skiff_registry::manifest;
use tokio::sync::{Semaphore, oneshot};
use tonic::Status;

use super::super::connection::{Connection, Lease, already_exists, ignore_not_found, is_not_found};
use super::content::unique;
use super::limits::{self, Allowance, UnpackLimit};
use super::workspace::{Feed, Staged, Workspace};
use super::{Resolved, cache, content, flush, lease};
use crate::host::keyed_mutex::KeyedMutex;

/// The same as containerd's default for downloads.
const PARALLEL_LAYERS: usize = 3;
/// A layer that waits for a slower one below keeps the list of its directories in memory.
const UNCOMMITTED_LAYERS_MAX: usize = 6;
/// In the names of the snapshots that hold a workspace.
const SCRATCH: &str = "unpack";

/// Where an image's layers come from. The callbacks get a layer's index.
pub(super) struct Source<'a, E> {
    /// Empty if the blobs are on the node already.
    pub registry: &'a str,
    /// Returns once containerd has the layer's blob.
    pub fetch: &'a (dyn Fn(usize, Feed) -> BoxFuture<'a, Result<Feed, E>> + Sync),
    pub on_unpacked: &'a (dyn Fn(usize) + Sync),
    /// `None` for an import, which has no limits.
    pub allowance_bytes: Option<u64>,
}

pub(super) struct Unpacker {
    connection: Connection,
    snapshotter: String,
    /// Two images of one registry with a layer in common unpack it once. The lock is held during the
    /// download, so other registries must not share it.
    layers: KeyedMutex,
    store_dir: Option<PathBuf>,
}

impl Unpacker {
    pub fn new(connection: Connection, snapshotter: &str, store_dir: Option<PathBuf>) -> Unpacker {
        Unpacker {
            connection,
            snapshotter: snapshotter.to_owned(),
            layers: KeyedMutex::default(),
            store_dir,
        }
    }

    /// Makes sure that the image's top snapshot is there, and that the collector knows it by the image.
    pub async fn unpack(
        &self,
        image: &Arc<Resolved>,
        lease: &Lease,
        allowance_bytes: Option<u64>,
    ) -> Result<(), Status> {
        let Some(top) = image.chain_ids.last() else { return Ok(()) };
        if !self.has_snapshot(top).await? {
            let fetch = &|_, feed| async { Ok::<_, Status>(feed) }.boxed();
            let source = Source { registry: "", fetch, on_unpacked: &|_| {}, allowance_bytes };
            self.unpack_from(image, lease, &source).await?;
        }
        // The image's record comes next. Its blobs may be new even if none of its layers is.
        flush::flush(limits::content_dir(&self.connection).await).await?;
        let label = format!("containerd.io/gc.ref.snapshot.{}", self.snapshotter);
        let labels = HashMap::from([(label, top.clone())]);
        content::set_labels(&self.connection, &image.config_digest, labels).await
    }

    /// Creates the image's missing snapshots.
    pub async fn unpack_from<E: From<Status> + Send>(
        &self,
        image: &Resolved,
        lease: &Lease,
        source: &Source<'_, E>,
    ) -> Result<(), E> {
        let (key, store) = (unique(SCRATCH), self.open_store().await);
        // An import reaches all local nodes at once, and only the first needs to unpack it.
        let _first = match store.as_ref().filter(|_| source.allowance_bytes.is_none()) {
            Some(store) => {
                cache::lock(&store.entry(&format!("lock {}", image.config_digest))).await
            }
            None => None,
        };
        let workspace = self.workspace(&key, lease, store, source.allowance_bytes).await;
        let workspace = workspace.as_ref();
        let slots = &Arc::new(Semaphore::new(UNCOMMITTED_LAYERS_MAX));
        let (senders, receivers): (Vec<_>, Vec<_>) =
            (0..image.layers.len()).map(|_| oneshot::channel()).unzip();
        let stage = |(at, done, slot): (usize, oneshot::Sender<_>, _)| async move {
            let (chain_id, fetch) = (&image.chain_ids[at], |feed| (source.fetch)(at, feed));
            let layer = format!("{} {} {chain_id}", source.registry, image.layers[at].digest);
            let only = self.layers.lock(&layer).await;
            let staged = match (workspace, self.has_snapshot(chain_id).await) {
                (Some(workspace), Ok(false)) => workspace.stage(image, at, fetch).await,
                _ => fetch(Feed::default()).await.map(|_| None),
            };
            // The receiver is gone if a lower layer has failed.
            let _ = done.send(staged.map(|staged| (staged, only, slot)));
        };
        let staging = stream::iter(senders.into_iter().enumerate())
            .then(|(at, done)| async move { (at, done, slots.clone().acquire_owned().await) })
            .for_each_concurrent(PARALLEL_LAYERS, stage)
            .then(|()| std::future::pending());
        // Errors surface in layer order, so the layers below a failed one are finished and kept.
        let committing = async {
            let mut used_bytes = 0;
            for (at, staged) in receivers.into_iter().enumerate() {
                let staged = async { staged.await.map_err(|_| Status::cancelled("cancelled")) };
                let dir = workspace.map(|workspace| workspace.dir.clone());
                let has_written = || workspace.is_some_and(|workspace| workspace.needs_flush());
                let (staged, _only, _slot) = flush::during(dir, has_written, staged).await??;
                let limit = source.allowance_bytes.map(|bytes| {
                    UnpackLimit::new(
                        image.layers[at].size.unsigned_abs(),
                        bytes.saturating_sub(used_bytes),
                    )
                });
                let bytes = self.ensure_layer(image, at, staged, lease, limit).await?;
                used_bytes += limit.map_or(0, |limit| limit.allowance_used_bytes(bytes));
                (source.on_unpacked)(at);
            }
            Ok(())
        };
        let result = tokio::select! {
            result = committing => result,
            never = staging => never,
        };
        self.remove(&key).await;
        result
    }

    /// The store that the nodes of local clusters share.
    pub async fn open_store(&self) -> Option<Store> {
        let (dir, content) =
            (self.store_dir.clone()?, limits::content_dir(&self.connection).await?);
        let store = tokio::task::spawn_blocking(move || Store::open(&dir, &content)).await.ok()?;
        store.inspect_err(|error| tracing::warn!(%error, "cannot share layers")).ok()
    }

    pub fn shares_layers(&self) -> bool {
        self.store_dir.is_some()
    }

    /// Deletes the shared layers that no node uses.
    pub async fn collect_store(&self) {
        if let Some(dir) = self.store_dir.clone()
            && let Ok(Err(error)) = tokio::task::spawn_blocking(move || store::collect(&dir)).await
        {
            tracing::warn!(%error, "cannot delete unused shared layers");
        }
    }

    /// `None` if only containerd can write this snapshotter's layers.
    async fn workspace(
        &self,
        key: &str,
        lease: &Lease,
        store: Option<Store>,
        allowance_bytes: Option<u64>,
    ) -> Option<Arc<Workspace>> {
        let content_dir = limits::content_dir(&self.connection).await;
        let content_dir =
            content_dir.filter(|dir| self.snapshotter == "overlayfs" && dir.exists())?;
        let (dir, _lock) = match &store {
            Some(store) => {
                (Some(store.entry(key)).filter(|dir| fs::create_dir(dir).is_ok())?, None)
            }
            None => self.scratch_dir(key, lease).await.map(|(dir, lock)| (dir, Some(lock)))?,
        };
        let allowance = allowance_bytes.map(Allowance::new);
        Some(Arc::new(Workspace {
            dir,
            _lock,
            content_dir,
            store,
            allowance,
            unflushed_bytes: 0.into(),
        }))
    }

    /// A directory in a new snapshot. It is on the snapshots' file system, and is locked while it is
    /// in use.
    async fn scratch_dir(&self, key: &str, lease: &Lease) -> Option<(PathBuf, File)> {
        // If this fails, they are deleted when their lease expires.
        let _ = self.remove_abandoned_scratch().await;
        let _only = self.layers.lock(SCRATCH).await;
        let root = limits::writable_dir(&self.prepare(key, "", lease).await.ok()?)?;
        let lock = try_lock(&root)?;
        // An external containerd may have other IDs, or mean another directory by the same path.
        if root.metadata().ok()?.uid() != 0 || root.read_dir().ok()?.next().is_some() {
            return None;
        }
        let (dir, inodes) = (root.join("layers"), self.usage(key).await?.inodes);
        fs::create_dir(&dir).ok()?;
        if self.usage(key).await.is_some_and(|usage| usage.inodes == inodes + 1) {
            return Some((dir, lock));
        }
        fs::remove_dir(dir).ok().and(None)
    }

    /// Deletes what was unpacked by pulls that were cancelled or killed.
    pub async fn remove_abandoned_scratch(&self) -> Result<(), Status> {
        let _only = self.layers.lock(SCRATCH).await;
        let (snapshots, snapshotter) = (self.connection.snapshots(), || self.snapshotter.clone());
        let filters = vec![format!("name~=\"^skiff-{SCRATCH}-\"")];
        let request = snap::ListSnapshotsRequest { snapshotter: snapshotter(), filters };
        let mut pages = snapshots.list(self.connection.request(request)).await?.into_inner();
        while let Some(page) = pages.message().await? {
            for snap::Info { name, .. } in page.info {
                let request = snap::MountsRequest { snapshotter: snapshotter(), key: name.clone() };
                if let Ok(response) = snapshots.mounts(self.connection.request(request)).await
                    && let Some(root) = limits::writable_dir(&response.into_inner().mounts)
                    && let Some(_lock) = try_lock(&root)
                {
                    self.remove(&name).await;
                }
            }
        }
        Ok(())
    }

    /// Creates one layer's snapshot unless it exists. The layers below it must be committed.
    /// Returns the layer's unpacked size if it is new.
    async fn ensure_layer(
        &self,
        image: &Resolved,
        at: usize,
        staged: Option<Staged>,
        lease: &Lease,
        limit: Option<UnpackLimit>,
    ) -> Result<u64, Status> {
        let chain_id = &image.chain_ids[at];
        if self.has_snapshot(chain_id).await? {
            // The image that owns it may be removed while this one is incomplete.
            let kind = format!("snapshots/{}", self.snapshotter);
            let resource = api::Resource { id: chain_id.clone(), r#type: kind };
            lease::add_resource(&self.connection, lease.id(), resource).await?;
            if self.has_snapshot(chain_id).await? {
                return Ok(0);
            }
        }
        self.unpack_layer(image, at, staged, lease, limit).await
    }

    pub async fn has_snapshot(&self, name: &str) -> Result<bool, Status> {
        let request = snap::StatSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            key: name.to_owned(),
        };
        match self.connection.snapshots().stat(self.connection.request(request)).await {
            Ok(_) => Ok(true),
            Err(status) if is_not_found(&status) => Ok(false),
            Err(status) => Err(status),
        }
    }

    async fn unpack_layer(
        &self,
        image: &Resolved,
        at: usize,
        staged: Option<Staged>,
        lease: &Lease,
        limit: Option<UnpackLimit>,
    ) -> Result<u64, Status> {
        let chain_id = &image.chain_ids[at];
        let parent = at.checked_sub(1).map_or("", |below| &image.chain_ids[below]);
        let key = format!("{} {chain_id}", unique("extract"));
        let mounts = self.prepare(&key, parent, lease).await?;
        let (layer, dir) = (&image.layers[at], limits::writable_dir(&mounts));
        let fill = async {
            if let Some(staged) = staged {
                limit.map_or(Ok(()), |limit| limit.check(staged.size_bytes))?;
                if let Some(bytes) = staged.install(&layer.digest, &mounts).await? {
                    return Ok(bytes);
                }
            }
            let apply = self.apply(wire(layer), &image.diff_ids[at], mounts, lease);
            let apply = flush::during(dir.clone(), || true, apply);
            let Some(limit) = limit else { return apply.await };
            let usage_bytes = || async { Some(self.usage(&key).await?.size.unsigned_abs()) };
            tokio::select! {
                bytes = apply => bytes.and_then(|bytes| limit.check(bytes).map(|()| bytes)),
                exceeded = limit.watch(dir.clone(), usage_bytes) => Err(exceeded),
            }
        };
        let applied = async {
            let bytes = fill.await?;
            // A link to a shared layer is not always on that layer's file system.
            let on_disk =
                |dir: &PathBuf| dir.ancestors().find(|dir| !dir.is_symlink()).map(PathBuf::from);
            flush::flush(dir.as_ref().and_then(on_disk)).await.map(|()| bytes)
        };
        let unpacked_bytes = match applied.await {
            Ok(bytes) => bytes,
            Err(status) => {
                self.remove(&key).await;
                return Err(status);
            }
        };
        let request = snap::CommitSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            name: chain_id.clone(),
            key: key.clone(),
            labels: HashMap::new(),
        };
        match self.connection.snapshots().commit(self.connection.leased(lease, request)).await {
            Err(status) if already_exists(&status) => {
                self.remove(&key).await;
                Ok(unpacked_bytes)
            }
            other => other.map(|_| unpacked_bytes),
        }
    }

    async fn prepare(
        &self,
        key: &str,
        parent: &str,
        lease: &Lease,
    ) -> Result<Vec<types::Mount>, Status> {
        let request = snap::PrepareSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            key: key.to_owned(),
            parent: parent.to_owned(),
            labels: HashMap::new(),
        };
        let prepared =
            self.connection.snapshots().prepare(self.connection.leased(lease, request)).await?;
        Ok(prepared.into_inner().mounts)
    }

    async fn usage(&self, key: &str) -> Option<snap::UsageResponse> {
        let request =
            snap::UsageRequest { snapshotter: self.snapshotter.clone(), key: key.to_owned() };
        let usage = self.connection.snapshots().usage(self.connection.request(request)).await;
        Some(usage.ok()?.into_inner())
    }

    /// Returns the layer's uncompressed size.
    async fn apply(
        &self,
        layer: types::Descriptor,
        diff_id: &str,
        mounts: Vec<types::Mount>,
        lease: &Lease,
    ) -> Result<u64, Status> {
        let request = api::ApplyRequest { diff: Some(layer), mounts, ..Default::default() };
        let applied = self.connection.diff().apply(self.connection.leased(lease, request)).await?;
        let types::Descriptor { digest: got, size, .. } =
            applied.into_inner().applied.unwrap_or_default();
        if got != diff_id {
            return Err(Status::data_loss(format!(
                "wrong diff id calculated on extraction {got:?}, the image's configuration says {diff_id:?}"
            )));
        }
        Ok(size.unsigned_abs())
    }

    async fn remove(&self, key: &str) {
        let request = snap::RemoveSnapshotRequest {
            snapshotter: self.snapshotter.clone(),
            key: key.to_owned(),
        };
        let result = self.connection.snapshots().remove(self.connection.request(request)).await;
        if let Err(status) = ignore_not_found(result) {
            tracing::warn!(
                snapshot = key,
                why = status.message(),
                "failed to remove a partial snapshot; it is left for garbage collection"
            );
        }
    }
}

fn try_lock(dir: &Path) -> Option<File> {
    File::open(dir).ok().filter(|file| file.try_lock().is_ok())
}

pub(super) fn wire(descriptor: &manifest::Descriptor) -> types::Descriptor {
    types::Descriptor {
        media_type: descriptor.media_type.clone(),
        digest: descriptor.digest.clone(),
        size: descriptor.size,
        annotations: HashMap::new(),
    }
}
