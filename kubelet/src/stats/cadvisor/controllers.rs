//! Reads the files of the cgroup controllers, in version 1 and 2. Blocking.
//!
//! A scrape reads thousands of files, so a cgroup's directory is opened once, and one buffer is reused.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read;

use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;

use super::series::{self, Series};
use crate::stats::cgroup::{Groups, UNLIMITED_BYTES};
use crate::stats::details::{PRESSURE_FILES, pressure};

const MAX_FILE_BYTES: u64 = 64 << 10;
const NANOS: f64 = 1e9;
const MICROS: f64 = 1e6;
/// `USER_HZ`
const TICKS: f64 = 100.0;

/// Names of block devices by `MAJOR:MINOR`.
pub type Devices = HashMap<String, String>;

/// The directory of one cgroup in one hierarchy.
struct Directory {
    file: File,
    version_2: bool,
    buffer: String,
}

impl Directory {
    fn open(groups: &Groups, controller: &str, cgroup: &str) -> Option<Self> {
        let (path, version_2) = groups.directory(controller, cgroup)?;
        Some(Self { file: File::open(path).ok()?, version_2, buffer: String::with_capacity(4096) })
    }

    /// Empty if the file is missing.
    fn read(&mut self, name: &str) -> &str {
        self.buffer.clear();
        let flags = OFlag::O_RDONLY | OFlag::O_CLOEXEC;
        if let Ok(file) = openat(&self.file, name, flags, Mode::empty())
            && File::from(file).take(MAX_FILE_BYTES).read_to_string(&mut self.buffer).is_err()
        {
            self.buffer.clear();
        }
        &self.buffer
    }

    fn number(&mut self, name: &str) -> Option<u64> {
        self.read(name).trim().parse().ok()
    }

    fn by_version(&self, version_1: &'static str, version_2: &'static str) -> &'static str {
        if self.version_2 { version_2 } else { version_1 }
    }
}

/// The number on the line `KEY NUMBER`.
fn field(text: &str, key: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '))?.parse().ok()
}

fn seconds(count: Option<u64>, per_second: f64) -> Option<f64> {
    Some(count? as f64 / per_second)
}

pub struct Cgroup<'a> {
    pub groups: &'a Groups,
    pub path: &'a str,
    /// A pod gets only the CPU and memory usage.
    pub is_container: bool,
}

impl Cgroup<'_> {
    fn open(&self, controller: &str) -> Option<Directory> {
        Directory::open(self.groups, controller, self.path)
    }

    /// Returns false if the cgroup no longer exists.
    pub fn write(&self, series: &mut Series<'_>, devices: &Devices) -> bool {
        let Some(cpu) = self.open("cpuacct") else { return false };
        self.cpu(cpu, series);
        if let Some(memory) = self.open("memory") {
            self.memory(memory, series);
        }
        if self.is_container {
            series
                .put(series::THREADS, self.open("pids").and_then(|mut d| d.number("pids.current")));
            if let Some(io) = self.open("blkio") {
                block_io(io, series, devices);
            }
        }
        true
    }

    pub fn first_process(&self) -> Option<u32> {
        self.open("cpuacct")?.read("cgroup.procs").lines().next()?.parse().ok()
    }

    fn cpu(&self, mut dir: Directory, series: &mut Series<'_>) {
        let [usage, user, system] = if dir.version_2 {
            let stat = dir.read("cpu.stat");
            ["usage_usec", "user_usec", "system_usec"].map(|key| seconds(field(stat, key), MICROS))
        } else {
            let usage = seconds(dir.number("cpuacct.usage"), NANOS);
            let stat = if self.is_container { dir.read("cpuacct.stat") } else { "" };
            [usage, seconds(field(stat, "user"), TICKS), seconds(field(stat, "system"), TICKS)]
        };
        series.put_with(series::CPU_USAGE, ("cpu", "total"), usage);
        if self.is_container {
            series.put(series::CPU_USER, user);
            series.put(series::CPU_SYSTEM, system);
            series.put(series::PROCESSES, Some(dir.read("cgroup.procs").lines().count()));
            if dir.version_2 {
                stalls(dir, series);
            }
            if let Some(mut dir) = self.open("cpu") {
                let number = dir.number(dir.by_version("cpu.shares", "cpu.weight"));
                // The inverse of the conversion that set the weight.
                let shares = |weight: u64| 2 + weight.saturating_sub(1) * 262_142 / 9999;
                series.put(
                    series::CPU_SHARES,
                    if dir.version_2 { number.map(shares) } else { number },
                );
                throttling(dir, series);
            }
        }
    }

    fn memory(&self, mut dir: Directory, series: &mut Series<'_>) {
        let usage = dir.number(dir.by_version("memory.usage_in_bytes", "memory.current"));
        let keys = match dir.version_2 {
            true => ["inactive_file", "anon", "file", "file_mapped"],
            false => ["total_inactive_file", "total_rss", "total_cache", "total_mapped_file"],
        };
        let stat = dir.read("memory.stat");
        let [inactive, rss, cache, mapped] = keys.map(|key| field(stat, key));
        let swap = field(stat, "total_swap");
        // Without the memory controller, version 2 still has the directory.
        let Some(usage) = usage else { return };
        series.put(series::MEMORY_USAGE, Some(usage));
        series.put(series::WORKING_SET, Some(usage.saturating_sub(inactive.unwrap_or(0))));
        series.put(series::RSS, rss);
        series.put(series::CACHE, cache);
        if !self.is_container {
            return;
        }
        series.put(series::MAPPED_FILE, mapped);
        let swap = if dir.version_2 { dir.number("memory.swap.current") } else { swap };
        series.put(series::SWAP, swap.or(Some(0)));
        let peak = dir.number(dir.by_version("memory.max_usage_in_bytes", "memory.peak"));
        series.put(series::MEMORY_PEAK, peak);
        let limit = dir.number(dir.by_version("memory.limit_in_bytes", "memory.max"));
        series
            .put(series::MEMORY_LIMIT, limit.filter(|bytes| *bytes < UNLIMITED_BYTES).or(Some(0)));
        let events = dir.read(dir.by_version("memory.oom_control", "memory.events"));
        series.put(series::OOM_KILLS, field(events, "oom_kill"));
        series
            .put(series::LIMIT_HITS, field(events, "max").or_else(|| dir.number("memory.failcnt")));
    }
}

fn stalls(mut dir: Directory, series: &mut Series<'_>) {
    for (index, file) in PRESSURE_FILES.into_iter().enumerate() {
        let psi = pressure(dir.read(file)).unwrap_or_default();
        series.put(series::WAITING[index], seconds(psi["some"]["total"].as_u64(), MICROS));
        series.put(series::STALLED[index], seconds(psi["full"]["total"].as_u64(), MICROS));
    }
}

/// Only for a container with a CPU limit, as in cAdvisor.
fn throttling(mut dir: Directory, series: &mut Series<'_>) {
    // `QUOTA PERIOD` in version 2. No quota is `max` there, and -1 in version 1.
    let mut words = dir.read(dir.by_version("cpu.cfs_quota_us", "cpu.max")).split_whitespace();
    let mut next = || words.next()?.parse::<u64>().ok();
    let (Some(quota), period) = (next(), next()) else { return };
    series.put(series::CPU_QUOTA, Some(quota));
    series.put(series::CPU_PERIOD, period.or_else(|| dir.number("cpu.cfs_period_us")));
    let (key, unit) =
        if dir.version_2 { ("throttled_usec", MICROS) } else { ("throttled_time", NANOS) };
    let stat = dir.read("cpu.stat");
    series.put(series::PERIODS, field(stat, "nr_periods"));
    series.put(series::THROTTLED_PERIODS, field(stat, "nr_throttled"));
    series.put(series::THROTTLED_SECONDS, seconds(field(stat, key), unit));
}

fn block_io(mut dir: Directory, series: &mut Series<'_>, devices: &Devices) {
    let mut put = |metric, device: &str, value: &str| {
        let device = devices.get(device).map_or(device, String::as_str);
        series.put_with(metric, ("device", device), value.parse::<u64>().ok());
    };
    if dir.version_2 {
        // `8:0 rbytes=4096 wbytes=0 rios=1 wios=0 dbytes=0 dios=0`
        for line in dir.read("io.stat").lines() {
            let mut words = line.split_whitespace();
            let device = words.next().unwrap_or_default();
            for (key, value) in words.filter_map(|word| word.split_once('=')) {
                match key {
                    "rbytes" => put(series::READ_BYTES, device, value),
                    "wbytes" => put(series::WRITTEN_BYTES, device, value),
                    "rios" => put(series::READS, device, value),
                    "wios" => put(series::WRITES, device, value),
                    _ => {}
                }
            }
        }
        return;
    }
    for (file, read, write) in [
        ("blkio.throttle.io_service_bytes_recursive", series::READ_BYTES, series::WRITTEN_BYTES),
        ("blkio.throttle.io_serviced_recursive", series::READS, series::WRITES),
    ] {
        // `8:0 Read 4096`
        for line in dir.read(file).lines() {
            let mut words = line.split_whitespace();
            match (words.next(), words.next(), words.next()) {
                (Some(device), Some("Read"), Some(value)) => put(read, device, value),
                (Some(device), Some("Write"), Some(value)) => put(write, device, value),
                _ => {}
            }
        }
    }
}
