//! Keeps the other users of the host out of skiff's directories.
//!
//! They may pass through the data and run directories, because the root user of a pod with
//! `hostUsers: false` is one of them. They cannot list or lock those two, and everything in them is
//! private, except for the paths to the root file systems of containers. Each start also corrects what an earlier release left open.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;

use crate::directories::{self, DATA_DIR, Dirs, RUN_DIR, Usage, entries, name};

// The permissions that a path may keep.
const OWNER_ONLY: u32 = 0o700;
const OTHERS_MAY_PASS: u32 = 0o711;
/// As in Kubernetes, for node agents that run in root's group.
const GROUP_MAY_READ: u32 = 0o750;

/// The directories with the cluster's data and keys.
const SECRET_DIRS: [&str; 4] = ["store", "tls", "encryption", "agent"];
/// Users put their own files into these, and may have them in a directory that others use too.
const USER_DIRS: [&str; 4] = ["images", "manifests", "snapshots", "volumes"];

/// Creates one of the three directories of a node.
pub fn create_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir_all(skiff_host::file::parent(dir))?;
    DirBuilder::new().recursive(true).mode(OTHERS_MAY_PASS).create(dir)
}

/// Restricts the directories that a process uses. Call it before anything is written to them.
pub fn protect(usage: &Usage) {
    let Dirs { data_dir, run_dir, log_dir } = &usage.dirs;
    if usage.kubelet {
        // Several components and CNI plugins create directories in it.
        let cni = data_dir.join("cni");
        report(&cni, DirBuilder::new().recursive(true).mode(OWNER_ONLY).create(&cni));
        protect_run_dir(run_dir);
        protect_log_dir(log_dir);
    } else if directories::is_run_dir(run_dir) {
        protect_run_dir(run_dir);
    }
    protect_data_dir(data_dir);
}

/// For the data directory of a node, of a witness or of a standalone store.
pub fn protect_data_dir(dir: &Path) {
    let is_store = directories::is_standalone_store(dir);
    let is_own = |path: &Path| match name(path) {
        name if is_store => directories::STORE_ENTRIES.contains(&name),
        name => directories::is_state_entry(name),
    };
    let is_users = |path: &Path| USER_DIRS.contains(&name(path));
    let all = entries(dir);
    let is_exclusive =
        dir == Path::new(DATA_DIR) || all.iter().all(|path| is_own(path) || is_users(path));
    // Another user who could open the lock may still hold it. The next backup creates a new one.
    let lock = dir.join("backup.lock");
    if is_owned(&lock) && lock.metadata().is_ok_and(|found| found.mode() & 0o066 != 0) {
        report(&lock, fs::remove_file(&lock));
    }
    for path in &all {
        if is_own(path) {
            let allowed = match name(path) {
                "kubelet" => GROUP_MAY_READ,
                "runtime" => OTHERS_MAY_PASS,
                _ => OWNER_ONLY,
            };
            report(path, restrict(path, allowed));
        } else if is_exclusive && is_users(path) && !path.is_symlink() {
            report(path, restrict(path, OWNER_ONLY));
        }
    }
    // A user who opened one of these directories earlier could still reach the files in it.
    if is_store {
        all.iter().filter(|path| is_own(path)).for_each(|path| restrict_contents(path));
    } else {
        for name in SECRET_DIRS {
            restrict_contents(&dir.join(name));
        }
    }
    protect_top(dir, is_exclusive, OTHERS_MAY_PASS, "--data-dir");
}

fn protect_run_dir(dir: &Path) {
    let all = entries(dir);
    for path in all.iter().filter(|path| directories::is_run_entry(path)) {
        let allowed = if name(path) == "containerd" { OTHERS_MAY_PASS } else { OWNER_ONLY };
        report(path, restrict(path, allowed));
    }
    let is_exclusive =
        dir == Path::new(RUN_DIR) || all.iter().all(|path| directories::is_run_entry(path));
    protect_top(dir, is_exclusive, OTHERS_MAY_PASS, "--run-dir");
}

/// A pod's directory is named `NAMESPACE_NAME_UID`.
fn protect_log_dir(dir: &Path) {
    let is_exclusive = entries(dir).iter().all(|path| name(path).matches('_').count() == 2);
    if is_exclusive && is_owned(dir) {
        report(dir, fs::set_permissions(dir, Permissions::from_mode(GROUP_MAY_READ)));
    } else {
        protect_top(dir, false, GROUP_MAY_READ, "--log-dir");
    }
    // The kubelet's links to the logs name every pod too.
    let links = dir.with_file_name("containers");
    if dir.ends_with("pods") && entries(&links).iter().all(|path| path.is_symlink()) {
        report(&links, restrict(&links, GROUP_MAY_READ));
    }
}

/// A directory that has other files too, such as `/srv`, keeps its mode.
fn protect_top(dir: &Path, is_exclusive: bool, allowed: u32, flag: &str) {
    if is_exclusive {
        report(dir, restrict(dir, allowed));
    }
    if fs::metadata(dir).is_ok_and(|found| found.mode() & 0o006 != 0) {
        tracing::warn!(
            "other users of this host can list and lock {}: set {flag} to a directory that only skiff uses, or run \
             `chmod o-rw` on it",
            dir.display()
        );
    }
}

fn is_owned(path: &Path) -> bool {
    let user = nix::unistd::geteuid().as_raw();
    let is_ours = |found: fs::Metadata| found.uid() == user;
    path.symlink_metadata().is_ok_and(is_ours) && path.metadata().is_ok_and(is_ours)
}

/// Removes the permissions that `allowed` lacks. What belongs to another user stays as it is, and so
/// does the target of another user's link.
fn restrict(path: &Path, allowed: u32) -> io::Result<()> {
    if !is_owned(path) {
        return Ok(());
    }
    let mode = path.metadata()?.mode() & 0o7777;
    let excess = mode & 0o777 & !allowed;
    if excess == 0 {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(mode & !excess))
}

fn restrict_contents(dir: &Path) {
    for path in entries(dir).iter().filter(|path| !path.is_symlink()) {
        report(path, restrict(path, OWNER_ONLY));
        restrict_contents(path);
    }
}

/// Some file systems have no modes, and a node must still start on them.
fn report(path: &Path, result: io::Result<()>) {
    if let Err(error) = result
        && error.kind() != ErrorKind::NotFound
    {
        tracing::warn!(%error, "cannot make {} private, so other users of this host may read it", path.display());
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Returns the directory in which the script has run, with nothing private in it.
    fn open_tree(script: &str) -> tempfile::TempDir {
        let dir = tempfile::tempdir().expect("a directory");
        let mut shell = Command::new("sh");
        shell.args(["-ec", &format!("umask 0; {script}")]).current_dir(&dir);
        assert!(shell.status().expect("runs").success());
        dir
    }

    fn assert_modes(dir: &Path, expected: &[(&str, &str)]) {
        for (path, expected) in expected {
            let mode = dir.join(path).metadata().expect(path).mode() & 0o777;
            assert_eq!(format!("{mode:o}"), *expected, "{path}");
        }
    }

    #[test]
    fn the_directories_of_an_earlier_release_become_private() {
        let dir = open_tree(
            "mkdir -p data/store/log data/tls data/kubelet data/runtime data/images logs/shop_web_1
            mkdir -p run/containerd run/netns
            touch data/store/log/1.log data/backup.lock run/server.lock run/registry-flags.json",
        );
        let [data_dir, run_dir, log_dir] =
            ["data", "run", "logs"].map(|name| dir.path().join(name));
        protect(&Usage { kubelet: true, ..Usage::new(Dirs { data_dir, run_dir, log_dir }) });
        assert_modes(
            dir.path(),
            &[
                ("data", "711"),
                ("data/store", "700"),
                ("data/store/log", "700"),
                ("data/store/log/1.log", "600"),
                ("data/tls", "700"),
                ("data/images", "700"),
                ("data/cni", "700"),
                ("data/kubelet", "750"),
                ("data/runtime", "711"),
                ("run", "711"),
                ("run/containerd", "711"),
                ("run/netns", "700"),
                ("run/registry-flags.json", "600"),
                ("logs", "750"),
            ],
        );
        assert!(!dir.path().join("data/backup.lock").exists(), "another user may hold it");
    }

    #[test]
    fn a_directory_that_others_use_too_keeps_its_mode_and_theirs() {
        let dir = open_tree("mkdir -p srv/store srv/images srv/www; touch srv/store/member");
        protect_data_dir(&dir.path().join("srv"));
        let expected =
            [("srv", "777"), ("srv/images", "777"), ("srv/www", "777"), ("srv/store", "700")];
        assert_modes(dir.path(), &expected);
    }

    #[test]
    fn only_the_links_to_skiffs_own_state_are_followed() {
        let dir = open_tree(
            "mkdir -p data disk/log checkout; touch disk/member outside
            ln -s ../disk data/store; ln -s ../checkout data/manifests; ln -s ../outside disk/link",
        );
        protect_data_dir(&dir.path().join("data"));
        let expected =
            [("disk", "700"), ("disk/member", "600"), ("checkout", "777"), ("outside", "666")];
        assert_modes(dir.path(), &expected);
    }

    #[test]
    fn a_standalone_store_becomes_private() {
        let dir = open_tree("mkdir -p etcd/log; touch etcd/member etcd/lock etcd/log/1.log");
        protect_data_dir(&dir.path().join("etcd"));
        let expected =
            [("etcd", "711"), ("etcd/lock", "600"), ("etcd/log", "700"), ("etcd/log/1.log", "600")];
        assert_modes(dir.path(), &expected);
    }
}
