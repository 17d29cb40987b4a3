//! Wakes when something happens in a folder: inotify, no polling.

use std::io;
use std::ops::Deref;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::path::Path;

use nix::errno::Errno;
use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use tokio::io::unix::AsyncFd;

struct Handle(Inotify);

impl AsRawFd for Handle {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

/// A non-blocking inotify instance that a task can wait for.
pub struct AsyncInotify(AsyncFd<Handle>);

impl AsyncInotify {
    pub fn new() -> io::Result<Self> {
        let inotify = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC)?;
        // SAFETY: the handle owns its descriptor, and keeps it open while it is registered.
        Ok(Self(unsafe { AsyncFd::register(Handle(inotify))? }))
    }

    /// Waits for new events. The caller must read all of them before it waits again.
    pub async fn readable(&self) -> io::Result<()> {
        self.0.readable().await.map(|mut ready| ready.clear_ready())
    }
}

impl Deref for AsyncInotify {
    type Target = Inotify;

    fn deref(&self) -> &Inotify {
        &self.0.get_ref().0
    }
}

pub struct FolderWatch(AsyncInotify);

impl FolderWatch {
    /// Writes, new files, removals, renames and closes in this folder, and its own end.
    pub fn new(folder: &Path) -> io::Result<Self> {
        let inotify = AsyncInotify::new()?;
        let flags = AddWatchFlags::IN_MODIFY
            | AddWatchFlags::IN_CREATE
            | AddWatchFlags::IN_MOVED_TO
            | AddWatchFlags::IN_MOVED_FROM
            | AddWatchFlags::IN_CLOSE_WRITE
            | AddWatchFlags::IN_DELETE
            | AddWatchFlags::IN_DELETE_SELF
            | AddWatchFlags::IN_MOVE_SELF;
        inotify.add_watch(folder, flags)?;
        Ok(Self(inotify))
    }

    /// Returns once something happened since the last call. Cancel-safe.
    pub async fn changed(&self) -> io::Result<()> {
        loop {
            self.0.readable().await?;
            let mut any = false;
            loop {
                match self.0.read_events() {
                    Ok(events) if events.is_empty() => break,
                    Ok(_) => any = true,
                    Err(Errno::EAGAIN) => break,
                    Err(why) => return Err(why.into()),
                }
            }
            if any {
                return Ok(());
            }
        }
    }
}
