//! Where a volume is staged on this node, and which pods use it there.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

use data_encoding::HEXLOWER;
use parking_lot::{Condvar, Mutex};
use sha2::{Digest, Sha256};
use skiff_host::mounts::MountTable;

use super::gone;
use crate::volume::children;
use crate::volume::csi::volumes_dir;

pub struct Staging {
    folder: PathBuf,
    mount: PathBuf,
}

/// The staged volumes that somebody is at.
static BUSY: (Mutex<BTreeSet<PathBuf>>, Condvar) = (Mutex::new(BTreeSet::new()), Condvar::new());

/// Others wait while this is there.
pub struct StagingLock(PathBuf);

impl StagingLock {
    pub fn acquire(key: PathBuf) -> Self {
        let (busy, changed) = &BUSY;
        let mut free = busy.lock();
        changed.wait_while(&mut free, |busy| busy.contains(&key));
        free.insert(key.clone());
        Self(key)
    }
}

impl Drop for StagingLock {
    fn drop(&mut self) {
        let (busy, changed) = &BUSY;
        busy.lock().remove(&self.0);
        changed.notify_all();
    }
}

impl Staging {
    pub fn of(root: &Path, driver: &str, handle: &str) -> Self {
        let digest = HEXLOWER.encode(&Sha256::digest(handle));
        Self::at(volumes_dir(root).join(driver).join(digest))
    }

    pub fn at(folder: PathBuf) -> Self {
        Self { mount: folder.join("globalmount"), folder }
    }

    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// Waits for those who stage or unstage the same volume.
    pub fn lock(&self) -> StagingLock {
        StagingLock::acquire(self.folder.clone())
    }

    pub fn users(&self) -> PathBuf {
        self.folder.join("pods")
    }

    pub fn enter(&self, user: &str) -> io::Result<()> {
        fs::create_dir_all(&self.mount)?;
        fs::create_dir_all(self.users())?;
        fs::write(self.users().join(user), "")
    }

    pub fn exit(&self, user: &str) -> io::Result<()> {
        gone(fs::remove_file(self.users().join(user)))
    }

    pub fn is_used(&self) -> io::Result<bool> {
        children(&self.users()).map(|users| !users.is_empty())
    }

    /// Its driver has unstaged it.
    pub fn remove(&self) -> io::Result<()> {
        MountTable::read()?.unmount_below(&self.mount)?;
        [&self.mount, &self.users(), &self.folder]
            .into_iter()
            .try_for_each(|folder| gone(fs::remove_dir(folder)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_user_leaves_nothing_behind() {
        let dir = tempfile::tempdir().expect("a folder");
        let staging = Staging::of(dir.path(), "disks.example.com", "/any/thing");
        let lock = staging.lock();
        staging.enter("a~v").expect("enters");
        staging.enter("b~v").expect("enters");
        staging.exit("a~v").expect("leaves");
        assert!(staging.is_used().expect("looks"));
        staging.exit("b~v").expect("leaves");
        staging.exit("b~v").expect("again");
        assert!(!staging.is_used().expect("looks"));
        staging.remove().expect("removes");
        staging.remove().expect("again");
        drop(lock);
        assert!(!staging.folder.exists());
        drop(staging.lock());
    }
}
