//! The little that skiff itself does with cgroups; everything else is runc's. Version 1 has one tree for
//! each controller, version 2 has one tree.

use std::path::{Path, PathBuf};

use nix::sys::signal::Signal;
use nix::unistd::Pid;

use super::spec::CgroupFeatures;

const ROOT: &str = "/sys/fs/cgroup";

/// What the kernel supports in this cgroup and below it.
pub(super) fn features(cgroup: &str) -> CgroupFeatures {
    let root = Path::new(ROOT);
    if !root.join("cgroup.controllers").exists() {
        let swap = root.join("memory/memory.memsw.limit_in_bytes").exists();
        return CgroupFeatures { swap, ..CgroupFeatures::default() };
    }
    // The root cgroup has neither file, and a Raspberry Pi may boot without the memory controller.
    let has = |file: &str| root.join(cgroup.trim_start_matches('/')).join(file).exists();
    CgroupFeatures { v2: true, swap: has("memory.swap.max"), oom_group: has("memory.oom.group") }
}

/// The options of the host's cgroup v2 mount that apply to the whole hierarchy.
pub(super) fn hierarchy_options() -> Vec<String> {
    let mounts = std::fs::read("/proc/self/mounts").unwrap_or_default();
    let mounts = String::from_utf8_lossy(&mounts);
    let options = mounts.lines().find_map(|line| line.split_once(" /sys/fs/cgroup cgroup2 "));
    let options = options.map_or("", |(_, rest)| rest).split([',', ' ']);
    let is_global = |option: &&str| {
        matches!(*option, "nsdelegate" | "favordynmods")
            || option.starts_with("memory_")
            || option.starts_with("pids_")
    };
    options.filter(is_global).map(str::to_owned).collect()
}

/// Whether the kernel killed something in this cgroup for want of memory.
pub(super) fn oom_killed(cgroup: &str) -> bool {
    let cgroup = cgroup.trim_start_matches('/');
    let version_1 = Path::new(ROOT).join("memory").join(cgroup).join("memory.oom_control");
    let version_2 = Path::new(ROOT).join(cgroup).join("memory.events");
    [version_1, version_2]
        .iter()
        .filter_map(|file| std::fs::read_to_string(file).ok())
        .any(|text| kills(&text) > 0)
}

fn kills(text: &str) -> u64 {
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok()).unwrap_or(0)
}

/// What its processes use now, without what the kernel would give back first. `None`: it cannot be read.
pub(super) fn memory_bytes(cgroup: &str) -> Option<i64> {
    let cgroup = cgroup.trim_start_matches('/');
    let version_1 = Path::new(ROOT).join("memory").join(cgroup);
    let version_2 = Path::new(ROOT).join(cgroup);
    let read = |path: PathBuf| std::fs::read_to_string(path).ok();
    let usage = read(version_1.join("memory.usage_in_bytes"));
    let usage = usage.or_else(|| read(version_2.join("memory.current")))?;
    let stat =
        read(version_1.join("memory.stat")).or_else(|| read(version_2.join("memory.stat")))?;
    Some(usage.trim().parse::<i64>().ok()?.saturating_sub(file_bytes(&stat)))
}

fn file_bytes(stat: &str) -> i64 {
    // Version 1 has a sum with the groups below.
    let of =
        |name: &str| stat.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    of("total_inactive_file ").or_else(|| of("inactive_file ")).unwrap_or(0)
}

/// Removes a pod's cgroup where it is empty; a busy one stays, and so does one that is not there.
pub(super) fn remove(cgroup: &str) {
    let cgroup = cgroup.trim_matches('/');
    if cgroup.is_empty() {
        return;
    }
    for tree in trees() {
        let _ = std::fs::remove_dir(tree.join(cgroup));
    }
}

/// Those in this very cgroup; none if it is not there.
pub(super) fn processes(cgroup: &str) -> Vec<i32> {
    let cgroup = cgroup.trim_matches('/');
    if cgroup.is_empty() {
        return Vec::new();
    }
    let list = |tree: PathBuf| std::fs::read_to_string(tree.join(cgroup).join("cgroup.procs")).ok();
    // Each tree that has the cgroup has all of them.
    pids(&trees().into_iter().find_map(list).unwrap_or_default())
}

/// One that cannot be seen from here is listed as 0, which to `kill` means our own group.
fn pids(list: &str) -> Vec<i32> {
    list.lines().filter_map(|pid| pid.parse().ok()).filter(|pid| *pid > 0).collect()
}

/// One of `processes`. That it has ended meanwhile is as good.
pub(super) fn kill(pid: i32) {
    let _ = nix::sys::signal::kill(Pid::from_raw(pid), Signal::SIGKILL);
}

fn trees() -> Vec<PathBuf> {
    let root = Path::new(ROOT);
    if root.join("cgroup.controllers").exists() {
        return vec![root.to_path_buf()];
    }
    let Ok(entries) = std::fs::read_dir(root) else { return Vec::new() };
    entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.is_dir() && !path.is_symlink())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_files_are_not_counted() {
        assert_eq!(file_bytes("anon 5\ninactive_file 7\n"), 7);
        assert_eq!(file_bytes("inactive_file 7\ntotal_inactive_file 9\n"), 9);
        assert_eq!(file_bytes("anon 5\n"), 0);
    }

    #[test]
    fn kills_are_counted() {
        assert_eq!(kills("oom_kill_disable 0\nunder_oom 0\noom_kill 2\n"), 2);
        assert_eq!(kills("low 0\nhigh 0\nmax 7\noom 1\noom_kill 1\noom_group_kill 0\n"), 1);
        assert_eq!(kills("oom_kill_disable 0\n"), 0);
    }

    #[test]
    fn only_a_containers_own_processes_are_found() {
        assert_eq!(pids("7\n0\n12\n"), [7, 12]);
        assert!(processes("/").is_empty() && processes("/no/such/group").is_empty());
    }
}
