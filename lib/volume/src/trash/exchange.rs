//! Gives a volume other data, and keeps its current files in the trash.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Duration;

use parking_lot::MutexGuard;
use skiff_host::file;
use skiff_proto::model::PersistentVolume;
use skiff_proto::storage::TrashEntry;

use super::{
    DATA_DIR, State, Stored, Trash, TrashError, create_private, entry_dir, failed, find,
    free_quota, has_files, new_entry, retention_of, warn, write_entry,
};
use crate::contents::Contents;
use crate::quota;

impl Trash {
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
        let current = Contents::of(dir);
        let Some(copy) = self.bring(id, file::parent(dir))? else {
            return self.exchange(id, (volume, dir), current, guard);
        };
        let replaced = self.exchange(&copy, (volume, dir), current, guard);
        self.purge(if replaced.is_ok() { id } else { &copy }).unwrap_or_else(warn);
        replaced
    }

    /// Moves an entry to the trash of `volumes_dir`. If that is on another mount, it adds a copy
    /// instead, and returns its ID.
    fn bring(&self, id: &str, volumes_dir: &Path) -> Result<Option<String>, TrashError> {
        let mut state = self.lock_loaded(volumes_dir)?;
        let at = find(&state, id)?;
        let (stored, target) = (&mut state.entries[at], entry_dir(volumes_dir, id));
        if stored.volumes_dir == volumes_dir {
            return Ok(None);
        }
        let (entry, source) = (stored.entry.clone(), stored.dir());
        create_private(file::parent(&target))?;
        match fs::rename(&source, &target) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => drop(state),
            renamed => {
                renamed.map_err(failed("move the data to", &target))?;
                volumes_dir.clone_into(&mut stored.volumes_dir);
                return Ok(None);
            }
        }
        let copy = self.add_copy(volumes_dir, entry, |data| {
            skiff_archive::clone_tree(&source.join(DATA_DIR), data)?;
            // An entry that was erased meanwhile has lost files.
            self.data(id).map(drop)
        });
        copy.map(Some)
    }

    /// `current` describes the files in `dir`.
    fn exchange<E: From<TrashError>>(
        &self,
        id: &str,
        (volume, dir): (&PersistentVolume, &Path),
        current: Contents,
        guard: impl FnOnce(&dyn Fn() -> Result<(), TrashError>) -> Result<(), E>,
    ) -> Result<Option<String>, E> {
        let state = self.lock();
        // The current files are kept even if the trash is off for their volume.
        let retention = retention_of(&state.entries[find(&state, id)?].entry);
        let data = entry_dir(file::parent(dir), id).join(DATA_DIR);
        self.move_in(state, &data, (volume, dir), (current, retention), guard)
    }

    /// Like [`Self::take`], for a directory `data` that is on the volume's disk and not in the trash.
    pub fn replace<E: From<TrashError>>(
        &self,
        data: &Path,
        (volume, dir): (&PersistentVolume, &Path),
        guard: impl FnOnce(&dyn Fn() -> Result<(), TrashError>) -> Result<(), E>,
    ) -> Result<Option<String>, E> {
        let current = Contents::of(dir);
        let is_off = self.retention(volume).is_zero();
        let state = self.lock_loaded(file::parent(dir))?;
        let replaced =
            self.move_in(state, data, (volume, dir), (current, Duration::ZERO), guard)?;
        // Without a retention, the entry expires at once.
        Ok(replaced.filter(|_| !is_off))
    }

    fn move_in<E: From<TrashError>>(
        &self,
        mut state: MutexGuard<'_, State>,
        data: &Path,
        (volume, dir): (&PersistentVolume, &Path),
        (current, min_retention): (Contents, Duration),
        guard: impl FnOnce(&dyn Fn() -> Result<(), TrashError>) -> Result<(), E>,
    ) -> Result<Option<String>, E> {
        let (mut replaced, volumes_dir) = (None, file::parent(dir));
        if has_files(dir)? {
            let retention = self.retention(volume).max(min_retention);
            let entry = TrashEntry { replaced: true, ..new_entry(volume, current, retention)? };
            write_entry(volumes_dir, &entry, dir)?;
            replaced = Some(entry.id.clone());
            state.entries.push(Stored::new(volumes_dir, entry));
        }
        let data_dir = |id: &str| entry_dir(volumes_dir, id).join(DATA_DIR);
        let project = quota::project(dir);
        let aside = replaced.as_deref().map(data_dir);
        guard(&|| {
            if let Some(aside) = &aside {
                fs::rename(dir, aside).map_err(failed("move the data to", aside))?;
            }
            // It replaces an empty directory, but none that has files.
            let moved = fs::rename(data, dir).map_err(failed("move the data to", dir));
            if let (Err(_), Some(aside)) = (&moved, &aside) {
                // If this fails too, both copies are in the trash.
                let _ = fs::rename(aside, dir);
            }
            moved
        })
        .inspect_err(|_| drop(self.load(&mut state, volumes_dir)))?;
        file::sync_entry(dir).map_err(failed("sync", dir))?;
        match &aside {
            Some(aside) => file::sync_entry(aside).map_err(failed("sync", aside))?,
            None => free_quota(volumes_dir, project)?,
        }
        // This removes an entry that has no data now.
        self.load(&mut state, volumes_dir)?;
        Ok(replaced)
    }
}
