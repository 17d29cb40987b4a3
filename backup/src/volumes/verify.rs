//! Checks every part of a backup, without restoring it.

use skiff_archive::Checker;

use super::plan::Data;
use super::stored::{Part, Stored};
use super::{BackupError, Place, Progress};

/// Only the snapshot needs space: an unnamed temporary file. Returns the number of warnings about what the backup
/// lacks, or may have copied inconsistently.
pub fn verify(place: &Place, name: &str, progress: &Progress) -> Result<usize, BackupError> {
    let (mut stored, temporary_dir) = (place.open(name, progress)?, std::env::temp_dir());
    stored.damaged_files = Some(0);
    let key_warnings = stored.open_snapshot(&temporary_dir, progress)?.key_warnings()?;
    verify_parts(&mut stored, progress)?;
    stored.check_other_files(&temporary_dir, progress);
    let mut warnings = stored.index.warnings.clone();
    if warnings.is_empty() {
        let volumes = stored.index.volumes.iter();
        warnings.extend(
            volumes.filter_map(|v| Some(format!("skipped {}: {}", v.label(), v.skipped()?))),
        );
    }
    warnings.extend(key_warnings);
    warnings.iter().for_each(|warning| progress.warn(warning));
    Ok(warnings.len())
}

pub fn verify_parts(stored: &mut Stored<'_>, progress: &Progress) -> Result<(), BackupError> {
    let mut parts = Vec::new();
    stored.damaged_files.get_or_insert(0);
    for (number, volume) in stored.index.volumes.iter().enumerate() {
        if let Data::Archive { .. } = volume.data {
            volume.location().map_err(|handle| BackupError::UnsafeHandle(handle.to_owned()))?;
            parts.push((Part::Volume(number), volume.label()));
        }
    }
    parts.extend(
        stored.index.has_manifests.then(|| (Part::Manifests, "the manifests directory".to_owned())),
    );
    for (part, label) in parts {
        progress.begin(format!("Data of {label}"));
        let checked = stored.read((part, b""), progress, &mut Checker::default());
        checked.map_err(|error| BackupError::Verify(label, Box::new(error.into())))?;
        progress.finish();
    }
    stored
        .damaged_files
        .filter(|count| *count > 0)
        .map_or(Ok(()), |count| Err(BackupError::Damaged(count)))
}
