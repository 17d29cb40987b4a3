//! Looks after the persistent volumes of this node. A folder grows with its volume, and the volume is marked
//! once its folder is made. A volume that is deleted or recycled waits, by a finalizer, until its folder is
//! removed, kept or emptied here.

use std::io;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_json::{Value, json};
use skiff_client::cache::Entry;
use skiff_client::event::{Recorder, reference};
use skiff_client::{Api, Cache, Patch, Queue, Target, WriteOptions};
use skiff_kit::edge;
use skiff_kit::fair::Slots;
use skiff_proto::model::PersistentVolume;
use skiff_proto::storage::{
    FOLDER_MADE, LOCAL_FOLDER, LOCAL_NODE, RECYCLING, VOLUME_PROTECTION, pending_clone_source,
};
use skiff_proto::{LabelSelector, ObjectKey, Quantity, Status, resource};
use skiff_volume::clone::{self, CloneError};
use skiff_volume::directory::is_local;
use skiff_volume::error::FolderError;
use skiff_volume::folder_record::{FolderRecord, is_marked};
use skiff_volume::trash::{Trash, TrashError};
use skiff_volume::users::VolumesInUse;
use skiff_volume::{directory, quota};
use tokio_util::sync::CancellationToken;

use crate::config::Config;
use crate::volume::{self, nfs};

/// Volumes that are worked on at once; each takes a thread. Folders and NFS shares are counted apart, so that
/// a dead server holds up no folder. One namespace gets half of each, rounded up.
const AT_ONCE: usize = 7;
const CLONES_AT_ONCE: usize = 3;

/// Resizes and reclaims this node's PersistentVolumes. `own_volumes` queues those to check.
pub struct LocalVolumes {
    pub api: Arc<dyn Api>,
    pub config: Arc<Config>,
    pub recorder: Recorder,
    pub volumes_in_use: Arc<VolumesInUse>,
    pub own_volumes: Arc<Queue<ObjectKey>>,
    pub trash: Arc<Trash>,
    pub shutdown: CancellationToken,
}

impl LocalVolumes {
    /// What fails is told in an Event, and tried again ever more seldom.
    pub async fn reclaim_forever(&self) {
        let own = [(LOCAL_NODE.to_owned(), self.config.node_name.clone())];
        let own = LabelSelector { match_labels: own.into(), ..Default::default() };
        let Ok(own) = own.compile() else { return };
        let queue = self.own_volumes.clone();
        let cache =
            Cache::<PersistentVolume>::typed(self.api.clone(), &resource::PERSISTENT_VOLUMES)
                .labels(own)
                .unread_when(|_| true)
                .on_change(move |change| {
                    let size = |volume: &Entry<PersistentVolume>| size(&volume.value);
                    if let Some(new) = change.new
                        && (is_left(&new.value) || change.old.map(size) != Some(size(new)))
                    {
                        queue.add(change.key.clone());
                    }
                })
                .start(&self.shutdown);
        let (folders, shares) = (Slots::new(AT_ONCE), Slots::new(AT_ONCE));
        // A clone needs its source.
        cache.synced().await;
        let clones = Slots::new(CLONES_AT_ONCE);
        let reclaimer = Reclaimer { node: self, cache, folders, shares, clones };
        // At most one for each volume: the queue hands a key out again only when it is done.
        let mut under_way = FuturesUnordered::new();
        loop {
            tokio::select! {
                key = self.own_volumes.get() => under_way.push(reclaimer.work_on(key)),
                Some(()) = under_way.next() => {}
            }
        }
    }

    /// Marks a volume whose folder was made, and gives the folder the room that the volume has now.
    async fn keep_up(&self, volume: &PersistentVolume) -> Result<(), ReclaimError> {
        if !is_local(volume) {
            return Ok(());
        }
        let (folder, size) = (directory::folder(volume, &self.config.volumes())?, size(volume));
        let shown = folder.display().to_string();
        let (config, own, at) = (self.config.volumes(), volume.clone(), folder.clone());
        let has_folder = move || {
            // Also records the disk of a volume whose pods started under an earlier release.
            if directory::mounted_folder(&own, &config).is_err() {
                return Ok(false);
            }
            let record = FolderRecord::read(&config, &own, &at)?;
            let has_folder = record.was_made() && record.is_own();
            // The record may be missing after a restore, or be of an earlier version.
            if has_folder && at.is_dir() {
                record.write()?;
            }
            Ok(has_folder)
        };
        if !on_disk(volume, "update the record of", &shown, has_folder).await? {
            return Ok(());
        }
        if !is_marked(volume) {
            let mark = json!({"uid": volume.metadata.uid, "annotations": {FOLDER_MADE: "yes"}});
            self.patch(volume, "mark", mark).await?;
        }
        let limit =
            move || if folder.is_dir() { quota::limit(&folder, size).map(drop) } else { Ok(()) };
        on_disk(volume, "limit the size of", &shown, limit).await
    }

    async fn reclaim(&self, volume: &PersistentVolume) -> Result<(), ReclaimError> {
        let meta = &volume.metadata;
        // What the cache said may be old: the volume may be kept by now, or serve its next claim. A newer
        // version comes through the queue by itself.
        match self.api.get(&target(volume)).await {
            Ok(now) if now.resource_version() == meta.resource_version => {}
            Err(why) if !why.is_not_found() => {
                return Err(ReclaimError::Api { operation: "get", why });
            }
            _ => return Ok(()),
        }
        if is_recycled(volume) {
            self.empty(volume).await?;
        } else if is_local(volume) {
            self.remove(volume).await?;
        }
        let others: Vec<&String> = meta.finalizers.iter().filter(|f| *f != LOCAL_FOLDER).collect();
        let released = json!({"resourceVersion": meta.resource_version, "finalizers": others});
        self.patch(volume, "release", released).await
    }

    async fn empty(&self, volume: &PersistentVolume) -> Result<(), ReclaimError> {
        let (name, spec) = (&volume.metadata.name, volume.spec.clone());
        let dir = self.config.root_dir.join("recycled").join(name);
        let share = spec.nfs.as_ref().map(|share| format!("{}:{}", share.server, share.path));
        let folder = spec.host_path.as_ref().map(|host_path| host_path.path.clone());
        let shown = folder.or(share).unwrap_or_default();
        let disks = self.config.disks();
        let empty = move || match (&spec.host_path, &spec.nfs) {
            (Some(host_path), _) => {
                let dir = Path::new(&host_path.path);
                disks.check(dir).map_err(io::Error::other).and_then(|()| volume::empty(dir))
            }
            (None, Some(share)) => nfs::empty(share, &spec.mount_options, &dir),
            (None, None) => Ok(()),
        };
        on_disk(volume, "empty", &shown, empty).await?;
        tracing::info!(volume = name, "emptied {shown}");
        Ok(())
    }

    /// With any policy but `Delete` the folder stays, for whoever wants the data. So does the folder of another volume.
    async fn remove(&self, volume: &PersistentVolume) -> Result<(), ReclaimError> {
        let folder = directory::folder(volume, &self.config.volumes())?;
        let (config, shown) = (self.config.volumes(), folder.display().to_string());
        let (own, trash) = (volume.clone(), self.trash.clone());
        let remove = move || {
            let record = FolderRecord::read(&config, &own, &folder)?;
            if own.spec.persistent_volume_reclaim_policy != "Delete" || !record.is_own() {
                return Ok("kept".to_owned());
            }
            // The data would be back at the next mount, without a volume.
            match directory::mounted_folder(&own, &config) {
                Ok(_) | Err(FolderError::NoNodePath(_)) => {}
                Err(error) => return Err(io::Error::other(error)),
            }
            let entry = trash.put(&own, &folder).map_err(|error| match error {
                TrashError::Io("remove", _, cause) => cause,
                other => io::Error::other(other),
            })?;
            record.remove()?;
            Ok(entry
                .map_or("removed".to_owned(), |id| format!("created the trash entry {id} from")))
        };
        let done = on_disk(volume, "remove", &shown, remove).await?;
        tracing::info!(volume = volume.metadata.name, "{done} {shown}");
        Ok(())
    }

    /// A volume that is gone needs no change.
    async fn patch(
        &self,
        volume: &PersistentVolume,
        operation: &'static str,
        metadata: Value,
    ) -> Result<(), ReclaimError> {
        let patch = Patch::Merge(Bytes::from(json!({"metadata": metadata}).to_string()));
        match self.api.patch(&target(volume), patch, &WriteOptions::default()).await {
            Err(why) if !why.is_not_found() => Err(ReclaimError::Api { operation, why }),
            _ => Ok(()),
        }
    }
}

struct Reclaimer<'a> {
    node: &'a LocalVolumes,
    cache: Arc<Cache<PersistentVolume>>,
    folders: Slots,
    shares: Slots,
    clones: Slots,
}

#[derive(Debug, thiserror::Error)]
enum ReclaimError {
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error("{operation} {folder}: {why}")]
    Files { operation: &'static str, folder: String, why: io::Error },
    #[error("cannot clone volume {0}: {1}")]
    Clone(String, Box<CloneError>),
    #[error("{operation} the volume: {why}")]
    Api { operation: &'static str, why: Status },
}

impl Reclaimer<'_> {
    async fn work_on(&self, key: ObjectKey) {
        let queue = &self.node.own_volumes;
        match self.cache.get_key(&key) {
            Some(volume) => match self.look_after(&volume).await {
                Ok(()) => queue.forget(&key),
                Err(why) => {
                    self.warn(&volume, &why);
                    queue.retry(key.clone());
                }
            },
            None => queue.forget(&key),
        }
        queue.done(&key);
    }

    async fn look_after(&self, entry: &Entry<PersistentVolume>) -> Result<(), ReclaimError> {
        let (node, volume) = (self.node, &*entry.value);
        let namespace = volume.spec.claim_ref.as_ref().map_or("", |claim| &claim.namespace);
        if is_left(volume) {
            // A pod that was deleted by force is gone from the API while its containers still run.
            while let Some(free) = node.volumes_in_use.when_free(&volume.metadata.name) {
                let why =
                    format!("waiting for a pod on node {} to terminate", node.config.node_name);
                node.recorder.normal(&reference(&entry.object), "VolumeInUse", why);
                free.notified().await;
            }
        } else if let Some(source) = pending_clone_source(volume) {
            // Its claim was deleted.
            if volume.metadata.deletion_timestamp.is_some() || volume.status.phase == "Released" {
                return Ok(());
            }
            let _turn = self.clones.acquire(namespace).await;
            Box::pin(self.copy(entry, source)).await?;
        }
        let turns = if volume.spec.nfs.is_some() { &self.shares } else { &self.folders };
        let _turn = turns.acquire(namespace).await;
        // Boxed, so that volumes that wait for their turn take little memory.
        match is_left(volume) {
            true => Box::pin(node.reclaim(volume)).await,
            false => Box::pin(node.keep_up(volume)).await,
        }
    }

    async fn copy(
        &self,
        entry: &Entry<PersistentVolume>,
        source: &str,
    ) -> Result<(), ReclaimError> {
        let (node, volume, name) = (self.node, entry.value.clone(), entry.object.name());
        let (config, trash, cache) =
            (node.config.volumes(), node.trash.clone(), self.cache.clone());
        let key = ObjectKey::new("", source);
        let copy = move || {
            // A volume's files are erased only after this cache has shown its deletion.
            let source = || cache.get_key(&key).map(|entry| (*entry.value).clone());
            let source = || source().filter(|source| source.metadata.deletion_timestamp.is_none());
            Ok(clone::copy(&config, &trash, &volume, source))
        };
        let copied = on_disk(&entry.value, "clone", source, copy).await?;
        copied.map_err(|error| ReclaimError::Clone(source.to_owned(), error.into()))?;
        tracing::info!(volume = name, source, "cloned a volume");
        if let Some(claim) = &entry.value.spec.claim_ref {
            let message = format!("Successfully provisioned volume {name}");
            node.recorder.normal(claim, "ProvisioningSucceeded", message);
        }
        Ok(())
    }

    /// The reasons are upstream's.
    fn warn(&self, entry: &Entry<PersistentVolume>, why: &ReclaimError) {
        let (volume, recorder) = (&*entry.value, &self.node.recorder);
        tracing::warn!(
            volume = volume.metadata.name,
            "failed to update or reclaim the volume; will retry: {why}"
        );
        let own = reference(&entry.object);
        let claim = volume.spec.claim_ref.as_ref().unwrap_or(&own);
        let (about, reason) = match why {
            // An Event would not get through either.
            ReclaimError::Api { .. } => return,
            _ if is_recycled(volume) => (&own, "VolumeFailedRecycle"),
            _ if is_left(volume) => (&own, "VolumeFailedDelete"),
            _ if pending_clone_source(volume).is_some() => (claim, "ProvisioningFailed"),
            _ => (claim, "VolumeResizeFailed"),
        };
        recorder.warning(about, reason, why.to_string());
    }
}

fn size(volume: &PersistentVolume) -> i64 {
    volume.spec.capacity.get("storage").map_or(0, Quantity::value)
}

/// Whether no claim has it any more, and its folder is all that it waits for here.
fn is_left(volume: &PersistentVolume) -> bool {
    let holds = |finalizer: &str| volume.metadata.finalizers.iter().any(|f| f == finalizer);
    let goes = volume.metadata.deletion_timestamp.is_some() && !holds(VOLUME_PROTECTION);
    holds(LOCAL_FOLDER) && (goes || is_recycled(volume))
}

fn is_recycled(volume: &PersistentVolume) -> bool {
    let meta = &volume.metadata;
    meta.deletion_timestamp.is_none() && meta.annotations.contains_key(RECYCLING)
}

async fn on_disk<T: Send + 'static>(
    volume: &PersistentVolume,
    operation: &'static str,
    folder: &str,
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> Result<T, ReclaimError> {
    let done = edge::blocking("kubelet-volume", volume.metadata.name.clone(), work).await;
    done.flatten().map_err(|why| ReclaimError::Files { operation, folder: folder.to_owned(), why })
}

fn target(volume: &PersistentVolume) -> Target {
    Target::one(&resource::PERSISTENT_VOLUMES, "", &volume.metadata.name)
}
