//! Writes a directory to a compressed stream, and restores it. `README.md` describes the format.

mod blocks;
mod changes;
mod clone;
#[cfg(test)]
mod fuzz;
mod pack;
mod sink;
mod stream;
#[cfg(test)]
mod tests;
mod unpack;
mod verify;

use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};

pub use clone::{Reflinked, clone_tree, clone_tree_with};
pub use pack::{pack, scan};
pub use sink::{Checker, Entry, Interruptible, Kind, Metadata, Sink, Stamp, Time, Version};
pub use stream::{decode, encode};
pub use unpack::{restore, sync, unpack};
pub use verify::{Digest, verify};

/// Each level keeps a directory open.
pub const MAX_DEPTH: usize = 256;
const MAX_NAME_BYTES: usize = 255;
const MAX_TARGET_BYTES: usize = 4096;
/// Linux's limit for the value of an extended attribute, and for the list of their names.
const MAX_XATTR_BYTES: usize = 64 << 10;
/// Of one file.
const MAX_ALL_XATTRS_BYTES: usize = 16 << 20;
const MAX_EXTENT_BYTES: usize = 256 << 10;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{operation} {path:?}: {error}")]
    File { operation: &'static str, path: PathBuf, error: io::Error },
    #[error("{0}")]
    Input(io::Error),
    #[error("{0}")]
    Output(io::Error),
    #[error("the copy was interrupted")]
    Interrupted,
    #[error("the archive is truncated")]
    Truncated,
    #[error("the archive is corrupt: {0}")]
    Corrupt(&'static str),
    #[error("the archive was written by a newer release of skiff: use that release")]
    Newer,
    #[error("the archive contains the name {0:?}, which would leave the volume")]
    UnsafeName(PathBuf),
    #[error("{0:?} has more than {MAX_DEPTH} levels of directories")]
    TooDeep(PathBuf),
    #[error("{0:?} is a mount point: unmount it")]
    MountPoint(PathBuf),
    #[error("the directory has more than {} files with several hard links", pack::MAX_LINKED_FILES)]
    TooManyLinks,
    #[error("{0:?} has more than {mib} MiB of extended attributes", mib = MAX_ALL_XATTRS_BYTES >> 20)]
    TooManyAttributes(PathBuf),
    #[error("{0:?} has too many entries, or a file in it is too large: see the limits of backups")]
    TooLarge(PathBuf),
    #[error("the sparse files are too large: see the limits of backups")]
    TooSparse,
    #[error("the files in {0:?} differ from what was written: check the disk")]
    Differs(PathBuf),
    /// The error of the process that wrote the stream.
    #[error("{0}")]
    Writer(String),
}

impl Error {
    fn file<E: Into<io::Error>>(operation: &'static str, path: &Path) -> impl Fn(E) -> Self {
        move |error| Self::File { operation, path: path.to_owned(), error: error.into() }
    }
}

/// A path to exactly the file that `fd` refers to, even if that is a symbolic link.
fn proc_path(fd: impl AsFd) -> String {
    format!("/proc/self/fd/{}", fd.as_fd().as_raw_fd())
}
