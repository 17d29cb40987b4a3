//! Reads the memory and PID usage of cgroups, and limits the cgroup of all pods, on cgroup v1 and v2.

use std::path::PathBuf;
use std::{fs, io};

use skiff_host::cgroup::{Hierarchy, hierarchies};

/// A cgroup in the hierarchy of one controller. It need not exist.
#[derive(Debug, Clone)]
pub struct Group {
    pub path: PathBuf,
    pub version_2: bool,
}

/// In bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemoryUsage {
    pub total: i64,
    /// Without inactive page cache, as `kubectl top` shows it.
    pub working_set: i64,
    /// Without any cache: the counterpart of the host's `MemAvailable`.
    pub unreclaimable: i64,
}

#[derive(Debug, thiserror::Error)]
pub enum LimitError {
    #[error("write {}: {source}", path.display())]
    Write { path: PathBuf, source: io::Error },
    #[error("pods use {usage} bytes of memory, more than the limit of {limit}")]
    InUse { usage: i64, limit: i64 },
}

impl Group {
    /// The root of the hierarchy that has `controller`.
    pub fn root(controller: &str) -> Self {
        let mounted = hierarchies(&fs::read_to_string("/proc/mounts").unwrap_or_default());
        let has_it = |h: &&Hierarchy| h.controllers.iter().any(|name| name == controller);
        match mounted.iter().find(has_it).or_else(|| mounted.iter().find(|h| h.version_2)) {
            Some(found) => Self { path: found.path.clone(), version_2: found.version_2 },
            None => Self { path: "/sys/fs/cgroup".into(), version_2: true },
        }
    }

    pub fn child(&self, name: &str) -> Self {
        Self { path: self.path.join(name.trim_start_matches('/')), version_2: self.version_2 }
    }

    fn number(&self, file: &str) -> Option<i64> {
        fs::read_to_string(self.path.join(file)).ok()?.trim().parse().ok()
    }

    pub fn write(&self, file: &str, value: &str) -> Result<(), LimitError> {
        let path = self.path.join(file);
        fs::write(&path, value).map_err(|source| LimitError::Write { path, source })
    }

    pub fn pids(&self) -> Option<i64> {
        self.number("pids.current")
    }

    pub fn memory(&self) -> Option<MemoryUsage> {
        let (file, prefix) = if self.version_2 {
            ("memory.current", "")
        } else {
            ("memory.usage_in_bytes", "total_")
        };
        let total = self.number(file)?;
        let stat = fs::read_to_string(self.path.join("memory.stat")).ok()?;
        let field = |name: &str| {
            let mut lines = stat.lines().filter_map(|line| line.strip_prefix(prefix));
            let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            value.and_then(|value| value.parse::<i64>().ok()).unwrap_or(0)
        };
        let working_set = (total - field("inactive_file")).max(0);
        let unreclaimable = (working_set - field("active_file") - field("slab_reclaimable")).max(0);
        Some(MemoryUsage { total, working_set, unreclaimable })
    }

    /// `None` removes the limit. A limit below the current usage is not set, because cgroup v2
    /// would kill processes to meet it.
    pub fn limit_memory(&self, limit: Option<i64>) -> Result<(), LimitError> {
        let (file, unlimited) =
            if self.version_2 { ("memory.max", "max") } else { ("memory.limit_in_bytes", "-1") };
        let Some(limit) = limit else { return self.remove_limit(file, unlimited) };
        match self.memory().map(|usage| usage.unreclaimable) {
            Some(usage) if usage >= limit => Err(LimitError::InUse { usage, limit }),
            _ => self.write(file, &limit.to_string()),
        }
    }

    /// `None` removes the limit.
    pub fn limit_pids(&self, limit: Option<i64>) -> Result<(), LimitError> {
        let Some(limit) = limit else { return self.remove_limit("pids.max", "max") };
        // On cgroup v1, only the runtime creates this hierarchy. The write reports a failure.
        let _ = fs::create_dir_all(&self.path);
        self.write("pids.max", &limit.to_string())
    }

    /// A controller that the host lacks has no limit to remove.
    pub fn remove_limit(&self, file: &str, unlimited: &str) -> Result<(), LimitError> {
        if self.path.join(file).exists() { self.write(file, unlimited) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_versions_report_usage_and_take_limits() {
        let version_1 = "active_file 1\ntotal_inactive_file 300\ntotal_active_file 200\n";
        let version_2 = "inactive_file 300\nactive_file 150\nslab_reclaimable 50\n";
        for (version_2, usage_file, stat, limit_file, unlimited) in [
            (false, "memory.usage_in_bytes", version_1, "memory.limit_in_bytes", "-1"),
            (true, "memory.current", version_2, "memory.max", "max"),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            let group = Group { path: dir.path().to_owned(), version_2 };
            assert_eq!(group.memory(), None);
            group.write(usage_file, "1000\n").expect("writes");
            group.write("memory.stat", stat).expect("writes");
            let expected = MemoryUsage { total: 1000, working_set: 700, unreclaimable: 500 };
            assert_eq!(group.memory(), Some(expected));

            let limit = || fs::read_to_string(dir.path().join(limit_file)).expect("reads");
            group.limit_memory(Some(600)).expect("above the usage");
            assert!(matches!(group.limit_memory(Some(400)), Err(LimitError::InUse { .. })));
            assert_eq!(limit(), "600");
            group.limit_memory(None).expect("removes");
            assert_eq!(limit(), unlimited);
        }
    }
}
