//! Erases entries before they expire. This happens only when the node has measured that a disk is short
//! of space, or is about to copy files that it cannot otherwise store.

use std::path::Path;
use std::sync::atomic::Ordering;

use skiff_host::disk_usage::{DiskUsage, disk_usage};
use skiff_host::reclaimable::device;
use skiff_proto::model::PersistentVolume;
use skiff_proto::node::volumes::DiskSpace;

use super::plan::{self, Candidate};
use super::{DATA_DIR, Stored, Trash, TrashError, space, warn};
use crate::config::{Resource, Threshold};

/// Which entries may be erased.
#[derive(Clone, Copy, Default)]
struct Choice<'a> {
    /// This entry stays.
    kept_id: &'a str,
    /// A volume that is about to enter the trash. It counts for its namespace.
    newcomer: Option<(&'a PersistentVolume, DiskUsage)>,
}

impl Trash {
    /// Erases entries of each disk that is short of space. It is quick if none is.
    /// Afterwards, [`Self::bytes`] includes the entries from before a restart.
    pub fn relieve_disk(&self) {
        if !self.has_entries.load(Ordering::Relaxed) {
            // `collect` retries a trash that cannot be read.
            drop(self.lock());
        }
        for dir in self.watched_dirs() {
            let shortage = || self.shortage_to_relieve(&dir);
            while self.shortage(&dir).is_some()
                && self.erase_next(&dir, &shortage, Choice::default())
            {}
        }
    }

    /// Fails unless the disk of `volumes_dir` could take `bytes` with an empty trash. It erases nothing.
    pub fn check_fits(&self, volumes_dir: &Path, bytes: u64) -> Result<(), TrashError> {
        drop(self.lock_loaded(volumes_dir)?);
        if self.missing_bytes(volumes_dir, bytes) > self.bytes(volumes_dir) {
            return Err(TrashError::NoSpace(volumes_dir.to_owned(), bytes));
        }
        Ok(())
    }

    /// The free space of the disk of `volumes_dir`. `None` if its file system does not report that.
    pub fn disk_space(&self, volumes_dir: &Path) -> Option<DiskSpace> {
        let space = Some(space(volumes_dir, Resource::Storage)).filter(|it| it.capacity > 0)?;
        let reserve =
            plan::reserve(Resource::Storage, space.capacity, &self.thresholds(volumes_dir));
        Some(DiskSpace {
            node_path: None,
            device: device(volumes_dir),
            available_bytes: space.available.unsigned_abs(),
            spare_bytes: space.available.unsigned_abs().saturating_sub(reserve.unsigned_abs()),
            trash_bytes: self.bytes(volumes_dir),
        })
    }

    /// Makes room for `bytes` that are about to be written to the disk of `volumes_dir`.
    pub fn reserve(&self, volumes_dir: &Path, bytes: u64) -> Result<(), TrashError> {
        self.reserve_except(volumes_dir, bytes, "")
    }

    pub(super) fn reserve_except(
        &self,
        dir: &Path,
        bytes: u64,
        kept_id: &str,
    ) -> Result<(), TrashError> {
        drop(self.lock_loaded(dir)?);
        self.make_room_except(dir, bytes, kept_id);
        if self.missing_bytes(dir, bytes) > 0 {
            return Err(TrashError::NoSpace(dir.to_owned(), bytes));
        }
        Ok(())
    }

    /// Like [`Self::reserve`], for one write of a copy that fails by itself if the disk is full.
    pub fn make_room(&self, dir: &Path, bytes: u64) {
        if self.has_entries.load(Ordering::Relaxed) {
            self.make_room_except(dir, bytes, "");
        }
    }

    /// If all entries together are too small, it erases none.
    fn make_room_except(&self, dir: &Path, bytes: u64, kept_id: &str) {
        let device = device(dir);
        let shortage = || {
            let state = self.lock();
            let may_go =
                |stored: &&Stored| stored.gives_way_on(device) && stored.entry.id != kept_id;
            let sizes = state.entries.iter().filter(may_go).map(|stored| stored.entry.bytes);
            let total = sizes.fold(0, u64::saturating_add);
            (1..=total).contains(&self.missing_bytes(dir, bytes)).then_some(Resource::Storage)
        };
        let choice = Choice { kept_id, newcomer: None };
        while self.missing_bytes(dir, bytes) > 0 && self.erase_next(dir, &shortage, choice) {}
    }

    /// Erases an entry so that a full disk can record `volume`. Returns false if that volume is the one to go.
    pub(super) fn erase_for(
        &self,
        volume: &PersistentVolume,
        usage: DiskUsage,
        dir: &Path,
    ) -> bool {
        let choice = Choice { newcomer: Some((volume, usage)), ..Choice::default() };
        self.erase_next(dir, &|| self.shortage(dir), choice)
    }

    /// Erases what is already discarded, or else one entry on the disk of `dir`. `shortage` decides
    /// after other threads have freed their space. Returns false if it did nothing.
    fn erase_next(
        &self,
        dir: &Path,
        shortage: &dyn Fn() -> Option<Resource>,
        choice: Choice<'_>,
    ) -> bool {
        let erasing = self.lock_erasing();
        if self.erase_discarded(&erasing).map_err(warn) == Ok(true) {
            return true;
        }
        let Some(resource) = shortage() else { return false };
        let device = device(dir);
        if resource == Resource::Inodes {
            self.count_inodes(device);
        }
        let mut state = self.lock();
        let (positions, mut candidates): (Vec<_>, Vec<_>) = (state.entries.iter().enumerate())
            .filter(|(_, stored)| stored.gives_way_on(device) && stored.entry.id != choice.kept_id)
            .map(|(position, stored)| (position, stored.candidate(resource)))
            .unzip();
        let newcomer = choice.newcomer;
        candidates.extend(newcomer.map(|(volume, usage)| Candidate::new(volume, usage, resource)));
        let next = plan::next_to_erase(&candidates);
        let Some(&at) = next.and_then(|next| positions.get(next)) else { return false };
        let entry = &state.entries[at].entry;
        let lacking = if resource == Resource::Inodes { "inodes" } else { "space" };
        tracing::warn!("erasing {entry} early, because the disk is short of {lacking}");
        self.discard(&mut state, at).unwrap_or_else(warn);
        drop(state);
        self.erase_discarded(&erasing).map_or_else(warn, drop);
        true
    }

    /// Counting takes long, so the state is not locked meanwhile.
    fn count_inodes(&self, device: u64) {
        let is_uncounted =
            |stored: &&Stored| stored.gives_way_on(device) && stored.inodes.is_none();
        let dirs: Vec<_> =
            self.lock().entries.iter().filter(is_uncounted).map(Stored::dir).collect();
        for dir in dirs {
            let inodes = disk_usage(&dir.join(DATA_DIR)).inodes;
            let mut state = self.state.lock();
            if let Some(stored) = state.entries.iter_mut().find(|s| dir.ends_with(&s.entry.id)) {
                stored.inodes = Some(inodes);
            }
        }
    }

    /// What the disk of `dir` lacks to take `bytes` without becoming short of space.
    fn missing_bytes(&self, dir: &Path, bytes: u64) -> u64 {
        let space = space(dir, Resource::Storage);
        if space.capacity == 0 {
            return 0;
        }
        let reserve = plan::reserve(Resource::Storage, space.capacity, &self.thresholds(dir));
        bytes.saturating_add(reserve.unsigned_abs()).saturating_sub(space.available.unsigned_abs())
    }

    /// What the disk of `dir` is short of.
    fn shortage(&self, dir: &Path) -> Option<Resource> {
        let thresholds = self.thresholds(dir);
        let is_short =
            |resource: &Resource| plan::is_short(*resource, space(dir, *resource), &thresholds);
        [Resource::Storage, Resource::Inodes].into_iter().find(is_short)
    }

    /// What the disk of `dir` is short of, if the trash has enough of it to matter.
    fn shortage_to_relieve(&self, dir: &Path) -> Option<Resource> {
        let thresholds = self.thresholds(dir);
        [Resource::Storage, Resource::Inodes].into_iter().find(|&resource| {
            let space = space(dir, resource);
            let reserve = plan::reserve(resource, space.capacity, &thresholds);
            plan::is_short(resource, space, &thresholds)
                && plan::is_worth_erasing(self.amount(device(dir), resource), reserve)
        })
    }

    /// The bytes or inodes that the entries on a device hold.
    fn amount(&self, device: u64, resource: Resource) -> u64 {
        if resource == Resource::Inodes {
            self.count_inodes(device);
        }
        let state = self.lock();
        let on_device = state.entries.iter().filter(|stored| stored.gives_way_on(device));
        let amounts = on_device.map(|stored| match resource {
            Resource::Inodes => stored.inodes.unwrap_or(0),
            Resource::Storage => stored.entry.bytes,
        });
        amounts.fold(0, u64::saturating_add)
    }

    /// The eviction thresholds that watch the disk of `dir`.
    fn thresholds(&self, dir: &Path) -> Vec<Threshold> {
        let mut thresholds = self.config.thresholds.clone();
        thresholds.retain(|threshold| device(&threshold.dir) == device(dir));
        thresholds
    }
}
