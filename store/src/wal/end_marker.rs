//! An empty file whose name records the log's newest segment and that segment's size. Without it, a
//! log that has lost its end looks like one that was written no further.
//!
//! The marker is renamed after the segment's first sync, and is not synced itself. After a power
//! loss it may name an older segment, but never one that was not on disk.

use std::io;
use std::path::{Path, PathBuf};

use super::disk::Disk;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct EndMarker {
    pub segment: u64,
    pub size_bytes: u64,
}

impl EndMarker {
    pub fn parse(path: &Path) -> Option<Self> {
        let (segment, size) = path.file_name()?.to_str()?.strip_prefix("end-")?.split_once('-')?;
        Some(Self {
            segment: u64::from_str_radix(segment, 16).ok()?,
            size_bytes: size.parse().ok()?,
        })
    }

    fn path(self, directory: &Path) -> PathBuf {
        directory.join(format!("end-{:016x}-{}", self.segment, self.size_bytes))
    }

    /// Replaces any other marker.
    pub fn write(self, disk: &dyn Disk, directory: &Path) -> io::Result<()> {
        let path = self.path(directory);
        let mut others = disk.list(directory)?;
        others.retain(|other| *other != path && Self::parse(other).is_some());
        if !disk.exists(&path) {
            match others.pop() {
                Some(previous) => disk.rename(&previous, &path)?,
                None => drop(disk.create(&path, 0)?),
            }
        }
        others.iter().try_for_each(|other| disk.remove(other))
    }
}
