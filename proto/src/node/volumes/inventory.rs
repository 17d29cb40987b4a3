//! The response to [`Request::Inventory`](super::Request::Inventory), as JSON.

use serde::{Deserialize, Serialize};

use crate::storage::TrashEntry;
use crate::{ObjectReference, Timestamp, fnv};

const DIRECTORY_ID_PREFIX: &str = "dir-";

/// The volume data that one node has.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Inventory {
    /// `None` for a node of a release that lists only its trash.
    pub directories: Option<Vec<VolumeDirectory>>,
    pub trash: Vec<TrashEntry>,
    pub disks: Vec<DiskSpace>,
    /// What these have is missing from the other fields.
    pub unreadable: Vec<UnreadableDisk>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct VolumeDirectory {
    /// The `volumeHandle` that leads to it.
    pub handle: String,
    /// The PersistentVolume that it was created for. Empty if the node has no record of that.
    pub volume: String,
    pub claim: Option<ObjectReference>,
    /// `None` unless it was measured.
    pub bytes: Option<u64>,
    /// The newest modification time of its files. `None` unless it was measured.
    pub modified: Option<Timestamp>,
}

/// The file system of one volumes directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DiskSpace {
    /// `None` for `<data-dir>/volumes`.
    pub node_path: Option<String>,
    /// The same for all directories of a node that share a file system.
    pub device: u64,
    pub available_bytes: u64,
    /// How much can be written before the node erases entries of its trash early.
    pub spare_bytes: u64,
    /// What erasing the trash would free.
    pub trash_bytes: u64,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct UnreadableDisk {
    pub node_path: Option<String>,
    pub error: String,
}

impl VolumeDirectory {
    /// Names a directory in commands and in requests. It cannot be the ID of an entry in the trash.
    pub fn id(node: &str, handle: &str) -> String {
        let hash = fnv::hash64(format!("{node} {handle}"));
        format!("{DIRECTORY_ID_PREFIX}{:010x}", (hash ^ (hash >> 40)) & 0xff_ffff_ffff)
    }

    pub fn is_id(text: &str) -> bool {
        text.strip_prefix(DIRECTORY_ID_PREFIX)
            .is_some_and(|hash| hash.len() == 10 && hash.bytes().all(|c| c.is_ascii_hexdigit()))
    }
}
