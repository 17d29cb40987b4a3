//! The copies of each claim's data: the live one, and those in retained volumes, in trashes, in
//! directories that no volume uses, and in backups.
//!
//! The API server computes the list with [`collect`], and serves it as `namespaces/NAME/copies`. Every
//! command that chooses, replaces or erases a copy reads it from there.

mod catalog;
mod collect;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::fmt;

use serde::{Deserialize, Serialize};

pub use self::catalog::{BackupPlace, Catalog, CatalogBackup, SavedClaim};
pub use self::collect::{NodeReport, Observed, collect};
use crate::node::volumes::DiskSpace;
use crate::{ObjectKey, Timestamp};

/// Of a Namespace. For all namespaces, the nodes do not measure their directories.
pub const SUBRESOURCE: &str = "copies";

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Copies {
    /// Sorted by namespace and name. It also has deleted claims of which a copy exists.
    pub claims: Vec<ClaimCopies>,
    pub disks: Vec<NodeDisk>,
    /// The nodes and disks that may have further copies.
    pub unchecked: Vec<Unchecked>,
    /// The nodes that have not reported since the cluster was restored.
    pub silent_nodes: Vec<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct NodeDisk {
    pub node: String,
    #[serde(flatten)]
    pub space: DiskSpace,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Unchecked {
    pub node: String,
    pub message: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClaimCopies {
    pub namespace: String,
    pub name: String,
    /// Empty for a deleted claim.
    pub uid: String,
    pub state: ClaimState,
    /// The node that the claim's volume names.
    pub node: String,
    /// The newest is first.
    pub copies: Vec<DataCopy>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ClaimState {
    /// The claim has its data.
    Present,
    /// No pod has used it, or it is not bound to a `skiff-local` volume.
    Unused,
    Deleted,
    /// The claim's PersistentVolume was deleted.
    VolumeDeleted,
    /// Its node responds, and lacks the directory.
    DirectoryMissing,
    /// Its Node was deleted.
    NodeDeleted,
    /// Its node is one of [`Copies::silent_nodes`].
    NodeSilent,
    /// Its node or its disk cannot be read, or the volume has just changed.
    #[default]
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct DataCopy {
    pub kind: CopyKind,
    /// The name of a volume or a backup, or the ID of a directory or of an entry in a trash.
    pub id: String,
    /// Empty for a backup.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// The `volumeHandle` that the copy has or had. Empty for a backup.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub handle: String,
    /// The claim that had this data. An earlier claim of the same name has another UID.
    #[serde(rename = "claimUID")]
    pub claim_uid: String,
    pub bytes: Option<u64>,
    /// The newest modification time of its files, if that was measured.
    pub modified: Option<Timestamp>,
    /// When the copy was made, or went to the trash.
    pub taken: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<BackupPlace>,
}

/// Of two copies with the same time, the one with the earlier kind counts as newer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CopyKind {
    /// In the claim's volume.
    Live,
    /// In a directory that no PersistentVolume names, as after the restore of a snapshot.
    Unattached,
    /// In the trash, because its claim was deleted.
    Deleted,
    /// In the trash, because a restore or an undelete gave the claim other files.
    Replaced,
    /// In the trash of the node that the claim has left.
    Moved,
    /// In a PersistentVolume whose claim was deleted.
    Retained,
    Backup,
    /// A kind of a later release.
    #[default]
    #[serde(other)]
    Other,
}

impl Copies {
    pub fn of(&self, claim: &ObjectKey) -> Option<&ClaimCopies> {
        self.claims.iter().find(|of| of.namespace == claim.namespace && of.name == claim.name)
    }

    /// The disk with this node's volumes, or with those in a `nodePath`.
    pub fn disk(&self, node: &str, node_path: Option<&str>) -> Option<&DiskSpace> {
        let is_it =
            |disk: &&NodeDisk| disk.node == node && disk.space.node_path.as_deref() == node_path;
        self.disks.iter().find(is_it).map(|disk| &disk.space)
    }
}

impl ClaimState {
    /// True if the claim is bound to a volume that has no data, which a restore can give it again.
    pub fn is_lost(self) -> bool {
        matches!(self, Self::DirectoryMissing | Self::NodeDeleted | Self::NodeSilent)
    }
}

impl ClaimCopies {
    pub fn key(&self) -> ObjectKey {
        ObjectKey::new(&self.namespace, &self.name)
    }

    pub fn live(&self) -> Option<&DataCopy> {
        self.copies.iter().find(|copy| copy.kind == CopyKind::Live)
    }

    /// The copies that have later writes than `chosen`, the newest first.
    pub fn newer_than<'a>(&'a self, chosen: &'a DataCopy) -> impl Iterator<Item = &'a DataCopy> {
        self.copies.iter().filter(move |copy| copy.is_newer_than(chosen))
    }

    /// Adds a copy unless the list has it.
    pub fn insert(&mut self, copy: DataCopy) {
        let is_known = |known: &DataCopy| {
            known.kind == copy.kind && known.id == copy.id && known.node == copy.node
        };
        if !self.copies.iter().any(is_known) {
            self.copies.push(copy);
            self.copies.sort_by_key(|copy| (Reverse(copy.rank()), copy.kind, Reverse(copy.taken)));
        }
    }

    /// Why the claim has no data, as the end of a sentence.
    pub fn cause(&self) -> Option<String> {
        let node = &self.node;
        match self.state {
            ClaimState::DirectoryMissing => Some(format!("node {node} lacks its directory")),
            ClaimState::NodeDeleted => Some(format!("its node {node} was deleted")),
            ClaimState::NodeSilent => {
                Some(format!("its node {node} has not reported since the restore"))
            }
            ClaimState::VolumeDeleted => Some("its PersistentVolume was deleted".to_owned()),
            _ => None,
        }
    }
}

impl DataCopy {
    /// The last write that the copy has. Earlier releases recorded only when they took it.
    pub fn time(&self) -> Option<Timestamp> {
        self.modified.or(self.taken)
    }

    /// A directory that was not measured may have any write, so it ranks above all others.
    fn rank(&self) -> (bool, Option<Timestamp>) {
        (self.time().is_none(), self.time())
    }

    pub fn is_newer_than(&self, other: &Self) -> bool {
        self.rank() > other.rank()
    }

    pub fn is_in_trash(&self) -> bool {
        matches!(self.kind, CopyKind::Deleted | CopyKind::Replaced | CopyKind::Moved)
    }

    /// True if `skiff volume undelete` accepts its ID.
    pub fn can_undelete(&self) -> bool {
        self.is_in_trash() || self.kind == CopyKind::Unattached
    }
}

/// Such as `the entry k3v9x2qa in the trash of node n1 (last written 2027-01-01T09:30:12Z)`.
impl fmt::Display for DataCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, node, .. } = self;
        let what = match self.kind {
            CopyKind::Live => format!("the claim's volume on node {node}"),
            CopyKind::Unattached => format!("the directory {id} on node {node}"),
            CopyKind::Retained => format!("the retained volume {id} on node {node}"),
            CopyKind::Backup => format!("the backup {id}"),
            CopyKind::Other => format!("the copy {id}"),
            _ => format!("the entry {id} in the trash of node {node}"),
        };
        f.write_str(&what.replace(char::is_control, " "))?;
        let seconds = |time: Timestamp| Timestamp::seconds(time.system_time());
        match (self.modified, self.taken) {
            (Some(modified), _) => write!(f, " (last written {})", seconds(modified)),
            (None, Some(taken)) => write!(f, " (from {})", seconds(taken)),
            (None, None) => Ok(()),
        }
    }
}

impl fmt::Display for Unchecked {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = format!("node {}: {}", self.node, self.message);
        f.write_str(&text.replace(char::is_control, " "))
    }
}
