//! Copies a directory that pods may be changing, without an archive in between.

use std::ffi::{CStr, OsStr};
use std::fs::{File, Metadata};
use std::io::{self, Read, Seek, SeekFrom};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    self, AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::Errno;

use crate::changes::{Originals, Start};
use crate::descriptor::proc_path;
use crate::error::Error;
use crate::limits::{MAX_DEPTH, MAX_XATTR_BYTES};
use crate::pack::{Tracking, next_data, pin_entry, reopen, walk, xattrs};
use crate::sink::{Sink, Version};
use crate::unpack::{create_directory, pin};

/// Creates the directory `to` with all that an archive of `from` would have. Files share their blocks
/// if the file system has reflinks. The parent of `to` must be a staging directory, as for `unpack`.
pub fn clone_tree(from: &Path, to: &Path) -> Result<(), Error> {
    clone_tree_with(from, to, &|_| {})
}

/// Like [`clone_tree`]. It calls `before_write` with the size of each range of data that it has to copy.
pub fn clone_tree_with(from: &Path, to: &Path, before_write: &dyn Fn(u64)) -> Result<(), Error> {
    clone(from, to, None, before_write).map(drop)
}

/// A copy of a directory that shares all of its data with the original, and so takes little time and space.
pub struct Reflinked {
    root: PathBuf,
    originals: Originals,
}

impl Reflinked {
    /// Like [`clone_tree`], but it fails if a file cannot be reflinked.
    pub fn new(from: &Path, to: &Path) -> Result<Self, Error> {
        Ok(Self { root: to.to_owned(), originals: clone(from, to, Some(Start::now()), &|_| {})? })
    }

    /// Has the result that [`scan`](crate::scan) would have had when the copy was made.
    pub fn scan(
        &self,
        is_known: &dyn Fn(&Version) -> bool,
        sink: &mut dyn Sink,
    ) -> Result<(), Error> {
        walk(&self.root, Tracking::Of(&self.originals), is_known, sink)
    }
}

fn clone(
    from: &Path,
    to: &Path,
    start: Option<Start>,
    before_write: &dyn Fn(u64),
) -> Result<Originals, Error> {
    let source = fs::open(from, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty());
    let source = File::from(source.map_err(Error::file("open", from))?);
    let metadata = source.metadata().map_err(Error::file("stat", from))?;
    let links_path = to.with_file_name(".links");
    let create = |path| create_directory(CWD, path).map_err(Error::file("create", path));
    let (target, links) = (create(to)?, create(&links_path)?);
    let (path, buffer) = (from.to_owned(), vec![0; 2 * MAX_XATTR_BYTES]);
    let mut cloner =
        Cloner { links, path, buffer, start, originals: Originals::new(), before_write };
    cloner.directory(&source, &target, 0)?;
    cloner.metadata(&source, &metadata, &target)?;
    skiff_host::tree::remove(&links_path).map_err(Error::file("remove", &links_path))?;
    Ok(cloner.originals)
}

struct Cloner<'a> {
    /// Has one more link to the copy of each file with several links, named after the original.
    links: OwnedFd,
    /// Of the current entry. Only errors use it.
    path: PathBuf,
    buffer: Vec<u8>,
    /// Only for a [`Reflinked`].
    start: Option<Start>,
    originals: Originals,
    before_write: &'a dyn Fn(u64),
}

impl Cloner<'_> {
    fn directory(&mut self, source: &File, target: &OwnedFd, depth: usize) -> Result<(), Error> {
        if depth > MAX_DEPTH {
            let top = self.path.ancestors().nth(MAX_DEPTH).unwrap_or(&self.path);
            return Err(Error::TooDeep(top.to_owned()));
        }
        let entries = Dir::new(reopen(source, &self.path)?);
        for found in entries.map_err(Error::file("list", &self.path))? {
            let found = found.map_err(Error::file("list", &self.path))?;
            let name = found.file_name();
            if name != c"." && name != c".." {
                self.path.push(OsStr::from_bytes(name.to_bytes()));
                self.entry(source, target, name, depth)?;
                self.path.pop();
            }
        }
        Ok(())
    }

    fn entry(&mut self, from: &File, to: &OwnedFd, name: &CStr, depth: usize) -> Result<(), Error> {
        let Some((source, metadata)) = pin_entry(from, name, &self.path)? else { return Ok(()) };
        let (to, name) = (to.as_fd(), Path::new(OsStr::from_bytes(name.to_bytes())));
        // The change time tells the file from a later one that reuses its inode.
        let link = (!metadata.is_dir() && metadata.nlink() > 1).then(|| {
            let (device, inode) = (metadata.dev(), metadata.ino());
            format!("{device}-{inode}-{}-{}", metadata.ctime(), metadata.ctime_nsec())
        });
        match link.as_ref().map(|link| fs::linkat(&self.links, link, to, name, AtFlags::empty())) {
            None | Some(Err(Errno::NOENT)) => {}
            Some(linked) => return linked.map_err(Error::file("copy", &self.path)),
        }
        let kind = FileType::from_raw_mode(metadata.mode());
        let created = match kind {
            FileType::Directory => create_directory(to, name),
            FileType::RegularFile => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                fs::openat(to, name, flags, Mode::RUSR | Mode::WUSR)
            }
            FileType::Symlink => fs::readlinkat(&source, c"", Vec::new())
                .and_then(|target| fs::symlinkat(target, to, name))
                .and_then(|()| pin(to, name)),
            _ => fs::mknodat(to, name, kind, Mode::empty(), metadata.rdev())
                .and_then(|()| pin(to, name)),
        };
        let mut target = created.map_err(Error::file("copy", &self.path))?;
        if kind == FileType::Directory {
            self.directory(&source, &target, depth + 1)?;
        } else if kind == FileType::RegularFile {
            let (source, copy) = (reopen(&source, &self.path)?, File::from(target));
            let reflinked = match metadata.len() {
                0 => Ok(()),
                _ => fs::ioctl_ficlone(&copy, &source).map_err(io::Error::from),
            };
            match reflinked {
                Err(_) if self.start.is_none() => {
                    copy_data(&source, &copy, metadata.len(), self.before_write)
                }
                reflinked => reflinked,
            }
            .map_err(Error::file("copy", &self.path))?;
            target = copy.into();
        }
        if let Some(link) = link {
            fs::linkat(to, name, &self.links, link, AtFlags::empty())
                .map_err(Error::file("link", &self.path))?;
        }
        self.metadata(&source, &metadata, &target)
    }

    /// The owner comes first, because changing it clears setuid bits and capabilities.
    fn metadata(&mut self, source: &File, found: &Metadata, target: &OwnedFd) -> Result<(), Error> {
        let (path, failed) = (proc_path(target), Error::file("copy the attributes of", &self.path));
        let (uid, gid) = (Uid::from_raw(found.uid()), Gid::from_raw(found.gid()));
        fs::chown(&path, Some(uid), Some(gid)).map_err(&failed)?;
        if !found.is_symlink() {
            fs::chmod(&path, Mode::from_raw_mode(found.mode() & 0o7777)).map_err(&failed)?;
        }
        xattrs(source, &self.path, &mut self.buffer, |name, value| {
            fs::setxattr(&path, name, value, XattrFlags::empty()).map_err(&failed)
        })?;
        if let Some(start) = self.start {
            let has_changed = start.has_changed(source).map_err(Error::file("stat", &self.path))?;
            let inode = fs::fstat(target).map_err(&failed)?.st_ino;
            self.originals.insert(inode, (start.stamp(found), has_changed));
        }
        let times = Timestamps {
            last_access: Timespec { tv_sec: found.atime(), tv_nsec: found.atime_nsec() },
            last_modification: Timespec { tv_sec: found.mtime(), tv_nsec: found.mtime_nsec() },
        };
        fs::utimensat(CWD, &path, &times, AtFlags::empty()).map_err(&failed)
    }
}

/// Data that is appended meanwhile is left out.
fn copy_data(
    mut source: &File,
    mut target: &File,
    size: u64,
    before_write: &dyn Fn(u64),
) -> io::Result<()> {
    let mut offset = 0;
    while let Some((start, end)) = next_data(source, offset)?.filter(|(start, _)| *start < size) {
        source.seek(SeekFrom::Start(start))?;
        target.seek(SeekFrom::Start(start))?;
        let length = end.min(size).saturating_sub(start);
        before_write(length);
        io::copy(&mut source.take(length), &mut target)?;
        offset = end.max(start + 1);
    }
    target.set_len(size)
}
