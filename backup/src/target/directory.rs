//! A directory as a target. A file is written under a temporary name, and renamed by its commit.

use std::fs::{DirBuilder, File, Metadata};
use std::io::{self, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags};
use rustix::io::Errno;
use skiff_host::file::{Pending, Survives};
use skiff_restic::FileInfo;

use super::{Entry, Upload};

const PARTIAL_PREFIX: &str = ".skiff-partial-";
/// On the disk of a server's data. By default, the kubelet evicts pods below 10%.
const RESERVE_PERCENT: u64 = 11;
const BUFFER_BYTES: usize = 128 << 10;

/// Its file is locked while it is being written.
struct Partial {
    out: BufWriter<Pending>,
    dir: PathBuf,
    name: String,
}

pub fn create(dir: &Path, name: &str) -> io::Result<Box<dyn Upload>> {
    Ok(Box::new(begin(dir, name)?))
}

/// Makes the new directories durable too.
fn create_private(dir: &Path) -> io::Result<()> {
    let missing: Vec<_> = dir.ancestors().take_while(|dir| !or_current(dir).exists()).collect();
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    missing.into_iter().try_for_each(skiff_host::file::sync_entry)
}

pub fn put(dir: &Path, path: &str, bytes: &[u8], may_replace: bool) -> io::Result<()> {
    let (mut partial, file) = (begin(dir, path)?, or_current(dir).join(path));
    partial.out.write_all(bytes).and_then(|()| partial.out.flush())?;
    let pending = partial.out.get_ref();
    pending.file().sync_all()?;
    create_private(skiff_host::file::parent(&file))?;
    let mut flags = RenameFlags::empty();
    flags.set(RenameFlags::NOREPLACE, !may_replace);
    match rustix::fs::renameat_with(CWD, pending.path(), CWD, &file, flags) {
        // NFS does not have the flag.
        Err(Errno::INVAL) if file.exists() => Err(io::ErrorKind::AlreadyExists.into()),
        Err(Errno::INVAL) => std::fs::rename(pending.path(), &file),
        renamed => Ok(renamed?),
    }?;
    skiff_host::file::sync_entry(&file)
}

/// Fails if `bytes` more would leave too little space for the pods of `data_dir`, or for a prune.
pub fn check_space(dir: &Path, data_dir: &Path, bytes: usize) -> io::Result<()> {
    let stat = nix::sys::statvfs::statvfs(or_current(dir)).ok();
    let Some(stat) = stat.filter(|stat| stat.blocks() > 0) else { return Ok(()) };
    let [free, total] = [stat.blocks_available(), stat.blocks()].map(|n| n * stat.fragment_size());
    let device = |dir: &Path| or_current(dir).metadata().ok().map(|found| found.dev());
    let is_shared = [device(data_dir), device(&data_dir.join("volumes"))].contains(&device(dir));
    let (reserve, why) = match is_shared {
        true => (total / 100 * RESERVE_PERCENT, "for the pods on this disk: use another disk"),
        false => (super::required_bytes(0, total), "to delete backups: delete older ones"),
    };
    if free >= reserve + bytes as u64 {
        return Ok(());
    }
    let (free, reserve) = (free >> 20, reserve.div_ceil(1 << 20));
    let message = format!(
        "the backup does not fit: {free} MiB are free, and it must leave {reserve} MiB {why}"
    );
    Err(io::Error::new(io::ErrorKind::StorageFull, message))
}

fn begin(dir: &Path, name: &str) -> io::Result<Partial> {
    let dir = or_current(dir).to_owned();
    create_private(&dir)?;
    remove_abandoned(&dir);
    let random = skiff_kit::tls::random_text(12).map_err(io::Error::other)?;
    let path = dir.join(format!("{PARTIAL_PREFIX}{random}"));
    let file = Pending::create(path, 0o600)?;
    // On a file system without locks, no file counts as abandoned.
    let _ = file.file().lock();
    let out = BufWriter::with_capacity(BUFFER_BYTES, file);
    Ok(Partial { out, dir, name: name.to_owned() })
}

/// Removes the partial files of processes that were killed. An empty one may be about to be locked.
fn remove_abandoned(dir: &Path) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().as_encoded_bytes().starts_with(PARTIAL_PREFIX.as_bytes())
            && entry.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.len() > 0)
            && File::options()
                .write(true)
                .open(entry.path())
                .is_ok_and(|file| file.try_lock().is_ok())
        {
            let _ = std::fs::remove_file(entry.path());
        }
    }
}

impl Write for Partial {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Upload for Partial {
    fn commit(self: Box<Self>) -> io::Result<()> {
        let pending = self.out.into_inner()?;
        // The lock must last until the file has its name.
        let _locked = pending.file().try_clone()?;
        pending.commit(&self.dir.join(&self.name), Survives::PowerCut)
    }
}

pub fn rename(file: &Path, dir: &Path, name: &str) -> io::Result<()> {
    std::fs::rename(file, dir.join(name))?;
    skiff_host::file::sync_entry(&dir.join(name))
}

pub fn open(dir: &Path, name: &str) -> io::Result<(Box<dyn Read + Send>, u64)> {
    let file = File::open(dir.join(name))?;
    let bytes = file.metadata()?.len();
    Ok((Box::new(BufReader::with_capacity(BUFFER_BYTES, file)), bytes))
}

pub fn open_range(path: &Path, range: Range<u64>) -> io::Result<(Box<dyn Read + Send>, u64)> {
    let mut file = File::open(path)?;
    let bytes = file.metadata()?.len().min(range.end).saturating_sub(range.start);
    file.seek(SeekFrom::Start(range.start))?;
    Ok((Box::new(file.take(bytes)), bytes))
}

/// Without hidden entries, and those that disappear meanwhile.
pub fn children(dir: &Path) -> io::Result<Vec<(String, Metadata)>> {
    let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    let files = match std::fs::read_dir(or_current(dir)) {
        Err(error) if is_missing(&error) => return Ok(Vec::new()),
        files => files?,
    };
    let mut children = Vec::new();
    for file in files {
        let file = file?;
        let name = file.file_name().into_string().ok().filter(|name| !name.starts_with('.'));
        match (name, file.path().metadata()) {
            // A prune must not mistake a file that cannot be examined for one that does not exist.
            (Some(_), Err(error)) if !is_missing(&error) && !file.path().is_symlink() => {
                return Err(error);
            }
            (name, metadata) => children.extend(name.zip(metadata.ok())),
        }
    }
    Ok(children)
}

pub fn list(dir: &Path) -> io::Result<Vec<Entry>> {
    let files = children(dir)?.into_iter().filter(|(_, found)| found.is_file());
    files
        .map(|(name, found)| Ok(Entry { name, bytes: found.len(), modified: found.modified()? }))
        .collect()
}

pub fn list_below(root: &Path, dir: &str) -> io::Result<Vec<FileInfo>> {
    let mut files = Vec::new();
    for (name, found) in children(&root.join(dir))? {
        let path = format!("{dir}/{name}");
        match found.is_dir() {
            true => files.extend(list_below(root, &path)?),
            false => files.push(FileInfo { path, bytes: found.len(), modified: found.modified()? }),
        }
    }
    Ok(files)
}

/// The order of removals must survive a power cut.
pub fn remove(root: &Path, path: &str) -> io::Result<()> {
    match std::fs::remove_file(root.join(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| skiff_host::file::sync_entry(&root.join(path))),
    }
}

pub fn is_remote(dir: &Path) -> bool {
    /// NFS, CIFS, SMB2 and Ceph, from statfs(2).
    const TYPES: [u32; 4] = [0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400];
    let stat = nix::sys::statfs::statfs(or_current(dir));
    stat.is_ok_and(|stat| TYPES.contains(&(stat.filesystem_type().0 as u32)))
}

fn or_current(dir: &Path) -> &Path {
    if dir.as_os_str().is_empty() { Path::new(".") } else { dir }
}
