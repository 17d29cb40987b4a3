//! The space on each file system that this process frees by itself when the disk fills up.
//!
//! The trash of volumes sets it, and image pulls read it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

/// For each owner, the bytes by device.
static BYTES: Mutex<BTreeMap<PathBuf, BTreeMap<u64, u64>>> = Mutex::new(BTreeMap::new());

/// Replaces the amounts of `owner`, which is the directory that identifies the caller.
pub fn set(owner: &Path, bytes_by_device: BTreeMap<u64, u64>) {
    BYTES.lock().insert(owner.to_owned(), bytes_by_device);
}

/// The amount on the file system of `dir`.
pub fn bytes(dir: &Path) -> u64 {
    let device = device(dir);
    let owners = BYTES.lock();
    owners.values().filter_map(|devices| devices.get(&device).copied()).fold(0, u64::saturating_add)
}

/// The file system that has `dir`, or would have it.
pub fn device(dir: &Path) -> u64 {
    dir.ancestors().find_map(|dir| fs::metadata(dir).ok()).map_or(0, |found| found.dev())
}
