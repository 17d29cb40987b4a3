//! Why the directory of a volume cannot be used.

use std::io;
use std::path::{Path, PathBuf};

use skiff_host::disk::NotMounted;
use skiff_proto::ObjectReference;

/// On a volume, `yes`, written by a user: whatever is in its folder is its data from now on.
pub const ADOPT: &str = "skiff.dev/adopt-folder";

/// Why a volume that is a folder of the node cannot be had here.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FolderError {
    #[error("the volume is a directory on node {0:?}, not on this node")]
    OtherNode(String),
    #[error("the volume is being moved to another node")]
    Moving,
    #[error(transparent)]
    NotMounted(#[from] NotMounted),
    #[error(
        "the volume's directory {} is missing on this node: mount its disk, finish its migration, or run `skiff backup restore --lost-claims`. `skiff volume copies` shows where its data is", .folder.display()
    )]
    Gone { folder: PathBuf, claim: Box<ObjectReference> },
    #[error(
        "the directory {} contains data that does not belong to volume {volume}: move or remove the directory on this node to start empty, or run `skiff annotate pv {volume} {ADOPT}=yes` to use the data, which the volume's reclaim policy ({policy}) then applies to", .folder.display()
    )]
    Occupied { folder: PathBuf, volume: String, policy: String, claim: Box<ObjectReference> },
    #[error(
        "mount option {0:?} is not supported for a directory volume (supported: ro, noexec, nosuid, nodev, noatime, nodiratime, relatime, strictatime): remove it from mountOptions of the PersistentVolume and of its StorageClass"
    )]
    MountOption(String),
    #[error("create {path}: no space left on device: free up space on this node's disk")]
    Full { path: String, claim: Box<ObjectReference> },
    #[error("the nodePath {0} does not exist on this node: create it")]
    NoNodePath(String),
    #[error("cannot use the nodePath {0}: {1}")]
    NodePath(String, String),
    #[error("the volume is a clone that does not have its files yet")]
    Cloning,
    #[error("volumeHandle {0:?} is not a valid directory name")]
    Handle(String),
    #[error("the StorageClass's mode {0:?} must be octal, such as 0770")]
    Mode(String),
    #[error("the StorageClass's owner {0:?} must be numeric, such as 1000:1000")]
    Owner(String),
}

/// Why a directory could not be checked or created.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error("{operation} {path}: {why}")]
    Io { operation: &'static str, path: String, why: io::Error },
}

impl DirectoryError {
    /// For `map_err`.
    pub fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.display().to_string();
        move |why| Self::Io { operation, path, why }
    }
}
