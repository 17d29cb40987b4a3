//! Lists the volume data that this node has, whether or not a PersistentVolume names it. All of it blocks.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use skiff_proto::model::PersistentVolume;
use skiff_proto::node::volumes::{DiskSpace, Inventory, UnreadableDisk, VolumeDirectory};
use skiff_proto::storage::{Location, MOVE};

use crate::config::Config;
use crate::contents::Contents;
use crate::folder_record::{FolderRecord, recorded_volume};
use crate::trash::{Trash, TrashError};
use crate::users::VolumesInUse;
use crate::{directory, node_path};

/// For all directories of one request. Those that are left have no size and no time.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, thiserror::Error)]
pub enum CollectError {
    #[error("it has no directory {0}")]
    NotFound(String),
    #[error("the directory {dir} is in use by volume {1}", dir = .0.display())]
    InUse(PathBuf, String),
    #[error("update the record of {dir}: {1}", dir = .0.display())]
    Record(PathBuf, io::Error),
    #[error(transparent)]
    Trash(#[from] TrashError),
}

struct Found {
    path: PathBuf,
    handle: String,
    volume: Option<PersistentVolume>,
}

/// Measures the directories that may belong to a claim in `namespace`, and none if that is empty.
pub fn take(config: &Config, trash: &Trash, namespace: &str) -> Inventory {
    let deadline = Instant::now() + MEASURE_TIMEOUT;
    let mut inventory = Inventory::default();
    let mut directories = Vec::new();
    for (node_path, volumes_dir) in volumes_dirs(config) {
        match list(config, node_path.as_deref(), &volumes_dir) {
            Ok(found) => {
                directories.extend(found.into_iter().map(|one| describe(one, namespace, deadline)));
            }
            Err(error) => {
                inventory.unreadable.push(UnreadableDisk { node_path, error: error.to_string() });
            }
        }
    }
    // After the directories, so that one which is deleted meanwhile is in at least one of the lists.
    inventory.trash = trash.list_readable().0;
    for (node_path, volumes_dir) in volumes_dirs(config) {
        if inventory.unreadable.iter().all(|disk| disk.node_path != node_path) {
            let space = trash.disk_space(&volumes_dir);
            inventory.disks.extend(space.map(|space| DiskSpace { node_path, ..space }));
        }
    }
    Inventory { directories: Some(directories), ..inventory }
}

/// Moves the directory with this ID to the trash, unless one of `volumes` or a pod uses it. Returns the
/// ID of the entry.
pub fn collect(
    config: &Config,
    trash: &Trash,
    volumes_in_use: &VolumesInUse,
    volumes: &[PersistentVolume],
    id: &str,
) -> Result<String, CollectError> {
    let is_wanted = |found: &Found| VolumeDirectory::id(&config.node_name, &found.handle) == id;
    let all = volumes_dirs(config).into_iter();
    let mut all = all.flat_map(|(path, dir)| list(config, path.as_deref(), &dir)).flatten();
    let Some(Found { path, handle, volume: Some(mut recorded) }) = all.find(is_wanted) else {
        return Err(CollectError::NotFound(id.to_owned()));
    };
    let name = recorded.metadata.name.clone();
    let failed = |error| CollectError::Record(path.clone(), error);
    for volume in volumes.iter().filter(|volume| directory::is_local(volume)) {
        let is_here = directory::folder(volume, config).is_ok_and(|dir| dir == path);
        let is_own = is_here && FolderRecord::read(config, volume, &path).map_err(failed)?.is_own();
        let is_same = volume.metadata.name == name;
        if is_own || is_same && volume.metadata.annotations.contains_key(MOVE) {
            return Err(CollectError::InUse(path, volume.metadata.name.clone()));
        }
        if is_same && recorded.spec.claim_ref.is_none() {
            recorded.spec = volume.spec.clone();
        }
    }
    if volumes_in_use.with_users(&name, |users| !users.is_empty()) {
        return Err(CollectError::InUse(path, name));
    }
    recorded.spec.csi.get_or_insert_default().volume_handle = handle;
    let entry = trash.put_pinned(&recorded, &path)?;
    FolderRecord::read(config, &recorded, &path).and_then(FolderRecord::remove).map_err(failed)?;
    Ok(entry)
}

/// Each with its `nodePath`.
fn volumes_dirs(config: &Config) -> Vec<(Option<String>, PathBuf)> {
    let mut dirs = vec![(None, config.volumes_dir.clone())];
    for used in node_path::used(&config.root_dir) {
        let dir = used.volumes_dir();
        let is_known = dirs.iter().any(|(_, known)| *known == dir);
        // The owner of a directory on a disk that is not mounted cannot be read.
        if !is_known && (used.is_own() || config.disks().check(&dir).is_err()) {
            dirs.push((Some(used.node_path), dir));
        }
    }
    dirs
}

fn list(config: &Config, node_path: Option<&str>, volumes_dir: &Path) -> io::Result<Vec<Found>> {
    config.disks().check(volumes_dir).map_err(io::Error::other)?;
    let entries = match volumes_dir.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let path = entry?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else { continue };
        let location = Location { node_path, name };
        if location.is_valid() && path.is_dir() {
            let handle = location.handle();
            let volume = recorded_volume(config, location, &path);
            found.push(Found { path, handle, volume });
        }
    }
    Ok(found)
}

fn describe(found: Found, namespace: &str, deadline: Instant) -> VolumeDirectory {
    let volume = found.volume.unwrap_or_default();
    let claim = volume.spec.claim_ref;
    let is_wanted =
        !namespace.is_empty() && claim.as_ref().is_none_or(|claim| claim.namespace == namespace);
    let contents =
        if is_wanted { Contents::before(&found.path, Some(deadline)).ok() } else { None };
    VolumeDirectory {
        handle: found.handle,
        volume: volume.metadata.name,
        claim,
        bytes: contents.map(|contents| contents.bytes),
        modified: contents.and_then(|contents| contents.modified),
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::sync::Arc;
    use std::time::SystemTime;

    use serde_json::json;
    use skiff_proto::Timestamp;
    use skiff_proto::storage::{LOCAL, LOCAL_NODE, PROVISIONED_BY};

    use super::*;

    #[test]
    fn a_directory_without_a_volume_is_listed_with_its_claim_and_never_expires() {
        let dir = tempfile::tempdir().expect("a directory");
        let config = Config { trash_retention: Duration::ZERO, ..Config::new("n", dir.path()) };
        let trash = Trash::new(Arc::new(config.clone()));
        let volume: PersistentVolume = serde_json::from_value(json!({
            "metadata": {"name": "pv", "labels": {LOCAL_NODE: "n"}, "annotations": {PROVISIONED_BY: LOCAL}},
            "spec": {"csi": {"driver": LOCAL, "volumeHandle": "pv"},
                     "claimRef": {"namespace": "shop", "name": "db"}},
        }))
        .expect("a volume");
        let data = config.volumes_dir.join("pv");
        fs::create_dir_all(&data).expect("creates");
        let written = SystemTime::now() - Duration::from_secs(60);
        let next_year = SystemTime::now() + Duration::from_secs(365 * 86_400);
        for (name, time) in [("rows", written), ("misdated", next_year)] {
            File::create(data.join(name)).and_then(|file| file.set_modified(time)).expect("a file");
        }
        let older = written - Duration::from_secs(1);
        File::open(&data).and_then(|dir| dir.set_modified(older)).expect("sets the time");
        FolderRecord::read(&config, &volume, &data).and_then(|it| it.write()).expect("records");

        let listed = |namespace| take(&config, &trash, namespace).directories.expect("a list");
        assert_eq!(listed("shop")[0].claim, volume.spec.claim_ref);
        assert_eq!(listed("shop")[0].modified, Some(Timestamp::micros(written)));
        assert_eq!(listed("blog")[0].modified, None);

        let id = VolumeDirectory::id("n", "pv");
        let collect = |volumes| collect(&config, &trash, &VolumesInUse::default(), volumes, &id);
        let volumes = [volume];
        assert!(matches!(collect(&volumes), Err(CollectError::InUse(..))));
        let entry = collect(&[]).expect("moves the directory");
        assert_eq!(trash.collect(), None, "nothing waits for an expiry");
        assert_eq!(trash.bytes(&config.volumes_dir), 0, "it does not count as free space");
        assert!(trash.data(&entry).expect("an entry").join("rows").exists());
        assert_eq!(listed("shop"), []);
    }
}
