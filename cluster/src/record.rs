//! `<data-dir>/cluster.json`: what a server remembers outside its store.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use skiff_kit::pki::{PkiError, write_private};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Record {
    /// False until the first start has served the API. Until then, an empty store is expected.
    pub created: bool,
    pub external_datastore: bool,
    /// The ID of the cluster, if this server joined it. That store must have `server.json`.
    pub joined: Option<u64>,
    /// The node name and API address of the last start.
    pub name: String,
    pub address: Option<SocketAddr>,
    /// The epoch of the last start.
    pub epoch: u64,
    /// The highest epoch that this server has seen.
    pub newest_epoch: u64,
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("cluster.json")
}

/// An empty file in the store's directory, which says that the store belongs to the keys in `tls`.
/// It shows their loss even if the record is lost with them.
pub fn keys_marker(data_dir: &Path) -> PathBuf {
    data_dir.join("store/has-keys")
}

impl Record {
    /// `None` if the file is missing or damaged.
    pub fn load(data_dir: &Path) -> Option<Self> {
        let path = path(data_dir);
        let parsed = serde_json::from_slice(&std::fs::read(&path).ok()?);
        parsed.inspect_err(|error| tracing::warn!("rebuilding {}: {error}", path.display())).ok()
    }

    /// Writes the file only if `change` changes it.
    pub fn update(data_dir: &Path, change: impl FnOnce(&mut Self)) -> Result<(), PkiError> {
        let before = Self::load(data_dir);
        let mut record = before.clone().unwrap_or(Self { created: true, ..Self::default() });
        change(&mut record);
        if before.as_ref() == Some(&record) {
            return Ok(());
        }
        let text = serde_json::to_string_pretty(&record).unwrap_or_default();
        write_private(&path(data_dir), text.as_bytes())
    }
}
