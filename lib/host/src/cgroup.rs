//! Finds the mounted cgroup hierarchies, and removes cgroups.

use std::path::{Path, PathBuf};
use std::{fs, io};

/// A mounted hierarchy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Hierarchy {
    pub path: PathBuf,
    /// `cpu`, `memory`, ...; none on version 2.
    pub controllers: Vec<String>,
    pub version_2: bool,
}

/// Reads `/proc/mounts`.
pub fn hierarchies(mounts: &str) -> Vec<Hierarchy> {
    const KNOWN: &[&str] = &[
        "cpu",
        "cpuacct",
        "cpuset",
        "memory",
        "devices",
        "freezer",
        "blkio",
        "pids",
        "hugetlb",
        "net_cls",
        "net_prio",
        "perf_event",
        "rdma",
        "misc",
        "name=systemd",
    ];
    let mut found: Vec<Hierarchy> = Vec::new();
    for line in mounts.lines() {
        let mut fields = line.split(' ');
        let (Some(_), Some(path), Some(kind), Some(options)) =
            (fields.next(), fields.next(), fields.next(), fields.next())
        else {
            continue;
        };
        if kind != "cgroup" && kind != "cgroup2" {
            continue;
        }
        let controllers =
            options.split(',').filter(|o| KNOWN.contains(o)).map(str::to_owned).collect();
        let hierarchy = Hierarchy { path: path.into(), controllers, version_2: kind == "cgroup2" };
        if !found.contains(&hierarchy) {
            found.push(hierarchy);
        }
    }
    found
}

/// Groups are removed from the leaves up; their files go with them.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    let entries = match fs::read_dir(path) {
        Ok(entries) => entries,
        Err(why) if why.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(why) => return Err(why),
    };
    for entry in entries.flatten() {
        if entry.file_type().is_ok_and(|t| t.is_dir()) {
            remove_tree(&entry.path())?;
        }
    }
    match fs::remove_dir(path) {
        Err(why) if why.kind() != io::ErrorKind::NotFound => Err(why),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIXED: &str = "cgroup /sys/fs/cgroup/cpu cgroup rw,relatime,cpu 0 0\n\
        cgroup /sys/fs/cgroup/memory cgroup rw,relatime,memory 0 0\n\
        cgroup2 /sys/fs/cgroup/unified cgroup2 rw,relatime 0 0\n\
        tmpfs /tmp tmpfs rw 0 0\n";

    #[test]
    fn reads_mounts() {
        let found = hierarchies(MIXED);
        assert_eq!(found.len(), 3);
        assert_eq!(found[0].controllers, ["cpu"]);
        assert!(found[2].version_2);
    }
}
