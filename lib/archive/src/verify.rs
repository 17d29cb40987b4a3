//! Reads an unpacked directory back from its disk, and compares it with its archive.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::fs::{File, Metadata};
use std::io;
use std::num::NonZeroU64;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use crc32fast::Hasher;
use rustix::fs::{self, Advice, Mode, OFlags};
use skiff_host::tree::{self, AtMount};

use crate::error::Error;
use crate::limits::MAX_EXTENT_BYTES;
use crate::pack::next_data;

/// The disk reads this many files ahead, so that small files do not wait for it one by one.
const PREFETCHED_FILES: usize = 64;

/// A checksum of the names, contents, link targets, owners and modes in a directory. It does not depend
/// on the order of the entries, or on where a file system leaves holes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Digest(u64);

impl Digest {
    pub(crate) fn add(&mut self, bytes: &[u8]) {
        self.0 = self.0.wrapping_add(u64::from(crc32fast::hash(bytes)) + 1);
    }

    pub(crate) fn add_owner(&mut self, mode: u32, uid: u32, gid: u32) {
        self.add([mode & 0o7777, uid, gid].map(u32::to_le_bytes).as_flattened());
    }

    pub(crate) fn add_content(&mut self, mut content: Content, size: u64) {
        content.update(size, &size.to_le_bytes());
        self.add(&content.crc.to_le_bytes());
    }
}

/// The CRC-32 of a file, in which holes count as zeros.
#[derive(Default)]
pub(crate) struct Content {
    crc: u32,
    pub end: u64,
}

impl Content {
    pub fn update(&mut self, offset: u64, data: &[u8]) {
        if offset > self.end {
            // This advances the CRC's inverted register over zeros, in logarithmic time.
            let mut register = Hasher::new_with_initial(!self.crc);
            register.combine(&Hasher::new_with_initial_len(0, offset - self.end));
            self.crc = !register.finalize();
        }
        let mut hasher = Hasher::new_with_initial(self.crc);
        hasher.update(data);
        (self.crc, self.end) = (hasher.finalize(), offset.saturating_add(data.len() as u64));
    }
}

/// Fails unless `root` has what [`unpack`](crate::unpack) has written. Call [`sync`](crate::sync) first:
/// only then can the cached contents be dropped, so that they are read from the disk.
pub fn verify(root: &Path, expected: Digest) -> Result<(), Error> {
    let mut verifier = Verifier { buffer: vec![0; MAX_EXTENT_BYTES], ..Verifier::default() };
    let mut read = || {
        let metadata = root.metadata()?;
        verifier.digest.add_owner(metadata.mode(), metadata.uid(), metadata.gid());
        tree::walk(root, AtMount::Fail, |parent, name, found| verifier.entry(parent, name, found))?;
        verifier.read_until(0)
    };
    read().map_err(Error::file("verify", root))?;
    if verifier.digest == expected { Ok(()) } else { Err(Error::Differs(root.to_owned())) }
}

#[derive(Default)]
struct Verifier {
    digest: Digest,
    /// By inode: how many of its hard links are still to come.
    unseen_links: BTreeMap<u64, u64>,
    prefetched: VecDeque<(File, Metadata)>,
    buffer: Vec<u8>,
}

impl Verifier {
    fn entry(&mut self, parent: &OwnedFd, name: &OsStr, metadata: &Metadata) -> io::Result<()> {
        self.digest.add(name.as_bytes());
        if !metadata.is_dir() && metadata.nlink() > 1 {
            let unseen = self.unseen_links.remove(&metadata.ino());
            let remaining = unseen.unwrap_or(metadata.nlink()) - 1;
            self.unseen_links.extend((remaining > 0).then_some((metadata.ino(), remaining)));
            if unseen.is_some() {
                return Ok(());
            }
        }
        self.digest.add_owner(metadata.mode(), metadata.uid(), metadata.gid());
        if metadata.is_symlink() {
            self.digest.add(fs::readlinkat(parent, name, Vec::new())?.as_bytes());
        } else if metadata.is_file() {
            let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NOATIME | OFlags::CLOEXEC;
            let file = File::from(fs::openat(parent, name, flags, Mode::empty())?);
            fs::fadvise(&file, 0, None, Advice::DontNeed)?;
            fs::fadvise(&file, 0, NonZeroU64::new(MAX_EXTENT_BYTES as u64), Advice::WillNeed)?;
            self.prefetched.push_back((file, metadata.clone()));
        }
        self.read_until(PREFETCHED_FILES)
    }

    /// Reads the oldest prefetched files until `left` remain.
    fn read_until(&mut self, left: usize) -> io::Result<()> {
        for (file, metadata) in self.prefetched.drain(..self.prefetched.len().saturating_sub(left))
        {
            let (size, mut content) = (metadata.len(), Content::default());
            let is_sparse = metadata.blocks().saturating_mul(512) < size;
            while content.end < size {
                let data = if is_sparse { next_data(&file, content.end)? } else { Some((0, size)) };
                let Some((start, end)) = data else { break };
                for offset in (start..end).step_by(MAX_EXTENT_BYTES) {
                    let length = (end - offset).min(MAX_EXTENT_BYTES as u64) as usize;
                    file.read_exact_at(&mut self.buffer[..length], offset)?;
                    content.update(offset, &self.buffer[..length]);
                }
            }
            self.digest.add_content(content, size);
        }
        Ok(())
    }
}
