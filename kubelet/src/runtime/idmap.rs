//! ID-mapped mounts for containers in a user namespace. A file that UID 0 owns on disk then belongs
//! to the pod's root, whichever host IDs the pod has.
//!
//! skiff creates these mounts itself, because containerd does so only from 2.0 and runc from 1.2.

use std::ffi::CString;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, chown};
use std::path::{Path, PathBuf};

use containerd_client::types::Mount as RootfsMount;
use nix::errno::Errno;
use nix::sys::statvfs::{FsFlags, statvfs};

use super::accounts;
use super::staging::Staging;
use crate::host::overlay::common;
use crate::host::user_namespace::{IDS_PER_POD, IdRange};
use crate::ports::Mount;

/// The mount point of the directory that contains all layers.
const LAYERS: &str = "layers";

// From `linux/mount.h` and `linux/fcntl.h`.
const OPEN_TREE_CLONE: libc::c_int = 1;
const AT_RECURSIVE: libc::c_int = 0x8000;
const MOVE_MOUNT_F_EMPTY_PATH: libc::c_int = 4;
const MOUNT_ATTR_IDMAP: u64 = 0x0010_0000;
const PROPAGATION_SLAVE: u64 = 1 << 19;

/// `struct mount_attr`
#[repr(C)]
#[derive(Default)]
struct MountAttributes {
    set: u64,
    clear: u64,
    propagation: u64,
    user_namespace: u64,
}

#[derive(Debug, thiserror::Error)]
#[error(
    "create an ID-mapped mount for {what}: {error}; hostUsers: false needs Linux 6.3 or later and a file system that supports such mounts, which NFS and image volumes do not"
)]
pub(super) struct IdMapError {
    what: String,
    error: io::Error,
}

/// Stages the container's layers and volumes, and points `mounts` to the staged ones. Blocking.
pub(super) fn stage(
    staging: &Staging,
    (range, user_namespace): (IdRange, &Path),
    rootfs: &[RootfsMount],
    mounts: &mut [Mount],
) -> Result<(), IdMapError> {
    let failed = |what: &str| {
        let what = what.to_owned();
        move |error| IdMapError { what, error }
    };
    let namespace = File::open(user_namespace).map_err(failed("the pod"))?;
    bind(&layers_root(rootfs), &namespace, staging, LAYERS)
        .and_then(|_| shift_upper_dir(rootfs, range))
        .map_err(failed("the image"))?;
    // A link to a shared layer leads out of that mount.
    for (index, layer) in accounts::layers(rootfs).iter().map(Path::new).enumerate() {
        if layer.is_symlink() {
            bind(layer, &namespace, staging, &format!("{LAYERS}-{index}"))
                .map_err(failed("the image"))?;
        }
    }
    for (index, mount) in mounts.iter_mut().enumerate() {
        stage_volume(mount, &namespace, staging, &index.to_string())
            .map_err(failed(&mount.container_path))?;
    }
    Ok(())
}

fn stage_volume(
    mount: &mut Mount,
    namespace: &File,
    staging: &Staging,
    name: &str,
) -> io::Result<()> {
    mount.host_path = bind(&mount.host_path, namespace, staging, name)?;
    // In a user namespace the kernel rejects a remount that would clear one of these flags.
    let flags = statvfs(&mount.host_path)?.flags();
    let locked = [
        (FsFlags::ST_NOSUID, "nosuid"),
        (FsFlags::ST_NODEV, "nodev"),
        (FsFlags::ST_NOEXEC, "noexec"),
    ];
    mount
        .flags
        .extend(locked.iter().filter(|(flag, _)| flags.contains(*flag)).map(|(_, name)| *name));
    mount.read_only |= flags.contains(FsFlags::ST_RDONLY);
    Ok(())
}

/// True from `stage` until the container has started.
pub(super) fn is_staged(staging: &Staging) -> bool {
    staging.path(LAYERS).exists()
}

/// The snapshot's mounts, with the staged layers in place of the original ones.
pub(super) fn staged_rootfs(staging: &Staging, mut rootfs: Vec<RootfsMount>) -> Vec<RootfsMount> {
    let (from, to) = (layers_root(&rootfs), staging.path(LAYERS));
    let staged = |(index, layer): (usize, &String)| {
        let layer = Path::new(layer);
        if layer.is_symlink() {
            return format!("{}-{index}", to.display());
        }
        to.join(layer.strip_prefix(&from).unwrap_or(layer)).display().to_string()
    };
    let layers =
        accounts::layers(&rootfs).iter().enumerate().map(staged).collect::<Vec<_>>().join(":");
    if let Some(mount) = rootfs.first_mut() {
        match mount.options.iter_mut().find(|option| option.starts_with("lowerdir=")) {
            Some(option) => *option = format!("lowerdir={layers}"),
            None => mount.source = layers,
        }
    }
    rootfs
}

fn layers_root(rootfs: &[RootfsMount]) -> PathBuf {
    common(&accounts::layers(rootfs).into_iter().map(PathBuf::from).collect::<Vec<_>>())
}

/// The writable layer is not ID-mapped: it stores host IDs, starting with its root directory.
fn shift_upper_dir(rootfs: &[RootfsMount], range: IdRange) -> io::Result<()> {
    let mut options = rootfs.iter().flat_map(|mount| &mount.options);
    let Some(upper) = options.find_map(|option| option.strip_prefix("upperdir=")) else {
        return Ok(());
    };
    let owner = fs::metadata(upper)?;
    let shifted = |id: u32| (id < IDS_PER_POD).then(|| range.first + id);
    chown(upper, shifted(owner.uid()), shifted(owner.gid()))
}

/// Gives a created container's process its pipes, so that it can open `/dev/stdout`. runc does this
/// for other containers, but has no permission to in a user namespace.
pub(super) fn chown_stdio(pid: u32) -> io::Result<()> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let ids = status.lines().find_map(|line| line.strip_prefix("Uid:"));
    let uid = ids.and_then(|ids| ids.split_whitespace().next()?.parse().ok());
    for descriptor in 0..3 {
        let path = format!("/proc/{pid}/fd/{descriptor}");
        if fs::metadata(&path)?.file_type().is_fifo() {
            chown(&path, uid, None)?;
        }
    }
    Ok(())
}

/// Mounts `source` with its submounts in the staging directory. Only the top mount is ID-mapped.
fn bind(source: &Path, namespace: &File, staging: &Staging, name: &str) -> io::Result<PathBuf> {
    let target = staging.mount_point(name, fs::metadata(source)?.is_dir())?;
    let from = CString::new(source.as_os_str().as_bytes())?;
    let to = CString::new(target.as_os_str().as_bytes())?;
    let flags = OPEN_TREE_CLONE | AT_RECURSIVE | libc::O_CLOEXEC;
    // SAFETY: the path is a C string that outlives the call.
    let tree = unsafe { libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, from.as_ptr(), flags) };
    let tree = RawFd::try_from(Errno::result(tree)?).map_err(io::Error::other)?;
    // SAFETY: the kernel returned a new descriptor.
    let tree = unsafe { OwnedFd::from_raw_fd(tree) };
    // Nothing that happens to the copy may propagate to the host's mounts.
    let slave = MountAttributes { propagation: PROPAGATION_SLAVE, ..Default::default() };
    set_attributes(&tree, AT_RECURSIVE, &slave)?;
    let user_namespace = u64::try_from(namespace.as_raw_fd()).map_err(io::Error::other)?;
    let mapped = MountAttributes { set: MOUNT_ATTR_IDMAP, user_namespace, ..Default::default() };
    set_attributes(&tree, 0, &mapped)?;
    // SAFETY: both paths are C strings that outlive the call.
    Errno::result(unsafe {
        libc::syscall(
            libc::SYS_move_mount,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_FDCWD,
            to.as_ptr(),
            MOVE_MOUNT_F_EMPTY_PATH,
        )
    })?;
    Ok(target)
}

fn set_attributes(tree: &OwnedFd, flags: libc::c_int, wanted: &MountAttributes) -> io::Result<()> {
    // SAFETY: the kernel reads the empty path and a structure of the given size.
    Errno::result(unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | flags,
            std::ptr::from_ref(wanted),
            size_of::<MountAttributes>(),
        )
    })?;
    Ok(())
}
