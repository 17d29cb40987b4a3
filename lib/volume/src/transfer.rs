//! Reads and replaces the directory of a `skiff-local` volume. All of it blocks.

use std::collections::BTreeSet;
use std::fs::DirBuilder;
use std::io::{self, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, TryLockError};

use skiff_host::tree;
use skiff_proto::model::PersistentVolume;
use skiff_proto::storage::STAGING_DIR;

use crate::config::Config;
use crate::error::FolderError;
use crate::folder_record::FolderRecord;
use crate::trash::{Trash, TrashError};
use crate::users::VolumesInUse;
use crate::{directory, node_path};

/// Its holder owns `STAGING_DIR`.
static STAGING_LOCK: Mutex<()> = Mutex::new(());

#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error(transparent)]
    Archive(#[from] skiff_archive::Error),
    #[error(transparent)]
    Trash(#[from] TrashError),
    #[error("{0} {path}: {2}", path = .1.display())]
    Io(&'static str, PathBuf, io::Error),
    #[error("a pod is using the volume: stop it first, for example by scaling its workload to 0")]
    InUse,
    #[error("the node is restoring another volume: try again when it has finished")]
    Busy,
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> TransferError {
    move |error| TransferError::Io(operation, path.to_owned(), error)
}

/// The directory to back up, or `None` if no pod has used the volume yet.
pub fn source(
    config: &Config,
    volume: &PersistentVolume,
) -> Result<Option<PathBuf>, TransferError> {
    let dir = directory::mounted_folder(volume, config)?;
    let record = FolderRecord::read(config, volume, &dir).map_err(failed("check", &dir))?;
    if record.was_made() && !dir.exists() {
        return Err(FolderError::Gone { folder: dir, claim: Box::default() }.into());
    }
    let has_data = record.is_own() && dir.exists();
    Ok(has_data.then_some(dir))
}

/// Unpacks an archive beside the volume's directory, and then moves that to the trash. Returns lines for the user.
pub fn restore(
    config: &Config,
    volumes_in_use: &VolumesInUse,
    volume: &PersistentVolume,
    (trash, archive): (&Trash, &mut dyn Read),
) -> Result<Vec<String>, TransferError> {
    let name = &volume.metadata.name;
    let dir = directory::mounted_folder(volume, config)?;
    let record = writable_record(config, volume, &dir)?;
    // A pod that waits for a missing directory has the volume too, and starts once it is back.
    let check_unused = |has_pods: bool| match has_pods && dir.exists() {
        true => Err(TransferError::InUse),
        false => Ok(()),
    };
    volumes_in_use.with_users(name, |pods| check_unused(!pods.is_empty()))?;
    let _lock = match STAGING_LOCK.try_lock() {
        Err(TryLockError::WouldBlock) => return Err(TransferError::Busy),
        lock => lock,
    };
    let staging = dir.with_file_name(STAGING_DIR);
    let staged = staging.join("volume");
    let mut replace = || {
        tree::remove(&staging).map_err(failed("remove", &staging))?;
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&staging);
        created.map_err(failed("create", &staging))?;
        let warning = skiff_archive::restore(&staged, |sink| skiff_archive::decode(archive, sink))?;
        skiff_archive::sync(&staging)?;
        let entry = trash.replace(&staged, (volume, &dir), |move_data| {
            volumes_in_use.with_users(name, |pods| {
                check_unused(!pods.is_empty())?;
                Ok::<_, TransferError>(move_data()?)
            })
        })?;
        record.write().map_err(failed("sync", &dir))?;
        let kept = entry.map(|id| format!("The replaced files are in the trash as {id}"));
        Ok(warning.map(|text| format!("Warning: {text}")).into_iter().chain(kept).collect())
    };
    let replaced = replace();
    let removed = tree::remove(&staging).map_err(failed("remove", &staging));
    replaced.and_then(|lines| removed.map(|()| lines))
}

/// Moves an entry of the trash into the volume's directory, if `is_idle` accepts the pods that have the
/// volume. Returns the ID of the entry with the files that were there.
pub fn undelete(
    config: &Config,
    volumes_in_use: &VolumesInUse,
    volume: &PersistentVolume,
    (trash, id): (&Trash, &str),
    is_idle: &dyn Fn(&BTreeSet<String>) -> bool,
) -> Result<Option<String>, TransferError> {
    let dir = directory::mounted_folder(volume, config)?;
    let record = writable_record(config, volume, &dir)?;
    let replaced = trash.take(id, (volume, &dir), |move_data| {
        // A pod that waits for a missing directory has the volume too, and starts once it is back.
        volumes_in_use.with_users(&volume.metadata.name, |pods| {
            match is_idle(pods) || !dir.exists() {
                true => Ok(move_data()?),
                false => Err(TransferError::InUse),
            }
        })
    })?;
    // The data is back, so the caller must not report a failure.
    if let Err(error) = record.write() {
        tracing::warn!("cannot write the record of {}: {error}", dir.display());
    }
    Ok(replaced)
}

/// Fails if the directory has another volume's data.
fn writable_record<'a>(
    config: &Config,
    volume: &'a PersistentVolume,
    dir: &'a Path,
) -> Result<FolderRecord<'a>, TransferError> {
    let record = FolderRecord::read(config, volume, dir).map_err(failed("check", dir))?;
    if !record.is_own() && dir.exists() {
        let policy = volume.spec.persistent_volume_reclaim_policy.clone();
        let (volume, claim) = (volume.metadata.name.clone(), Box::default());
        return Err(FolderError::Occupied { folder: dir.to_owned(), volume, policy, claim }.into());
    }
    Ok(record)
}

/// Removes what a restore left when the kubelet was killed.
pub fn remove_staging(config: &Config) {
    let Ok(_lock) = STAGING_LOCK.try_lock() else { return };
    let used = node_path::used(&config.root_dir).into_iter().filter(|used| used.is_own());
    for dir in used.map(|used| used.volumes_dir()).chain([config.volumes_dir.clone()]) {
        let staging = dir.join(STAGING_DIR);
        if let Err(error) = tree::remove(&staging) {
            tracing::warn!("cannot remove {}: {error}", staging.display());
        }
    }
}
