//! What is on the node and not in the API: sandboxes, containers, folders of pods that were
//! deleted while nobody looked. Looked for only after the API has been read completely.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use skiff_host::mounts;
use skiff_kit::backoff::Backoff;
use skiff_kit::clock::sleep_or_forever;
use skiff_volume::users::VolumesInUse;
use tokio::sync::Notify;

use crate::admission::cgroup_layout;
use crate::config::Config;
use crate::device::Devices;
use crate::device_claims::DeviceClaims;
use crate::host::cgroup::Cgroups;
use crate::pod::network::network_key;
use crate::pod::termination::MIN_STOP_TIMEOUT;
use crate::ports::{Network, NetworkError, PodRef, Runtime, RuntimeError, SandboxState};
use crate::volume;
use crate::volume::csi;
use crate::volume::csi::{AttachedVolumes, CsiDrivers};
use crate::worker::pod_dir::{self, POD_FILE, network_key_of};
use crate::worker::{ExitRecord, PodLogs};

/// What cannot be removed is tried again, and told of, the more seldom the longer it lasts.
const FIRST_RETRY: Duration = Duration::from_secs(60);
const LAST_RETRY: Duration = Duration::from_secs(1800);

/// Why something of an orphan is still there.
#[derive(Debug, thiserror::Error)]
enum OrphanError {
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error(transparent)]
    Network(#[from] NetworkError),
    #[error(transparent)]
    Files(#[from] std::io::Error),
}

/// Removes what is left of pods that have no worker.
pub struct Orphans {
    pub runtime: Arc<dyn Runtime>,
    pub network: Arc<dyn Network>,
    pub config: Arc<Config>,
    pub cgroups: Cgroups,
    pub devices: Arc<Devices>,
    pub device_claims: Arc<DeviceClaims>,
    pub volumes_in_use: Arc<VolumesInUse>,
    pub attached_volumes: Arc<AttachedVolumes>,
    pub csi_drivers: Arc<CsiDrivers>,
    pub logs: Arc<PodLogs>,
}

impl Orphans {
    /// Sweeps at the start and whenever one is heard of.
    pub async fn sweep_forever(
        &self,
        wake: &Arc<Notify>,
        known: &(dyn Fn(&str) -> bool + Send + Sync),
    ) {
        let mut backoff = Backoff::new(FIRST_RETRY, LAST_RETRY);
        let mut pause = backoff.next();
        loop {
            // A driver that is away has volumes of pods that have gone.
            self.csi_drivers.wait(wake);
            if self.device_claims.has_other_pods(known) {
                self.device_claims.drivers.follow(wake);
            } else {
                self.device_claims.drivers.unfollow(wake);
            }
            let clean = self.sweep(known).await;
            if clean {
                backoff.reset();
                pause = backoff.next();
            }
            tokio::select! {
                () = wake.notified() => {}
                () = sleep_or_forever((!clean).then_some(pause)) => pause = backoff.next(),
            }
        }
    }

    /// Returns whether no orphan is left. One that cannot be removed stops no other.
    pub async fn sweep(&self, known: &(dyn Fn(&str) -> bool + Send + Sync)) -> bool {
        let (sandboxes, containers) = match self.runtime.state().await {
            Ok(state) => state,
            Err(why) => {
                tracing::warn!("failed to list orphaned pods and containers: {why}");
                return false;
            }
        };
        // What fails to stop here is killed below.
        let orphans = containers.iter().filter(|container| !known(&container.pod.uid));
        let stops: Vec<_> = orphans
            .map(|orphan| self.runtime.stop_container(&orphan.id, MIN_STOP_TIMEOUT))
            .collect();
        futures_util::future::join_all(stops).await;
        let mut strange: BTreeMap<String, Vec<SandboxState>> = BTreeMap::new();
        for sandbox in sandboxes {
            strange.entry(sandbox.pod.uid.clone()).or_default().push(sandbox);
        }
        let in_sandboxes: BTreeSet<String> =
            strange.values().flatten().map(|s| s.id.clone()).collect();
        // Pods that may still run. They keep their folders, and with those their volumes.
        let mut left = BTreeSet::new();
        for container in containers {
            // A container whose sandbox has no record goes on its own.
            if !known(&container.pod.uid) && !in_sandboxes.contains(&container.sandbox_id) {
                tracing::info!(
                    container = container.id,
                    pod = container.pod.name,
                    "removing an orphaned container"
                );
                let stopped = self.runtime.stop_container(&container.id, Duration::ZERO).await;
                let removed = self.runtime.remove_container(&container.id).await;
                if stopped.is_err() || removed.is_err() {
                    left.insert(container.pod.uid);
                }
            }
        }
        for (_, sandboxes) in strange.into_iter().filter(|(uid, _)| !known(uid)) {
            for sandbox in sandboxes {
                tracing::info!(
                    sandbox = sandbox.id,
                    pod = sandbox.pod.name,
                    "removing an orphaned pod"
                );
                if let Err(why) = remove_sandbox(&*self.runtime, &*self.network, &sandbox).await {
                    tracing::warn!(
                        sandbox = sandbox.id,
                        "failed to remove an orphan; will retry: {why}"
                    );
                    left.insert(sandbox.pod.uid);
                }
            }
        }
        let may_run = |uid: &str| known(uid) || left.contains(uid);
        let are_folders_removed = self.sweep_folders(&may_run).await;
        self.device_claims.sweep(&may_run).await && are_folders_removed && left.is_empty()
    }

    /// Folders of pods that nobody knows: their volumes, networks and cgroups.
    async fn sweep_folders(&self, known: &(dyn Fn(&str) -> bool + Send + Sync)) -> bool {
        let root = self.config.root_dir.join("pods");
        let Ok(mut entries) = tokio::fs::read_dir(&root).await else { return true };
        let mut clean = true;
        while let Ok(Some(entry)) = entries.next_entry().await {
            let uid = entry.file_name().to_string_lossy().into_owned();
            if known(&uid) {
                continue;
            }
            let Self { runtime, network, cgroups, config, logs, .. } = self;
            let path = entry.path();
            let swept = sweep_folder(&**runtime, &**network, cgroups, config, logs, &uid);
            match swept.await {
                Ok(()) => {
                    self.volumes_in_use.release(&uid);
                    self.devices.release(&uid);
                    self.attached_volumes.notify();
                }
                Err(why) => {
                    tracing::warn!(directory = %path.display(), "failed to remove an orphan; will retry: {why}");
                    clean = false;
                }
            }
        }
        clean
    }
}

async fn remove_sandbox(
    runtime: &dyn Runtime,
    network: &dyn Network,
    sandbox: &SandboxState,
) -> Result<(), OrphanError> {
    runtime.stop_sandbox(&sandbox.id).await?;
    let key = network_key(&sandbox.pod, sandbox.attempt);
    network.tear_down(&sandbox.pod, &key).await?;
    Ok(runtime.remove_sandbox(&sandbox.id).await?)
}

/// Everything of ours on this node, known to the API or not; returns what is left and why.
pub async fn remove_all(
    runtime: &dyn Runtime,
    network: &dyn Network,
    config: &Config,
) -> Vec<String> {
    let mut left = Vec::new();
    match runtime.state().await {
        Ok((sandboxes, containers)) => {
            let removals = sandboxes.iter().map(|s| async move {
                remove_sandbox(runtime, network, s)
                    .await
                    .map_err(|why| format!("sandbox {}: {why}", s.id))
            });
            let done = futures_util::future::join_all(removals).await;
            left.extend(done.into_iter().filter_map(Result::err));
            for container in containers {
                match runtime.remove_container(&container.id).await {
                    Ok(()) | Err(RuntimeError::NotFound { .. }) => {}
                    Err(why) => left.push(format!("container {}: {why}", container.id)),
                }
            }
        }
        Err(why) => left.push(why.to_string()),
    }
    let cgroups = Cgroups::of_host();
    let logs = PodLogs::restore(Arc::new(config.clone()));
    logs.expire_unknown(|_| false).await;
    let root = config.root_dir.join("pods");
    if let Ok(mut entries) = tokio::fs::read_dir(&root).await {
        while let Ok(Some(entry)) = entries.next_entry().await {
            let uid = entry.file_name().to_string_lossy().into_owned();
            // CSI drivers are pods, and have gone with them.
            let forsaken = volume::csi::forsake(&entry.path());
            left.extend(forsaken.err().map(|why| format!("{}: {why}", entry.path().display())));
            let swept = sweep_folder(runtime, network, &cgroups, config, &logs, &uid).await;
            left.extend(swept.err().map(|why| format!("{}: {why}", entry.path().display())));
        }
    }
    let staged = mounts::unmount_below(&csi::volumes_dir(&config.root_dir));
    left.extend(staged.err().map(|why| why.to_string()));
    logs.remove_all().await;
    let last_logs = crate::host::last_logs::LastLogs::of(&config.root_dir);
    left.extend(volume::remove(last_logs.dir()).err().map(|why| why.to_string()));
    let removed = cgroup_layout::remove(config, &cgroups);
    left.extend(removed.err().map(|why| why.to_string()));
    left
}

async fn sweep_folder(
    runtime: &dyn Runtime,
    network: &dyn Network,
    cgroups: &Cgroups,
    config: &Config,
    logs: &Arc<PodLogs>,
    uid: &str,
) -> Result<(), OrphanError> {
    let dir = &config.pod_dir(uid);
    let note = tokio::fs::read(dir.join(POD_FILE)).await.unwrap_or_default();
    let note: serde_json::Value = serde_json::from_slice(&note).unwrap_or_default();
    let text = |field: &str| note[field].as_str().unwrap_or_default().to_owned();
    let pod = PodRef { namespace: text("namespace"), name: text("name"), uid: uid.to_owned() };
    if let Some(key) = network_key_of(dir, uid).await {
        network.tear_down(&pod, &key).await?;
    }
    // A finished pod keeps its logs until it is deleted.
    if !ExitRecord::exists(config, uid) {
        logs.expire(&pod).await?;
    }
    Ok(pod_dir::remove(runtime, cgroups, config, &pod, text("cgroup")).await?)
}
