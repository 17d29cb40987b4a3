//! Measures a directory tree.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use crate::tree;

/// Files with several names are counted once, as long as there are not more of them than this.
const LINKS_MAX: usize = 1 << 20;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskUsage {
    pub bytes: u64,
    pub inodes: u64,
}

impl DiskUsage {
    pub fn plus(self, other: Self) -> Self {
        Self { bytes: self.bytes + other.bytes, inodes: self.inodes + other.inodes }
    }
}

/// What a folder takes of its own file system. What vanishes meanwhile does not count. Blocking.
pub fn disk_usage(root: &Path) -> DiskUsage {
    let (usage, walked) = measure(root);
    if let Err(why) = walked {
        tracing::debug!(directory = %root.display(), "disk usage of the directory is incomplete: {why}");
    }
    usage
}

/// Like `disk_usage`, but fails instead of returning a partial result.
pub fn complete_disk_usage(root: &Path) -> io::Result<DiskUsage> {
    let (usage, walked) = measure(root);
    walked.map(|()| usage)
}

fn measure(root: &Path) -> (DiskUsage, io::Result<()>) {
    let top = match fs::symlink_metadata(root) {
        Ok(top) => top,
        Err(why) if why.kind() == io::ErrorKind::NotFound => return (DiskUsage::default(), Ok(())),
        Err(why) => return (DiskUsage::default(), Err(why)),
    };
    let (mut bytes, mut inodes, mut links) = (top.blocks() * 512, 1, HashSet::new());
    if !top.is_dir() {
        return (DiskUsage { bytes, inodes }, Ok(()));
    }
    let walked = tree::walk(root, tree::AtMount::Skip, |_, _, metadata| {
        let is_known = metadata.nlink() > 1
            && !metadata.is_dir()
            && links.len() < LINKS_MAX
            && !links.insert(metadata.ino());
        if !is_known {
            bytes += metadata.blocks() * 512;
            inodes += 1;
        }
        Ok(())
    });
    (DiskUsage { bytes, inodes }, walked)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_counted_once_and_links_not_followed() {
        let dir = tempfile::tempdir().expect("a folder");
        let (root, other) = (dir.path().join("volume"), dir.path().join("other"));
        fs::create_dir_all(root.join("deep/er")).expect("creates");
        fs::write(&other, vec![1; 8 << 20]).expect("writes");
        let empty = disk_usage(&root);
        fs::write(root.join("deep/er/file"), vec![1; 1 << 20]).expect("writes");
        fs::hard_link(root.join("deep/er/file"), root.join("again")).expect("links");
        std::os::unix::fs::symlink(&other, root.join("link")).expect("links");
        let grown = disk_usage(&root).bytes - empty.bytes;
        assert_eq!(disk_usage(&root).inodes - empty.inodes, 2);
        assert!((1 << 20..2 << 20).contains(&grown), "{grown}");
        assert!(complete_disk_usage(&other.join("below-a-file")).is_err());
        assert_eq!(disk_usage(&dir.path().join("gone")), DiskUsage::default());
    }
}
