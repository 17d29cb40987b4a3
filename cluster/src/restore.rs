//! Turns a snapshot into the data directory of a new cluster.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use skiff_kit::pki::{PkiError, write_private};
use skiff_store::snapshot::Kept;
use skiff_store::{Config, Identity, OpenError, RestoreOptions, SnapshotStatus, Store};

use crate::epoch;
use crate::record::Record;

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
    Store(#[from] OpenError),
    #[error(transparent)]
    Write(#[from] PkiError),
    #[error(transparent)]
    Random(anyhow::Error),
}

/// Fails if a full restore would overwrite something. An empty directory, such as a mount point, is fine.
pub fn check_target(data_dir: &Path) -> Result<(), RestoreError> {
    let has_files = |name: &str| {
        let mut entries = std::fs::read_dir(data_dir.join(name)).into_iter().flatten().flatten();
        entries.any(|entry| entry.file_name() != "lost+found")
    };
    match has_files("store") || has_files("tls") {
        true => Err(RestoreError::NotEmpty(data_dir.to_owned())),
        false => Ok(()),
    }
}

/// Blocks.
pub fn restore(request: Request<'_>) -> Result<Identity, RestoreError> {
    let Request { snapshot, status, mut store, tls_files, bump_revision, mark_compacted } = request;
    let data_dir = store.data_dir.parent().map(Path::to_owned).unwrap_or_default();
    let (is_full, revision) = (tls_files.is_some(), status.revision.unsigned_abs());
    if is_full {
        check_target(&data_dir)?;
    }
    let record = Record::load(&data_dir).filter(|_| store.data_dir.ends_with("store"));
    if store.initial_cluster.len() > 1 {
        // Each member is restored separately, and all must arrive at the same values.
        store.epoch = revision.saturating_add(epoch::STEP);
    } else {
        let newest = record.as_ref().map(|record| record.newest_epoch);
        store.epoch = epoch::next(SystemTime::now(), [revision].into_iter().chain(newest));
        store.cluster_id = Some(epoch::random_cluster_id().map_err(RestoreError::Random)?);
    }
    let default_bump = if is_full { store.epoch - revision } else { 0 };
    let options = RestoreOptions {
        bump_revision: bump_revision.unwrap_or(default_bump),
        mark_compacted: mark_compacted || is_full,
    };
    let identity = Store::restore_with(snapshot, &store, options)?;
    for file in tls_files.unwrap_or_default() {
        if file.name != KUBELET_CERTIFICATE {
            write_private(&data_dir.join("tls").join(&file.name), &file.content)?;
        }
    }
    if record.is_some() {
        Record::update(&data_dir, |record| {
            (record.joined, record.external_datastore) = (None, false);
            record.newest_epoch = identity.epoch;
        })?;
    }
    Ok(identity)
}
