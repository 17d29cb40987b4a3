//! Reads a finished backup of either version.

use std::io::{self, Read, Write};
use std::path::Path;

use skiff_archive::Sink;
use skiff_proto::Timestamp;
use skiff_proto::copies::{CopyKind, DataCopy};
use skiff_restic::{Damage, Id, Lock, Node, Reader, Repository, Scope};

use super::draft::SNAPSHOT_FILE;
use super::place::{ARCHIVES_VERSION, INDEX, MANIFESTS, SNAPSHOT, SUMMARY, VOLUME_PREFIX};
use super::plan::Index;
use super::{BackupError, Place, Progress, Summary};
use crate::sealed::{Decryptor, SealedError};
use crate::snapshot::{self, SnapshotError};

const MAX_REPORTED_FILES: usize = 100;
const MAX_INDEX_BYTES: u64 = 256 << 20;

/// A directory in a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    Manifests,
    /// With its position in the index.
    Volume(usize),
}

pub struct Stored<'a> {
    pub place: &'a Place,
    pub name: &'a str,
    pub summary: Summary,
    pub index: Index,
    /// With a count, damaged files are warnings that it counts, and not errors.
    pub damaged_files: Option<usize>,
    /// `None` for version 1.
    trees: Option<Trees>,
}

struct Trees {
    repository: Repository,
    reader: Reader,
    root: Id,
    /// Without it, a prune can make the restore fail, but not change its result.
    _lock: Option<Lock>,
}

impl Place {
    pub(super) fn open<'a>(
        &'a self,
        name: &'a str,
        progress: &Progress,
    ) -> Result<Stored<'a>, BackupError> {
        progress.observe(&self.target);
        progress.begin("Reading the index of the backup".to_owned());
        self.open_silently(name)
    }

    /// Like [`Self::open`], for one of several threads that share a progress line.
    pub(super) fn open_silently<'a>(&'a self, name: &'a str) -> Result<Stored<'a>, BackupError> {
        let summary = self.summary(name)?;
        match (summary.encrypted, &self.passphrase) {
            (true, None) => return Err(BackupError::NoPassphrase),
            (false, Some(_)) => return Err(BackupError::NotEncrypted),
            _ => {}
        }
        let mut stored = Stored {
            place: self,
            name,
            summary,
            index: Index::default(),
            damaged_files: None,
            trees: None,
        };
        let index = if stored.summary.version == ARCHIVES_VERSION {
            let mut json = Vec::new();
            stored.open_file(INDEX)?.take(MAX_INDEX_BYTES).read_to_end(&mut json)?;
            serde_json::from_slice(&json)
        } else {
            let (trees, index) = stored.open_trees()?;
            stored.trees = Some(trees);
            serde_json::from_value(index)
        };
        stored.index = index.map_err(|_| stored.corrupt(INDEX))?;
        Ok(stored)
    }
}

impl Trees {
    fn find(&mut self, path: &[u8]) -> Result<Node, BackupError> {
        let missing = || BackupError::NoFile(String::from_utf8_lossy(path).into_owned());
        self.reader.find(self.root, path)?.ok_or_else(missing)
    }

    fn copy_file(&mut self, name: &str, output: &mut dyn Write) -> Result<(), BackupError> {
        let file = self.find(name.as_bytes())?;
        Ok(self.reader.copy_contents(&file, output)?)
    }
}

impl Stored<'_> {
    /// Also returns the index.
    fn open_trees(&self) -> Result<(Trees, serde_json::Value), BackupError> {
        let Self { place, summary, .. } = self;
        let Some(repository) = place.repository_of(summary)? else {
            return Err(BackupError::WrongPassphrase(place.keys_location(summary)));
        };
        let _lock = repository.locks(&place.owner).acquire(Scope::Shared).ok();
        let snapshot = repository.snapshot(summary.restic_snapshot)?;
        // The summary is not authenticated, but the snapshot is.
        if !snapshot.tags.iter().any(|tag| tag == self.name) {
            return Err(self.corrupt(SUMMARY));
        }
        let reader = Reader::new(&repository)?;
        Ok((Trees { repository, reader, root: snapshot.tree, _lock }, snapshot.skiff))
    }

    fn file(&self, part: &str) -> String {
        format!("{}.{part}", self.name)
    }

    fn corrupt(&self, part: &str) -> BackupError {
        BackupError::Corrupt(self.place.target.location(&self.file(part)))
    }

    /// A file of version 1.
    fn open_file(&self, part: &str) -> Result<Box<dyn Read>, BackupError> {
        let (Place { target, passphrase, .. }, file) = (self.place, self.file(part));
        let mut input: Box<dyn Read> = Box::new(target.open(&file)?);
        if let Some(passphrase) = passphrase {
            let failed = |error| match error {
                // The passphrase has already opened the index.
                SealedError::WrongPassphrase if part != INDEX => self.corrupt(part),
                error => BackupError::Decrypt(target.location(&file), error),
            };
            input = Box::new(Decryptor::new(input, passphrase).map_err(failed)?);
        }
        let (expected, mut found) = (format!("{} {part}\n", self.summary.id), Vec::new());
        input.by_ref().take(expected.len() as u64).read_to_end(&mut found)?;
        if found == expected.as_bytes() { Ok(input) } else { Err(self.corrupt(part)) }
    }

    /// Passes a directory to `sink`, or only what is at `inner` in it.
    pub fn read(
        &mut self,
        (part, inner): (Part, &[u8]),
        progress: &Progress,
        sink: &mut dyn Sink,
    ) -> Result<(), skiff_archive::Error> {
        let input = |error: BackupError| skiff_archive::Error::Input(io::Error::other(error));
        let (path, file) = match part {
            Part::Manifests => (MANIFESTS.to_owned(), MANIFESTS.to_owned()),
            Part::Volume(number) => {
                (self.index.volumes[number].path(), format!("{VOLUME_PREFIX}{number}"))
            }
        };
        let sink = &mut progress.track(sink);
        match &mut self.trees {
            Some(trees) => {
                let root = trees.find(path.as_bytes()).map_err(input)?;
                let node = trees.find(&[path.as_bytes(), b"/", inner].concat()).map_err(input)?;
                let mut on_damage = |damage: Damage| {
                    let count = self.damaged_files.as_mut().ok_or_else(|| {
                        io::Error::other(format!(
                            "{damage}. To restore what is left, add --allow-incomplete"
                        ))
                    })?;
                    *count += 1;
                    if *count <= MAX_REPORTED_FILES {
                        progress.warn(&format!("in {path}, {damage}"));
                    }
                    Ok(())
                };
                skiff_restic::export(&mut trees.reader, (&node, &root), &mut on_damage, sink)
            }
            None if inner.is_empty() => {
                skiff_archive::decode(&mut self.open_file(&file).map_err(input)?, sink)
            }
            None => Err(input(BackupError::OnlyWhole)),
        }
    }

    /// A small file of a backup in restic's format.
    pub fn read_file(&mut self, path: &str) -> Result<Vec<u8>, BackupError> {
        let trees = self.trees.as_mut().ok_or_else(|| BackupError::NoFile(path.to_owned()))?;
        let mut content = Vec::new();
        trees.copy_file(path, &mut content)?;
        Ok(content)
    }

    /// The volume at this position of the index, as one of its claim's copies.
    pub fn copy(&self, number: usize) -> DataCopy {
        let volume = &self.index.volumes[number];
        DataCopy {
            kind: CopyKind::Backup,
            id: self.name.to_owned(),
            bytes: Some(volume.bytes()),
            modified: volume.modified,
            taken: Some(Timestamp::parse(&self.summary.created).unwrap_or_default()),
            ..DataCopy::default()
        }
    }

    /// Call it after a restore.
    pub fn warn_of_damage(&self, progress: &Progress) {
        if let Some(count @ 1..) = self.damaged_files {
            progress.warn(&format!(
                "the restore is incomplete. Damaged files and directories: {count}"
            ));
        }
    }

    /// Verifies the snapshot, and that it is this backup's.
    pub fn open_snapshot(
        &mut self,
        temporary_dir: &Path,
        progress: &Progress,
    ) -> Result<snapshot::Opened, BackupError> {
        progress.begin("Snapshot of the cluster".to_owned());
        let opened = match &mut self.trees {
            Some(trees) => {
                let (label, passphrase) =
                    (format!("the snapshot in {}", self.name), self.place.passphrase.as_ref());
                snapshot::open_written(label, passphrase, temporary_dir, |file| {
                    trees.copy_file(SNAPSHOT_FILE, &mut progress.track(file))
                })
            }
            None => self.open_snapshot_file(temporary_dir),
        };
        let opened = match opened {
            Err(BackupError::Repository(error)) if error.is_damage() => {
                progress.warn(&format!(
                    "the snapshot is damaged, so its copy {} is used: {error}",
                    self.file(SNAPSHOT)
                ));
                self.damaged_files.iter_mut().for_each(|count| *count += 1);
                self.open_snapshot_file(temporary_dir)?
            }
            opened => opened?,
        };
        progress.finish();
        Ok(opened)
    }

    /// `NAME.snapshot`. In version 2, it is a copy for `skiff snapshot restore`.
    fn open_snapshot_file(&self, temporary_dir: &Path) -> Result<snapshot::Opened, BackupError> {
        let Place { target, passphrase, .. } = self.place;
        let opened =
            snapshot::open(target, &self.file(SNAPSHOT), passphrase.as_ref(), temporary_dir);
        let opened = opened.map_err(|error| match error {
            SnapshotError::Decrypt { cause: SealedError::WrongPassphrase, .. } => {
                self.corrupt(SNAPSHOT)
            }
            error => error.into(),
        })?;
        match (opened.status.cluster_id, opened.status.revision)
            == (self.index.cluster_id, self.index.revision)
        {
            true => Ok(opened),
            false => Err(self.corrupt(SNAPSHOT)),
        }
    }

    /// Warns of damage to the files that only other commands and restic need.
    pub fn check_other_files(&self, temporary_dir: &Path, progress: &Progress) {
        let Some(trees) = &self.trees else { return };
        if let Err(error) = trees.repository.check_config() {
            progress.warn(&format!("restic cannot open the repository: {error}"));
        }
        if let Err(error) = self.open_snapshot_file(temporary_dir) {
            progress
                .warn(&format!("only `skiff backup restore` can restore the snapshot: {error}"));
        }
    }
}
