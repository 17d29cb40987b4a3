//! Recognizes skiff's data and run directories, and names what every release creates in them.
//!
//! Names alone prove nothing: Docker and Kubernetes use `containerd`, `kubelet` and `netns` too, in
//! the parents of skiff's default directories.

use std::fs;
use std::path::{Path, PathBuf};

use skiff_backup::snapshot::name::Name;
use skiff_host::disk::{self, Disks, NotMounted};
use skiff_proto::storage::{STAGING_DIR, TRASH_DIR};

use crate::claims::LOCK_FILE;
use crate::config::ServerConfig;

/// Marks a data directory while `skiff cleanup` empties it, so that the command can be repeated.
pub const CLEANUP_MARKER: &str = ".skiff-cleanup";
/// Files that only a data directory has.
const DATA_SIGNS: [&str; 9] = [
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
const STATE_DIRS: [&str; 8] =
    ["store", "tls", "encryption", "agent", "containerd", "kubelet", "runtime", "cni"];
const DATA_FILES: [&str; 9] = [
    "cluster.json",
    "snapshots.json",
    "node-name",
    "restored-node",
    "api-virtual-ip",
    "manifests-applied.json",
    "manifests-mounted",
    "backup.lock",
    disk::RECORD,
];
/// The data directory of `skiff store`.
const STORE_ENTRIES: [&str; 9] = [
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
const RUN_DIRS: [&str; 6] = ["containerd", "containers", "runc", "exec", "staging", "netns"];
const RUN_FILES: [&str; 5] =
    [LOCK_FILE, "cri.sock", "protected-images", "protected-images.lock", "registry-flags.json"];
const LOST_AND_FOUND: &str = "lost+found";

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

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// True for one of `files`, and for the temporary file that any release writes it through.
fn is_file_or_temporary(name: &str, files: &[&str]) -> bool {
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
fn is_standalone_store(dir: &Path) -> bool {
    let is_inside_node_dir = dir
        .canonicalize()
        .is_ok_and(|dir| dir.ends_with("store") && dir.parent().is_some_and(is_node_dir));
    dir.join("member").is_file() && dir.join("lock").is_file() && !is_inside_node_dir
}

pub fn is_data_dir(dir: &Path) -> bool {
    is_node_dir(dir) || is_standalone_store(dir)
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
fn is_run_dir(dir: &Path) -> bool {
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
pub fn check_for_cleanup(
    config: &ServerConfig,
    used: Option<&Path>,
) -> Result<(), ForeignDirectory> {
    let unused = |dir: &Path, what, flag, is_own: fn(&Path) -> bool| {
        let inner = entries(dir).into_iter().find(|inner| is_own(inner));
        Err(ForeignDirectory::Unused { dir: dir.to_owned(), what, flag, inner })
    };
    let ServerConfig { data_dir, run_dir, .. } = config;
    if !is_run_dir(run_dir) {
        return unused(run_dir, "run directory", "--run-dir", |dir| dir.join(LOCK_FILE).is_file());
    }
    if is_data_dir(data_dir) || entries(data_dir).is_empty() {
        return Ok(());
    }
    match used == Some(data_dir) {
        true => check_unshared(config),
        false => unused(data_dir, "data directory", "--data-dir", is_data_dir),
    }
}

/// Fails if a node would take another program's containers or pods for its own leftovers.
pub fn check_unshared(
    ServerConfig { data_dir, run_dir, .. }: &ServerConfig,
) -> Result<(), ForeignDirectory> {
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

/// Fails if a directory that the process needs from its start is on a disk that is not mounted.
pub fn check_disks(config: &ServerConfig) -> Result<(), NotMounted> {
    if config.enabled("apiserver") {
        Disks::recorded_in(data_disk_record(&config.write_kubeconfig)).check(&config.data_dir)?;
    }
    needed_dirs(config).try_for_each(|dir| Disks::of(&config.data_dir).check(&dir))
}

/// Records the disks that `check_disks` expects at the next start. The data directory must exist.
pub fn record_disks(config: &ServerConfig) -> Result<(), NotMounted> {
    let record = data_disk_record(&config.write_kubeconfig);
    // Writing the kubeconfig reports a failure.
    if config.enabled("apiserver") && fs::create_dir_all(skiff_host::file::parent(&record)).is_ok()
    {
        Disks::recorded_in(record).require(&config.data_dir)?;
    }
    needed_dirs(config).try_for_each(|dir| Disks::of(&config.data_dir).require(&dir))
}

fn needed_dirs(config: &ServerConfig) -> impl Iterator<Item = PathBuf> {
    let audit_log = config.audit.as_ref().and_then(|audit| match &audit.output {
        skiff_apiserver::audit::Output::File(path, _) => Some(path.clone()),
        skiff_apiserver::audit::Output::Stdout => None,
    });
    let logs = config.enabled("kubelet").then(|| config.log_dir.clone());
    STATE_DIRS.iter().map(|name| config.data_dir.join(name)).chain(logs).chain(audit_log)
}

/// What to remove of an entry of the data directory.
pub enum Removal {
    Nothing,
    Whole,
    /// Users keep their own files in it too, so only the entries that this accepts.
    Some(fn(&Path) -> bool),
}

pub fn removal(path: &Path) -> Removal {
    let (name, dir) = (name(path), skiff_host::file::parent(path));
    let is_store = dir.join("lock").is_file()
        && !["store", "kubelet"].iter().any(|own| dir.join(own).exists());
    match name {
        _ if name.starts_with(".snapshot-") => Removal::Whole,
        _ if is_store && STORE_ENTRIES.contains(&name) => Removal::Whole,
        _ if is_store => Removal::Nothing,
        "volumes" => Removal::Some(is_volume),
        "snapshots" => Removal::Some(is_snapshot),
        "images" => Removal::Some(|path| crate::server::images::is_archive(self::name(path))),
        "manifests" | STAGING_DIR => Removal::Whole,
        _ if STATE_DIRS.contains(&name) || is_file_or_temporary(name, &DATA_FILES) => {
            Removal::Whole
        }
        _ => Removal::Nothing,
    }
}

/// A `pathPattern` allows any name, so the kubelet's record counts too.
fn is_volume(path: &Path) -> bool {
    let name = name(path);
    let record =
        path.ancestors().nth(2).map(|data_dir| data_dir.join("kubelet/folders").join(name));
    [TRASH_DIR, STAGING_DIR].contains(&name)
        || name.starts_with("pvc-")
        || name.starts_with("restored-")
        || record.is_some_and(|record| record.is_file())
}

fn is_snapshot(path: &Path) -> bool {
    let name = name(path);
    Name::parse(name).is_some()
        || name.starts_with(".snapshot-")
        || name.starts_with(".skiff-partial-")
}
