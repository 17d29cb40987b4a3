//! Atomic replacement of files.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};

/// What a write survives once it has returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Survives {
    /// The end of the process. After a power cut the file may be empty, old or missing, so use this
    /// only for state that ends with a reboot, or that its reader rebuilds.
    Restart,
    PowerCut,
}

/// Replaces the file at `path`, so that a reader sees either the old content or the new. Two writers
/// of one path must not run at the same time. On Windows, `mode` is ignored.
pub fn replace(path: &Path, content: &[u8], mode: u32, survives: Survives) -> io::Result<()> {
    let temporary = temporary(path);
    let write = || {
        // A leftover may have another mode, or be a link.
        remove(&temporary)?;
        let mut file = create_new(&temporary, mode)?;
        file.write_all(content)?;
        if survives == Survives::PowerCut {
            file.sync_all()?;
        }
        drop(file);
        fs::rename(&temporary, path)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    if survives == Survives::PowerCut { sync_entry(path) } else { Ok(()) }
}

/// Where `replace` writes the new content: `.NAME.tmp`. A killed process may leave that file.
pub fn temporary(path: &Path) -> PathBuf {
    let mut name = std::ffi::OsString::from(".");
    name.extend([path.file_name().unwrap_or_default(), ".tmp".as_ref()]);
    path.with_file_name(name)
}

#[cfg_attr(not(unix), allow(unused_variables))]
fn create_new(path: &Path, mode: u32) -> io::Result<File> {
    let mut options = File::options();
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    options.write(true).create_new(true).open(path)
}

/// Removes a file or a link. It is not an error if there is none.
pub fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Makes the creation, renaming or removal of `path` survive a power cut. Windows cannot do that.
pub fn sync_entry(path: &Path) -> io::Result<()> {
    if cfg!(unix) { File::open(parent(path))?.sync_all() } else { Ok(()) }
}

/// Creates a private directory and its parents, so that they survive a power cut.
pub fn create_dir_all(dir: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<_> = dir.ancestors().take_while(is_missing).collect();
    let mut builder = fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(dir)?;
    missing.into_iter().try_for_each(sync_entry)
}

/// Whether both paths lead to one file, through links or bind mounts.
#[cfg(unix)]
pub fn is_same(one: &Path, other: &Path) -> bool {
    #[cfg(unix)]
    use std::os::unix::fs::MetadataExt;
    let identity = |path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    identity(one).is_some_and(|one| Some(one) == identity(other))
}

/// The directory that contains `path`, also for a bare name.
pub fn parent(path: &Path) -> &Path {
    path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(unix)]
    #[test]
    fn a_leftover_link_is_not_written_through() {
        let dir = tempfile::tempdir().expect("a directory");
        let [path, leftover, other] =
            ["a.key", ".a.key.tmp", "b"].map(|name| dir.path().join(name));
        fs::write(&other, "other").expect("a file");
        std::os::unix::fs::symlink(&other, &leftover).expect("a link");
        replace(&path, b"new", 0o600, Survives::PowerCut).expect("replaces");
        assert_eq!(
            [&path, &other].map(|file| fs::read(file).ok()),
            [b"new".to_vec(), b"other".to_vec()].map(Some)
        );
        assert!(!leftover.exists() && !path.is_symlink());
    }

    #[test]
    fn a_failure_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().expect("a directory");
        create_dir_all(&dir.path().join("taken/inside")).expect("a directory");
        replace(&dir.path().join("taken"), b"", 0o600, Survives::Restart).expect_err("a directory");
        assert_eq!(fs::read_dir(dir.path()).expect("lists").count(), 1);
    }
}
