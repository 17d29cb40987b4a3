//! Restores a backup to the data directory of a new server. Everything is unpacked and verified before anything is put
//! in place.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use skiff_archive::{Entry, Metadata, Sink, Time};
use skiff_cluster::directories::RESTORE_MARKER;
use skiff_host::disk::Disks;
use skiff_host::file;
use skiff_kit::pki::write_private;
use skiff_proto::copies::Catalog;
use skiff_proto::storage::Location;
use skiff_store::Config;

use super::place::MANIFESTS;
use super::plan::{Data, Index, Volume};
use super::space::NoSpace;
use super::staging::{self, Earlier, Staged};
use super::stored::{Part, Stored};
use super::{BackupError, Listed, Place, Progress, contents, format_bytes, rename, servers};
use crate::catalog;
use crate::snapshot::{RestoreRequest, Settings, SnapshotError};
use crate::target::Target;

/// In the manifests directory, for a file that differs between servers. A server skips hidden names.
const CONFLICTS_DIR: &str = ".other-servers";

#[derive(Default)]
pub struct HostRequest {
    pub data_dir: PathBuf,
    /// `None` keeps the name of the server that made the backup.
    pub node_name: Option<String>,
    /// Leaves the volumes that exist as they are, instead of failing.
    pub keep_volumes: bool,
    /// Leaves all volumes for a restore of the lost claims.
    pub no_volumes: bool,
    pub skip_space_check: bool,
    pub dry_run: bool,
    /// Restores what is left of damaged files, instead of failing.
    pub allow_incomplete: bool,
}

pub struct RestoredHost {
    pub node: String,
    pub settings: Settings,
    /// The claims whose data is not on this host, and that have none unless their node still runs.
    pub other_claims: usize,
    /// What the backup cannot hold, as a sentence.
    pub not_included: String,
}

pub fn restore_host(
    place: &Place,
    name: &str,
    request: &HostRequest,
    progress: &Progress,
) -> Result<RestoredHost, BackupError> {
    let data_dir = &request.data_dir;
    skiff_cluster::restore::check_target(data_dir).map_err(SnapshotError::from)?;
    let mut stored = place.open(name, progress)?;
    stored.damaged_files = request.allow_incomplete.then_some(0);
    let index = stored.index.clone();
    let node = request.node_name.clone().unwrap_or_else(|| index.node.clone());
    if node != index.node && index.all_nodes.contains(&node) {
        return Err(BackupError::NodeExists(node));
    }
    place.warn_of_newer(&stored.summary, progress);
    let directories = directories(&stored, request, progress)?;
    directories.iter().try_for_each(|directory| Disks::of(data_dir).check(&directory.path))?;
    if !request.skip_space_check {
        check_space(&directories)?;
    }
    let marker = data_dir.join(RESTORE_MARKER);
    if !request.dry_run {
        let created = DirBuilder::new().recursive(true).mode(0o700).create(data_dir);
        created.map_err(BackupError::file("create", data_dir))?;
        write_private(&marker, b"").map_err(std::io::Error::other)?;
    }
    let snapshot = stored.open_snapshot(data_dir, progress)?;
    warn_of_gaps(&index, progress);
    let is_restored_here = |volume: &&Volume| volume.node() == index.node && volume.is_included();
    let others =
        index.volumes.iter().filter(|volume| request.no_volumes || !is_restored_here(volume));
    let restored = RestoredHost {
        node: node.clone(),
        settings: snapshot.settings(data_dir)?,
        other_claims: others.filter(|volume| volume.claim.is_some()).count(),
        not_included: index.not_included(),
    };
    let verb = if request.dry_run { "Would restore" } else { "Restoring" };
    for Directory { label, path, .. } in &directories {
        progress.report(&format!("{verb} {label} to {}", path.display()));
    }
    if request.dry_run {
        return Ok(restored);
    }
    let catalog = catalog_of(&stored, &node, data_dir, progress)?;
    // The cluster comes last, so that it never starts without its volumes or under another name.
    let mut staged = stage(&mut stored, &directories, progress)?;
    staged.commit()?;
    for (file, name) in [(rename::FILE, &index.node), ("node-name", &node)] {
        write_private(&data_dir.join(file), format!("{name}\n").as_bytes())
            .map_err(std::io::Error::other)?;
    }

    let store = Config::new(&node, data_dir.join("store"));
    let request =
        RestoreRequest { store, store_only: false, bump_revision: None, mark_compacted: false };
    let warnings = snapshot.restore(request).inspect_err(|_| _ = staged.keep())?.warnings;
    warnings.iter().for_each(|warning| progress.warn(warning));
    catalog::save_restored(data_dir, &catalog)?;
    fs::remove_file(&marker).map_err(BackupError::file("remove", &marker))?;
    Ok(restored)
}

/// The restored backup, and the earlier ones of its cluster. Later ones do not fit its objects.
fn catalog_of(
    stored: &Stored<'_>,
    node: &str,
    data_dir: &Path,
    progress: &Progress,
) -> Result<Catalog, BackupError> {
    let own = &stored.summary;
    let is_earlier = |backup: &Listed| {
        let summary = &backup.summary;
        summary.id == own.id
            || !own.cluster.is_empty()
                && summary.cluster == own.cluster
                && summary.created < own.created
    };
    let place = stored.place.describe(node, data_dir);
    let mut catalog = Catalog::default();
    for backup in stored.place.readable(is_earlier, progress)? {
        catalog.insert(contents::record(&backup.name, &backup.summary, &backup.index, &place));
    }
    Ok(catalog)
}

fn warn_of_gaps(index: &Index, progress: &Progress) {
    for warning in &index.warnings {
        progress
            .warn(&format!("when the backup was made: {warning}").replace(char::is_control, " "));
    }
    if index.server_manifests.is_none() {
        progress.warn(&format!(
            "an earlier release made this backup, so it has the manifests directory of no server but {}",
            index.node
        ));
    }
}

/// A directory to restore.
pub struct Directory {
    /// `None` for an empty one.
    pub part: Option<Part>,
    pub label: String,
    pub path: PathBuf,
    bytes: u64,
    earlier: Earlier,
}

/// Warns of the data that it cannot restore.
pub fn directories(
    stored: &Stored<'_>,
    request: &HostRequest,
    progress: &Progress,
) -> Result<Vec<Directory>, BackupError> {
    let index = &stored.index;
    let earlier = |path: &Path| staging::earlier(&stored.summary.id, path);
    let has_files = |path: &Path| {
        earlier(path) != Earlier::InPlace
            && path.read_dir().is_ok_and(|mut files| files.next().is_some())
    };
    let mut directories = Vec::new();
    let mut add = |part, label, path: PathBuf, bytes| {
        directories.push(Directory { part, label, earlier: earlier(&path), path, bytes });
    };
    for (number, volume) in index.volumes.iter().enumerate() {
        let label = volume.label();
        let is_here = volume.node() == index.node && !request.no_volumes;
        match &volume.data {
            Data::Skipped { .. } => progress.warn(&format!("the backup lacks the data of {label}. Once the cluster runs, --lost-claims also looks in older backups")),
            Data::Absent => progress.warn(&format!("the backup lacks the data of {label}, which was being deleted or restored")),
            Data::Archive { .. } if !is_here && volume.claim.is_none() => progress.warn(&format!(
                "{label} has no claim, and is not restored. To get its data, use --claim once the cluster runs"
            )),
            _ if !is_here => {}
            Data::Unused => {}
            Data::Excluded => {
                let path = destination(volume, &request.data_dir)?;
                if !has_files(&path) {
                    progress.warn(&format!("{label} starts empty, because it was excluded"));
                    add(None, label, path, 0);
                }
            }
            Data::Archive { bytes } => match destination(volume, &request.data_dir)? {
                path if !has_files(&path) => {
                    let label = format!("{label} ({})", format_bytes(*bytes));
                    add(Some(Part::Volume(number)), label, path, *bytes);
                }
                _ if request.keep_volumes => progress.warn(&format!("{label} keeps its current data")),
                path => return Err(BackupError::VolumeExists(path)),
            },
        }
    }
    let path = request.data_dir.join(MANIFESTS);
    let mut of_others = index.server_manifests.iter().flat_map(BTreeMap::values);
    let has_manifests = index.has_manifests || of_others.any(|files| !files.is_empty());
    if has_manifests && has_files(&path) {
        progress.warn(&format!("{} is not empty, and keeps its current files", path.display()));
    } else if has_manifests {
        add(Some(Part::Manifests), "the manifests directory".to_owned(), path, 0);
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

fn check_space(directories: &[Directory]) -> Result<(), BackupError> {
    let mut by_device = BTreeMap::new();
    for directory in directories.iter().filter(|one| one.earlier == Earlier::Nothing) {
        let parent = std::path::absolute(file::parent(&directory.path))?;
        let Some(existing) = parent.ancestors().find(|dir| dir.is_dir()) else { continue };
        let device = existing.metadata()?.dev();
        let (_, bytes) = by_device.entry(device).or_insert((existing.to_owned(), 0_u64));
        *bytes = bytes.saturating_add(directory.bytes);
    }
    for (dir, needed_bytes) in by_device.into_values() {
        let Ok(disk) = nix::sys::statvfs::statvfs(&dir) else { continue };
        let free_bytes = disk.blocks_available().saturating_mul(disk.fragment_size());
        if disk.blocks() > 0 && needed_bytes > free_bytes {
            let disk = dir.display().to_string();
            return Err(BackupError::HostTooSmall(NoSpace { disk, free_bytes, needed_bytes }));
        }
    }
    Ok(())
}

/// A directory without files. With the mode 0777, any user of a pod can write to it, as to a new volume.
pub fn empty_directory(sink: &mut dyn Sink, mode: u32) -> Result<(), skiff_archive::Error> {
    let uid = nix::unistd::geteuid().as_raw();
    let gid = nix::unistd::getegid().as_raw();
    let seconds = skiff_proto::Timestamp::seconds(std::time::SystemTime::now()).unix();
    let modified = Time { seconds, nanos: 0 };
    sink.begin(&Entry::ROOT)?;
    sink.end(&Metadata { mode, uid, gid, modified, ..Metadata::default() })
}

pub fn stage(
    stored: &mut Stored<'_>,
    directories: &[Directory],
    progress: &Progress,
) -> Result<Staged, BackupError> {
    let destinations = directories.iter().map(|directory| directory.path.clone()).collect();
    let mut staged = Staged::new(&stored.summary.id, destinations)?;
    for (number, directory) in directories.iter().enumerate() {
        let label = &directory.label;
        if directory.earlier != Earlier::Nothing {
            progress.report(&format!("Data of {label}: done by an earlier attempt"));
            continue;
        }
        progress.begin(format!("Data of {label}, {} of {}", number + 1, directories.len()));
        if let Err(error) = unpack(stored, &staged, directory, progress) {
            let may_pass = progress.interrupt.is_cancelled()
                || matches!(stored.place.target, Target::Bucket(_));
            if may_pass && staged.keep() {
                progress.warn("the same command continues after the volumes that are complete");
            }
            return Err(BackupError::Restore(label.clone(), Box::new(error)));
        }
        progress.finish();
    }
    stored.warn_of_damage(progress);
    Ok(staged)
}

fn unpack(
    stored: &mut Stored<'_>,
    staged: &Staged,
    directory: &Directory,
    progress: &Progress,
) -> Result<(), BackupError> {
    let dir = staged.unpack(&directory.path, progress, |sink| match directory.part {
        Some(Part::Manifests) if !stored.index.has_manifests => empty_directory(sink, 0o700),
        Some(part) => stored.read((part, b""), progress, sink),
        None => empty_directory(sink, 0o777),
    })?;
    if directory.part == Some(Part::Manifests) {
        add_server_manifests(stored, &dir, progress)?;
    }
    staged.finish(&directory.path)
}

/// The new server is the only one, so it applies the files of all.
fn add_server_manifests(
    stored: &mut Stored<'_>,
    dir: &Path,
    progress: &Progress,
) -> Result<(), BackupError> {
    for (server, files) in stored.index.server_manifests.clone().unwrap_or_default() {
        for name in files {
            let source = servers::manifest_path(&server, &name);
            if !servers::is_below(&source) {
                return Err(BackupError::Corrupt(source));
            }
            let text = stored.read_file(&source)?;
            let mut path = dir.join(&name);
            // A link may lead anywhere on this host.
            let has_link = path.ancestors().take_while(|path| *path != dir).any(Path::is_symlink);
            if !has_link && fs::read(&path).is_ok_and(|known| known == text) {
                continue;
            }
            if has_link || path.exists() {
                let aside = format!("{CONFLICTS_DIR}/{server}/{name}");
                progress.warn(&format!(
                    "the manifest {name} differs between the servers. That of {server} is not applied, \
                     and is in {MANIFESTS}/{aside}"
                ));
                path = dir.join(aside);
            }
            let created = DirBuilder::new().recursive(true).mode(0o700).create(file::parent(&path));
            created.map_err(BackupError::file("create", &path))?;
            write_private(&path, &text).map_err(std::io::Error::other)?;
        }
    }
    Ok(())
}
