//! `skiff backup`: a snapshot together with the data of the `skiff-local` volumes.
//!
//! Everything except `rename` blocks. Call it from `spawn_blocking`.

mod claim;
mod cluster;
mod contents;
mod copier;
mod create;
mod draft;
mod expire;
mod files;
mod host;
mod limits;
mod lost;
pub mod moves;
mod objects;
mod place;
mod plan;
mod progress;
mod prune;
pub mod rename;
mod retention;
mod review;
mod select;
mod servers;
mod skipped;
mod space;
mod staging;
mod stored;
#[cfg(test)]
mod tests;
pub mod trash;
mod upload;
mod verify;

use std::io;
use std::path::{Path, PathBuf};

use skiff_proto::{ObjectKey, Status};

pub use self::claim::{Restore, RestoreOptions};
pub use self::cluster::Cluster;
pub use self::create::{CreateRequest, create};
pub use self::files::restore_files;
pub use self::host::{HostRequest, RestoredHost, restore_host};
pub use self::limits::{DEFAULT_VOLUME_TIMEOUT, Timeouts};
pub use self::lost::{LostRequest, restore_lost};
pub use self::objects::{Counts, ObjectsRequest};
pub use self::place::{Listed, Listing, Place, Summary, backup_of};
pub use self::progress::{Progress, format_bytes};
pub use self::prune::Pruned;
pub use self::retention::{Expiry, Retention};
pub use self::review::{Confirm, Risk};
pub use self::select::Exclusion;
pub use self::verify::verify;
use crate::sealed::SealedError;
use crate::snapshot::SnapshotError;
use crate::target::TargetError;

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(
        "invalid backup name {0:?}: use at most 200 letters, digits, '-', '_' and '.', and no '.' first"
    )]
    InvalidName(String),
    #[error("{0} has no backup named {1}: see `{list}`", list = skiff_command::backup("list"))]
    NotFound(String, String),
    #[error("{0} already has a backup named {1}: choose another name, or delete it")]
    Exists(String, String),
    #[error("another backup is running on this server")]
    Busy,
    #[error("the backup is encrypted: set --passphrase-file")]
    NoPassphrase,
    #[error("the backup is not encrypted: remove --passphrase-file")]
    NotEncrypted,
    #[error("wrong passphrase, or the key file in {0} is lost or corrupt")]
    WrongPassphrase(String),
    #[error(
        "files or directories with lost or corrupt data: {0}. `{list}` shows which backups have them. A new backup stores the data again, if the volume still has it",
        list = skiff_command::backup("list")
    )]
    Damaged(usize),
    #[error("take a snapshot of the cluster: {0}")]
    Take(SnapshotError),
    #[error(
        "{0}. Moving the data that is still used needs space: free some on that disk, or delete more backups"
    )]
    PruneSpace(io::Error),
    #[error("the backup has no file {0}")]
    NoFile(String),
    #[error("a backup of an earlier release can only be restored without --path")]
    OnlyWhole,
    #[error("{} is not an empty directory: choose another --to-dir", .0.display())]
    NotEmpty(PathBuf),
    #[error(
        "nothing was removed, because backup {0} has lost its restic snapshot: delete that backup first"
    )]
    PruneDamaged(String),
    #[error("its pods or its volume keep being replaced")]
    Unsettled,
    #[error("nothing was changed")]
    Declined,
    #[error(
        "nothing was changed, because that could erase newer data. Free some space, or save that data \
         first. To accept its loss, add --yes"
    )]
    WouldErase,
    #[error("{0} has no backups")]
    NoBackups(String),
    #[error(
        "several clusters have made backups here at the same time, such as {0} and {1}: give the name of \
         one that `{list}` shows",
        list = skiff_command::backup("list")
    )]
    SeveralClusters(String, String),
    #[error("the server's release cannot list the copies of a claim: upgrade it")]
    NoCopies,
    #[error(
        "claims that still have no data: {0}. Correct the causes above, and run the command again"
    )]
    ClaimsLeft(usize),
    #[error("nothing was restored. Claims that could not be checked: {0}")]
    ClaimsUnchecked(usize),
    #[error("{0}. To leave the volumes for --lost-claims, which uses all nodes, add --no-volumes")]
    HostTooSmall(space::NoSpace),
    #[error(transparent)]
    NoSpace(#[from] space::NoSpace),
    #[error(transparent)]
    NoNode(#[from] lost::NoNode),
    #[error("the server has no resource type {0}")]
    UnknownType(String),
    #[error("the backup has no object {0}")]
    NoObject(String),
    #[error("{0} is being deleted: wait until it is gone")]
    Terminating(String),
    #[error(
        "nothing was restored, because {0} would start empty: {1}. To accept that, add --allow-incomplete"
    )]
    NoClaimData(String, String),
    #[error(
        "objects that were not restored: {0}. Correct the causes above, and run the command again"
    )]
    ObjectsFailed(usize),
    #[error("decrypt {0}: {1}")]
    Decrypt(String, SealedError),
    #[error("{0} is truncated or corrupt, or belongs to another backup")]
    Corrupt(String),
    #[error("{0} was written by a newer release of skiff: use that release")]
    Newer(String),
    #[error("back up {0}: {1}. To back up everything else, add --allow-incomplete")]
    Incomplete(String, Box<Self>),
    #[error("back up {0}: {1}. The other volumes are saved in the incomplete backup {2}")]
    PartlySaved(String, Box<Self>, String),
    #[error(transparent)]
    TimedOut(#[from] limits::TimedOut),
    #[error("its namespace had the most new data when the backup ran out of space: {0}")]
    NoRoom(String),
    #[error(
        "pod {0}: another backup is using the pod, or its post-hook still runs: try again later"
    )]
    PodBusy(String),
    #[error("restore {0}: {1}")]
    Restore(String, Box<Self>),
    #[error("verify {0}: {1}")]
    Verify(String, Box<Self>),
    #[error("claim {0} was not moved: {1}")]
    NotMoved(ObjectKey, Box<Self>),
    #[error(
        "the move of claim {0} was not confirmed: {1}. The claim has all of its data on one of the two nodes: run the command again"
    )]
    Commit(ObjectKey, Status),
    #[error("node {0}: {1}")]
    Node(String, String),
    #[error("pod {0}: {1}")]
    Pod(String, String),
    #[error(
        "{} already exists: move it elsewhere, or add --keep-volumes to keep the volumes that this host has",
        .0.display()
    )]
    VolumeExists(PathBuf),
    #[error("the backup has another node named {0}: choose a different --node-name")]
    NodeExists(String),
    #[error("the volume's directory {0:?} would be outside the volumes directory")]
    UnsafeHandle(String),
    #[error(
        "{0} is in the nodePath {1}, which does not exist: mount its disk, create it, or add --no-volumes"
    )]
    NoNodePath(String, String),
    #[error("cannot connect to the server of {dir}: {1}. Run this command as root on a running server", dir = .0.display())]
    Connect(PathBuf, String),
    #[error("interrupted")]
    Interrupted,
    #[error("{0} {path}: {2}", path = .1.display())]
    File(&'static str, PathBuf, io::Error),
    #[error(transparent)]
    Api(#[from] Status),
    #[error(transparent)]
    Claim(#[from] plan::ClaimError),
    #[error(transparent)]
    Move(#[from] moves::MoveError),
    #[error(transparent)]
    Trash(#[from] trash::TrashError),
    #[error(transparent)]
    NotMounted(#[from] skiff_host::disk::NotMounted),
    #[error(transparent)]
    Archive(#[from] skiff_archive::Error),
    #[error(transparent)]
    Repository(skiff_restic::Error),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Target(#[from] TargetError),
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl From<skiff_restic::Error> for BackupError {
    fn from(error: skiff_restic::Error) -> Self {
        match error {
            skiff_restic::Error::Io(error) => Self::Io(error),
            error => Self::Repository(error),
        }
    }
}

impl BackupError {
    /// Of an error of the directory or the bucket.
    pub(crate) fn io_kind(&self) -> Option<io::ErrorKind> {
        match self {
            Self::Io(error) | Self::Archive(skiff_archive::Error::Output(error)) => {
                Some(error.kind())
            }
            Self::Target(error) => Some(error.cause.kind()),
            _ => None,
        }
    }

    /// False for a failure of a volume or of its pods, after which other volumes can still be copied.
    fn ends_backup(&self) -> bool {
        self.io_kind().is_some() || matches!(self, Self::Repository(_) | Self::Api(_))
    }

    fn file(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        move |error| Self::File(operation, path.to_owned(), error)
    }
}
