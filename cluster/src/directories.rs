//! Recognizes skiff's data and run directories, and checks that their disks are mounted.
//!
//! Names alone prove nothing: Docker and Kubernetes use `containerd`, `kubelet` and `netns` too, in
//! the parents of skiff's default directories.

use std::fs;
use std::path::{Path, PathBuf};

use skiff_host::disk::{self, Disks, NotMounted};

pub const DATA_DIR: &str = "/var/lib/skiff";
pub const RUN_DIR: &str = "/run/skiff";
/// The default path of the administrator's kubeconfig.
pub const KUBECONFIG: &str = "/etc/skiff/skiff.yaml";

/// In the run folder: who has it.
pub const LOCK_FILE: &str = "server.lock";
/// Marks a data directory while `skiff cleanup` empties it, so that the command can be repeated.
pub const CLEANUP_MARKER: &str = ".skiff-cleanup";
/// Marks a data directory while a backup is restored to it, so that no server creates a cluster there.
pub const RESTORE_MARKER: &str = "unfinished-restore";
/// Files that only a data directory has.
const DATA_SIGNS: [&str; 10] = [
    RESTORE_MARKER,
    "node-name",
    "store/member",
    "tls/cluster-ca.crt",
    "tls/witness.key",
    "agent/node.key",
    "cni/bin/skiff-bridge",
    "manifests-applied.json",
    disk::RECORD,
    CLEANUP_MARKER,
];
/// The directories that a node or a server writes to from its start.
pub const STATE_DIRS: [&str; 8] =
    ["store", "tls", "encryption", "agent", "containerd", "kubelet", "runtime", "cni"];
const DATA_FILES: [&str; 11] = [
    RESTORE_MARKER,
    "cluster.json",
    "snapshots.json",
    "backups.json",
    "node-name",
    "restored-node",
    "api-virtual-ip",
    "manifests-applied.json",
    "manifests-mounted",
    "backup.lock",
    disk::RECORD,
];
/// The data directory of `skiff store`.
pub const STORE_ENTRIES: [&str; 9] = [
    "lock",
    "member",
    "member.tmp",
    "log",
    "snapshots",
    "engine",
    "engine.suspect",
    "engine.broken",
    "removed",
];
const RUN_DIRS: [&str; 7] =
    ["containerd", "containers", "runc", "exec", "staging", "netns", "handover"];
const RUN_FILES: [&str; 5] =
    [LOCK_FILE, "cri.sock", "protected-images", "protected-images.lock", "registry-flags.json"];
const LOST_AND_FOUND: &str = "lost+found";

/// The directories of a server or an agent.
#[derive(Debug, Clone)]
pub struct Dirs {
    pub data_dir: PathBuf,
    /// Its contents do not survive a reboot.
    pub run_dir: PathBuf,
    pub log_dir: PathBuf,
}

impl Dirs {
    /// The cgroup for pods outside `/kubepods`. Each data directory has its own, so that two clusters on
    /// one host do not clean up each other's pods. It is the same before and after the directory is created.
    pub fn cgroup_root(&self) -> String {
        let resolved = self.data_dir.ancestors().find_map(|existing| {
            let mut path = existing.canonicalize().ok()?;
            path.extend(self.data_dir.strip_prefix(existing).ok()?);
            Some(path)
        });
        let path = resolved.unwrap_or_else(|| self.data_dir.clone());
        if path == Path::new(DATA_DIR) {
            return "/skiff".to_owned();
        }
        format!("/skiff-{:016x}", skiff_proto::fnv::hash64(path.as_os_str().as_encoded_bytes()))
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ForeignDirectory {
    #[error("{} is not a {what} of skiff, so nothing was removed: check {flag}{}", dir.display(), suggestion(inner.as_deref()))]
    Unused { dir: PathBuf, what: &'static str, flag: &'static str, inner: Option<PathBuf> },
    #[error(
        "{dir} belongs to another program, and skiff would delete what is in it, so nothing was changed: \
         set {flag} to a directory that only skiff uses"
    )]
    Taken { dir: PathBuf, flag: &'static str },
}

fn suggestion(inner: Option<&Path>) -> String {
    inner.map(|dir| format!("; did you mean {}?", dir.display())).unwrap_or_default()
}

/// The names in a directory, without `lost+found`.
pub fn entries(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut paths: Vec<_> = paths.filter(|path| !path.ends_with(LOST_AND_FOUND)).collect();
    paths.sort();
    paths
}

pub fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// True for one of `files`, and for the temporary file that any release writes it through.
pub fn is_file_or_temporary(name: &str, files: &[&str]) -> bool {
    files.iter().map(Path::new).any(|file| {
        let forms = [
            file.to_owned(),
            file.with_extension("tmp"),
            file.with_extension("new"),
            skiff_host::file::temporary(file),
        ];
        forms.iter().any(|form| form == Path::new(name))
    })
}

fn is_node_dir(dir: &Path) -> bool {
    let config = fs::read(dir.join("containerd/config.toml")).unwrap_or_default();
    let is_sign =
        |name: &&str| dir.join(name).symlink_metadata().is_ok_and(|found| !found.is_dir());
    DATA_SIGNS.iter().any(is_sign) || config.starts_with(b"# Written by skiff")
}

/// The store of a server is only a part of that server's data directory.
pub(crate) fn is_standalone_store(dir: &Path) -> bool {
    let is_inside_node_dir = dir
        .canonicalize()
        .is_ok_and(|dir| dir.ends_with("store") && dir.parent().is_some_and(is_node_dir));
    dir.join("member").is_file() && dir.join("lock").is_file() && !is_inside_node_dir
}

pub fn is_data_dir(dir: &Path) -> bool {
    is_node_dir(dir) || is_standalone_store(dir)
}

/// True for the entries of a node's data directory in which users keep nothing of their own.
pub fn is_state_entry(name: &str) -> bool {
    STATE_DIRS.contains(&name)
        || name == skiff_proto::storage::STAGING_DIR
        || name.starts_with(".snapshot-")
        || is_file_or_temporary(name, &DATA_FILES)
}

pub fn is_run_entry(path: &Path) -> bool {
    let name = name(path);
    RUN_DIRS.contains(&name)
        || is_file_or_temporary(name, &RUN_FILES)
        || name.strip_prefix("boot-").is_some_and(|id| id.len() == 36)
        || name.ends_with(".mounted")
}

/// Release 936b530 had no lock file, so a directory without one must have only skiff's names, and
/// something that another container runtime does not create.
pub(crate) fn is_run_dir(dir: &Path) -> bool {
    let (entries, has) = (entries(dir), |name: &str| dir.join(name).exists());
    let has_sign = entries.iter().any(|path| name(path).starts_with("boot-"))
        || has("containerd/containerd.pid")
        || (has("containers") && (has("netns") || has("runc")));
    dir.join(LOCK_FILE).is_file()
        || entries.is_empty()
        || (has_sign && entries.iter().all(|path| is_run_entry(path)))
}

/// Fails unless each directory is skiff's, empty or missing. `used` is the data directory that the run
/// directory names.
pub fn check_for_cleanup(dirs: &Dirs, used: Option<&Path>) -> Result<(), ForeignDirectory> {
    let unused = |dir: &Path, what, flag, is_own: fn(&Path) -> bool| {
        let inner = entries(dir).into_iter().find(|inner| is_own(inner));
        Err(ForeignDirectory::Unused { dir: dir.to_owned(), what, flag, inner })
    };
    let Dirs { data_dir, run_dir, .. } = dirs;
    if !is_run_dir(run_dir) {
        return unused(run_dir, "run directory", "--run-dir", |dir| dir.join(LOCK_FILE).is_file());
    }
    if is_data_dir(data_dir) || entries(data_dir).is_empty() {
        return Ok(());
    }
    match used == Some(data_dir) {
        true => check_unshared(dirs),
        false => unused(data_dir, "data directory", "--data-dir", is_data_dir),
    }
}

/// Fails if a node would take another program's containers or pods for its own leftovers.
pub fn check_unshared(Dirs { data_dir, run_dir, .. }: &Dirs) -> Result<(), ForeignDirectory> {
    let first_used = |dir: &Path, names: &[&str]| {
        names.iter().map(|name| dir.join(name)).find(|dir| !entries(dir).is_empty())
    };
    if let Some(taken) = first_used(run_dir, &RUN_DIRS).filter(|_| !is_run_dir(run_dir)) {
        return Err(ForeignDirectory::Taken { dir: taken, flag: "--run-dir" });
    }
    let shared = ["kubelet/pods", "containerd/io.containerd.metadata.v1.bolt"];
    match first_used(data_dir, &shared).filter(|_| !is_data_dir(data_dir)) {
        Some(taken) => Err(ForeignDirectory::Taken { dir: taken, flag: "--data-dir" }),
        None => Ok(()),
    }
}

/// The record of the data directory's own disk, which must be outside that directory.
pub fn data_disk_record(kubeconfig: &Path) -> PathBuf {
    kubeconfig.with_file_name(format!(".{}.{}", name(kubeconfig), disk::RECORD))
}

/// What a process uses on its host.
#[derive(Debug, Clone)]
pub struct Usage {
    pub dirs: Dirs,
    /// The administrator's kubeconfig, if the process runs an API server.
    pub kubeconfig: Option<PathBuf>,
    pub audit_log: Option<PathBuf>,
    pub kubelet: bool,
    pub pod_network: bool,
    pub proxy: bool,
    pub dns: bool,
}

impl Usage {
    /// Only the directories.
    pub fn new(dirs: Dirs) -> Self {
        let (kubelet, pod_network, proxy, dns) = Default::default();
        Self { dirs, kubeconfig: None, audit_log: None, kubelet, pod_network, proxy, dns }
    }

    /// Fails if a directory that the process needs from its start is on a disk that is not mounted.
    pub fn check_disks(&self) -> Result<(), NotMounted> {
        let data_dir = &self.dirs.data_dir;
        if let Some(kubeconfig) = &self.kubeconfig {
            Disks::recorded_in(data_disk_record(kubeconfig)).check(data_dir)?;
        }
        self.needed_dirs().try_for_each(|dir| Disks::of(data_dir).check(&dir))
    }

    /// Records the disks that `check_disks` expects at the next start. The data directory must exist.
    pub fn record_disks(&self) -> Result<(), NotMounted> {
        let data_dir = &self.dirs.data_dir;
        // Writing the kubeconfig reports a failure.
        if let Some(record) = self.kubeconfig.as_deref().map(data_disk_record)
            && fs::create_dir_all(skiff_host::file::parent(&record)).is_ok()
        {
            Disks::recorded_in(record).require(data_dir)?;
        }
        self.needed_dirs().try_for_each(|dir| Disks::of(data_dir).require(&dir))
    }

    fn needed_dirs(&self) -> impl Iterator<Item = PathBuf> {
        let logs = self.kubelet.then(|| self.dirs.log_dir.clone());
        let state = STATE_DIRS.iter().map(|name| self.dirs.data_dir.join(name));
        state.chain(logs).chain(self.audit_log.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cgroup_root(data_dir: &Path) -> String {
        Dirs { data_dir: data_dir.into(), run_dir: "/run".into(), log_dir: "/log".into() }
            .cgroup_root()
    }

    #[test]
    fn each_data_folder_has_its_own_control_groups() {
        assert_eq!(cgroup_root(Path::new("/var/lib/skiff")), "/skiff");
        let (one, other) = (cgroup_root(Path::new("/none/a")), cgroup_root(Path::new("/none/b")));
        assert_ne!(one, other);
        assert_eq!(one, cgroup_root(Path::new("/none/a")));
        assert!(one.starts_with("/skiff-") && one.len() == "/skiff-".len() + 16, "{one}");
    }

    #[test]
    fn creating_the_data_directory_does_not_change_its_cgroup() {
        let dir = tempfile::tempdir().expect("a directory");
        let (real, link) = (dir.path().join("real"), dir.path().join("link"));
        fs::create_dir(&real).expect("creates");
        std::os::unix::fs::symlink(&real, &link).expect("links");
        let before = cgroup_root(&link.join("a/data/"));
        fs::create_dir_all(real.join("a/data")).expect("creates");
        assert_eq!([&link, &real].map(|dir| cgroup_root(&dir.join("a/data"))), [&*before; 2]);
    }
}
