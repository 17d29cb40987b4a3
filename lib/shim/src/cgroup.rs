//! Reads a container's cgroup: its processes, its usage and its OOM kills.

use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::time::Duration;

use crate::executor::{ready, sleep};
use crate::protobuf::{Message, message};
use crate::sys::{self, POLLIN, POLLPRI};

const ROOT: &str = "/sys/fs/cgroup";
/// cgroup v1 notifies before the kill, and v2 whenever the memory limit causes reclaim.
const OOM_DELAY: Duration = Duration::from_millis(200);

pub struct Cgroup {
    /// The lines of `/proc/PID/cgroup` that differ from the shim's own.
    lines: Vec<String>,
    is_v2: bool,
}

impl Cgroup {
    pub fn of(pid: u32) -> Self {
        let read = |pid| fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        let (theirs, ours) = (read(pid), read(std::process::id()));
        // A rootless container may have no cgroup of its own.
        let lines = theirs.lines().filter(|line| ours.lines().all(|own| own != *line));
        let is_v2 = fs::exists(format!("{ROOT}/cgroup.controllers")).unwrap_or(false);
        Self { lines: lines.map(String::from).collect(), is_v2 }
    }

    /// With cgroup v1, the name selects the controller. `cgroup.*` is in that for memory.
    fn path(&self, file: &str) -> io::Result<String> {
        let prefix = file.split('.').next().filter(|prefix| *prefix != "cgroup");
        let controller = if self.is_v2 { "" } else { prefix.unwrap_or("memory") };
        let mut entries =
            self.lines.iter().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let entry = entries.find(|(names, _)| names.split(',').any(|name| name == controller));
        Ok(format!("{ROOT}/{controller}{}/{file}", entry.ok_or(io::ErrorKind::NotFound)?.1))
    }

    fn read(&self, file: &str) -> String {
        self.path(file).and_then(fs::read_to_string).unwrap_or_default()
    }

    pub fn pids(&self) -> Vec<u32> {
        self.read("cgroup.procs").lines().filter_map(|pid| pid.parse().ok()).collect()
    }

    fn oom_file(&self) -> &str {
        if self.is_v2 { "memory.events" } else { "memory.oom_control" }
    }

    pub fn oom_kills(&self) -> u64 {
        value(&self.read(self.oom_file()), "oom_kill")
    }

    /// Calls `check` whenever the kernel may have killed a process for lack of memory.
    pub async fn watch_oom(&self, check: impl Fn()) -> io::Result<()> {
        let mut file = File::open(self.path(self.oom_file())?)?;
        if !self.is_v2 {
            let event = sys::eventfd()?;
            let request = format!("{} {}", event.as_raw_fd(), file.as_raw_fd());
            fs::write(self.path("cgroup.event_control")?, request)?;
            file = event;
        }
        loop {
            ready(&file, if self.is_v2 { POLLPRI } else { POLLIN }).await;
            if self.is_v2 {
                file.read_exact_at(&mut [0], 0)
            } else {
                file.read_exact(&mut [0; 8])
            }?;
            sleep(OOM_DELAY).await;
            check();
        }
    }

    /// A `StatsResponse` with the figures for CPU, memory and PIDs that CRI clients read.
    pub fn stats(&self) -> Message {
        // Both add consecutive fields from `tag` on: one for each file, or for each key in a file.
        let files = |message: Message, tag: u64, files: &[&str]| {
            let values = files.iter().map(|file| number(&self.read(file)));
            (tag..).zip(values).fold(message, |message, (tag, value)| message.number(tag, value))
        };
        let keys = |message: Message, tag: u64, text: &str, keys: &str| {
            let values = keys.split(' ').map(|key| value(text, key));
            (tag..).zip(values).fold(message, |message, (tag, value)| message.number(tag, value))
        };
        let (cpu, stat) = (self.read("cpu.stat"), self.read("memory.stat"));
        let pids = files(message(), 1, &["pids.current", "pids.max"]);
        if self.is_v2 {
            let names = "usage_usec user_usec system_usec nr_periods nr_throttled throttled_usec";
            let memory = keys(keys(message(), 1, &stat, "anon file"), 13, &stat, "inactive_file");
            let memory = keys(memory, 18, &stat, "pgfault pgmajfault");
            let usage = ["memory.current", "memory.max", "memory.swap.current", "memory.swap.max"];
            let metrics = message().bytes(1, pids).bytes(2, keys(message(), 1, &cpu, names));
            let metrics = metrics.bytes(4, files(memory, 32, &usage));
            return message().any(1, "io.containerd.cgroups.v2.Metrics", metrics);
        }
        let throttling = keys(message(), 1, &cpu, "nr_periods nr_throttled throttled_time");
        let cpu = message().bytes(1, files(message(), 1, &["cpuacct.usage"])).bytes(2, throttling);
        let memory = keys(message(), 18, &stat, "total_cache total_rss");
        let memory = keys(memory, 26, &stat, "total_pgfault total_pgmajfault");
        let usage = files(message(), 1, &["memory.limit_in_bytes", "memory.usage_in_bytes"]);
        let memory = keys(memory, 30, &stat, "total_inactive_file").bytes(33, usage);
        let metrics = message().bytes(2, pids).bytes(3, cpu).bytes(4, memory);
        message().any(1, "io.containerd.cgroups.v1.Metrics", metrics)
    }
}

fn value(text: &str, key: &str) -> u64 {
    text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' ')).map_or(0, number)
}

fn number(text: &str) -> u64 {
    if text.trim() == "max" { u64::MAX } else { text.trim().parse().unwrap_or(0) }
}
