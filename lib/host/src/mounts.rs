//! Mounts below a pod's folder: volumes in memory or of servers, and bind mounts of sub paths.

use std::ffi::CString;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Once;
use std::{fs, io};

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat2};
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::{Mode, fchmod, fstat, mkdirat};
use nix::unistd::{Gid, Uid, fchown};

pub use crate::file::is_same;

/// Whether something is mounted exactly here; also a folder of the very file system that is around it.
pub fn is_mounted(path: &Path) -> bool {
    statx(path, 0).is_ok_and(|found| found.stx_attributes & libc::STATX_ATTR_MOUNT_ROOT as u64 != 0)
}

/// Binds a directory without its submounts, in place of an earlier mount at `target`.
pub fn bind_private(source: &Path, target: &Path) -> io::Result<()> {
    let none: Option<&str> = None;
    while umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW).is_ok() {}
    fs::create_dir_all(target)?;
    mount(Some(source), target, none, MsFlags::MS_BIND, none)?;
    Ok(mount(none, target, none, MsFlags::MS_PRIVATE, none)?)
}

fn statx(path: &Path, wanted: u32) -> io::Result<libc::statx> {
    let name = CString::new(path.as_os_str().as_bytes())?;
    // SAFETY: all of its fields are numbers.
    let mut found: libc::statx = unsafe { std::mem::zeroed() };
    // SAFETY: the path ends with a zero, and the kernel fills in this very structure.
    let seen = unsafe {
        libc::statx(libc::AT_FDCWD, name.as_ptr(), libc::AT_NO_AUTOMOUNT, wanted, &raw mut found)
    };
    Errno::result(seen)?;
    Ok(found)
}

/// How mounts travel to and from the mount that holds a path: see mount_namespaces(7).
#[derive(Debug, PartialEq, Eq)]
pub struct Propagation {
    pub mount_point: String,
    /// Mounts below it travel both ways.
    pub is_shared: bool,
    /// It receives mounts from another one.
    pub is_slave: bool,
}

impl Propagation {
    pub fn of(path: &Path) -> io::Result<Self> {
        let id = statx(path, libc::STATX_MNT_ID)?.stx_mnt_id;
        let found = Self::parse(&MountTable::read()?.0, id);
        found.ok_or_else(|| io::Error::other("its mount is not in /proc/self/mountinfo"))
    }

    fn parse(mountinfo: &str, id: u64) -> Option<Self> {
        let begin = format!("{id} ");
        let line = mountinfo.lines().find(|line| line.starts_with(&begin))?;
        let optional = || line.split(' ').skip(6).take_while(|field| *field != "-");
        Some(Self {
            mount_point: unescape(line.split(' ').nth(4)?),
            is_shared: optional().any(|field| field.starts_with("shared:")),
            is_slave: optional().any(|field| field.starts_with("master:")),
        })
    }
}

/// A tmpfs here, unless there is one.
pub fn tmpfs(
    path: &Path,
    size_bytes: Option<i64>,
    mode: u32,
    group: Option<u32>,
) -> io::Result<()> {
    if is_mounted(path) {
        return Ok(());
    }
    let mut options = format!("mode={mode:o}");
    if let Some(group) = group {
        options.push_str(&format!(",gid={group}"));
    }
    if let Some(size) = size_bytes {
        options.push_str(&format!(",size={size}"));
    }
    // `noswap` needs Linux 6.4 and the host's user namespace. The kernel logs each failed attempt.
    static LACKS_NOSWAP: Once = Once::new();
    let with =
        |options: &str| mount(Some("tmpfs"), path, Some("tmpfs"), MsFlags::empty(), Some(options));
    if LACKS_NOSWAP.is_completed() || with(&format!("{options},noswap")).is_err() {
        with(&options)?;
        LACKS_NOSWAP.call_once(|| ());
    }
    Ok(())
}

/// What is mounted, as the kernel lists it: unlike a look at a path, this asks no file server.
#[derive(Clone)]
pub struct MountTable(String);

impl MountTable {
    pub fn read() -> io::Result<Self> {
        // The paths of others need not be UTF-8.
        Ok(Self(String::from_utf8_lossy(&fs::read("/proc/self/mountinfo")?).into_owned()))
    }

    pub fn has(&self, path: &Path) -> bool {
        let path = resolved(path);
        below(&self.0, &path).contains(&path)
    }

    /// True if a whole file system is mounted there, and not one of its directories.
    pub fn has_file_system(&self, path: &Path) -> bool {
        let whole = self.0.lines().filter(|line| line.split(' ').nth(3) == Some("/"));
        Self(whole.collect::<Vec<_>>().join("\n")).has(path)
    }

    pub fn first_inside(&self, folder: &Path) -> Option<PathBuf> {
        let folder = resolved(folder);
        below(&self.0, &folder).into_iter().find(|mounted| *mounted != folder)
    }

    /// What went meanwhile is as good.
    pub fn unmount_below(&self, root: &Path) -> io::Result<()> {
        for path in below(&self.0, &resolved(root)) {
            match umount2(&path, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW) {
                Ok(()) | Err(Errno::EINVAL | Errno::ENOENT) => {}
                Err(errno) => return Err(errno.into()),
            }
        }
        Ok(())
    }
}

/// As the kernel lists it: the data folder may be behind a link. The path itself is not looked at,
/// since a dead file server may be mounted there.
fn resolved(path: &Path) -> PathBuf {
    let above = path.parent().and_then(|above| above.canonicalize().ok());
    above.zip(path.file_name()).map_or_else(|| path.to_owned(), |(above, name)| above.join(name))
}

/// Paths mounted below a folder, deepest first. Pure.
fn below(mountinfo: &str, root: &Path) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = mountinfo
        .lines()
        .filter_map(|line| line.split(' ').nth(4))
        // Most are those of other pods.
        .filter(|path| path.contains('\\') || Path::new(path).starts_with(root))
        .map(|path| PathBuf::from(unescape(path)))
        .filter(|path| path.starts_with(root))
        .collect();
    // Later mounts lie over or below earlier ones.
    found.reverse();
    found.sort_by_key(|path| std::cmp::Reverse(path.components().count()));
    found
}

/// The kernel writes blanks and the like as `\040`.
fn unescape(text: &str) -> String {
    crate::disk::unescape(text.as_bytes()).to_string_lossy().into_owned()
}

pub fn unmount_below(root: &Path) -> io::Result<()> {
    MountTable::read()?.unmount_below(root)
}

/// Binds `sub` inside `volume` to `target`, whatever links a container may have planted in
/// the volume: the path is resolved beneath the volume by the kernel. Missing folders are made.
/// `shared`: what the container mounts there reaches the host; earlier mounts are not shown then.
pub fn bind_sub_path(volume: &Path, sub: &Path, target: &Path, shared: bool) -> io::Result<()> {
    if sub.components().any(|part| !matches!(part, Component::Normal(_) | Component::CurDir)) {
        let why = format!("subPath {} must stay inside its volume", sub.display());
        return Err(io::Error::new(io::ErrorKind::InvalidInput, why));
    }
    let source = open_beneath(volume, sub)?;
    let proc = PathBuf::from(format!("/proc/self/fd/{}", source.as_raw_fd()));
    let is_dir = fs::metadata(&proc)?.is_dir();
    // An older bind would show what was there before, and opening it may block: a FIFO.
    while umount2(target, MntFlags::MNT_DETACH | MntFlags::UMOUNT_NOFOLLOW).is_ok() {}
    if is_dir {
        fs::create_dir_all(target)?;
    } else {
        if let Some(parent) = target.parent() {
            fs::create_dir_all(parent)?;
        }
        fs::OpenOptions::new().create(true).append(true).open(target)?;
    }
    let none: Option<&str> = None;
    if shared {
        return Ok(mount(Some(&proc), target, none, MsFlags::MS_BIND, none)?);
    }
    mount(Some(&proc), target, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)?;
    // Otherwise unmounting the copies of the host's mounts would unmount the originals, too.
    mount(none, target, none, MsFlags::MS_SLAVE | MsFlags::MS_REC, none)?;
    Ok(())
}

fn open_beneath(volume: &Path, sub: &Path) -> io::Result<OwnedFd> {
    let root = nix::fcntl::open(volume, OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())
        .map_err(io::Error::from)?;
    let how = |flags| {
        OpenHow::new()
            .flags(flags | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_MAGICLINKS)
    };
    let open = |path: &Path| match openat2(&root, path, how(OFlag::O_PATH)) {
        Err(Errno::EXDEV) => Err(io::Error::other(format!(
            "subPath {} leads out of the volume by a symbolic link: remove the link, or make it relative and keep it inside",
            sub.display()
        ))),
        opened => Ok(opened?),
    };
    match open(sub) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => {}
        other => return other,
    }
    // Who may write to the volume may write there, too.
    let top = fstat(&root)?;
    let mode = Mode::from_bits_truncate(top.st_mode);
    let (user, group) = (Uid::from_raw(top.st_uid), Gid::from_raw(top.st_gid));
    let mut made = PathBuf::new();
    for part in sub.components() {
        let part = Path::new(part.as_os_str());
        let parent = if made.as_os_str().is_empty() { open(Path::new("."))? } else { open(&made)? };
        match mkdirat(&parent, part, Mode::S_IRWXU) {
            Ok(()) => {
                let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
                let folder = nix::fcntl::openat(&parent, part, flags, Mode::empty())?;
                // A file server may refuse root another owner. The mode has to do then.
                if let Err(why) = fchown(&folder, Some(user), Some(group)) {
                    tracing::debug!(
                        "failed to change the owner of subPath {}: {why}",
                        sub.display()
                    );
                }
                fchmod(&folder, mode)?;
            }
            Err(Errno::EEXIST) => {}
            // As in an image: what isn't there cannot be made.
            Err(Errno::EROFS) => return Err(Errno::ENOENT.into()),
            Err(why) => return Err(why.into()),
        }
        made.push(part);
    }
    open(sub)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;

    #[test]
    fn finds_mounts_deepest_first() {
        let info = "1 0 0:1 / / rw - ext4 /dev/a rw\n\
            2 1 0:2 / /pods/u/volumes/a\\040b rw - tmpfs tmpfs rw\n\
            3 1 0:3 / /pods/u rw - tmpfs tmpfs rw\n\
            4 1 0:4 / /pods/uu rw - tmpfs tmpfs rw\n";
        assert_eq!(
            below(info, Path::new("/pods/u")),
            [PathBuf::from("/pods/u/volumes/a b"), PathBuf::from("/pods/u")]
        );
    }

    #[test]
    fn propagation_is_read_from_the_optional_fields() {
        let info = "12 1 0:2 / /a\\040b rw master:1 - tmpfs tmpfs rw\n\
            1 0 0:1 / / rw shared:1 - ext4 /dev/a rw\n\
            3 1 0:3 / /c rw - nfs shared:/export rw\n";
        let check = |id, mount_point: &str, is_shared, is_slave| {
            let expected = Propagation { mount_point: mount_point.into(), is_shared, is_slave };
            assert_eq!(Propagation::parse(info, id), Some(expected));
        };
        check(1, "/", true, false);
        check(12, "/a b", false, true);
        check(3, "/c", false, false);
    }

    mod as_root {
        use super::*;

        #[test]
        fn sub_paths_go_and_the_hosts_mounts_stay() {
            let dir = tempfile::tempdir().expect("a folder");
            let at = |name: &str| dir.path().join(name);
            for folder in ["host", "host/a/disk"] {
                fs::create_dir_all(at(folder)).expect("creates");
                tmpfs(&at(folder), None, 0o755, None).expect("mounts: needs root");
                mount(None::<&str>, &at(folder), None::<&str>, MsFlags::MS_SHARED, None::<&str>)
                    .expect("shares");
            }
            std::os::unix::net::UnixListener::bind(at("host/socket")).expect("a socket");
            std::os::unix::fs::symlink(dir.path(), at("link")).expect("links");
            // Twice, as for a container that starts again.
            let bound = ["a", "socket", "a", "socket"].map(|sub| {
                bind_sub_path(&at("host"), Path::new(sub), &at("link/pod").join(sub), false).is_ok()
            });
            unmount_below(&at("link/pod")).expect("unmounts");
            let mounted = ["pod/a", "pod/socket", "host/a/disk"].map(|name| is_mounted(&at(name)));
            unmount_below(dir.path()).expect("unmounts");
            assert_eq!((bound, mounted), ([true; 4], [false, false, true]));
        }

        #[test]
        fn a_sub_path_cannot_leave_its_volume() {
            let dir = tempfile::tempdir().expect("a folder");
            let (volume, target) = (dir.path().join("v"), dir.path().join("t"));
            fs::create_dir(&volume).expect("creates");
            fs::write(dir.path().join("secret"), "x").expect("writes");
            std::os::unix::fs::symlink("../secret", volume.join("link")).expect("links");
            let why =
                bind_sub_path(&volume, Path::new("link"), &target, false).expect_err("refused");
            assert!(
                why.to_string().starts_with("subPath link leads out of the volume by a"),
                "{why}"
            );
            assert!(bind_sub_path(&volume, Path::new("../secret"), &target, false).is_err());
            std::os::unix::fs::chown(&volume, Some(999), Some(998)).expect("gives: needs root");
            fs::set_permissions(&volume, fs::Permissions::from_mode(0o2750))
                .expect("sets the mode");
            bind_sub_path(&volume, Path::new("a/b"), &target, false).expect("binds: needs root");
            for made in ["a", "a/b"] {
                let found = fs::metadata(volume.join(made)).expect("there");
                let found = (found.uid(), found.gid(), found.mode() & 0o7777);
                assert_eq!(found, (999, 998, 0o2750), "{made} is for whom the volume is for");
            }
            assert!(is_mounted(&target) && !is_mounted(&volume));
            fs::write(target.join("f"), "y").expect("writes");
            assert!(volume.join("a/b/f").exists());
            unmount_below(dir.path()).expect("unmounts");
            assert!(!target.join("f").exists());
        }
    }
}
