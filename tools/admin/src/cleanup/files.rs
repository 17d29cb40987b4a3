//! Removes what skiff created in its directories, and reports what else is there.

use std::fs::{self, File, TryLockError};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail, ensure};
use skiff_client::kubeconfig::Kubeconfig;
use skiff_cluster::directories::{self, CLEANUP_MARKER, KUBECONFIG, LOCK_FILE, entries};
use skiff_host::disk::Disks;
use skiff_host::mounts::MountTable;
use skiff_host::{file, tree};
use skiff_proto::storage::OWNER_FILE;
use skiff_volume::folder_record::node_path_record;
use skiff_volume::node_path;

use super::removal::{Removal, has_volume_name, removal};
use super::say;

fn keep(path: &Path, why: &str) {
    say(format_args!(
        "kept     {}: {why}",
        path.display().to_string().replace(char::is_control, " ")
    ));
}

fn remove(path: &Path) -> anyhow::Result<()> {
    let target = fs::read_link(path);
    tree::remove(path).with_context(|| format!("remove {}", path.display()))?;
    if let Ok(target) = target {
        keep(
            &path.with_file_name(target),
            &format!("only the link {} was removed", path.display()),
        );
    }
    Ok(())
}

/// Removes a directory if it is empty. A mount point stays.
fn remove_if_empty(dir: &Path) -> anyhow::Result<()> {
    let rest = entries(dir);
    if let [first, others @ ..] = &rest[..] {
        let others =
            if others.is_empty() { String::new() } else { format!(" and {} more", others.len()) };
        let name = first
            .file_name()
            .unwrap_or_default()
            .display()
            .to_string()
            .replace(char::is_control, " ");
        keep(dir, &format!("it has files that this node did not create ({name}{others})"));
        return Ok(());
    }
    let expected = [
        ErrorKind::NotFound,
        ErrorKind::ResourceBusy,
        ErrorKind::DirectoryNotEmpty,
        ErrorKind::NotADirectory,
    ];
    match fs::remove_dir(dir) {
        Err(error) if !expected.contains(&error.kind()) => {
            bail!("remove {}: {error}", dir.display())
        }
        _ => Ok(()),
    }
}

/// Fails if something is mounted on one of the entries of `dir`, or in one.
fn check_unmounted(dir: &Path, entries: &[PathBuf]) -> anyhow::Result<()> {
    let table = MountTable::read()?;
    let mounted =
        |path: &PathBuf| table.first_inside(path).or_else(|| table.has(path).then(|| path.clone()));
    match entries.iter().find_map(mounted) {
        Some(path) => {
            bail!("remove {}: {} is mounted there: unmount it first", dir.display(), path.display())
        }
        None => Ok(()),
    }
}

/// True if `dir` is a link, however it is spelled.
fn is_link(dir: &Path) -> bool {
    dir.components().as_path().is_symlink()
}

pub fn remove_run_dir(dir: &Path) -> anyhow::Result<()> {
    let mut own = entries(dir);
    own.retain(|path| directories::is_run_entry(path));
    // The lock file shows a second attempt that the directory is skiff's.
    own.sort_by_key(|path| path.ends_with(LOCK_FILE));
    check_unmounted(dir, &own)?;
    own.iter().try_for_each(|path| remove(path))?;
    remove_if_empty(dir)
}

/// Fails if the data directory cannot be removed completely. Call it before anything in it is removed.
pub fn check_data_dir(dir: &Path, kubeconfig: &Path) -> anyhow::Result<()> {
    // A standalone store, a witness and a standalone API server lock these instead of the directory.
    for path in ["lock", "store/lock", "tls"].map(|name| dir.join(name)) {
        let is_locked = File::open(&path)
            .is_ok_and(|file| matches!(file.try_lock(), Err(TryLockError::WouldBlock)));
        ensure!(!is_locked, "another skiff is using {}: stop it first", path.display());
    }
    Disks::recorded_in(directories::data_disk_record(kubeconfig)).check(dir)?;
    if is_link(dir) {
        return Ok(());
    }
    let mut own = entries(dir);
    own.retain(|path| !matches!(removal(path), Removal::Nothing) && !path.is_symlink());
    check_unmounted(dir, &own)
}

/// Removes the node's volumes from the `nodePath` of each StorageClass.
fn remove_node_paths(data_dir: &Path) -> anyhow::Result<()> {
    let root_dir = data_dir.join("kubelet");
    for used in node_path::used(&root_dir) {
        let dir = used.volumes_dir();
        if let Err(missing) = Disks::of(data_dir).check(&dir) {
            keep(&missing.mount_point, "this disk is not mounted, so its data stays on it");
        } else if used.is_own() && !dir.is_symlink() {
            let mut own = entries(&dir);
            own.retain(|path| has_volume_name(path) || node_path_record(&root_dir, path).is_file());
            check_unmounted(&dir, &own)?;
            own.iter().chain([&dir.join(OWNER_FILE)]).try_for_each(|path| remove(path))?;
            remove_if_empty(&dir)?;
        }
    }
    Ok(())
}

pub fn remove_data_dir(dir: &Path) -> anyhow::Result<()> {
    if is_link(dir) {
        return remove(dir.components().as_path());
    }
    remove_node_paths(dir)?;
    let mut removals = Vec::new();
    for path in entries(dir) {
        if let Err(missing) = Disks::of(dir).check(&path) {
            keep(&missing.mount_point, "this disk is not mounted, so its data stays on it");
            if !entries(&path).is_empty() {
                continue;
            }
        }
        removals.push((removal(&path), path));
    }
    // The kubelet's records name the volumes, and a store's lock file names its other entries.
    removals
        .sort_by_key(|(removal, path)| (matches!(removal, Removal::Whole), path.ends_with("lock")));
    let marker = dir.join(CLEANUP_MARKER);
    if !removals.is_empty() {
        // A full disk is a reason to clean up.
        let _ = File::create(&marker);
    }
    for (removal, path) in removals {
        match removal {
            Removal::Some(is_own) if !path.is_symlink() => {
                entries(&path)
                    .iter()
                    .filter(|path| is_own(path))
                    .try_for_each(|path| remove(path))?;
                remove_if_empty(&path)?;
            }
            Removal::Some(_) | Removal::Whole => remove(&path)?,
            Removal::Nothing => {}
        }
    }
    file::remove(&marker).with_context(|| format!("remove {}", marker.display()))?;
    remove_if_empty(dir)
}

/// The UIDs of the node's pods.
pub fn pod_uids(data_dir: &Path) -> Vec<String> {
    let dirs = entries(&data_dir.join("kubelet/pods"));
    dirs.iter().filter_map(|dir| Some(dir.file_name()?.to_str()?.to_owned())).collect()
}

/// Other kubelets may use the directory too, with the same kind of names.
pub fn remove_logs(dir: &Path, pod_uids: &[String]) -> anyhow::Result<()> {
    for path in entries(dir) {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.rsplit_once('_').is_some_and(|(_, uid)| pod_uids.iter().any(|own| own == uid)) {
            remove(&path)?;
        }
    }
    remove_if_empty(dir)
}

/// Removes the file only if it is for this data directory's cluster, and for no other.
pub fn remove_kubeconfig(path: &Path, data_dir: &Path) -> anyhow::Result<()> {
    let own_ca = fs::read_to_string(data_dir.join("tls/cluster-ca.crt")).unwrap_or_default();
    let own_certificates: Vec<_> = skiff_kit::pki::certificates(&own_ca).collect();
    let kubeconfig = path.is_file().then(|| Kubeconfig::load(path).ok()).flatten();
    let server = kubeconfig
        .filter(|config| config.clusters.len() == 1)
        .and_then(|config| config.to_endpoint("").ok());
    if server.is_some_and(|server| {
        skiff_kit::pki::certificates(&server.ca_pem).any(|ca| own_certificates.contains(&ca))
    }) {
        remove(path)?;
    } else if path.exists() {
        keep(path, "it is not the kubeconfig of this cluster, or it has other clusters too");
        return Ok(());
    }
    remove(&directories::data_disk_record(path))?;
    if path == Path::new(KUBECONFIG) {
        // The server created the directory. It stays if something else is in it.
        let _ = path.parent().map(fs::remove_dir);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_nodes_volumes_are_removed_from_a_node_path() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |path: &str| dir.path().join(path);
        let write = |path: &Path, text: &str| {
            fs::create_dir_all(file::parent(path))
                .and_then(|()| fs::write(path, text))
                .expect("writes");
        };
        let owner = |node: &str, disk: &str| format!("{node} {}\n", at(disk).display());
        let record = ["a", "b", "c"].map(|disk| owner("n1", disk)).concat();
        write(&at("data/kubelet/node-paths"), &record);
        for (node, disk) in [("n1", "a"), ("n1", "b"), ("n2", "c")] {
            write(&at(disk).join("skiff-volumes/.owner"), &owner(node, disk));
        }
        write(&node_path_record(&at("data/kubelet"), &at("a/skiff-volumes/named")), "pvc-2");
        let removed =
            ["pvc-1/file", "named/file", ".trash/id"].map(|p| at("a/skiff-volumes").join(p));
        let kept =
            ["a/pvc-k3s/file", "b/skiff-volumes/named/file", "c/skiff-volumes/pvc-3/file"].map(at);
        removed.iter().chain(&kept).for_each(|path| write(path, ""));
        remove_data_dir(&at("data")).expect("removes");
        assert!(!at("a/skiff-volumes").exists() && kept.iter().all(|path| path.exists()));
    }

    #[test]
    fn directories_may_be_deeper_than_files_can_be_open() {
        use nix::fcntl::{OFlag, open, openat};
        use nix::sys::stat::{Mode, mkdirat};
        let dir = tempfile::tempdir().expect("a directory");
        let mut at = open(dir.path(), OFlag::O_DIRECTORY, Mode::empty()).expect("opens");
        for _ in 0..25_000 {
            mkdirat(&at, "kubelet", Mode::S_IRWXU).expect("creates");
            at = openat(&at, "kubelet", OFlag::O_DIRECTORY, Mode::empty()).expect("opens");
        }
        drop(at);
        remove_data_dir(dir.path()).expect("removed");
        remove_data_dir(dir.path()).expect("nothing is fine");
        assert!(!dir.path().exists());
    }
}
