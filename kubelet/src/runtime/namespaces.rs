//! Namespaces of a sandbox without a process to hold them: mounted as `uts` and `ipc` in the sandbox's
//! folder. A pod that shares no process namespace needs no more, and starts in half the time.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sched::{CloneFlags, unshare};
use nix::sys::statfs::{FsType, statfs};

/// `NSFS_MAGIC` of `linux/magic.h`.
const NSFS: FsType = FsType(0x6e73_6673);
const NAMES: [&str; 2] = ["uts", "ipc"];
const USER: &str = "user";

/// Whether the sandbox of this folder holds namespaces. They go with the boot, as a process would.
pub(super) fn are_pinned(dir: &Path) -> bool {
    NAMES
        .iter()
        .all(|name| statfs(&dir.join(name)).is_ok_and(|stat| stat.filesystem_type() == NSFS))
}

/// Made on a thread of their own: a worker of the async runtime must never leave the host's.
pub(super) async fn pin(
    dir: PathBuf,
    hostname: String,
    sysctls: Vec<(String, String)>,
    network: PathBuf,
) -> io::Result<()> {
    crate::host::thread::run("namespaces", move || pin_here(&dir, &hostname, &sysctls, &network))
        .await?
}

fn pin_here(
    dir: &Path,
    hostname: &str,
    sysctls: &[(String, String)],
    network: &Path,
) -> io::Result<()> {
    unshare(CloneFlags::CLONE_NEWUTS | CloneFlags::CLONE_NEWIPC)?;
    nix::unistd::sethostname(hostname)?;
    if !sysctls.is_empty() {
        nix::sched::setns(File::open(network)?, CloneFlags::CLONE_NEWNET)?;
    }
    for (name, value) in sysctls {
        let path = Path::new("/proc/sys").join(name.replace('.', "/"));
        std::fs::write(&path, value)
            .map_err(|why| io::Error::other(format!("set sysctl {name}: {why}")))?;
    }
    for name in NAMES {
        let own = format!("/proc/self/task/{}/ns/{name}", nix::unistd::gettid());
        File::create(dir.join(name))?;
        mount(Some(own.as_str()), &dir.join(name), None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    }
    Ok(())
}

/// Mounts the user namespace that owns `network` as `user` in `dir`.
pub(super) fn pin_user(dir: &Path, network: &Path) -> io::Result<()> {
    let (owner, path) = (crate::host::user_namespace::owner_of(network)?, dir.join(USER));
    let source = format!("/proc/self/fd/{}", owner.as_raw_fd());
    File::create(&path)?;
    mount(Some(source.as_str()), &path, None::<&str>, MsFlags::MS_BIND, None::<&str>)?;
    Ok(())
}

/// Nothing there is what is wanted.
pub(super) fn unpin(dir: &Path) -> io::Result<()> {
    for name in NAMES.into_iter().chain([USER]) {
        match umount2(&dir.join(name), MntFlags::MNT_DETACH) {
            Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
            Err(errno) => return Err(errno.into()),
        }
    }
    Ok(())
}
