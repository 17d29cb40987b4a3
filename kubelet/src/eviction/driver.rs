//! Measures the node, reports its pressure conditions, reclaims resources and evicts pods.
//!
//! Memory has a loop of its own, so that it never waits for a walk through a pod's files or for
//! the removal of images.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::join_all;
use skiff_client::event::Recorder;
use skiff_host::disk_usage::disk_usage;
use skiff_kit::edge;
use skiff_proto::model::Pod;
use skiff_volume::trash::Trash;
use tokio::time::{sleep, timeout};

use super::alarm::MemoryAlarm;
use super::cgroup::{Group, LimitError};
use super::rank::{self, Candidate};
use super::reserve::{RESERVE_BYTES, Reserve};
use super::tracker::{Assessment, Breach, Observation, Tracker};
use crate::admission::Admission;
use crate::admission::pressure::NodePressure;
use crate::backup::hold::Holds;
use crate::config::Config;
use crate::config::eviction::{Pressure, Resource, Resources, Signal, Threshold};
use crate::host::capacity::{Machine, Room, memory_available_bytes};
use crate::host::cgroup::Cgroups;
use crate::image::gc::ImageGc;
use crate::pod::plan::is_terminal;
use crate::pod::reference::{about_node, about_pod, pod_cgroup, pod_ref};
use crate::pod::resources;
use crate::pod::storage_limits::signed;
use crate::pod::termination::{EVICTED, IMMEDIATE_GRACE, StopReason, is_critical};
use crate::ports::{self, ContainerState, Phase, Runtime};
use crate::worker::{PodLogs, WorkerHandle, Workers};

/// How long the next eviction waits for a pod's resources to be freed, as upstream.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(30);
/// How long a worker may overrun a grace period before the containers are killed without it.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);
/// containerd frees the files of removed containers and images in the background.
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);

/// What eviction measures and acts on.
pub struct EvictionDeps {
    pub runtime: Arc<dyn Runtime>,
    pub config: Arc<Config>,
    pub recorder: Recorder,
    pub cgroups: Cgroups,
    pub workers: Arc<Workers>,
    pub logs: Arc<PodLogs>,
    pub admission: Arc<Admission>,
    pub pressure: Arc<NodePressure>,
    pub image_gc: Arc<ImageGc>,
    pub holds: Arc<Holds>,
    pub trash: Arc<Trash>,
}

/// The node as eviction sees it.
pub struct Monitor {
    deps: EvictionDeps,
    capacity: Resources,
    /// The roots of the hierarchies.
    memory: Group,
    pids: Group,
}

/// A pod that has a sandbox and may be evicted.
struct Running {
    handle: Arc<WorkerHandle>,
    pod: Arc<Pod>,
    containers: Vec<ContainerState>,
}

impl Monitor {
    /// Sets the node's conditions at once, for its first status and its first admissions.
    pub fn new(deps: EvictionDeps, machine: &Machine) -> Self {
        let (memory, pids) = (Group::root("memory"), Group::root("pids"));
        let monitor = Self { deps, capacity: machine.into(), memory, pids };
        monitor.assess(&mut monitor.tracker(monitor.thresholds(&Pressure::ALL)));
        monitor
    }

    /// Call it once all pods of the node are known, so that they are ranked together.
    pub async fn run(self) {
        tokio::join!(
            edge::forever("kubelet", "memory eviction", || self.watch_memory()),
            edge::forever("kubelet", "disk and PID eviction", || self.watch_disks_and_pids()),
        );
    }

    fn thresholds(&self, conditions: &[Pressure]) -> Vec<Threshold> {
        let mut thresholds = self.deps.config.eviction.thresholds();
        thresholds.retain(|threshold| conditions.contains(&threshold.signal.pressure()));
        thresholds
    }

    fn tracker(&self, thresholds: Vec<Threshold>) -> Tracker {
        Tracker::new(thresholds, self.deps.config.eviction.transition_period)
    }

    fn pods_memory(&self) -> Group {
        self.memory.child(self.deps.config.pods_cgroup())
    }

    fn directory(&self, signal: Signal) -> &Path {
        let config = &self.deps.config;
        match (signal, &config.eviction.image_dir) {
            (Signal::ImageFs | Signal::ImageFsInodes, Some(directory)) => directory,
            _ => &config.root_dir,
        }
    }

    fn observe(&self, signal: Signal) -> Option<Observation> {
        let host = || Room::read(self.directory(signal));
        let (available, capacity) = match signal {
            Signal::Memory => (memory_available_bytes()?, self.capacity.memory_bytes),
            Signal::AllocatableMemory => {
                let limit = self.deps.config.eviction.unreserved(self.capacity).memory_bytes;
                (limit - self.pods_memory().memory()?.unreclaimable, limit)
            }
            Signal::Pids => {
                let host = host();
                (host.pids_max - host.pids_used, host.pids_max)
            }
            Signal::NodeFs | Signal::ImageFs => {
                let host = host();
                (host.disk_available_bytes, host.disk_total_bytes)
            }
            Signal::NodeFsInodes | Signal::ImageFsInodes => {
                let host = host();
                (signed(host.inodes_free), signed(host.inodes_total))
            }
        };
        // Some file systems do not count inodes.
        (capacity > 0).then_some(Observation { available: available.max(0), capacity })
    }

    fn assess(&self, tracker: &mut Tracker) -> Assessment {
        let assessment = tracker.assess(Instant::now(), |signal| self.observe(signal));
        self.deps.pressure.update(&assessment.conditions);
        assessment
    }

    /// Logs and records each breach once.
    fn announce(&self, assessment: &Assessment) {
        for breach in assessment.breaches.iter().filter(|breach| breach.is_new) {
            let Breach { signal, available, threshold, .. } = *breach;
            tracing::warn!(signal = signal.name(), available, threshold, "eviction threshold met");
            let message = format!("Attempting to reclaim {}", signal.resource().name());
            self.deps.recorder.warning(
                &about_node(&self.deps.config),
                "EvictionThresholdMet",
                message,
            );
        }
    }

    async fn watch_memory(&self) {
        let mut is_enforced = self.enforce_allocatable(true);
        let thresholds = self.thresholds(&[Pressure::Memory]);
        let mut alarm =
            (!thresholds.is_empty()).then(|| MemoryAlarm::new(&self.memory, self.pods_memory()));
        let mut tracker = self.tracker(thresholds);
        while alarm.is_some() || !is_enforced {
            is_enforced = is_enforced || self.enforce_allocatable(false);
            // Before the headroom, so that growth in between makes the alarm early and not late.
            let usage = self.pods_memory().memory();
            let assessment = self.assess(&mut tracker);
            self.announce(&assessment);
            let (hard, soft) = match assessment.breaches.first() {
                Some(breach) if breach.is_soft => (None, Some(breach)),
                other => (other, None),
            };
            // The alarm stays as it is, because on cgroup v2 it holds back the pod that grows.
            if let Some(breach) = hard
                && self.evict_one(breach, None).await
            {
                continue;
            }
            if let Some(alarm) = &mut alarm {
                alarm.arm(assessment.headroom, usage).await;
            }
            if let Some(breach) = soft
                && self.evict_one(breach, None).await
            {
                continue;
            }
            match &mut alarm {
                Some(alarm) => drop(timeout(assessment.next_check, alarm.rung()).await),
                None => sleep(assessment.next_check).await,
            }
        }
    }

    async fn watch_disks_and_pids(&self) {
        let thresholds = self.thresholds(&[Pressure::Disk, Pressure::Pid]);
        let mut reserve = Reserve::new(&self.deps.config.root_dir);
        if thresholds.is_empty() {
            return reserve.release();
        }
        let mut tracker = self.tracker(thresholds);
        // For attempts that found nothing to evict: when to retry, and what was available.
        let mut futile: BTreeMap<(Signal, bool), (Instant, i64)> = BTreeMap::new();
        'check: loop {
            // First, so that deleted volumes never cause disk pressure.
            self.deps.trash.unless_empty(|trash| trash.relieve_disk()).await;
            let (now, began) = (Instant::now(), SystemTime::now());
            let assessment = self.assess(&mut tracker);
            self.announce(&assessment);
            if assessment.breaches.is_empty() {
                futile.clear();
            }
            for breach in &assessment.breaches {
                let key = (breach.signal, breach.is_soft);
                let is_unchanged = |(retry_at, available): &(Instant, i64)| {
                    now < *retry_at && breach.available >= available - available / 10
                };
                let is_disk = breach.signal.pressure() == Pressure::Disk;
                if is_disk && !breach.is_new && futile.get(&key).is_some_and(is_unchanged) {
                    continue;
                }
                let available = if is_disk { self.reclaim(breach).await } else { breach.available };
                let breach = Breach { available, ..*breach };
                if available >= breach.target || self.evict_one(&breach, Some(&mut reserve)).await {
                    futile.clear();
                    continue 'check;
                }
                let retry_at = if is_disk { self.deps.image_gc.retry_at(began).await } else { now };
                if futile.insert(key, (retry_at, available)).is_none() {
                    tracing::warn!(
                        signal = breach.signal.name(),
                        "no eviction can relieve the pressure: free up the resource on the host, or lower the threshold"
                    );
                }
            }
            self.restore_reserve(&mut reserve);
            let retries = futile.values().map(|(at, _)| *at).filter(|at| *at > now);
            let wake_at = retries.fold(Instant::now() + assessment.next_check, Instant::min);
            tokio::time::sleep_until(wake_at.into()).await;
        }
    }

    /// The reserve never causes pressure. A node that is under pressure anyway needs it most.
    fn restore_reserve(&self, reserve: &mut Reserve) {
        let Some(disk) = self.observe(Signal::NodeFs) else { return };
        let would_cross = self.thresholds(&[Pressure::Disk]).iter().any(|threshold| {
            let headroom = disk.available - threshold.amount.of(disk.capacity);
            threshold.signal.resource() == Resource::Storage
                && (0..RESERVE_BYTES).contains(&headroom)
        });
        if !would_cross {
            reserve.restore(disk.available);
        }
    }

    /// Limits the cgroup of all pods to what is not reserved, and removes the limits of an earlier
    /// configuration. Returns false if it should be tried again.
    fn enforce_allocatable(&self, is_first_attempt: bool) -> bool {
        if !skiff_host::rootless::has_cgroups() {
            return true;
        }
        let EvictionDeps { config, cgroups, recorder, .. } = &self.deps;
        let limits = match config.eviction.enforce_allocatable {
            true => config.eviction.unreserved(self.capacity),
            false => self.capacity,
        };
        let cpu_shares = Some(resources::shares(limits.milli_cpu));
        let weight = ports::Resources { cpu_shares, ..Default::default() };
        if let Err(error) = cgroups.create(config.pods_cgroup(), &weight) {
            tracing::debug!("failed to create the cgroup of all pods: {error}");
        }
        let node = about_node(&self.deps.config);
        match self.set_limits(limits, is_first_attempt) {
            Ok(()) if limits == self.capacity => {}
            Ok(()) => {
                let message = "Updated Node Allocatable limit across pods";
                recorder.normal(&node, "NodeAllocatableEnforced", message);
            }
            Err(error) => {
                if is_first_attempt {
                    let root = config.pods_cgroup();
                    let message =
                        format!("Failed to update Node Allocatable Limits {root:?}: {error}");
                    tracing::warn!("{message}");
                    recorder.warning(&node, "FailedNodeAllocatableEnforcement", message);
                }
                return false;
            }
        }
        true
    }

    fn set_limits(&self, limits: Resources, is_first_attempt: bool) -> Result<(), LimitError> {
        let below = |limit: i64, capacity: i64| (limit < capacity).then_some(limit);
        let memory = self.pods_memory();
        if is_first_attempt {
            // The alarm of a process that was killed.
            memory.remove_limit("memory.high", "max")?;
        }
        let pids = self.pids.child(self.deps.config.pods_cgroup());
        let pids = pids.limit_pids(below(limits.pids, self.capacity.pids));
        memory.limit_memory(below(limits.memory_bytes, self.capacity.memory_bytes)).and(pids)
    }

    fn handles(&self) -> impl Iterator<Item = Arc<WorkerHandle>> {
        let handles = self.deps.workers.by_priority().into_iter().map(|(_, handle)| handle);
        handles.filter(|handle| handle.stop_request().is_none_or(|stop| !stop.frees_disk()))
    }

    /// Removes what finished pods left behind, then unused images. Returns what is available then.
    async fn reclaim(&self, breach: &Breach) -> i64 {
        self.deps.logs.remove_all().await;
        let finished: Vec<_> =
            self.handles().filter(|handle| is_terminal(&handle.desired.borrow().pod)).collect();
        finished.iter().for_each(|handle| handle.stop(StopReason::DiskReclaim, IMMEDIATE_GRACE));
        let cleanups = join_all(finished.iter().map(|handle| handle.stopped()));
        drop(timeout(CLEANUP_TIMEOUT, cleanups).await);
        if !finished.is_empty() {
            self.deps.logs.remove_all().await;
        }
        let available = self.settled(breach).await;
        let shares_disk_with_images =
            device(self.directory(breach.signal)) == device(self.directory(Signal::ImageFs));
        if available >= breach.target || !shares_disk_with_images {
            return available;
        }
        let freed_bytes = self.deps.image_gc.delete_unused().await;
        tracing::debug!(freed_bytes, "removed unused images");
        self.settled(breach).await
    }

    /// What is available once it is enough, or has stopped growing.
    async fn settled(&self, breach: &Breach) -> i64 {
        let (start, mut previous) = (Instant::now(), i64::MIN);
        loop {
            let available = self.observe(breach.signal).map_or(i64::MAX, |now| now.available);
            let is_settled = available >= breach.target || available <= previous;
            if is_settled || start.elapsed() > CLEANUP_TIMEOUT {
                return available;
            }
            previous = available;
            sleep(SETTLE_INTERVAL).await;
        }
    }

    async fn running(&self) -> Vec<Running> {
        let (sandboxes, containers) = self.deps.runtime.state().await.unwrap_or_else(|error| {
            tracing::warn!("failed to list the pods that could be evicted: {error}");
            Default::default()
        });
        let running = |handle: Arc<WorkerHandle>| {
            let pod = handle.desired.borrow().pod.clone();
            let uid = &pod.metadata.uid;
            let is_live = sandboxes.iter().any(|s| s.pod.uid == *uid && s.phase == Phase::Running);
            if !is_live || is_critical(&pod) {
                return None;
            }
            let containers = containers.iter().filter(|c| c.pod.uid == *uid).cloned().collect();
            // A resize that is still pending does not count.
            let pod = self.deps.admission.allocation(uid).unwrap_or(pod);
            Some(Running { handle, pod, containers })
        };
        self.handles().filter_map(running).collect()
    }

    async fn measure(&self, signal: Signal, running: &Running) -> Candidate {
        let pod = running.pod.clone();
        let cgroup = pod_cgroup(&self.deps.config, &pod);
        let (usage, containers) = match signal.resource() {
            Resource::Pids => (self.pids.child(&cgroup).pids().unwrap_or(0), Vec::new()),
            Resource::Memory => {
                let group = self.memory.child(&cgroup);
                let live = running.containers.iter().filter(|c| c.phase == Phase::Running);
                let containers = live.filter_map(|container| {
                    Some((container.name.clone(), group.child(&container.id).memory()?.working_set))
                });
                (group.memory().map_or(0, |usage| usage.working_set), containers.collect())
            }
            Resource::Storage => self.measure_disk(signal, running).await,
            Resource::Inodes => (self.measure_disk(signal, running).await.0, Vec::new()),
        };
        Candidate { pod, usage, containers }
    }

    /// What evicting the pod would free on the signal's file system: in total, and by container.
    async fn measure_disk(&self, signal: Signal, running: &Running) -> (i64, Vec<(String, i64)>) {
        let EvictionDeps { config, runtime, .. } = &self.deps;
        let (pod, disk) = (pod_ref(&running.pod), device(self.directory(signal)));
        let counts_inodes = signal.resource() == Resource::Inodes;
        let names: Vec<String> = running.containers.iter().map(|c| c.name.clone()).collect();
        let (volumes, logs) = (config.pod_dir(&pod.uid), config.pod_log_dir(&pod));
        let walk = move || {
            let used = |path: &Path| match device(path) == disk {
                true if counts_inodes => signed(disk_usage(path).inodes),
                true => signed(disk_usage(path).bytes),
                false => 0,
            };
            let logs = names.into_iter().map(|name| {
                let used = used(&logs.join(&name));
                (name, used)
            });
            (used(&volumes), logs.collect::<BTreeMap<_, _>>())
        };
        let walked = edge::blocking("kubelet-eviction", pod.to_string(), walk).await;
        let (volumes, mut containers) = walked.unwrap_or_default();
        if device(self.directory(Signal::ImageFs)) == disk {
            for container in &running.containers {
                let layer = runtime.writable_layer(&container.id).await;
                let layer = layer.map(|used| if counts_inodes { used.inodes } else { used.bytes });
                // A container that was removed meanwhile uses nothing.
                let used = containers.entry(container.name.clone()).or_default();
                *used = used.saturating_add(signed(layer.unwrap_or(0)));
            }
        }
        let total = resources::total(containers.values().copied().chain([volumes]));
        (total, containers.into_iter().collect())
    }

    /// Evicts the first pod in the ranking and waits for its resources, unless the pressure has
    /// ended in the meantime. False if the pressure remains and no pod can be evicted.
    async fn evict_one(&self, breach: &Breach, reserve: Option<&mut Reserve>) -> bool {
        let running = self.running().await;
        let mut candidates = Vec::with_capacity(running.len());
        for pod in &running {
            candidates.push(self.measure(breach.signal, pod).await);
        }
        // Listing and measuring can take seconds. If the kernel has killed the hog by now, or it
        // has exited, another pod would be ranked first.
        if self.observe(breach.signal).is_none_or(|now| now.available >= breach.target) {
            return true;
        }
        let Some(victim) = rank::choose(breach, &candidates) else { return false };
        let Some(Running { handle, pod, .. }) =
            running.iter().find(|running| Arc::ptr_eq(&running.pod, &victim.pod))
        else {
            return false;
        };
        let is_full = || self.observe(Signal::NodeFs).is_some_and(|d| d.available < RESERVE_BYTES);
        let reserve = reserve.filter(|_| breach.signal.pressure() == Pressure::Disk && is_full());
        let grace = if breach.is_soft {
            self.deps.config.eviction.max_pod_grace_period.max(IMMEDIATE_GRACE)
        } else if breach.signal.pressure() == Pressure::Memory || reserve.is_some() {
            // Within a second the pod could use up all that is left.
            Duration::ZERO
        } else {
            IMMEDIATE_GRACE
        };
        let message = rank::message(breach, victim);
        crate::metrics::EVICTIONS.add([breach.signal.name()], 1);
        handle.stop(StopReason::Evicted(message.clone()), grace);
        if grace.is_zero() {
            self.kill(pod).await;
        }
        // Only now, or the pod would fill this space too.
        if let Some(reserve) = reserve {
            reserve.release();
        }
        tracing::warn!(pod = %pod_ref(pod), "evicting the pod: {}", message.trim_end());
        self.deps.recorder.warning(&about_pod(pod), EVICTED, message);
        if timeout(grace.saturating_add(KILL_TIMEOUT), handle.stopped()).await.is_err() {
            // The worker may be waiting for a hook, or for the grace period of a deletion.
            self.kill(pod).await;
            drop(timeout(CLEANUP_TIMEOUT, handle.stopped()).await);
        }
        true
    }

    /// The pod's worker repeats this and reports failures.
    async fn kill(&self, pod: &Pod) {
        self.deps.holds.pod_stops(&pod.metadata.uid);
        let runtime = &self.deps.runtime;
        let kill = async {
            let (_, containers) = runtime.pod_state(&pod.metadata.uid).await.unwrap_or_default();
            let live = containers.iter().filter(|container| container.phase == Phase::Running);
            join_all(live.map(|c| runtime.stop_container(&c.id, Duration::ZERO))).await;
        };
        drop(timeout(KILL_TIMEOUT, kill).await);
    }
}

fn device(path: &Path) -> Option<u64> {
    std::fs::metadata(path).ok().map(|metadata| metadata.dev())
}
