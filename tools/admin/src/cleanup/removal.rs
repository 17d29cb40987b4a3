//! Names what every release creates in the data directory.

use std::path::Path;

use skiff_backup::snapshot::name::Name;
use skiff_cluster::directories::{STORE_ENTRIES, is_state_entry, name};
use skiff_proto::storage::{STAGING_DIR, TRASH_DIR};
use skiff_registry::archive::is_archive;

/// What to remove of an entry of the data directory.
pub enum Removal {
    Nothing,
    Whole,
    /// Users keep their own files in it too, so only the entries that this accepts.
    Some(fn(&Path) -> bool),
}

pub fn removal(path: &Path) -> Removal {
    let (name, dir) = (name(path), skiff_host::file::parent(path));
    let is_store = dir.join("lock").is_file()
        && !["store", "kubelet"].iter().any(|own| dir.join(own).exists());
    match name {
        _ if name.starts_with(".snapshot-") => Removal::Whole,
        _ if is_store && STORE_ENTRIES.contains(&name) => Removal::Whole,
        _ if is_store => Removal::Nothing,
        "volumes" => Removal::Some(is_volume),
        "snapshots" => Removal::Some(is_snapshot),
        "images" => Removal::Some(|path| is_archive(self::name(path))),
        "manifests" => Removal::Whole,
        _ if is_state_entry(name) => Removal::Whole,
        _ => Removal::Nothing,
    }
}

/// A `pathPattern` allows any name, so the kubelet's record counts too.
fn is_volume(path: &Path) -> bool {
    let record =
        path.ancestors().nth(2).map(|data_dir| data_dir.join("kubelet/folders").join(name(path)));
    has_volume_name(path) || record.is_some_and(|record| record.is_file())
}

/// True for the names that skiff chooses in a volumes directory.
pub fn has_volume_name(path: &Path) -> bool {
    let name = name(path);
    [TRASH_DIR, STAGING_DIR].contains(&name)
        || name.starts_with("pvc-")
        || name.starts_with("restored-")
}

fn is_snapshot(path: &Path) -> bool {
    let name = name(path);
    Name::parse(name).is_some()
        || name.starts_with(".snapshot-")
        || name.starts_with(".skiff-partial-")
}
