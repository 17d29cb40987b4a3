//! Disk space that is set aside, so that containerd and the store can still carry out and record an
//! eviction when a pod has filled the disk.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use nix::fcntl::{FallocateFlags, fallocate};

/// The store rejects writes while less than 32 MiB are free.
pub const RESERVE_BYTES: i64 = 48 << 20;

pub struct Reserve {
    path: PathBuf,
    /// True after a failure too, so that an unsupported file system is not tried again.
    is_settled: bool,
}

impl Reserve {
    pub fn new(directory: &Path) -> Self {
        let path = directory.join("disk-reserve");
        let is_settled = fs::metadata(&path).is_ok_and(|file| file.len() == RESERVE_BYTES as u64);
        Self { path, is_settled }
    }

    /// Creates the file if it takes at most a quarter of `spare_bytes`. No data is written.
    pub fn restore(&mut self, spare_bytes: i64) {
        if self.is_settled || spare_bytes < 4 * RESERVE_BYTES {
            return;
        }
        let allocated = File::create(&self.path).and_then(|file| {
            fallocate(&file, FallocateFlags::empty(), 0, RESERVE_BYTES).map_err(io::Error::from)
        });
        if let Err(error) = allocated {
            tracing::info!(path = %self.path.display(), "cannot reserve disk space for evictions: {error}");
            self.release();
        }
        self.is_settled = true;
    }

    pub fn release(&mut self) {
        // It may not exist.
        let _ = fs::remove_file(&self.path);
        self.is_settled = false;
    }
}
