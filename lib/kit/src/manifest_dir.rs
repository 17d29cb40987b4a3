//! Reads and watches a directory of manifests: the static pods of a node, or the manifests of a
//! server.
//!
//! Removing a manifest deletes something, so a half-finished edit must never look like a removal.
//! A listing is taken only after the directory has been quiet for a moment, and a file that is
//! empty or still open for writing is an error, not a file without objects.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use nix::sys::inotify::{AddWatchFlags as Flags, WatchDescriptor};
use skiff_host::disk::Disks;

use crate::inotify::AsyncInotify;
use crate::{bounded, edge};

const EXTENSIONS: [&str; 3] = ["yaml", "yml", "json"];
const MAX_ENTRIES: usize = 1000;
const MAX_DEPTH: usize = 8;
const MAX_FILE_BYTES: usize = 16 << 20;
const MAX_TOTAL_BYTES: usize = 64 << 20;
/// Editors rename, create and write a file in several steps.
const QUIET_PERIOD: Duration = Duration::from_millis(300);
/// A file that changes all the time must not block the others.
const MAX_QUIET_PERIODS: usize = 20;
/// An error that persists is reported again before its Event expires.
const REPORT_INTERVAL: Duration = Duration::from_secs(1800);

/// The text of each manifest, by its path relative to the directory.
pub type Files = BTreeMap<String, io::Result<String>>;

pub struct ManifestDir {
    path: PathBuf,
    recursive: bool,
    inotify: AsyncInotify,
    /// The relative path of each watched directory and symbolic link.
    watches: HashMap<WatchDescriptor, PathBuf>,
    open_for_writing: HashSet<PathBuf>,
}

/// Creates a directory that only its owner can use, because its manifests run as root.
pub fn create(path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), fs::create_dir_all)?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Fails if the directory is missing, which is no reason to remove what its manifests created.
pub fn require(path: &Path) -> io::Result<()> {
    match fs::metadata(path) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Err(io::Error::other(
            "the directory is missing, so nothing is removed. Restore it or mount its disk, or \
             create it empty to remove everything that it defined",
        )),
        other => other.map(drop),
    }
}

/// Fails if the directory's disk is not mounted. Earlier releases created the file `marker` if the
/// directory was a mount point.
pub fn require_mounted(path: &Path, disks: &Disks, marker: &Path) -> io::Result<()> {
    if marker.exists() {
        // They took a btrfs subvolume for a mount point too. One that is mounted is recorded below.
        let device = |path: &Path| fs::metadata(path).ok().map(|dir| dir.dev());
        if device(path).is_none_or(|own| Some(own) == device(&path.join(".."))) {
            disks.expect(path)?;
        }
        fs::remove_file(marker)?;
    }
    disks.require(path).map_err(io::Error::other)
}

impl ManifestDir {
    /// The watch starts with the first [`read`](Self::read).
    pub fn new(path: &Path, recursive: bool) -> io::Result<Self> {
        let inotify = AsyncInotify::new()?;
        let (watches, open_for_writing) = Default::default();
        Ok(Self { path: path.to_owned(), recursive, inotify, watches, open_for_writing })
    }

    /// Fails if the listing would be incomplete.
    pub async fn read(&mut self) -> io::Result<Files> {
        let mut waits = 0;
        loop {
            self.drain_events();
            let mut files = self.read_once().await?;
            if !self.drain_events() || waits == MAX_QUIET_PERIODS {
                for name in &self.open_for_writing {
                    if let Some(text) = files.get_mut(&*name.to_string_lossy()) {
                        *text = Err(io::Error::other("the file is still open for writing"));
                    }
                }
                return Ok(files);
            }
            waits += 1;
            tokio::time::sleep(QUIET_PERIOD).await;
        }
    }

    /// Returns after a change or after `retry`, once the directory is quiet.
    pub async fn wait(&mut self, retry: Option<Duration>) {
        match retry {
            Some(delay) => drop(tokio::time::timeout(delay, self.changed()).await),
            None => self.changed().await,
        }
        for _ in 0..MAX_QUIET_PERIODS {
            tokio::time::sleep(QUIET_PERIOD).await;
            if !self.drain_events() {
                return;
            }
        }
    }

    async fn changed(&mut self) {
        loop {
            // It fails only while the runtime shuts down.
            if self.inotify.readable().await.is_err() {
                return std::future::pending().await;
            }
            if self.drain_events() {
                return;
            }
        }
    }

    /// True if an event may have changed the listing.
    fn drain_events(&mut self) -> bool {
        let mut changed = false;
        while let Ok(events) = self.inotify.read_events() {
            for event in events {
                if event.mask.contains(Flags::IN_Q_OVERFLOW) {
                    self.open_for_writing.clear();
                    changed = true;
                }
                let Some(watched) = self.watches.get(&event.wd) else { continue };
                let path = event.name.as_ref().map_or(watched.clone(), |name| watched.join(name));
                let is_write = event.mask.intersects(Flags::IN_MODIFY | Flags::IN_CLOSE_WRITE);
                if event.name.is_some() && (is_hidden(&path) || is_write && !is_manifest(&path)) {
                    continue;
                }
                changed = true;
                if event.mask.contains(Flags::IN_MODIFY) {
                    self.open_for_writing.insert(path);
                } else if !event.mask.contains(Flags::IN_ATTRIB) {
                    self.open_for_writing.remove(&path);
                }
            }
        }
        changed
    }

    async fn read_once(&mut self) -> io::Result<Files> {
        let (mut names, mut stale) = (Vec::new(), self.watches.keys().copied().collect());
        self.list(Path::new(""), &mut names, &mut stale, &mut 0)?;
        for watch in stale {
            self.watches.remove(&watch);
            // The kernel has already removed the watch of a deleted file.
            let _ = self.inotify.rm_watch(watch);
        }
        if names.is_empty() {
            return Ok(Files::new());
        }
        let root = self.path.clone();
        edge::blocking("manifests", root.display().to_string(), move || {
            let mut total_bytes = 0;
            let mut files = Files::new();
            for name in names {
                let text = read_file(&root.join(&name));
                total_bytes += text.as_ref().map_or(0, String::len);
                if total_bytes > MAX_TOTAL_BYTES {
                    let why = format!("the manifests are larger than {MAX_TOTAL_BYTES} bytes");
                    return Err(io::Error::other(why));
                }
                files.insert(name.to_string_lossy().into_owned(), text);
            }
            Ok(files)
        })
        .await?
    }

    /// Watches a directory before it lists it, so that no change is missed.
    fn list(
        &mut self,
        dir: &Path,
        names: &mut Vec<PathBuf>,
        stale: &mut HashSet<WatchDescriptor>,
        entries: &mut usize,
    ) -> io::Result<()> {
        stale.remove(&self.watch(dir)?);
        for entry in fs::read_dir(self.path.join(dir))? {
            let entry = entry?;
            let name = dir.join(entry.file_name());
            *entries += 1;
            if *entries > MAX_ENTRIES || name.components().count() > MAX_DEPTH {
                let why = format!("it has more than {MAX_ENTRIES} entries or {MAX_DEPTH} levels");
                return Err(io::Error::other(why));
            }
            if is_hidden(&name) {
                continue;
            }
            let is_link = entry.file_type()?.is_symlink();
            if entry.path().is_dir() {
                if self.recursive {
                    self.list(&name, names, stale, entries)?;
                }
            // A dangling link may stand for a directory of manifests, so it is an unreadable file.
            } else if is_manifest(&name) || is_link && !entry.path().exists() {
                if is_link && let Ok(watch) = self.watch(&name) {
                    stale.remove(&watch);
                }
                names.push(name);
            }
        }
        Ok(())
    }

    fn watch(&mut self, name: &Path) -> io::Result<WatchDescriptor> {
        let flags = Flags::IN_MODIFY
            | Flags::IN_CLOSE_WRITE
            | Flags::IN_ATTRIB
            | Flags::IN_CREATE
            | Flags::IN_DELETE
            | Flags::IN_MOVE
            | Flags::IN_DELETE_SELF
            | Flags::IN_MOVE_SELF;
        let watch = self.inotify.add_watch(&self.path.join(name), flags)?;
        self.watches.insert(watch, name.to_owned());
        Ok(watch)
    }
}

fn is_hidden(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"."))
}

fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|found| EXTENSIONS.iter().any(|e| found.eq_ignore_ascii_case(e)))
}

fn read_file(path: &Path) -> io::Result<String> {
    let text = bounded::read_text(path, MAX_FILE_BYTES)?;
    if text.is_empty() { Err(io::Error::other("the file is empty")) } else { Ok(text) }
}

/// Reports the errors of a directory in the log and as Events of the Node, without repeating them
/// at every retry.
pub struct Reporter {
    record_event: RecordEvent,
    reported: HashMap<String, Instant>,
}

/// Takes an Event's reason and message.
type RecordEvent = Box<dyn Fn(&str, &str) + Send + Sync>;

impl Reporter {
    pub fn new(record_event: impl Fn(&str, &str) + Send + Sync + 'static) -> Self {
        Self { record_event: Box::new(record_event), reported: HashMap::new() }
    }

    /// Takes all current errors, each with its Event reason.
    pub fn report(&mut self, errors: &[(&str, String)]) {
        let before = std::mem::take(&mut self.reported);
        for (reason, message) in errors {
            // YAML errors go on to quote the file, which may hold a Secret.
            let message = message.lines().next().unwrap_or_default();
            let last = before.get(message).copied().filter(|at| at.elapsed() < REPORT_INTERVAL);
            if last.is_none() {
                tracing::warn!(reason, "{message}");
                (self.record_event)(reason, message);
            }
            self.reported.insert(message.to_owned(), last.unwrap_or_else(Instant::now));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    async fn listing(dir: &mut ManifestDir) -> Vec<String> {
        let files = dir.read().await.expect("a listing").into_iter();
        let line = |(name, text): (String, io::Result<String>)| {
            format!("{name}: {}", text.unwrap_or_else(|why| why.to_string()))
        };
        files.map(line).collect()
    }

    #[tokio::test]
    async fn only_manifests_are_read() {
        let root = tempfile::tempdir().expect("a directory");
        fs::create_dir(root.path().join("sub")).expect("a directory");
        for name in ["a.yaml", "b.yml", "sub/c.json", ".d.yaml", "a.yaml~", "README"] {
            fs::write(root.path().join(name), "\u{feff}x").expect("a file");
        }
        let mut dir = ManifestDir::new(root.path(), true).expect("inotify");
        assert_eq!(listing(&mut dir).await, ["a.yaml: x", "b.yml: x", "sub/c.json: x"]);
        let mut dir = ManifestDir::new(root.path(), false).expect("inotify");
        assert_eq!(listing(&mut dir).await, ["a.yaml: x", "b.yml: x"]);
    }

    #[test]
    fn a_missing_directory_or_disk_is_an_error() {
        let root = tempfile::tempdir().expect("a directory");
        let (dir, marker) = (root.path().join("manifests"), root.path().join("mounted"));
        assert!(require(&dir).is_err_and(|why| why.to_string().contains("create it empty")));
        create(&dir).expect("a directory");
        require(&dir).expect("it exists");
        let disks = Disks::of(root.path());
        require_mounted(&dir, &disks, &marker).expect("it never was a mount point");
        fs::write(&marker, "").expect("the marker of an earlier release");
        for _ in 0..2 {
            let why = require_mounted(&dir, &disks, &marker).expect_err("not mounted");
            assert!(why.to_string().contains("which is not mounted") && !marker.exists(), "{why}");
        }
    }

    #[tokio::test]
    async fn an_unfinished_file_is_an_error() {
        let root = tempfile::tempdir().expect("a directory");
        let mut dir = ManifestDir::new(root.path(), false).expect("inotify");
        fs::write(root.path().join("a.yaml"), "").expect("a file");
        assert_eq!(listing(&mut dir).await, ["a.yaml: the file is empty"]);
        let mut file = fs::File::create(root.path().join("a.yaml")).expect("a file");
        file.write_all(b"half").expect("writes");
        assert_eq!(listing(&mut dir).await, ["a.yaml: the file is still open for writing"]);
        drop(file);
        dir.wait(None).await;
        assert_eq!(listing(&mut dir).await, ["a.yaml: half"]);
    }

    #[tokio::test]
    async fn a_missing_directory_is_not_an_empty_one() {
        let root = tempfile::tempdir().expect("a directory");
        let mut dir = ManifestDir::new(&root.path().join("none"), true).expect("inotify");
        assert!(dir.read().await.is_err());
    }
}
