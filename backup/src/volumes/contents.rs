//! Which claims the backups in a place have, and keeping the cluster's catalog in line with that.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::path::Path;
use std::time::{Duration, SystemTime};

use skiff_proto::Timestamp;
use skiff_proto::copies::{BackupPlace, Catalog, CatalogBackup, SavedClaim};
use skiff_restic::Repository;

use super::place::ARCHIVES_VERSION;
use super::plan::{Data, Index};
use super::{BackupError, Cluster, Listed, Place, Progress, Summary};
use crate::catalog;

/// A backup whose record is still pending after this time has failed.
const MAX_PENDING: Duration = Duration::from_secs(86_400);

/// Reads the indexes of backups, and derives the key of each repository only once.
pub(super) struct Indexes<'a> {
    place: &'a Place,
    repositories: BTreeMap<String, Option<Repository>>,
}

impl<'a> Indexes<'a> {
    pub fn new(place: &'a Place) -> Self {
        Self { place, repositories: BTreeMap::new() }
    }

    /// For a backup in restic's format. `None` if this command lacks the passphrase.
    pub fn read(&mut self, summary: &Summary) -> Result<Option<Index>, BackupError> {
        let repository = match self.repositories.entry(summary.repository.clone()) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => entry.insert(self.place.repository_of(summary)?),
        };
        let Some(repository) = repository else { return Ok(None) };
        Ok(serde_json::from_value(repository.snapshot(summary.restic_snapshot)?.skiff).ok())
    }
}

/// A backup that this command can restore.
pub(super) struct Readable {
    pub name: String,
    pub summary: Summary,
    pub index: Index,
}

/// A backup's record in the catalog.
pub(super) fn record(
    name: &str,
    summary: &Summary,
    index: &Index,
    place: &BackupPlace,
) -> CatalogBackup {
    let mut claims = BTreeMap::new();
    for volume in &index.volumes {
        if let (Some(claim), Data::Archive { bytes }) = (&volume.claim, &volume.data) {
            let key = format!("{}/{}", claim.metadata.namespace, claim.metadata.name);
            let uid = claim.metadata.uid.clone();
            claims.insert(key, SavedClaim { uid, bytes: *bytes, modified: volume.modified });
        }
    }
    CatalogBackup {
        id: summary.id.clone(),
        name: name.to_owned(),
        created: Timestamp::parse(&summary.created).unwrap_or_default(),
        place: place.clone(),
        pending: false,
        claims,
    }
}

impl Place {
    /// As the catalog of the server `node` names this place.
    pub(super) fn describe(&self, node: &str, data_dir: &Path) -> BackupPlace {
        catalog::place_of(&self.target, self.passphrase.is_some(), node, data_dir)
    }

    /// The backups that `is_wanted` and whose index can be read, the oldest first. It warns of the others.
    pub(super) fn readable(
        &self,
        is_wanted: impl Fn(&Listed) -> bool,
        progress: &Progress,
    ) -> Result<Vec<Readable>, BackupError> {
        progress.observe(&self.target);
        progress.begin("Reading the list of backups".to_owned());
        let mut indexes = Indexes::new(self);
        let mut readable = Vec::new();
        let mut errors = Vec::new();
        for listed in self.summaries()?.finished.into_iter().filter(is_wanted) {
            let Listed { name, summary, .. } = listed;
            let index = match (summary.encrypted, &self.passphrase) {
                (true, None) => Err(BackupError::NoPassphrase),
                (false, Some(_)) => Err(BackupError::NotEncrypted),
                _ if summary.version == ARCHIVES_VERSION => {
                    self.open(&name, progress).map(|stored| stored.index)
                }
                _ => indexes.read(&summary).and_then(|index| {
                    index.ok_or_else(|| BackupError::WrongPassphrase(self.keys_location(&summary)))
                }),
            };
            match index {
                Ok(index) => readable.push(Readable { name, summary, index }),
                Err(error) => errors.push((name, error)),
            }
        }
        // A wrong passphrase must not look like a place without backups.
        if readable.is_empty()
            && let Some((_, error)) = errors.pop()
        {
            return Err(error);
        }
        for (name, error) in errors {
            progress.warn(&format!("the backup {name} is not considered: {error}"));
        }
        Ok(readable)
    }

    /// Removes the backups that this place no longer has from the catalog, and confirms those that it has.
    pub fn update_catalog(
        &self,
        cluster: &Cluster,
        node: &str,
        data_dir: &Path,
    ) -> Result<(), BackupError> {
        // A backup that another server confirms after this read may be missing from the listing.
        let before = cluster.finish(catalog::read(&*cluster.api))?;
        let listed = self.summaries()?.finished;
        let here = self.describe(node, data_dir);
        let exists = |id: &str| listed.iter().any(|backup| backup.summary.id == id);
        let is_gone = |record: &CatalogBackup| {
            let is_settled = |known: &CatalogBackup| {
                !known.pending || known.created.elapsed_at(SystemTime::now()) > MAX_PENDING
            };
            record.place.is_same(&here)
                && !exists(&record.id)
                && before.backups.iter().any(|known| known.id == record.id && is_settled(known))
        };
        let change = |catalog: &mut Catalog| {
            catalog.backups.retain(|record| !is_gone(record));
            for record in &mut catalog.backups {
                record.pending &= !exists(&record.id);
            }
        };
        Ok(cluster.finish(catalog::update(&*cluster.api, &change))?)
    }

    /// True if a copy of this cluster has made the last scheduled backup with its cluster ID. A cluster
    /// records each of its own in its catalog before the commit.
    pub(crate) fn is_used_by_copy(&self, cluster: &Cluster, id: u64) -> Result<bool, BackupError> {
        let id = format!("{id:x}");
        let listed = self.summaries()?.finished;
        let mut summaries = listed.iter().rev().map(|backup| &backup.summary);
        let last = summaries.find(|summary| summary.scheduled && summary.cluster == id);
        let Some(last) = last.filter(|last| last.in_catalog) else { return Ok(false) };
        Ok(!cluster.wait(catalog::read(&*cluster.api))??.has(&last.id))
    }

    /// The name of the newest backup. It fails if several clusters have been using the place at once.
    pub fn newest(&self, progress: &Progress) -> Result<String, BackupError> {
        progress.observe(&self.target);
        let listing = self.summaries()?;
        listing.warnings.iter().for_each(|warning| progress.warn(warning));
        let all = listing.finished;
        let newest = all.last().ok_or_else(|| BackupError::NoBackups(self.target.to_string()))?;
        let is_own = |backup: &Listed| backup.summary.cluster == newest.summary.cluster;
        let first_own = all.iter().position(is_own).unwrap_or(0);
        let describe = |backup: &Listed| {
            let Summary { created, node, .. } = &backup.summary;
            format!("{} (node {node}, {created})", backup.name).replace(char::is_control, " ")
        };
        if let Some(other) = all[first_own..].iter().rfind(|backup| !is_own(backup)) {
            return Err(BackupError::SeveralClusters(describe(newest), describe(other)));
        }
        progress.report(&format!("The newest backup is {}", describe(newest)));
        if let Some(other) = all[..first_own].last() {
            progress.warn(&format!(
                "the backups up to {} have another cluster ID. If the newer ones are those of a clone \
                 or of a test restore, give the name of the backup that you want",
                describe(other)
            ));
        }
        Ok(newest.name.clone())
    }

    /// Warns if the cluster that made a backup has made a later one, and returns the name of that.
    pub(super) fn warn_of_newer(&self, summary: &Summary, progress: &Progress) -> Option<String> {
        let listed = self.summaries().map(|listing| listing.finished).unwrap_or_default();
        let is_newer = |backup: &&Listed| {
            backup.summary.cluster == summary.cluster && backup.summary.created > summary.created
        };
        let Listed { name, summary: newer, .. } = listed.iter().rfind(is_newer)?;
        let warning = format!(
            "this backup is from {}, and there is a newer one: {name}, from {}",
            summary.created, newer.created
        );
        progress.warn(&warning.replace(char::is_control, " "));
        Some(name.clone())
    }
}
