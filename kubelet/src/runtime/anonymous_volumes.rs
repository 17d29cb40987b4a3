//! The volumes that an image declares with `VOLUME`. Each is a directory on the node that starts as
//! a copy of the image's directory and is removed with the container.

use std::collections::hash_map::Entry;
use std::collections::{BTreeSet, HashMap};
use std::fs::{self, DirBuilder, File, Metadata};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt, lchown, symlink};
use std::path::{Component, Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat2};
use nix::sys::stat::{Mode, SFlag, UtimensatFlags, mknod, utimensat};
use nix::sys::time::TimeSpec;
use skiff_host::tree::{AtMount, walk};

use super::Inner;
use super::accounts::retry_raced;
use super::staging::ImageView;
use crate::ports::{ContainerConfig, Mount};

const MAX_VOLUMES: usize = 64;

impl Inner {
    pub(super) fn anonymous_volumes_dir(&self, id: &str) -> PathBuf {
        self.config.data_dir.join("runtime/volumes").join(id)
    }
}

/// The container paths that need a volume.
pub(super) fn paths(config: &ContainerConfig) -> BTreeSet<PathBuf> {
    let mounts = config.mounts.iter().map(|mount| mount.container_path.as_str());
    uncovered(&config.image.config.volumes, mounts)
}

/// Like `paths`, but follows the image's symbolic links, such as `/var/run` to `/run`. Blocking.
pub(super) fn real_paths(config: &ContainerConfig, image_root: &Path) -> BTreeSet<PathBuf> {
    let resolved = |path: &str| resolve(image_root, &normalize(path));
    let mounts: Vec<_> =
        config.mounts.iter().map(|mount| resolved(&mount.container_path)).collect();
    let is_uncovered = |path: &PathBuf| {
        let real = resolve(image_root, path);
        !mounts.iter().any(|mount| real.starts_with(mount))
    };
    paths(config).into_iter().filter(is_uncovered).collect()
}

/// Follows links in the part of `path` that exists below `root`.
fn resolve(root: &Path, path: &Path) -> PathBuf {
    let on_host = |path: &Path| {
        let dir = open_dir(root, path).ok()?;
        fs::read_link(format!("/proc/self/fd/{}", dir.as_raw_fd())).ok()
    };
    let through = |existing: &Path| {
        let (real, top) = (on_host(existing)?, on_host(Path::new("/"))?);
        let (real, rest) = (real.strip_prefix(top).ok()?, path.strip_prefix(existing).ok()?);
        Some(Path::new("/").join(real).join(rest))
    };
    path.ancestors().find_map(through).unwrap_or_else(|| path.to_owned())
}

/// A path at or below one of the pod's mounts gets no volume, which would hide the pod's data.
fn uncovered<'a>(declared: &[String], mounts: impl Iterator<Item = &'a str>) -> BTreeSet<PathBuf> {
    let covered: Vec<PathBuf> = mounts.chain(["/dev", "/proc", "/sys"]).map(normalize).collect();
    let needs_volume = |path: &PathBuf| {
        path.parent().is_some() && !covered.iter().any(|mount| path.starts_with(mount))
    };
    declared.iter().map(|path| normalize(path)).filter(needs_volume).collect()
}

fn normalize(path: &str) -> PathBuf {
    let mut normal = PathBuf::from("/");
    for component in Path::new(path).components() {
        match component {
            Component::Normal(name) => normal.push(name),
            Component::ParentDir => _ = normal.pop(),
            _ => {}
        }
    }
    normal
}

/// Creates the volumes in `dir`, which must not exist, and returns their mounts. Blocking.
pub(super) fn create(
    dir: &Path,
    paths: &BTreeSet<PathBuf>,
    image: &ImageView,
) -> io::Result<Vec<Mount>> {
    if paths.len() > MAX_VOLUMES {
        let count = paths.len();
        return Err(io::Error::other(format!("there are {count}, and the limit is {MAX_VOLUMES}")));
    }
    let mut mounts = Vec::new();
    for (index, path) in paths.iter().enumerate() {
        let source = match open_dir(&image.path(), path) {
            Ok(source) => Some(source),
            Err(Errno::ENOENT) => None,
            // A directory cannot be mounted on a file.
            Err(Errno::ENOTDIR) => continue,
            Err(errno) => return Err(io::Error::other(format!("{}: {errno}", path.display()))),
        };
        // The copies may contain setuid programs, which the host's users must not reach.
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        let volume = dir.join(index.to_string());
        fs::create_dir(&volume)?;
        match source {
            Some(source) => {
                copy_tree(Path::new(&format!("/proc/self/fd/{}", source.as_raw_fd())), &volume)?;
            }
            None => fs::set_permissions(&volume, fs::Permissions::from_mode(0o755))?,
        }
        mounts.push(Mount {
            host_path: volume,
            container_path: path.display().to_string(),
            read_only: false,
            propagation: "rprivate".into(),
            recursive_read_only: false,
            flags: Vec::new(),
        });
    }
    Ok(mounts)
}

/// Symbolic links cannot lead out of `root`.
fn open_dir(root: &Path, path: &Path) -> Result<OwnedFd, Errno> {
    let root = File::open(root).map_err(|_| Errno::EIO)?;
    let how = OpenHow::new()
        .flags(OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
        .resolve(ResolveFlag::RESOLVE_IN_ROOT | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    retry_raced(|| openat2(&root, path, how))
}

/// Copies into an existing directory without following links. The source must not change.
fn copy_tree(source: &Path, target: &Path) -> io::Result<()> {
    let mut pending = vec![(source.to_owned(), target.to_owned())];
    // Hard links stay links, so that the copy is no larger than the original.
    let mut copies: HashMap<(u64, u64), PathBuf> = HashMap::new();
    while let Some((source, target)) = pending.pop() {
        for entry in fs::read_dir(&source)? {
            let entry = entry?;
            let (from, to) = (entry.path(), target.join(entry.file_name()));
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                fs::create_dir(&to)?;
                pending.push((from, to));
                continue;
            }
            if metadata.nlink() > 1 {
                match copies.entry((metadata.dev(), metadata.ino())) {
                    Entry::Occupied(first) => {
                        fs::hard_link(first.get(), &to)?;
                        continue;
                    }
                    Entry::Vacant(first) => _ = first.insert(to.clone()),
                }
            }
            if metadata.is_symlink() {
                symlink(fs::read_link(&from)?, &to)?;
            } else if metadata.is_file() {
                fs::copy(&from, &to)?;
            } else {
                let kind = SFlag::from_bits_truncate(metadata.mode() & libc::S_IFMT);
                mknod(&to, kind, Mode::empty(), metadata.rdev())?;
            }
            copy_metadata(&metadata, &to)?;
        }
        copy_metadata(&fs::metadata(&source)?, &target)?;
    }
    Ok(())
}

fn copy_metadata(metadata: &Metadata, to: &Path) -> io::Result<()> {
    // Changing the owner clears the setuid bit, so the mode comes second.
    lchown(to, Some(metadata.uid()), Some(metadata.gid()))?;
    if !metadata.is_symlink() {
        fs::set_permissions(to, metadata.permissions())?;
    }
    let modified = TimeSpec::new(metadata.mtime() as _, metadata.mtime_nsec() as _);
    Ok(utimensat(AT_FDCWD, to, &modified, &modified, UtimensatFlags::NoFollowSymlink)?)
}

/// The disk space that a container's volumes use. Blocking.
pub(super) fn used_bytes(dir: &Path) -> io::Result<u64> {
    let mut blocks = 0;
    walk(dir, AtMount::Skip, |_, _, metadata| {
        blocks += metadata.blocks() / if metadata.is_dir() { 1 } else { metadata.nlink().max(1) };
        Ok(())
    })?;
    Ok(blocks * 512)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_of_an_image_cannot_lead_to_the_host() {
        let dir = tempfile::tempdir().expect("a directory");
        let (image, host) = (dir.path().join("image"), dir.path().join("host"));
        [&image, &host].into_iter().try_for_each(fs::create_dir).expect("directories");
        symlink(&host, image.join("absolute")).expect("a link");
        symlink("../host", image.join("relative")).expect("a link");
        for path in ["/absolute", "/relative", "/../host"] {
            assert_eq!(open_dir(&image, Path::new(path)).err(), Some(Errno::ENOENT), "{path}");
        }
    }

    #[test]
    fn only_paths_outside_of_other_mounts_get_a_volume() {
        let declared = ["cache/", "/x/../cache", "/data", "/data/db", "/database", "/", "/proc/1"];
        let paths = uncovered(&declared.map(String::from), ["/data/", "/cache/sub"].into_iter());
        assert_eq!(paths, BTreeSet::from(["/cache", "/database"].map(PathBuf::from)));
    }
}
