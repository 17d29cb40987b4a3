//! Finds out from change times which entries changed during a scan, and which cannot change unnoticed.

use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::MetadataExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use crate::sink::{Stamp, Time};

/// The kernel takes file times from a clock that advances at least this often.
const CLOCK_TICK: Duration = Duration::from_millis(10);
/// Some file systems store only whole seconds.
const SETTLED_AFTER_SECONDS: i64 = 2;

/// The start of a scan. If no entry has changed since then, the copy is the tree as it was at that time.
#[derive(Debug, Clone, Copy)]
pub struct Start(Time);

impl Start {
    /// Waits briefly, so that the times of earlier and later changes differ.
    pub fn now() -> Self {
        let start = now();
        std::thread::sleep(2 * CLOCK_TICK);
        Self(start)
    }

    pub fn stamp(self, found: &Metadata) -> Stamp {
        let changed = change_time(found);
        let is_settled = changed.seconds < self.0.seconds - SETTLED_AFTER_SECONDS;
        Stamp { inode: found.ino(), links: found.nlink(), changed: is_settled.then_some(changed) }
    }

    /// Call it after reading the entry. A time in the future is from before the clock was set back.
    pub fn has_changed(self, handle: &File) -> io::Result<bool> {
        let changed = change_time(&handle.metadata()?);
        Ok(self.0 < changed && changed <= now())
    }
}

fn now() -> Time {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Time { seconds: now.as_secs().cast_signed(), nanos: now.subsec_nanos() }
}

fn change_time(found: &Metadata) -> Time {
    Time { seconds: found.ctime(), nanos: found.ctime_nsec() as u32 }
}

/// A write to a mapped page updates the file's times only if the page is clean. This starts writing the
/// dirty pages to the disk, so that the next write is noticed.
pub fn clean_mapped_pages(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE | libc::SYNC_FILE_RANGE_WRITE;
    // SAFETY: The call takes no pointers, and the descriptor is open.
    match unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// By the inode of a copy: the stamp of its original, and whether that changed during the copy.
pub type Originals = BTreeMap<u64, (Stamp, bool)>;
