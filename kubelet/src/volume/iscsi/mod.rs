//! iSCSI volumes. Each pod mounts the LUN itself, or gets a link to its device.
//!
//! `<root>/plugins/kubernetes.io/iscsi/<pod uid>_<volume>.json` records each use. It is written before
//! the login and removed after the logout, so cleanup needs neither the pod nor the API server.

mod initiator;
mod records;

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::{fs, io};

use initiator::{Lun, Secret};
use serde::{Deserialize, Serialize};
use skiff_host::mounts;
use skiff_proto::csi::{iscsi_handle, unique_name};
use skiff_proto::model::IscsiVolume;
use skiff_volume::directory::make_dir;

use super::csi::{Announcement, StagingLock};
use super::error::{IscsiError, MountError};
use super::plugin::{Mounted, Plugin, Request, Spec};
use super::{children, disk, mount_flags, ownership, remove};

const RECORDS_DIR: &str = "plugins/kubernetes.io/iscsi";

pub struct Iscsi;

/// What a login needs from the API server.
#[derive(Debug, Clone)]
pub struct Login {
    pub secret: Secret,
    /// Alive while the worker waits for the setup. A deleted pod's worker stops waiting.
    pub waiter: Weak<()>,
    /// Keeps the volume attached until its record is written.
    pub _announcement: Option<Arc<Announcement>>,
}

#[derive(Serialize, Deserialize)]
struct Record {
    lun: Lun,
    /// The entry in the Node's `volumesInUse`.
    unique_name: String,
    dir: PathBuf,
    is_ready: bool,
}

impl Record {
    fn path(root: &Path, uid: &str, volume: &str) -> PathBuf {
        root.join(RECORDS_DIR).join(format!("{uid}_{volume}.json"))
    }

    fn read(path: &Path) -> io::Result<Self> {
        Ok(serde_json::from_slice(&fs::read(path)?)?)
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        skiff_kit::pki::write_private(path, &serde_json::to_vec(self)?).map_err(io::Error::other)
    }

    /// The caller holds the target's lock.
    fn release(&self, root: &Path, path: &Path) -> Result<(), IscsiError> {
        let Self { lun, dir, .. } = self;
        // A setup that held the lock may have mounted it just now.
        mounts::unmount_below(dir)?;
        let mut users = other_records(root, path)?;
        users.retain(|user| user.lun.interface == lun.interface);
        if users.iter().all(|user| user.lun.number != lun.number) {
            lun.remove()?;
        }
        if users.is_empty() {
            lun.log_out()?;
        }
        Ok(remove(path)?)
    }
}

impl Plugin for Iscsi {
    fn name(&self) -> &'static str {
        "kubernetes.io/iscsi"
    }

    fn supports(&self, spec: &Spec<'_>) -> bool {
        source(spec).is_some()
    }

    fn serves_block(&self) -> bool {
        true
    }

    fn set_up(&self, request: &Request<'_>) -> Result<Mounted, MountError> {
        let Request { spec, dir, lookups, config, pod, .. } = request;
        let (volume, login) =
            source(spec).zip(lookups.iscsi.get(&spec.volume.name)).ok_or(MountError::NoPlugin)?;
        let lun = Lun::new(volume)?;
        let _lock = StagingLock::acquire(lun.iqn.clone().into());
        let path = Record::path(&config.root_dir, &pod.metadata.uid, &spec.volume.name);
        let mut users = other_records(&config.root_dir, &path).map_err(IscsiError::from)?;
        users.retain(|user| (&user.lun.iqn, user.lun.number) == (&lun.iqn, lun.number));
        // Another interface would give the LUN a second device, and mounting both corrupts it.
        if users.iter().any(|user| user.lun.interface != lun.interface) {
            return Err(IscsiError::Conflict.into());
        }
        let unique_name = unique_name(&iscsi_handle(volume));
        let record = Record { lun, unique_name, dir: dir.clone(), is_ready: false };
        record.write(&path).map_err(IscsiError::from)?;
        // `release` may have run before the record was written.
        if login.waiter.strong_count() == 0 {
            record.release(&config.root_dir, &path)?;
            return Err(IscsiError::Canceled.into());
        }
        let device = record.lun.connect(volume, &login.secret)?;
        if spec.is_block() {
            dir.parent().map_or(Ok(()), |parent| make_dir(parent, 0o755, None))?;
            remove(dir).and_then(|()| symlink(device, dir)).map_err(MountError::io("link", dir))?;
        } else if !mounts::is_mounted(dir) {
            make_dir(dir, 0o750, None)?;
            disk::mount(&device, dir, &volume.fs_type, &mount_options(request))?;
        }
        let mounted = mounted(request)?;
        let is_writable = !mounted.read_only && !is_claim_read_only(request) && !spec.is_block();
        if is_writable {
            ownership::apply_fs_group(request, dir)?;
        }
        Record { is_ready: true, ..record }.write(&path).map_err(IscsiError::from)?;
        Ok(mounted)
    }

    fn reconstruct(&self, request: &Request<'_>) -> Option<Mounted> {
        let Request { config, pod, spec, .. } = request;
        is_ready(&config.root_dir, &pod.metadata.uid, &spec.volume.name)
            .then(|| mounted(request).ok())?
    }
}

pub fn source<'a>(spec: &Spec<'a>) -> Option<&'a IscsiVolume> {
    spec.persistent.map_or(&spec.volume.iscsi, |volume| &volume.spec.iscsi).as_deref()
}

fn is_claim_read_only(request: &Request<'_>) -> bool {
    request.lookups.claims.get(&request.spec.volume.name).is_some_and(|claim| claim.read_only)
}

fn mount_options(request: &Request<'_>) -> Vec<String> {
    let spec = request.spec.persistent.map(|volume| &volume.spec);
    // All mounts of a device must agree on `ro`. If no other node can have the volume, a read-only claim
    // applies only to the containers, so that other pods can still write.
    let is_shared = spec.iter().flat_map(|s| &s.access_modes).any(|mode| mode.ends_with("Many"));
    let read_only = source(&request.spec).is_some_and(|volume| volume.read_only)
        || is_shared && is_claim_read_only(request);
    let options = spec.into_iter().flat_map(|spec| spec.mount_options.clone());
    options.chain(read_only.then(|| "ro".to_owned())).collect()
}

fn mounted(request: &Request<'_>) -> Result<Mounted, MountError> {
    mount_flags::mounted(request.dir.clone(), &mount_options(request))
}

/// True if setup has finished and still holds. After a reboot, a link may point to a different disk.
pub fn is_ready(root: &Path, uid: &str, volume: &str) -> bool {
    let Ok(record) = Record::read(&Record::path(root, uid, volume)) else { return false };
    match fs::read_link(&record.dir) {
        Ok(device) => record.is_ready && record.lun.device() == Some(device),
        Err(_) => record.is_ready && mounts::is_mounted(&record.dir),
    }
}

fn record_paths(root: &Path) -> io::Result<impl Iterator<Item = PathBuf>> {
    let paths = children(&root.join(RECORDS_DIR))?.into_iter();
    Ok(paths.filter(|path| path.extension().is_some_and(|extension| extension == "json")))
}

fn other_records(root: &Path, own: &Path) -> io::Result<Vec<Record>> {
    let all = record_paths(root)?.filter(|path| path != own).map(|path| Record::read(&path));
    all.filter(|one| !matches!(one, Err(why) if why.kind() == io::ErrorKind::NotFound)).collect()
}

/// The entries for the Node's `volumesInUse`.
pub fn in_use(root: &Path) -> impl Iterator<Item = String> {
    let paths = record_paths(root).into_iter().flatten();
    paths.filter_map(|path| Some(Record::read(&path).ok()?.unique_name))
}

/// Removes the devices and sessions that only this pod used. Call it after the pod's mount points are
/// deleted, because that also unmounts their copies in other mount namespaces.
pub fn release(pod_dir: &Path) -> Result<(), IscsiError> {
    let Some((root, uid)) = pod_dir.ancestors().nth(2).zip(pod_dir.file_name()) else {
        return Ok(());
    };
    let prefix = format!("{RECORDS_DIR}/{}_", uid.display());
    for path in record_paths(root)?.filter(|path| path.to_string_lossy().contains(&prefix)) {
        let record = Record::read(&path)?;
        let _lock = StagingLock::acquire(record.lun.iqn.clone().into());
        record.release(root, &path)?;
    }
    Ok(())
}
