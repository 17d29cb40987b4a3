//! What a pod needs before its first container: a folder with a note by which leftovers are found
//! again, and what is known of its Services and secrets.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use skiff_proto::model::{Pod, Secret, Service};

use super::context::about_pod;
use super::execute::SyncError;
use super::worker::Worker;
use crate::downward::Facts;
use crate::env::service_variables;
use crate::image::keyring;
use crate::objects::{Kind, Reference};

/// The key of a network that was asked for; written before it is made.
const NETWORK_NOTE: &str = "network";
/// Namespace, name and cgroup of the pod that a folder belongs to.
pub const POD_NOTE: &str = "pod.json";

/// The key in the pod's directory, unless the file is missing or damaged.
pub async fn noted_network(pod_dir: &Path, uid: &str) -> Option<String> {
    let key = tokio::fs::read_to_string(pod_dir.join(NETWORK_NOTE)).await.ok()?;
    let attempt = key.strip_prefix(uid)?.strip_prefix('-')?;
    attempt.parse::<u32>().is_ok().then_some(key)
}

impl Worker {
    pub fn facts(&self, pod: &Pod) -> Facts {
        let config = &self.ctx.config;
        let pod_ips =
            if pod.spec.host_network { config.node_ips() } else { self.memory().pod_ips.clone() };
        Facts {
            pod_ips,
            host_ips: config.node_ips(),
            allocatable_milli_cpu: self.ctx.allocatable.milli_cpu,
            allocatable_memory_bytes: self.ctx.allocatable.memory_bytes,
            allocatable_storage_bytes: self.ctx.allocatable.storage_bytes,
        }
    }

    /// Volumes before the first container starts. `needed` is false when nothing starts.
    pub async fn prepare(&self, pod: &Arc<Pod>, needed: bool) -> Result<(), SyncError> {
        if !needed {
            return Ok(());
        }
        self.note_pod(pod).await?;
        let were_made = self.memory().volumes_of.is_some();
        match self.make_volumes(pod).await {
            Err(SyncError::Volume(why)) if why.is_of_host() => Err(SyncError::Volume(why)),
            // A container starts again with what is mounted, also when the source or the server is gone.
            Err(why) if were_made => {
                tracing::debug!(pod = %self.pod_ref, "failed to refresh volumes; using the existing mounts: {why}");
                Ok(())
            }
            made => made,
        }
    }

    /// The pod's usable pull secrets, in its order. The others are reported in an Event.
    pub async fn pull_secrets(&self, pod: &Pod) -> Vec<Secret> {
        let names = pod.spec.image_pull_secrets.iter().map(|secret| &secret.name);
        let names: Vec<&String> = names.filter(|name| !name.is_empty()).collect();
        let reference = |name: &&String| Reference { kind: Kind::Secret, name: (*name).clone() };
        let wanted: BTreeSet<Reference> = names.iter().map(reference).collect();
        let found = self.ctx.objects.lookup(&pod.metadata.namespace, &wanted).await;
        let found = found.map(|lookups| lookups.secrets).unwrap_or_default();
        let (mut secrets, mut failed) = (Vec::new(), Vec::new());
        for name in names {
            match found.get(name).map(|secret| (secret, keyring::validate(secret))) {
                Some((secret, Ok(()))) => secrets.push(secret.clone()),
                Some((_, Err(error))) => failed.push(format!("{name}: {error}")),
                None => failed.push(name.clone()),
            }
        }
        if !failed.is_empty() {
            let text = format!(
                "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                failed.join(", ")
            );
            self.ctx.recorder.warning(&about_pod(pod), "FailedToRetrieveImagePullSecret", text);
        }
        secrets
    }

    /// Variables of the Services that the pod is told about.
    pub fn service_env(&self, pod: &Pod) -> std::collections::BTreeMap<String, String> {
        let links = pod.spec.enable_service_links.unwrap_or(true);
        let own = &pod.metadata.namespace;
        let mut services = self.ctx.services.filter(|entry| {
            let (namespace, name) = (entry.object.namespace(), entry.object.name());
            (links && namespace == own) || (namespace == "default" && name == "kubernetes")
        });
        // The pod's own namespace wins over the API server's Service of the same name.
        services.sort_by_key(|e| e.object.namespace() == own);
        let services: Vec<&Service> = services.iter().map(|e| &*e.value).collect();
        service_variables(services.into_iter())
    }

    async fn note_pod(&self, pod: &Pod) -> Result<(), SyncError> {
        let note = serde_json::json!({
            "namespace": self.pod_ref.namespace, "name": self.pod_ref.name,
            "cgroup": self.cgroup_parent(pod),
        });
        self.write_note(POD_NOTE, &note.to_string()).await
    }

    /// Written before the network is made: what this names may exist.
    pub async fn note_network(&self, key: &str) -> Result<(), SyncError> {
        // If containerd has lost the previous sandbox, only this file still names its network.
        let uid = &self.pod_ref.uid;
        let previous = noted_network(&self.ctx.config.pod_dir(uid), uid).await;
        if let Some(previous) = previous.filter(|previous| previous != key) {
            let removed = self.ctx.network.tear_down(&self.pod_ref, &previous).await;
            removed.map_err(SyncError::Network)?;
        }
        self.write_note(NETWORK_NOTE, key).await
    }

    pub async fn write_note(&self, name: &str, text: &str) -> Result<(), SyncError> {
        let dir = self.ctx.config.pod_dir(&self.pod_ref.uid);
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_damaged_network_file_names_no_network() {
        let dir = tempfile::tempdir().expect("a directory");
        for text in ["", "ui", "uid-", "\0\0\0\0\0", "uid-3"] {
            std::fs::write(dir.path().join(NETWORK_NOTE), text).expect("a file");
            let expected = (text == "uid-3").then_some(text);
            assert_eq!(noted_network(dir.path(), "uid").await.as_deref(), expected);
        }
    }
}
