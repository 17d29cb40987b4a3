//! Deleted `skiff-local` volumes, which stay on their disk for a while. Each volumes directory has its
//! own entries, and those on one file system give way together. The methods block, unless they are
//! async or say otherwise.
//!
//! ```text
//! <volumes>/.trash/ID/entry.json    a `TrashEntry`, written first
//! <volumes>/.trash/ID/data/         the volume's directory, moved here with one rename
//! <volumes>/.trash/ID.incomplete/   an entry that is being erased, or a staging directory
//! ```

mod exchange;
mod plan;
mod shrink;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use skiff_host::disk::NotMounted;
use skiff_host::disk_usage::{DiskUsage, disk_usage};
use skiff_host::file::{self, Survives};
use skiff_host::reclaimable::{self, device};
use skiff_host::{mounts, tree};
use skiff_kit::{bounded, edge};
use skiff_proto::model::PersistentVolume;
use skiff_proto::storage::{TRASH_DIR, TRASH_RETENTION, TrashEntry, parse_retention};
use skiff_proto::{ObjectMeta, Timestamp};
use tokio::sync::Notify;

use self::plan::{Candidate, Space};
use crate::config::{Config, Resource};
use crate::contents::{self, Contents};
use crate::{node_path, quota};

const ENTRY_FILE: &str = "entry.json";
const DATA_DIR: &str = "data";
const INCOMPLETE: &str = "incomplete";
const ID_CHARS: usize = 8;
pub const MAX_ENTRY_BYTES: usize = 1 << 20;
/// Between attempts to read a trash whose disk is not mounted.
const LOAD_RETRY: Duration = Duration::from_secs(60);

#[derive(Debug, thiserror::Error)]
pub enum TrashError {
    #[error(transparent)]
    NotMounted(#[from] NotMounted),
    #[error("the trash has no entry {0}")]
    NoEntry(String),
    #[error("{0} has too little free space for a volume of {1} bytes")]
    NoSpace(PathBuf, u64),
    #[error(transparent)]
    Archive(#[from] skiff_archive::Error),
    #[error("{0} {path}: {2}", path = .1.display())]
    Io(&'static str, PathBuf, io::Error),
}

impl TrashError {
    fn is_disk_full(&self) -> bool {
        let full = [ErrorKind::StorageFull, ErrorKind::QuotaExceeded];
        matches!(self, Self::Io(_, _, error) if full.contains(&error.kind()))
    }
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> TrashError {
    move |error| TrashError::Io(operation, path.to_owned(), error)
}

struct Stored {
    entry: TrashEntry,
    volumes_dir: PathBuf,
    device: u64,
    /// For an entry of this process, so that a step of the clock cannot make it expire early.
    stays_until: Option<Instant>,
    /// Counted once the disk is short of inodes.
    inodes: Option<u64>,
}

impl Stored {
    fn new(volumes_dir: &Path, entry: TrashEntry) -> Self {
        let stays_until = Instant::now().checked_add(retention_of(&entry));
        Self {
            entry,
            volumes_dir: volumes_dir.to_owned(),
            device: device(volumes_dir),
            stays_until,
            inodes: None,
        }
    }

    fn dir(&self) -> PathBuf {
        entry_dir(&self.volumes_dir, &self.entry.id)
    }

    /// True if it may be erased for space on this file system.
    fn gives_way_on(&self, device: u64) -> bool {
        self.device == device && !self.entry.pinned
    }

    fn candidate(&self, resource: Resource) -> Candidate<'_> {
        let usage = DiskUsage { bytes: self.entry.bytes, inodes: self.inodes.unwrap_or(0) };
        Candidate::new(&self.entry.volume, usage, resource)
    }
}

#[derive(Default)]
struct State {
    /// The volumes directories whose trash has been read.
    loaded: BTreeSet<PathBuf>,
    /// The oldest first.
    entries: Vec<Stored>,
    /// The directories of former entries, which are still to be erased.
    discarded: Vec<PathBuf>,
}

pub struct Trash {
    config: Arc<Config>,
    /// Held while files are erased, which can take minutes. It is locked before `state`.
    erasing: Mutex<()>,
    /// Held while entries are added, moved or discarded.
    state: Mutex<State>,
    /// Copies from `state`, for callers that must not wait for it. For each device with entries, this
    /// has one of its volumes directories and their total size.
    disks: Mutex<BTreeMap<u64, (PathBuf, u64)>>,
    has_entries: AtomicBool,
    changed: Notify,
}

impl Trash {
    pub fn new(config: Arc<Config>) -> Self {
        let (erasing, state, disks, has_entries, changed) = Default::default();
        Self { config, erasing, state, disks, has_entries, changed }
    }

    /// What purging everything would free on the file system of `dir`. Does not wait for other calls.
    pub fn bytes(&self, dir: &Path) -> u64 {
        let device = device(dir);
        self.disks.lock().get(&device).map_or(0, |(_, bytes)| *bytes)
    }

    /// Fails unless every disk can be read.
    pub fn list(&self) -> Result<Vec<TrashEntry>, TrashError> {
        let (entries, mut errors) = self.list_readable();
        errors.pop().map_or(Ok(entries), Err)
    }

    /// The entries, and an error for each volumes directory that is left out. Reads the disks again,
    /// because an administrator may have changed them.
    pub fn list_readable(&self) -> (Vec<TrashEntry>, Vec<TrashError>) {
        let (mut state, mut errors) = (self.state.lock(), BTreeMap::new());
        for dir in self.volumes_dirs() {
            errors.extend(self.load(&mut state, &dir).err().map(|error| (dir, error)));
        }
        let stored =
            state.entries.iter().filter(|stored| !errors.contains_key(&stored.volumes_dir));
        (stored.map(|stored| stored.entry.clone()).collect(), errors.into_values().collect())
    }

    /// The directory with the files of an entry.
    pub fn data(&self, id: &str) -> Result<PathBuf, TrashError> {
        let state = self.lock();
        Ok(state.entries[find(&state, id)?].dir().join(DATA_DIR))
    }

    /// Takes the directory of a deleted volume. It is erased instead if it is empty, if the trash is
    /// off for it, or if the disk is too full to record it. Returns the ID of the new entry.
    pub fn put(&self, volume: &PersistentVolume, dir: &Path) -> Result<Option<String>, TrashError> {
        self.put_as(volume, dir, false)
    }

    /// Like [`Self::put`], for the directory of a volume that is on another node.
    pub fn put_moved(&self, volume: &PersistentVolume, dir: &Path) -> Result<(), TrashError> {
        self.put_as(volume, dir, true).map(drop)
    }

    fn put_as(
        &self,
        volume: &PersistentVolume,
        dir: &Path,
        moved: bool,
    ) -> Result<Option<String>, TrashError> {
        let retention = self.retention(volume);
        if !retention.is_zero() && !dir.is_symlink() && has_files(dir)? {
            let usage = disk_usage(dir);
            let contents = Contents { bytes: usage.bytes, modified: contents::last_write(dir) };
            let mut may_retry = true;
            loop {
                let entry = new_entry(volume, contents, retention)?;
                let entry = TrashEntry { replaced: moved, moved, ..entry };
                let added = self.add(file::parent(dir), entry, dir);
                match added {
                    Err(error) if error.is_disk_full() && self.erase_for(volume, usage, dir) => {}
                    // Another thread may have freed the space.
                    Err(error) if error.is_disk_full() && may_retry => may_retry = false,
                    Err(error) if error.is_disk_full() => {
                        tracing::warn!("erasing a deleted volume at once: {error}");
                        break;
                    }
                    added => return added.map(Some),
                }
            }
        }
        erase_dir(dir, dir).map(|()| None)
    }

    /// Takes a directory that no volume uses, whatever the retention. Returns the ID of the new entry.
    pub fn put_pinned(&self, volume: &PersistentVolume, dir: &Path) -> Result<String, TrashError> {
        // The files that an undelete of this entry replaces stay for that time.
        let retention = self.retention(volume).max(crate::config::TRASH_RETENTION);
        let entry = new_entry(volume, Contents::of(dir), retention)?;
        self.add(file::parent(dir), TrashEntry { pinned: true, replaced: true, ..entry }, dir)
    }

    /// Adds a copy of another node's entry from its archive, and returns the new ID.
    pub fn receive(
        &self,
        volumes_dir: &Path,
        from: TrashEntry,
        archive: &mut dyn Read,
    ) -> Result<String, TrashError> {
        self.add_copy(volumes_dir, from, |data| Ok(skiff_archive::unpack(archive, data).map(drop)?))
    }

    /// `create` creates the directory with the entry's files.
    fn add_copy(
        &self,
        volumes_dir: &Path,
        from: TrashEntry,
        create: impl FnOnce(&Path) -> Result<(), TrashError>,
    ) -> Result<String, TrashError> {
        let contents = Contents { bytes: from.bytes, modified: from.modified };
        let entry = new_entry(&from.volume, contents, retention_of(&from))?;
        self.reserve_except(volumes_dir, from.bytes, &from.id)?;
        let entry = TrashEntry { replaced: from.replaced, moved: from.moved, ..entry };
        self.with_staging(volumes_dir, |staging| {
            let data = staging.join(DATA_DIR);
            create(&data)?;
            skiff_archive::sync(staging)?;
            self.add(volumes_dir, entry, &data)
        })
    }

    /// Calls `work` with a new directory on the disk of `volumes_dir`. The directory is erased
    /// afterwards, or at the next start.
    pub fn with_staging<T, E: From<TrashError>>(
        &self,
        volumes_dir: &Path,
        work: impl FnOnce(&Path) -> Result<T, E>,
    ) -> Result<T, E> {
        drop(self.lock_loaded(volumes_dir)?);
        let staging = entry_dir(volumes_dir, &new_id()?).with_extension(INCOMPLETE);
        create_private(&staging)?;
        let result = work(&staging);
        tree::remove(&staging).map_err(failed("remove", &staging)).unwrap_or_else(warn);
        result
    }

    pub fn purge(&self, id: &str) -> Result<(), TrashError> {
        let (erasing, mut state) = (self.lock_erasing(), self.lock());
        let at = find(&state, id)?;
        self.discard(&mut state, at)?;
        drop(state);
        self.erase_discarded(&erasing).map(drop)
    }

    /// Runs `work` on another thread, unless the trash is empty.
    pub async fn unless_empty(self: &Arc<Self>, work: impl FnOnce(&Self) + Send + 'static) {
        if self.has_entries.load(Ordering::Relaxed) {
            self.on_other_thread(work).await;
        }
    }

    /// Erases what has expired, and more entries while the disk is short of space. Returns when
    /// to do that again, which is never for an empty trash.
    pub fn collect(&self) -> Option<Duration> {
        let erasing = self.lock_erasing();
        let mut state = self.lock();
        let retry = (!self.volumes_dirs().is_subset(&state.loaded)).then_some(LOAD_RETRY);
        let (now, steady_now) = (SystemTime::now(), Instant::now());
        let has_expired = |stored: &Stored| {
            !stored.entry.pinned
                && stored.entry.expires.system_time() <= now
                && stored.stays_until.is_none_or(|until| until <= steady_now)
        };
        while let Some(at) = state.entries.iter().position(has_expired) {
            tracing::info!("erasing {}, which has expired", state.entries[at].entry);
            self.discard(&mut state, at).unwrap_or_else(warn);
        }
        drop(state);
        self.erase_discarded(&erasing).map_or_else(warn, drop);
        drop(erasing);
        self.relieve_disk();
        let available = self.watched_dirs().into_iter().map(|dir| space(&dir, Resource::Storage));
        let interval = available.map(|space| plan::check_interval(space.available)).min();
        interval.filter(|_| self.has_entries.load(Ordering::Relaxed)).or(retry)
    }

    /// Collects for as long as the kubelet runs.
    pub async fn collect_forever(self: &Arc<Self>) {
        loop {
            match self.on_other_thread(Self::collect).await.unwrap_or(Some(LOAD_RETRY)) {
                Some(wait) => drop(tokio::time::timeout(wait, self.changed.notified()).await),
                None => self.changed.notified().await,
            }
        }
    }

    /// Returns `None` after a panic, which is logged.
    pub async fn on_other_thread<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let trash = self.clone();
        edge::blocking("kubelet-volume", "trash".into(), move || work(&trash)).await.ok()
    }

    fn volumes_dirs(&self) -> BTreeSet<PathBuf> {
        let used = node_path::used(&self.config.root_dir);
        used.iter()
            .map(|used| used.volumes_dir())
            .chain([self.config.volumes_dir.clone()])
            .collect()
    }

    /// The default volumes directory, and one on each disk that has entries.
    fn watched_dirs(&self) -> BTreeSet<PathBuf> {
        let disks = self.disks.lock();
        disks
            .values()
            .map(|(dir, _)| dir.clone())
            .chain([self.config.volumes_dir.clone()])
            .collect()
    }

    fn retention(&self, volume: &PersistentVolume) -> Duration {
        let own =
            volume.spec.csi.as_ref().and_then(|csi| csi.volume_attributes.get(TRASH_RETENTION));
        own.and_then(|text| parse_retention(text)).unwrap_or(self.config.trash_retention)
    }

    fn lock_erasing(&self) -> MutexGuard<'_, ()> {
        self.erasing.lock()
    }

    /// The first call that finds a disk mounted reads it.
    fn lock(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        for dir in &(&self.volumes_dirs() - &state.loaded) {
            // The callers that need this directory report the error.
            let _ = self.load(&mut state, dir);
        }
        state
    }

    /// Fails unless the trash of `volumes_dir` has been read.
    fn lock_loaded(&self, volumes_dir: &Path) -> Result<MutexGuard<'_, State>, TrashError> {
        let mut state = self.lock();
        if !state.loaded.contains(volumes_dir) {
            self.load(&mut state, volumes_dir)?;
        }
        Ok(state)
    }

    fn load(&self, state: &mut State, volumes_dir: &Path) -> Result<(), TrashError> {
        let (dir, device) = (volumes_dir.join(TRASH_DIR), device(volumes_dir));
        self.config.disks().require(volumes_dir)?;
        let is_own = volumes_dir == self.config.volumes_dir
            || node_path::used(&self.config.root_dir)
                .iter()
                .any(|used| used.volumes_dir() == volumes_dir && used.is_own());
        let paths = if is_own { children(&dir) } else { Ok(Vec::new()) };
        let mut entries = Vec::new();
        for path in paths.map_err(failed("list", &dir))? {
            let id = path.file_stem().and_then(|id| id.to_str()).filter(|id| is_id(id));
            let Some(id) = id else { continue };
            if let Some(extension) = path.extension() {
                // Later, this process may be working on it.
                if extension == INCOMPLETE && !state.loaded.contains(volumes_dir) {
                    state.discarded.push(path);
                }
            } else if path.join(DATA_DIR).try_exists().is_ok_and(|exists| !exists) {
                tree::remove(&path).map_err(failed("remove", &path)).unwrap_or_else(warn);
            } else {
                let known = state.entries.iter().find(|stored| stored.entry.id == id);
                let stays_until = known.and_then(|stored| stored.stays_until);
                let inodes = known.and_then(|stored| stored.inodes);
                let (entry, volumes_dir) = (self.read_entry(&path, id), volumes_dir.to_owned());
                entries.push(Stored { entry, volumes_dir, device, stays_until, inodes });
            }
        }
        state.entries.retain(|stored| stored.volumes_dir != volumes_dir);
        state.entries.extend(entries);
        state.entries.sort_by_key(|stored| (stored.entry.deleted.unix(), stored.stays_until));
        state.loaded.insert(volumes_dir.to_owned());
        self.publish(state);
        Ok(())
    }

    /// A damaged record is no reason to erase the data. It gets an entry without a claim.
    fn read_entry(&self, dir: &Path, id: &str) -> TrashEntry {
        let path = dir.join(ENTRY_FILE);
        let read = bounded::read(&path, MAX_ENTRY_BYTES)
            .and_then(|json| Ok(serde_json::from_slice(&json)?));
        let entry = read.unwrap_or_else(|error| {
            tracing::warn!("cannot read {}: {error}", path.display());
            let moved = fs::metadata(dir).and_then(|dir| dir.modified());
            let deleted = moved.unwrap_or_else(|_| SystemTime::now());
            TrashEntry {
                deleted: Timestamp::seconds(deleted),
                expires: Timestamp::seconds(deleted + self.config.trash_retention),
                bytes: disk_usage(&dir.join(DATA_DIR)).bytes,
                ..TrashEntry::default()
            }
        });
        TrashEntry { id: id.to_owned(), ..entry }
    }

    fn publish(&self, state: &State) {
        let mut disks = BTreeMap::new();
        let erasable = state.entries.iter().filter(|stored| !stored.entry.pinned);
        for Stored { entry, volumes_dir, device, .. } in erasable {
            let (_, bytes) = disks.entry(*device).or_insert_with(|| (volumes_dir.clone(), 0));
            *bytes = entry.bytes.saturating_add(*bytes);
        }
        let bytes_by_device = disks.iter().map(|(device, (_, bytes))| (*device, *bytes));
        reclaimable::set(&self.config.volumes_dir, bytes_by_device.collect());
        let has_entries = !disks.is_empty() || !state.discarded.is_empty();
        *self.disks.lock() = disks;
        self.has_entries.store(has_entries, Ordering::Relaxed);
        if has_entries {
            self.changed.notify_one();
        }
    }

    /// Moves `dir` into the trash of `volumes_dir`. After an error, it is where it was.
    fn add(&self, volumes_dir: &Path, entry: TrashEntry, dir: &Path) -> Result<String, TrashError> {
        let (mut state, id) = (self.lock_loaded(volumes_dir)?, entry.id.clone());
        let data = entry_dir(volumes_dir, &id).join(DATA_DIR);
        write_entry(volumes_dir, &entry, dir)?;
        fs::rename(dir, &data)
            .map_err(failed("move the data to", &data))
            .inspect_err(|_| drop(tree::remove(file::parent(&data))))?;
        state.entries.push(Stored::new(volumes_dir, entry));
        self.publish(&state);
        file::sync_entry(&data)
            .and_then(|()| file::sync_entry(dir))
            .map_err(failed("sync", &data))?;
        Ok(id)
    }

    /// Renames an entry, so that a half-erased volume can never be undeleted.
    fn discard(&self, state: &mut State, at: usize) -> Result<(), TrashError> {
        let home = state.entries.remove(at).dir();
        let doomed = home.with_extension(INCOMPLETE);
        let renamed = fs::rename(&home, &doomed).or_else(|error| match error.kind() {
            // The new name may need a block. Without its record, an entry names no claim.
            ErrorKind::StorageFull => {
                file::remove(&home.join(ENTRY_FILE)).and_then(|()| fs::rename(&home, &doomed))
            }
            _ => Err(error),
        });
        let renamed = renamed.and_then(|()| file::sync_entry(&doomed));
        state.discarded.extend(renamed.is_ok().then_some(doomed));
        self.publish(state);
        renamed.map_err(failed("erase", &home))
    }

    /// Returns false if nothing was discarded. The next start retries what fails.
    fn erase_discarded(&self, _erasing: &MutexGuard<'_, ()>) -> Result<bool, TrashError> {
        let dirs = self.lock().discarded.clone();
        if dirs.is_empty() {
            return Ok(false);
        }
        let erased: Vec<_> = dirs.iter().map(|dir| erase_dir(dir, &dir.join(DATA_DIR))).collect();
        let mut state = self.lock();
        state.discarded.retain(|dir| !dirs.contains(dir));
        self.publish(&state);
        erased.into_iter().collect::<Result<(), _>>().map(|()| true)
    }
}

fn entry_dir(volumes_dir: &Path, id: &str) -> PathBuf {
    volumes_dir.join(TRASH_DIR).join(id)
}

/// Writes the record of an entry whose data will come from `dir`.
fn write_entry(volumes_dir: &Path, entry: &TrashEntry, dir: &Path) -> Result<(), TrashError> {
    // A rename would take the mount along, and its entry could never be erased.
    let table = mounts::MountTable::read().map_err(failed("remove", dir))?;
    if let Some(mounted) =
        table.first_inside(dir).or_else(|| table.has(dir).then(|| dir.to_owned()))
    {
        let why = format!("{} is mounted there: unmount it first", mounted.display());
        return Err(failed("remove", dir)(io::Error::other(why)));
    }
    let home = entry_dir(volumes_dir, &entry.id);
    let record = home.join(ENTRY_FILE);
    let written = create_private(&home).and_then(|()| {
        let json = serde_json::to_vec(entry).map_err(io::Error::from);
        json.and_then(|json| file::replace(&record, &json, 0o600, Survives::PowerCut))
            .and_then(|()| file::sync_entry(&home))
            .map_err(failed("write", &record))
    });
    written.inspect_err(|_| drop(tree::remove(&home)))
}

/// `data` is the volume's directory, which is `dir` or inside it.
fn erase_dir(dir: &Path, data: &Path) -> Result<(), TrashError> {
    let project = quota::project(data);
    tree::remove(dir).map_err(failed("remove", dir))?;
    free_quota(file::parent(dir), project)
}

fn free_quota(beside: &Path, project: u32) -> Result<(), TrashError> {
    quota::free(beside, project).map_err(failed("free a quota in", beside))
}

fn space(dir: &Path, resource: Resource) -> Space {
    let Some(disk) = dir.ancestors().find_map(|dir| nix::sys::statvfs::statvfs(dir).ok()) else {
        return Space::default();
    };
    let (available, capacity, unit) = match resource {
        Resource::Inodes => (disk.files_available(), disk.files(), 1),
        Resource::Storage => (disk.blocks_available(), disk.blocks(), disk.fragment_size()),
    };
    let amount = |count: u64| i64::try_from(count.saturating_mul(unit)).unwrap_or(i64::MAX);
    Space { available: amount(available), capacity: amount(capacity) }
}

fn warn(error: TrashError) {
    tracing::warn!("{error}");
}

fn find(state: &State, id: &str) -> Result<usize, TrashError> {
    let at = state.entries.iter().position(|stored| stored.entry.id == id);
    at.ok_or_else(|| TrashError::NoEntry(id.to_owned()))
}

fn is_id(name: &str) -> bool {
    name.len() == ID_CHARS && name.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

fn children(folder: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(folder) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(why) => Err(why),
    }
}

fn has_files(dir: &Path) -> Result<bool, TrashError> {
    match fs::read_dir(dir) {
        Ok(mut files) => Ok(files.next().is_some()),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
            Ok(false)
        }
        Err(error) => Err(failed("list", dir)(error)),
    }
}

fn create_private(dir: &Path) -> Result<(), TrashError> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed("create", dir))
}

fn retention_of(entry: &TrashEntry) -> Duration {
    let seconds = entry.expires.unix().saturating_sub(entry.deleted.unix());
    Duration::from_secs(seconds.max(0).unsigned_abs())
}

fn new_id() -> Result<String, TrashError> {
    let id = skiff_kit::tls::random_text(ID_CHARS).map_err(io::Error::other);
    id.map_err(failed("name an entry in", Path::new(TRASH_DIR)))
}

fn new_entry(
    volume: &PersistentVolume,
    contents: Contents,
    retention: Duration,
) -> Result<TrashEntry, TrashError> {
    let metadata = ObjectMeta { name: volume.metadata.name.clone(), ..ObjectMeta::default() };
    let now = SystemTime::now();
    Ok(TrashEntry {
        id: new_id()?,
        volume: PersistentVolume { metadata, spec: volume.spec.clone(), ..Default::default() },
        deleted: Timestamp::seconds(now),
        expires: Timestamp::seconds(now + retention),
        bytes: contents.bytes,
        modified: contents.modified,
        replaced: false,
        moved: false,
        pinned: false,
    })
}
