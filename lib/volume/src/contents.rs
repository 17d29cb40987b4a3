//! The size of a volume's directory, and the time of its last write. All of it blocks.

use std::fs::Metadata;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Instant, SystemTime};

use skiff_host::disk_usage::disk_usage;
use skiff_host::tree::{self, AtMount};
use skiff_proto::Timestamp;

#[derive(Debug, Clone, Copy, Default)]
pub struct Contents {
    pub bytes: u64,
    /// The newest modification time. Restores and moves keep it, so it orders the copies of a claim.
    pub modified: Option<Timestamp>,
}

impl Contents {
    pub fn of(dir: &Path) -> Self {
        Self { bytes: disk_usage(dir).bytes, modified: last_write(dir) }
    }

    /// Fails once `deadline` has passed. It counts each name of a file that has several.
    pub fn before(dir: &Path, deadline: Option<Instant>) -> io::Result<Self> {
        let mut bytes = 0_u64;
        let mut newest = SystemTime::UNIX_EPOCH;
        let mut now = SystemTime::now();
        let mut add = |metadata: &Metadata| {
            bytes = bytes.saturating_add(metadata.blocks() * 512);
            let modified = metadata.modified()?;
            if modified > now {
                now = SystemTime::now();
            }
            // A file that is dated in the future would hide every later write.
            if modified <= now {
                newest = newest.max(modified);
            }
            if deadline.is_some_and(|deadline| Instant::now() > deadline) {
                return Err(io::ErrorKind::TimedOut.into());
            }
            Ok(())
        };
        add(&dir.symlink_metadata()?)?;
        tree::walk(dir, AtMount::Skip, |_, _, metadata| add(metadata))?;
        let is_dated = newest > SystemTime::UNIX_EPOCH;
        Ok(Self { bytes, modified: is_dated.then(|| Timestamp::micros(newest)) })
    }
}

/// `None` if the directory cannot be read.
pub fn last_write(dir: &Path) -> Option<Timestamp> {
    Contents::before(dir, None).ok()?.modified
}
