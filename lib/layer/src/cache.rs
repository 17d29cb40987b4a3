//! The blobs that the local clusters of one user have downloaded or received. The README describes
//! the layout. Any file may be deleted or damaged at any time.

use std::fs::{self, File, FileTimes};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use skiff_host::file::{Survives, remove, replace};

use crate::blob::{self, Check};

pub const DEFAULT_MAX_BYTES: u64 = 10 << 30;
const RESERVE_BYTES: u64 = 256 << 20;
const BLOBS: &str = "blobs";
const NAMES: &str = "names";
const MAX_SIZE: &str = "max-size";
const TEXT_MAX_BYTES: u64 = 128;

#[derive(Debug, Clone)]
pub struct Cache {
    dir: PathBuf,
    /// Identifies the credentials that its content needs. Empty if it needs none.
    scope: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Blob,
    /// The last known digest of an image's name.
    Name,
    /// An image archive of an earlier release, or its lock.
    Archive,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub path: PathBuf,
    pub kind: Kind,
    pub size_bytes: u64,
    pub used_at: SystemTime,
    /// A cluster has a hard link to it, so deleting it frees no space yet.
    pub is_linked: bool,
}

impl Cache {
    pub fn new(dir: &Path) -> Self {
        Self { dir: dir.into(), scope: String::new() }
    }

    /// What is added through the result can be found only with the same `credentials`.
    pub fn with_credentials(self, credentials: String) -> Self {
        Self { scope: credentials, ..self }
    }

    fn blob_path(&self, scope: &str, digest: &str) -> io::Result<PathBuf> {
        let hex = blob::hex(digest)?;
        if scope.is_empty() {
            return Ok(self.dir.join(BLOBS).join(hex));
        }
        self.hashed_path(BLOBS, hex)
    }

    fn hashed_path(&self, subdir: &str, key: &str) -> io::Result<PathBuf> {
        let digest = blob::digest_of(format!("{key} {}", self.scope).as_bytes())?;
        Ok(self.dir.join(subdir).join(blob::hex(&digest)?))
    }

    fn create_dir(&self, subdir: &str) -> io::Result<PathBuf> {
        let dir = self.dir.join(subdir);
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&dir).map(|()| dir)
    }

    /// The path of an intact blob, which then counts as recently used.
    pub fn find(&self, digest: &str, check: Check) -> Option<PathBuf> {
        let mut paths = [&*self.scope, ""].into_iter().flat_map(|s| self.blob_path(s, digest));
        let path = paths.find(|path| blob::is_intact(path, digest, check))?;
        touch(&path).ok().map(|()| path)
    }

    /// Adds a verified blob if it fits. Call [`Cache::trim`] after the last one.
    pub fn add(&self, digest: &str, from: &Path) -> io::Result<()> {
        let (path, dir) = (self.blob_path(&self.scope, digest)?, self.create_dir(BLOBS)?);
        // The blob is copied if it is on another disk.
        let disk = rustix::fs::statvfs(&dir)?;
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize).saturating_sub(RESERVE_BYTES);
        if from.metadata()?.len() > self.max_bytes().min(free_bytes) {
            return Ok(());
        }
        blob::place(from, &path, &dir)?;
        touch(&path)
    }

    /// The digest that a name last referred to, and when that was.
    pub fn last_known(&self, name: &str) -> Option<(String, SystemTime)> {
        let path = self.hashed_path(NAMES, name).ok()?;
        let text = read_text(&path)?;
        // The check keeps a damaged record from naming another image.
        let (digest, check) = text.split_once(' ')?;
        let resolved_at = path.metadata().ok()?.modified().ok()?;
        (check == checksum(&path, digest).ok()?).then(|| (digest.to_owned(), resolved_at))
    }

    /// Records what a name refers to now, or forgets the name.
    pub fn set_last_known(&self, name: &str, digest: Option<&str>) -> io::Result<()> {
        let path = self.hashed_path(NAMES, name)?;
        let Some(digest) = digest else { return remove(&path) };
        self.create_dir(NAMES)?;
        fs::write(&path, format!("{digest} {}", checksum(&path, digest)?))
    }

    pub fn max_bytes(&self) -> u64 {
        let text = read_text(&self.dir.join(MAX_SIZE));
        text.and_then(|text| text.trim().parse().ok()).unwrap_or(DEFAULT_MAX_BYTES)
    }

    pub fn set_max_bytes(&self, bytes: u64) -> io::Result<()> {
        let path = self.create_dir("")?.join(MAX_SIZE);
        replace(&path, format!("{bytes}\n").as_bytes(), 0o644, Survives::PowerCut)
    }

    /// The files that skiff has made, least recently used first.
    pub fn entries(&self) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for (subdir, kind) in [(BLOBS, Kind::Blob), (NAMES, Kind::Name), ("", Kind::Archive)] {
            let files = match self.dir.join(subdir).read_dir() {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                files => files?,
            };
            for file in files {
                let path = file?.path();
                let Ok(metadata) = path.symlink_metadata() else { continue };
                if is_ours(&path, kind) && metadata.is_file() {
                    let used_at = metadata.accessed()?.max(metadata.modified()?);
                    let (size_bytes, is_linked) = (metadata.len(), metadata.nlink() > 1);
                    entries.push(Entry { path, kind, size_bytes, used_at, is_linked });
                }
            }
        }
        entries.sort_by_key(|entry| entry.used_at);
        Ok(entries)
    }

    /// Deletes the least recently used files that exceed the size limit.
    pub fn trim(&self) -> io::Result<()> {
        let entries = self.entries()?;
        excess(&entries, self.max_bytes()).iter().try_for_each(|entry| remove(&entry.path))
    }
}

/// The first entries, without which the others fit into `max_bytes`.
pub fn excess(entries: &[Entry], max_bytes: u64) -> &[Entry] {
    let mut kept_bytes = 0;
    let last = entries.iter().rposition(|entry| {
        kept_bytes += entry.size_bytes;
        kept_bytes > max_bytes
    });
    &entries[..last.map_or(0, |at| at + 1)]
}

fn is_ours(path: &Path, kind: Kind) -> bool {
    let stem = path.file_stem().unwrap_or_default().to_string_lossy();
    if kind != Kind::Archive {
        return blob::is_hex(stem.as_bytes());
    }
    let is_hash = |text: &str| text.len() == 16 && text.bytes().all(|b| b.is_ascii_hexdigit());
    path.extension().is_some_and(|end| end == "tar" || end == "lock" || end == "partial")
        && stem.rsplit_once('-').is_some_and(|(_, hash)| is_hash(hash))
}

fn checksum(path: &Path, digest: &str) -> io::Result<String> {
    let name = path.file_name().unwrap_or_default().as_encoded_bytes();
    Ok(blob::hex(&blob::digest_of(name.chain(digest.as_bytes()))?)?[..16].to_owned())
}

fn read_text(path: &Path) -> Option<String> {
    let file = File::open(path.is_file().then_some(path)?).ok()?;
    io::read_to_string(file.take(TEXT_MAX_BYTES)).ok()
}

/// Sets the access time, because the modification time is the seal.
fn touch(path: &Path) -> io::Result<()> {
    File::open(path)?.set_times(FileTimes::new().set_accessed(SystemTime::now()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{FileExt, PermissionsExt};
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    /// Adds a large blob, and returns its digest.
    fn add(cache: &Cache, byte: u8) -> String {
        let (content, path) = (vec![byte; 1 << 20], cache.dir.join("source"));
        let digest = blob::digest_of(&content[..]).expect("a digest");
        fs::write(&path, content).expect("written");
        cache.add(&digest, &path).and_then(|()| fs::remove_file(path)).expect("added");
        digest
    }

    #[test]
    fn content_that_needed_credentials_is_found_only_with_them() {
        let dir = tempfile::tempdir().expect("a directory");
        let user = |name: &str| Cache::new(dir.path()).with_credentials(name.into());
        let (public, private) = (add(&user(""), 1), add(&user("ann"), 2));
        user("ann").set_last_known("web:1", Some(&private)).expect("recorded");
        for (name, is_owner) in [("ann", true), ("bob", false), ("", false)] {
            assert!(user(name).find(&public, Check::Quick).is_some());
            assert_eq!(user(name).find(&private, Check::Quick).is_some(), is_owner);
            assert_eq!(user(name).last_known("web:1").is_some(), is_owner);
        }
    }

    #[test]
    fn a_damaged_blob_is_not_found() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = Cache::new(dir.path());
        for check in [Check::Quick, Check::Full] {
            let digest = add(&cache, 1);
            let path = cache.find(&digest, Check::Quick).expect("intact");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).expect("writable");
            let file = File::options().write(true).open(&path).expect("opened");
            let sealed_at = file.metadata().and_then(|file| file.modified()).expect("a time");
            file.write_all_at(b"x", 7).expect("written");
            if check == Check::Full {
                file.set_modified(sealed_at).expect("set");
            }
            assert_eq!(cache.find(&digest, check), None);
            assert_eq!(cache.find(&digest, Check::Quick), None);
        }
    }

    #[test]
    fn the_least_recently_used_files_are_deleted_first() {
        let dir = tempfile::tempdir().expect("a directory");
        let cache = Cache::new(dir.path());
        let digests = [1, 2, 3].map(|byte| add(&cache, byte));
        let [archive, foreign] =
            ["web_1.2-0123456789abcdef.tar", "mine.tar"].map(|name| dir.path().join(name));
        for path in [&archive, &foreign] {
            fs::write(path, "old").expect("written");
            let time = UNIX_EPOCH + Duration::from_secs(1);
            let times = FileTimes::new().set_accessed(time).set_modified(time);
            File::open(path).and_then(|file| file.set_times(times)).expect("set");
        }
        cache.find(&digests[0], Check::Quick).expect("cached");
        cache.set_max_bytes(2 << 20).and_then(|()| cache.trim()).expect("trimmed");
        let found = digests.map(|digest| cache.find(&digest, Check::Quick).is_some());
        assert_eq!((found, archive.exists(), foreign.exists()), ([true, false, true], false, true));
    }
}
