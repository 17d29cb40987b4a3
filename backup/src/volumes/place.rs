//! The backups in a directory or in the folder of a bucket. `README.md` of this crate describes the layout.

use std::collections::btree_map::{BTreeMap, Entry};
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use skiff_restic::{Id, Lock, Locks, Owner, Reader, Repository, Scope, Tuning};

use super::{BackupError, Progress};
use crate::sealed::Passphrase;
use crate::target::{Files, Target, TargetFiles};

/// A backup of this version has its data in archives of its own.
pub const ARCHIVES_VERSION: u32 = 1;
pub const VERSION: u32 = 2;
pub const SNAPSHOT: &str = "snapshot";
pub const MANIFESTS: &str = "manifests";
pub const INDEX: &str = "index";
pub const SUMMARY: &str = "backup";
pub const VOLUME_PREFIX: &str = "volume-";
pub const REPOSITORIES: &str = "restic";
/// Begins the name of each repository. Any other directory in `restic` is the user's.
pub const REPOSITORY_PREFIX: &str = "skiff-";
const LOCKS: &str = "skiff-locks";
const MAX_NAME_BYTES: usize = 200;
const MAX_SUMMARY_BYTES: u64 = 64 << 10;
/// How often one prune replaces the index.
const PRUNE_STEPS: usize = 2;
/// Longer than it takes a lock to count as abandoned.
const LOCK_WAIT: Duration = Duration::from_secs(3600);

pub struct Place {
    pub target: Target,
    pub passphrase: Option<Passphrase>,
    pub(super) files: Arc<dyn Files>,
    pub(super) owner: Owner,
    pub(super) tuning: Tuning,
    pub(super) lock_wait: Duration,
}

/// The file `NAME.backup`, which is never encrypted. A backup exists once it has this file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Summary {
    pub version: u32,
    pub id: String,
    /// RFC 3339.
    pub created: String,
    pub node: String,
    pub encrypted: bool,
    pub volumes: usize,
    pub skipped_volumes: usize,
    /// Only in version 1: the number of files, including this one.
    #[serde(skip_serializing)]
    pub parts: usize,
    /// The [cluster ID](crate::identity), in hexadecimal.
    pub cluster: String,
    /// Only such a backup is subject to the retention.
    pub scheduled: bool,
    /// The restic repository's directory in `restic`.
    pub repository: String,
    pub restic_snapshot: Id,
    /// Of the files in it, without holes.
    pub data_bytes: u64,
    /// What it has added to the repository.
    pub added_bytes: u64,
    pub warnings: usize,
    /// Its Secrets cannot be restored without keys that it does not have.
    pub lacks_keys: bool,
    /// Its cluster recorded it in its catalog before the commit.
    pub in_catalog: bool,
}

#[derive(Debug)]
pub struct Listed {
    pub name: String,
    pub summary: Summary,
    pub bytes: u64,
    /// What is lost or corrupt.
    pub damage: Option<String>,
}

#[derive(Debug, Default)]
pub struct Listing {
    /// Oldest first.
    pub finished: Vec<Listed>,
    pub warnings: Vec<String>,
}

/// The name of the backup that a file belongs to.
pub fn backup_of(file: &str) -> Option<&str> {
    let (name, part) = file.rsplit_once('.')?;
    let is_volume = part.strip_prefix(VOLUME_PREFIX).is_some_and(|n| n.parse::<usize>().is_ok());
    (is_volume || [SNAPSHOT, MANIFESTS, INDEX, SUMMARY].contains(&part)).then_some(name)
}

pub fn check_name(name: &str) -> Result<(), BackupError> {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    // A directory's hidden files are not listed.
    match (1..=MAX_NAME_BYTES).contains(&name.len())
        && name.chars().all(is_valid)
        && !name.starts_with('.')
    {
        true => Ok(()),
        false => Err(BackupError::InvalidName(name.to_owned())),
    }
}

impl Summary {
    pub fn repository_dir(&self) -> String {
        format!("{REPOSITORIES}/{}", self.repository)
    }

    pub(super) fn snapshot_path(&self) -> String {
        format!("{}/snapshots/{}", self.repository_dir(), self.restic_snapshot)
    }
}

impl Place {
    pub fn new(target: Target, passphrase: Option<Passphrase>) -> Self {
        let files = Arc::new(TargetFiles { target: target.clone(), data_dir: None });
        let (owner, tuning) = (Owner::this_process(), Tuning::default());
        Self { target, passphrase, files, owner, tuning, lock_wait: LOCK_WAIT }
    }

    /// The same place, where new data leaves a reserve on the disk.
    pub(super) fn with_reserve(&self, data_dir: &Path) -> Self {
        let files =
            TargetFiles { target: self.target.clone(), data_dir: Some(data_dir.to_owned()) };
        Self { files: Arc::new(files), ..Self::new(self.target.clone(), self.passphrase.clone()) }
    }

    /// The password of this command's repositories. Without a passphrase it is empty.
    pub(super) fn password(&self) -> &str {
        self.passphrase.as_ref().map_or("", Passphrase::trimmed)
    }

    /// `None` if this command lacks its passphrase.
    pub(super) fn repository_of(
        &self,
        summary: &Summary,
    ) -> Result<Option<Repository>, BackupError> {
        let password = if summary.encrypted { self.password() } else { "" };
        match summary.encrypted && password.is_empty() {
            true => Ok(None),
            false => Ok(Repository::open(self.files.clone(), &summary.repository_dir(), password)?),
        }
    }

    /// Where the key of a backup's repository is, for an error.
    pub(super) fn keys_location(&self, summary: &Summary) -> String {
        self.target.location(&format!("{}/keys", summary.repository_dir()))
    }

    /// The names of the repositories that skiff has created.
    pub(super) fn repositories(&self) -> Result<Vec<String>, BackupError> {
        let mut names = self.files.directories(REPOSITORIES)?;
        names.retain(|name| name.starts_with(REPOSITORY_PREFIX) && check_name(name).is_ok());
        Ok(names)
    }

    /// They exclude commands with another passphrase too, which a repository's own locks cannot.
    pub(super) fn locks(&self) -> Locks {
        Locks::new(self.files.clone(), LOCKS, &self.owner)
    }

    /// Waits until no other command is in the way. `check` runs before each attempt.
    pub(super) fn wait_for_lock(
        &self,
        (locks, scope): (Locks, Scope<'_>),
        progress: &Progress,
        check: impl Fn() -> Result<(), BackupError>,
    ) -> Result<Lock, BackupError> {
        let start = Instant::now();
        loop {
            check()?;
            match locks.clone().acquire(scope) {
                Err(skiff_restic::Error::Locked(holder)) if start.elapsed() < self.lock_wait => {
                    progress.begin(format!("Waiting for {holder}"));
                    // Two commands that keep seeing each other must not try at the same times.
                    let longest = (start.elapsed() / 4)
                        .clamp(Duration::from_secs(1), Duration::from_secs(30));
                    progress.sleep(longest * (start.elapsed().subsec_nanos() % 101) / 100)?;
                }
                lock => return Ok(lock?),
            }
        }
    }

    /// The files whose names begin with that of the backup.
    pub(super) fn files_of(&self, name: &str) -> Result<Vec<String>, BackupError> {
        let files = self.target.list()?.into_iter().map(|file| file.name);
        Ok(files.filter(|file| backup_of(file) == Some(name)).collect())
    }

    pub(crate) fn summary(&self, name: &str) -> Result<Summary, BackupError> {
        check_name(name)?;
        let file = format!("{name}.{SUMMARY}");
        let json = match self.files.get(&file, 0..MAX_SUMMARY_BYTES) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                // It fails if the bucket itself is missing.
                self.target.list()?;
                return Err(BackupError::NotFound(self.target.to_string(), name.to_owned()));
            }
            json => json?,
        };
        let summary = serde_json::from_slice::<Summary>(&json).unwrap_or_default();
        match summary.version {
            ARCHIVES_VERSION => Ok(summary),
            VERSION if check_name(&summary.repository).is_ok() => Ok(summary),
            ..=VERSION => Err(BackupError::Corrupt(self.target.location(&file))),
            _ => Err(BackupError::Newer(self.target.location(&file))),
        }
    }

    /// Reads only the summaries.
    pub(super) fn summaries(&self) -> Result<Listing, BackupError> {
        let (files, mut sizes) = (self.target.list()?, BTreeMap::<_, (usize, u64, bool)>::new());
        for file in &files {
            if let Some(name) = backup_of(&file.name) {
                let (parts, bytes, is_finished) = sizes.entry(name).or_default();
                (*parts, *bytes) = (*parts + 1, *bytes + file.bytes);
                *is_finished |= file.name.ends_with(SUMMARY);
            }
        }
        let mut listing = Listing::default();
        for (name, (parts, bytes, is_finished)) in sizes {
            match is_finished.then(|| self.summary(name)) {
                Some(Ok(summary)) => {
                    let missing =
                        Some(summary.parts.saturating_sub(parts)).filter(|count| *count > 0);
                    let damage =
                        missing.map(|count| format!("{count} of {} parts missing", summary.parts));
                    let bytes = if summary.version == VERSION { summary.data_bytes } else { bytes };
                    listing.finished.push(Listed { name: name.to_owned(), summary, bytes, damage });
                }
                Some(Err(BackupError::NotFound(..))) => {}
                Some(Err(error @ BackupError::Io(_))) => return Err(error),
                Some(Err(error)) => listing.warnings.push(error.to_string()),
                None => listing.warnings.push(format!(
                    "{name} is unfinished: unless it is still running, remove it with `{}`",
                    skiff_command::backup("delete").arg(name)
                )),
            }
        }
        listing.finished.sort_by(|a, b| a.summary.created.cmp(&b.summary.created));
        Ok(listing)
    }

    /// Also checks that all data of each backup exists, without reading the files' contents.
    pub fn list(&self) -> Result<Listing, BackupError> {
        // It takes no lock, so a prune may move the data that it is looking for.
        let mut listing = self.check_all()?;
        for _ in 0..PRUNE_STEPS {
            if listing.finished.iter().any(|backup| backup.damage.is_some()) {
                listing = self.check_all()?;
            }
        }
        Ok(listing)
    }

    fn check_all(&self) -> Result<Listing, BackupError> {
        let (mut listing, mut readers, mut unchecked) = (self.summaries()?, BTreeMap::new(), 0);
        for Listed { summary, damage, .. } in &mut listing.finished {
            if summary.version != VERSION {
                continue;
            }
            let opened = match readers.entry(summary.repository.clone()) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    let read =
                        |repository| Reader::new(&repository).map(|reader| (repository, reader));
                    entry.insert(self.repository_of(summary)?.map(read).transpose()?)
                }
            };
            let checked = match opened {
                Some((repository, reader)) => (repository.snapshot(summary.restic_snapshot))
                    .and_then(|snapshot| reader.check_complete(snapshot.tree)),
                None if self
                    .files
                    .list(&format!("{}/keys", summary.repository_dir()))?
                    .is_empty() =>
                {
                    *damage = Some("key file missing".to_owned());
                    continue;
                }
                None => {
                    unchecked += 1;
                    self.files.get(&summary.snapshot_path(), 0..1).map(drop).map_err(Into::into)
                }
            };
            match checked {
                Err(error) if error.is_damage() => {
                    *damage = Some("data missing or corrupt".to_owned())
                }
                checked => checked?,
            }
        }
        listing.warnings.extend((unchecked > 0).then(|| {
            format!("backups whose data was not checked, because that needs their --passphrase-file: {unchecked}")
        }));
        Ok(listing)
    }
}
