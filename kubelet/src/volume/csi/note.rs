//! What is written in a volume's folder: enough to take it down when its pod is long forgotten.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use skiff_host::file::{self, Survives};
use skiff_proto::grpc::csi::v1::VolumeCapability;

use super::{Csi, gone};
use crate::volume::{children, folder_name};

/// Upstream's name.
const FILE: &str = "vol_data.json";
/// The temporary file of earlier releases.
const FRESH: &str = "vol_data.new";
const PUBLISHED: &str = "published";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Note {
    /// Of the kubelet.
    pub root: PathBuf,
    pub driver: String,
    pub handle: String,
    /// The pod and its volume, as the staged volume knows them.
    pub user: String,
    pub is_staged: bool,
    /// Not of this pod alone.
    pub is_persistent: bool,
    pub capability: VolumeCapability,
    #[serde(default)]
    pub read_only: bool,
}

impl Note {
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        file::replace(&dir.join(FILE), &serde_json::to_vec(self)?, 0o644, Survives::PowerCut)
    }

    /// `None`: nothing was begun.
    pub fn read(dir: &Path) -> io::Result<Option<Self>> {
        match fs::read(dir.join(FILE)) {
            Ok(text) => Ok(Some(serde_json::from_slice(&text)?)),
            Err(why) if why.kind() == ErrorKind::NotFound => Ok(None),
            Err(why) => Err(why),
        }
    }
}

/// The place that the driver gets. It makes it itself.
pub fn target(dir: &Path) -> PathBuf {
    dir.join("mount")
}

pub fn is_published(dir: &Path) -> bool {
    dir.join(PUBLISHED).exists()
}

/// `expanded_bytes` is the size that the volume was expanded to while it was mounted, or 0.
pub fn set_published(dir: &Path, expanded_bytes: i64) -> io::Result<()> {
    fs::write(dir.join(PUBLISHED), expanded_bytes.to_string())
}

pub fn expanded_bytes(dir: &Path) -> Option<i64> {
    fs::read_to_string(dir.join(PUBLISHED)).ok()?.parse().ok()
}

pub fn unset_published(dir: &Path) -> io::Result<()> {
    gone(fs::remove_file(dir.join(PUBLISHED)))
}

pub fn remove(dir: &Path) -> io::Result<()> {
    file::remove(&file::temporary(&dir.join(FILE)))?;
    [PUBLISHED, FRESH, FILE].iter().try_for_each(|file| gone(fs::remove_file(dir.join(file))))
}

/// Those of all pods of this node, with their folders.
pub fn all(root: &Path) -> Vec<(PathBuf, Note)> {
    let kind = PathBuf::from("volumes").join(folder_name(&Csi));
    let pods = children(&root.join("pods")).unwrap_or_default();
    let volumes = pods.iter().flat_map(|pod| children(&pod.join(&kind)).unwrap_or_default());
    volumes.filter_map(|dir| Some((dir.clone(), Note::read(&dir).ok()??))).collect()
}
