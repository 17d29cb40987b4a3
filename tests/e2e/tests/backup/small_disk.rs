//! A file system that a test can fill.

use std::path::Path;
use std::process::Command;

use skiff_e2e::cluster::folder;

const FILLER: &str = "filler";

/// Unmounted when it is dropped.
pub struct SmallDisk(tempfile::TempDir);

impl SmallDisk {
    pub fn new(mebibytes: u32) -> Self {
        let disk = Self(folder());
        disk.sh(&format!("mount -t tmpfs -o size={mebibytes}m,mode=755 tmpfs ."));
        disk
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    fn sh(&self, script: &str) {
        let done = Command::new("sh").args(["-ec", script]).current_dir(self.path()).output();
        assert!(done.as_ref().is_ok_and(|done| done.status.success()), "{script}: {done:?}");
    }

    pub fn fill_until(&self, free_bytes: u64) {
        self.sh(&format!("fallocate -l $(($(stat -f -c '%a * %S' .) - {free_bytes})) {FILLER}"));
    }

    /// Undoes `fill_until`.
    pub fn free(&self) {
        self.sh(&format!("rm -f {FILLER}"));
    }

    pub fn erase(&self) {
        self.sh("find . -mindepth 1 -delete");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(self.path()).status();
    }
}
