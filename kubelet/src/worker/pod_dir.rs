//! A pod's directory. Its files name what must be cleaned up, even if the pod is no longer known.

use std::io;
use std::path::Path;

use skiff_kit::edge;

use super::error::SyncError;
use crate::config::Config;
use crate::host::cgroup::Cgroups;
use crate::ports::{PodRef, Runtime};
use crate::volume;

/// The key of the pod's network. It is written before the network is created.
pub const NETWORK_FILE: &str = "network";
/// The pod's namespace, name and cgroup.
pub const POD_FILE: &str = "pod.json";

/// The key in the pod's directory, unless the file is missing or damaged.
pub async fn network_key_of(pod_dir: &Path, uid: &str) -> Option<String> {
    let key = tokio::fs::read_to_string(pod_dir.join(NETWORK_FILE)).await.ok()?;
    let attempt = key.strip_prefix(uid)?.strip_prefix('-')?;
    attempt.parse::<u32>().is_ok().then_some(key)
}

pub(super) async fn write(dir: &Path, name: &str, text: &str) -> Result<(), SyncError> {
    let path = dir.join(name);
    if tokio::fs::read_to_string(&path).await.is_ok_and(|known| known == text) {
        return Ok(());
    }
    let written = async {
        tokio::fs::create_dir_all(&dir).await?;
        tokio::fs::write(&path, text).await
    };
    written.await.map_err(|why| SyncError::Files {
        operation: "write",
        what: path.display().to_string(),
        why,
    })
}

/// Releases the layers of the pod's image volumes. Their mounts stay.
pub async fn release_images(runtime: &dyn Runtime, pod_dir: &Path, uid: &str) {
    if volume::has_images(pod_dir)
        && let Err(why) = runtime.release_images(uid).await
    {
        tracing::warn!(pod = uid, "failed to release the image volumes of a terminated pod: {why}");
    }
}

/// Removes the pod's cgroup and volumes, and the directory last. Its logs stay.
pub async fn remove(
    runtime: &dyn Runtime,
    cgroups: &Cgroups,
    config: &Config,
    pod: &PodRef,
    cgroup: String,
) -> io::Result<()> {
    let (dir, cgroups) = (config.pod_dir(&pod.uid), cgroups.clone());
    release_images(runtime, &dir, &pod.uid).await;
    let remove = move || {
        if !cgroup.is_empty()
            && let Err(why) = cgroups.remove(&cgroup)
        {
            tracing::warn!(cgroup, "failed to remove the pod's cgroup: {why}");
        }
        volume::tear_down(&dir)?;
        volume::remove(&dir)
    };
    edge::blocking("kubelet-volume", pod.to_string(), remove).await.flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_damaged_network_file_names_no_network() {
        let dir = tempfile::tempdir().expect("a directory");
        for text in ["", "ui", "uid-", "\0\0\0\0\0", "uid-3"] {
            std::fs::write(dir.path().join(NETWORK_FILE), text).expect("a file");
            let expected = (text == "uid-3").then_some(text);
            assert_eq!(network_key_of(dir.path(), "uid").await.as_deref(), expected);
        }
    }
}
