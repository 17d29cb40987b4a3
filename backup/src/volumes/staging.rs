//! Unpacks the directories of a new server beside their destinations. A restore that is interrupted leaves
//! the complete ones, and the next restore of the same backup continues with the others.
//!
//! ```text
//! <parent>/.restoring/KEY        an unpacked directory, until it is moved to its destination
//! <parent>/.restoring/KEY.done   written once that directory is on the disk
//! ```

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use skiff_archive::Sink;
use skiff_host::tree;
use skiff_proto::fnv;
use skiff_proto::storage::STAGING_DIR;

use super::{BackupError, Progress};

const DONE: &str = "done";

/// How far an earlier restore has come with a directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Earlier {
    Nothing,
    Unpacked,
    InPlace,
}

/// Dropping this removes the staging directories, unless [`Staged::keep`] was called.
pub struct Staged {
    backup_id: String,
    destinations: Vec<PathBuf>,
    is_kept: bool,
}

fn staged_path(backup_id: &str, destination: &Path) -> PathBuf {
    let name = destination.file_name().unwrap_or_default().as_encoded_bytes();
    let key = fnv::hash64([backup_id.as_bytes(), b"/", name].concat());
    destination.with_file_name(STAGING_DIR).join(format!("{key:016x}"))
}

pub fn earlier(backup_id: &str, destination: &Path) -> Earlier {
    let staged = staged_path(backup_id, destination);
    if !staged.with_extension(DONE).exists() {
        Earlier::Nothing
    } else if staged.exists() {
        Earlier::Unpacked
    } else if destination.exists() {
        Earlier::InPlace
    } else {
        Earlier::Nothing
    }
}

impl Staged {
    /// Removes everything from the staging directories that this restore cannot use.
    pub fn new(backup_id: &str, destinations: Vec<PathBuf>) -> Result<Self, BackupError> {
        let staged = Self { backup_id: backup_id.to_owned(), destinations, is_kept: false };
        let usable: BTreeSet<PathBuf> = (staged.destinations.iter())
            .filter(|destination| earlier(backup_id, destination) != Earlier::Nothing)
            .map(|destination| staged_path(backup_id, destination))
            .collect();
        for dir in staged.staging_dirs() {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(&dir);
            created.map_err(BackupError::file("create", &dir))?;
            for entry in dir.read_dir().map_err(BackupError::file("list", &dir))? {
                let path = entry.map_err(BackupError::file("list", &dir))?.path();
                if !usable.contains(&path.with_extension("")) {
                    tree::remove(&path).map_err(BackupError::file("remove", &path))?;
                }
            }
        }
        Ok(staged)
    }

    fn staging_dirs(&self) -> BTreeSet<PathBuf> {
        self.destinations.iter().map(|path| path.with_file_name(STAGING_DIR)).collect()
    }

    /// Creates the directory that `produce` provides, and returns where it is until the commit.
    pub fn unpack(
        &self,
        destination: &Path,
        progress: &Progress,
        produce: impl FnOnce(&mut dyn Sink) -> Result<(), skiff_archive::Error>,
    ) -> Result<PathBuf, BackupError> {
        let staged = staged_path(&self.backup_id, destination);
        skiff_archive::restore(&staged, produce)?.iter().for_each(|warning| progress.warn(warning));
        Ok(staged)
    }

    /// Records that the directory for `destination` is complete.
    pub fn finish(&self, destination: &Path) -> Result<(), BackupError> {
        let staged = staged_path(&self.backup_id, destination);
        skiff_archive::sync(skiff_host::file::parent(&staged))?;
        let marker = staged.with_extension(DONE);
        File::create(&marker).map(drop).map_err(BackupError::file("create", &marker))
    }

    /// Leaves the complete directories for the next restore, and removes the others. False if there are none.
    pub fn keep(&mut self) -> bool {
        let is_complete = |path: &&PathBuf| earlier(&self.backup_id, path) != Earlier::Nothing;
        for destination in self.destinations.iter().filter(|path| !is_complete(path)) {
            let _ = tree::remove(&staged_path(&self.backup_id, destination));
        }
        self.is_kept = self.destinations.iter().any(|path| is_complete(&path));
        self.is_kept
    }

    /// A rename replaces only an empty directory.
    pub fn commit(&self) -> Result<(), BackupError> {
        self.staging_dirs().iter().try_for_each(|dir| skiff_archive::sync(dir))?;
        for to in &self.destinations {
            if earlier(&self.backup_id, to) == Earlier::InPlace {
                continue;
            }
            let moved = fs::rename(staged_path(&self.backup_id, to), to)
                .and_then(|()| File::open(to.join(".."))?.sync_all());
            moved.map_err(BackupError::file("create", to))?;
        }
        Ok(())
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if !self.is_kept {
            for dir in self.staging_dirs() {
                let _ = tree::remove(&dir);
            }
        }
    }
}
