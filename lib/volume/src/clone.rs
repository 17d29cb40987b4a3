//! Gives a new `skiff-local` volume the files of another. The copy is made in the trash's staging area
//! and renamed, so the volume's directory is either complete or missing. All of this blocks.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use skiff_host::disk_usage::disk_usage;
use skiff_host::file;
use skiff_proto::model::PersistentVolume;

use crate::config::Config;
use crate::directory::{checked_record, make_dir, mounted_folder, shared_mode};
use crate::error::{DirectoryError, FolderError};
use crate::folder_record::FolderRecord;
use crate::trash::{Trash, TrashError};

#[derive(Debug, thiserror::Error)]
pub enum CloneError {
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
    #[error(transparent)]
    Trash(#[from] TrashError),
    #[error(transparent)]
    Archive(#[from] skiff_archive::Error),
    #[error("{0} {path}: {2}", path = .1.display())]
    Io(&'static str, PathBuf, io::Error),
    #[error("the source was deleted, moved or replaced")]
    SourceGone,
}

fn failed(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> CloneError {
    move |error| CloneError::Io(operation, path.to_owned(), error)
}

/// `source` returns the volume to copy, unless its files may have begun to disappear.
pub fn copy(
    config: &Config,
    trash: &Trash,
    volume: &PersistentVolume,
    source: impl Fn() -> Option<PersistentVolume>,
) -> Result<(), CloneError> {
    let dir = mounted_folder(volume, config)?;
    let record = FolderRecord::read(config, volume, &dir).map_err(failed("check", &dir))?;
    // The copy was finished before a restart, or the directory has data to adopt.
    if fs::read_dir(&dir).is_ok_and(|mut files| files.next().is_some()) {
        return checked_record(config, volume, &dir)?.write().map_err(failed("record", &dir));
    }
    let original = source().ok_or(CloneError::SourceGone)?;
    let from = mounted_folder(&original, config)?;
    checked_record(config, &original, &from)?;
    let (identity, volumes_dir) = (identity(&from), file::parent(&dir));
    // Keeping it open prevents a new directory from getting its inode.
    let _pinned = File::open(&from);
    trash.check_fits(volumes_dir, disk_usage(&from).bytes)?;
    trash.with_staging(volumes_dir, |staging| {
        let staged = staging.join("volume");
        // Reflinks and preallocated files need no space, so the trash shrinks only for what is written.
        let make_room = |bytes| trash.make_room(volumes_dir, bytes);
        let copied = match identity {
            Some(_) => {
                skiff_archive::clone_tree_with(&from, &staged, &make_room).map_err(CloneError::from)
            }
            // No pod has used the source.
            None => make_dir(&staged, shared_mode(None), None).map_err(CloneError::from),
        };
        if source().is_none() || self::identity(&from) != identity {
            return Err(CloneError::SourceGone);
        }
        copied?;
        skiff_archive::sync(staging)?;
        // The record is first, so that after a crash the files are not taken for another volume's.
        record.write().map_err(failed("record", &dir))?;
        fs::rename(&staged, &dir)
            .and_then(|()| file::sync_entry(&dir))
            .map_err(failed("create", &dir))
    })
}

fn identity(dir: &Path) -> Option<(u64, u64)> {
    fs::metadata(dir).ok().map(|found| (found.dev(), found.ino()))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::sync::Arc;

    use serde_json::json;
    use skiff_proto::storage::{FOLDER_MADE, LOCAL, LOCAL_NODE, PROVISIONED_BY, TRASH_DIR};

    use super::*;

    fn volume(name: &str, annotation: &str) -> PersistentVolume {
        let annotations = json!({PROVISIONED_BY: LOCAL, annotation: "yes"});
        let metadata =
            json!({"name": name, "labels": {LOCAL_NODE: "n"}, "annotations": annotations});
        let spec = json!({"csi": {"driver": LOCAL, "volumeHandle": format!("of-{}", name.len())}});
        serde_json::from_value(json!({"metadata": metadata, "spec": spec})).expect("a volume")
    }

    #[test]
    fn a_clone_is_complete_or_missing() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = Config { volumes_dir: dir.path().join("v"), ..Config::new("n", dir.path()) };
        let (config, at) = (Arc::new(config), |path: &str| dir.path().join("v").join(path));
        let (trash, source) = (Trash::new(config.clone()), volume("source", FOLDER_MADE));
        // `meanwhile` runs between the copy and its rename, and returns whether the source remains.
        let clone = |name: &str, meanwhile: &dyn Fn() -> bool| {
            let is_copied = Cell::new(false);
            let source = || (!is_copied.replace(true) || meanwhile()).then(|| source.clone());
            copy(&config, &trash, &volume(name, "other"), source).map_err(|error| error.to_string())
        };
        let fill = || {
            fs::create_dir_all(at("of-6")).and_then(|()| fs::write(at("of-6/file"), "rows")).is_ok()
        };
        assert!(clone("clone", &|| true).is_err_and(|error| error.contains("is missing")));
        assert!(fill());
        let gone = Err(CloneError::SourceGone.to_string());
        assert_eq!(clone("clone", &|| false), gone);
        assert_eq!(clone("clone", &|| fs::rename(at("of-6"), at("old")).is_ok() && fill()), gone);
        assert!(!at("of-5").exists());
        assert_eq!(fs::read_dir(at(TRASH_DIR)).expect("lists").count(), 0);
        assert_eq!(clone("clone", &|| true), Ok(()));
        // As after a crash before the volume was marked.
        fs::write(at("of-6/file"), "later").expect("writes");
        assert_eq!(clone("clone", &|| true), Ok(()));
        assert_eq!(fs::read_to_string(at("of-5/file")).expect("reads"), "rows");
        assert!(clone("other", &|| true).is_err_and(|error| error.contains("does not belong")));
    }
}
