//! Deleted `skiff-local` volumes, which stay on their disk for a while. The methods block, unless
//! they are async or say otherwise.
//!
//! ```text
//! <volumes>/.trash/ID/entry.json    a `TrashEntry`, written first
//! <volumes>/.trash/ID/data/         the volume's directory, moved here with one rename
//! <volumes>/.trash/ID.incomplete/   an entry that is being erased or received
//! ```

mod plan;
#[cfg(test)]
mod tests;

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use parking_lot::{Mutex, MutexGuard};
use skiff_host::disk::NotMounted;
use skiff_host::file::{self, Survives};
use skiff_host::tree;
use skiff_proto::model::PersistentVolume;
use skiff_proto::storage::{TRASH_DIR, TRASH_RETENTION, TrashEntry, parse_retention};
use skiff_proto::{ObjectMeta, Timestamp};
use tokio::sync::Notify;

use self::plan::Space;
use super::quota;
use crate::config::Config;
use crate::config::eviction::{Resource, Signal, Threshold};
use crate::host::disk_usage::disk_usage;
use crate::host::{bounded, edge, mounts};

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
    /// For an entry of this process, so that a step of the clock cannot make it expire early.
    stays_until: Option<Instant>,
}

impl Stored {
    fn new(entry: TrashEntry) -> Self {
        Self { stays_until: Instant::now().checked_add(retention_of(&entry)), entry }
    }
}

#[derive(Default)]
struct State {
    is_loaded: bool,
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
    /// Copies from `state`, for callers that must not wait for it.
    bytes: AtomicU64,
    has_entries: AtomicBool,
    changed: Notify,
}

impl Trash {
    pub fn new(config: Arc<Config>) -> Self {
        let (erasing, state, bytes, has_entries, changed) = Default::default();
        Self { config, erasing, state, bytes, has_entries, changed }
    }

    /// What purging everything would free. Does not block.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Reads the disk again, because an administrator may have changed it.
    pub fn list(&self) -> Result<Vec<TrashEntry>, TrashError> {
        let mut state = self.lock()?;
        self.load(&mut state)?;
        Ok(state.entries.iter().map(|stored| stored.entry.clone()).collect())
    }

    /// The directory with the files of an entry.
    pub fn data(&self, id: &str) -> Result<PathBuf, TrashError> {
        let state = self.lock()?;
        find(&state, id)?;
        Ok(self.data_dir(id))
    }

    /// Takes the directory of a deleted volume. It is erased instead if it is empty, if the trash is
    /// off for it, or if the disk is too full to record it. Returns the ID of the new entry.
    pub fn put(&self, volume: &PersistentVolume, dir: &Path) -> Result<Option<String>, TrashError> {
        let retention = self.retention(volume);
        if !retention.is_zero() && !dir.is_symlink() && has_files(dir)? {
            let bytes = disk_usage(dir).bytes;
            loop {
                let added = self.add(new_entry(volume, bytes, retention)?, dir);
                match added {
                    Err(error)
                        if error.is_disk_full() && self.erase_oldest(&|| true, &|_| true) => {}
                    Err(error) if error.is_disk_full() => {
                        tracing::warn!("erasing a deleted volume at once: {error}");
                        break;
                    }
                    added => return added.map(Some),
                }
            }
        }
        self.erase_dir(dir, dir).map(|()| None)
    }

    /// Moves an entry's data to `dir`, the directory of `volume`. Files that are already there become
    /// a new entry, whose ID is returned. A failure or a crash at any point keeps both.
    ///
    /// `guard` runs the move, and may refuse to. The move does not wait for the disk.
    pub fn take<E: From<TrashError>>(
        &self,
        id: &str,
        (volume, dir): (&PersistentVolume, &Path),
        guard: impl FnOnce(&dyn Fn() -> Result<(), TrashError>) -> Result<(), E>,
    ) -> Result<Option<String>, E> {
        let bytes = disk_usage(dir).bytes;
        let (mut state, mut replaced) = (self.lock()?, None);
        let taken = &state.entries[find(&state, id)?].entry;
        if has_files(dir)? {
            // The current files are kept even if the trash is off for their volume.
            let retention = self.retention(volume).max(retention_of(taken));
            let entry = TrashEntry { replaced: true, ..new_entry(volume, bytes, retention)? };
            self.write_entry(&entry, dir)?;
            replaced = Some(entry.id.clone());
            state.entries.push(Stored::new(entry));
        }
        let (data, project) = (self.data_dir(id), quota::project(dir));
        let aside = replaced.as_ref().map(|id| self.data_dir(id));
        guard(&|| {
            if let Some(aside) = &aside {
                fs::rename(dir, aside).map_err(failed("move the data to", aside))?;
            }
            // It replaces an empty directory, but none that has files.
            let moved = fs::rename(&data, dir).map_err(failed("move the data to", dir));
            if let (Err(_), Some(aside)) = (&moved, &aside) {
                // If this fails too, both copies are in the trash.
                let _ = fs::rename(aside, dir);
            }
            moved
        })
        .inspect_err(|_| drop(self.load(&mut state)))?;
        file::sync_entry(dir).map_err(failed("sync", dir))?;
        match &aside {
            Some(aside) => file::sync_entry(aside).map_err(failed("sync", aside))?,
            None => self.free_quota(project)?,
        }
        // This removes the entry, which has no data now.
        self.load(&mut state)?;
        Ok(replaced)
    }

    /// Adds a copy of another node's entry from its archive, and returns the new ID.
    pub fn receive(&self, from: TrashEntry, archive: &mut dyn Read) -> Result<String, TrashError> {
        let entry = new_entry(&from.volume, from.bytes, retention_of(&from))?;
        let entry = TrashEntry { replaced: from.replaced, ..entry };
        // With less, the copy would be erased for space as soon as it is complete.
        let capacity = self.space(Resource::Storage).capacity;
        let reserve = plan::reserve(Resource::Storage, capacity, &self.thresholds());
        drop(self.lock()?);
        if capacity > 0
            && !self.make_room(entry.bytes.saturating_add(reserve.unsigned_abs()), |_| true)
        {
            return Err(TrashError::NoSpace(self.config.volumes_dir.clone(), entry.bytes));
        }
        let staging = self.entry_dir(&entry.id).with_extension(INCOMPLETE);
        let unpacked = staging.join(DATA_DIR);
        let receive = || {
            create_private(&staging)?;
            skiff_archive::unpack(archive, &unpacked)?;
            skiff_archive::sync(&staging)?;
            self.add(entry, &unpacked)
        };
        let received = receive();
        let removed = tree::remove(&staging).map_err(failed("remove", &staging));
        received.and_then(|id| removed.map(|()| id))
    }

    pub fn purge(&self, id: &str) -> Result<(), TrashError> {
        let erasing = self.lock_erasing();
        self.lock().and_then(|mut state| {
            let at = find(&state, id)?;
            self.discard(&mut state, at)
        })?;
        self.erase_discarded(&erasing).map(drop)
    }

    /// Erases the oldest entries that `may_go` accepts, until the disk has `bytes` available. If all
    /// of them together are too small for that, it erases none and returns false.
    pub fn make_room(&self, bytes: u64, may_go: impl Fn(&TrashEntry) -> bool) -> bool {
        let missing = || bytes.saturating_sub(self.available_bytes());
        let would_help = || {
            let Ok(state) = self.lock() else { return false };
            let entries = state.entries.iter().map(|stored| &stored.entry);
            let sizes = entries.filter(|entry| may_go(entry)).map(|entry| entry.bytes);
            (1..=sizes.fold(0, u64::saturating_add)).contains(&missing())
        };
        while missing() > 0 && self.erase_oldest(&would_help, &may_go) {}
        missing() == 0
    }

    /// Frees `bytes` more, if the trash is on the same file system as the images.
    pub fn make_room_for_images(&self, bytes: u64) {
        if self.config.eviction.image_dir.as_ref().is_some_and(|dir| self.shares_disk(dir)) {
            self.make_room(self.available_bytes().saturating_add(bytes), |_| true);
        }
    }

    /// Erases the oldest entries while the disk is short of space. It is quick if the disk is not.
    /// Afterwards, [`Self::bytes`] includes the entries from before a restart.
    pub fn relieve_disk(&self) {
        if !self.has_entries.load(Ordering::Relaxed) {
            // `collect` retries a trash that cannot be read.
            drop(self.lock());
        }
        let is_short = || self.is_short_of_space();
        while is_short() && self.erase_oldest(&is_short, &|_| true) {}
    }

    /// Runs `work` on another thread, unless the trash is empty.
    pub async fn unless_empty(self: &Arc<Self>, work: impl FnOnce(&Self) + Send + 'static) {
        if self.has_entries.load(Ordering::Relaxed) {
            self.on_other_thread(work).await;
        }
    }

    /// Erases what has expired, and the oldest entries while the disk is short of space. Returns when
    /// to do that again, which is never for an empty trash.
    pub fn collect(&self) -> Option<Duration> {
        let erasing = self.lock_erasing();
        let Ok(mut state) = self.lock() else { return Some(LOAD_RETRY) };
        let (now, steady_now) = (SystemTime::now(), Instant::now());
        let has_expired = |stored: &Stored| {
            stored.entry.expires.system_time() <= now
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
        let available = || self.space(Resource::Storage).available;
        self.has_entries.load(Ordering::Relaxed).then(|| plan::check_interval(available()))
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

    fn dir(&self) -> PathBuf {
        self.config.volumes_dir.join(TRASH_DIR)
    }

    fn entry_dir(&self, id: &str) -> PathBuf {
        self.dir().join(id)
    }

    fn data_dir(&self, id: &str) -> PathBuf {
        self.entry_dir(id).join(DATA_DIR)
    }

    fn retention(&self, volume: &PersistentVolume) -> Duration {
        let own =
            volume.spec.csi.as_ref().and_then(|csi| csi.volume_attributes.get(TRASH_RETENTION));
        own.and_then(|text| parse_retention(text)).unwrap_or(self.config.trash_retention)
    }

    fn lock_erasing(&self) -> MutexGuard<'_, ()> {
        self.erasing.lock()
    }

    /// The first call that finds the disk mounted reads it.
    fn lock(&self) -> Result<MutexGuard<'_, State>, TrashError> {
        let mut state = self.state.lock();
        if !state.is_loaded {
            self.load(&mut state)?;
            state.is_loaded = true;
        }
        Ok(state)
    }

    fn load(&self, state: &mut State) -> Result<(), TrashError> {
        let dir = self.dir();
        self.config.disks().require(&self.config.volumes_dir)?;
        let mut entries = Vec::new();
        for path in super::children(&dir).map_err(failed("list", &dir))? {
            let id = path.file_stem().and_then(|id| id.to_str()).filter(|id| is_id(id));
            let Some(id) = id else { continue };
            if let Some(extension) = path.extension() {
                // Later, this process may be working on it.
                if extension == INCOMPLETE && !state.is_loaded {
                    state.discarded.push(path);
                }
            } else if path.join(DATA_DIR).try_exists().is_ok_and(|exists| !exists) {
                tree::remove(&path).map_err(failed("remove", &path)).unwrap_or_else(warn);
            } else {
                let known = state.entries.iter().find(|stored| stored.entry.id == id);
                let stays_until = known.and_then(|stored| stored.stays_until);
                entries.push(Stored { entry: self.read_entry(id), stays_until });
            }
        }
        entries.sort_by_key(|stored| (stored.entry.deleted.unix(), stored.stays_until));
        state.entries = entries;
        self.publish(state);
        Ok(())
    }

    /// A damaged record is no reason to erase the data. It gets an entry without a claim.
    fn read_entry(&self, id: &str) -> TrashEntry {
        let path = self.entry_dir(id).join(ENTRY_FILE);
        let read = bounded::read(&path, MAX_ENTRY_BYTES)
            .and_then(|json| Ok(serde_json::from_slice(&json)?));
        let entry = read.unwrap_or_else(|error| {
            tracing::warn!("cannot read {}: {error}", path.display());
            let moved = fs::metadata(self.entry_dir(id)).and_then(|dir| dir.modified());
            let deleted = moved.unwrap_or_else(|_| SystemTime::now());
            TrashEntry {
                deleted: Timestamp::seconds(deleted),
                expires: Timestamp::seconds(deleted + self.config.trash_retention),
                bytes: disk_usage(&self.data_dir(id)).bytes,
                ..TrashEntry::default()
            }
        });
        TrashEntry { id: id.to_owned(), ..entry }
    }

    fn publish(&self, state: &State) {
        let bytes =
            state.entries.iter().map(|stored| stored.entry.bytes).fold(0, u64::saturating_add);
        self.bytes.store(bytes, Ordering::Relaxed);
        let has_entries = !state.entries.is_empty() || !state.discarded.is_empty();
        self.has_entries.store(has_entries, Ordering::Relaxed);
        if has_entries {
            self.changed.notify_one();
        }
    }

    /// Writes the record of an entry whose data will come from `dir`.
    fn write_entry(&self, entry: &TrashEntry, dir: &Path) -> Result<(), TrashError> {
        // A rename would take the mount along, and its entry could never be erased.
        let table = mounts::MountTable::read().map_err(failed("remove", dir))?;
        if let Some(mounted) =
            table.first_inside(dir).or_else(|| table.has(dir).then(|| dir.to_owned()))
        {
            let why = format!("{} is mounted there: unmount it first", mounted.display());
            return Err(failed("remove", dir)(io::Error::other(why)));
        }
        let home = self.entry_dir(&entry.id);
        let record = home.join(ENTRY_FILE);
        let written = create_private(&home).and_then(|()| {
            let json = serde_json::to_vec(entry).map_err(io::Error::from);
            json.and_then(|json| file::replace(&record, &json, 0o600, Survives::PowerCut))
                .and_then(|()| file::sync_entry(&home))
                .map_err(failed("write", &record))
        });
        written.inspect_err(|_| drop(tree::remove(&home)))
    }

    /// Moves `dir` into the trash. After an error, it is where it was.
    fn add(&self, entry: TrashEntry, dir: &Path) -> Result<String, TrashError> {
        let (mut state, id) = (self.lock()?, entry.id.clone());
        let data = self.data_dir(&id);
        self.write_entry(&entry, dir)?;
        fs::rename(dir, &data)
            .map_err(failed("move the data to", &data))
            .inspect_err(|_| drop(tree::remove(&self.entry_dir(&id))))?;
        state.entries.push(Stored::new(entry));
        self.publish(&state);
        file::sync_entry(&data)
            .and_then(|()| file::sync_entry(dir))
            .map_err(failed("sync", &data))?;
        Ok(id)
    }

    /// Erases what is already discarded, or else one entry. `is_needed` decides after other threads
    /// have freed their space. Returns false if it did nothing.
    fn erase_oldest(
        &self,
        is_needed: &dyn Fn() -> bool,
        may_go: &dyn Fn(&TrashEntry) -> bool,
    ) -> bool {
        let erasing = self.lock_erasing();
        if self.erase_discarded(&erasing).map_err(warn) == Ok(true) {
            return true;
        }
        let Some(Ok(mut state)) = is_needed().then(|| self.lock()) else { return false };
        let Some(at) = state.entries.iter().position(|stored| may_go(&stored.entry)) else {
            return false;
        };
        let entry = &state.entries[at].entry;
        tracing::warn!("erasing {entry} early, because the disk is short of space");
        self.discard(&mut state, at).unwrap_or_else(warn);
        drop(state);
        self.erase_discarded(&erasing).map_or_else(warn, drop);
        true
    }

    /// Renames an entry, so that a half-erased volume can never be undeleted.
    fn discard(&self, state: &mut State, at: usize) -> Result<(), TrashError> {
        let home = self.entry_dir(&state.entries.remove(at).entry.id);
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
        let Ok(dirs) = self.lock().map(|state| state.discarded.clone()) else { return Ok(false) };
        if dirs.is_empty() {
            return Ok(false);
        }
        let erased = dirs.iter().map(|dir| self.erase_dir(dir, &dir.join(DATA_DIR)));
        let erased: Vec<_> = erased.collect();
        let mut state = self.lock()?;
        state.discarded.clear();
        self.publish(&state);
        erased.into_iter().collect::<Result<(), _>>().map(|()| true)
    }

    /// `data` is the volume's directory, which is `dir` or inside it.
    fn erase_dir(&self, dir: &Path, data: &Path) -> Result<(), TrashError> {
        let project = quota::project(data);
        tree::remove(dir).map_err(failed("remove", dir))?;
        self.free_quota(project)
    }

    fn free_quota(&self, project: u32) -> Result<(), TrashError> {
        let dir = &self.config.volumes_dir;
        quota::free(dir, project).map_err(failed("free a quota in", dir))
    }

    fn space(&self, resource: Resource) -> Space {
        let Ok(disk) = nix::sys::statvfs::statvfs(&self.config.volumes_dir) else {
            return Space::default();
        };
        let (available, capacity, unit) = match resource {
            Resource::Inodes => (disk.files_available(), disk.files(), 1),
            _ => (disk.blocks_available(), disk.blocks(), disk.fragment_size()),
        };
        let amount = |count: u64| i64::try_from(count.saturating_mul(unit)).unwrap_or(i64::MAX);
        Space { available: amount(available), capacity: amount(capacity) }
    }

    fn shares_disk(&self, dir: &Path) -> bool {
        let device = |dir: &Path| fs::metadata(dir).ok().map(|dir| dir.dev());
        device(dir) == device(&self.config.volumes_dir)
    }

    fn available_bytes(&self) -> u64 {
        self.space(Resource::Storage).available.unsigned_abs()
    }

    /// The eviction thresholds that watch the disk of the trash.
    fn thresholds(&self) -> Vec<Threshold> {
        let Config { eviction, root_dir, .. } = &*self.config;
        let mut thresholds = eviction.thresholds();
        thresholds.retain(|threshold| match (threshold.signal, &eviction.image_dir) {
            (Signal::ImageFs | Signal::ImageFsInodes, Some(images)) => self.shares_disk(images),
            _ => self.shares_disk(root_dir),
        });
        thresholds
    }

    fn is_short_of_space(&self) -> bool {
        let thresholds = self.thresholds();
        let is_short = |resource| plan::is_short(resource, self.space(resource), &thresholds);
        is_short(Resource::Storage) || is_short(Resource::Inodes)
    }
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

fn new_entry(
    volume: &PersistentVolume,
    bytes: u64,
    retention: Duration,
) -> Result<TrashEntry, TrashError> {
    let id = skiff_kit::tls::random_text(ID_CHARS).map_err(io::Error::other);
    let metadata = ObjectMeta { name: volume.metadata.name.clone(), ..ObjectMeta::default() };
    let now = SystemTime::now();
    Ok(TrashEntry {
        id: id.map_err(failed("name an entry in", Path::new(TRASH_DIR)))?,
        volume: PersistentVolume { metadata, spec: volume.spec.clone(), ..Default::default() },
        deleted: Timestamp::seconds(now),
        expires: Timestamp::seconds(now + retention),
        bytes,
        replaced: false,
    })
}
