//! The entries of a directory tree, as they pass from a disk, a stream or a repository to another.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::FileType;

use crate::error::Error;
use crate::limits::{MAX_DEPTH, MAX_NAME_BYTES, MAX_TARGET_BYTES, MAX_XATTR_BYTES};

/// Receives a tree, depth first. The first entry is the root directory, which has no name.
pub trait Sink {
    /// Starts an entry in the innermost directory that has not ended.
    fn begin(&mut self, entry: &Entry<'_>) -> Result<(), Error>;
    /// Adds data to the current file, in ascending order. Gaps are holes.
    fn data(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Error>;
    /// Ends the innermost entry. It is not called for a [`Kind::HardLink`].
    fn end(&mut self, metadata: &Metadata) -> Result<(), Error>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry<'a> {
    pub name: &'a [u8],
    pub kind: Kind,
    /// Zero unless the file has several hard links.
    pub link_id: u64,
    /// Only [`scan`](crate::scan) provides it.
    pub stamp: Option<Stamp>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    Directory,
    File,
    /// A regular file whose contents the receiver already has.
    Unchanged(Version),
    Symlink(Vec<u8>),
    /// A FIFO, socket or device, with the file type bits of its mode.
    Special {
        file_type: u32,
        device: u64,
    },
    /// Another name of the earlier entry with the same link ID.
    HardLink,
}

/// Identifies an entry on its disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stamp {
    pub inode: u64,
    pub links: u64,
    /// `None` if the last change is so recent that the next one could get the same time.
    pub changed: Option<Time>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time {
    pub seconds: i64,
    pub nanos: u32,
}

/// A regular file has the same contents for as long as it has the same version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub [u8; Self::BYTES]);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Metadata {
    /// Zero for anything but a regular file.
    pub size: u64,
    /// Without the file type.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub accessed: Time,
    pub modified: Time,
    /// Names and values.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    /// The entry changed after [`scan`](crate::scan) began, so the copy may be inconsistent.
    pub has_changed: bool,
}

impl Version {
    pub const BYTES: usize = 32;

    pub fn new(inode: u64, size: u64, changed: Time, modified: Time) -> Self {
        let nanos = |time: Time| {
            time.seconds.wrapping_mul(1_000_000_000).wrapping_add(time.nanos.into()).cast_unsigned()
        };
        let mut bytes = [0; Self::BYTES];
        let fields = [inode, size, nanos(changed), nanos(modified)].map(u64::to_le_bytes);
        bytes.copy_from_slice(fields.as_flattened());
        Self(bytes)
    }
}

impl Entry<'_> {
    pub const ROOT: Self = Self { name: b"", kind: Kind::Directory, link_id: 0, stamp: None };

    /// Fails if the entry cannot be created below `depth` directories, of which the root is one.
    pub fn check(&self, depth: usize) -> Result<(), Error> {
        let name = self.name;
        let is_unsafe = matches!(name, b"" | b"." | b"..") || name.contains(&b'/');
        if depth > 0 && is_unsafe {
            return Err(Error::UnsafeName(Path::new(OsStr::from_bytes(name)).to_owned()));
        }
        let is_valid = match &self.kind {
            Kind::Directory if depth > MAX_DEPTH => {
                return Err(Error::Corrupt("its directories are nested too deeply"));
            }
            Kind::Directory => self.link_id == 0,
            _ if depth == 0 => false,
            Kind::Symlink(target) => {
                (1..MAX_TARGET_BYTES).contains(&target.len()) && !target.contains(&0)
            }
            Kind::Special { file_type, .. } => matches!(
                FileType::from_raw_mode(*file_type),
                FileType::Fifo
                    | FileType::Socket
                    | FileType::CharacterDevice
                    | FileType::BlockDevice
            ),
            Kind::File | Kind::Unchanged(_) | Kind::HardLink => true,
        };
        match is_valid && name.len() <= MAX_NAME_BYTES && !name.contains(&0) {
            true => Ok(()),
            false => Err(Error::Corrupt("an entry has an invalid name, type or target")),
        }
    }
}

impl Metadata {
    pub fn check(&self) -> Result<(), Error> {
        let is_valid_xattr = |(name, value): &(Vec<u8>, Vec<u8>)| {
            (1..=MAX_NAME_BYTES).contains(&name.len())
                && !name.contains(&0)
                && value.len() <= MAX_XATTR_BYTES
        };
        let is_valid = self.uid != u32::MAX
            && self.gid != u32::MAX
            && self.accessed.nanos.max(self.modified.nanos) < 1_000_000_000
            && i64::try_from(self.size).is_ok()
            && self.xattrs.iter().all(is_valid_xattr);
        match is_valid {
            true => Ok(()),
            false => Err(Error::Corrupt("an entry has an invalid owner, time, size or attribute")),
        }
    }
}

/// Passes a tree on, and fails at the next entry or data once `is_interrupted` returns true.
pub struct Interruptible<'a> {
    pub sink: &'a mut dyn Sink,
    pub is_interrupted: &'a dyn Fn() -> bool,
}

impl Interruptible<'_> {
    fn check(&self) -> Result<(), Error> {
        if (self.is_interrupted)() { Err(Error::Interrupted) } else { Ok(()) }
    }
}

impl Sink for Interruptible<'_> {
    fn begin(&mut self, entry: &Entry<'_>) -> Result<(), Error> {
        self.check()?;
        self.sink.begin(entry)
    }

    fn data(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        self.check()?;
        self.sink.data(offset, bytes)
    }

    fn end(&mut self, metadata: &Metadata) -> Result<(), Error> {
        self.sink.end(metadata)
    }
}

/// Stores nothing, and rejects every tree that [`restore`](crate::restore) would reject on any disk.
#[derive(Default)]
pub struct Checker {
    /// For each open entry, the names in it.
    open: Vec<HashSet<Box<[u8]>>>,
    link_ids: HashSet<u64>,
}

impl Sink for Checker {
    fn begin(&mut self, entry: &Entry<'_>) -> Result<(), Error> {
        entry.check(self.open.len())?;
        if self.open.last_mut().is_some_and(|names| !names.insert(entry.name.into())) {
            return Err(Error::Corrupt("a directory has two entries with one name"));
        }
        let is_valid = match entry.kind {
            Kind::Unchanged(_) => return Err(Error::Corrupt("a file has no contents")),
            Kind::HardLink => self.link_ids.contains(&entry.link_id),
            _ => entry.link_id == 0 || self.link_ids.insert(entry.link_id),
        };
        self.open.extend((entry.kind != Kind::HardLink).then(HashSet::new));
        if is_valid { Ok(()) } else { Err(Error::Corrupt("a hard link is invalid")) }
    }

    fn data(&mut self, _: u64, _: &[u8]) -> Result<(), Error> {
        Ok(())
    }

    fn end(&mut self, metadata: &Metadata) -> Result<(), Error> {
        self.open.pop();
        metadata.check()
    }
}
