//! cAdvisor's metric names and labels.

use std::fmt::Display;

use skiff_kit::metrics::{MetricType, Page};

use crate::ports::InventoryEntry;

#[derive(Clone, Copy)]
pub struct Metric(&'static str, MetricType, &'static str);

const fn counter(name: &'static str, help: &'static str) -> Metric {
    Metric(name, MetricType::Counter, help)
}

const fn gauge(name: &'static str, help: &'static str) -> Metric {
    Metric(name, MetricType::Gauge, help)
}

pub const CPU_USAGE: Metric = counter("container_cpu_usage_seconds_total", "CPU time.");
pub const CPU_USER: Metric = counter("container_cpu_user_seconds_total", "User CPU time.");
pub const CPU_SYSTEM: Metric = counter("container_cpu_system_seconds_total", "System CPU time.");
pub const PERIODS: Metric = counter("container_cpu_cfs_periods_total", "Elapsed quota periods.");
pub const THROTTLED_PERIODS: Metric =
    counter("container_cpu_cfs_throttled_periods_total", "Quota periods with throttling.");
pub const THROTTLED_SECONDS: Metric =
    counter("container_cpu_cfs_throttled_seconds_total", "Time spent throttled.");
pub const CPU_QUOTA: Metric = gauge("container_spec_cpu_quota", "CPU quota in microseconds.");
pub const CPU_PERIOD: Metric = gauge("container_spec_cpu_period", "Quota period in microseconds.");
pub const CPU_SHARES: Metric = gauge("container_spec_cpu_shares", "CPU shares.");

pub const MEMORY_USAGE: Metric = gauge("container_memory_usage_bytes", "All memory in use.");
pub const WORKING_SET: Metric =
    gauge("container_memory_working_set_bytes", "Memory in use, without inactive file pages.");
pub const RSS: Metric = gauge("container_memory_rss", "Anonymous memory in bytes.");
pub const CACHE: Metric = gauge("container_memory_cache", "Page cache in bytes.");
pub const MAPPED_FILE: Metric = gauge("container_memory_mapped_file", "Mapped files in bytes.");
pub const SWAP: Metric = gauge("container_memory_swap", "Swap usage in bytes.");
pub const MEMORY_PEAK: Metric = gauge("container_memory_max_usage_bytes", "Peak memory usage.");
pub const MEMORY_LIMIT: Metric =
    gauge("container_spec_memory_limit_bytes", "Memory limit, or 0 without one.");
pub const OOM_KILLS: Metric = counter("container_oom_events_total", "Processes killed for OOM.");
pub const LIMIT_HITS: Metric = counter("container_memory_failcnt", "Times the limit was reached.");

pub const PROCESSES: Metric = gauge("container_processes", "Number of processes.");
pub const THREADS: Metric = gauge("container_threads", "Number of threads.");
pub const START_TIME: Metric = gauge("container_start_time_seconds", "Start, in Unix time.");
pub const LAST_SEEN: Metric = gauge("container_last_seen", "This scrape, in Unix time.");

pub const READS: Metric = counter("container_fs_reads_total", "Completed reads.");
pub const WRITES: Metric = counter("container_fs_writes_total", "Completed writes.");
pub const READ_BYTES: Metric = counter("container_fs_reads_bytes_total", "Bytes read.");
pub const WRITTEN_BYTES: Metric = counter("container_fs_writes_bytes_total", "Bytes written.");
pub const FS_USAGE: Metric = gauge("container_fs_usage_bytes", "Used bytes of a file system.");
pub const FS_LIMIT: Metric = gauge("container_fs_limit_bytes", "Size of a file system.");
pub const INODES: Metric = gauge("container_fs_inodes_total", "Inodes of a file system.");
pub const INODES_FREE: Metric = gauge("container_fs_inodes_free", "Free inodes of a file system.");

/// These two are in the order of `PRESSURE_FILES`.
pub const WAITING: [Metric; 3] = [
    counter("container_pressure_cpu_waiting_seconds_total", "Time that some tasks waited."),
    counter("container_pressure_memory_waiting_seconds_total", "Time that some tasks waited."),
    counter("container_pressure_io_waiting_seconds_total", "Time that some tasks waited."),
];
pub const STALLED: [Metric; 3] = [
    counter("container_pressure_cpu_stalled_seconds_total", "Time that all tasks waited."),
    counter("container_pressure_memory_stalled_seconds_total", "Time that all tasks waited."),
    counter("container_pressure_io_stalled_seconds_total", "Time that all tasks waited."),
];

/// Each with its column in `/proc/net/dev`.
pub const NETWORK: [(usize, Metric); 8] = [
    (0, counter("container_network_receive_bytes_total", "Bytes received.")),
    (1, counter("container_network_receive_packets_total", "Packets received.")),
    (2, counter("container_network_receive_errors_total", "Receive errors.")),
    (3, counter("container_network_receive_packets_dropped_total", "Incoming packets dropped.")),
    (8, counter("container_network_transmit_bytes_total", "Bytes sent.")),
    (9, counter("container_network_transmit_packets_total", "Packets sent.")),
    (10, counter("container_network_transmit_errors_total", "Transmit errors.")),
    (11, counter("container_network_transmit_packets_dropped_total", "Outgoing packets dropped.")),
];

/// The samples of one cgroup. A value that the kernel does not provide is omitted.
pub struct Series<'a> {
    labels: [(&'a str, &'a str); 6],
    samples: Vec<Sample>,
}

struct Sample {
    metric: Metric,
    /// In addition to the cgroup's labels.
    label: Option<(&'static str, String)>,
    value: String,
}

impl<'a> Series<'a> {
    pub fn of_cgroup(path: &'a str) -> Self {
        Self::new(["", path, "", "", "", ""])
    }

    /// Queries tell a pod from its containers by the empty `container` and `image` labels.
    pub fn of(entry: &'a InventoryEntry) -> Self {
        let [container, image, name] = match &entry.container {
            Some(container) => [container.as_str(), &entry.image, &entry.id],
            None => [""; 3],
        };
        Self::new([container, &entry.cgroup, image, name, &entry.pod.namespace, &entry.pod.name])
    }

    /// cAdvisor reports a pod's network on its sandbox, so queries select `image!=""` or `name!=""`.
    pub fn of_sandbox(entry: &'a InventoryEntry) -> Self {
        let InventoryEntry { cgroup, image, id, pod, .. } = entry;
        Self::new(["", cgroup, image, id, &pod.namespace, &pod.name])
    }

    fn new(values: [&'a str; 6]) -> Self {
        const NAMES: [&str; 6] = ["container", "id", "image", "name", "namespace", "pod"];
        Self { labels: std::array::from_fn(|n| (NAMES[n], values[n])), samples: Vec::new() }
    }

    pub fn put(&mut self, metric: Metric, value: Option<impl Display>) {
        let sample = value.map(|value| Sample { metric, label: None, value: value.to_string() });
        self.samples.extend(sample);
    }

    pub fn put_with(
        &mut self,
        metric: Metric,
        (name, text): (&'static str, &str),
        value: Option<impl Display>,
    ) {
        let label = Some((name, text.to_owned()));
        self.samples.extend(value.map(|value| Sample { metric, label, value: value.to_string() }));
    }

    pub fn write(&self, page: &mut Page) {
        let mut labels = self.labels.to_vec();
        for Sample { metric: Metric(name, metric_type, help), label, value } in &self.samples {
            labels.truncate(self.labels.len());
            labels.extend(label.as_ref().map(|(name, text)| (*name, text.as_str())));
            page.family(name, help, *metric_type).sample(&labels, value);
        }
    }
}
