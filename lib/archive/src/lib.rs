//! Writes a directory to a compressed stream, and restores it. `README.md` describes the format.

mod blocks;
mod clone;
#[cfg(test)]
mod fuzz;
mod pack;
#[cfg(test)]
mod tests;
mod unpack;
mod verify;

use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};

pub use blocks::copy;
pub use clone::clone_tree;
pub use pack::pack;
pub use unpack::{replace, sync, unpack};
pub use verify::{Digest, verify};

/// Each level keeps a directory open.
const MAX_DEPTH: usize = 256;
/// Linux's limit for the value of an extended attribute, and for the list of their names.
const MAX_XATTR_BYTES: usize = 64 << 10;
const MAX_EXTENT_BYTES: usize = 256 << 10;

/// The types of entries.
mod entry {
    pub const END: u8 = 0;
    pub const DIRECTORY: u8 = b'd';
    pub const FILE: u8 = b'f';
    pub const SYMLINK: u8 = b'l';
    pub const SPECIAL: u8 = b's';
    pub const HARD_LINK: u8 = b'h';
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{operation} {path:?}: {error}")]
    File { operation: &'static str, path: PathBuf, error: io::Error },
    #[error("{0}")]
    Input(io::Error),
    #[error("{0}")]
    Output(io::Error),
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
