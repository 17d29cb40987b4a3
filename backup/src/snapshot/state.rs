//! `<data-dir>/snapshots.json`. Losing it costs two needless snapshots.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::{Deserialize, Serialize};
use skiff_proto::Timestamp;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct State {
    /// The release that last ran on the data directory. Empty for the releases that did not record it.
    pub version: String,
    /// When the schedule last saved a snapshot, or else when it began, in Unix time.
    pub time: i64,
    pub last: Option<Last>,
}

/// The last scheduled snapshot.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Last {
    pub name: String,
    /// Digests of what it contains, and of the settings that it was saved with.
    pub contents: String,
    pub settings: String,
}

fn path(data_dir: &Path) -> PathBuf {
    data_dir.join("snapshots.json")
}

impl State {
    pub fn starting_now() -> Self {
        let time = Timestamp::seconds(SystemTime::now()).unix();
        Self { version: skiff_kit::version::own().to_owned(), time, last: None }
    }

    pub fn load(data_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(path(data_dir)).ok()?).ok()
    }

    /// A full disk must not prevent a start.
    pub fn save(&self, data_dir: &Path) {
        let text = serde_json::to_vec_pretty(self).unwrap_or_default();
        if let Err(error) = skiff_kit::pki::write_private(&path(data_dir), &text) {
            tracing::warn!("cannot store the state of the snapshot schedule: {error}");
        }
    }
}
