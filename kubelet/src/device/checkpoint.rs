//! What the device manager keeps on disk. A pod's allocations are in its own directory, so they
//! are removed with it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::Serialize;
use serde::de::DeserializeOwned;
use skiff_host::file::{self, Survives};
use skiff_kit::bounded;

use super::plan::Allocation;

const MAX_BYTES: usize = 16 << 20;

/// The names of all resources that plugins have registered.
pub fn resources_file(root: &Path) -> PathBuf {
    root.join("device-resources.json")
}

pub fn pod_file(root: &Path, uid: &str) -> PathBuf {
    root.join("pods").join(uid).join("devices.json")
}

pub fn read_pods(root: &Path) -> BTreeMap<String, Vec<Allocation>> {
    let dirs = fs::read_dir(root.join("pods")).into_iter().flatten().flatten();
    let uids = dirs.filter_map(|dir| dir.file_name().into_string().ok());
    uids.filter_map(|uid| read(&pod_file(root, &uid)).map(|found| (uid, found))).collect()
}

pub fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    let read = bounded::read(path, MAX_BYTES).and_then(|json| Ok(serde_json::from_slice(&json)?));
    read.inspect_err(|why| {
        if why.kind() != io::ErrorKind::NotFound {
            tracing::warn!("ignoring the device checkpoint {}: {why}", path.display());
        }
    })
    .ok()
}

/// Replaces the file atomically.
pub fn write(path: &Path, content: &impl Serialize) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    file::replace(path, &serde_json::to_vec(content)?, 0o644, Survives::PowerCut)
}
