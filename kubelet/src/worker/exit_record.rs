//! What the node keeps of a finished pod besides its logs: one file in `exit-records`, named by the
//! pod's UID. It is written before the pod's containers are removed, so the pod does not run again
//! even if the API or the offline cache has an older status. It is removed when the pod is deleted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use skiff_host::file::{self, Survives};
use skiff_proto::model::{PodStatus, TracedContainer};

use crate::config::Config;
use crate::host::private_dir;
use crate::ports::PodRef;

/// All functions block.
#[derive(Debug, Serialize, Deserialize)]
pub struct ExitRecord {
    pub pod: PodRef,
    pub status: PodStatus,
    /// The user and mounts of each container that failed, by name, for `skiff why`.
    pub failed_containers: BTreeMap<String, TracedContainer>,
}

fn dir(config: &Config) -> PathBuf {
    config.root_dir.join("exit-records")
}

/// The directory has one directory of logs for each container.
fn sync_logs(pod_dir: &Path) -> io::Result<()> {
    for container in fs::read_dir(pod_dir)? {
        let container = container?.path();
        for log in fs::read_dir(&container)? {
            let log = log?;
            // Opening a named pipe would block.
            if log.file_type()?.is_file() {
                fs::File::open(log.path())?.sync_all()?;
            }
        }
        fs::File::open(container)?.sync_all()?;
    }
    fs::File::open(pod_dir)?.sync_all()?;
    file::sync_entry(pod_dir)
}

impl ExitRecord {
    pub fn exists(config: &Config, uid: &str) -> bool {
        // The UID may come from a request.
        !uid.contains('/') && dir(config).join(uid).is_file()
    }

    /// `None` if it is missing or damaged.
    pub fn read(config: &Config, uid: &str) -> Option<Self> {
        if !Self::exists(config, uid) {
            return None;
        }
        serde_json::from_slice(&fs::read(dir(config).join(uid)).ok()?).ok()
    }

    pub fn uids(config: &Config) -> Vec<String> {
        let files = fs::read_dir(dir(config)).into_iter().flatten().flatten();
        files.filter_map(|file| file.file_name().into_string().ok()).collect()
    }

    /// Also makes the pod's logs survive a power cut, because the pod does not run again.
    pub fn write(&self, config: &Config) -> io::Result<()> {
        if let Err(error) = sync_logs(&config.pod_log_dir(&self.pod)) {
            tracing::debug!(pod = %self.pod, %error, "failed to sync the logs of a finished pod");
        }
        let dir = dir(config);
        if !dir.exists() {
            private_dir::create(&dir, 0o700)?;
            file::sync_entry(&dir)?;
        }
        let json = serde_json::to_vec(self)?;
        file::replace(&dir.join(&self.pod.uid), &json, 0o600, Survives::PowerCut)
    }

    pub fn remove(config: &Config, uid: &str) -> io::Result<()> {
        file::remove(&dir(config).join(uid))
    }
}
