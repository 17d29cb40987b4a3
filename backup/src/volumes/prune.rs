//! Deletes backups, and frees the data that no backup uses.

use std::collections::BTreeSet;
use std::io::ErrorKind;

use skiff_restic::{Id, Lock, Repository, Scope};

use super::place::{REPOSITORIES, SUMMARY, VERSION, check_name};
use super::{BackupError, Listed, Place, Progress};

#[derive(Debug, Default)]
pub struct Pruned {
    pub freed_bytes: u64,
    /// The repositories that this command's passphrase does not open.
    pub unopened: usize,
}

impl Place {
    /// Also deletes an unfinished or damaged backup. Returns the locations of its files. Its data stays
    /// until a prune.
    pub fn delete(&self, name: &str, progress: &Progress) -> Result<Vec<String>, BackupError> {
        check_name(name)?;
        progress.observe(&self.target);
        let check_exists = || match self.files_of(name)?.is_empty() {
            true => Err(BackupError::NotFound(self.target.to_string(), name.to_owned())),
            false => Ok(()),
        };
        let lock =
            match self.wait_for_lock((self.locks(), Scope::Name(name)), progress, check_exists) {
                // Deleting is the way out of a full disk.
                Err(error) if error.io_kind() == Some(ErrorKind::StorageFull) => None,
                lock => Some(lock?),
            };
        let mut files = self.files_of(name)?;
        files.sort_by_key(|file| !file.ends_with(SUMMARY));
        match self.summary(name) {
            // The summary goes last, so that the command can be repeated.
            Ok(summary) if summary.version == VERSION => {
                files.push(summary.snapshot_path());
                files.reverse();
            }
            Err(error @ (BackupError::Io(_) | BackupError::Target(_) | BackupError::Newer(_))) => {
                return Err(error);
            }
            _ => {}
        }
        for file in &files {
            lock.iter().try_for_each(Lock::check)?;
            self.files.remove(file)?;
        }
        Ok(files.iter().map(|file| self.target.location(file)).collect())
    }

    /// Fails at once if another command uses the backups.
    pub fn prune(&self, progress: &Progress) -> Result<Pruned, BackupError> {
        progress.observe(&self.target);
        let (mut pruned, names) = (Pruned::default(), self.repositories()?);
        if names.is_empty() {
            return Ok(pruned);
        }
        progress.begin("Removing unused data".to_owned());
        let lock = self.locks().acquire(Scope::Exclusive)?;
        let backups = self.summaries()?.finished;
        for name in &names {
            let dir = format!("{REPOSITORIES}/{name}");
            let snapshots =
                self.files.list(&format!("{dir}/snapshots"))?.into_iter().map(|file| file.path);
            let mut others: BTreeSet<_> =
                snapshots.filter(|path| Id::of_path(path).is_some()).collect();
            let own: Vec<&Listed> =
                backups.iter().filter(|backup| backup.summary.repository == *name).collect();
            let is_empty = others.is_empty() && own.is_empty();
            let damaged = own.iter().find(|backup| !others.remove(&backup.summary.snapshot_path()));
            let open = |password| Repository::open(self.files.clone(), &dir, password);
            let repository = match open("")? {
                None if self.passphrase.is_some() => open(self.password())?,
                repository => repository,
            };
            match (repository, damaged) {
                (None, _) if is_empty => {
                    pruned.freed_bytes += self.remove_repository(&dir, &lock)?
                }
                (None, _) => pruned.unopened += 1,
                // A file that is lost is no order to delete the data that it names.
                (Some(_), Some(damaged)) => {
                    return Err(BackupError::PruneDamaged(damaged.name.clone()));
                }
                (Some(repository), None) => {
                    for path in others {
                        let file = self.target.location(&path);
                        progress.warn(&format!(
                            "{file} belongs to no backup, and keeps its data until you delete it"
                        ));
                    }
                    let lock = repository.locks(&self.owner).acquire(Scope::Exclusive)?;
                    let on_progress = |bytes| progress.add(bytes).map(drop);
                    pruned.freed_bytes +=
                        match skiff_restic::prune(&repository, &lock, self.tuning, &on_progress) {
                            Err(skiff_restic::Error::Io(error))
                                if error.kind() == ErrorKind::StorageFull =>
                            {
                                return Err(BackupError::PruneSpace(error));
                            }
                            freed => freed?,
                        };
                }
            }
        }
        Ok(pruned)
    }

    /// Removes only the files of restic's layout. Without its configuration, no new backup chooses the repository.
    fn remove_repository(&self, dir: &str, lock: &Lock) -> Result<u64, BackupError> {
        let mut freed = 0;
        lock.check()?;
        self.files.remove(&format!("{dir}/config"))?;
        for file in self.files.list(dir)?.iter().filter(|file| Id::of_path(&file.path).is_some()) {
            lock.check()?;
            self.files.remove(&file.path)?;
            freed += file.bytes;
        }
        Ok(freed)
    }
}
