//! What the HTTP pages need from cgroups in addition to a `Report`. Blocking.

use std::collections::HashMap;
use std::fs;

use serde_json::{Map, Value};

use super::Counted;
use super::cgroup::{Groups, UNLIMITED_BYTES};
use crate::host::capacity::meminfo;
use crate::ports::{InventoryEntry, Phase};

pub const NODE: &str = "node";
/// The cgroup of all pods.
pub const PODS: &str = "pods";
pub const PRESSURE_FILES: [&str; 3] = ["cpu.pressure", "memory.pressure", "io.pressure"];

/// By container ID, pod UID, `NODE` or `PODS`.
pub type AllDetails = HashMap<String, Details>;

#[derive(Debug, Clone, Default)]
pub struct Details {
    /// Only for pods. Unlike a sum over containers, it includes those that have exited.
    pub counted: Option<Counted>,
    pub memory_limit_bytes: Option<u64>,
    pub swap_bytes: Option<u64>,
    pub swap_limit_bytes: Option<u64>,
    pub processes: Option<usize>,
    /// In the order of `PRESSURE_FILES`.
    pub pressure: [Option<Value>; 3],
}

pub fn read(inventory: &[InventoryEntry], cgroup_root: &str) -> AllDetails {
    let groups = Groups::of_host();
    let running = inventory.iter().filter(|entry| entry.phase == Phase::Running);
    let entries = running.map(|entry| {
        let key = if entry.container.is_some() { &entry.id } else { &entry.pod.uid };
        (key.clone(), of_cgroup(&groups, &entry.cgroup, entry.container.is_none()))
    });
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let [total, free] = ["SwapTotal", "SwapFree"].map(|name| meminfo(&text, name)?.try_into().ok());
    let swap_bytes = total.zip(free).map(|(total, free)| u64::saturating_sub(total, free));
    let node = Details { swap_bytes, swap_limit_bytes: total, ..of_cgroup(&groups, "/", false) };
    let pods = of_cgroup(&groups, cgroup_root, true);
    entries.chain([(NODE.into(), node), (PODS.into(), pods)]).collect()
}

fn of_cgroup(groups: &Groups, path: &str, is_pod: bool) -> Details {
    let Some((dir, version_2)) = groups.directory("memory", path) else {
        return Details::default();
    };
    let read = |file: &str| fs::read_to_string(dir.join(file)).ok();
    let number = |file| read(file)?.trim().parse().ok().filter(|n| *n < UNLIMITED_BYTES);
    let swap_in_stat =
        || read("memory.stat")?.lines().find_map(|l| l.strip_prefix("total_swap ")?.parse().ok());
    Details {
        counted: is_pod.then(|| Groups::count(|name| groups.directory(name, path))).flatten(),
        memory_limit_bytes: number(if version_2 { "memory.max" } else { "memory.limit_in_bytes" }),
        swap_bytes: if version_2 { number("memory.swap.current") } else { swap_in_stat() },
        swap_limit_bytes: number("memory.swap.max"),
        processes: read("cgroup.procs").map(|pids| pids.lines().count()),
        pressure: PRESSURE_FILES.map(|file| pressure(&read(version_2.then_some(file)?)?)),
    }
}

/// `PSIStats`, from lines such as `some avg10=0.50 avg60=0.10 avg300=0.00 total=1234`.
pub fn pressure(text: &str) -> Option<Value> {
    let line = |line: &str| {
        let (kind, fields) = line.split_once(' ')?;
        let fields = fields.split(' ').filter_map(|field| field.split_once('='));
        let fields = fields.map(|(key, number)| Some((key.to_owned(), number.parse().ok()?)));
        Some((kind.to_owned(), Value::Object(fields.collect::<Option<_>>()?)))
    };
    text.lines().map(line).collect::<Option<Map<_, _>>>().map(Value::Object)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_host::cgroup::hierarchies;

    use super::*;

    #[test]
    fn reads_a_pod_on_cgroup_v2() {
        let dir = tempfile::tempdir().expect("a directory");
        for (file, text) in [
            ("cpu.stat", "usage_usec 7\n"),
            ("memory.stat", ""),
            ("memory.current", "9\n"),
            ("memory.max", "max\n"),
            ("memory.swap.current", "3\n"),
            ("memory.swap.max", "5\n"),
            ("io.pressure", "some avg10=0.50 total=12\nfull avg10=0.00 total=4\n"),
        ] {
            fs::write(dir.path().join(file), text).expect("write");
        }
        let groups = Groups(hierarchies(&format!("none {} cgroup2 rw", dir.path().display())));
        let pod = of_cgroup(&groups, "/", true);
        assert_eq!(pod.counted.map(|counted| counted.cpu_nanos), Some(7000));
        assert_eq!(
            [pod.memory_limit_bytes, pod.swap_bytes, pod.swap_limit_bytes],
            [None, Some(3), Some(5)]
        );
        let io = json!({"some": {"avg10": 0.5, "total": 12}, "full": {"avg10": 0.0, "total": 4}});
        assert_eq!(pod.pressure, [None, None, Some(io)]);
    }
}
