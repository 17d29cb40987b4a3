//! The size of a folder, kept by a project quota of ext4 or xfs: the files of a project are counted
//! together, and what is made in its folder belongs to it. The file system has to be mounted with
//! `prjquota`; where it is not, a folder has as much room as its disk.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;
use parking_lot::Mutex;
use skiff_host::tree;

/// `struct fsxattr` of the kernel.
#[repr(C)]
#[derive(Default)]
pub struct Attributes {
    flags: u32,
    extent_size: u32,
    extents: u32,
    project: u32,
    cow_extent_size: u32,
    padding: [u8; 8],
}

nix::ioctl_read!(get_attributes, b'X', 31, Attributes);
nix::ioctl_write_ptr!(set_attributes, b'X', 32, Attributes);

/// What is made in the folder is of its project.
const INHERIT: u32 = 0x200;
/// Quotas of projects, not of users or groups.
const OF_PROJECTS: i32 = 2;
const BLOCK_BYTES: u64 = 1024;
/// Administrators number theirs from 1.
const FIRST_PROJECT: u32 = 1 << 30;

/// Numbers are given one after the other.
static NUMBERING: Mutex<()> = Mutex::new(());

/// Lets the folder hold so much and no more. Returns whether the file system does that.
pub fn limit(folder: &Path, bytes: i64) -> io::Result<bool> {
    let root = open(folder)?;
    let Some(mut project) = project_of(&root)? else { return Ok(false) };
    let guard = NUMBERING.lock();
    if project == 0 {
        let Some(free) = free_project(&root)? else { return Ok(false) };
        project = free;
    }
    let blocks = u64::try_from(bytes).unwrap_or(0).div_ceil(BLOCK_BYTES);
    let Some(quota) = quota(&root, project)? else { return Ok(false) };
    if quota.dqb_bhardlimit != blocks {
        set_quota(&root, project, blocks)?;
    }
    drop(guard);
    if project_of(&root)? != Some(project) {
        // The folder itself is last: a walk cut short is begun again.
        give(folder, project)?;
    }
    Ok(true)
}

/// Whether folders here can be kept to a size.
pub fn is_kept(folder: &Path) -> bool {
    open(folder).is_ok_and(|root| {
        matches!(project_of(&root), Ok(Some(_))) && matches!(quota(&root, 1), Ok(Some(_)))
    })
}

/// The number under which a folder is counted, to be freed when the folder is gone. 0: none.
pub fn project(folder: &Path) -> u32 {
    open(folder).and_then(|root| project_of(&root)).ok().flatten().unwrap_or(0)
}

/// `beside` is any folder of the same file system.
pub fn free(beside: &Path, project: u32) -> io::Result<()> {
    if project < FIRST_PROJECT { Ok(()) } else { set_quota(&open(beside)?, project, 0) }
}

/// Not what a link leads to, and without waiting for the other end of a pipe.
fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK).open(path)
}

/// `None`: this file system knows no projects.
fn project_of(file: &File) -> io::Result<Option<u32>> {
    let mut found = Attributes::default();
    // SAFETY: the descriptor is open, and the kernel fills in this very structure.
    match unsafe { get_attributes(file.as_raw_fd(), &raw mut found) } {
        Ok(_) => Ok(Some(found.project)),
        Err(Errno::ENOTTY | Errno::EOPNOTSUPP | Errno::EINVAL) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

fn give(root: &Path, project: u32) -> io::Result<()> {
    let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    tree::walk(root, tree::AtMount::Enter, |folder, name, found| {
        match found.is_dir() || found.is_file() {
            true => give_one(&File::from(openat(folder, name, flags, Mode::empty())?), project),
            false => Ok(()),
        }
    })?;
    give_one(&open(root)?, project)
}

fn give_one(file: &File, project: u32) -> io::Result<()> {
    let inherits = file.metadata()?.is_dir();
    let mut attributes = Attributes::default();
    // SAFETY: the descriptor is open, and the kernel fills in and reads this very structure.
    unsafe {
        get_attributes(file.as_raw_fd(), &raw mut attributes)?;
        attributes.project = project;
        attributes.flags |= if inherits { INHERIT } else { 0 };
        set_attributes(file.as_raw_fd(), &raw const attributes)?;
    }
    Ok(())
}

/// The first from the folder's own number on that nobody has.
fn free_project(root: &File) -> io::Result<Option<u32>> {
    let inode = u32::try_from(root.metadata()?.ino() % u64::from(FIRST_PROJECT)).unwrap_or(0);
    for number in FIRST_PROJECT + inode.. {
        let Some(quota) = quota(root, number)? else { return Ok(None) };
        if quota.dqb_curinodes == 0 && quota.dqb_curspace == 0 && quota.dqb_bhardlimit == 0 {
            return Ok(Some(number));
        }
    }
    Ok(None)
}

/// `None`: nobody counts here.
fn quota(file: &File, project: u32) -> io::Result<Option<libc::dqblk>> {
    // SAFETY: all of its fields are numbers.
    let mut found: libc::dqblk = unsafe { std::mem::zeroed() };
    match quota_call(file, libc::Q_GETQUOTA, project, &mut found) {
        Ok(()) => Ok(Some(found)),
        // The last: nothing is counted for this number yet.
        Err(Errno::ENOENT) => Ok(Some(found)),
        Err(Errno::EPERM) if skiff_host::rootless::current().is_some() => Ok(None),
        Err(Errno::ESRCH | Errno::ENOSYS | Errno::EOPNOTSUPP | Errno::EINVAL | Errno::ENODEV) => {
            Ok(None)
        }
        Err(errno) => Err(errno.into()),
    }
}

fn set_quota(file: &File, project: u32, blocks: u64) -> io::Result<()> {
    // SAFETY: all of its fields are numbers.
    let mut wanted: libc::dqblk = unsafe { std::mem::zeroed() };
    wanted.dqb_bhardlimit = blocks;
    wanted.dqb_bsoftlimit = blocks;
    wanted.dqb_valid = libc::QIF_BLIMITS;
    quota_call(file, libc::Q_SETQUOTA, project, &mut wanted).map_err(Into::into)
}

/// The file system is that of the file: nobody has to know its device.
fn quota_call(
    file: &File,
    command: i32,
    project: u32,
    data: &mut libc::dqblk,
) -> Result<(), Errno> {
    let command = libc::QCMD(command, OF_PROJECTS);
    let data: *mut libc::dqblk = data;
    // SAFETY: the descriptor is open; the kernel reads or fills in one such structure.
    let done =
        unsafe { libc::syscall(libc::SYS_quotactl_fd, file.as_raw_fd(), command, project, data) };
    Errno::result(done).map(drop)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write;
    use std::os::unix::fs::PermissionsExt;
    use std::os::unix::process::CommandExt;
    use std::process::{Command, Stdio};

    use super::*;

    /// A small ext4 of its own, on a loop device.
    struct Disk(tempfile::TempDir);

    impl Disk {
        fn new() -> Self {
            let dir = tempfile::tempdir().expect("a folder");
            let (image, mount) = (dir.path().join("image"), dir.path().join("mount"));
            fs::create_dir(&mount).expect("creates");
            File::create(&image).and_then(|file| file.set_len(64 << 20)).expect("an image");
            let run = |program: &str, args: &[&str]| {
                let done = Command::new(program).args(args).output().expect("starts");
                let said = String::from_utf8_lossy(&done.stderr).into_owned();
                if done.status.success() { Ok(()) } else { Err(said) }
            };
            let (image, mount) = (image.display().to_string(), mount.display().to_string());
            let features = ["-q", "-O", "quota,project", "-E", "quotatype=prjquota", &image];
            run("mkfs.ext4", &features).expect("package e2fsprogs");
            run("mount", &["-o", "loop,prjquota", &image, &mount]).expect("mounts with prjquota");
            Self(dir)
        }

        fn folder(&self, name: &str) -> std::path::PathBuf {
            self.0.path().join("mount").join(name)
        }
    }

    impl Drop for Disk {
        fn drop(&mut self) {
            let _ = Command::new("umount").arg(self.folder("")).status();
        }
    }

    #[test]
    fn where_nobody_counts_a_folder_is_as_large_as_its_disk() {
        let dir = Path::new("/proc/sys");
        assert!(!is_kept(dir));
        assert!(!limit(dir, 1).expect("no failure"));
    }

    mod as_root {
        use skiff_test_support::rerun;

        use super::*;

        /// Runs in a virtual machine, because many kernels lack the quota format that ext4 uses.
        #[test]
        #[ignore = "needs the test machine: run ./dev test --all"]
        fn a_folder_holds_what_it_may_and_grows() {
            if !rerun::is_child() {
                return rerun::assert_passes(&mut rerun::in_machine(&[]));
            }
            let disk = Disk::new();
            let (one, other) = (disk.folder("one"), disk.folder("other"));
            fs::create_dir(&one).expect("creates");
            fs::create_dir(&other).expect("creates");
            fs::write(one.join("before"), vec![1; 1 << 19]).expect("writes");
            assert!(is_kept(&one));
            assert!(
                limit(&one, 1 << 20).expect("limits") && limit(&other, 1 << 20).expect("limits")
            );
            assert_ne!(project(&one), project(&other));
            // As a container writes: whoever has CAP_SYS_RESOURCE goes beyond any quota.
            let write = |folder: &Path, bytes: usize| {
                fs::set_permissions(folder, fs::Permissions::from_mode(0o777))
                    .expect("sets the mode");
                let script = format!("cat >{}", folder.join("much").display());
                let mut writer = Command::new("sh")
                    .args(["-c", &script])
                    .uid(65534)
                    .stdin(Stdio::piped())
                    .stderr(Stdio::piped())
                    .spawn()
                    .expect("starts");
                // It may end before it has all.
                let _ = writer.stdin.take().expect("piped").write_all(&vec![1; bytes]);
                let done = writer.wait_with_output().expect("ends");
                (done.status.success(), String::from_utf8_lossy(&done.stderr).into_owned())
            };
            let (done, said) = write(&one, 1 << 20);
            assert!(!done && said.contains("quota exceeded"), "{said}");
            assert!(write(&other, 1 << 19).0, "the other one is not full");
            assert!(limit(&one, 4 << 20).expect("grows"));
            assert!(write(&one, 1 << 20).0, "it has room now");
            let number = project(&one);
            fs::remove_dir_all(&one).expect("removes");
            free(&other, number).expect("frees");
            let left = quota(&open(&other).expect("opens"), number).expect("asks").expect("counts");
            assert_eq!((left.dqb_bhardlimit, left.dqb_curinodes), (0, 0));
        }
    }
}
