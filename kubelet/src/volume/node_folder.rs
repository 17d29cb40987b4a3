//! Persistent volumes that are folders of the node: those of `skiff-local`, which are made here, and
//! `local` ones, which somebody has prepared. They outlive the pod, whose directory has a bind mount:
//!
//! ```text
//! <volumes>/pvc-<uid of the claim>/
//! <root>/pods/<uid>/volumes/skiff.dev~local/<name>/mount
//! <root>/pods/<uid>/volumes/kubernetes.io~local-volume/<name>
//! ```
//!
//! Backup tools read the volume there. For a device, and in pods of earlier releases, `<name>` is a
//! symbolic link.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};

use skiff_host::mounts;
use skiff_proto::Quantity;
use skiff_proto::model::PersistentVolume;
use skiff_proto::storage::{LOCAL, pending_clone_source};
use skiff_volume::directory::{
    checked_record, claim, folder, has_data, is_local, make_dir, mounted_folder, shared_mode,
};
use skiff_volume::error::FolderError;
use skiff_volume::folder_record::FolderRecord;
use skiff_volume::quota;

use super::error::MountError;
use super::plugin::{Mounted, Plugin, Request, Spec};
use super::{disk, mount_flags, ownership};

/// Follows the volume's name in the pod, which has no dot, in the name of a disk's mount point.
pub const DISK_SUFFIX: &str = ".disk";

/// Folders that are made when a claim is first used.
pub struct SkiffLocal;

/// Folders that an administrator has prepared, and disks, which are mounted beside the bind mount.
pub struct Local;

impl Plugin for SkiffLocal {
    fn name(&self) -> &'static str {
        LOCAL
    }

    fn supports(&self, spec: &Spec<'_>) -> bool {
        spec.persistent.is_some_and(is_local)
    }

    fn set_up(&self, request: &Request<'_>) -> Result<Mounted, MountError> {
        let volume = request.spec.persistent.ok_or(MountError::NoPlugin)?;
        let config = request.config.volumes();
        let folder = mounted_folder(volume, &config)?;
        mount_flags::check(&volume.spec.mount_options)?;
        if pending_clone_source(volume).is_some() {
            return Err(FolderError::Cloning.into());
        }
        let record = checked_record(&config, volume, &folder)?;
        make(request, &folder, &record).map_err(|error| match error {
            MountError::Io { path, why, .. } if why.kind() == ErrorKind::StorageFull => {
                FolderError::Full { path, claim: claim(volume) }.into()
            }
            other => other,
        })?;
        give_to_owner(volume, &folder)?;
        let size = volume.spec.capacity.get("storage").map_or(0, Quantity::value);
        quota::limit(&folder, size).map_err(MountError::io("limit the size of", &folder))?;
        hand_over(request, folder)
    }

    fn reconstruct(&self, request: &Request<'_>) -> Option<Mounted> {
        handed_over(request, folder(request.spec.persistent?, &request.config.volumes()).ok()?)
    }
}

impl Plugin for Local {
    fn name(&self) -> &'static str {
        "kubernetes.io/local-volume"
    }

    fn supports(&self, spec: &Spec<'_>) -> bool {
        spec.persistent.is_some_and(|volume| volume.spec.local.is_some())
    }

    fn serves_block(&self) -> bool {
        true
    }

    fn set_up(&self, request: &Request<'_>) -> Result<Mounted, MountError> {
        let path = prepared(&request.spec).ok_or(MountError::NoPlugin)?;
        let shown = || path.display().to_string();
        request.config.disks().require(&path).map_err(FolderError::from)?;
        let found = fs::metadata(&path).map_err(|_| MountError::LocalPath(shown()))?;
        match (request.spec.is_block(), found.file_type().is_block_device()) {
            (true, false) => Err(MountError::NoDevice(shown())),
            (false, true) => mount_disk(request, &path),
            (true, true) => hand_over(request, path),
            (false, false) => {
                mount_flags::check(mount_options(request))?;
                hand_over(request, path)
            }
        }
    }

    fn reconstruct(&self, request: &Request<'_>) -> Option<Mounted> {
        let mounted = Some(disk_dir(request)).filter(|dir| mounts::is_mounted(dir));
        handed_over(request, mounted.or_else(|| prepared(&request.spec))?)
    }
}

/// Makes the folder and then the record of it. Whoever is killed between the two leaves an empty folder,
/// which any volume may take.
fn make(request: &Request<'_>, folder: &Path, record: &FolderRecord<'_>) -> Result<(), MountError> {
    let group = request.fs_group();
    // Data of all namespaces: the host's own users have no way in.
    make_dir(skiff_host::file::parent(folder), 0o700, None)?;
    make_dir(folder, shared_mode(group), group)?;
    record.write().map_err(MountError::io("write the record of", folder))
}

/// What the class says of the folder's mode and owner, as long as nothing is in it.
fn give_to_owner(volume: &PersistentVolume, folder: &Path) -> Result<(), MountError> {
    let said = |key: &str| volume.spec.csi.as_ref()?.volume_attributes.get(key);
    let (mode, owner) = (said("mode"), said("owner"));
    if (mode.is_none() && owner.is_none()) || has_data(folder)? {
        return Ok(());
    }
    if let Some(owner) = owner {
        let (user, group) = parse_owner(owner).ok_or_else(|| FolderError::Owner(owner.clone()))?;
        chown(folder, Some(user), group).map_err(MountError::io("change the owner of", folder))?;
    }
    if let Some(mode) = mode {
        let bits = u32::from_str_radix(mode, 8).ok().filter(|bits| *bits <= 0o7777);
        let bits = bits.ok_or_else(|| FolderError::Mode(mode.clone()))?;
        fs::set_permissions(folder, fs::Permissions::from_mode(bits))
            .map_err(MountError::io("set the mode of", folder))?;
    }
    Ok(())
}

/// `1000` or `1000:1000`.
fn parse_owner(owner: &str) -> Option<(u32, Option<u32>)> {
    match owner.split_once(':') {
        Some((user, group)) => Some((user.parse().ok()?, Some(group.parse().ok()?))),
        None => Some((owner.parse().ok()?, None)),
    }
}

fn prepared(spec: &Spec<'_>) -> Option<PathBuf> {
    spec.persistent?.spec.local.as_ref().map(|local| PathBuf::from(&local.path))
}

fn disk_dir(request: &Request<'_>) -> PathBuf {
    request.dir.with_file_name(request.spec.volume.name.clone() + DISK_SUFFIX)
}

fn mount_disk(request: &Request<'_>, device: &Path) -> Result<Mounted, MountError> {
    let (spec, dir) =
        (&request.spec.persistent.ok_or(MountError::NoPlugin)?.spec, disk_dir(request));
    let fs_type = spec.local.as_ref().map_or("", |local| &local.fs_type);
    make_dir(&dir, 0o750, None)?;
    if !mounts::is_mounted(&dir) {
        disk::mount(device, &dir, fs_type, &spec.mount_options)?;
    }
    hand_over(request, dir)
}

/// A device is not mounted, so it has none.
fn mount_options<'a>(request: &Request<'a>) -> &'a [String] {
    let volume = request.spec.persistent.filter(|_| !request.spec.is_block());
    volume.map_or(&[], |volume| &volume.spec.mount_options)
}

/// Applies the pod's `fsGroup` to the directory, and then exposes it.
fn hand_over(request: &Request<'_>, folder: PathBuf) -> Result<Mounted, MountError> {
    let mounted = mount_flags::mounted(folder.clone(), mount_options(request))?;
    let claim = request.lookups.claims.get(&request.spec.volume.name);
    if claim.is_some_and(|claim| !claim.read_only)
        && !mounted.read_only
        && folder.is_dir()
        // It exists if this was done before a reboot.
        && !exposed_path(request).exists()
    {
        ownership::apply_fs_group(request, &folder)?;
    }
    expose(&folder, &exposed_path(request)).map_err(MountError::io("bind mount", &folder))?;
    Ok(mounted)
}

/// Tools expect `mount` in the directory of every PersistentVolume that has a CSI source.
fn exposed_path(request: &Request<'_>) -> PathBuf {
    match request.spec.persistent.is_some_and(is_local) && !request.dir.is_symlink() {
        true => super::csi::target(&request.dir),
        false => request.dir.clone(),
    }
}

fn expose(source: &Path, target: &Path) -> std::io::Result<()> {
    if target.is_symlink() {
        return Ok(());
    }
    if source.is_dir() {
        return mounts::bind_private(source, target);
    }
    target.parent().map_or(Ok(()), fs::create_dir_all)?;
    symlink(source, target)
}

fn handed_over(request: &Request<'_>, folder: PathBuf) -> Option<Mounted> {
    let folder = Some(folder).filter(|folder| mounts::is_same(folder, &exposed_path(request)))?;
    mount_flags::mounted(folder, mount_options(request)).ok()
}
