//! User namespaces for pods with `hostUsers: false`.
//!
//! Each pod gets its own range of host IDs. Its user namespace is created together with its network
//! namespace, which it must own: otherwise root in the pod could not mount sysfs or set sysctls.
//! The runtime later finds the user namespace through the network namespace.

use std::collections::HashSet;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::sched::{CloneFlags, clone};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::waitpid;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub const IDS_PER_POD: u32 = 65_536;
/// Far above the ranges that `useradd` writes to `/etc/subuid`.
const FIRST_HOST_ID: u32 = 1 << 30;
const MAX_RANGES: u32 = 8192;
/// The file in the pod's directory. Removing the directory frees the range.
const RANGE_FILE: &str = "userns";
/// `NS_GET_USERNS` of `linux/nsfs.h`.
const NS_GET_USERNS: u32 = 0xb701;

/// The host UIDs and GIDs that a pod's IDs 0 to 65535 map to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct IdRange {
    /// The host ID of the pod's root.
    pub first: u32,
}

/// Returns the pod's range, and reserves the lowest free one if it has none. Blocking.
pub fn allocate(pod_dir: &Path) -> io::Result<IdRange> {
    static ALLOCATING: Mutex<()> = Mutex::new(());
    let _only = ALLOCATING.lock();
    if let Some(range) = reserved(pod_dir)? {
        return Ok(range);
    }
    fs::create_dir_all(pod_dir)?;
    let mut used = HashSet::new();
    for pod in fs::read_dir(pod_dir.parent().unwrap_or(pod_dir))? {
        used.extend(reserved(&pod?.path())?);
    }
    let free = (0..MAX_RANGES)
        .map(|index| IdRange { first: FIRST_HOST_ID + index * IDS_PER_POD })
        .find(|range| !used.contains(range))
        .ok_or_else(|| io::Error::other(format!("all {MAX_RANGES} ID ranges are in use")))?;
    fs::write(pod_dir.join(RANGE_FILE), serde_json::to_vec(&free)?)?;
    Ok(free)
}

/// A file is incomplete only after a crash, before any container used its range.
fn reserved(pod_dir: &Path) -> io::Result<Option<IdRange>> {
    use io::ErrorKind::{NotADirectory, NotFound};
    match fs::read(pod_dir.join(RANGE_FILE)) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).ok()),
        Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Creates a user namespace and returns a new network namespace that it owns.
///
/// A process with several threads cannot create a user namespace for itself, so a child does.
pub(crate) fn create_with_network(range: IdRange) -> io::Result<File> {
    let idle = || {
        // SAFETY: two async-signal-safe calls without pointers.
        unsafe {
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL as libc::c_ulong);
            libc::sleep(60);
        }
        0
    };
    let mut stack = vec![0; 64 << 10];
    // A copy of the descriptor table would keep the pipes and locks of other threads open.
    let flags = CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_FILES;
    // SAFETY: the child has its own copy of the memory, and neither allocates nor takes a lock.
    let child = unsafe { clone(Box::new(idle), &mut stack, flags, Some(libc::SIGCHLD)) };
    let child = child.map_err(|errno| {
        io::Error::other(format!(
            "create a user namespace: {errno}; check the sysctl user.max_user_namespaces"
        ))
    })?;
    let mapping = format!("0 {} {IDS_PER_POD}", range.first);
    let network = ["uid_map", "gid_map"]
        .into_iter()
        .try_for_each(|file| fs::write(format!("/proc/{child}/{file}"), &mapping))
        .map_err(|error| io::Error::other(format!("map the pod's IDs ({mapping}): {error}")))
        .and_then(|()| File::open(format!("/proc/{child}/ns/net")));
    let _ = kill(child, Signal::SIGKILL);
    while waitpid(child, None) == Err(Errno::EINTR) {}
    network
}

/// The user namespace that owns the network namespace mounted at this path.
pub(crate) fn owner_of(network_namespace: &Path) -> io::Result<OwnedFd> {
    let network = File::open(network_namespace)?;
    // SAFETY: this request takes no argument.
    let owner = Errno::result(unsafe { libc::ioctl(network.as_raw_fd(), NS_GET_USERNS as _) })?;
    // SAFETY: the kernel returned a new descriptor.
    Ok(unsafe { OwnedFd::from_raw_fd(owner) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_stays_with_its_pod_until_the_directory_is_removed() {
        let pods = tempfile::tempdir().expect("a directory");
        let first = |pod: &str| allocate(&pods.path().join(pod)).expect("a range").first;
        assert_eq!((first("a"), first("b")), (FIRST_HOST_ID, FIRST_HOST_ID + IDS_PER_POD));
        assert_eq!(first("a"), FIRST_HOST_ID);
        fs::remove_dir_all(pods.path().join("a")).expect("removed");
        assert_eq!((first("b"), first("c")), (FIRST_HOST_ID + IDS_PER_POD, FIRST_HOST_ID));
    }
}
