//! Where a node keeps its volumes, and how full its disks may get.

use std::path::{Path, PathBuf};
use std::time::Duration;

use skiff_host::disk::Disks;
use skiff_kit::amount::Amount;

pub const TRASH_RETENTION: Duration = Duration::from_secs(24 * 3600);

#[derive(Debug, Clone)]
pub struct Config {
    pub node_name: String,
    /// Has the records of directories and moves. It is an entry of the data directory.
    pub root_dir: PathBuf,
    /// Has the volumes without a `nodePath`.
    pub volumes_dir: PathBuf,
    /// How long a deleted volume stays in the trash, unless its StorageClass sets a time.
    pub trash_retention: Duration,
    /// The trash shrinks before a disk reaches one of these.
    pub thresholds: Vec<Threshold>,
}

/// What a file system can run out of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    Storage,
    Inodes,
}

/// The node evicts workloads when less than this is available on the file system of `dir`.
#[derive(Debug, Clone)]
pub struct Threshold {
    pub dir: PathBuf,
    pub resource: Resource,
    pub amount: Amount,
}

impl Config {
    /// The default layout of a data directory, without thresholds.
    pub fn new(node_name: &str, data_dir: &Path) -> Self {
        Self {
            node_name: node_name.to_owned(),
            root_dir: data_dir.join("kubelet"),
            volumes_dir: data_dir.join("volumes"),
            trash_retention: TRASH_RETENTION,
            thresholds: Vec::new(),
        }
    }

    /// The disks of the data directory.
    pub fn disks(&self) -> Disks {
        Disks::of(skiff_host::file::parent(&self.root_dir))
    }
}
