//! A directory as a target. A file is written under a temporary name, and renamed by its commit.

use std::fs::{DirBuilder, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::{Entry, Upload};

const PARTIAL_PREFIX: &str = ".skiff-partial-";
const BUFFER_BYTES: usize = 128 << 10;

/// Its file is locked while it is being written.
struct Partial {
    out: BufWriter<File>,
    path: PathBuf,
    dir: PathBuf,
    name: String,
}

pub fn create(dir: &Path, name: &str) -> io::Result<Box<dyn Upload>> {
    let dir = or_current(dir).to_owned();
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    remove_abandoned(&dir);
    let random = skiff_kit::tls::random_text(12).map_err(io::Error::other)?;
    let path = dir.join(format!("{PARTIAL_PREFIX}{random}"));
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path)?;
    // On a file system without locks, no file counts as abandoned.
    let _ = file.lock();
    let out = BufWriter::with_capacity(BUFFER_BYTES, file);
    Ok(Box::new(Partial { out, path, dir, name: name.to_owned() }))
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
    fn commit(mut self: Box<Self>) -> io::Result<()> {
        self.out.flush()?;
        self.out.get_ref().sync_all()?;
        rename(&self.path, &self.dir, &self.name)
    }
}

pub fn rename(file: &Path, dir: &Path, name: &str) -> io::Result<()> {
    std::fs::rename(file, dir.join(name))?;
    skiff_host::file::sync_entry(&dir.join(name))
}

impl Drop for Partial {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.path);
    }
}

pub fn open(dir: &Path, name: &str) -> io::Result<(Box<dyn Read + Send>, u64)> {
    let file = File::open(dir.join(name))?;
    let bytes = file.metadata()?.len();
    Ok((Box::new(BufReader::with_capacity(BUFFER_BYTES, file)), bytes))
}

pub fn list(dir: &Path) -> io::Result<Vec<Entry>> {
    let files = match std::fs::read_dir(or_current(dir)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        files => files?,
    };
    let mut entries = Vec::new();
    for file in files {
        let file = file?;
        if let (Ok(name), Ok(metadata)) = (file.file_name().into_string(), file.path().metadata())
            && metadata.is_file()
            && !name.starts_with('.')
        {
            entries.push(Entry { name, bytes: metadata.len(), modified: metadata.modified()? });
        }
    }
    Ok(entries)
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
