//! The directories that StorageClasses name with `nodePath`. An administrator creates one, and skiff
//! uses only its own volumes directory in it. All of this blocks.
//!
//! ```text
//! <nodePath>/skiff-volumes/         like <data-dir>/volumes
//! <nodePath>/skiff-volumes/.owner   one line: the node's name, a space and the nodePath
//! <root>/node-paths                 these lines, for each directory that the node has used
//! <root>/node-paths-usable          one line for each nodePath that the node could use now
//! ```
//!
//! The owner file keeps two nodes, or two paths to one directory, from sharing a trash.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use skiff_host::file::{self, Survives};
use skiff_kit::bounded;
use skiff_proto::storage::{NODE_PATH_VOLUMES, OWNER_FILE};

use crate::config::Config;
use crate::error::FolderError;

const RECORD_FILE: &str = "node-paths";
const USABLE_FILE: &str = "node-paths-usable";
const MAX_OWNER_BYTES: usize = 8 << 10;

/// Held while the record and an owner file are written.
static PREPARING: Mutex<()> = Mutex::new(());

/// A directory that the node has used.
pub struct Used {
    pub node_path: String,
    owner: String,
}

impl Used {
    pub fn volumes_dir(&self) -> PathBuf {
        volumes_dir(&self.node_path)
    }

    /// False if the directory is missing, or was given to another node.
    pub fn is_own(&self) -> bool {
        owner(&self.volumes_dir()).is_ok_and(|owner| owner.as_ref() == Some(&self.owner))
    }
}

/// `root_dir` is the kubelet's directory.
pub fn used(root_dir: &Path) -> Vec<Used> {
    let record = fs::read_to_string(root_dir.join(RECORD_FILE)).unwrap_or_default();
    let parse = |line: &str| {
        Some(Used { node_path: line.split_once(' ')?.1.to_owned(), owner: line.to_owned() })
    };
    record.lines().filter_map(parse).collect()
}

/// Each `nodePath` that the node has used or could use, for a program that copies the node.
pub fn known(root_dir: &Path) -> BTreeSet<String> {
    let usable = fs::read_to_string(root_dir.join(USABLE_FILE)).unwrap_or_default();
    let usable = usable.lines().filter(|line| !line.is_empty()).map(str::to_owned);
    used(root_dir).into_iter().map(|used| used.node_path).chain(usable).collect()
}

/// Writes only if a path is not known yet.
pub fn record_usable(root_dir: &Path, paths: &[&str]) -> io::Result<()> {
    let known = known(root_dir);
    if paths.iter().all(|path| known.contains(*path)) {
        return Ok(());
    }
    write_line(&root_dir.join(USABLE_FILE), &paths.join("\n"))
}

pub fn volumes_dir(node_path: &str) -> PathBuf {
    Path::new(node_path).join(NODE_PATH_VOLUMES)
}

fn owner(volumes_dir: &Path) -> io::Result<Option<String>> {
    match bounded::read(&volumes_dir.join(OWNER_FILE), MAX_OWNER_BYTES) {
        Ok(line) => Ok(Some(String::from_utf8_lossy(&line).trim_end_matches('\n').to_owned())),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

fn owner_line(config: &Config, node_path: &str) -> String {
    format!("{} {node_path}", config.node_name)
}

fn unusable(node_path: &str, why: impl ToString) -> FolderError {
    FolderError::NodePath(node_path.to_owned(), why.to_string())
}

/// Fails unless the node can keep volumes in the directory. It writes nothing there.
pub fn check(config: &Config, node_path: &str) -> Result<(), FolderError> {
    let dir = volumes_dir(node_path);
    config.disks().require(&dir)?;
    let resolved = fs::canonicalize(node_path).map_err(|error| match error.kind() {
        ErrorKind::NotFound => FolderError::NoNodePath(node_path.to_owned()),
        _ => unusable(node_path, error),
    })?;
    let managed = [&config.volumes_dir, &config.root_dir].into_iter();
    let mut managed = managed.filter_map(|dir| dir.canonicalize().ok());
    if resolved.iter().any(|name| name == NODE_PATH_VOLUMES)
        || managed.any(|dir| resolved.starts_with(dir))
    {
        return Err(unusable(node_path, "it is inside a directory whose files skiff deletes"));
    }
    let found = match fs::symlink_metadata(&dir) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        found => found.map_err(|error| unusable(node_path, error))?,
    };
    if !found.is_dir() || found.uid() != nix::unistd::geteuid().as_raw() {
        let why =
            format!("{NODE_PATH_VOLUMES} in it must be a directory of the user that runs skiff");
        return Err(unusable(node_path, why));
    }
    let owner = owner(&dir).map_err(|error| unusable(node_path, error))?;
    let Some(other) = owner.filter(|owner| *owner != owner_line(config, node_path)) else {
        return Ok(());
    };
    let ((node, path), file) = (other.split_once(' ').unwrap_or_default(), dir.join(OWNER_FILE));
    let why = format!(
        "node {node:?} uses it as {path:?}: if that is no longer so, remove {}",
        file.display()
    );
    Err(unusable(node_path, why))
}

/// Like [`check`], and creates the volumes directory.
pub fn prepare(config: &Config, node_path: &str) -> Result<(), FolderError> {
    check(config, node_path)?;
    let own = Used { node_path: node_path.to_owned(), owner: owner_line(config, node_path) };
    let write = || {
        let _preparing = PREPARING.lock();
        let mut lines: Vec<_> = used(&config.root_dir).into_iter().map(|used| used.owner).collect();
        if !lines.contains(&own.owner) {
            lines.push(own.owner.clone());
            file::create_dir_all(&config.root_dir)?;
            write_line(&config.root_dir.join(RECORD_FILE), &lines.join("\n"))?;
        }
        if own.is_own() {
            return Ok(());
        }
        // It has the data of all namespaces, so the host's users must not enter it.
        match DirBuilder::new().mode(0o700).create(own.volumes_dir()) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => file::sync_entry(&own.volumes_dir())?,
        }
        write_line(&own.volumes_dir().join(OWNER_FILE), &own.owner)
    };
    write().map_err(|error| unusable(node_path, error))
}

fn write_line(path: &Path, text: &str) -> io::Result<()> {
    file::replace(path, format!("{text}\n").as_bytes(), 0o600, Survives::PowerCut)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_node_path_exists_is_not_nested_and_has_one_owner() {
        let dir = tempfile::tempdir().expect("a directory");
        let at = |name: &str| dir.path().join(name).display().to_string();
        let node =
            |name: &str| Config { root_dir: at(name).into(), ..Config::new(name, dir.path()) };
        let error = |name: &str, path: &str| {
            prepare(&node(name), &at(path)).expect_err("is rejected").to_string()
        };
        assert!(error("n1", "disk").contains("does not exist"));
        for name in ["disk/inner", "volumes/pvc-1", "planted"] {
            fs::create_dir_all(at(name)).expect("creates");
        }
        check(&node("n1"), &at("disk")).expect("is usable");
        assert!(used(&node("n1").root_dir).is_empty() && !volumes_dir(&at("disk")).exists());
        for path in ["disk", "disk/inner", "disk"] {
            prepare(&node("n1"), &at(path)).expect("is usable");
        }
        let own = || used(&node("n1").root_dir).iter().map(Used::is_own).collect::<Vec<_>>();
        assert_eq!(own(), [true, true]);
        for (target, link) in
            [("disk", "alias"), ("disk/skiff-volumes", "nested"), ("disk", "planted/skiff-volumes")]
        {
            symlink(at(target), at(link)).expect("links");
        }
        fs::write(at("file"), "").expect("writes");
        assert!(error("n2", "disk").contains("node \"n1\" uses it"));
        assert!(error("n1", "alias").contains("node \"n1\" uses it"));
        assert!(error("n1", "nested").contains("whose files skiff deletes"));
        assert!(error("n1", "volumes/pvc-1").contains("whose files skiff deletes"));
        assert!(error("n1", "planted").contains("must be a directory"));
        assert!(error("n1", "file").contains("Not a directory"));
        fs::remove_file(at("disk/skiff-volumes/.owner")).expect("removes");
        prepare(&node("n2"), &at("alias")).expect("a link to a disk is usable");
        assert_eq!(own(), [false, true]);
    }
}
