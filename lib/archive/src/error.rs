//! Why an archive cannot be written or read.

use std::io;
use std::path::{Path, PathBuf};

use crate::limits::{MAX_ALL_XATTRS_BYTES, MAX_DEPTH, MAX_LINKED_FILES};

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
    #[error("the directory has more than {} files with several hard links", MAX_LINKED_FILES)]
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
    pub(crate) fn file<E: Into<io::Error>>(
        operation: &'static str,
        path: &Path,
    ) -> impl Fn(E) -> Self {
        move |error| Self::File { operation, path: path.to_owned(), error: error.into() }
    }
}
