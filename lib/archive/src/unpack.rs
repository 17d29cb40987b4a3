//! Restores an archive that may be damaged or hostile.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::num::NonZeroU64;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    self, Advice, AtFlags, CWD, FileType, Gid, Mode, OFlags, RenameFlags, Timespec, Timestamps,
    Uid, XattrFlags,
};
use rustix::io::Errno;

use crate::blocks::Reader;
use crate::verify::{Content, Digest};
use crate::{Error, MAX_DEPTH, MAX_EXTENT_BYTES, MAX_XATTR_BYTES, entry, proc_path};

const MAX_NAME_BYTES: usize = 255;
const MAX_TARGET_BYTES: usize = 4096;
/// A large file goes to the disk in steps of this size, so that the final sync is short.
const WRITE_BACK_BYTES: u64 = 8 << 20;

/// Creates the directory `root` from an archive. Its parent must be a staging directory that
/// nothing else uses, and that the caller removes after an error.
pub fn unpack(input: &mut dyn Read, root: &Path) -> Result<Digest, Error> {
    let reader = Reader::new(input)?;
    // Files with several links get one more here, named by their link ID, so no paths are kept.
    let links_path = root.with_file_name(".links");
    let create = |path| create_directory(CWD, path).map_err(Error::file("create", path));
    let (directory, links) = (create(root)?, create(&links_path)?);
    let mut unpacker =
        Unpacker { reader, links, path: PathBuf::from("."), digest: Digest::default() };
    unpacker.directory(&directory, 0)?;
    unpacker.metadata(&directory, entry::DIRECTORY)?;
    unpacker.reader.finish()?;
    skiff_host::tree::remove(&links_path).map_err(Error::file("remove", &links_path))?;
    Ok(unpacker.digest)
}

/// Flushes the file system that contains `directory` to its disk.
pub fn sync(directory: &Path) -> Result<(), Error> {
    let opened = File::open(directory).map_err(Error::file("open", directory))?;
    fs::syncfs(opened).map_err(Error::file("sync", directory))
}

/// Moves `staged` to `directory`. If that exists, the two are exchanged in one step.
pub fn replace(staged: &Path, directory: &Path) -> Result<(), Error> {
    let mut flags = RenameFlags::empty();
    flags.set(RenameFlags::EXCHANGE, directory.exists());
    fs::renameat_with(CWD, staged, CWD, directory, flags).map_err(Error::file("replace", directory))
}

pub fn create_directory(parent: BorrowedFd<'_>, name: &Path) -> Result<OwnedFd, Errno> {
    fs::mkdirat(parent, name, Mode::RWXU)?;
    pin(parent, name)
}

pub fn pin(parent: BorrowedFd<'_>, name: &Path) -> Result<OwnedFd, Errno> {
    fs::openat(parent, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

struct Unpacker<'a> {
    reader: Reader<'a>,
    links: OwnedFd,
    /// Of the current entry, within the volume. Only errors use it.
    path: PathBuf,
    digest: Digest,
}

impl Unpacker<'_> {
    fn directory(&mut self, directory: &OwnedFd, depth: usize) -> Result<(), Error> {
        if depth > MAX_DEPTH {
            return Err(Error::Corrupt("its directories are nested too deeply"));
        }
        loop {
            let [kind] = self.reader.array()?;
            if kind == entry::END {
                return Ok(());
            }
            let bytes = self.reader.string(MAX_NAME_BYTES)?;
            let name = Path::new(OsStr::from_bytes(&bytes));
            if matches!(&bytes[..], b"" | b"." | b"..") || bytes.contains(&b'/') {
                return Err(Error::UnsafeName(name.to_owned()));
            }
            self.digest.add(&bytes);
            self.path.push(name);
            self.entry(directory.as_fd(), kind, name, depth)?;
            self.path.pop();
        }
    }

    /// Every call fails if the name exists, so nothing is written through an earlier entry.
    fn entry(
        &mut self,
        parent: BorrowedFd<'_>,
        kind: u8,
        name: &Path,
        depth: usize,
    ) -> Result<(), Error> {
        let link_id = self.reader.u64()?;
        let created = match kind {
            entry::HARD_LINK => {
                return fs::linkat(
                    &self.links,
                    link_id.to_string(),
                    parent,
                    name,
                    AtFlags::empty(),
                )
                .map_err(Error::file("create the hard link", &self.path));
            }
            entry::DIRECTORY => create_directory(parent, name),
            entry::FILE => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR)
            }
            entry::SYMLINK => {
                let target = self.reader.string(MAX_TARGET_BYTES)?;
                self.digest.add(&target);
                fs::symlinkat(target, parent, name).and_then(|()| pin(parent, name))
            }
            entry::SPECIAL => {
                let file_type = FileType::from_raw_mode(self.reader.u32()?);
                fs::mknodat(parent, name, file_type, Mode::empty(), self.reader.u64()?)
                    .and_then(|()| pin(parent, name))
            }
            _ => return Err(Error::Corrupt("an entry has an unknown type")),
        };
        let mut handle = created.map_err(Error::file("create", &self.path))?;
        match kind {
            entry::DIRECTORY => self.directory(&handle, depth + 1)?,
            entry::FILE => handle = self.file(handle.into())?.into(),
            _ => {}
        }
        if link_id != 0 {
            fs::linkat(parent, name, &self.links, link_id.to_string(), AtFlags::empty())
                .map_err(Error::file("link", &self.path))?;
        }
        self.metadata(&handle, kind)
    }

    fn file(&mut self, file: File) -> Result<File, Error> {
        let (mut content, mut written_back) = (Content::default(), 0);
        loop {
            let (offset, data) = (self.reader.u64()?, self.reader.string(MAX_EXTENT_BYTES)?);
            if data.is_empty() {
                if offset != content.end {
                    file.set_len(offset).map_err(Error::file("write", &self.path))?;
                }
                self.digest.add_content(content, offset);
                return Ok(file);
            }
            file.write_all_at(&data, offset).map_err(Error::file("write", &self.path))?;
            content.update(offset, &data);
            let pending = content.end.saturating_sub(written_back);
            if pending >= WRITE_BACK_BYTES {
                // It starts the writes without waiting for them. `sync` reports their errors.
                let _ =
                    fs::fadvise(&file, written_back, NonZeroU64::new(pending), Advice::DontNeed);
                written_back = content.end;
            }
        }
    }

    /// The owner comes first, because changing it clears setuid bits and capabilities.
    fn metadata(&mut self, handle: &OwnedFd, kind: u8) -> Result<(), Error> {
        let (mode, uid, gid) = (self.reader.u32()?, self.reader.u32()?, self.reader.u32()?);
        let times = Timestamps { last_access: self.time()?, last_modification: self.time()? };
        if uid == u32::MAX || gid == u32::MAX {
            return Err(Error::Corrupt("an entry has an invalid owner"));
        }
        self.digest.add_owner(mode, uid, gid);
        // Only a regular file is open. The others are pinned, and some calls need the slower path.
        let (path, mode) = (proc_path(handle), Mode::from_raw_mode(mode & 0o7777));
        let (uid, gid) = (Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)));
        fs::chownat(handle, c"", uid, gid, AtFlags::EMPTY_PATH)
            .map_err(Error::file("set the owner of", &self.path))?;
        match kind {
            entry::SYMLINK => Ok(()),
            entry::FILE => fs::fchmod(handle, mode),
            _ => fs::chmod(&path, mode),
        }
        .map_err(Error::file("set the mode of", &self.path))?;
        loop {
            let name = self.reader.string(MAX_NAME_BYTES)?;
            if name.is_empty() {
                break;
            }
            fs::setxattr(&path, name, &self.reader.string(MAX_XATTR_BYTES)?, XattrFlags::empty())
                .map_err(Error::file("set an extended attribute of", &self.path))?;
        }
        match kind {
            entry::FILE => fs::futimens(handle, &times),
            _ => fs::utimensat(CWD, &path, &times, AtFlags::empty()),
        }
        .map_err(Error::file("set the times of", &self.path))
    }

    fn time(&mut self) -> Result<Timespec, Error> {
        Ok(Timespec {
            tv_sec: self.reader.u64()?.cast_signed(),
            tv_nsec: self.reader.u32()?.into(),
        })
    }
}
