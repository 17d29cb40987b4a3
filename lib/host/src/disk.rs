//! Detects a directory whose disk is not mounted. Such a directory looks empty or outdated, and
//! whatever is written to it disappears at the next mount.
//!
//! A mount point is expected if `/etc/fstab` lists it, or if skiff has used a directory on it.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Component, Path, PathBuf};

use crate::file;

/// The name of the record in a data directory.
pub const RECORD: &str = "mount-points";
const FSTAB: &str = "/etc/fstab";
/// The kernel's limit for one path.
const MAX_LINKS: u8 = 40;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{dir} is on the disk at {mount_point}, which is not mounted: mount it. If that disk is no longer in use, \
     remove its line from {listed_in}"
)]
pub struct NotMounted {
    pub dir: PathBuf,
    pub mount_point: PathBuf,
    pub listed_in: PathBuf,
}

/// The disks that a node expects. Its record has one mount point on each line.
#[derive(Debug, Clone)]
pub struct Disks {
    record: PathBuf,
}

impl Disks {
    pub fn of(data_dir: &Path) -> Self {
        Self::recorded_in(data_dir.join(RECORD))
    }

    pub fn recorded_in(record: PathBuf) -> Self {
        Self { record }
    }

    /// Fails if the disk of `dir` is not mounted. `dir` need not exist. Writes nothing.
    pub fn check(&self, dir: &Path) -> Result<(), NotMounted> {
        self.mount_point(dir).map(drop)
    }

    /// Like `check`, and expects the disk of `dir` from now on.
    pub fn require(&self, dir: &Path) -> Result<(), NotMounted> {
        // The record cannot outlive its own disk.
        let is_useful = |mount_point: &PathBuf| !resolve(&self.record).starts_with(mount_point);
        if let Some(mount_point) = self.mount_point(dir)?.filter(is_useful) {
            // A full or read-only disk must not stop the caller. The next call tries again.
            let _ = self.expect(&mount_point);
        }
        Ok(())
    }

    /// Adds a mount point to the record.
    pub fn expect(&self, mount_point: &Path) -> io::Result<()> {
        let mount_point = resolve(mount_point);
        if listed(&self.record, 0).contains(&mount_point) {
            return Ok(());
        }
        // Several processes may append. An editor may have left the last line unfinished.
        let is_unfinished =
            fs::read(&self.record).is_ok_and(|text| text.last().is_some_and(|end| *end != b'\n'));
        let line =
            [if is_unfinished { &b"\n"[..] } else { b"" }, &escape(&mount_point), b"\n"].concat();
        let mut record =
            File::options().create(true).append(true).mode(0o600).open(&self.record)?;
        record.write_all(&line)?;
        record.sync_all()?;
        file::sync_entry(&self.record)
    }

    fn mount_point(&self, dir: &Path) -> Result<Option<PathBuf>, NotMounted> {
        // First, because it may trigger an automount.
        let resolved = resolve(dir);
        let Ok(table) = fs::read("/proc/self/mountinfo") else { return Ok(None) };
        let mounts = Mount::parse_all(&table);
        let current = holder(&mounts, &resolved);
        for (listed_in, column) in [(Path::new(FSTAB), 1), (&self.record, 0)] {
            let is_missing = |expected: &PathBuf| {
                resolved.starts_with(expected)
                    && !current.starts_with(expected)
                    && mounts.iter().all(|mount| mount.point != *expected)
            };
            if let Some(mount_point) = listed(listed_in, column).into_iter().find(is_missing) {
                let (dir, listed_in) = (dir.to_owned(), listed_in.to_owned());
                return Err(NotMounted { dir, mount_point, listed_in });
            }
        }
        Ok(Some(current.to_owned()))
    }
}

/// Makes everything that was written to the file system of `path` survive a power cut.
pub fn sync(path: &Path) -> io::Result<()> {
    Ok(nix::unistd::syncfs(File::open(path)?)?)
}

/// A line of `/proc/self/mountinfo`.
struct Mount<'a> {
    id: &'a [u8],
    parent: &'a [u8],
    device: &'a [u8],
    /// The directory of the file system that it shows.
    root: PathBuf,
    point: PathBuf,
}

impl<'a> Mount<'a> {
    fn parse_all(table: &'a [u8]) -> Vec<Self> {
        let parse = |line: &'a [u8]| {
            let mut fields = line.split(|byte| *byte == b' ');
            let (id, parent, device) = (fields.next()?, fields.next()?, fields.next()?);
            let (root, point) = (unescape(fields.next()?), unescape(fields.next()?));
            Some(Self { id, parent, device, root, point })
        };
        table.split(|byte| *byte == b'\n').filter_map(parse).collect()
    }

    /// True for a directory that is mounted on itself, as skiff and systemd do. Nothing is hidden
    /// when such a mount is missing.
    fn is_transparent(&self, all: &[Self]) -> bool {
        all.iter().filter(|parent| parent.id == self.parent && parent.id != self.id).any(|parent| {
            let below = self.point.strip_prefix(&parent.point);
            parent.device == self.device
                && below.is_ok_and(|below| parent.root.join(below) == self.root)
        })
    }
}

/// The mount point of the disk that has `path`.
fn holder<'a>(mounts: &'a [Mount<'_>], path: &Path) -> &'a Path {
    let above = mounts.iter().filter(|mount| path.starts_with(&mount.point));
    let points = above.filter(|mount| !mount.is_transparent(mounts)).map(|mount| &*mount.point);
    points.max_by_key(|point| point.as_os_str().len()).unwrap_or(Path::new("/"))
}

/// The absolute paths in one column of a file like `/etc/fstab`.
fn listed(file: &Path, column: usize) -> Vec<PathBuf> {
    let text = fs::read(file).unwrap_or_default();
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&text);
    let lines = text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii);
    let fields = lines.filter(|line| !line.starts_with(b"#")).filter_map(|line| {
        line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty()).nth(column)
    });
    fields.map(unescape).filter(|path| path.is_absolute()).collect()
}

/// The kernel and `/etc/fstab` write a space as `\040`.
pub fn unescape(mut text: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(text.len());
    while let Some((&first, rest)) = text.split_first() {
        let digits = rest.get(..3).filter(|_| first == b'\\');
        let code =
            digits.and_then(|digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 8).ok());
        bytes.push(code.unwrap_or(first));
        text = if code.is_some() { &rest[3..] } else { rest };
    }
    std::ffi::OsString::from_vec(bytes).into()
}

fn escape(path: &Path) -> Vec<u8> {
    let escaped = |byte: &u8| match byte.is_ascii_whitespace() || *byte == b'\\' {
        true => format!("\\{byte:03o}").into_bytes(),
        false => vec![*byte],
    };
    path.as_os_str().as_bytes().iter().flat_map(escaped).collect()
}

/// Like `canonicalize`, but also for a path that does not exist, and for a link to one.
fn resolve(path: &Path) -> PathBuf {
    fn follow(mut resolved: PathBuf, path: &Path, links_left: &mut u8) -> PathBuf {
        for component in path.components() {
            match component {
                Component::CurDir => {}
                Component::ParentDir => drop(resolved.pop()),
                _ => resolved.push(component),
            }
            if *links_left > 0
                && let Ok(target) = fs::read_link(&resolved)
            {
                *links_left -= 1;
                resolved.pop();
                resolved = follow(resolved, &target, links_left);
            }
        }
        resolved
    }
    follow(std::env::current_dir().unwrap_or_default(), path, &mut { MAX_LINKS })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_is_mounted_on_itself_is_no_disk() {
        let table = b"1 1 8:1 / / rw\n2 1 8:2 /@var /var rw\n3 2 8:2 /@var/lib/skiff/kubelet /var/lib/skiff/kubelet rw\n\
                      4 2 8:2 /other /var/lib/skiff/my\\040volumes rw\n";
        let mounts = Mount::parse_all(table);
        let check = |path: &str, expected: &str| {
            assert_eq!(holder(&mounts, Path::new(path)), Path::new(expected))
        };
        check("/variant", "/");
        check("/var/lib/skiff/kubelet/pods", "/var");
        check("/var/lib/skiff/my volumes/a", "/var/lib/skiff/my volumes");
    }

    #[test]
    fn fstab_is_read_as_mount_reads_it() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        let text = " # /dev/a /old ext4\r\n\nUUID=1\t/mnt/usb\\040disk/  ext4 nofail\r\n/swap none swap\nbroken";
        fs::write(&file, text).expect("writes");
        assert_eq!(listed(file.path(), 1), [Path::new("/mnt/usb disk")]);
    }

    #[test]
    fn a_recorded_disk_is_missed_through_a_dangling_link() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().canonicalize().expect("exists");
        let (disks, volumes) = (Disks::of(&root), root.join("volumes"));
        std::os::unix::fs::symlink("usb disk/a/../volumes", &volumes).expect("a link");
        assert_eq!(disks.require(&volumes), Ok(()));
        assert!(!root.join(RECORD).exists());

        fs::write(root.join(RECORD), "/unfinished").expect("writes");
        disks.expect(&root.join("usb disk")).expect("records");
        let missed = disks.check(&volumes.join("pvc-1")).map_err(|error| error.mount_point);
        assert_eq!(missed, Err(root.join("usb disk")));
        assert_eq!(disks.check(&root.join("usb disk 2")), Ok(()));
    }
}
