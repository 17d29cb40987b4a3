//! What the kernel has counted, from control groups of version 1 and 2, and of the whole node from
//! `/proc`.

use std::fs;
use std::path::{Path, PathBuf};

use skiff_host::cgroup::{Hierarchy, hierarchies};

use super::Counted;
use crate::host::capacity;

/// Ticks a second in `/proc/stat`, on every architecture that Linux runs containers on.
const TICKS: u64 = 100;
/// Version 1 reports the absence of a limit as a number close to `i64::MAX`.
pub const UNLIMITED_BYTES: u64 = 1 << 62;

/// Where groups are mounted.
pub struct Groups(pub(super) Vec<Hierarchy>);

impl Groups {
    pub fn of_host() -> Self {
        // Containers would seem to use all that the user's other processes use.
        if !skiff_host::rootless::has_cgroups() {
            return Self(Vec::new());
        }
        Self(hierarchies(&fs::read_to_string("/proc/mounts").unwrap_or_default()))
    }

    /// Where version 1 has the controller, version 2 does not.
    pub fn hierarchy(&self, controller: &str) -> Option<&Hierarchy> {
        let first = self.0.iter().find(|h| h.controllers.iter().any(|c| c == controller));
        first.or_else(|| self.0.iter().find(|h| h.version_2))
    }

    /// By its first process; `None`: it is gone.
    pub fn of_container(&self, pid: u32, id: &str) -> Option<Counted> {
        let text = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
        Self::count(|controller| {
            let hierarchy = self.hierarchy(controller)?;
            let group = group_of(&text, if hierarchy.version_2 { "" } else { controller })?;
            self.directory(controller, own_group(group, id))
        })
    }

    /// A cgroup's directory, and whether it is of version 2.
    pub fn directory(&self, controller: &str, path: &str) -> Option<(PathBuf, bool)> {
        let hierarchy = self.hierarchy(controller)?;
        Some((hierarchy.path.join(path.trim_start_matches('/')), hierarchy.version_2))
    }

    /// How many periods of the scheduler a cgroup has run in, and in how many it was throttled.
    pub fn throttling(&self, path: &str) -> (u64, u64) {
        let stat = self.read("cpu", path, ["cpu.stat"; 2]);
        (field(&stat, "nr_periods"), field(&stat, "nr_throttled"))
    }

    pub fn oom_kills(&self, path: &str) -> u64 {
        field(&self.read("memory", path, ["memory.oom_control", "memory.events"]), "oom_kill")
    }

    /// `names` has the file's name in version 1 and in version 2.
    fn read(&self, controller: &str, path: &str, names: [&str; 2]) -> String {
        let file =
            self.directory(controller, path).map(|(dir, v2)| dir.join(names[usize::from(v2)]));
        file.and_then(|file| fs::read_to_string(file).ok()).unwrap_or_default()
    }

    pub fn count(directory: impl Fn(&str) -> Option<(PathBuf, bool)>) -> Option<Counted> {
        let (cpu, memory) = (directory("cpuacct")?, directory("memory")?);
        let counted = memory_of(&memory.0, memory.1)?;
        Some(Counted { cpu_nanos: cpu_nanos(&cpu.0, cpu.1)?, ..counted })
    }
}

/// The group of a controller in `/proc/PID/cgroup`: `4:memory:/skiff/pod1/abc`, `0::/...`. Pure.
fn group_of<'a>(text: &'a str, controller: &str) -> Option<&'a str> {
    text.lines().find_map(|line| {
        let mut parts = line.splitn(3, ':');
        let (_, controllers, group) = (parts.next()?, parts.next()?, parts.next()?);
        controllers.split(',').any(|one| one == controller).then_some(group)
    })
}

/// A container may have made groups below its own, and moved there. Pure.
fn own_group<'a>(group: &'a str, id: &str) -> &'a str {
    match group.find(id) {
        Some(at) => &group[..at + id.len()],
        None => group,
    }
}

fn cpu_nanos(folder: &Path, version_2: bool) -> Option<u64> {
    if version_2 {
        let text = fs::read_to_string(folder.join("cpu.stat")).ok()?;
        return Some(field(&text, "usage_usec") * 1000);
    }
    number(folder.join("cpuacct.usage"))
}

fn memory_of(folder: &Path, version_2: bool) -> Option<Counted> {
    let stat = fs::read_to_string(folder.join("memory.stat")).ok()?;
    let (usage, total, rss) = match version_2 {
        true => ("memory.current", "", "anon"),
        false => ("memory.usage_in_bytes", "total_", "rss"),
    };
    let of = |name: &str| field(&stat, &format!("{total}{name}"));
    let usage_bytes = number(folder.join(usage))?;
    Some(Counted {
        cpu_nanos: 0,
        working_set_bytes: usage_bytes.saturating_sub(of("inactive_file")),
        usage_bytes,
        rss_bytes: of(rss),
        page_faults: of("pgfault"),
        major_page_faults: of("pgmajfault"),
    })
}

fn number(file: PathBuf) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

/// The number of a `name 123` line. Pure.
fn field(text: &str, name: &str) -> u64 {
    let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|number| number.trim().parse().ok()).unwrap_or(0)
}

/// Everything that runs on the machine.
pub fn of_node() -> Counted {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let memory = memory_of_node(&read("/proc/meminfo"));
    let vmstat = read("/proc/vmstat");
    Counted {
        cpu_nanos: busy_nanos(&read("/proc/stat")),
        page_faults: field(&vmstat, "pgfault"),
        major_page_faults: field(&vmstat, "pgmajfault"),
        ..memory
    }
}

/// `cpu  user nice system idle iowait irq softirq steal guest guest_nice`. Pure.
fn busy_nanos(stat: &str) -> u64 {
    let Some(line) = stat.lines().find_map(|line| line.strip_prefix("cpu ")) else { return 0 };
    let ticks: Vec<u64> = line.split_whitespace().filter_map(|n| n.parse().ok()).collect();
    // Guests are in the user's time already.
    let busy = [0, 1, 2, 5, 6, 7].into_iter().filter_map(|at| ticks.get(at)).sum::<u64>();
    busy * (1_000_000_000 / TICKS)
}

/// Pure.
fn memory_of_node(meminfo: &str) -> Counted {
    let bytes = |name| capacity::meminfo(meminfo, name).unwrap_or(0).unsigned_abs();
    let usage_bytes = bytes("MemTotal").saturating_sub(bytes("MemFree"));
    Counted {
        working_set_bytes: usage_bytes.saturating_sub(bytes("Inactive(file)")),
        usage_bytes,
        rss_bytes: bytes("AnonPages"),
        ..Counted::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_a_containers_group() {
        let version_1 = "4:memory:/skiff/pod1/abc\n3:cpu,cpuacct:/skiff/pod1/abc/inner\n0::/x\n";
        assert_eq!(group_of(version_1, "cpuacct"), Some("/skiff/pod1/abc/inner"));
        assert_eq!(group_of(version_1, "memory"), Some("/skiff/pod1/abc"));
        assert_eq!(group_of(version_1, ""), Some("/x"));
        assert_eq!(group_of("0::/skiff/abc\n", "memory"), None);
        assert_eq!(own_group("/skiff/pod1/abc/inner", "abc"), "/skiff/pod1/abc");
        assert_eq!(own_group("/other", "abc"), "/other");
    }

    #[test]
    fn reads_the_kernels_numbers() {
        assert_eq!(busy_nanos("cpu  10 1 5 900 7 2 3 4 0 0\ncpu0 1 1\n"), 250_000_000);
        let meminfo =
            "MemTotal: 1000 kB\nMemFree: 200 kB\nInactive(file): 300 kB\nAnonPages: 50 kB\n";
        let memory = memory_of_node(meminfo);
        assert_eq!((memory.usage_bytes, memory.working_set_bytes), (800 * 1024, 500 * 1024));
        assert_eq!(field("anon 12\nanon_thp 7\n", "anon"), 12);
    }

    #[test]
    fn this_process_and_this_machine_use_something() {
        let own = Groups::of_host().of_container(std::process::id(), "no container");
        let own = own.expect("this process has groups; needs a cpu and a memory controller");
        assert!(own.cpu_nanos > 0, "{own:?}");
        let node = of_node();
        assert!(node.cpu_nanos > 0 && node.working_set_bytes > 0, "{node:?}");
    }
}
