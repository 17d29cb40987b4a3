//! `/metrics/cadvisor`: the resource usage of the node, each pod and each running container, read
//! from cgroups and `/proc` during the scrape.

mod controllers;
mod series;

use std::collections::{BTreeMap, HashSet};
use std::path::Path;
use std::time::SystemTime;
use std::{fs, thread};

use skiff_kit::metrics::Page;

use self::controllers::{Cgroup, Devices};
use self::series::Series;
use super::cgroup::{self, Groups};
use super::volumes;
use crate::host::capacity::meminfo;
use crate::ports::{InventoryEntry, Phase};

/// Per pod. A pod with `NET_ADMIN` can create any number.
const MAX_INTERFACES: usize = 32;

/// Blocking.
pub fn text(inventory: &[InventoryEntry], cgroup_root: &str) -> String {
    let (mut page, proc) = (Page::default(), Path::new("/proc"));
    write_node(&mut page, proc);
    let (groups, mut series) = (&Groups::of_host(), Series::of_cgroup(cgroup_root));
    Cgroup { groups, path: cgroup_root, is_container: false }.write(&mut series, &Devices::new());
    series.write(&mut page);
    write_pods(&mut page, groups, proc, inventory, SystemTime::now());
    page.text()
}

fn read(proc: &Path, file: &str) -> String {
    fs::read_to_string(proc.join(file)).unwrap_or_default()
}

fn write_node(page: &mut Page, proc: &Path) {
    let stat = read(proc, "stat");
    let cores = stat.lines().filter(|line| line.starts_with("cpu") && !line.starts_with("cpu "));
    page.gauge("machine_cpu_cores", "Number of logical CPUs.", &[], cores.count());
    let text = read(proc, "meminfo");
    for (name, key) in [("machine_memory_bytes", "MemTotal"), ("machine_swap_bytes", "SwapTotal")] {
        if let Some(bytes) = meminfo(&text, key) {
            page.gauge(name, "Installed capacity.", &[], bytes);
        }
    }
    let (node, mut series) = (cgroup::of_node(), Series::of_cgroup("/"));
    series.put_with(series::CPU_USAGE, ("cpu", "total"), Some(node.cpu_nanos as f64 / 1e9));
    series.put(series::MEMORY_USAGE, Some(node.usage_bytes));
    series.put(series::WORKING_SET, Some(node.working_set_bytes));
    series.put(series::RSS, Some(node.rss_bytes));
    write_network(&mut series, &read(proc, "self/net/dev"));
    write_file_systems(&mut series, &read(proc, "mounts"));
    series.write(page);
}

/// Only local disks, because a network file system could block the scrape.
fn write_file_systems(series: &mut Series<'_>, mounts: &str) {
    let mut seen = HashSet::new();
    for words in mounts.lines().map(|line| line.split(' ').collect::<Vec<_>>()) {
        if let [device, path, "ext3" | "ext4" | "xfs" | "btrfs" | "f2fs" | "zfs", ..] = words[..]
            && !seen.contains(device)
            && let Some(fs) = volumes::of_folder(Path::new(path))
        {
            seen.insert(device);
            let mut put = |metric, value| series.put_with(metric, ("device", device), Some(value));
            put(series::FS_USAGE, fs.bytes.saturating_sub(fs.bytes_free));
            put(series::FS_LIMIT, fs.bytes);
            put(series::INODES, fs.inodes);
            put(series::INODES_FREE, fs.inodes_free);
        }
    }
}

fn write_pods(
    page: &mut Page,
    groups: &Groups,
    proc: &Path,
    inventory: &[InventoryEntry],
    now: SystemTime,
) {
    let devices = devices(&read(proc, "partitions"));
    // Two sandboxes of a pod have the same cgroup. In reverse order, containers precede their pod.
    let running = inventory.iter().filter(|entry| entry.phase == Phase::Running);
    let by_cgroup: BTreeMap<_, _> = running.map(|entry| (&entry.cgroup, entry)).collect();
    let entries: Vec<_> = by_cgroup.into_values().rev().collect();
    let pods: Vec<_> = entries.chunk_by(|a, b| a.pod.uid == b.pod.uid).collect();
    let read_half = |half: usize| -> Vec<Series<'_>> {
        let share = pods.iter().skip(half).step_by(2);
        share.flat_map(|pod| read_pod(groups, proc, &devices, pod, now)).collect()
    };
    // The time goes into opening about 25 files per pod, which two threads can do side by side.
    let halves = thread::scope(|scope| {
        let other = thread::Builder::new().spawn_scoped(scope, || read_half(1));
        let own = read_half(0);
        // A node may be out of PIDs.
        [own, other.ok().and_then(|other| other.join().ok()).unwrap_or_else(|| read_half(1))]
    });
    halves.iter().flatten().for_each(|series| series.write(page));
}

/// `entries` are the pod's containers, and then its sandbox.
fn read_pod<'a>(
    groups: &Groups,
    proc: &Path,
    devices: &Devices,
    entries: &[&'a InventoryEntry],
    now: SystemTime,
) -> Vec<Series<'a>> {
    let unix =
        |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).ok().map(|t| t.as_secs());
    let (mut all, mut pid) = (Vec::new(), None);
    for entry in entries {
        let is_container = entry.container.is_some();
        let cgroup = Cgroup { groups, path: &entry.cgroup, is_container };
        let mut series = Series::of(entry);
        if !cgroup.write(&mut series, devices) {
            continue;
        }
        if is_container {
            series.put(series::START_TIME, entry.started_at.and_then(unix));
            series.put(series::LAST_SEEN, unix(now));
            pid = pid.or_else(|| cgroup.first_process());
        } else if let Some(pid) = pid {
            let mut network = Series::of_sandbox(entry);
            write_network(&mut network, &read(proc, &format!("{pid}/net/dev")));
            all.push(network);
        }
        all.push(series);
    }
    all
}

/// Like cAdvisor, this omits loopback and the host's ends of veth pairs.
fn write_network(series: &mut Series<'_>, net_dev: &str) {
    let lines = net_dev.lines().filter_map(|line| line.trim_start().split_once(':'));
    let lines = lines.filter(|(name, _)| *name != "lo" && !name.starts_with("veth"));
    for (interface, columns) in lines.take(MAX_INTERFACES) {
        let columns: Vec<u64> = columns.split_whitespace().map_while(|n| n.parse().ok()).collect();
        for (column, metric) in series::NETWORK {
            series.put_with(metric, ("interface", interface), columns.get(column));
        }
    }
}

/// From the lines `MAJOR MINOR BLOCKS NAME` of `/proc/partitions`.
fn devices(partitions: &str) -> Devices {
    let device = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [major, minor, _, name] => Some((format!("{major}:{minor}"), format!("/dev/{name}"))),
        _ => None,
    };
    partitions.lines().filter_map(device).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use skiff_host::cgroup::hierarchies;

    use super::*;
    use crate::ports::PodRef;

    /// The same container on both versions.
    const VERSION_1: &[(&str, &str)] = &[
        ("cpuacct.usage", "2500000000\n"),
        ("cpuacct.stat", "user 200\nsystem 50\n"),
        ("cpu.shares", "998\n"),
        ("memory.failcnt", "6\n"),
        ("cpu.cfs_quota_us", "50000\n"),
        ("cpu.cfs_period_us", "100000\n"),
        ("cpu.stat", "nr_periods 40\nnr_throttled 4\nthrottled_time 500000000\n"),
        ("memory.usage_in_bytes", "9000\n"),
        ("memory.max_usage_in_bytes", "9500\n"),
        ("memory.limit_in_bytes", "9223372036854771712\n"),
        ("memory.oom_control", "oom_kill_disable 0\nunder_oom 0\noom_kill 1\n"),
        (
            "memory.stat",
            "rss 1\ntotal_cache 3000\ntotal_rss_huge 2\ntotal_rss 5000\ntotal_mapped_file 700\n\
             total_swap 60\ntotal_inactive_file 2000\n",
        ),
        ("blkio.throttle.io_service_bytes_recursive", "8:0 Read 4096\n8:0 Write 512\nTotal 4608\n"),
        ("blkio.throttle.io_serviced_recursive", "8:0 Read 8\n8:0 Write 1\n8:0 Total 9\nTotal 9\n"),
    ];
    const VERSION_2: &[(&str, &str)] = &[
        (
            "cpu.stat",
            "usage_usec 2500000\nuser_usec 2000000\nsystem_usec 500000\nnr_periods 40\n\
             nr_throttled 4\nthrottled_usec 500000\n",
        ),
        ("cpu.weight", "39\n"),
        ("cpu.max", "50000 100000\n"),
        ("memory.current", "9000\n"),
        ("memory.peak", "9500\n"),
        ("memory.max", "max\n"),
        ("memory.swap.current", "60\n"),
        ("memory.events", "max 6\noom 2\noom_kill 1\n"),
        ("memory.stat", "anon 5000\nfile_mapped 700\nfile 3000\ninactive_file 2000\n"),
        ("io.stat", "8:0 rbytes=4096 wbytes=512 rios=8 wios=1 dbytes=0 dios=0\n"),
    ];
    const EXPECTED: &str = r#"container_cpu_cfs_periods_total{CONTAINER} 40
container_cpu_cfs_throttled_periods_total{CONTAINER} 4
container_cpu_cfs_throttled_seconds_total{CONTAINER} 0.5
container_cpu_system_seconds_total{CONTAINER} 0.5
container_cpu_usage_seconds_total{CONTAINER,cpu="total"} 2.5
container_cpu_usage_seconds_total{POD,cpu="total"} 2.5
container_cpu_user_seconds_total{CONTAINER} 2
container_fs_reads_bytes_total{CONTAINER,device="/dev/sda"} 4096
container_fs_reads_total{CONTAINER,device="/dev/sda"} 8
container_fs_writes_bytes_total{CONTAINER,device="/dev/sda"} 512
container_fs_writes_total{CONTAINER,device="/dev/sda"} 1
container_last_seen{CONTAINER} 100
container_memory_cache{CONTAINER} 3000
container_memory_cache{POD} 3000
container_memory_failcnt{CONTAINER} 6
container_memory_mapped_file{CONTAINER} 700
container_memory_max_usage_bytes{CONTAINER} 9500
container_memory_rss{CONTAINER} 5000
container_memory_rss{POD} 5000
container_memory_swap{CONTAINER} 60
container_memory_usage_bytes{CONTAINER} 9000
container_memory_usage_bytes{POD} 9000
container_memory_working_set_bytes{CONTAINER} 7000
container_memory_working_set_bytes{POD} 7000
container_network_receive_bytes_total{SANDBOX,interface="eth0"} 10
container_network_receive_errors_total{SANDBOX,interface="eth0"} 12
container_network_receive_packets_dropped_total{SANDBOX,interface="eth0"} 13
container_network_receive_packets_total{SANDBOX,interface="eth0"} 11
container_network_transmit_bytes_total{SANDBOX,interface="eth0"} 20
container_network_transmit_errors_total{SANDBOX,interface="eth0"} 22
container_network_transmit_packets_dropped_total{SANDBOX,interface="eth0"} 23
container_network_transmit_packets_total{SANDBOX,interface="eth0"} 21
container_oom_events_total{CONTAINER} 1
container_processes{CONTAINER} 2
container_spec_cpu_period{CONTAINER} 100000
container_spec_cpu_quota{CONTAINER} 50000
container_spec_cpu_shares{CONTAINER} 998
container_spec_memory_limit_bytes{CONTAINER} 0
container_start_time_seconds{CONTAINER} 40
container_threads{CONTAINER} 3"#;

    fn scrape(mount_options: &str, files: &[(&str, &str)]) -> String {
        let dir = tempfile::tempdir().expect("a directory");
        let write = |path: &str, text: &str| {
            let path = dir.path().join(path);
            fs::create_dir_all(path.parent().expect("a parent")).expect("mkdir");
            fs::write(path, text).expect("write");
        };
        for (name, text) in
            files.iter().chain(&[("pids.current", "3\n"), ("cgroup.procs", "7\n8\n")])
        {
            for cgroup in ["pod", "pod/a", "pod/exited"] {
                write(&format!("{cgroup}/{name}"), text);
            }
        }
        write("partitions", "major minor  #blocks  name\n\n   8  0  1000 sda\n");
        let interfaces =
            "    lo: 1 1 0 0 0 0 0 0 1 1 0 0\n  eth0: 10 11 12 13 0 0 0 0 20 21 22 23\n";
        write("7/net/dev", &format!("Inter-| Receive\n face |bytes\n{interfaces}"));
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let entry = |id: &str, is_container: bool, phase| InventoryEntry {
            id: id.into(),
            handler: String::new(),
            pod: PodRef { namespace: "shop".into(), name: "web".into(), uid: "u".into() },
            container: is_container.then(|| "app".into()),
            image: "app:1".into(),
            phase,
            started_at: Some(at(40)),
            cgroup: if is_container { format!("/pod/{id}") } else { "/pod".into() },
        };
        let inventory = [
            entry("sandbox-1", false, Phase::Running),
            entry("sandbox-2", false, Phase::Running),
            entry("a", true, Phase::Running),
            entry("exited", true, Phase::Exited),
            entry("removed", true, Phase::Running),
        ];
        let groups = Groups(hierarchies(&format!("none {} {mount_options}", dir.path().display())));
        let mut page = Page::default();
        write_pods(&mut page, &groups, dir.path(), &inventory, at(100));
        let container =
            r#"container="app",id="/pod/a",image="app:1",name="a",namespace="shop",pod="web""#;
        let pod = r#"container="",id="/pod",image="",name="",namespace="shop",pod="web""#;
        let text = page.text().replace(container, "CONTAINER").replace(pod, "POD");
        let sandbox = pod.replace(r#"image="",name="""#, r#"image="app:1",name="sandbox-2""#);
        let text = text.replace(&sandbox, "SANDBOX");
        text.lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn both_cgroup_versions_give_the_same_samples() {
        assert_eq!(scrape("cgroup cpu,cpuacct,memory,blkio,pids", VERSION_1), EXPECTED);
        assert_eq!(scrape("cgroup2 rw", VERSION_2), EXPECTED);
    }

    #[test]
    fn pressure_is_reported_in_seconds() {
        let text =
            scrape("cgroup2 rw", &[("io.pressure", "some total=1500000\nfull total=500000\n")]);
        assert!(text.contains("io_waiting_seconds_total{CONTAINER} 1.5"), "{text}");
        assert!(text.contains("io_stalled_seconds_total{CONTAINER} 0.5"), "{text}");
    }

    #[test]
    fn each_local_disk_is_reported_once() {
        let (mut page, mut series) = (Page::default(), Series::of_cgroup("/"));
        write_file_systems(&mut series, "/dev/a / ext4 rw\n/dev/a /etc ext4 rw\nnas:/ / nfs4 rw\n");
        series.write(&mut page);
        assert_eq!(page.text().matches("container_fs_usage_bytes{").count(), 1);
    }

    #[test]
    fn a_container_without_a_cpu_limit_has_no_throttling_series() {
        let version_1 =
            scrape("cgroup cpu,cpuacct", &[VERSION_1, &[("cpu.cfs_quota_us", "-1\n")]].concat());
        let version_2 = scrape("cgroup2 rw", &[VERSION_2, &[("cpu.max", "max 100000\n")]].concat());
        for text in [version_1, version_2] {
            assert!(
                text.contains("cpu_usage") && !text.contains("cfs") && !text.contains("quota"),
                "{text}"
            );
        }
    }
}
