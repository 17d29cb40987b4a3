//! Finds the runtime's programs, and notices when they are replaced.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::inotify::AddWatchFlags;
use skiff_kit::inotify::AsyncInotify;

pub(super) const SHIM: &str = "containerd-shim-runc-v2";
/// A package replaces its files one after another.
const SETTLE_TIME: Duration = Duration::from_millis(500);
/// For changes that inotify misses, such as a symlink to a parent directory.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The inode, size and modification time of a file.
pub(super) type Identity = Option<(u64, u64, i64)>;

/// Searches PATH, unless `program` is absolute.
pub(super) fn find(program: impl AsRef<Path>) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_else(|| "/usr/bin:/bin".into());
    let mut files = std::env::split_paths(&path).map(|dir| dir.join(&program));
    files.find(|file| file.metadata().is_ok_and(|file| file.is_file() && file.mode() & 0o111 != 0))
}

pub(super) fn identity(program: impl AsRef<Path>) -> Identity {
    find(program)?.metadata().ok().map(|file| (file.ino(), file.len(), file.mtime()))
}

pub(super) struct Watch {
    programs: Vec<PathBuf>,
    seen: Vec<Identity>,
    inotify: Option<AsyncInotify>,
}

impl Watch {
    pub fn new(programs: Vec<PathBuf>) -> Self {
        let seen = programs.iter().map(identity).collect();
        Self { programs, seen, inotify: AsyncInotify::new().ok() }
    }

    /// Returns when a program was replaced, removed or installed. Cancel-safe.
    pub async fn changed(&mut self) {
        loop {
            self.rearm();
            if self.programs.iter().map(identity).ne(self.seen.iter().copied()) {
                break;
            }
            tokio::select! {
                Some(()) = async { self.inotify.as_ref()?.readable().await.ok() } => {}
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        }
        tokio::time::sleep(SETTLE_TIME).await;
        self.seen = self.programs.iter().map(identity).collect();
    }

    fn rearm(&self) {
        let Some(inotify) = &self.inotify else { return };
        while inotify.read_events().is_ok() {}
        let names = AddWatchFlags::IN_CREATE | AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVE;
        let flags = names | AddWatchFlags::IN_ATTRIB | AddWatchFlags::IN_CLOSE_WRITE;
        for link in self.programs.iter().filter_map(find) {
            for file in link.canonicalize().into_iter().chain([link]) {
                let _ = inotify.add_watch(&file.with_file_name(""), flags);
            }
        }
    }
}
