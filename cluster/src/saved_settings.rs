//! The settings that a server passes on to a cluster that is restored from its snapshots.
//!
//! Both files are in the store's directory, so they are moved aside and deleted together with the store.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use skiff_kit::pki::{PkiError, write_private};

/// In the store's directory, and among the files of a snapshot.
pub const FILE: &str = "settings.json";
const RESTORED_FILE: &str = "restored-settings.yaml";
const RESTORED_HEADER: &str = "# The settings of the cluster that this one was restored from.\n\
    # The server's flags and its configuration file take precedence.\n";

/// Both maps have the keys and values of a configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedSettings {
    /// The address ranges, the DNS domain, and the other cluster-wide settings that are not at their default.
    pub cluster: BTreeMap<String, String>,
    /// The server's other settings, without credentials. A restore only lists them, because they name
    /// files and outside systems.
    pub server: BTreeMap<String, String>,
}

pub fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("store").join(FILE)
}

/// A configuration file with the lowest precedence, which only a restored server has.
pub fn restored_path(data_dir: &Path) -> PathBuf {
    data_dir.join("store").join(RESTORED_FILE)
}

/// Settings as the lines of a configuration file.
pub fn to_lines(settings: &BTreeMap<String, String>) -> Vec<String> {
    let line = |(key, value): (&String, &String)| {
        let text = format!("{key}: {}", serde_json::Value::from(&**value));
        text.replace(char::is_control, " ")
    };
    settings.iter().map(line).collect()
}

pub fn write_restored(
    data_dir: &Path,
    settings: &BTreeMap<String, String>,
) -> Result<(), PkiError> {
    let text = format!("{RESTORED_HEADER}{}\n", to_lines(settings).join("\n"));
    write_private(&restored_path(data_dir), text.as_bytes())
}

impl SavedSettings {
    pub fn from_json(json: &[u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }

    /// Those of the last successful start, or of the snapshot that was restored since.
    pub fn load(data_dir: &Path) -> Option<Self> {
        Self::from_json(&std::fs::read(path(data_dir)).ok()?)
    }

    /// Writes the file only if it differs.
    pub fn save(&self, data_dir: &Path) -> Result<(), PkiError> {
        if Self::load(data_dir).as_ref() == Some(self) {
            return Ok(());
        }
        write_private(&path(data_dir), &serde_json::to_vec_pretty(self).unwrap_or_default())
    }
}
