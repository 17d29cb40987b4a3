//! Applies the retention after a scheduled backup.

use super::contents::Indexes;
use super::plan::{Data, Volume};
use super::{BackupError, Expiry, Listed, Place, Progress, Retention, Summary, skipped};

impl Place {
    /// Names the volumes that a backup has skipped, if it can be read.
    pub(crate) fn skipped_labels(&self, summary: &Summary) -> Option<String> {
        let volumes = Indexes::new(self).read(summary).ok()??.volumes;
        Some(skipped::labels(volumes.iter().filter(|volume| volume.skipped().is_some())))
    }

    /// Decides which scheduled backups to delete, now that `newest` exists.
    pub(crate) fn plan_expiry(
        &self,
        retention: Retention,
        newest: &str,
    ) -> Result<Expiry, BackupError> {
        let all = self.list()?.finished;
        let expired = retention.expired(&all, newest);
        let is_incomplete = |b: &&Listed| b.name == newest && b.summary.skipped_volumes > 0;
        let Some(last) = all.iter().find(is_incomplete).filter(|_| !expired.is_empty()) else {
            return Ok(Expiry::plan(&expired, &[], &[]));
        };
        let mut indexes = Indexes::new(self);
        let volumes = indexes.read(&last.summary)?.map(|index| index.volumes);
        let volumes = volumes.ok_or_else(|| BackupError::Corrupt(newest.to_owned()))?;
        let skipped: Vec<_> = volumes.iter().filter(|volume| volume.skipped().is_some()).collect();
        let mut earlier = Vec::new();
        for Listed { name, summary, damage, .. } in all.iter().rev() {
            let is_own = summary.scheduled && summary.cluster == last.summary.cluster;
            if !is_own || name == newest || damage.is_some() {
                continue;
            }
            let paths = indexes.read(summary)?.map(|index| {
                let saved = index.volumes.iter().filter(|v| matches!(v.data, Data::Archive { .. }));
                saved.map(Volume::path).collect()
            });
            earlier.push((name.as_str(), paths));
        }
        Ok(Expiry::plan(&expired, &skipped, &earlier))
    }

    /// Deletes backups, and frees their data.
    pub(crate) fn expire(&self, names: &[String], progress: &Progress) -> Result<(), BackupError> {
        for name in names {
            match self.delete(name, progress) {
                Err(BackupError::NotFound(..)) => {}
                deleted => deleted.map(|_| progress.report(&format!("Deleted backup {name}")))?,
            }
        }
        if names.is_empty() { Ok(()) } else { self.prune(progress).map(drop) }
    }
}
