//! Creates a directory from entries that may be damaged or hostile.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::num::NonZeroU64;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rustix::fs::{
    self, Advice, AtFlags, CWD, FileType, Gid, Mode, OFlags, Timespec, Timestamps, Uid, XattrFlags,
};
use rustix::io::Errno;

use crate::descriptor::proc_path;
use crate::error::Error;
use crate::sink::{Entry, Kind, Metadata, Sink, Time};
use crate::stream::decode;
use crate::verify::{Content, Digest};

/// A large file goes to the disk in steps of this size, so that the final sync is short.
const WRITE_BACK_BYTES: u64 = 8 << 20;
/// The errors of a file system that lacks an attribute, or has a lower limit for its size.
const UNSUPPORTED: [Errno; 4] = [Errno::OPNOTSUPP, Errno::NOSPC, Errno::TOOBIG, Errno::RANGE];
const MAX_REPORTED_ATTRIBUTES: usize = 10;

/// Creates the directory `root` from an archive. Its parent must be a staging directory that
/// nothing else uses, and that the caller removes after an error.
pub fn unpack(input: &mut dyn Read, root: &Path) -> Result<Digest, Error> {
    let mut unpacker = Unpacker::new(root)?;
    decode(input, &mut unpacker)?;
    unpacker.finish()
}

/// Like [`unpack`], for the entries of `produce`. It leaves out the extended attributes that the file
/// system cannot store, and then returns a warning.
pub fn restore(
    root: &Path,
    produce: impl FnOnce(&mut dyn Sink) -> Result<(), Error>,
) -> Result<Option<String>, Error> {
    let mut unpacker = Unpacker { skipped: Some(BTreeSet::new()), ..Unpacker::new(root)? };
    produce(&mut unpacker)?;
    let names: Vec<_> = unpacker.skipped.take().into_iter().flatten().collect();
    unpacker.finish()?;
    let warning = "this file system cannot store some extended attributes, which were left out";
    Ok((!names.is_empty()).then(|| format!("{warning}: {}", names.join(", "))))
}

/// Flushes the file system that contains `directory` to its disk.
pub fn sync(directory: &Path) -> Result<(), Error> {
    let opened = File::open(directory).map_err(Error::file("open", directory))?;
    fs::syncfs(opened).map_err(Error::file("sync", directory))
}

pub fn create_directory(parent: BorrowedFd<'_>, name: &Path) -> Result<OwnedFd, Errno> {
    fs::mkdirat(parent, name, Mode::RWXU)?;
    pin(parent, name)
}

pub fn pin(parent: BorrowedFd<'_>, name: &Path) -> Result<OwnedFd, Errno> {
    fs::openat(parent, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

struct Unpacker {
    root: PathBuf,
    /// Files with several links get one more here, named by their link ID, so no paths are kept.
    links: OwnedFd,
    /// The entries that have not ended. Only a regular file is open, and the others are pinned.
    open: Vec<(File, FileType)>,
    /// Of the current entry, within the volume. Only errors use it.
    path: PathBuf,
    content: Content,
    written_back: u64,
    digest: Digest,
    /// The names of attributes that were left out. `None` if that is an error.
    skipped: Option<BTreeSet<String>>,
}

fn links_path(root: &Path) -> PathBuf {
    root.with_file_name(".links")
}

impl Unpacker {
    fn new(root: &Path) -> Result<Self, Error> {
        let links = links_path(root);
        Ok(Self {
            root: root.to_owned(),
            links: create_directory(CWD, &links).map_err(Error::file("create", &links))?,
            open: Vec::new(),
            path: PathBuf::from("."),
            content: Content::default(),
            written_back: 0,
            digest: Digest::default(),
            skipped: None,
        })
    }

    fn finish(self) -> Result<Digest, Error> {
        let links = links_path(&self.root);
        skiff_host::tree::remove(&links).map_err(Error::file("remove", &links))?;
        Ok(self.digest)
    }

    /// The owner comes first, because changing it clears setuid bits and capabilities.
    fn set_metadata(&mut self, handle: &File, kind: FileType, new: &Metadata) -> Result<(), Error> {
        self.digest.add_owner(new.mode, new.uid, new.gid);
        // Some calls need the slower path for a pinned file.
        let (path, mode) = (proc_path(handle), Mode::from_raw_mode(new.mode & 0o7777));
        let (uid, gid) = (Some(Uid::from_raw(new.uid)), Some(Gid::from_raw(new.gid)));
        fs::chownat(handle, c"", uid, gid, AtFlags::EMPTY_PATH)
            .map_err(Error::file("set the owner of", &self.path))?;
        match kind {
            FileType::Symlink => Ok(()),
            FileType::RegularFile => fs::fchmod(handle, mode),
            _ => fs::chmod(&path, mode),
        }
        .map_err(Error::file("set the mode of", &self.path))?;
        for (name, value) in &new.xattrs {
            match (fs::setxattr(&path, &name[..], value, XattrFlags::empty()), &mut self.skipped) {
                (Err(error), Some(skipped)) if UNSUPPORTED.contains(&error) => {
                    let has_room = skipped.len() < MAX_REPORTED_ATTRIBUTES;
                    skipped.extend(has_room.then(|| name.escape_ascii().to_string()));
                }
                (set, _) => set.map_err(Error::file("set an extended attribute of", &self.path))?,
            }
        }
        let time = |time: Time| Timespec { tv_sec: time.seconds, tv_nsec: time.nanos.into() };
        let times =
            Timestamps { last_access: time(new.accessed), last_modification: time(new.modified) };
        match kind {
            FileType::RegularFile => fs::futimens(handle, &times),
            _ => fs::utimensat(CWD, &path, &times, AtFlags::empty()),
        }
        .map_err(Error::file("set the times of", &self.path))
    }
}

impl Sink for Unpacker {
    /// Every call fails if the name exists, so nothing is written through an earlier entry.
    fn begin(&mut self, entry: &Entry<'_>) -> Result<(), Error> {
        entry.check(self.open.len())?;
        let Some((parent, _)) = self.open.last() else {
            let root = create_directory(CWD, &self.root);
            let root = root.map_err(Error::file("create", &self.root))?;
            self.open.push((root.into(), FileType::Directory));
            return Ok(());
        };
        let (parent, name) = (parent.as_fd(), Path::new(OsStr::from_bytes(entry.name)));
        self.digest.add(entry.name);
        self.path.push(name);
        let (created, kind) = match &entry.kind {
            Kind::Unchanged(_) => return Err(Error::Corrupt("a file has no contents")),
            Kind::HardLink => {
                fs::linkat(&self.links, entry.link_id.to_string(), parent, name, AtFlags::empty())
                    .map_err(Error::file("create the hard link", &self.path))?;
                self.path.pop();
                return Ok(());
            }
            Kind::Directory => (create_directory(parent, name), FileType::Directory),
            Kind::File => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
                (fs::openat(parent, name, flags, Mode::RUSR | Mode::WUSR), FileType::RegularFile)
            }
            Kind::Symlink(target) => {
                self.digest.add(target);
                let created = fs::symlinkat(&target[..], parent, name);
                (created.and_then(|()| pin(parent, name)), FileType::Symlink)
            }
            Kind::Special { file_type, device } => {
                let kind = FileType::from_raw_mode(*file_type);
                let created = fs::mknodat(parent, name, kind, Mode::empty(), *device);
                (created.and_then(|()| pin(parent, name)), kind)
            }
        };
        let handle = created.map_err(Error::file("create", &self.path))?;
        if entry.link_id != 0 {
            fs::linkat(parent, name, &self.links, entry.link_id.to_string(), AtFlags::empty())
                .map_err(Error::file("link", &self.path))?;
        }
        self.open.push((handle.into(), kind));
        Ok(())
    }

    fn data(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        let (file, _) = self.open.last().ok_or(Error::Corrupt("data belongs to no file"))?;
        file.write_all_at(bytes, offset).map_err(Error::file("write", &self.path))?;
        self.content.update(offset, bytes);
        let pending = self.content.end.saturating_sub(self.written_back);
        if pending >= WRITE_BACK_BYTES {
            // It starts the writes without waiting for them. `sync` reports their errors.
            let _ =
                fs::fadvise(file, self.written_back, NonZeroU64::new(pending), Advice::DontNeed);
            self.written_back = self.content.end;
        }
        Ok(())
    }

    fn end(&mut self, metadata: &Metadata) -> Result<(), Error> {
        metadata.check()?;
        let (handle, kind) = self.open.pop().ok_or(Error::Corrupt("an entry ends twice"))?;
        if kind == FileType::RegularFile {
            if metadata.size != self.content.end {
                handle.set_len(metadata.size).map_err(Error::file("write", &self.path))?;
            }
            self.digest.add_content(std::mem::take(&mut self.content), metadata.size);
            self.written_back = 0;
        }
        self.set_metadata(&handle, kind, metadata)?;
        self.path.pop();
        Ok(())
    }
}
