//! Reads a directory that pods may be changing.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, OsStr};
use std::fs::{File, Metadata};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{self, Dir, Mode, OFlags, ResolveFlags, SeekFrom};
use rustix::io::Errno;

use crate::changes::{Originals, Start, clean_mapped_pages};
use crate::descriptor::proc_path;
use crate::error::Error;
use crate::limits::{
    MAX_ALL_XATTRS_BYTES, MAX_DEPTH, MAX_EXTENT_BYTES, MAX_LINKED_FILES, MAX_XATTR_BYTES,
};
use crate::sink::{self, Entry, Kind, Sink, Stamp, Time, Version};
use crate::stream::encode;

const FILE_TYPE_BITS: u32 = 0o170000;
/// The names of a directory are sorted in batches of this size, which keeps their order from one scan to the next.
const SORTED_NAMES: usize = 20_000;

/// Writes `root` and everything in it to `output`. Files that disappear meanwhile are left out.
pub fn pack(root: &Path, output: &mut dyn Write) -> Result<(), Error> {
    encode(output, |sink| walk(root, Tracking::Off, &|_| false, sink))
}

/// Passes `root` and everything in it to `sink`, with stamps, and marks the entries that change meanwhile.
/// It does not read the files whose version `is_known`.
pub fn scan(
    root: &Path,
    is_known: &dyn Fn(&Version) -> bool,
    sink: &mut dyn Sink,
) -> Result<(), Error> {
    walk(root, Tracking::Since(Start::now()), is_known, sink)
}

/// Where the stamps and the changes of entries come from.
#[derive(Clone, Copy)]
pub enum Tracking<'a> {
    Off,
    Since(Start),
    /// The tree is a clone.
    Of(&'a Originals),
}

pub fn walk(
    root: &Path,
    tracking: Tracking<'_>,
    is_known: &dyn Fn(&Version) -> bool,
    sink: &mut dyn Sink,
) -> Result<(), Error> {
    let (path, buffer, linked) = (root.to_owned(), vec![0; MAX_EXTENT_BYTES], BTreeMap::new());
    Packer { sink, tracking, is_known, path, buffer, linked, last_link_id: 0 }.root()
}

struct Packer<'a> {
    sink: &'a mut dyn Sink,
    tracking: Tracking<'a>,
    is_known: &'a dyn Fn(&Version) -> bool,
    /// Of the current entry. Only errors use it.
    path: PathBuf,
    buffer: Vec<u8>,
    /// By device and inode.
    linked: BTreeMap<(u64, u64), Linked>,
    last_link_id: u64,
}

struct Linked {
    id: u64,
    unseen_links: u32,
    /// Tells the file from a later one that reuses its inode.
    changed: u32,
}

impl Packer<'_> {
    fn root(&mut self) -> Result<(), Error> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = fs::open(&self.path, flags, Mode::empty());
        let root = File::from(root.map_err(Error::file("open", &self.path))?);
        let metadata = root.metadata().map_err(Error::file("stat", &self.path))?;
        self.sink.begin(&Entry::ROOT)?;
        self.directory(&root, 0)?;
        self.end(&root, &metadata, 0)
    }

    fn directory(&mut self, handle: &File, depth: usize) -> Result<(), Error> {
        if depth > MAX_DEPTH {
            let top = self.path.ancestors().nth(MAX_DEPTH).unwrap_or(&self.path);
            return Err(Error::TooDeep(top.to_owned()));
        }
        let mut entries =
            Dir::new(reopen(handle, &self.path)?).map_err(Error::file("list", &self.path))?;
        loop {
            let names = entries.by_ref().take(SORTED_NAMES);
            let names = names.map(|found| found.map(|found| found.file_name().to_owned()));
            let mut names: Vec<CString> =
                names.collect::<Result<_, _>>().map_err(Error::file("list", &self.path))?;
            names.sort_unstable();
            for name in names.iter().filter(|name| !matches!(name.to_bytes(), b"." | b"..")) {
                self.path.push(OsStr::from_bytes(name.to_bytes()));
                self.entry(handle, name, depth)?;
                self.path.pop();
            }
            if names.len() < SORTED_NAMES {
                return Ok(());
            }
        }
    }

    fn entry(&mut self, parent: &File, name: &CStr, depth: usize) -> Result<(), Error> {
        let Some((handle, found)) = pin_entry(parent, name, &self.path)? else { return Ok(()) };
        let (link_id, is_stored) = self.link_id(&found)?;
        let stamp = match self.tracking {
            Tracking::Off => None,
            Tracking::Since(start) => Some(start.stamp(&found)),
            Tracking::Of(originals) => originals.get(&found.ino()).map(|(stamp, _)| *stamp),
        };
        let version = stamp.and_then(|Stamp { inode, changed, .. }| {
            Some(Version::new(inode, found.len(), changed?, modified(&found)))
        });
        let kind = match found.file_type() {
            _ if is_stored => Kind::HardLink,
            kind if kind.is_dir() => Kind::Directory,
            kind if kind.is_file() => {
                version.filter(self.is_known).map_or(Kind::File, Kind::Unchanged)
            }
            kind if kind.is_symlink() => {
                let target = fs::readlinkat(&handle, c"", Vec::new());
                Kind::Symlink(target.map_err(Error::file("read", &self.path))?.into_bytes())
            }
            _ => Kind::Special { file_type: found.mode() & FILE_TYPE_BITS, device: found.rdev() },
        };
        let entry = Entry { name: name.to_bytes(), kind, link_id, stamp };
        self.sink.begin(&entry)?;
        let size = match entry.kind {
            Kind::HardLink => return Ok(()),
            Kind::Directory => self.directory(&handle, depth + 1).map(|()| 0)?,
            Kind::File => self.file(&handle, &found)?,
            Kind::Unchanged(_) => found.len(),
            Kind::Symlink(_) | Kind::Special { .. } => 0,
        };
        self.end(&handle, &found, size)
    }

    /// Also returns whether the archive already has this file under another name.
    fn link_id(&mut self, metadata: &Metadata) -> Result<(u64, bool), Error> {
        if metadata.is_dir() || metadata.nlink() < 2 {
            return Ok((0, false));
        }
        let inode = (metadata.dev(), metadata.ino());
        let changed = (metadata.ctime() ^ metadata.ctime_nsec()) as u32;
        if let Some(known) = self.linked.get_mut(&inode).filter(|known| known.changed == changed) {
            let id = known.id;
            known.unseen_links -= 1;
            if known.unseen_links == 0 {
                self.linked.remove(&inode);
            }
            return Ok((id, true));
        }
        if self.linked.len() >= MAX_LINKED_FILES {
            return Err(Error::TooManyLinks);
        }
        self.last_link_id += 1;
        let unseen_links = u32::try_from(metadata.nlink() - 1).unwrap_or(u32::MAX);
        self.linked.insert(inode, Linked { id: self.last_link_id, unseen_links, changed });
        Ok((self.last_link_id, false))
    }

    /// Returns the size. Data that is appended meanwhile is left out.
    fn file(&mut self, handle: &File, metadata: &Metadata) -> Result<u64, Error> {
        let (file, mut size) = (reopen(handle, &self.path)?, metadata.len());
        if matches!(self.tracking, Tracking::Since(_)) {
            clean_mapped_pages(&file).map_err(Error::file("flush", &self.path))?;
        }
        let is_sparse = metadata.blocks().saturating_mul(512) < size;
        let (mut offset, mut data_end) = (0, if is_sparse { 0 } else { size });
        while offset < size {
            if offset == data_end {
                let next = next_data(&file, offset).map_err(Error::file("seek in", &self.path))?;
                let Some((start, end)) = next else { break };
                (offset, data_end) = (start, end.min(size));
                continue;
            }
            let wanted = (data_end - offset).min(MAX_EXTENT_BYTES as u64) as usize;
            let read = file.read_at(&mut self.buffer[..wanted], offset);
            match read.map_err(Error::file("read", &self.path))? {
                0 => size = offset,
                count => {
                    self.sink.data(offset, &self.buffer[..count])?;
                    offset += count as u64;
                }
            }
        }
        Ok(size)
    }

    fn end(&mut self, handle: &File, found: &Metadata, size: u64) -> Result<(), Error> {
        let (mut attributes, mut bytes) = (Vec::new(), 0);
        xattrs(handle, &self.path, &mut self.buffer, |name, value| {
            bytes += name.len() + value.len();
            attributes.push((name.to_owned(), value.to_owned()));
            match bytes <= MAX_ALL_XATTRS_BYTES {
                true => Ok(()),
                false => Err(Error::TooManyAttributes(self.path.clone())),
            }
        })?;
        let has_changed = match self.tracking {
            Tracking::Off => false,
            Tracking::Since(start) => {
                start.has_changed(handle).map_err(Error::file("stat", &self.path))?
            }
            Tracking::Of(originals) => originals.get(&found.ino()).is_none_or(|known| known.1),
        };
        self.sink.end(&sink::Metadata {
            size,
            mode: found.mode() & !FILE_TYPE_BITS,
            uid: found.uid(),
            gid: found.gid(),
            accessed: Time { seconds: found.atime(), nanos: found.atime_nsec() as u32 },
            modified: modified(found),
            xattrs: attributes,
            has_changed,
        })
    }
}

fn modified(found: &Metadata) -> Time {
    Time { seconds: found.mtime(), nanos: found.mtime_nsec() as u32 }
}

/// `None` if the entry is gone. In this and the next two functions, only errors use `path`.
pub fn pin_entry(
    parent: &File,
    name: &CStr,
    path: &Path,
) -> Result<Option<(File, Metadata)>, Error> {
    // O_PATH pins the file without opening it, which a FIFO or a device would notice.
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let handle = match fs::openat2(parent, name, flags, Mode::empty(), ResolveFlags::NO_XDEV) {
        Err(Errno::NOENT) => return Ok(None),
        Err(Errno::XDEV) => return Err(Error::MountPoint(path.to_owned())),
        opened => File::from(opened.map_err(Error::file("open", path))?),
    };
    let metadata = handle.metadata().map_err(Error::file("stat", path))?;
    Ok(Some((handle, metadata)))
}

/// Opens a pinned file for reading, without updating its access time if that is permitted.
pub fn reopen(handle: &File, path: &Path) -> Result<File, Error> {
    let open = |flags| fs::open(proc_path(handle), flags | OFlags::CLOEXEC, Mode::empty());
    let opened = open(OFlags::RDONLY | OFlags::NOATIME).or_else(|_| open(OFlags::RDONLY));
    opened.map(File::from).map_err(Error::file("open", path))
}

/// Calls `visit` with the name and the value of each extended attribute of a pinned file.
pub fn xattrs(
    handle: &File,
    path: &Path,
    buffer: &mut [u8],
    mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let pinned = proc_path(handle);
    let (names, value) = buffer[..2 * MAX_XATTR_BYTES].split_at_mut(MAX_XATTR_BYTES);
    // The kernel allocates a buffer of the size that it is given, so check for none first.
    let listed = match fs::listxattr_query(&pinned) {
        Ok(0) | Err(Errno::OPNOTSUPP) => Ok(0),
        _ => fs::listxattr(&pinned, &mut *names),
    };
    let length = listed.map_err(Error::file("list the attributes of", path))?;
    for name in names[..length].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
        let length = match fs::getxattr(&pinned, name, &mut *value) {
            Err(Errno::NODATA) => continue,
            read => read.map_err(Error::file("read an attribute of", path))?,
        };
        visit(name, &value[..length])?;
    }
    Ok(())
}

/// The start and the end of the first data at or after `offset`.
pub fn next_data(file: &File, offset: u64) -> Result<Option<(u64, u64)>, Errno> {
    let range = fs::seek(file, SeekFrom::Data(offset))
        .and_then(|start| Ok((start, fs::seek(file, SeekFrom::Hole(start))?)));
    match range {
        Err(Errno::NXIO) => Ok(None),
        range => range.map(Some),
    }
}
