//! Whose data is in a folder of `skiff-local`. With a `pathPattern` a new volume may get the folder name of an
//! earlier one, whose data was retained. The new volume must neither show that data nor remove it.
//!
//! So the host keeps a record, `<root>/folders/<folder>`, with the name of the volume that the folder was
//! made for. It is written before the first container starts, and stays as long as the folder does. It is
//! beside the kubelet's own files, since volumes may have a disk of their own. All of this blocks.
//!
//! `<root>/volume-specs/HASH` has the volume's spec too. It shows whose data is in a directory for which
//! the API no longer has a volume, as after the restore of a snapshot.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

use skiff_host::file::{self, Survives, sync_entry};
use skiff_kit::bounded;
use skiff_proto::model::PersistentVolume;
use skiff_proto::storage::{FOLDER_MADE, Location, PROVISIONED_BY};
use skiff_proto::{Model, ObjectMeta, fnv};

use crate::config::Config;
use crate::error::ADOPT;

const MAX_SPEC_BYTES: usize = 1 << 20;

/// The record of a volume's directory in a `nodePath`, where names are not unique on the node.
pub fn node_path_record(root_dir: &Path, dir: &Path) -> PathBuf {
    root_dir.join("node-path-folders").join(dir.strip_prefix("/").unwrap_or(dir))
}

fn name_file(config: &Config, location: Option<Location<'_>>, dir: &Path) -> PathBuf {
    match location.and_then(|location| location.node_path) {
        Some(_) => node_path_record(&config.root_dir, dir),
        None => config.root_dir.join("folders").join(dir.file_name().unwrap_or_default()),
    }
}

fn spec_file(config: &Config, location: Option<Location<'_>>) -> PathBuf {
    let hash = fnv::hash64(location.map(|location| location.handle()).unwrap_or_default());
    config.root_dir.join("volume-specs").join(format!("{hash:016x}"))
}

/// The volume that a directory was created for. It has only a name if an earlier release wrote the record.
pub fn recorded_volume(
    config: &Config,
    location: Location<'_>,
    dir: &Path,
) -> Option<PersistentVolume> {
    let name = fs::read_to_string(name_file(config, Some(location), dir)).ok()?;
    let json = bounded::read(&spec_file(config, Some(location)), MAX_SPEC_BYTES).ok();
    let volume = json.and_then(|json| PersistentVolume::from_json(&json).ok());
    let volume = volume.filter(|volume| volume.metadata.name == name);
    let metadata = ObjectMeta { name, ..ObjectMeta::default() };
    Some(volume.unwrap_or(PersistentVolume { metadata, ..PersistentVolume::default() }))
}

/// Whether the API knows that the volume's folder was made. That record survives the loss of the host.
pub fn is_marked(volume: &PersistentVolume) -> bool {
    volume.metadata.annotations.contains_key(FOLDER_MADE)
}

/// The record of one folder, as one volume sees it.
pub struct FolderRecord<'a> {
    volume: &'a PersistentVolume,
    folder: &'a Path,
    file: PathBuf,
    spec_file: PathBuf,
    says: Says,
}

#[derive(PartialEq)]
enum Says {
    Nothing,
    ThisVolume,
    OtherVolume,
    /// Earlier versions wrote empty records. This one was written while the volume existed.
    NoName,
}

impl<'a> FolderRecord<'a> {
    pub fn read(
        config: &Config,
        volume: &'a PersistentVolume,
        folder: &'a Path,
    ) -> io::Result<Self> {
        let file = name_file(config, Location::of(volume), folder);
        let spec_file = spec_file(config, Location::of(volume));
        let says = match fs::read(&file) {
            Ok(name) if name == volume.metadata.name.as_bytes() => Says::ThisVolume,
            Ok(name) if name.is_empty() => {
                let created = volume.metadata.creation_timestamp.map(|time| time.system_time());
                let is_older = Some(fs::metadata(&file)?.modified()?) < created;
                if is_older { Says::Nothing } else { Says::NoName }
            }
            Ok(_) => Says::OtherVolume,
            Err(why) if why.kind() == ErrorKind::NotFound => Says::Nothing,
            Err(why) => return Err(why),
        };
        Ok(Self { volume, folder, file, spec_file, says })
    }

    /// Whether the volume has had its folder, so that a missing one means lost data.
    pub fn was_made(&self) -> bool {
        is_marked(self.volume)
            || match self.says {
                Says::Nothing => false,
                Says::ThisVolume | Says::NoName => true,
                Says::OtherVolume => self.is_by_hand(),
            }
    }

    /// Whether the volume may use what is in the folder, and remove it.
    pub fn is_own(&self) -> bool {
        let meta = &self.volume.metadata;
        if self.is_by_hand() || meta.annotations.get(ADOPT).is_some_and(|said| said == "yes") {
            return true;
        }
        match self.says {
            Says::ThisVolume | Says::NoName => true,
            // Also if the volume is marked: a snapshot may have brought it back after its folder was reused.
            Says::OtherVolume => false,
            // As after a restore on another host. The volume's name has the uid of its claim, so no other
            // volume's folder is named after it.
            Says::Nothing => {
                let name = self.folder.file_name().unwrap_or_default().to_string_lossy();
                is_marked(self.volume) || name.contains(&meta.name)
            }
        }
    }

    /// An administrator who writes a volume names its folder on purpose.
    fn is_by_hand(&self) -> bool {
        !self.volume.metadata.annotations.contains_key(PROVISIONED_BY)
    }

    /// Records that the folder is the volume's. The folder reaches the disk first, so that a power cut
    /// leaves no record without a folder.
    pub fn write(&self) -> io::Result<()> {
        // A volume written by hand may share the folder of another, which keeps it.
        let shares = self.is_by_hand() && self.says != Says::Nothing;
        // A full disk must not keep a pod from its data.
        if (!shares || self.says == Says::ThisVolume)
            && let Err(error) = self.write_spec()
        {
            tracing::warn!("cannot write {}: {error}", self.spec_file.display());
        }
        if shares || self.says == Says::ThisVolume {
            return Ok(());
        }
        sync_entry(self.folder)?;
        file::create_dir_all(file::parent(&self.file))?;
        // In place, because a directory's name may be too long for a temporary file.
        let mut record = File::create(&self.file)?;
        record.write_all(self.volume.metadata.name.as_bytes())?;
        record.sync_all()?;
        sync_entry(&self.file)
    }

    fn write_spec(&self) -> io::Result<()> {
        let metadata = ObjectMeta { name: self.volume.metadata.name.clone(), ..Default::default() };
        let spec = self.volume.spec.clone();
        let json = serde_json::to_vec(&PersistentVolume { metadata, spec, ..Default::default() })?;
        if fs::read(&self.spec_file).is_ok_and(|stored| stored == json) {
            return Ok(());
        }
        file::create_dir_all(file::parent(&self.spec_file))?;
        file::replace(&self.spec_file, &json, 0o600, Survives::PowerCut)
    }

    /// For a folder that was removed.
    pub fn remove(self) -> io::Result<()> {
        file::remove(&self.spec_file)?;
        file::remove(&self.file)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use skiff_proto::storage::LOCAL;

    use super::*;

    #[test]
    fn a_folder_is_of_the_volume_that_it_was_made_for() {
        let (before, after) = ("2001-01-01T00:00:00Z", "2201-01-01T00:00:00Z");
        // `created` is the volume's time, before or after the record's. Expected: own, and made.
        let check = |folder: &str, record: Option<&str>, created: &str, said: &str, expected| {
            let dir = tempfile::tempdir().expect("a folder");
            let config =
                Config { root_dir: dir.path().to_owned(), ..Config::new("n1", dir.path()) };
            fs::create_dir(dir.path().join("folders")).expect("creates");
            if let Some(name) = record {
                fs::write(dir.path().join("folders").join(folder), name).expect("writes");
            }
            let annotations = match said {
                "" => json!({PROVISIONED_BY: LOCAL}),
                "by hand" => json!({}),
                key => json!({PROVISIONED_BY: LOCAL, key: "yes"}),
            };
            let meta =
                json!({"name": "pvc-1", "creationTimestamp": created, "annotations": annotations});
            let volume = serde_json::from_value(json!({"metadata": meta})).expect("a volume");
            let found = FolderRecord::read(&config, &volume, Path::new(folder)).expect("reads");
            let found = (found.is_own(), found.was_made());
            assert_eq!(found, expected, "{folder} {record:?} {created} {said}");
        };
        check("data", None, before, "", (false, false));
        check("data", Some("pvc-0"), before, "", (false, false));
        check("data", Some("pvc-0"), before, ADOPT, (true, false));
        check("data", Some("pvc-0"), before, "by hand", (true, true));
        // Killed before the volume was marked.
        check("data", Some("pvc-1"), before, "", (true, true));
        // Restored: on another host, and after the folder was reused.
        check("data", None, before, FOLDER_MADE, (true, true));
        check("pvc-1", None, before, "", (true, false));
        check("data", Some("pvc-2"), before, FOLDER_MADE, (false, true));
        // Records of earlier versions.
        check("data", Some(""), before, "", (true, true));
        check("data", Some(""), after, FOLDER_MADE, (true, true));
        check("data", Some(""), after, "", (false, false));
    }
}
