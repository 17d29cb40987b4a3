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
    let mut file = Pending::create(temporary(path), mode)?;
    file.write_all(content)?;
    file.commit(path, survives)
}

/// A file that is written in pieces under a temporary name. Dropping it removes that name, so only
/// [`Self::commit`] makes the file visible.
#[derive(Debug)]
pub struct Pending {
    file: File,
    name: TemporaryName,
}

#[derive(Debug)]
struct TemporaryName {
    path: PathBuf,
    is_renamed: bool,
}

impl Pending {
    /// `temporary` must be on the file system of the final name. A file that is there is replaced.
    pub fn create(temporary: PathBuf, mode: u32) -> io::Result<Self> {
        // A leftover may have another mode, or be a link.
        remove(&temporary)?;
        Ok(Self {
            file: create_new(&temporary, mode)?,
            name: TemporaryName { path: temporary, is_renamed: false },
        })
    }

    pub fn file(&self) -> &File {
        &self.file
    }

    /// The temporary name.
    pub fn path(&self) -> &Path {
        &self.name.path
    }

    /// Gives the file the name `path`, in place of any file that has it.
    pub fn commit(self, path: &Path, survives: Survives) -> io::Result<()> {
        let Self { file, mut name } = self;
        if survives == Survives::PowerCut {
            file.sync_all()?;
        }
        // Windows cannot rename an open file, and Linux cannot execute one that is open for writing.
        drop(file);
        fs::rename(&name.path, path)?;
        name.is_renamed = true;
        if survives == Survives::PowerCut { sync_entry(path) } else { Ok(()) }
    }
}

impl Write for Pending {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Drop for TemporaryName {
    fn drop(&mut self) {
        if !self.is_renamed {
            let _ = fs::remove_file(&self.path);
        }
    }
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
    fn a_pending_file_appears_only_with_its_commit() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("a");
        let begin = || {
            let mut file = Pending::create(temporary(&path), 0o600).expect("creates");
            file.write_all(b"part").expect("writes");
            file
        };
        drop(begin());
        assert_eq!(fs::read_dir(dir.path()).expect("lists").count(), 0);
        let file = begin();
        assert!(!path.exists());
        file.commit(&path, Survives::PowerCut).expect("commits");
        assert_eq!(fs::read(&path).expect("reads"), b"part");
        assert_eq!(fs::read_dir(dir.path()).expect("lists").count(), 1);
    }

    #[test]
    fn a_failure_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().expect("a directory");
        create_dir_all(&dir.path().join("taken/inside")).expect("a directory");
        replace(&dir.path().join("taken"), b"", 0o600, Survives::Restart).expect_err("a directory");
        assert_eq!(fs::read_dir(dir.path()).expect("lists").count(), 1);
    }
}
