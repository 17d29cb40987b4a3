//! A place for backups: a directory, or a folder of an S3 bucket. Its own methods take flat names, and [`Files`] takes paths.
//!
//! Everything here blocks, including dropping a writer or a reader. Call it from `spawn_blocking` or a thread.

mod bucket;
mod directory;
mod files;
mod session;
mod transport;

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use skiff_host::disk::{Disks, NotMounted};
use tokio_util::sync::CancellationToken;

pub use self::bucket::{Bucket, Credentials};
pub use self::files::{Files, TargetFiles};
pub use self::session::Session;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Target {
    Directory(PathBuf),
    Bucket(Box<Bucket>),
}

/// A committed file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub name: String,
    pub bytes: u64,
    pub modified: SystemTime,
}

#[derive(Debug, thiserror::Error)]
#[error("{operation} {location}: {cause}")]
pub struct TargetError {
    pub operation: &'static str,
    pub location: String,
    pub cause: io::Error,
}

impl From<TargetError> for io::Error {
    fn from(error: TargetError) -> Self {
        Self::new(error.cause.kind(), error)
    }
}

trait Upload: Write + Send {
    fn commit(self: Box<Self>) -> io::Result<()>;
}

/// A new file. Dropping it without [`Writer::commit`] leaves the target as it was. Its errors name the file.
pub struct Writer {
    upload: Box<dyn Upload>,
    location: String,
    bytes: u64,
    has_failed: bool,
}

/// Its errors name the file.
pub struct Reader {
    input: Box<dyn Read + Send>,
    location: String,
    /// The size of the file.
    pub bytes: u64,
}

impl Target {
    /// Selects a server's target in a printed command, which takes the other settings of a bucket
    /// from the server's configuration file.
    pub fn flags(&self) -> skiff_command::Flags {
        let flags = skiff_command::Flags::default();
        match self {
            Self::Directory(dir) => flags.path("--dir", Some(dir)),
            Self::Bucket(bucket) => flags
                .switch("--s3", true)
                .value("--s3-bucket", Some(&bucket.name))
                .value("--s3-folder", Some(&bucket.folder).filter(|folder| !folder.is_empty())),
        }
    }

    /// From now on, `interrupt` ends the wait for a server that is down, and `report` gets the warnings.
    pub fn observe(&self, interrupt: CancellationToken, report: fn(&str)) {
        if let Self::Bucket(bucket) = self {
            bucket.session.retries.observer.get_or_init(|| (interrupt, report));
        }
    }

    /// Fails if this is a directory whose disk is not mounted. The server of `data_dir` expects that
    /// disk from now on.
    pub fn require_mounted(&self, data_dir: &Path) -> Result<(), NotMounted> {
        let Self::Directory(dir) = self else { return Ok(()) };
        Disks::of(data_dir).require(dir)
    }

    /// Like `require_mounted`, but records nothing.
    pub fn check_mounted(self, data_dir: &Path) -> Result<Self, NotMounted> {
        if let Self::Directory(dir) = &self {
            Disks::of(data_dir).check(dir)?;
        }
        Ok(self)
    }

    /// The directory of a file, and its name there.
    pub fn of_file(path: &Path) -> Result<(Self, String), TargetError> {
        let name = path.file_name().and_then(|name| name.to_str());
        let name = name.ok_or_else(|| TargetError {
            operation: "use",
            location: path.display().to_string(),
            cause: invalid_name(),
        })?;
        Ok((Self::Directory(path.parent().unwrap_or(Path::new("")).to_owned()), name.to_owned()))
    }

    /// A path, or `s3://BUCKET/FOLDER/NAME`.
    pub fn location(&self, name: &str) -> String {
        match self {
            Self::Directory(dir) => dir.join(name).display().to_string(),
            Self::Bucket(bucket) => format!("s3://{}/{}", bucket.name, bucket.key(name)),
        }
    }

    /// The same target, regardless of the working directory.
    pub fn absolute(&self) -> Self {
        let Self::Directory(dir) = self else { return self.clone() };
        Self::Directory(
            std::path::absolute(Path::new(".").join(dir)).unwrap_or_else(|_| dir.clone()),
        )
    }

    /// True for a bucket, and for a directory on a network file system.
    pub fn is_off_host(&self) -> bool {
        match self {
            Self::Directory(dir) => directory::is_remote(dir),
            Self::Bucket(_) => true,
        }
    }

    /// Commits a synced file that is already in the directory, by renaming it.
    pub(crate) fn adopt(&self, file: &Path, name: &str) -> Result<(), TargetError> {
        self.with_file("write", name, || match self {
            Self::Directory(dir) => directory::rename(file, dir, name),
            Self::Bucket(_) => Err(io::ErrorKind::Unsupported.into()),
        })
    }

    /// Starts a file, with mode 0600 in a directory, which is created if necessary. Committing it replaces a file of the
    /// same name.
    ///
    /// `expected_bytes` is an estimate. An upload can be twice as large, or 80 GB if that is more. It takes 24 MiB of
    /// memory up to an estimate of 40 GB, and at most 0.06 % of a larger one.
    pub fn create(&self, name: &str, expected_bytes: u64) -> Result<Writer, TargetError> {
        let upload = self.with_file("write", name, || match self {
            Self::Directory(dir) => directory::create(dir, name),
            Self::Bucket(bucket) => bucket.create(name, expected_bytes),
        })?;
        Ok(Writer { upload, location: self.location(name), bytes: 0, has_failed: false })
    }

    pub fn open(&self, name: &str) -> Result<Reader, TargetError> {
        let (input, bytes) = self.with_file("open", name, || match self {
            Self::Directory(dir) => directory::open(dir, name),
            Self::Bucket(bucket) => bucket.open(name, None),
        })?;
        Ok(Reader { input, location: self.location(name), bytes })
    }

    /// The files, sorted by name, without hidden ones in a directory. A directory that does not exist has none.
    pub fn list(&self) -> Result<Vec<Entry>, TargetError> {
        let entries = match self {
            Self::Directory(dir) => directory::list(dir),
            Self::Bucket(bucket) => bucket.list(),
        };
        let mut entries = entries.map_err(failed("list", &self.location("")))?;
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    /// Fails if there is no such file.
    pub fn delete(&self, name: &str) -> Result<(), TargetError> {
        self.with_file("delete", name, || match self {
            Self::Directory(dir) => std::fs::remove_file(dir.join(name)),
            Self::Bucket(bucket) => bucket.delete(name),
        })
    }

    fn with_file<T>(
        &self,
        operation: &'static str,
        name: &str,
        work: impl FnOnce() -> io::Result<T>,
    ) -> Result<T, TargetError> {
        let is_flat = !matches!(name, "" | "." | "..") && !name.contains('/');
        let result = if is_flat { work() } else { Err(invalid_name()) };
        result.map_err(failed(operation, &self.location(name)))
    }
}

impl std::fmt::Display for Target {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.location(""))
    }
}

fn invalid_name() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, "expected the name of a file, without a directory")
}

fn failed(operation: &'static str, location: &str) -> impl FnOnce(io::Error) -> TargetError {
    move |cause| TargetError { operation, location: location.to_owned(), cause }
}

impl Writer {
    /// Makes the file durable and visible, and returns its size. Fails if any write has failed.
    pub fn commit(self) -> Result<u64, TargetError> {
        let committed = match self.has_failed {
            true => Err(io::Error::other("an earlier write failed")),
            false => self.upload.commit(),
        };
        committed.map(|()| self.bytes).map_err(failed("write", &self.location))
    }
}

impl Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.upload.write_all(bytes).inspect_err(|_| self.has_failed = true);
        written.map_err(failed("write", &self.location))?;
        self.bytes += bytes.len() as u64;
        Ok(bytes.len())
    }

    /// Does nothing, because nothing is visible before the commit.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Reader {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        Ok(self.input.read(into).map_err(failed("read", &self.location))?)
    }
}

const MAX_RESERVE_BYTES: u64 = 1 << 30;

/// The free space that a snapshot needs. It leaves 5% of the file system or 1 GiB, whichever is less.
pub(crate) fn required_bytes(snapshot_bytes: u64, total_bytes: u64) -> u64 {
    snapshot_bytes + (total_bytes / 20).min(MAX_RESERVE_BYTES)
}
