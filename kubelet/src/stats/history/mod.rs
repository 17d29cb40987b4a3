//! The usage that the node remembers, and how full its pods' volumes are. It is only in memory.

mod tracker;

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use skiff_host::mounts::MountTable;
use skiff_kit::edge;
use skiff_proto::model::{Records, RecordsQuery, VolumeUsage};
use tracker::{Counters, Sample, Tracker};

use super::cgroup::Groups;
use super::disk::{DiskCache, Target};
use super::{StatsError, volumes};
use crate::config::Config;
use crate::ports::{InventoryEntry, Phase, Runtime};

const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);

pub struct UsageHistory {
    runtime: Arc<dyn Runtime>,
    config: Arc<Config>,
    tracker: Mutex<Tracker>,
    directories: DiskCache,
}

impl UsageHistory {
    pub fn new(runtime: Arc<dyn Runtime>, config: Arc<Config>) -> Self {
        Self { runtime, config, tracker: Mutex::default(), directories: DiskCache::default() }
    }

    pub async fn sample_forever(&self) {
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            if let Err(error) = self.sample().await {
                tracing::debug!("failed to sample resource usage: {error}");
            }
        }
    }

    /// Returns the running sandboxes.
    async fn sample(&self) -> Result<Vec<InventoryEntry>, StatsError> {
        let inventory = self.runtime.inventory().await?.into_iter();
        let (containers, sandboxes): (Vec<_>, Vec<_>) = inventory
            .filter(|entry| entry.phase == Phase::Running)
            .partition(|entry| entry.container.is_some());
        let samples = match containers.is_empty() {
            true => Vec::new(),
            false => {
                edge::blocking("kubelet-stats", "the node".into(), || read(containers)).await?
            }
        };
        self.tracker.lock().add(&samples, SystemTime::now());
        Ok(sandboxes)
    }

    pub async fn records(&self, query: &RecordsQuery) -> Result<Records, StatsError> {
        let (mut pods, config) = (self.sample().await?, self.config.clone());
        pods.retain(|entry| query.namespace.is_empty() || entry.pod.namespace == query.namespace);
        let read =
            edge::blocking("kubelet-stats", "volumes".into(), move || claims(&config, &pods));
        let mut found = read.await??;
        let mut records = Records::default();
        if query.subresource == Records::VOLUMES {
            let targets: HashSet<_> = found.iter().filter_map(|(_, dir)| dir.clone()).collect();
            let sizes =
                self.directories.get(targets, |dir| dir.measure(self.runtime.clone())).await;
            for (volume, dir) in &mut found {
                let size = dir.as_ref().and_then(|dir| sizes.get(dir));
                volume.used_bytes = size.map(|(usage, _)| usage.bytes).or(volume.used_bytes);
            }
        } else {
            records.containers = self.tracker.lock().histories(&query.namespace);
        }
        records.volumes = found.into_iter().map(|(volume, _)| volume).collect();
        Ok(records)
    }
}

/// Blocking.
fn read(containers: Vec<InventoryEntry>) -> Vec<Sample> {
    let groups = Groups::of_host();
    let sample = |entry: InventoryEntry| {
        let counted = Groups::count(|controller| groups.directory(controller, &entry.cgroup))?;
        let (periods, throttled_periods) = groups.throttling(&entry.cgroup);
        let counters = Counters {
            cpu_nanos: counted.cpu_nanos,
            working_set_bytes: counted.working_set_bytes,
            periods,
            throttled_periods,
            oom_kills: groups.oom_kills(&entry.cgroup),
        };
        Some(Sample {
            pod: entry.pod,
            container: entry.container?,
            started: entry.started_at?,
            counters,
        })
    };
    containers.into_iter().filter_map(sample).collect()
}

/// Each volume, with its directory if only a walk shows its size. Blocking.
fn claims(
    config: &Config,
    pods: &[InventoryEntry],
) -> io::Result<Vec<(VolumeUsage, Option<Target>)>> {
    let mounts = MountTable::read()?;
    let (mut reader, mut found) = (volumes::Reader::default(), Vec::new());
    for InventoryEntry { pod, .. } in pods {
        for volumes::Filled { claim, figures, directory, .. } in
            reader.read(&config.pod_dir(&pod.uid))
        {
            let directory = directory.and_then(|directory| directory.canonicalize().ok());
            let shared = directory.filter(|directory| !mounts.has_file_system(directory));
            let usage = VolumeUsage {
                namespace: pod.namespace.clone(),
                claim,
                pod_uid: pod.uid.clone(),
                node: String::new(),
                used_bytes: shared
                    .is_none()
                    .then(|| figures.bytes.saturating_sub(figures.bytes_free)),
                shared: shared.is_some(),
                capacity_bytes: figures.bytes,
                available_bytes: figures.bytes_available,
                inodes: figures.inodes,
                inodes_free: figures.inodes_free,
            };
            found.push((usage, shared.map(Target::Path)));
        }
    }
    Ok(found)
}
