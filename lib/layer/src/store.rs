//! The layers and blobs that the local clusters of one user share. The README describes the layout.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirEntryExt, symlink};
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use skiff_host::file::{is_same, parent, remove, sync_entry};

use crate::blob::{self, Check};

/// The store's name. It is next to the directory of all clusters.
pub const NAME: &str = "shared-layers";
/// The root directories of containerd that may link to the store.
const USERS: &str = "../clusters/*/nodes/*/data/containerd";
const CONTENT: &str = "io.containerd.content.v1.content";
const SNAPSHOTS: &str = "io.containerd.snapshotter.v1.overlayfs/snapshots/*/fs";

/// One node's access to the store. Nothing is collected while it exists.
pub struct Store {
    dir: PathBuf,
    /// By its path from the store, because a hard link cannot cross mounts.
    content_dir: PathBuf,
    id_maps: Vec<u8>,
    _lock: File,
}

impl Store {
    /// Fails if `collect` would not find the links of the containerd with this content store.
    pub fn open(dir: &Path, content_dir: &Path) -> io::Result<Self> {
        // containerd 2 creates the content store only for its first blob.
        let Some(root) = expand(dir, USERS)?.into_iter().find(|r| is_same(r, parent(content_dir)))
        else {
            return Err(io::Error::other("containerd's data is outside the cluster's directory"));
        };
        let lock = File::open(dir)?;
        lock.lock_shared()?;
        let id_maps = [fs::read("/proc/self/uid_map")?, fs::read("/proc/self/gid_map")?].concat();
        Ok(Self { dir: dir.into(), content_dir: root.join(CONTENT), id_maps, _lock: lock })
    }

    /// The path for a key. It depends on the ID mapping, because the files' owners do.
    pub fn entry(&self, key: &str) -> PathBuf {
        let name = digest(&SHA256, &[&self.id_maps, key.as_bytes()].concat());
        self.dir.join(HEXLOWER.encode(name.as_ref()))
    }

    /// True if containerd has the blob. A damaged one is deleted.
    pub fn keep_if_intact(&self, digest: &str, check: Check) -> io::Result<bool> {
        let own = blob_path(&self.content_dir, digest)?;
        if own.symlink_metadata().is_err() {
            return Ok(false);
        }
        if blob::is_intact(&own, digest, check) { Ok(true) } else { remove(&own).map(|()| false) }
    }

    /// Adds a verified blob to containerd's, unless it is there. containerd then accepts it without a
    /// transfer, as if another of its namespaces had it.
    pub fn add_blob(&self, digest: &str, from: &Path) -> io::Result<()> {
        let own = blob_path(&self.content_dir, digest)?;
        if own.exists() {
            return Ok(());
        }
        fs::create_dir_all(parent(&own))?;
        if blob::is_large(from)? {
            self.link_to_shared(digest, from)
        } else {
            blob::place(from, &own, &self.content_dir)
        }
    }

    /// Replaces a large blob that containerd has verified with a link. Returns the blob's path.
    pub fn share_blob(&self, digest: &str) -> io::Result<PathBuf> {
        let own = blob_path(&self.content_dir, digest)?;
        if !own.is_symlink() && blob::is_large(&own)? {
            blob::seal(&File::open(&own)?)?;
            self.link_to_shared(digest, &own)?;
        }
        Ok(own)
    }

    fn link_to_shared(&self, digest: &str, from: &Path) -> io::Result<()> {
        let (own, shared) = (blob_path(&self.content_dir, digest)?, self.entry(digest));
        if !blob::is_intact(&shared, digest, Check::Quick) {
            blob::place(from, &shared, &self.dir)?;
        }
        sync_entry(&shared)?;
        let link = self.content_dir.join(digest);
        remove(&link)?;
        symlink(shared, &link)?;
        fs::rename(link, own)
    }
}

/// Where containerd keeps a blob.
pub fn blob_path(content_dir: &Path, digest: &str) -> io::Result<PathBuf> {
    Ok(content_dir.join("blobs/sha256").join(blob::hex(digest)?))
}

/// Deletes the entries to which no node links, whether it is running or stopped. It does nothing
/// while a node has the store open.
pub fn collect(dir: &Path) -> io::Result<()> {
    if !dir.exists() {
        return Ok(());
    }
    // Collectors wait for each other, because the running one may have seen links that are gone now.
    let (turn, lock) = (File::open(dir.join(".."))?, File::open(dir)?);
    turn.lock()?;
    if lock.try_lock().is_err() {
        return Ok(());
    }
    let mut used = HashSet::new();
    for links in [SNAPSHOTS, &format!("{CONTENT}/blobs/sha256/*")] {
        for link in expand(dir, &format!("{USERS}/{links}"))? {
            match link.read_link() {
                Err(error) if is_absent(&error) || error.kind() == ErrorKind::InvalidInput => {}
                target => used.extend(target?.iter().map(ToOwned::to_owned)),
            }
        }
    }
    // An entry loses its name first, so that no node ever uses one that is partly deleted.
    let mut unused = Vec::new();
    for entry in dir.read_dir()?.collect::<io::Result<Vec<_>>>()? {
        let path = entry.path();
        let is_ours = path.file_stem().is_some_and(|stem| blob::is_hex(stem.as_encoded_bytes()));
        if is_ours && path.extension().is_some() {
            unused.push(path);
        } else if is_ours && !used.contains(&entry.file_name()) {
            let renamed = path.with_extension(entry.ino().to_string());
            unused.extend(fs::rename(path, &renamed).is_ok().then_some(renamed));
        }
    }
    lock.sync_all()?;
    drop((lock, turn));
    let removed: Vec<_> = unused.iter().map(|entry| skiff_host::tree::remove(entry)).collect();
    removed.into_iter().collect()
}

/// The paths that may match a pattern with `*`. It fails if it cannot see all of them, as behind a
/// symbolic link, which leads elsewhere on a node than on the host.
fn expand(dir: &Path, pattern: &str) -> io::Result<Vec<PathBuf>> {
    let mut paths = vec![dir.canonicalize()?];
    for name in pattern.split('/') {
        for parent in std::mem::take(&mut paths) {
            if parent.is_symlink() {
                return Err(io::Error::other(format!("{} is a symbolic link", parent.display())));
            }
            match (name == "*").then(|| parent.read_dir()?.collect::<io::Result<Vec<_>>>()) {
                None => paths.push(parent.join(name)),
                Some(Err(error)) if is_absent(&error) => {}
                Some(entries) => paths.extend(entries?.iter().map(fs::DirEntry::path)),
            }
        }
    }
    Ok(paths)
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}
