//! Walks and deletes directory trees. This is skiff's only recursive delete.
//!
//! Pods write to these trees. They may replace any directory with a link during a walk, nest
//! directories deeper than a path can be long, and mount other data in them.

use std::ffi::{OsStr, OsString};
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat, openat2};
use nix::sys::stat::{Mode, fstat};
use nix::unistd::{UnlinkatFlags, unlinkat};

const FOLDER: OFlag = OFlag::O_RDONLY.union(OFlag::O_DIRECTORY).union(OFlag::O_CLOEXEC);
/// Folders on the way down that stay open. Beyond that the way back is looked for.
const OPEN_MAX: usize = 64;

/// What a walk does where something is mounted.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AtMount {
    Enter,
    Skip,
    Fail,
}

/// Shows everything below a folder, each with the folder that it is in, and a folder after all that is in
/// it. No link is followed, and what is exchanged or removed meanwhile is passed over.
pub fn walk(
    root: &Path,
    at_mount: AtMount,
    visit: impl FnMut(&OwnedFd, &OsStr, &Metadata) -> io::Result<()>,
) -> io::Result<()> {
    walk_opened(nix::fcntl::open(root, FOLDER, Mode::empty())?, at_mount, visit)
}

fn walk_opened(
    mut folder: OwnedFd,
    at_mount: AtMount,
    mut visit: impl FnMut(&OwnedFd, &OsStr, &Metadata) -> io::Result<()>,
) -> io::Result<()> {
    let mut beneath = ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS;
    beneath.set(ResolveFlag::RESOLVE_NO_XDEV, at_mount != AtMount::Enter);
    let mut inside = files(&folder, &mut visit)?;
    let mut above: Vec<Level> = Vec::new();
    loop {
        if let Some((name, metadata)) = inside.pop() {
            let how = OpenHow::new().flags(FOLDER).resolve(beneath);
            let next = match openat2(&folder, &*name, how) {
                Err(Errno::ENOENT | Errno::ELOOP | Errno::ENOTDIR) => continue,
                Err(Errno::EXDEV) if at_mount == AtMount::Skip => continue,
                Err(Errno::EXDEV) => {
                    let why = format!("it contains the mount point {}", name.display());
                    return Err(io::Error::other(why));
                }
                next => next?,
            };
            let found = files(&next, &mut visit)?;
            let outer = std::mem::replace(&mut folder, next);
            let others = std::mem::replace(&mut inside, found);
            let identity = identity(&outer)?;
            let outer = (above.len() < OPEN_MAX).then_some(outer);
            above.push(Level { folder: outer, identity, others, name, metadata });
        } else if let Some(level) = above.pop() {
            folder = match level.folder {
                Some(outer) => outer,
                None => openat(&folder, "..", FOLDER, Mode::empty())?,
            };
            if identity(&folder)? != level.identity {
                return Err(io::Error::other("its directories were moved during traversal"));
            }
            inside = level.others;
            passed_over(visit(&folder, &level.name, &level.metadata))?;
        } else {
            return Ok(());
        }
    }
}

/// A folder on the way down.
struct Level {
    folder: Option<OwnedFd>,
    identity: (u64, u64),
    /// Those in it that are still to be seen.
    others: Vec<(OsString, Metadata)>,
    /// The one in it that is being seen.
    name: OsString,
    metadata: Metadata,
}

fn identity(folder: &OwnedFd) -> io::Result<(u64, u64)> {
    let found = fstat(folder)?;
    Ok((found.st_dev, found.st_ino))
}

/// Shows all but the folders, and returns those.
fn files(
    folder: &OwnedFd,
    visit: &mut impl FnMut(&OwnedFd, &OsStr, &Metadata) -> io::Result<()>,
) -> io::Result<Vec<(OsString, Metadata)>> {
    let mut folders = Vec::new();
    for entry in fs::read_dir(format!("/proc/self/fd/{}", folder.as_raw_fd()))? {
        let entry = entry?;
        match entry.metadata() {
            Ok(found) if found.is_dir() => folders.push((entry.file_name(), found)),
            Ok(found) => passed_over(visit(folder, &entry.file_name(), &found))?,
            Err(why) => passed_over(Err(why))?,
        }
    }
    Ok(folders)
}

fn passed_over(seen: io::Result<()>) -> io::Result<()> {
    match seen {
        Err(why) if why.kind() != ErrorKind::NotFound => Err(why),
        _ => Ok(()),
    }
}

/// Removes what is in a folder; never what is mounted in it.
pub fn empty(folder: &Path) -> io::Result<()> {
    walk(folder, AtMount::Fail, unlink)
}

fn unlink(above: &OwnedFd, name: &OsStr, found: &Metadata) -> io::Result<()> {
    let kind = if found.is_dir() { UnlinkatFlags::RemoveDir } else { UnlinkatFlags::NoRemoveDir };
    Ok(unlinkat(above, name, kind)?)
}

/// Removes a folder with all that is in it; nothing there is success. Links are removed, not
/// followed, and what is mounted stays. Blocking.
pub fn remove(folder: &Path) -> io::Result<()> {
    // With a final slash, the kernel would follow a link.
    let folder = folder.components().as_path();
    let removed = match fs::symlink_metadata(folder) {
        Ok(found) if found.is_dir() => open_unless_mounted(folder)
            .and_then(|opened| walk_opened(opened, AtMount::Fail, unlink))
            .and_then(|()| fs::remove_dir(folder)),
        Ok(_) => fs::remove_file(folder),
        Err(why) => Err(why),
    };
    passed_over(removed)
}

fn open_unless_mounted(dir: &Path) -> io::Result<OwnedFd> {
    let name = dir.file_name().ok_or_else(|| io::Error::other("its path must end in a name"))?;
    let flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
    let parent = nix::fcntl::open(crate::file::parent(dir), flags, Mode::empty())?;
    let resolve = ResolveFlag::RESOLVE_NO_XDEV | ResolveFlag::RESOLVE_NO_SYMLINKS;
    match openat2(&parent, name, OpenHow::new().flags(FOLDER).resolve(resolve)) {
        Err(Errno::EXDEV) => Err(io::Error::other("something is mounted on it")),
        opened => Ok(opened?),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::os::unix::fs::symlink;

    use nix::mount::{MsFlags, mount};
    use nix::sys::stat::mkdirat;

    use super::*;

    #[test]
    fn a_folder_that_becomes_a_link_leads_nowhere() {
        let dir = tempfile::tempdir().expect("a folder");
        let (volume, host) = (dir.path().join("volume"), dir.path().join("host"));
        for folder in [volume.join("a"), volume.join("b/c"), host.clone()] {
            fs::create_dir_all(folder).expect("creates");
        }
        for file in [volume.join("first"), volume.join("b/c/own"), host.join("secret")] {
            fs::write(file, "").expect("writes");
        }
        let mut seen = BTreeSet::new();
        let visit = |_: &OwnedFd, name: &OsStr, _: &Metadata| {
            // As a pod may do at the worst moment: between the look at a folder and the way into it.
            if name == "first" {
                fs::remove_dir(volume.join("a"))?;
                symlink(&host, volume.join("a"))?;
            }
            seen.insert(name.to_string_lossy().into_owned());
            Ok(())
        };
        walk(&volume, AtMount::Enter, visit).expect("walks");
        assert!(!seen.contains("secret") && seen.contains("own") && seen.contains("b"), "{seen:?}");
    }

    #[test]
    fn a_link_is_removed_and_its_target_stays() {
        let dir = tempfile::tempdir().expect("a directory");
        fs::create_dir_all(dir.path().join("target/kept")).expect("creates");
        for spelling in ["link", "link/", "link/."] {
            symlink("target", dir.path().join("link")).expect("a link");
            remove(&dir.path().join(spelling)).expect("removes");
            assert!(dir.path().join("target/kept").exists() && !dir.path().join("link").exists());
        }
        remove(&dir.path().join("target/kept/..")).expect_err("it has no name");
    }

    #[test]
    fn any_depth_is_removed() {
        const DEPTH: usize = 1000;
        let dir = tempfile::tempdir().expect("a folder");
        let mut at = nix::fcntl::open(dir.path(), FOLDER, Mode::empty()).expect("opens");
        for _ in 0..DEPTH {
            mkdirat(&at, "deeper", Mode::S_IRWXU).expect("creates");
            at = openat(&at, "deeper", FOLDER, Mode::empty()).expect("opens");
        }
        drop(at);
        empty(dir.path()).expect("removes");
        assert_eq!(fs::read_dir(dir.path()).expect("lists").count(), 0);
    }

    mod as_root {
        use super::*;

        /// What a driver mounts a moment too late is somebody's data.
        #[test]
        fn what_is_mounted_is_not_removed() {
            let dir = tempfile::tempdir().expect("a folder");
            let (data, place) = (dir.path().join("data"), dir.path().join("pod/volume"));
            fs::create_dir_all(&place).expect("creates");
            fs::create_dir(&data).expect("creates");
            fs::write(data.join("kept"), "x").expect("writes");
            let none: Option<&str> = None;
            mount(Some(&data), &place, none, MsFlags::MS_BIND, none).expect("mounts: needs root");
            let why = empty(&dir.path().join("pod")).expect_err("it is mounted").to_string();
            let itself = remove(&place).expect_err("it is mounted").to_string();
            nix::mount::umount(&place).expect("unmounts");
            assert_eq!(why, "it contains the mount point volume");
            assert_eq!(itself, "something is mounted on it");
            assert!(data.join("kept").exists());
        }
    }
}
