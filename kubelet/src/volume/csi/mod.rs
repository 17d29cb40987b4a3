//! Volumes of CSI drivers, of a claim or of the pod alone. A driver stages a volume once on a node, and
//! publishes it to each pod:
//!
//! ```text
//! <root>/pods/<uid>/volumes/kubernetes.io~csi/<name>/
//!   vol_data.json   whose it is and where it is staged: written first, removed last
//!   published       all was done; has the size that the volume was expanded to, or 0
//!   mount           where the driver mounts it, or puts the device
//! ```
//!
//! Every call may be repeated, by the specification. So whoever is killed half way begins again.

mod controller;
mod driver;
mod drivers;
mod in_use;
mod note;
mod staging;

use std::collections::{BTreeSet, HashMap};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use controller::answer;
pub use driver::{Driver, is_name, volumes_dir};
pub use drivers::CsiDrivers;
pub use in_use::{Announcement, AttachedVolumes};
use note::Note;
pub use note::target;
use skiff_host::mounts::MountTable;
use skiff_proto::csi::{DriverAnswer, migration, unique_name};
use skiff_proto::grpc::csi::v1::{
    NodeExpandVolumeRequest, NodeGetVolumeStatsRequest, NodePublishVolumeRequest,
    NodeStageVolumeRequest, NodeUnpublishVolumeRequest, NodeUnstageVolumeRequest, VolumeCapability,
    VolumeUsage,
};
use skiff_proto::model::CsiPersistentVolume;
use skiff_volume::directory::make_dir;
use staging::Staging;
pub use staging::StagingLock;

use super::error::MountError;
use super::ownership;
use super::plugin::{Mounted, Plugin, Request, Spec};
pub use crate::host::rpc::{DriverError, blocking_call, call};

pub struct Csi;

/// Who asks how full all volumes are waits for each driver.
const USAGE_PATIENCE: Duration = Duration::from_secs(2);

/// What a driver has to be told to mount one volume for one pod.
#[derive(Debug, Clone)]
pub struct Wanted {
    pub driver: Driver,
    pub handle: String,
    pub capability: VolumeCapability,
    /// Of the volume, and of its attachment to this node.
    pub context: HashMap<String, String>,
    pub publish_context: HashMap<String, String>,
    /// What the driver wants to know of the pod.
    pub pod_context: HashMap<String, String>,
    pub stage_secrets: HashMap<String, String>,
    pub publish_secrets: HashMap<String, String>,
    pub read_only: bool,
    /// It lives as long as the pod.
    pub is_ephemeral: bool,
    /// Its files are given to the pod's group here.
    pub is_for_group: bool,
    /// The size and the secrets, if the volume has to be expanded once it is mounted.
    pub expansion: Option<NodeExpandVolumeRequest>,
    /// Keeps the volume attached until its folder is written.
    pub _announcement: Option<Arc<Announcement>>,
}

impl Plugin for Csi {
    fn name(&self) -> &'static str {
        "kubernetes.io/csi"
    }

    fn supports(&self, spec: &Spec<'_>) -> bool {
        match spec.persistent {
            Some(persistent) => migration::of_volume(persistent).is_some(),
            None => {
                spec.volume.csi.is_some() || migration::of_pod_volume(spec.volume, "").is_some()
            }
        }
    }

    fn serves_block(&self) -> bool {
        true
    }

    fn set_up(&self, request: &Request<'_>) -> Result<Mounted, MountError> {
        let volume = &request.spec.volume.name;
        let wanted = request.lookups.drivers.get(volume).ok_or(MountError::NoPlugin)?;
        let root = &request.config.root_dir;
        make_dir(&request.dir, 0o750, None)?;
        let staging = (wanted.driver.stages && !wanted.is_ephemeral)
            .then(|| Staging::of(root, &wanted.driver.name, &wanted.handle));
        if is_published(&request.dir) {
            publish(request, wanted, staging.as_ref())?;
            let target = note::target(&request.dir);
            return Ok(Mounted { read_only: wanted.read_only, ..Mounted::at(target) });
        }
        let note = Note {
            root: root.clone(),
            driver: wanted.driver.name.clone(),
            handle: wanted.handle.clone(),
            user: format!("{}~{volume}", request.pod.metadata.uid),
            is_staged: staging.is_some(),
            is_persistent: !wanted.is_ephemeral,
            capability: wanted.capability.clone(),
            read_only: wanted.read_only,
        };
        note.write(&request.dir).map_err(MountError::io("write to", &request.dir))?;
        if let Some(staging) = &staging {
            // Nobody takes it down meanwhile.
            let lock = staging.lock();
            staging.enter(&note.user).map_err(MountError::io("create", staging.path()))?;
            if !mounts_of(root, &note.driver, &note.handle).any(|(dir, _)| is_published(&dir)) {
                stage(root, wanted, staging)?;
            }
            publish(request, wanted, Some(staging))?;
            drop(lock);
        } else {
            publish(request, wanted, None)?;
        }
        let target = note::target(&request.dir);
        if wanted.is_for_group {
            ownership::apply_fs_group(request, &target)?;
        }
        let expanded = wanted.expansion.clone().and_then(|expansion| {
            let size = expansion.capacity_range?.required_bytes;
            // The controller repeats a failed call, and reports the error on the claim.
            let expanding = expand_mount(&wanted.driver, &request.dir, &note, expansion);
            blocking_call(expanding).ok().map(|()| size)
        });
        let recorded = note::set_published(&request.dir, expanded.unwrap_or(0));
        recorded.map_err(MountError::io("write to", &request.dir))?;
        Ok(Mounted { read_only: wanted.read_only, ..Mounted::at(target) })
    }

    /// Whoever asks a driver again has said what for.
    fn reconstruct(&self, request: &Request<'_>) -> Option<Mounted> {
        let is_asked = request.lookups.drivers.contains_key(&request.spec.volume.name);
        let there = !is_asked && is_published(&request.dir);
        there.then(|| Mounted::at(note::target(&request.dir)))
    }

    /// What it holds is the driver's: nothing of it is removed here.
    fn tear_down(&self, dir: &Path, mounts: &MountTable) -> io::Result<()> {
        let note = match Note::read(dir) {
            Err(why) if matches!(why.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => {
                tracing::warn!(volume = %dir.display(), "vol_data.json is damaged; unmounting the volume without its CSI driver: {why}");
                unstage_unrecorded(dir).map(|()| None)?
            }
            note => note?,
        };
        if let Some(note) = note {
            let driver = Driver::find(&note.root, &note.driver)
                .ok_or_else(|| io::Error::other(MountError::NoDriver(note.driver.clone())))?;
            note::unset_published(dir)?;
            unpublish(&driver, &note, dir).map_err(io::Error::other)?;
            if note.is_staged {
                unstage(&driver, &note)?;
            }
        }
        leave(dir, mounts)
    }
}

/// Where a pod has such a volume.
pub fn volume_dir(pod_dir: &Path, volume: &str, dir_name: &str) -> PathBuf {
    super::find_dir(&pod_dir.join("volumes").join(super::folder_name(&Csi)), volume, dir_name)
}

/// Whether a pod has such volumes.
pub fn is_used(pod_dir: &Path) -> bool {
    pod_dir.join("volumes").join(super::folder_name(&Csi)).exists()
}

/// The attached volumes that pods of this node have, as a Node tells of them.
pub fn in_use(root: &Path) -> Vec<String> {
    let known = volumes_dir(root).exists();
    let notes = if known { note::all(root) } else { Vec::new() };
    let names = notes.iter().filter(|(_, note)| note.is_persistent).map(|(_, note)| {
        let (driver, volume_handle) = (note.driver.clone(), note.handle.clone());
        unique_name(&CsiPersistentVolume { driver, volume_handle, ..Default::default() })
    });
    names.collect::<BTreeSet<String>>().into_iter().collect()
}

/// Whether mounting has begun in this folder. From then on the volume counts for [`in_use`].
pub fn is_begun(dir: &Path) -> bool {
    matches!(Note::read(dir), Ok(Some(_)))
}

/// The capability that the volume in this directory was published with.
pub fn published_capability(dir: &Path) -> Option<VolumeCapability> {
    Note::read(dir).ok()?.map(|note| note.capability)
}

/// Whether the volume in this folder is mounted completely.
pub fn is_published(dir: &Path) -> bool {
    let target = note::target(dir);
    let is_device = |found: fs::Metadata| found.file_type().is_block_device();
    // Publishing again repairs a damaged `vol_data.json`.
    note::is_published(dir)
        && is_begun(dir)
        && (MountTable::read().is_ok_and(|mounts| mounts.has(&target))
            || fs::metadata(&target).is_ok_and(is_device))
}

/// After all drivers of the node have ended for good: what they have mounted for a pod goes without
/// them.
pub fn forsake(pod_dir: &Path) -> io::Result<()> {
    let mounts = MountTable::read()?;
    let kind = pod_dir.join("volumes").join(super::folder_name(&Csi));
    super::children(&kind)?.iter().try_for_each(|dir| leave(dir, &mounts))
}

/// Removes what is ours of a volume's folder.
fn leave(dir: &Path, mounts: &MountTable) -> io::Result<()> {
    let target = note::target(dir);
    mounts.unmount_below(&target)?;
    let is_folder = fs::symlink_metadata(&target).is_ok_and(|found| found.is_dir());
    let removed = if is_folder { fs::remove_dir(&target) } else { fs::remove_file(&target) };
    gone(removed).map_err(|why| {
        io::Error::other(format!("remove {}: {why}; move or delete it", target.display()))
    })?;
    note::remove(dir)?;
    gone(fs::remove_dir(dir))
}

fn gone(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(why) if why.kind() != ErrorKind::NotFound => Err(why),
        _ => Ok(()),
    }
}

fn stage(root: &Path, wanted: &Wanted, staging: &Staging) -> Result<(), MountError> {
    let request = NodeStageVolumeRequest {
        volume_id: wanted.handle.clone(),
        publish_context: wanted.publish_context.clone(),
        staging_target_path: wanted.driver.path(root, staging.path()),
        volume_capability: Some(wanted.capability.clone()),
        secrets: wanted.stage_secrets.clone(),
        volume_context: wanted.context.clone(),
    };
    let staged = async {
        let mut node = wanted.driver.node().await?;
        call(node.node_stage_volume(request)).await
    };
    blocking_call(staged).map(drop).map_err(MountError::Stage)
}

fn publish(
    request: &Request<'_>,
    wanted: &Wanted,
    staging: Option<&Staging>,
) -> Result<(), MountError> {
    let of_pod = wanted.pod_context.clone();
    let path = |path: &Path| wanted.driver.path(&request.config.root_dir, path);
    let request = NodePublishVolumeRequest {
        volume_id: wanted.handle.clone(),
        publish_context: wanted.publish_context.clone(),
        staging_target_path: staging.map_or(String::new(), |s| path(s.path())),
        target_path: path(&note::target(&request.dir)),
        volume_capability: Some(wanted.capability.clone()),
        readonly: wanted.read_only,
        secrets: wanted.publish_secrets.clone(),
        volume_context: wanted.context.clone().into_iter().chain(of_pod).collect(),
    };
    let published = async {
        let mut node = wanted.driver.node().await?;
        call(node.node_publish_volume(request)).await
    };
    blocking_call(published).map(drop).map_err(MountError::Publish)
}

fn unpublish(driver: &Driver, note: &Note, dir: &Path) -> Result<(), DriverError> {
    let request = NodeUnpublishVolumeRequest {
        volume_id: note.handle.clone(),
        target_path: driver.path(&note.root, &note::target(dir)),
    };
    let unpublished = blocking_call(async {
        let mut node = driver.node().await?;
        call(node.node_unpublish_volume(request)).await
    });
    match unpublished {
        Err(why) if !why.is_not_found() => Err(why),
        _ => Ok(()),
    }
}

/// The last pod of the node takes it down.
fn unstage(driver: &Driver, note: &Note) -> io::Result<()> {
    let staging = Staging::of(&note.root, &note.driver, &note.handle);
    let _lock = staging.lock();
    staging.exit(&note.user)?;
    if staging.is_used()? {
        return Ok(());
    }
    let request = NodeUnstageVolumeRequest {
        volume_id: note.handle.clone(),
        staging_target_path: driver.path(&note.root, staging.path()),
    };
    let unstaged = blocking_call(async {
        let mut node = driver.node().await?;
        call(node.node_unstage_volume(request)).await
    });
    match unstaged {
        Err(why) if !why.is_not_found() => Err(io::Error::other(why)),
        _ => staging.remove(),
    }
}

/// Releases the staged volumes that the pod of `dir` uses without a readable record.
fn unstage_unrecorded(dir: &Path) -> io::Result<()> {
    let (Some(pod_dir), Some(root)) = (dir.ancestors().nth(3), dir.ancestors().nth(5)) else {
        return Ok(());
    };
    let prefix = format!("{}~", pod_dir.file_name().unwrap_or_default().display());
    let recorded: Vec<_> = note::all(root).into_iter().map(|(_, note)| note.user).collect();
    for staging in super::grandchildren(&volumes_dir(root)).into_iter().map(Staging::at) {
        for user in super::children(&staging.users()).unwrap_or_default() {
            let user = user.file_name().unwrap_or_default().display().to_string();
            if user.starts_with(&prefix) && !recorded.contains(&user) {
                let _lock = staging.lock();
                staging.exit(&user)?;
                if !staging.is_used()? {
                    staging.remove()?;
                }
            }
        }
    }
    Ok(())
}

/// How full the volume in this folder is, by its driver. `None`: that does not tell such things. One
/// that does not answer is not asked for the next ones, and is noted as silent.
pub fn usage(dir: &Path, silent: &mut BTreeSet<String>) -> Option<Vec<VolumeUsage>> {
    let note = Note::read(dir).ok()??;
    let driver = Driver::find(&note.root, &note.driver).filter(|driver| driver.tells_usage)?;
    if silent.contains(&driver.name) {
        return Some(Vec::new());
    }
    let staging = Staging::of(&note.root, &note.driver, &note.handle);
    let staging_path = || driver.path(&note.root, staging.path());
    let request = NodeGetVolumeStatsRequest {
        volume_id: note.handle,
        volume_path: driver.path(&note.root, &note::target(dir)),
        staging_target_path: if note.is_staged { staging_path() } else { String::new() },
    };
    let told = blocking_call(async {
        let told = async { call(driver.node().await?.node_get_volume_stats(request)).await };
        let told = tokio::time::timeout(USAGE_PATIENCE, told).await;
        told.unwrap_or(Err(DriverError::Timeout(USAGE_PATIENCE)))
    });
    let told = told.map(|told| told.usage).unwrap_or_else(|why| {
        tracing::debug!(driver = driver.name, volume = %dir.display(), "failed to get volume usage: {why}");
        if matches!(why, DriverError::Timeout(_)) {
            silent.insert(driver.name);
        }
        Vec::new()
    });
    Some(told)
}

/// The directories in which pods have a volume.
fn mounts_of(root: &Path, driver: &str, handle: &str) -> impl Iterator<Item = (PathBuf, Note)> {
    let notes = note::all(root).into_iter().filter(|(dir, _)| note::is_published(dir));
    notes.filter(move |(_, note)| note.driver == driver && note.handle == handle)
}

/// Expands a volume through one of its writable mounts.
async fn expand(
    root: &Path,
    driver: &Driver,
    request: NodeExpandVolumeRequest,
) -> Result<DriverAnswer, DriverError> {
    let mounts = mounts_of(root, &driver.name, &request.volume_id);
    let mounts: Vec<_> = mounts.filter(|(_, note)| !note.read_only).collect();
    let Some((dir, note)) = mounts.first() else { return Ok(DriverAnswer::Unsupported) };
    let size = request.capacity_range.map_or(0, |range| range.required_bytes);
    if !mounts.iter().any(|(dir, _)| note::expanded_bytes(dir) >= Some(size)) {
        expand_mount(driver, dir, note, request).await?;
    }
    Ok(DriverAnswer::Done)
}

async fn expand_mount(
    driver: &Driver,
    dir: &Path,
    note: &Note,
    request: NodeExpandVolumeRequest,
) -> Result<(), DriverError> {
    let staging = Staging::of(&note.root, &note.driver, &note.handle);
    let staging_path = || driver.path(&note.root, staging.path());
    let request = NodeExpandVolumeRequest {
        volume_id: note.handle.clone(),
        volume_path: driver.path(&note.root, &note::target(dir)),
        staging_target_path: if note.is_staged { staging_path() } else { String::new() },
        volume_capability: Some(note.capability.clone()),
        ..request
    };
    call(driver.node().await?.node_expand_volume(request)).await.map(drop)
}
