//! Detects lost and truncated files in containerd's root directory. containerd itself crashes on a
//! truncated database, and silently replaces an empty one.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use skiff_proto::fnv;

const RECORDS: &str = "io.containerd.metadata.v1.bolt/meta.db";
const BLOBS: &str = "io.containerd.content.v1.content/blobs/sha256";
const OVERLAYFS: &str = "io.containerd.snapshotter.v1.overlayfs";
const NATIVE: &str = "io.containerd.snapshotter.v1.native";
/// A bbolt database starts with two meta pages, and has the page size of the host that created it.
const META_PAGE_OFFSETS: [u64; 4] = [0, 4 << 10, 16 << 10, 64 << 10];

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{} is missing or damaged, so containerd cannot run this node's containers. Delete {} and restart skiff. \
     That restarts the node's pods and keeps their volumes. Images must be pulled or imported again",
    path.display(),
    root.display()
)]
pub struct Damaged {
    path: PathBuf,
    root: PathBuf,
}

impl Damaged {
    pub(super) fn records(root: &Path) -> Self {
        Self { path: root.join(RECORDS), root: root.to_owned() }
    }
}

/// True if containerd has its records in `root`, false if it starts without any data.
pub fn has_records(root: &Path) -> Result<bool, Damaged> {
    let require = |is_intact: bool, path: PathBuf| match is_intact {
        true => Ok(()),
        false => Err(Damaged { path, root: root.to_owned() }),
    };
    let mut has_snapshots = false;
    for snapshotter in [OVERLAYFS, NATIVE].map(|name| root.join(name)) {
        let (database, snapshots) =
            (snapshotter.join("metadata.db"), snapshotter.join("snapshots"));
        has_snapshots |= has_entries(&snapshots);
        if has_entries(&snapshots) || has_bytes(&database) {
            require(is_complete(&database), database)?;
            require(snapshots.is_dir(), snapshots)?;
        }
    }
    let (records, blobs) = (root.join(RECORDS), root.join(BLOBS));
    if !has_bytes(&records) && !has_snapshots && !has_entries(&blobs) {
        return Ok(false);
    }
    require(is_complete(&records), records)?;
    require(blobs.is_dir() || !has_snapshots, blobs)?;
    // containerd creates this directory before its records, even where overlayfs does not work.
    require(root.join(OVERLAYFS).is_dir(), root.join(OVERLAYFS))?;
    Ok(true)
}

fn has_entries(dir: &Path) -> bool {
    fs::read_dir(dir).is_ok_and(|mut entries| entries.next().is_some())
}

fn has_bytes(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|file| file.len() > 0)
}

/// True if a bbolt database has all the pages of its last commit. It may be in use: bbolt grows
/// the file before it commits, so the length is read last.
fn is_complete(database: &Path) -> bool {
    let Ok(file) = File::open(database) else { return false };
    let needed = META_PAGE_OFFSETS.iter().filter_map(|offset| {
        let mut page = [0; 80];
        file.read_exact_at(&mut page, *offset).ok()?;
        committed_bytes(&page)
    });
    needed.max().is_some_and(|needed| file.metadata().is_ok_and(|file| file.len() >= needed))
}

/// The database's size according to a meta page, if the page's checksum is right.
fn committed_bytes(page: &[u8; 80]) -> Option<u64> {
    let page_bytes = u32::from_ne_bytes(page[24..28].try_into().ok()?);
    let pages = u64::from_ne_bytes(page[56..64].try_into().ok()?);
    let is_valid = page[72..] == fnv::hash64(&page[16..72]).to_ne_bytes();
    is_valid.then(|| pages.saturating_mul(page_bytes.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two commits, of four and six pages.
    fn database() -> Vec<u8> {
        let mut bytes = vec![0; 8 * 4096];
        for (page, pages) in bytes.chunks_mut(4096).zip([4_u64, 6]) {
            page[24..28].copy_from_slice(&4096_u32.to_ne_bytes());
            page[56..64].copy_from_slice(&pages.to_ne_bytes());
            let checksum = fnv::hash64(&page[16..72]);
            page[72..80].copy_from_slice(&checksum.to_ne_bytes());
        }
        bytes
    }

    fn root() -> tempfile::TempDir {
        let root = tempfile::tempdir().expect("a directory");
        let (metadata, layer) =
            (format!("{OVERLAYFS}/metadata.db"), format!("{OVERLAYFS}/snapshots/1/file"));
        for name in [RECORDS, &metadata, &layer, &format!("{BLOBS}/blob")] {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            fs::write(path, database()).expect("a file");
        }
        root
    }

    #[test]
    fn a_new_and_an_intact_directory_are_accepted() {
        let root = root();
        assert_eq!(has_records(&root.path().join("new")), Ok(false));
        assert_eq!(has_records(root.path()), Ok(true));
        // A power loss may tear the page of the last commit.
        let mut torn = database();
        torn[4096 + 60] = 1;
        fs::write(root.path().join(RECORDS), torn).expect("a file");
        assert_eq!(has_records(root.path()), Ok(true));
    }

    #[test]
    fn a_truncated_database_is_named() {
        for name in [RECORDS, &format!("{OVERLAYFS}/metadata.db")] {
            for length in [0, 50, 4096, 6 * 4096 - 1] {
                let root = root();
                let path = root.path().join(name);
                fs::write(&path, &database()[..length]).expect("a file");
                assert_eq!(has_records(root.path()).map_err(|error| error.path), Err(path));
            }
        }
    }

    #[test]
    fn a_missing_file_or_directory_is_named() {
        let inside = ["metadata.db", "snapshots"].map(|name| format!("{OVERLAYFS}/{name}"));
        for name in [RECORDS, BLOBS, OVERLAYFS, &inside[0], &inside[1]] {
            let root = root();
            let path = root.path().join(name);
            fs::rename(&path, root.path().join("moved")).expect("moved");
            assert_eq!(has_records(root.path()).map_err(|error| error.path), Err(path));
        }
    }
}
