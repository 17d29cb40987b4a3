//! A clone's own copies of the volumes that its source keeps in directories of this machine. Each is mounted
//! over the source's directory on the clone's node, so that the paths in its objects stay valid.
//!
//! ```text
//! nodes/NODE/private/mounts.json   the paths on the node
//! nodes/NODE/private/N             the directory for the path at position N
//! ```

use std::fs::{self, DirBuilder};
use std::io::ErrorKind;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use skiff_cluster::directories::DATA_DIR;
use skiff_host::file::{self, Survives};
use skiff_volume::node_path;

use super::spec::{EMPTY_DIRS, LINKED_DIRS, Mount, NodeId};
use super::state::Cluster;

pub const DIR: &str = "private";
const LIST_FILE: &str = "mounts.json";
const MAX_LINKS: usize = 40;

fn paths(node_dir: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let file = node_dir.join(DIR).join(LIST_FILE);
    let context = || format!("read {}", file.display());
    match fs::read(&file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        json => serde_json::from_slice(&json.with_context(context)?).with_context(context),
    }
}

/// What a node mounts after its other mounts.
pub fn mounts(node_dir: &Path) -> anyhow::Result<Vec<Mount>> {
    let mount = |(number, node): (usize, PathBuf)| Mount {
        host: node_dir.join(DIR).join(number.to_string()),
        node,
        read_only: false,
    };
    Ok(paths(node_dir)?.into_iter().enumerate().map(mount).collect())
}

/// Call it while the source is paused, after the node's own directories have been copied.
pub fn copy(source: &Cluster, clone: &Cluster, node: NodeId) -> anyhow::Result<()> {
    let extra = source.spec.options.of_node(node).map_or(&[][..], |options| &options.mounts);
    let dir = clone.node_dir(node);
    let mut private = paths(&dir)?;
    let has_data = |mount: &&Mount| {
        !mount.read_only
            && mount.host.is_dir()
            && (mount.node.starts_with(DATA_DIR) || Path::new(DATA_DIR).starts_with(&mount.node))
    };
    let mut shared: Vec<(PathBuf, PathBuf)> = extra
        .iter()
        .filter(has_data)
        .map(|mount| (mount.node.clone(), mount.host.clone()))
        .collect();
    for path in node_path::known(&dir.join("data/kubelet")) {
        let host = on_host(Path::new(&path), &dir.join("root"), extra).filter(|host| host.is_dir());
        let is_copied = shared.iter().any(|(mounted, _)| Path::new(&path).starts_with(mounted));
        if let Some(host) = host.filter(|_| !is_copied) {
            shared.push((
                node_path::volumes_dir(&path),
                node_path::volumes_dir(&host.to_string_lossy()),
            ));
        }
    }
    for (path, host) in shared {
        if private.contains(&path) {
            continue;
        }
        // The source may not have used the directory yet, and the clone needs it as a mount point.
        let copied = DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(&host)
            .map_err(anyhow::Error::from);
        let target = dir.join(DIR).join(private.len().to_string());
        let copied = copied.and_then(|()| {
            fs::create_dir_all(dir.join(DIR))?;
            Ok(skiff_archive::clone_tree(&host.canonicalize()?, &target).map(drop)?)
        });
        copied.with_context(|| {
            format!("copy the volumes in {}, which the clone must not share", host.display())
        })?;
        private.push(path);
    }
    if !private.is_empty() {
        file::replace(
            &dir.join(DIR).join(LIST_FILE),
            &serde_json::to_vec(&private)?,
            0o600,
            Survives::PowerCut,
        )?;
    }
    Ok(())
}

/// Where this machine has what a node sees at `path`. `None` if it is the node's own, or cannot be written.
fn on_host(path: &Path, root: &Path, extra: &[Mount]) -> Option<PathBuf> {
    let mut path = path.to_owned();
    for _ in 0..MAX_LINKS {
        if let Some(mount) = extra.iter().rfind(|mount| path.starts_with(&mount.node)) {
            let host = mount.host.join(path.strip_prefix(&mount.node).ok()?);
            return (!mount.read_only).then_some(host);
        }
        if let Ok(rest) = path.strip_prefix("/host") {
            return Some(Path::new("/").join(rest));
        }
        let top = path.iter().nth(1)?.to_str()?;
        if !EMPTY_DIRS.contains(&top) && !LINKED_DIRS.contains(&top) {
            return Some(path);
        }
        // The node's own directories can have links to those of this machine.
        let mut ancestors: Vec<&Path> = path.ancestors().collect();
        ancestors.reverse();
        let read_link = |link: &Path| fs::read_link(root.join(link.strip_prefix("/").ok()?)).ok();
        let (link, target) =
            ancestors.into_iter().find_map(|link| Some((link, read_link(link)?)))?;
        path = file::parent(link).join(target).join(path.strip_prefix(link).ok()?);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_shared_unless_it_is_in_the_nodes_own_root() {
        let root = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(root.path().join("mnt/own")).expect("creates");
        std::os::unix::fs::symlink("/host/mnt/disk", root.path().join("mnt/disk")).expect("links");
        let mount = |node: &str, read_only| Mount {
            host: "/srv/kind".into(),
            node: node.into(),
            read_only,
        };
        let extra = [mount("/var/data", false), mount("/home/seed", true)];
        for (path, expected) in [
            ("/home/me/disk", Some("/home/me/disk")),
            ("/host/tmp/disk", Some("/tmp/disk")),
            ("/mnt/disk/a", Some("/mnt/disk/a")),
            ("/var/data/a", Some("/srv/kind/a")),
            ("/mnt/own", None),
            ("/tmp/disk", None),
            ("/home/seed", None),
        ] {
            assert_eq!(
                on_host(Path::new(path), root.path(), &extra),
                expected.map(PathBuf::from),
                "{path}"
            );
        }
    }
}
