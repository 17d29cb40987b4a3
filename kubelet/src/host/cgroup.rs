//! The pods' cgroup tree, on version 1 controllers and on version 2 alike. Containers'
//! own groups below it are the runtime's.
//!
//! ```text
//! /kubepods ─┬─ pod<uid>
//!            ├─ burstable/pod<uid>
//!            └─ besteffort/pod<uid>
//! ```

use std::path::{Path, PathBuf};
use std::{fs, io};

use skiff_host::cgroup::{Hierarchy, hierarchies, remove_tree};
use skiff_kit::metrics::{DEFAULT_BUCKETS, HistogramVec};

pub static CGROUP_OPERATIONS: HistogramVec<1> = HistogramVec::new(
    "kubelet_cgroup_manager_duration_seconds",
    "Duration of operations on pod cgroups.",
    ["operation_type"],
    DEFAULT_BUCKETS,
);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resources {
    pub cpu_shares: Option<u64>,
    pub cpu_quota_micros: Option<i64>,
    pub cpu_period_micros: Option<u64>,
    pub memory_limit_bytes: Option<i64>,
    pub pids_limit: Option<i64>,
    pub oom_score_adj: i32,
}

#[derive(Debug, thiserror::Error)]
#[error("{operation} cgroup {}", path.display())]
pub struct CgroupError {
    operation: &'static str,
    path: PathBuf,
    source: io::Error,
}

#[derive(Debug, Clone)]
pub struct Cgroups {
    hierarchies: Vec<Hierarchy>,
}

impl Cgroups {
    pub fn of_host() -> Self {
        let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
        Self::new(if skiff_host::rootless::has_cgroups() {
            hierarchies(&mounts)
        } else {
            Vec::new()
        })
    }

    pub fn new(hierarchies: Vec<Hierarchy>) -> Self {
        Self { hierarchies }
    }

    pub fn exists(&self, group: &str) -> bool {
        self.hierarchies.iter().any(|hierarchy| below(&hierarchy.path, group).exists())
    }

    /// Makes the group where the runtime will look for it, and sets the pod's limits.
    pub fn create(&self, group: &str, resources: &Resources) -> Result<(), CgroupError> {
        let _timer = CGROUP_OPERATIONS.timer(["create"]);
        for hierarchy in &self.hierarchies {
            let controls = hierarchy.version_2
                || hierarchy.controllers.iter().any(|c| matches!(c.as_str(), "cpu" | "memory"));
            // Elsewhere the runtime makes what it needs.
            if !controls {
                continue;
            }
            let path = below(&hierarchy.path, group);
            if hierarchy.version_2 {
                delegate(&hierarchy.path, group);
            }
            fs::create_dir_all(&path).map_err(|source| CgroupError {
                operation: "create",
                path: path.clone(),
                source,
            })?;
            for (file, value) in settings(hierarchy, resources) {
                set(&path.join(file), &value);
            }
        }
        Ok(())
    }

    /// Fails on a host without the `pids` controller.
    pub fn limit_pids(&self, group: &str, limit: u32) -> Result<(), CgroupError> {
        let v1 = self.hierarchies.iter().find(|h| h.controllers.iter().any(|c| c == "pids"));
        let hierarchy = v1.or_else(|| self.hierarchies.iter().find(|h| h.version_2));
        let path = hierarchy.map(|h| below(&h.path, group));
        let file = path.filter(|path| fs::create_dir_all(path).is_ok()).map(|p| p.join("pids.max"));
        let written = match file.filter(|file| file.exists()) {
            Some(file) => fs::write(file, limit.to_string()),
            None => Err(io::Error::other("the pids controller is not available")),
        };
        let operation = "apply --pod-max-pids to";
        written.map_err(|source| CgroupError { operation, path: group.into(), source })
    }

    /// Widens the limits of a group that is there; narrower ones stay for later.
    pub fn raise(&self, group: &str, resources: &Resources) {
        let _timer = CGROUP_OPERATIONS.timer(["update"]);
        for hierarchy in &self.hierarchies {
            for (file, value) in settings(hierarchy, resources) {
                let file = below(&hierarchy.path, group).join(file);
                if fs::read_to_string(&file).is_ok_and(|known| amount(&known) < amount(&value)) {
                    set(&file, &value);
                }
            }
        }
    }

    /// Removes the group with everything below; gathers what could not be.
    pub fn remove(&self, group: &str) -> Result<(), CgroupError> {
        let _timer = CGROUP_OPERATIONS.timer(["destroy"]);
        let mut failed = Ok(());
        for hierarchy in &self.hierarchies {
            let path = below(&hierarchy.path, group);
            if let Err(source) = remove_tree(&path) {
                failed = Err(CgroupError { operation: "remove", path, source });
            }
        }
        failed
    }
}

fn set(file: &Path, value: &str) {
    if !file.exists() {
        return;
    }
    if let Err(why) = fs::write(file, value) {
        // A pod runs without a limit of its own; its containers have theirs.
        tracing::warn!(file = %file.display(), value, error = %why, "failed to write a cgroup setting");
    }
}

/// The limit in a setting: `50000 100000`, and `max` or `-1` for none.
fn amount(setting: &str) -> u64 {
    setting.split_whitespace().next().and_then(|first| first.parse().ok()).unwrap_or(u64::MAX)
}

fn below(root: &Path, group: &str) -> PathBuf {
    root.join(group.trim_start_matches('/'))
}

/// Version 2 gives controllers to a child only where its parent says so.
fn delegate(root: &Path, group: &str) {
    let read = |path: &Path, file: &str| fs::read_to_string(path.join(file)).unwrap_or_default();
    let names = |text: &str, name: &str| text.split_whitespace().any(|known| known == name);
    // On a mixed host version 1 has them, and there are none to give.
    let there = read(root, "cgroup.controllers");
    let wanted = ["cpu", "memory", "pids", "cpuset", "io"].into_iter();
    let wanted: Vec<&str> = wanted.filter(|name| names(&there, name)).collect();
    if wanted.is_empty() {
        return;
    }
    let mut path = root.to_path_buf();
    for part in std::iter::once("").chain(group.trim_matches('/').split('/')) {
        path.push(part);
        if fs::create_dir_all(&path).is_err() {
            return;
        }
        let given = read(&path, "cgroup.subtree_control");
        for name in wanted.iter().filter(|name| !names(&given, name)) {
            // One that is refused leaves the pod without limits of that kind.
            let _ = fs::write(path.join("cgroup.subtree_control"), format!("+{name}"));
        }
    }
}

fn settings(hierarchy: &Hierarchy, resources: &Resources) -> Vec<(&'static str, String)> {
    let mut all = Vec::new();
    let has = |name: &str| hierarchy.version_2 || hierarchy.controllers.iter().any(|c| c == name);
    let period = resources.cpu_period_micros.unwrap_or(100_000);
    if has("cpu") {
        if hierarchy.version_2 {
            let weight = |shares: u64| 1 + (shares.max(2) - 2) * 9999 / 262_142;
            all.extend(resources.cpu_shares.map(|s| ("cpu.weight", weight(s).to_string())));
            all.extend(resources.cpu_quota_micros.map(|q| ("cpu.max", format!("{q} {period}"))));
        } else {
            all.extend(resources.cpu_shares.map(|s| ("cpu.shares", s.to_string())));
            if let Some(quota) = resources.cpu_quota_micros {
                all.push(("cpu.cfs_period_us", period.to_string()));
                all.push(("cpu.cfs_quota_us", quota.to_string()));
            }
        }
    }
    if has("memory") {
        let file = if hierarchy.version_2 { "memory.max" } else { "memory.limit_in_bytes" };
        all.extend(resources.memory_limit_bytes.map(|bytes| (file, bytes.to_string())));
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIXED: &str = "cgroup /sys/fs/cgroup/cpu cgroup rw,relatime,cpu 0 0\n\
        cgroup /sys/fs/cgroup/memory cgroup rw,relatime,memory 0 0\n\
        cgroup2 /sys/fs/cgroup/unified cgroup2 rw,relatime 0 0\n\
        tmpfs /tmp tmpfs rw 0 0\n";

    #[test]
    fn writes_each_versions_own_files() {
        let resources = Resources {
            cpu_shares: Some(1024),
            cpu_quota_micros: Some(50_000),
            cpu_period_micros: Some(100_000),
            memory_limit_bytes: Some(1 << 20),
            ..Default::default()
        };
        let found = hierarchies(MIXED);
        let text = |h| {
            settings(h, &resources)
                .iter()
                .map(|(f, v)| format!("{f}={v}"))
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(
            text(&found[0]),
            "cpu.shares=1024 cpu.cfs_period_us=100000 cpu.cfs_quota_us=50000"
        );
        assert_eq!(text(&found[1]), "memory.limit_in_bytes=1048576");
        assert_eq!(text(&found[2]), "cpu.weight=39 cpu.max=50000 100000 memory.max=1048576");
    }

    #[test]
    fn limits_compare_as_the_kernel_means_them() {
        assert!(amount("50000 100000\n") < amount("60000 100000"));
        assert!(amount("1048576") < amount("max\n"));
        assert_eq!(amount("-1\n"), amount("max 100000"));
    }

    mod as_root {
        use super::*;

        #[test]
        fn a_real_group_comes_and_goes() {
            let cgroups = Cgroups::of_host();
            let root = format!("/skiff-test-{}", std::process::id());
            let group = format!("{root}/burstable/pod1");
            cgroups
                .create(&group, &Resources { cpu_shares: Some(512), ..Default::default() })
                .expect("creates: needs root");
            let shares = cgroups
                .hierarchies
                .iter()
                .map(|h| below(&h.path, &group))
                .find(|p| p.join("cpu.shares").exists() || p.join("cpu.weight").exists());
            assert!(shares.is_some(), "no cpu controller for {group}");
            cgroups.limit_pids(&group, 17).expect("limits");
            let limit = |h: &Hierarchy| fs::read(below(&h.path, &group).join("pids.max")).ok();
            assert_eq!(cgroups.hierarchies.iter().find_map(limit), Some(b"17\n".into()));
            assert!(Cgroups::new(Vec::new()).limit_pids(&group, 17).is_err());
            cgroups.remove(&root).expect("removes");
            assert!(cgroups.hierarchies.iter().all(|h| !below(&h.path, &root).exists()));
            cgroups.remove(&root).expect("removes nothing");
        }
    }
}
