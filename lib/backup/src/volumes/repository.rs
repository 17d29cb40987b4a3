//! The files of a backup named NAME. This is version 1 of the layout.
//!
//! | File | Contents |
//! |---|---|
//! | `NAME.snapshot` | An ordinary snapshot |
//! | `NAME.volume-N`, `NAME.manifests` | Archives, as `lib/archive/README.md` describes them |
//! | `NAME.index` | The [`Index`], as JSON |
//! | `NAME.backup` | The [`Summary`], as JSON that is never encrypted. It is written last and deleted first. |
//!
//! The archives and the index begin with a line that has the backup's random ID and their part's name. It is inside the
//! encryption, so a file cannot be replaced with another that has the same passphrase.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::plan::{Data, Index};
use super::{BackupError, Progress};
use crate::sealed::{Decryptor, Encryptor, Passphrase, SealedError};
use crate::snapshot::{self, SnapshotError};
use crate::target::Target;

pub const VERSION: u32 = 1;
pub const SNAPSHOT: &str = "snapshot";
pub const MANIFESTS: &str = "manifests";
const INDEX: &str = "index";
const SUMMARY: &str = "backup";
const VOLUME_PREFIX: &str = "volume-";
const MAX_NAME_BYTES: usize = 200;
const MAX_SUMMARY_BYTES: u64 = 64 << 10;
const MAX_INDEX_BYTES: u64 = 256 << 20;

pub struct Repository {
    pub target: Target,
    pub passphrase: Option<Passphrase>,
}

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
    /// The number of files, including this one.
    pub parts: usize,
}

#[derive(Debug)]
pub struct Listed {
    pub name: String,
    pub summary: Summary,
    pub bytes: u64,
    pub missing_parts: usize,
}

#[derive(Debug, Default)]
pub struct Listing {
    /// Oldest first.
    pub finished: Vec<Listed>,
    pub warnings: Vec<String>,
}

/// One backup of a repository.
pub struct Backup<'a> {
    pub repository: &'a Repository,
    pub name: &'a str,
    pub id: String,
}

pub fn volume_part(number: usize) -> String {
    format!("{VOLUME_PREFIX}{number}")
}

/// The name of the backup that a file belongs to.
pub fn backup_of(file: &str) -> Option<&str> {
    let (name, part) = file.rsplit_once('.')?;
    let is_volume = part.strip_prefix(VOLUME_PREFIX).is_some_and(|n| n.parse::<usize>().is_ok());
    (is_volume || [SNAPSHOT, MANIFESTS, INDEX, SUMMARY].contains(&part)).then_some(name)
}

impl Repository {
    pub fn list(&self) -> Result<Listing, BackupError> {
        let (files, mut sizes) = (self.target.list()?, BTreeMap::<_, (usize, u64)>::new());
        for file in &files {
            if let Some(name) = backup_of(&file.name) {
                let (parts, bytes) = sizes.entry(name).or_default();
                *parts += 1;
                *bytes += file.bytes;
            }
        }
        let names: BTreeSet<_> = files.iter().map(|file| file.name.as_str()).collect();
        let mut listing = Listing::default();
        for (name, (parts, bytes)) in sizes {
            match names.contains(&*format!("{name}.{SUMMARY}")).then(|| self.summary(name)) {
                Some(Ok(summary)) => {
                    let missing_parts = summary.parts.saturating_sub(parts);
                    listing.finished.push(Listed { name: name.to_owned(), summary, bytes, missing_parts });
                }
                Some(Err(error)) => listing.warnings.push(error.to_string()),
                None => listing.warnings.push(format!(
                    "{name} is unfinished: unless it is still running, remove it with `skiff backup delete`"
                )),
            }
        }
        listing.finished.sort_by(|a, b| a.summary.created.cmp(&b.summary.created));
        Ok(listing)
    }

    /// Also deletes an unfinished backup. Returns the locations of the files.
    pub fn delete(&self, name: &str) -> Result<Vec<String>, BackupError> {
        let mut files = self.files(name)?;
        if files.is_empty() {
            return Err(BackupError::NotFound(self.target.to_string(), name.to_owned()));
        }
        files.sort_by_key(|file| !file.ends_with(SUMMARY));
        files.iter().try_for_each(|file| self.target.delete(file))?;
        Ok(files.iter().map(|file| self.target.location(file)).collect())
    }

    fn files(&self, name: &str) -> Result<Vec<String>, BackupError> {
        let files = self.target.list()?.into_iter().map(|file| file.name);
        Ok(files.filter(|file| backup_of(file) == Some(name)).collect())
    }

    fn summary(&self, name: &str) -> Result<Summary, BackupError> {
        let (file, mut json) = (format!("{name}.{SUMMARY}"), Vec::new());
        self.target.open(&file)?.take(MAX_SUMMARY_BYTES).read_to_end(&mut json)?;
        match serde_json::from_slice::<Summary>(&json).unwrap_or_default() {
            Summary { version: 0, .. } => Err(BackupError::Corrupt(self.target.location(&file))),
            summary if summary.version == VERSION => Ok(summary),
            _ => Err(BackupError::Newer(self.target.location(&file))),
        }
    }

    /// Writes nothing yet.
    pub(super) fn begin<'a>(&'a self, name: &'a str) -> Result<Backup<'a>, BackupError> {
        let is_valid = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if !(1..=MAX_NAME_BYTES).contains(&name.len()) || !name.chars().all(is_valid) {
            return Err(BackupError::InvalidName(name.to_owned()));
        }
        if !self.files(name)?.is_empty() {
            return Err(BackupError::Exists(self.target.to_string(), name.to_owned()));
        }
        let id = skiff_kit::tls::random_text(16).map_err(std::io::Error::other)?;
        Ok(Backup { repository: self, name, id })
    }

    pub(super) fn open<'a>(&'a self, name: &'a str) -> Result<(Backup<'a>, Index), BackupError> {
        if !self.files(name)?.iter().any(|file| file.ends_with(SUMMARY)) {
            return Err(BackupError::NotFound(self.target.to_string(), name.to_owned()));
        }
        let summary = self.summary(name)?;
        match (summary.encrypted, &self.passphrase) {
            (true, None) => return Err(BackupError::NoPassphrase),
            (false, Some(_)) => return Err(BackupError::NotEncrypted),
            _ => {}
        }
        let (backup, mut json) = (Backup { repository: self, name, id: summary.id }, Vec::new());
        backup.read(INDEX)?.take(MAX_INDEX_BYTES).read_to_end(&mut json)?;
        let index = serde_json::from_slice(&json).map_err(|_| backup.corrupt(INDEX))?;
        Ok((backup, index))
    }
}

impl Backup<'_> {
    pub fn file(&self, part: &str) -> String {
        format!("{}.{part}", self.name)
    }

    pub fn summary_file(&self) -> String {
        self.file(SUMMARY)
    }

    pub fn corrupt(&self, part: &str) -> BackupError {
        BackupError::Corrupt(self.repository.target.location(&self.file(part)))
    }

    fn first_line(&self, part: &str) -> Vec<u8> {
        format!("{} {part}\n", self.id).into_bytes()
    }

    /// The file exists only if `fill` succeeds.
    pub fn write(
        &self,
        part: &str,
        expected_bytes: u64,
        fill: impl FnOnce(&mut dyn Write) -> Result<(), BackupError>,
    ) -> Result<(), BackupError> {
        let mut file = self.repository.target.create(&self.file(part), expected_bytes)?;
        let write = |output: &mut dyn Write| {
            output.write_all(&self.first_line(part))?;
            fill(output)
        };
        match &self.repository.passphrase {
            Some(passphrase) => {
                let mut encryptor = Encryptor::new(&mut file, passphrase)?;
                write(&mut encryptor)?;
                encryptor.finish()?;
            }
            None => write(&mut file)?,
        }
        Ok(file.commit().map(drop)?)
    }

    pub fn read(&self, part: &str) -> Result<Box<dyn Read>, BackupError> {
        let (Repository { target, passphrase }, file) = (self.repository, self.file(part));
        let mut input: Box<dyn Read> = Box::new(target.open(&file)?);
        if let Some(passphrase) = passphrase {
            let failed = |error| match error {
                // The passphrase has already opened the index.
                SealedError::WrongPassphrase if part != INDEX => self.corrupt(part),
                error => BackupError::Decrypt(target.location(&file), error),
            };
            input = Box::new(Decryptor::new(input, passphrase).map_err(failed)?);
        }
        let (expected, mut found) = (self.first_line(part), Vec::new());
        input.by_ref().take(expected.len() as u64).read_to_end(&mut found)?;
        if found == expected { Ok(input) } else { Err(self.corrupt(part)) }
    }

    /// Verifies the snapshot, and that it is this backup's.
    pub fn open_snapshot(
        &self,
        index: &Index,
        temporary_dir: &Path,
        progress: &Progress,
    ) -> Result<snapshot::Opened, BackupError> {
        progress.begin("Snapshot of the cluster".to_owned());
        let Repository { target, passphrase } = self.repository;
        let opened =
            snapshot::open(target, &self.file(SNAPSHOT), passphrase.as_ref(), temporary_dir);
        let opened = opened.map_err(|error| match error {
            SnapshotError::Decrypt { cause: SealedError::WrongPassphrase, .. } => {
                self.corrupt(SNAPSHOT)
            }
            error => error.into(),
        })?;
        if (opened.status.cluster_id, opened.status.revision) != (index.cluster_id, index.revision)
        {
            return Err(self.corrupt(SNAPSHOT));
        }
        progress.finish();
        Ok(opened)
    }

    /// Makes the backup visible.
    pub fn commit(&self, index: &Index, created: String) -> Result<Summary, BackupError> {
        let json = serde_json::to_vec(index).map_err(std::io::Error::from)?;
        self.write(INDEX, 0, |output| Ok(output.write_all(&json)?))?;
        let skipped_volumes = index.volumes.iter().filter(|v| v.skipped().is_some()).count();
        let archives = index.volumes.iter().filter(|v| matches!(v.data, Data::Archive { .. }));
        let summary = Summary {
            version: VERSION,
            id: self.id.clone(),
            created,
            node: index.node.clone(),
            encrypted: self.repository.passphrase.is_some(),
            volumes: index.volumes.len() - skipped_volumes,
            skipped_volumes,
            parts: [SNAPSHOT, INDEX, SUMMARY].len()
                + archives.count()
                + usize::from(index.has_manifests),
        };
        let mut file = self.repository.target.create(&self.summary_file(), 0)?;
        serde_json::to_writer_pretty(&mut file, &summary).map_err(std::io::Error::from)?;
        file.commit()?;
        Ok(summary)
    }
}
