//! Reads a directory that pods may be changing.

use std::collections::BTreeMap;
use std::ffi::{CStr, OsStr};
use std::fs::{File, Metadata};
use std::io::Write;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{self, Dir, Mode, OFlags, ResolveFlags, SeekFrom};
use rustix::io::Errno;

use crate::blocks::Writer;
use crate::{Error, MAX_DEPTH, MAX_EXTENT_BYTES, MAX_XATTR_BYTES, entry, proc_path};

/// Files of which some hard links have not been seen yet. Each takes about 60 bytes.
pub const MAX_LINKED_FILES: usize = 1_000_000;
const FILE_TYPE_BITS: u32 = 0o170000;

/// Writes `root` and everything in it to `output`. Files that disappear meanwhile are left out.
pub fn pack(root: &Path, output: &mut dyn Write) -> Result<(), Error> {
    let mut packer = Packer {
        writer: Writer::new(output)?,
        path: root.to_owned(),
        buffer: vec![0; MAX_EXTENT_BYTES],
        linked: BTreeMap::new(),
        last_link_id: 0,
    };
    match packer.root() {
        Ok(()) => packer.writer.finish(),
        Err(error) => {
            packer.writer.fail(&error);
            Err(error)
        }
    }
}

struct Packer<'a> {
    writer: Writer<'a>,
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
        self.directory(&root, 0)?;
        self.metadata(&root, &metadata)
    }

    fn directory(&mut self, handle: &File, depth: usize) -> Result<(), Error> {
        if depth > MAX_DEPTH {
            let top = self.path.ancestors().nth(MAX_DEPTH).unwrap_or(&self.path);
            return Err(Error::TooDeep(top.to_owned()));
        }
        let mut entries =
            Dir::new(reopen(handle, &self.path)?).map_err(Error::file("list", &self.path))?;
        while let Some(found) = entries.read() {
            let found = found.map_err(Error::file("list", &self.path))?;
            let name = found.file_name();
            if name != c"." && name != c".." {
                self.path.push(OsStr::from_bytes(name.to_bytes()));
                self.entry(handle, name, depth)?;
                self.path.pop();
            }
        }
        self.writer.bytes(&[entry::END])
    }

    fn entry(&mut self, parent: &File, name: &CStr, depth: usize) -> Result<(), Error> {
        let Some((handle, metadata)) = pin_entry(parent, name, &self.path)? else { return Ok(()) };
        let (link_id, is_stored) = self.link_id(&metadata)?;
        let kind = match metadata.file_type() {
            _ if is_stored => entry::HARD_LINK,
            kind if kind.is_dir() => entry::DIRECTORY,
            kind if kind.is_file() => entry::FILE,
            kind if kind.is_symlink() => entry::SYMLINK,
            _ => entry::SPECIAL,
        };
        self.writer.bytes(&[kind])?;
        self.writer.string(name.to_bytes())?;
        self.writer.u64(link_id)?;
        match kind {
            entry::HARD_LINK => return Ok(()),
            entry::DIRECTORY => self.directory(&handle, depth + 1)?,
            entry::FILE => self.file(&handle, &metadata)?,
            entry::SYMLINK => {
                let target = fs::readlinkat(&handle, c"", Vec::new());
                self.writer.string(target.map_err(Error::file("read", &self.path))?.to_bytes())?;
            }
            _ => {
                self.writer.u32(metadata.mode() & FILE_TYPE_BITS)?;
                self.writer.u64(metadata.rdev())?;
            }
        }
        self.metadata(&handle, &metadata)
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

    /// Data that is appended meanwhile is left out.
    fn file(&mut self, handle: &File, metadata: &Metadata) -> Result<(), Error> {
        let (file, mut size) = (reopen(handle, &self.path)?, metadata.len());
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
                    self.writer.u64(offset)?;
                    self.writer.string(&self.buffer[..count])?;
                    offset += count as u64;
                }
            }
        }
        self.writer.u64(size)?;
        self.writer.string(&[])
    }

    fn metadata(&mut self, handle: &File, metadata: &Metadata) -> Result<(), Error> {
        for field in [metadata.mode() & !FILE_TYPE_BITS, metadata.uid(), metadata.gid()] {
            self.writer.u32(field)?;
        }
        for (seconds, nanos) in
            [(metadata.atime(), metadata.atime_nsec()), (metadata.mtime(), metadata.mtime_nsec())]
        {
            self.writer.u64(seconds.cast_unsigned())?;
            self.writer.u32(nanos as u32)?;
        }
        xattrs(handle, &self.path, &mut self.buffer, |name, value| {
            self.writer.string(name)?;
            self.writer.string(value)
        })?;
        self.writer.string(&[])
    }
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
