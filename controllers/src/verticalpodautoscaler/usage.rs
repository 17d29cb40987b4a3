//! What is known of one container of a workload, over all of its pods. Pure.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::{Duration, SystemTime};

use skiff_proto::model::{Pod, PodMetrics, VerticalPodAutoscalerCheckpointStatus};
use skiff_proto::phrases::kubelet::memory_at_eviction;
use skiff_proto::{Quantity, Timestamp};

use super::histogram::{CPU, Histogram, MEMORY};

/// Of memory only the peak of each such window counts, for each pod.
const WINDOW: Duration = Duration::from_secs(24 * 3600);
/// The weight of every CPU sample.
const CPU_WEIGHT: f64 = 0.1;
/// A container that was ended for want of memory needs so much more than it had.
const OOM_FACTOR: f64 = 1.2;
const OOM_BYTES: f64 = 100.0 * 1024.0 * 1024.0;
/// How checkpoints of this form are marked.
const VERSION: &str = "v3";
/// Samples that are further ahead than this were taken before the clock was set back.
const MAX_AHEAD: Duration = Duration::from_secs(600);
const MINUTES_A_DAY: f64 = 24.0 * 60.0;

/// The usage of a workload.
#[derive(Debug, Default)]
pub struct History {
    /// By container name.
    pub containers: BTreeMap<String, Usage>,
}

impl History {
    /// Adds one round of samples. `pods` includes those that have terminated.
    pub fn add(&mut self, pods: &[&Pod], metrics: &[PodMetrics], now: SystemTime) {
        let uids: HashSet<&str> = pods.iter().map(|pod| &*pod.metadata.uid).collect();
        let has_container =
            |name: &str| pods.iter().flat_map(|p| &p.spec.containers).any(|c| c.name == name);
        self.containers.retain(|name, usage| {
            usage.follow_clock(now);
            usage.peaks.retain(|uid, _| uids.contains(uid.as_str()));
            pods.is_empty() || has_container(name)
        });
        let metrics: HashMap<&str, &PodMetrics> =
            metrics.iter().map(|m| (&*m.metadata.name, m)).collect();
        for pod in pods {
            self.add_ooms(pod, now);
            let Some(metrics) = metrics.get(&*pod.metadata.name) else { continue };
            let Some(at) = metrics.timestamp.map(|at| at.system_time()) else { continue };
            // The metrics include sidecars, which have no recommendation.
            for used in metrics.containers.iter().filter(|used| has_container(&used.name)) {
                let (usage, uid) =
                    (self.containers.entry(used.name.clone()).or_default(), &pod.metadata.uid);
                let is_new = usage.peaks.get(uid).is_none_or(|peak| peak.at < at);
                if let Some(cpu) = used.usage.get("cpu").filter(|_| is_new) {
                    usage.add_cpu(cpu.nanos() as f64 / 1e9, at);
                }
                if let Some(memory) = used.usage.get("memory") {
                    usage.add_memory(uid, memory.value() as f64, at);
                }
            }
        }
    }

    /// Counts the containers that the kernel killed, or the kubelet evicted, for lack of memory.
    fn add_ooms(&mut self, pod: &Pod, now: SystemTime) {
        for container in &pod.spec.containers {
            let status = pod.status.container_statuses.iter().find(|s| s.name == container.name);
            let ended = status
                .and_then(|s| s.state.terminated.as_ref().or(s.last_state.terminated.as_ref()));
            let Some((ended, at)) = ended.and_then(|e| Some((e, e.finished_at?))) else { continue };
            let request = || container.resources.requests.get("memory").map_or(0, Quantity::value);
            let killed = (ended.reason == "OOMKilled").then(request);
            if let Some(bytes) = usage_at_eviction(pod, &container.name).or(killed)
                && at.elapsed_at(now) < WINDOW
            {
                let usage = self.containers.entry(container.name.clone()).or_default();
                usage.add_oom(&pod.metadata.uid, bytes as f64, at.system_time());
            }
        }
    }
}

/// The bytes that a container used, if the kubelet evicted its pod because of them.
fn usage_at_eviction(pod: &Pod, container: &str) -> Option<i64> {
    let used = memory_at_eviction(&pod.status.message, container)?;
    Quantity::parse(used).filter(|_| pod.status.reason == "Evicted").map(|used| used.value())
}

#[derive(Debug, Clone)]
pub struct Usage {
    pub cpu: Histogram,
    pub memory: Histogram,
    first: Option<SystemTime>,
    last: Option<SystemTime>,
    samples: i64,
    /// By the pod's uid.
    peaks: BTreeMap<String, Peak>,
    /// The time of the checkpoint that this was restored from, which includes the earlier OOMs.
    restored: Option<SystemTime>,
}

#[derive(Debug, Clone, Copy)]
struct Peak {
    /// The histogram's sample for this window, which an OOM raises above `measured`.
    bytes: f64,
    measured: f64,
    window_end: SystemTime,
    at: SystemTime,
    last_oom: Option<SystemTime>,
}

impl Default for Usage {
    fn default() -> Self {
        let (cpu, memory) = (Histogram::new(CPU), Histogram::new(MEMORY));
        Self {
            cpu,
            memory,
            first: None,
            last: None,
            samples: 0,
            peaks: BTreeMap::new(),
            restored: None,
        }
    }
}

impl Usage {
    /// After the clock was set back, moves the history back too, or it would outweigh new samples.
    fn follow_clock(&mut self, now: SystemTime) {
        let ahead = self.last.and_then(|last| last.duration_since(now).ok());
        let Some(step) = ahead.filter(|ahead| *ahead > MAX_AHEAD) else { return };
        self.cpu.move_back(step);
        self.memory.move_back(step);
        let peaks = self.peaks.values_mut().flat_map(|peak| [&mut peak.at, &mut peak.window_end]);
        peaks
            .chain(&mut self.first)
            .chain(&mut self.last)
            .chain(&mut self.restored)
            .for_each(|time| *time -= step);
    }

    pub fn add_cpu(&mut self, cores: f64, at: SystemTime) {
        self.cpu.add(cores, CPU_WEIGHT, at);
        self.first = Some(self.first.map_or(at, |first| first.min(at)));
        self.last = Some(self.last.map_or(at, |last| last.max(at)));
        self.samples += 1;
    }

    pub fn add_memory(&mut self, pod: &str, bytes: f64, at: SystemTime) {
        if self.peaks.get(pod).is_none_or(|peak| at >= peak.at) {
            let peak = self.observe(pod, bytes, at);
            peak.measured = peak.measured.max(bytes);
        }
    }

    /// Adds a sample above the larger of `bytes` and the measured peak, once for each OOM. Repeated
    /// OOMs with the same request do not raise it further.
    fn add_oom(&mut self, pod: &str, bytes: f64, at: SystemTime) {
        let peak = self.peaks.get(pod);
        if peak.is_some_and(|peak| peak.last_oom == Some(at)) || self.restored >= Some(at) {
            return;
        }
        let used = peak.map_or(bytes, |peak| peak.measured.max(bytes));
        self.observe(pod, (used + OOM_BYTES).max(used * OOM_FACTOR), at).last_oom = Some(at);
    }

    fn observe(&mut self, pod: &str, bytes: f64, at: SystemTime) -> &mut Peak {
        let first = Peak { bytes: 0.0, measured: 0.0, window_end: at + WINDOW, at, last_oom: None };
        let peak = self.peaks.entry(pod.to_owned()).or_insert(first);
        if let Ok(passed) = at.duration_since(peak.window_end) {
            let windows = u32::try_from(passed.as_secs() / WINDOW.as_secs() + 1).unwrap_or(1);
            *peak = Peak {
                window_end: peak.window_end + WINDOW * windows,
                last_oom: peak.last_oom,
                ..first
            };
        }
        if bytes > peak.bytes {
            if peak.bytes > 0.0 {
                self.memory.subtract(peak.bytes, 1.0, peak.window_end);
            }
            self.memory.add(bytes, 1.0, peak.window_end);
            peak.bytes = bytes;
        }
        peak.at = peak.at.max(at);
        peak
    }

    /// In days: how long it was looked at, or how many samples there are at one a minute.
    pub fn confidence(&self) -> f64 {
        let (Some(first), Some(last)) = (self.first, self.last) else { return 0.0 };
        let days = last.duration_since(first).unwrap_or_default().as_secs_f64() / 86400.0;
        days.min(self.samples as f64 / MINUTES_A_DAY)
    }

    pub fn checkpoint(&self, now: SystemTime) -> VerticalPodAutoscalerCheckpointStatus {
        VerticalPodAutoscalerCheckpointStatus {
            last_update_time: Some(Timestamp::seconds(now)),
            version: VERSION.to_owned(),
            cpu_histogram: self.cpu.checkpoint(),
            memory_histogram: self.memory.checkpoint(),
            first_sample_start: self.first.map(Timestamp::seconds),
            last_sample_start: self.last.map(Timestamp::seconds),
            total_samples_count: self.samples,
        }
    }

    pub fn restore(from: &VerticalPodAutoscalerCheckpointStatus) -> Self {
        if from.version != VERSION {
            return Self::default();
        }
        Self {
            cpu: Histogram::restore(CPU, &from.cpu_histogram),
            memory: Histogram::restore(MEMORY, &from.memory_histogram),
            first: from.first_sample_start.map(|at| at.system_time()),
            last: from.last_sample_start.map(|at| at.system_time()),
            samples: from.total_samples_count.max(0),
            peaks: BTreeMap::new(),
            restored: from.last_update_time.map(|at| at.system_time()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn hour(number: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000 + number * 3600)
    }

    #[test]
    fn of_a_day_only_the_peak_counts() {
        let mut usage = Usage::default();
        for (at, bytes) in [(0, 1e9), (1, 3e9), (2, 2e9)] {
            usage.add_memory("a", bytes, hour(at));
        }
        assert!((3e9..3.2e9).contains(&usage.memory.percentile(0.01)), "nothing but the peak");
        usage.add_memory("a", 1e9, hour(30));
        assert!(usage.memory.percentile(0.5) < 1.1e9, "the next day has its own");
        usage.add_memory("a", 9e9, hour(29));
        assert!(usage.memory.percentile(1.0) < 4e9, "what comes late is left out");
    }

    #[test]
    fn samples_count_after_the_clock_is_set_back() {
        let mut usage = Usage::default();
        usage.add_cpu(1.0, hour(9000));
        usage.add_memory("a", 1e9, hour(9000));
        usage.follow_clock(hour(0));
        usage.add_cpu(4.0, hour(1));
        usage.add_memory("a", 3e9, hour(1));
        assert!(usage.cpu.percentile(0.9) >= 4.0 && usage.memory.percentile(0.9) >= 3e9);
    }

    #[test]
    fn who_died_for_want_of_memory_needs_more() {
        let mut usage = Usage::default();
        usage.add_memory("a", 1e9, hour(0));
        usage.add_oom("a", 2e9, hour(0));
        assert!((2.4e9..2.6e9).contains(&usage.memory.percentile(0.5)));
        let mut small = Usage::default();
        small.add_oom("a", 1e7, hour(0));
        assert!(small.memory.percentile(0.5) > 1.1e8, "at least 100 MiB more");
    }

    #[test]
    fn confidence_is_in_days_and_outlives_a_restart() {
        let mut usage = Usage::default();
        assert_eq!(usage.confidence(), 0.0);
        for minute in 0..=2880u64 {
            usage.add_cpu(0.1, hour(0) + Duration::from_secs(minute * 60));
        }
        assert!((usage.confidence() - 2.0).abs() < 0.01);
        let again = Usage::restore(&usage.checkpoint(hour(48)));
        assert!((again.confidence() - 2.0).abs() < 0.01);
        assert_eq!(again.cpu.percentile(0.9), usage.cpu.percentile(0.9));
    }

    /// A pod whose container `c` terminated at the given hour.
    fn terminated(request: &str, reason: &str, at: u64, mut status: Value) -> Pod {
        let ended = json!({"reason": reason, "finishedAt": Timestamp::seconds(hour(at))});
        status["containerStatuses"] = json!([{"name": "c", "state": {"terminated": ended}}]);
        let resources = json!({"requests": {"memory": request}, "limits": {"memory": "9G"}});
        let pod = json!({"metadata": {"name": "p", "uid": "u"}, "status": status,
            "spec": {"containers": [{"name": "c", "resources": resources}]}});
        from_value(pod).expect("a pod")
    }

    /// The largest memory sample of `c` after a round at the given hour, in units of 100 MB.
    fn peak_after(history: &mut History, pod: &Pod, at: u64) -> Option<u64> {
        history.add(&[pod], &[], hour(at));
        history.containers.get("c").map(|usage| (usage.memory.percentile(1.0) / 1e8) as u64)
    }

    #[test]
    fn an_oom_raises_the_request_once() {
        let oom = |request, at| terminated(request, "OOMKilled", at, json!({"phase": "Failed"}));
        let mut history = History::default();
        assert_eq!(peak_after(&mut history, &oom("1G", 0), 30), None, "too old");
        assert_eq!(peak_after(&mut history, &oom("1G", 31), 31), Some(12));
        assert_eq!(peak_after(&mut history, &oom("1G", 32), 32), Some(12), "a crash loop");
        assert_eq!(peak_after(&mut history, &oom("2G", 32), 33), Some(12), "resized since");
        let restored = Usage::restore(&history.containers["c"].checkpoint(hour(33)));
        history.containers.insert("c".into(), restored);
        assert_eq!(peak_after(&mut history, &oom("2G", 32), 34), Some(12), "after a restart");
        assert_eq!(peak_after(&mut history, &oom("2G", 35), 35), Some(24));
    }

    #[test]
    fn an_eviction_for_memory_counts_as_an_oom() {
        let peak = |resource: &str| {
            let message = format!(
                "Container c was using 2G, request is 1G, has larger consumption of {resource}. "
            );
            let pod =
                terminated("1G", "Error", 0, json!({"reason": "Evicted", "message": message}));
            peak_after(&mut History::default(), &pod, 0)
        };
        assert_eq!((peak("memory"), peak("ephemeral-storage")), (Some(24), None));
    }

    #[test]
    fn each_sample_of_a_regular_container_counts_once() {
        let used = ["c", "sidecar"]
            .map(|name| json!({"name": name, "usage": {"cpu": "1", "memory": "1G"}}));
        let metrics = json!([{"metadata": {"name": "p"}, "timestamp": Timestamp::seconds(hour(1)), "containers": used}]);
        let metrics: Vec<PodMetrics> = from_value(metrics).expect("metrics");
        let (mut history, pod) = (History::default(), terminated("1G", "Error", 0, json!({})));
        history.add(&[&pod], &metrics, hour(1));
        history.add(&[&pod], &metrics, hour(1));
        history.add(&[], &[], hour(2));
        let samples = history.containers.iter().map(|(name, usage)| (&**name, usage.samples));
        assert_eq!(samples.collect::<Vec<_>>(), [("c", 1)]);
    }
}
