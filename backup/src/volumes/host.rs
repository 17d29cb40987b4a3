//! Restores a backup to the data directory of a new server. Everything is unpacked and verified before anything is put
//! in place.

use std::fs::{self, DirBuilder, File};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use skiff_archive::{Entry, Metadata, Sink};
use skiff_host::disk::Disks;
use skiff_host::{file, tree};
use skiff_kit::pki::write_private;
use skiff_proto::storage::{Location, STAGING_DIR};
use skiff_store::Config;

use super::place::MANIFESTS;
use super::plan::{Data, Index, Volume};
use super::stored::{Part, Stored};
use super::{BackupError, Place, Progress, format_bytes, rename};
use crate::snapshot::{RestoreRequest, SnapshotError};

pub struct HostRequest {
    pub data_dir: PathBuf,
    /// `None` keeps the name of the server that made the backup.
    pub node_name: Option<String>,
    /// Leaves the volumes that exist as they are, instead of failing.
    pub keep_volumes: bool,
    pub dry_run: bool,
    /// Restores what is left of damaged files, instead of failing.
    pub allow_incomplete: bool,
}

/// Returns the server's node name.
pub fn restore_host(
    place: &Place,
    name: &str,
    request: &HostRequest,
    progress: &Progress,
) -> Result<String, BackupError> {
    let data_dir = &request.data_dir;
    skiff_cluster::restore::check_target(data_dir).map_err(SnapshotError::from)?;
    let mut stored = place.open(name, progress)?;
    stored.damaged_files = request.allow_incomplete.then_some(0);
    let index = stored.index.clone();
    let node = request.node_name.clone().unwrap_or_else(|| index.node.clone());
    if node != index.node && index.all_nodes.contains(&node) {
        return Err(BackupError::NodeExists(node));
    }
    let directories = directories(&index, request, progress)?;
    directories.iter().try_for_each(|directory| Disks::of(data_dir).check(&directory.path))?;
    let snapshot = stored.open_snapshot(data_dir, progress)?;
    if request.dry_run {
        for Directory { label, path, .. } in &directories {
            progress.report(&format!("Would restore {label} to {}", path.display()));
        }
        return Ok(node);
    }
    // The cluster comes last, so that it never starts without its volumes or under another name.
    stage(&mut stored, &directories, progress)?.commit()?;
    for (file, name) in [(rename::FILE, &index.node), ("node-name", &node)] {
        write_private(&data_dir.join(file), format!("{name}\n").as_bytes())
            .map_err(std::io::Error::other)?;
    }

    let store = Config::new(&node, data_dir.join("store"));
    let request =
        RestoreRequest { store, store_only: false, bump_revision: None, mark_compacted: false };
    snapshot.restore(request)?.warnings.iter().for_each(|warning| progress.warn(warning));
    Ok(node)
}

/// A directory to restore.
pub struct Directory {
    /// `None` for an empty one.
    pub part: Option<Part>,
    pub label: String,
    pub path: PathBuf,
}

/// Warns of everything that it leaves out.
pub fn directories(
    index: &Index,
    request: &HostRequest,
    progress: &Progress,
) -> Result<Vec<Directory>, BackupError> {
    let has_files = |path: &Path| path.read_dir().is_ok_and(|mut files| files.next().is_some());
    let mut directories = Vec::new();
    for (number, volume) in index.volumes.iter().enumerate() {
        let (label, node) = (volume.label(), volume.node());
        match &volume.data {
            Data::Unused => {}
            Data::Skipped { reason } => progress.warn(&format!("the backup lacks the data of {label}: {reason}")),
            Data::Absent => progress.warn(&format!("the backup lacks the data of {label}, which was being deleted or restored")),
            Data::Excluded if node != index.node => {}
            Data::Excluded => {
                let path = destination(volume, &request.data_dir)?;
                if !has_files(&path) {
                    progress.warn(&format!("{label} starts empty, because it was excluded"));
                    directories.push(Directory { part: None, label, path });
                }
            }
            Data::Archive { .. } if node != index.node => progress.warn(&format!(
                "{label} is on node {node}, which keeps its current data. To restore it, use --claim once the cluster runs"
            )),
            Data::Archive { bytes } => match destination(volume, &request.data_dir)? {
                path if !has_files(&path) => {
                    let label = format!("{label} ({})", format_bytes(*bytes));
                    directories.push(Directory { part: Some(Part::Volume(number)), label, path });
                }
                _ if request.keep_volumes => progress.warn(&format!("{label} keeps its current data")),
                path => return Err(BackupError::VolumeExists(path)),
            },
        }
    }
    let path = request.data_dir.join(MANIFESTS);
    if index.has_manifests && has_files(&path) {
        progress.warn(&format!("{} is not empty, and keeps its current files", path.display()));
    } else if index.has_manifests {
        directories.push(Directory {
            part: Some(Part::Manifests),
            label: "the manifests directory".to_owned(),
            path,
        });
    }
    Ok(directories)
}

fn destination(volume: &Volume, data_dir: &Path) -> Result<PathBuf, BackupError> {
    match volume.location().map_err(|handle| BackupError::UnsafeHandle(handle.to_owned()))? {
        Location { node_path: None, name } => Ok(data_dir.join("volumes").join(name)),
        Location { node_path: Some(path), .. } if !Path::new(path).is_dir() => {
            Err(BackupError::NoNodePath(volume.label(), path.to_owned()))
        }
        location => Ok(location.handle().into()),
    }
}

/// Unpacked directories, each on the file system of its destination. Dropping this removes them.
#[derive(Default)]
pub struct Staged {
    staging_dirs: Vec<PathBuf>,
    moves: Vec<(PathBuf, PathBuf)>,
}

pub fn stage(
    stored: &mut Stored<'_>,
    directories: &[Directory],
    progress: &Progress,
) -> Result<Staged, BackupError> {
    let (mut staged, own) = (Staged::default(), fs::metadata("/proc/self")?);
    // Any user of a pod can write to it, as to a new volume.
    let empty = Metadata { mode: 0o777, uid: own.uid(), gid: own.gid(), ..Metadata::default() };
    for Directory { part, label, path } in directories {
        progress.begin(format!("Data of {label}"));
        let added =
            staged.add((&path.with_file_name(STAGING_DIR), path), progress, |sink| match part {
                Some(part) => stored.read((*part, b""), progress, sink),
                None => sink.begin(&Entry::ROOT).and_then(|()| sink.end(&empty)),
            });
        added.map_err(|error| BackupError::Restore(label.clone(), Box::new(error)))?;
        progress.finish();
    }
    stored.warn_of_damage(progress);
    Ok(staged)
}

impl Staged {
    /// Creates the directory that `produce` provides in `staging`, to be moved to `destination`.
    pub fn add(
        &mut self,
        (staging, destination): (&Path, &Path),
        progress: &Progress,
        produce: impl FnOnce(&mut dyn Sink) -> Result<(), skiff_archive::Error>,
    ) -> Result<(), BackupError> {
        if !self.staging_dirs.iter().any(|dir| dir == staging) {
            tree::remove(staging).map_err(BackupError::file("remove", staging))?;
            let created = DirBuilder::new().recursive(true).mode(0o700).create(staging);
            created.map_err(BackupError::file("create", staging))?;
            self.staging_dirs.push(staging.to_owned());
        }
        let staged = staging.join(self.moves.len().to_string());
        skiff_archive::restore(&staged, produce)?.iter().for_each(|warning| progress.warn(warning));
        self.moves.push((staged, destination.to_owned()));
        Ok(())
    }

    /// Gives the directories to the current user alone. A pod chose their modes and owners, and can
    /// have left setuid programs and devices in them.
    pub fn make_private(&self) -> Result<(), BackupError> {
        for (staged, destination) in &self.moves {
            let restrict = || {
                let own = fs::metadata(file::parent(staged))?;
                chown(staged, Some(own.uid()), Some(own.gid()))?;
                fs::set_permissions(staged, fs::Permissions::from_mode(0o700))
            };
            restrict().map_err(BackupError::file("restrict the access to", destination))?;
        }
        Ok(())
    }

    /// A rename replaces only an empty directory.
    pub fn commit(self) -> Result<(), BackupError> {
        self.staging_dirs.iter().try_for_each(|dir| skiff_archive::sync(dir))?;
        for (from, to) in &self.moves {
            let moved = fs::rename(from, to).and_then(|()| File::open(to.join(".."))?.sync_all());
            moved.map_err(BackupError::file("create", to))?;
        }
        Ok(())
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        for dir in &self.staging_dirs {
            let _ = tree::remove(dir);
        }
    }
}
