//! The image references that the node's pods need. They are in a file in the run directory, so that
//! `skiff image prune`, which is another process, also sees pods that have no container yet.
//!
//! A remover holds the exclusive lock while it reads the file and deletes an image's names. The
//! kubelet writes the file and then waits for the lock. So either the remover sees the reference, or
//! the image is gone before the pod looks for it, and the pod pulls it.

use std::collections::BTreeSet;
use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use skiff_host::file::Survives;

const LOCK_RETRY: Duration = Duration::from_millis(10);
/// A suspended `skiff image prune` must not keep pods from starting.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

pub(super) struct ProtectedImages {
    path: PathBuf,
}

impl ProtectedImages {
    pub fn new(state_dir: &Path) -> Self {
        Self { path: state_dir.join("protected-images") }
    }

    pub fn read(&self) -> io::Result<Vec<String>> {
        match fs::read_to_string(&self.path) {
            Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    pub async fn replace(&self, references: &BTreeSet<String>) -> io::Result<()> {
        let text: String = references.iter().flat_map(|line| [line, "\n"]).collect();
        skiff_host::file::replace(&self.path, text.as_bytes(), 0o600, Survives::Restart)?;
        self.lock().await.map(drop)
    }

    /// The lock is held until the returned file is dropped.
    pub async fn lock(&self) -> io::Result<File> {
        let path = self.path.with_extension("lock");
        // Any user who can open the file can lock it.
        let file = File::options().create(true).append(true).mode(0o600).open(&path)?;
        let deadline = tokio::time::Instant::now() + LOCK_TIMEOUT;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(file),
                Err(TryLockError::Error(error)) => return Err(error),
                Err(TryLockError::WouldBlock) if tokio::time::Instant::now() >= deadline => {
                    let why = format!("another process holds {}", path.display());
                    return Err(io::Error::new(io::ErrorKind::TimedOut, why));
                }
                Err(TryLockError::WouldBlock) => tokio::time::sleep(LOCK_RETRY).await,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[tokio::test]
    async fn protection_waits_for_a_removal_in_progress() {
        let dir = tempfile::tempdir().expect("a directory");
        let protected = ProtectedImages::new(dir.path());
        assert!(protected.read().expect("no file is an empty list").is_empty());
        let removal = protected.lock().await.expect("the lock");
        let references = BTreeSet::from(["example.com/web:1".to_owned()]);
        let mut replaced = Box::pin(protected.replace(&references));
        assert!((&mut replaced).now_or_never().is_none());
        assert_eq!(protected.read().expect("the list"), ["example.com/web:1"]);
        drop(removal);
        replaced.await.expect("the lock is free");
    }
}
