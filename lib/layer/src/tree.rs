//! Writes a layer's entries. Each is created by name in a directory that was opened below the root
//! without following a link. No entry is ever replaced, so a path that was checked once stays safe.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufRead};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use rustix::fs::{self as sys, AtFlags, FileType, Gid, Mode, OFlags, ResolveFlags, Uid};
use rustix::io::Errno;

use crate::headers::{self, Header};
use crate::{Error, SizeCheck, reject_if};

const PATH_MAX_BYTES: usize = 2048;
/// Enough for about 70,000 directories and whiteouts.
const NODES_MAX_BYTES: usize = 16 << 20;
const NODE_OVERHEAD_BYTES: usize = 160;
const DISK_BLOCK_BYTES: u64 = 4096;
const CHECK_INTERVAL_BYTES: u64 = 1 << 20;
const DEFAULT_DIR_MODE: Mode = Mode::from_raw_mode(0o755);

/// A directory or a whiteout. Both depend on the layers below.
#[derive(Default)]
pub struct Node {
    pub is_whiteout: bool,
    pub is_opaque: bool,
    /// The directory was created as the parent of another entry.
    pub is_implicit: bool,
    /// `None` if the directory has no entry of its own.
    pub times: Option<sys::Timestamps>,
}

pub struct Tree {
    pub dir: PathBuf,
    pub is_rootless: bool,
    pub nodes: BTreeMap<PathBuf, Node>,
    root: File,
    nodes_bytes: usize,
    disk_bytes: u64,
}

impl Tree {
    pub fn create(dir: &Path, is_rootless: bool) -> Result<Self, Error> {
        fs::create_dir(dir)?;
        sys::chmod(dir, DEFAULT_DIR_MODE)?;
        let (root, nodes) = (File::open(dir)?, BTreeMap::new());
        Ok(Self { dir: dir.into(), is_rootless, nodes, root, nodes_bytes: 0, disk_bytes: 0 })
    }

    pub fn add_all(&mut self, input: &mut impl BufRead, check: SizeCheck<'_>) -> Result<(), Error> {
        let (mut open_path, mut open_dir) = (PathBuf::new(), self.open(Path::new(""))?);
        let mut checked_bytes = 0;
        while let Some(header) = headers::next(input)? {
            let (parent, name) = split_path(&header.path)?;
            // Like containerd, this ignores the root, and devices in a user namespace.
            let is_ignored = name.is_empty() || self.is_rootless && b"34".contains(&header.kind);
            let mut file = None;
            if !is_ignored {
                if parent != open_path {
                    (open_dir, open_path) = (self.open_or_create(&parent)?, parent);
                }
                file = self.add(&open_dir, &open_path, name, &header)?;
            }
            if let Some(mut file) = file {
                header.copy_content(input, &mut file)?;
                self.set_metadata(&open_dir, &open_path, name, &header)?;
            } else {
                header.copy_content(input, &mut io::sink())?;
            }
            self.disk_bytes += header.size_bytes.next_multiple_of(DISK_BLOCK_BYTES);
            if self.disk_bytes - checked_bytes >= CHECK_INTERVAL_BYTES {
                checked_bytes = self.disk_bytes;
                check(checked_bytes)?;
            }
            reject_if(self.nodes_bytes > NODES_MAX_BYTES, "very many directories")?;
        }
        Ok(())
    }

    /// Returns a regular file, which still needs its content and metadata.
    fn add(
        &mut self,
        dir: &OwnedFd,
        parent: &Path,
        name: &OsStr,
        header: &Header,
    ) -> Result<Option<File>, Error> {
        if name == ".wh..wh..opq" {
            reject_if(parent.as_os_str().is_empty(), "an opaque root")?;
            self.node(parent.into()).is_opaque = true;
            return Ok(None);
        }
        if let Some(hidden) = name.as_bytes().strip_prefix(b".wh.").map(OsStr::from_bytes) {
            // This fails for an empty name, `.` and `..`.
            sys::mknodat(dir, hidden, FileType::CharacterDevice, Mode::empty(), 0)?;
            self.node(parent.join(hidden)).is_whiteout = true;
            return Ok(None);
        }
        let mode = Mode::from_raw_mode(header.mode & 0o777);
        match header.kind {
            b'0' => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                return Ok(Some(sys::openat(dir, name, flags, mode)?.into()));
            }
            b'1' => {
                let (target_dir, target) = split_path(&header.link)?;
                let target_dir = self.open(&target_dir)?;
                let found = sys::statat(&target_dir, target, AtFlags::SYMLINK_NOFOLLOW)?;
                let is_file = FileType::from_raw_mode(found.st_mode).is_file();
                reject_if(!is_file, "a hard link to a special file")?;
                sys::linkat(target_dir, target, dir, name, AtFlags::empty())?;
            }
            b'2' => sys::symlinkat(&header.link[..], dir, name)?,
            b'3' => sys::mknodat(dir, name, FileType::CharacterDevice, mode, header.device)?,
            b'4' => sys::mknodat(dir, name, FileType::BlockDevice, mode, header.device)?,
            b'5' => {
                let path = parent.join(name);
                if self.nodes.get(&path).is_none_or(|node| node.is_whiteout) {
                    sys::mkdirat(dir, name, mode)?;
                    self.disk_bytes += DISK_BLOCK_BYTES;
                }
                self.node(path).times = Some(header.times());
            }
            _ => sys::mknodat(dir, name, FileType::Fifo, mode, 0)?,
        }
        self.set_metadata(dir, parent, name, header).map(|()| None)
    }

    /// The order matters: `chown` clears capabilities and the setuid bit, and an ACL sets the mode.
    fn set_metadata(
        &self,
        dir: &OwnedFd,
        parent: &Path,
        name: &OsStr,
        header: &Header,
    ) -> Result<(), Error> {
        let found = sys::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW)?;
        let is_same = (found.st_uid, found.st_gid, found.st_mode & 0o7777)
            == (header.uid, header.gid, header.mode);
        if !is_same || header.kind == b'1' || !header.attributes.is_empty() {
            let (uid, gid) = (Uid::from_raw(header.uid), Gid::from_raw(header.gid));
            sys::chownat(dir, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)?;
            for (key, value) in
                header.attributes.iter().filter(|(key, _)| !is_reserved(key.as_bytes()))
            {
                let path = self.dir.join(parent).join(name);
                match sys::lsetxattr(path, key, value, sys::XattrFlags::empty()) {
                    Err(Errno::NOTSUP) => {}
                    result => result?,
                }
            }
            if !FileType::from_raw_mode(found.st_mode).is_symlink() {
                sys::chmodat(dir, name, Mode::from_raw_mode(header.mode), AtFlags::empty())?;
            }
        }
        Ok(sys::utimensat(dir, name, &header.times(), AtFlags::SYMLINK_NOFOLLOW)?)
    }

    fn open(&self, path: &Path) -> Result<OwnedFd, Errno> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        sys::openat2(&self.root, Path::new(".").join(path), flags, Mode::empty(), resolve)
    }

    fn open_or_create(&mut self, path: &Path) -> Result<OwnedFd, Errno> {
        let (parent, name) = match (self.open(path), path.parent(), path.file_name()) {
            (Err(Errno::NOENT), Some(parent), Some(name)) => (self.open_or_create(parent)?, name),
            (opened, ..) => return opened,
        };
        sys::mkdirat(&parent, name, DEFAULT_DIR_MODE)?;
        sys::chmodat(&parent, name, DEFAULT_DIR_MODE, AtFlags::empty())?;
        self.disk_bytes += DISK_BLOCK_BYTES;
        self.node(path.into()).is_implicit = true;
        self.open(path)
    }

    fn node(&mut self, path: PathBuf) -> &mut Node {
        self.nodes_bytes += path.capacity() + NODE_OVERHEAD_BYTES;
        self.nodes.entry(path).or_default()
    }
}

/// True for attributes that a layer must not set, because they control overlayfs or the host.
pub fn is_reserved(attribute: &[u8]) -> bool {
    attribute.starts_with(b"trusted.") || attribute.starts_with(b"user.overlay.")
}

/// The relative path of an entry's directory, and its name. The root's name is empty.
fn split_path(path: &[u8]) -> Result<(PathBuf, &OsStr), Error> {
    reject_if(path.len() > PATH_MAX_BYTES, "a very long path")?;
    let names = path.split(|byte| *byte == b'/').filter(|name| !matches!(name, [] | [b'.']));
    let mut names = names.map(OsStr::from_bytes);
    reject_if(names.clone().any(|name| name == ".."), "a path with `..`")?;
    let name = names.next_back().unwrap_or_default();
    Ok((names.collect(), name))
}
