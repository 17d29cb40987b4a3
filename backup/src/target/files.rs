//! A target as the storage of repositories, whose files have paths.

use std::io::{self, Read};
use std::ops::Range;
use std::path::PathBuf;

use bytes::Bytes;
use skiff_restic::{FileInfo, Storage};

use super::{Target, directory, failed};

pub trait Files: Storage {
    /// Like `put`, but fails with `AlreadyExists` instead of replacing a file. Some S3 servers replace it anyway.
    fn put_new(&self, path: &str, bytes: Bytes) -> io::Result<()>;
    /// The names of the directories in `dir`, sorted.
    fn directories(&self, dir: &str) -> io::Result<Vec<String>>;
}

pub struct TargetFiles {
    pub target: Target,
    /// With a server's data directory, large files leave a reserve on the disk.
    pub data_dir: Option<PathBuf>,
}

impl TargetFiles {
    fn named<T>(
        &self,
        operation: &'static str,
        path: &str,
        result: io::Result<T>,
    ) -> io::Result<T> {
        Ok(result.map_err(failed(operation, &self.target.location(path)))?)
    }

    fn write(&self, path: &str, bytes: Bytes, may_replace: bool) -> io::Result<()> {
        let written = match &self.target {
            Target::Directory(dir) => {
                let data_dir = self.data_dir.as_deref().filter(|_| path.contains("/data/"));
                data_dir
                    .map_or(Ok(()), |data_dir| directory::check_space(dir, data_dir, bytes.len()))
                    .and_then(|()| directory::put(dir, path, &bytes, may_replace))
            }
            Target::Bucket(bucket) => bucket.put(path, bytes, may_replace),
        };
        self.named("write", path, written)
    }
}

impl Storage for TargetFiles {
    fn put(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        self.write(path, bytes, true)
    }

    fn get(&self, path: &str, range: Range<u64>) -> io::Result<Bytes> {
        let opened = match &self.target {
            Target::Directory(dir) => directory::open_range(&dir.join(path), range),
            Target::Bucket(bucket) => bucket.open(path, Some(range)),
        };
        let read = opened.and_then(|(mut input, length)| {
            let mut bytes = Vec::with_capacity(length as usize);
            input.read_to_end(&mut bytes).map(|_| bytes.into())
        });
        self.named("read", path, read)
    }

    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        let files = match &self.target {
            Target::Directory(root) => directory::list_below(root, dir),
            Target::Bucket(bucket) => bucket.list_below(dir),
        };
        self.named("list", dir, files)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let removed = match &self.target {
            Target::Directory(dir) => directory::remove(dir, path),
            Target::Bucket(bucket) => bucket.remove(path),
        };
        self.named("delete", path, removed)
    }
}

impl Files for TargetFiles {
    fn put_new(&self, path: &str, bytes: Bytes) -> io::Result<()> {
        match self.write(path, bytes.clone(), false) {
            // The response to an earlier attempt may have been lost.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                let is_own = self.get(path, 0..bytes.len() as u64 + 1)? == bytes;
                if is_own { Ok(()) } else { Err(error) }
            }
            written => written,
        }
    }

    fn directories(&self, dir: &str) -> io::Result<Vec<String>> {
        let names = match &self.target {
            Target::Directory(root) => directory::children(&root.join(dir)).map(|children| {
                children.into_iter().filter(|child| child.1.is_dir()).map(|child| child.0).collect()
            }),
            Target::Bucket(bucket) => bucket.directories(dir),
        };
        let mut names = self.named("list", dir, names)?;
        names.sort();
        Ok(names)
    }
}
