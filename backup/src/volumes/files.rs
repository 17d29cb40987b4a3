//! Restores the files of a claim to a directory. It needs neither a cluster nor root.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};

use nix::unistd::{getegid, geteuid};
use rustix::fs::FileType;
use skiff_archive::{Entry, Kind, Metadata, Sink};
use skiff_host::tree;

use super::stored::Part;
use super::{BackupError, Place, Progress, plan};

const STAGING_PREFIX: &str = ".skiff-restoring-";
/// A new ext4 file system has this directory.
const LOST_AND_FOUND: &str = "lost+found";
const PRIVATE: u32 = 0o700;
const OWNER_WRITE: u32 = 0o200;

/// Fills `dir` with the files of a claim, or with those at `inner` in it. Returns the size of the files.
///
/// `dir` may be a mount point or a link, so the files are unpacked inside of it, and then moved up.
pub fn restore_files(
    (place, name): (&Place, &str),
    (key, inner): (&str, &[u8]),
    dir: &Path,
    (dry_run, allow_incomplete): (bool, bool),
    progress: &Progress,
) -> Result<u64, BackupError> {
    let leftovers = check_empty(dir)?;
    let mut stored = place.open(name, progress)?;
    stored.damaged_files = allow_incomplete.then_some(0);
    let part = (Part::Volume(plan::find_claim(&stored.index, key)?), inner);
    place.warn_of_newer(&stored.summary, progress);
    progress.begin(format!("Data of {key}"));
    if dry_run {
        stored.read(part, progress, &mut skiff_archive::Checker::default())?;
        return Ok(progress.finish());
    }
    for leftover in leftovers {
        tree::remove(&leftover).map_err(BackupError::file("remove", &leftover))?;
    }
    let is_new = !dir.exists();
    let random = skiff_kit::tls::random_text(8).map_err(io::Error::other)?;
    let staging = dir.join(format!("{STAGING_PREFIX}{random}"));
    let created = DirBuilder::new().recursive(true).mode(PRIVATE).create(&staging);
    created.map_err(BackupError::file("create", dir))?;
    let staged = staging.join("files");
    let mut omitted = Omitted::default();
    let unpacked = skiff_archive::restore(&staged, |sink| {
        if geteuid().is_root() {
            return stored.read(part, progress, sink);
        }
        stored.read(
            part,
            progress,
            &mut Unprivileged { sink, omitted: &mut omitted, is_device: false },
        )
    });
    let restored = unpacked.map_err(BackupError::from).and_then(|warning| {
        warning.iter().for_each(|warning| progress.warn(warning));
        skiff_archive::sync(&staging)?;
        make_private(dir).map_err(BackupError::file("restrict the access to", dir))?;
        move_entries(&staged, dir).map_err(BackupError::file("move the files to", dir))
    });
    let _ = tree::remove(&staging);
    if restored.is_err() && is_new {
        let _ = fs::remove_dir(dir);
    }
    restored?;
    File::open(dir).and_then(|dir| dir.sync_all()).map_err(BackupError::file("sync", dir))?;
    let bytes = progress.finish();
    stored.warn_of_damage(progress);
    omitted.warn(progress);
    Ok(bytes)
}

/// Returns the staging directories of restores that were killed.
fn check_empty(dir: &Path) -> Result<Vec<PathBuf>, BackupError> {
    let entries = match dir.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound && !dir.is_symlink() => {
            return Ok(Vec::new());
        }
        Err(error) if error.kind() == ErrorKind::NotADirectory => {
            return Err(BackupError::NotEmpty(dir.to_owned()));
        }
        entries => entries.map_err(BackupError::file("list", dir))?,
    };
    let mut leftovers = Vec::new();
    for entry in entries {
        let entry = entry.map_err(BackupError::file("list", dir))?;
        let name = entry.file_name();
        if name.as_encoded_bytes().starts_with(STAGING_PREFIX.as_bytes()) {
            leftovers.push(entry.path());
        } else if name != LOST_AND_FOUND {
            return Err(BackupError::NotEmpty(dir.to_owned()));
        }
    }
    Ok(leftovers)
}

/// A pod chose the modes and owners of the files, and can have left setuid programs and devices among them.
fn make_private(dir: &Path) -> io::Result<()> {
    if dir.metadata()?.uid() != geteuid().as_raw() {
        chown(dir, Some(geteuid().as_raw()), Some(getegid().as_raw()))?;
    }
    fs::set_permissions(dir, fs::Permissions::from_mode(PRIVATE))
}

fn move_entries(from: &Path, to: &Path) -> io::Result<()> {
    fs::set_permissions(from, fs::Permissions::from_mode(PRIVATE))?;
    for entry in from.read_dir()?.collect::<io::Result<Vec<_>>>()? {
        let metadata = entry.metadata()?;
        let mut target = to.join(entry.file_name());
        if entry.file_name() == LOST_AND_FOUND && target.exists() {
            target.set_extension("restored");
        }
        // Moving a directory writes its entry `..`.
        let is_read_only = metadata.is_dir() && metadata.mode() & OWNER_WRITE == 0;
        if is_read_only {
            let writable = fs::Permissions::from_mode(metadata.mode() | OWNER_WRITE);
            fs::set_permissions(entry.path(), writable)?;
        }
        fs::rename(entry.path(), &target)?;
        if is_read_only {
            fs::set_permissions(&target, metadata.permissions())?;
        }
    }
    Ok(())
}

/// What only root could have restored.
#[derive(Default)]
struct Omitted {
    owners: bool,
    attributes: bool,
    devices: bool,
    /// Of the devices that have several names.
    device_links: std::collections::BTreeSet<u64>,
}

impl Omitted {
    fn warn(&self, progress: &Progress) {
        let all = [
            (self.owners, "the files' owners"),
            (self.attributes, "some extended attributes"),
            (self.devices, "device files"),
        ];
        let omitted: Vec<_> =
            all.iter().filter(|(is_omitted, _)| *is_omitted).map(|(_, what)| *what).collect();
        if !omitted.is_empty() {
            progress.warn(&format!(
                "only root can restore these, so they were left out: {}",
                omitted.join(", ")
            ));
        }
    }
}

/// Passes on what an ordinary user can create.
struct Unprivileged<'a> {
    sink: &'a mut dyn Sink,
    omitted: &'a mut Omitted,
    /// The current entry is left out.
    is_device: bool,
}

impl Sink for Unprivileged<'_> {
    fn begin(&mut self, entry: &Entry<'_>) -> Result<(), skiff_archive::Error> {
        match entry.kind {
            Kind::Special { file_type, .. }
                if matches!(
                    FileType::from_raw_mode(file_type),
                    FileType::CharacterDevice | FileType::BlockDevice
                ) =>
            {
                self.is_device = true;
                self.omitted.devices = true;
                self.omitted.device_links.insert(entry.link_id);
                Ok(())
            }
            Kind::HardLink if self.omitted.device_links.contains(&entry.link_id) => Ok(()),
            _ => self.sink.begin(entry),
        }
    }

    fn data(&mut self, offset: u64, bytes: &[u8]) -> Result<(), skiff_archive::Error> {
        self.sink.data(offset, bytes)
    }

    fn end(&mut self, metadata: &Metadata) -> Result<(), skiff_archive::Error> {
        if std::mem::take(&mut self.is_device) {
            return Ok(());
        }
        let mut own =
            Metadata { uid: geteuid().as_raw(), gid: getegid().as_raw(), ..metadata.clone() };
        // The owner needs write permission to set an attribute.
        own.xattrs.retain(|(name, _)| {
            name.starts_with(b"system.posix_acl_")
                || name.starts_with(b"user.") && metadata.mode & OWNER_WRITE != 0
        });
        self.omitted.owners |= own.uid != metadata.uid || own.gid != metadata.gid;
        self.omitted.attributes |= own.xattrs.len() < metadata.xattrs.len();
        self.sink.end(&own)
    }
}
