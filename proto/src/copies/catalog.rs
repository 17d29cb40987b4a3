//! The cluster's record of its backups and of the claims in each, which needs no access to their place.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{CopyKind, DataCopy};
use crate::Timestamp;

/// Half of what a ConfigMap may hold.
const MAX_BYTES: usize = 512 << 10;

/// The ConfigMap `kube-system/skiff-backup-catalog`, with one JSON value for each backup.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Catalog {
    /// The oldest is first.
    pub backups: Vec<CatalogBackup>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct CatalogBackup {
    /// Random. A later backup can have the same name, but not the same ID.
    pub id: String,
    pub name: String,
    pub created: Timestamp,
    pub place: BackupPlace,
    /// It was recorded before its commit, and is not known to exist.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub pending: bool,
    /// By `NAMESPACE/NAME`.
    pub claims: BTreeMap<String, SavedClaim>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedClaim {
    pub uid: String,
    pub bytes: u64,
    pub modified: Option<Timestamp>,
}

/// What a command needs to find a backup, except for credentials. It has a directory or a bucket.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BackupPlace {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dir: Option<String>,
    /// The server that has the directory, unless it is on a network file system.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bucket: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub folder: Option<String>,
    /// Only if it does not contain the bucket's name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub endpoint: Option<String>,
    /// Of the server that recorded the backup, unless it is the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_dir: Option<String>,
    pub encrypted: bool,
}

impl BackupPlace {
    /// True if both name one directory or one folder of a bucket.
    pub fn is_same(&self, other: &Self) -> bool {
        self.dir == other.dir
            && self.server == other.server
            && self.bucket == other.bucket
            && self.folder == other.folder
            && self.endpoint == other.endpoint
    }
}

impl CatalogBackup {
    pub fn copy(&self, saved: &SavedClaim) -> DataCopy {
        DataCopy {
            kind: CopyKind::Backup,
            id: self.name.clone(),
            claim_uid: saved.uid.clone(),
            bytes: Some(saved.bytes),
            modified: saved.modified,
            taken: Some(self.created),
            place: Some(self.place.clone()),
            ..DataCopy::default()
        }
    }
}

impl Catalog {
    pub const NAMESPACE: &str = "kube-system";
    pub const NAME: &str = "skiff-backup-catalog";

    /// Ignores the values that are not backups.
    pub fn from_data(data: &BTreeMap<String, String>) -> Self {
        let parsed = data.values().filter_map(|json| serde_json::from_str(json).ok());
        let mut backups: Vec<CatalogBackup> = parsed.collect();
        backups.retain(|backup| !backup.id.is_empty());
        backups.sort_by_key(|backup| backup.created);
        Self { backups }
    }

    /// If the claims of all backups do not fit, the oldest backups lose theirs.
    pub fn to_data(&self) -> BTreeMap<String, String> {
        let to_json = |backup: &CatalogBackup| serde_json::to_string(backup).unwrap_or_default();
        let mut data = BTreeMap::new();
        let mut free_bytes = MAX_BYTES;
        for backup in self.backups.iter().rev() {
            let mut json = to_json(backup);
            if json.len() > free_bytes {
                json = to_json(&CatalogBackup { claims: BTreeMap::new(), ..backup.clone() });
            }
            let Some(left) = free_bytes.checked_sub(json.len()) else { break };
            free_bytes = left;
            data.insert(format!("{:016x}", crate::fnv::hash64(&backup.id)), json);
        }
        data
    }

    pub fn has(&self, id: &str) -> bool {
        self.backups.iter().any(|backup| backup.id == id)
    }

    /// Replaces the record with the same ID.
    pub fn insert(&mut self, backup: CatalogBackup) {
        self.backups.retain(|known| known.id != backup.id);
        self.backups.push(backup);
        self.backups.sort_by_key(|backup| backup.created);
    }
}
