//! A snapshot is one file with the store's data and the server's `tls` directory. It has the CA keys, so it is written
//! with mode 0600, and leaves the host only encrypted.

mod encryption_keys;
pub mod name;
mod open;
pub mod retention;
mod save;
mod settings;
pub(crate) mod state;

use std::io;
use std::path::PathBuf;

pub(crate) use self::encryption_keys::missing_keys;
pub(crate) use self::open::open_written;
pub use self::open::{Opened, RestoreRequest, Restored, open};
pub use self::save::{Saved, Source, save};
pub(crate) use self::save::{Taken, copy, take, tls_files};
pub use self::settings::Settings;
use crate::sealed::SealedError;
use crate::target::TargetError;

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(
        "a snapshot contains the cluster's keys and Secrets, so an upload must be encrypted: set --passphrase-file"
    )]
    UploadNotEncrypted,
    #[error("{0} is encrypted: set --passphrase-file")]
    NoPassphrase(String),
    #[error("{0} is truncated: copy it again, or use another snapshot")]
    Truncated(String),
    #[error("decrypt {location}: {cause}")]
    Decrypt { location: String, cause: SealedError },
    #[error(
        "read {}: {cause}: set --data-dir to the server's data directory, or use --store-only",
        dir.display()
    )]
    Certificates { dir: PathBuf, cause: io::Error },
    #[error(
        "{} is too large for a certificate or key ({bytes} bytes): move it out of that directory",
        path.display()
    )]
    LargeFile { path: PathBuf, bytes: u64 },
    #[error("the Secrets encryption key changed during the snapshot: save it again")]
    KeyChanged,
    #[error("the Secrets are encrypted, and the backup lacks their key: copy it to {}", .0.display())]
    MissingKey(PathBuf),
    #[error("store a Secrets encryption key: {0}")]
    StoreKey(String),
    #[error(
        "{location} contains only the store, without the cluster's certificates: restore it with --store-only, or \
         copy the old cluster's certificates to {data}/tls and restore with --store-only --data-dir {data}/store",
        data = data_dir.display()
    )]
    StoreOnly { location: String, data_dir: PathBuf },
    #[error("write a temporary file in {}: {cause}", dir.display())]
    Temporary { dir: PathBuf, cause: io::Error },
    #[error(transparent)]
    NotMounted(#[from] skiff_host::disk::NotMounted),
    #[error(transparent)]
    Sealed(#[from] SealedError),
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Save(#[from] skiff_store::remote::SaveError),
    #[error(transparent)]
    Invalid(#[from] skiff_store::OpenError),
    #[error(transparent)]
    Restore(#[from] skiff_cluster::restore::RestoreError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Runs `work` on a thread that may block.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, SnapshotError> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
