//! `/var/lib/kubelet` and `/run/netns`, for programs that look for them on the host.
//!
//! Only the node with the default run directory calls `prepare`. A host has at most one such node,
//! and the nodes of labs and tests never are.

use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::mount::{MsFlags, mount};
use skiff_host::file::{self, Survives};
use skiff_host::mounts::{self, MountTable, Propagation};

use super::Setup;
use crate::config::UPSTREAM_ROOT_DIR;

const NETNS_DIR: &str = "/run/netns";

/// Returns the directory for new network namespaces, unless the host's cannot be used.
pub fn prepare(setup: &Setup) -> Option<PathBuf> {
    let (root, link) = (setup.data_dir().join("kubelet"), Path::new(UPSTREAM_ROOT_DIR));
    let found = fs::create_dir_all(&root).and_then(|()| Propagation::of(&root));
    if !found.is_ok_and(|found| found.is_shared)
        && let Err(error) = share(&root, setup.run_dir())
    {
        tracing::warn!(%error, "cannot make {} a shared mount", root.display());
    }
    if let Err(error) = create_link(&root, link)
        && !mounts::is_same(link, &root)
    {
        let root = root.display();
        tracing::warn!(%error, "{UPSTREAM_ROOT_DIR} is not linked to {root}; only hostPath volumes are redirected");
    }
    if let Some(dirs) = setup.kubelet.cni_dirs.as_ref().filter(|dirs| dirs.was_shared()) {
        dirs.share();
    }
    // Unless it is a mount point, `ip netns add` mounts over it, and pods can no longer be deleted.
    if let Err(error) = share(NETNS_DIR.as_ref(), setup.run_dir()) {
        let run_dir = setup.run_dir().display();
        tracing::warn!(%error, "cannot use {NETNS_DIR}; network namespaces stay in {run_dir}");
        return None;
    }
    Some(NETNS_DIR.into())
}

/// Undoes `prepare`. A mount stays if another program has mounted something in it.
pub fn remove(setup: &Setup) -> io::Result<()> {
    let root = setup.data_dir().join("kubelet");
    for dir in [&root, Path::new(NETNS_DIR)].into_iter().flat_map(Path::canonicalize) {
        if marker(&dir, setup.run_dir()).exists() && !contains_mounts(&dir)? {
            mounts::unmount_below(&dir)?;
        }
    }
    setup.kubelet.cni_dirs.iter().try_for_each(|dirs| dirs.remove())?;
    let link = Path::new(UPSTREAM_ROOT_DIR);
    if is_own_link(&root, link) { fs::remove_file(link) } else { Ok(()) }
}

/// Also replaces the absolute link of an earlier version.
fn create_link(root: &Path, link: &Path) -> io::Result<()> {
    let target = link_target(root, link);
    if is_own_link(root, link) && fs::read_link(link)? != target {
        fs::remove_file(link)?;
    }
    std::os::unix::fs::symlink(target, link)
}

fn is_own_link(root: &Path, link: &Path) -> bool {
    let own = [link_target(root, link), root.join(".")].map(PathBuf::into_os_string);
    fs::read_link(link).is_ok_and(|target| own.contains(&target.into_os_string()))
}

/// It is relative, so that it also works in a pod that mounts `/var/lib` or `/` at another path.
/// The final dot distinguishes skiff's link from an administrator's link to the same directory.
fn link_target(root: &Path, link: &Path) -> PathBuf {
    let from = skiff_host::file::parent(link);
    let from = from.canonicalize().unwrap_or_else(|_| from.into());
    let common = from.iter().zip(root).take_while(|(one, other)| one == other).count();
    let up = from.iter().skip(common).map(|_| "..".as_ref());
    up.chain(root.iter().skip(common)).collect::<PathBuf>().join(".")
}

/// Exists if skiff has mounted `dir` on itself.
fn marker(dir: &Path, run_dir: &Path) -> PathBuf {
    run_dir.join(dir.file_name().unwrap_or_default()).with_extension("mounted")
}

/// The mount table also lists mounts that a later mount has hidden. An empty directory has only those.
fn contains_mounts(dir: &Path) -> io::Result<bool> {
    Ok(fs::read_dir(dir)?.next().is_some() && MountTable::read()?.first_inside(dir).is_some())
}

fn share(dir: &Path, run_dir: &Path) -> io::Result<()> {
    fs::create_dir_all(dir)?;
    let (dir, none) = (&dir.canonicalize()?, None::<&str>);
    if !mounts::is_mounted(dir) {
        // The bind mount would hide them.
        if contains_mounts(dir)? {
            return Err(io::Error::other("it contains mounts until the next reboot"));
        }
        file::replace(&marker(dir, run_dir), b"", 0o600, Survives::Restart)?;
        mount(Some(dir), dir, none, MsFlags::MS_BIND, none)?;
    }
    Ok(mount(none, dir, none, MsFlags::MS_SHARED, none)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_skiffs_link_is_made_relative() {
        for (root, suffix, is_own) in [
            ("lib/skiff/kubelet", ".", true),
            ("data/kubelet", ".", true),
            ("data/kubelet", "", false),
        ] {
            let dir = tempfile::tempdir().expect("a directory");
            let [host, moved] = ["host", "moved"].map(|name| dir.path().join(name));
            let (root, link) = (host.join(root), host.join("lib/kubelet"));
            fs::create_dir_all(host.join("lib")).and(fs::create_dir_all(&root)).expect("creates");
            std::os::unix::fs::symlink(root.join(suffix), &link).expect("creates");
            assert_eq!([create_link(&root, &link).is_ok(), is_own_link(&root, &link)], [is_own; 2]);
            fs::rename(host, &moved).expect("renames");
            assert_eq!(moved.join("lib/kubelet").exists(), is_own);
        }
    }
}
