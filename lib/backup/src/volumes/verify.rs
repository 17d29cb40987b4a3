//! Checks every part of a backup, without restoring it.

use std::io;

use super::plan::{Data, Index};
use super::repository::{Backup, MANIFESTS, volume_part};
use super::{BackupError, Progress, Repository};

/// Only the snapshot may need space: an unnamed temporary file.
pub fn verify(repository: &Repository, name: &str, progress: &Progress) -> Result<(), BackupError> {
    let (backup, index) = repository.open(name)?;
    backup.open_snapshot(&index, &std::env::temp_dir(), progress)?;
    verify_archives(&backup, &index, progress)
}

pub fn verify_archives(
    backup: &Backup<'_>,
    index: &Index,
    progress: &Progress,
) -> Result<(), BackupError> {
    let check = |part: &str, label: &str| {
        progress.begin(format!("Data of {label}"));
        let read = |input| Ok(skiff_archive::copy(&mut progress.track(input), &mut io::sink())?);
        let checked = backup.read(part).and_then(read);
        checked.map_err(|error| BackupError::Verify(label.to_owned(), Box::new(error)))?;
        progress.finish();
        Ok::<_, BackupError>(())
    };
    for (number, volume) in index.volumes.iter().enumerate() {
        match &volume.data {
            Data::Unused => {}
            Data::Skipped { reason } => {
                progress
                    .warn(&format!("the backup lacks the data of {}: {reason}", volume.label()));
            }
            Data::Archive { .. } => check(&volume_part(number), &volume.label())?,
        }
    }
    if index.has_manifests { check(MANIFESTS, "the manifests directory") } else { Ok(()) }
}
