//! What is known of one container of a workload, over all of its pods. Pure.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use skiff_proto::Timestamp;
use skiff_proto::model::VerticalPodAutoscalerCheckpointStatus;

use super::histogram::{CPU, Histogram, MEMORY};

/// Of memory only the peak of each such window counts, for each pod.
const WINDOW: Duration = Duration::from_secs(24 * 3600);
/// The weight of a container that asks for little processor time.
const MIN_WEIGHT: f64 = 0.1;
/// A container that was ended for want of memory needs so much more than it had.
const OOM_FACTOR: f64 = 1.2;
const OOM_BYTES: f64 = 100.0 * 1024.0 * 1024.0;
/// How checkpoints of this form are marked.
const VERSION: &str = "v3";
/// Samples that are further ahead than this were taken before the clock was set back.
const MAX_AHEAD: Duration = Duration::from_secs(600);
const MINUTES_A_DAY: f64 = 24.0 * 60.0;

#[derive(Debug, Clone)]
pub struct Usage {
    pub cpu: Histogram,
    pub memory: Histogram,
    first: Option<SystemTime>,
    last: Option<SystemTime>,
    samples: i64,
    /// By the pod's uid.
    peaks: BTreeMap<String, Peak>,
}

#[derive(Debug, Clone, Copy)]
struct Peak {
    bytes: f64,
    window_end: SystemTime,
    at: SystemTime,
}

impl Default for Usage {
    fn default() -> Self {
        let (cpu, memory) = (Histogram::new(CPU), Histogram::new(MEMORY));
        Self { cpu, memory, first: None, last: None, samples: 0, peaks: BTreeMap::new() }
    }
}

impl Usage {
    /// After the clock was set back, moves the history back too, or it would outweigh new samples.
    pub fn follow_clock(&mut self, now: SystemTime) {
        let ahead = self.last.and_then(|last| last.duration_since(now).ok());
        let Some(step) = ahead.filter(|ahead| *ahead > MAX_AHEAD) else { return };
        self.cpu.move_back(step);
        self.memory.move_back(step);
        let peaks = self.peaks.values_mut().flat_map(|peak| [&mut peak.at, &mut peak.window_end]);
        peaks.chain(&mut self.first).chain(&mut self.last).for_each(|time| *time -= step);
    }

    /// A sample weighs as much as the container asks for: what it did with more counts more.
    pub fn add_cpu(&mut self, cores: f64, requested: f64, at: SystemTime) {
        self.cpu.add(cores, requested.max(MIN_WEIGHT), at);
        self.first = Some(self.first.map_or(at, |first| first.min(at)));
        self.last = Some(self.last.map_or(at, |last| last.max(at)));
        self.samples += 1;
    }

    pub fn add_memory(&mut self, pod: &str, bytes: f64, at: SystemTime) {
        if self.peaks.get(pod).is_none_or(|peak| at >= peak.at) {
            self.observe(pod, bytes, at);
        }
    }

    /// The kernel ended it for want of memory: what it used is the least that it needs.
    pub fn add_oom(&mut self, pod: &str, requested: f64, at: SystemTime) {
        let peak = self.peaks.get(pod).map_or(0.0, |peak| peak.bytes);
        let used = requested.max(peak);
        self.observe(pod, (used + OOM_BYTES).max(used * OOM_FACTOR), at);
    }

    fn observe(&mut self, pod: &str, bytes: f64, at: SystemTime) {
        let known = self.peaks.get(pod).copied();
        let (window_end, before) = match known {
            Some(peak) if at < peak.window_end => (peak.window_end, peak.bytes),
            Some(peak) => {
                let passed = at.duration_since(peak.window_end).unwrap_or_default();
                let windows = u32::try_from(passed.as_secs() / WINDOW.as_secs() + 1).unwrap_or(1);
                (peak.window_end + WINDOW * windows, 0.0)
            }
            None => (at + WINDOW, 0.0),
        };
        if bytes > before {
            if before > 0.0 {
                self.memory.subtract(before, 1.0, window_end);
            }
            self.memory.add(bytes, 1.0, window_end);
        }
        self.peaks.insert(pod.to_owned(), Peak { bytes: bytes.max(before), window_end, at });
    }

    /// Peaks of pods that are gone have been counted.
    pub fn forget_pods_but(&mut self, there: impl Fn(&str) -> bool) {
        self.peaks.retain(|pod, _| there(pod));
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
        }
    }
}

#[cfg(test)]
mod tests {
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
        usage.add_cpu(1.0, 1.0, hour(9000));
        usage.add_memory("a", 1e9, hour(9000));
        usage.follow_clock(hour(0));
        usage.add_cpu(4.0, 1.0, hour(1));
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
            usage.add_cpu(0.1, 0.0, hour(0) + Duration::from_secs(minute * 60));
        }
        assert!((usage.confidence() - 2.0).abs() < 0.01);
        let again = Usage::restore(&usage.checkpoint(hour(48)));
        assert!((again.confidence() - 2.0).abs() < 0.01);
        assert_eq!(again.cpu.percentile(0.9), usage.cpu.percentile(0.9));
    }
}
