//! Turns a snapshot into the data directory of a new cluster.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use skiff_host::disk::{Disks, NotMounted};
use skiff_kit::pki::{PkiError, load_or_create_key, write_private};
use skiff_store::snapshot::Kept;
use skiff_store::{Config, Identity, OpenError, RestoreOptions, SnapshotStatus, Store};

use crate::epoch;
use crate::record::{Record, keys_marker};
use crate::saved_settings::{self, SavedSettings};

/// The server issues this one again. Its name must not become the name of the restored node.
const KUBELET_CERTIFICATE: &str = "kubelet.crt";

pub struct Request<'a> {
    /// An unencrypted snapshot, and its verified summary.
    pub snapshot: &'a Path,
    pub status: &'a SnapshotStatus,
    /// The new member. Its `data_dir` is the store's directory.
    pub store: Config,
    /// The files for the `tls` directory beside the store's. `None` restores only the store.
    pub tls_files: Option<&'a [Kept]>,
    /// What the restored server starts with.
    pub settings: Option<&'a SavedSettings>,
    /// Replaces the default advance of the revision.
    pub bump_revision: Option<u64>,
    pub mark_compacted: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(
        "{} already contains a cluster: stop skiff and move its store and tls directories elsewhere, or restore \
         into an empty directory",
        .0.display()
    )]
    NotEmpty(PathBuf),
    #[error(transparent)]
    NotMounted(#[from] NotMounted),
    #[error(transparent)]
    Store(#[from] OpenError),
    #[error(transparent)]
    Write(#[from] PkiError),
    #[error(transparent)]
    Random(anyhow::Error),
}

/// Fails if a full restore would overwrite something. An empty directory, such as a mount point, is fine.
pub fn check_target(data_dir: &Path) -> Result<(), RestoreError> {
    let disks = Disks::of(data_dir);
    ["store", "tls"].into_iter().try_for_each(|name| disks.check(&data_dir.join(name)))?;
    match entries(data_dir).is_empty() {
        true => Ok(()),
        false => Err(RestoreError::NotEmpty(data_dir.to_owned())),
    }
}

/// The contents of `store` and `tls`.
fn entries(data_dir: &Path) -> Vec<PathBuf> {
    let directories =
        ["store", "tls"].into_iter().flat_map(|name| std::fs::read_dir(data_dir.join(name)));
    let paths = directories.flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| !path.ends_with("lost+found")).collect()
}

/// After a failure, a full restore removes what it has written. Blocks.
pub fn restore(request: Request<'_>) -> Result<Identity, RestoreError> {
    let data_dir = request.store.data_dir.parent().map(Path::to_owned).unwrap_or_default();
    if request.tls_files.is_none() {
        return write(request, &data_dir);
    }
    check_target(&data_dir)?;
    write(request, &data_dir).inspect_err(|error| {
        // Another process has taken the directory in the meantime.
        if matches!(
            error,
            RestoreError::Store(OpenError::Locked { .. } | OpenError::NotEmpty { .. })
        ) {
            return;
        }
        for path in entries(&data_dir) {
            let _ = skiff_host::tree::remove(&path);
        }
    })
}

fn write(request: Request<'_>, data_dir: &Path) -> Result<Identity, RestoreError> {
    let Request { snapshot, status, mut store, tls_files, settings, bump_revision, mark_compacted } =
        request;
    let revision = status.revision.unsigned_abs();
    let is_in_data_dir = store.data_dir.ends_with("store");
    let record = Record::load(data_dir).filter(|_| is_in_data_dir);
    // A standalone store keeps etcd's behavior.
    let is_server =
        tls_files.is_some() || record.is_some() || is_in_data_dir && data_dir.join("tls").exists();
    if store.initial_cluster.len() > 1 {
        // Each member is restored separately, and all must arrive at the same values.
        store.epoch = revision.saturating_add(epoch::STEP);
    } else {
        let newest = record.as_ref().map(|record| record.newest_epoch);
        store.epoch = epoch::next(SystemTime::now(), [revision].into_iter().chain(newest));
        store.cluster_id = Some(epoch::random_cluster_id().map_err(RestoreError::Random)?);
    }
    let default_bump = if is_server { store.epoch - revision } else { 0 };
    let options = RestoreOptions {
        bump_revision: bump_revision.unwrap_or(default_bump),
        mark_compacted: mark_compacted || is_server,
    };
    let has_ca = tls_files.unwrap_or_default().iter().any(|file| file.name == "cluster-ca.key");
    if has_ca {
        // First, so that an interrupted restore does not start with new CAs.
        write_private(&keys_marker(data_dir), b"")?;
    }
    if let Some(settings) = settings {
        saved_settings::write_restored(data_dir, &settings.cluster)?;
        settings.save(data_dir)?;
    }
    let identity = Store::restore_with(snapshot, &store, options)?;
    for file in tls_files.unwrap_or_default() {
        if file.name != KUBELET_CERTIFICATE {
            write_private(&data_dir.join("tls").join(&file.name), &file.content)?;
        }
    }
    if has_ca {
        // Snapshots of release 936b530 lack it.
        load_or_create_key(&data_dir.join("tls"), "service-account")?;
    }
    if record.is_some() {
        Record::update(data_dir, |record| {
            (record.joined, record.external_datastore) = (None, false);
            record.newest_epoch = identity.epoch;
        })?;
    }
    Ok(identity)
}
