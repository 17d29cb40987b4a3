//! Finds, checks and creates the directory of a volume.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use skiff_proto::ObjectReference;
use skiff_proto::model::PersistentVolume;
use skiff_proto::storage::{LOCAL, LOCAL_NODE, Location};

use crate::config::Config;
use crate::error::{DirectoryError, FolderError};
use crate::folder_record::FolderRecord;
use crate::node_path;

/// Whether it is a volume of `skiff-local`.
pub fn is_local(volume: &PersistentVolume) -> bool {
    volume.spec.csi.as_ref().is_some_and(|csi| csi.driver == LOCAL)
}

/// The directory of a `skiff-local` volume, which is an entry of a volumes directory.
pub fn folder(volume: &PersistentVolume, config: &Config) -> Result<PathBuf, FolderError> {
    let handle = volume.spec.csi.as_ref().map_or("", |csi| &csi.volume_handle);
    let home = volume.metadata.labels.get(LOCAL_NODE).map_or("", String::as_str);
    if home != config.node_name {
        return Err(FolderError::OtherNode(home.to_owned()));
    }
    match Location::of(volume).ok_or_else(|| FolderError::Handle(handle.to_owned()))? {
        Location { node_path: Some(path), name } => Ok(node_path::volumes_dir(path).join(name)),
        Location { node_path: None, name } => Ok(config.volumes_dir.join(name)),
    }
}

/// Like [`folder`], but fails while the disk is not mounted or the `nodePath` is unusable. Blocking.
pub fn mounted_folder(volume: &PersistentVolume, config: &Config) -> Result<PathBuf, FolderError> {
    let dir = folder(volume, config)?;
    if let Some(path) = Location::of(volume).and_then(|location| location.node_path) {
        node_path::prepare(config, path)?;
    }
    config.disks().require(&dir)?;
    Ok(dir)
}

/// Fails if the volume's directory was lost, or has the data of another volume. Blocking.
pub fn checked_record<'a>(
    config: &Config,
    volume: &'a PersistentVolume,
    dir: &'a Path,
) -> Result<FolderRecord<'a>, DirectoryError> {
    // Read before the record, which another pod of this volume writes before any data.
    let has_data = has_data(dir)?;
    let record = FolderRecord::read(config, volume, dir);
    let record = record.map_err(DirectoryError::io("read the record of", dir))?;
    let folder = dir.to_owned();
    // Its disk may not be mounted, and an empty directory would be taken for the data.
    if record.was_made() && !dir.exists() {
        return Err(FolderError::Gone { folder, claim: claim(volume) }.into());
    }
    if has_data && !record.is_own() {
        let policy = volume.spec.persistent_volume_reclaim_policy.clone();
        let (claim, volume) = (claim(volume), volume.metadata.name.clone());
        return Err(FolderError::Occupied { folder, volume, policy, claim }.into());
    }
    Ok(record)
}

pub fn has_data(folder: &Path) -> Result<bool, DirectoryError> {
    match fs::read_dir(folder) {
        Ok(mut files) => Ok(files.next().is_some()),
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(false),
        Err(why) => Err(DirectoryError::io("list", folder)(why)),
    }
}

pub fn claim(volume: &PersistentVolume) -> Box<ObjectReference> {
    Box::new(volume.spec.claim_ref.clone().unwrap_or_default())
}

/// Of a folder that the containers of a pod write to; with a group, what they make is the group's.
pub fn shared_mode(group: Option<u32>) -> u32 {
    if group.is_some() { 0o2777 } else { 0o777 }
}

/// A folder with its mode and its group. Until it has them it is nobody's, without any mode; so whoever is
/// killed meanwhile knows where to go on.
pub fn make_dir(path: &Path, mode: u32, group: Option<u32>) -> Result<(), DirectoryError> {
    let is_whole = |found: fs::Metadata| found.is_dir() && found.mode() & 0o777 != 0;
    if fs::metadata(path).is_ok_and(is_whole) {
        return Ok(());
    }
    if let Some(above) = path.parent() {
        fs::create_dir_all(above).map_err(DirectoryError::io("create", above))?;
    }
    match fs::DirBuilder::new().mode(0o0).create(path) {
        Err(why) if why.kind() != ErrorKind::AlreadyExists || !path.is_dir() => {
            return Err(DirectoryError::io("create", path)(why));
        }
        _ => {}
    }
    if group.is_some() {
        chown(path, None, group).map_err(DirectoryError::io("change the group of", path))?;
    }
    fs::set_permissions(path, fs::Permissions::from_mode(mode))
        .map_err(DirectoryError::io("set the mode of", path))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_volume_is_where_it_says_and_never_elsewhere() {
        let check = |node: &str, handle: &str, expected: Result<&str, FolderError>| {
            let volume = json!({"metadata": {"name": "v", "labels": {LOCAL_NODE: "n1"}},
                                "spec": {"csi": {"driver": LOCAL, "volumeHandle": handle}}});
            let volume = serde_json::from_value(volume).expect("a volume");
            let found = folder(&volume, &Config::new(node, Path::new("/var/lib/skiff")));
            assert_eq!(found, expected.map(PathBuf::from), "{handle}");
        };
        check("n1", "pvc-1", Ok("/var/lib/skiff/volumes/pvc-1"));
        check("n1", "/hdd/skiff-volumes/pvc-1", Ok("/hdd/skiff-volumes/pvc-1"));
        for bad in ["", ".", "..", "/", "/etc", "a/b", "../kubelet", "a/", "./a", ".trash"] {
            check("n1", bad, Err(FolderError::Handle(bad.into())));
        }
        check("n2", "pvc-1", Err(FolderError::OtherNode("n1".into())));
    }
}
