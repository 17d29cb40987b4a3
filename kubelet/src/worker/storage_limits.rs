//! Evicts a pod that exceeds its own limits for ephemeral storage.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use skiff_host::disk_usage::disk_usage;
use skiff_kit::edge;
use skiff_proto::model::{Pod, Volume};

use super::containers::ContainerDeps;
use super::sync::Worker;
use crate::config::Config;
use crate::pod::reference::{about_pod, pod_ref};
use crate::pod::storage_limits::{Limits, Usage};
use crate::pod::termination::{EVICTED, IMMEDIATE_GRACE, StopReason, is_critical};
use crate::ports::{ContainerState, Phase, Runtime};
use crate::volume::MountedVolumes;

const FIRST_CHECK: Duration = Duration::from_secs(10);
/// In a pod's directory. `containers` has the termination messages.
const MOUNTED_FILES: [&str; 5] = ["etc-hosts", "hosts", "hostname", "resolv.conf", "containers"];

pub async fn enforce(worker: &Worker) -> Infallible {
    // The limits cannot change.
    let pod = worker.handle.desired.borrow().pod.clone();
    let limits = Limits::of(&pod);
    if !limits.is_empty() && !is_critical(&pod) {
        Box::pin(check_periodically(worker, &pod, &limits)).await;
    }
    std::future::pending().await
}

async fn check_periodically(worker: &Worker, pod: &Pod, limits: &Limits) {
    let ContainerDeps { runtime, config, recorder, .. } = &*worker.deps.containers;
    tokio::time::sleep(FIRST_CHECK).await;
    while !worker.has_ended() {
        let start = Instant::now();
        let usage = measure(&**runtime, config, pod, &worker.volumes.mounted()).await;
        if let Some((signal, message)) = limits.exceeded(&usage) {
            crate::metrics::EVICTIONS.add([signal], 1);
            recorder.warning(&about_pod(pod), EVICTED, &*message);
            return worker.handle.stop(StopReason::Evicted(message), IMMEDIATE_GRACE);
        }
        tokio::time::sleep(limits.next_look(&usage, start.elapsed())).await;
    }
}

async fn measure(
    runtime: &dyn Runtime,
    config: &Config,
    pod: &Pod,
    volumes: &MountedVolumes,
) -> Usage {
    let mut usage = Usage::default();
    let pod_ref = pod_ref(pod);
    let mut folders: Vec<(String, PathBuf)> = Vec::new();
    for volume in pod.spec.volumes.iter().filter(|volume| is_on_disk(volume)) {
        if let Some(mounted) = volumes.get(&volume.name) {
            folders.push((volume.name.clone(), mounted.path.clone()));
        }
    }
    let logs = config.pod_log_dir(&pod_ref);
    let containers = pod
        .spec
        .init_containers
        .iter()
        .chain(&pod.spec.containers)
        .map(|container| container.name.clone());
    let containers: Vec<(String, PathBuf)> =
        containers.map(|name| (name.clone(), logs.join(name))).collect();
    let pod_dir = config.pod_dir(&pod_ref.uid);
    let look = move || {
        let all = |folders: Vec<(String, PathBuf)>| -> BTreeMap<String, u64> {
            folders.into_iter().map(|(name, path)| (name, disk_usage(&path).bytes)).collect()
        };
        let files = MOUNTED_FILES.map(|name| disk_usage(&pod_dir.join(name)).bytes);
        (all(folders), all(containers), files.iter().sum::<u64>())
    };
    match edge::blocking("kubelet-eviction", pod_ref.to_string(), look).await {
        Ok(found) => (usage.volumes, usage.containers, usage.files) = found,
        Err(why) => {
            tracing::warn!(pod = %pod_ref, "failed to measure the pod's disk usage: {why}")
        }
    }
    let state = runtime.pod_state(&pod_ref.uid).await;
    let running = |container: &ContainerState| container.phase == Phase::Running;
    for container in state.map(|(_, all)| all).unwrap_or_default().iter().filter(|c| running(c)) {
        let Some(used) = usage.containers.get_mut(&container.name) else { continue };
        match runtime.writable_layer(&container.id).await {
            Ok(layer) => *used = used.saturating_add(layer.bytes),
            Err(why) => tracing::debug!(
                container = container.id,
                "failed to measure the container's writable layer: {why}"
            ),
        }
    }
    usage
}

/// Those that upstream counts as a pod's own use of the disk.
fn is_on_disk(volume: &Volume) -> bool {
    volume.empty_dir.as_ref().is_some_and(|volume| volume.medium.is_empty())
        || volume.config_map.is_some()
        || volume.downward_api.is_some()
}
