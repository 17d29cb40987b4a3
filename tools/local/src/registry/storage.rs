//! The registry's directory. A file is never changed, only replaced, so a clone can link to it. All
//! functions block, and their changes are on disk when they return.
//!
//! | Path | Content |
//! |---|---|
//! | `blobs/HEX` | A layer, a configuration or a manifest. All repositories share them. |
//! | `repositories/NAME/manifests/HEX` | The manifest's media type |
//! | `repositories/NAME/tags/TAG` | A digest |

use std::collections::HashSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Deserialize;
use skiff_host::file::{create_dir_all, parent, remove, sync_entry};
use skiff_layer::blob::{self, Check};
use skiff_layer::cache::Cache;
use tempfile::NamedTempFile;

use super::error::Error;
use super::request::{Digest, Repository, Version};

const OCI_MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const OCI_INDEX: &str = "application/vnd.oci.image.index.v1+json";
const MEDIA_TYPES: [&str; 4] = [
    OCI_MANIFEST,
    OCI_INDEX,
    "application/vnd.docker.distribution.manifest.v2+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
];
/// A newer blob without a manifest may be part of a push that is still running.
const PUSH_TIMEOUT: Duration = Duration::from_secs(3600);

/// A manifest or an index.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    schema_version: u32,
    media_type: Option<String>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<Descriptor>>,
}

#[derive(Deserialize)]
struct Descriptor {
    digest: String,
    size: u64,
    /// Set if the blob is stored elsewhere.
    urls: Option<Vec<String>>,
}

impl Document {
    fn references(&self) -> impl Iterator<Item = &Descriptor> {
        self.layers.iter().chain(&self.manifests).flatten().chain(&self.config)
    }
}

pub struct Manifest {
    pub digest: Digest,
    pub media_type: String,
    pub bytes: Vec<u8>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Pruned {
    pub tags: usize,
    pub manifests: usize,
    pub bytes: u64,
}

pub struct Storage {
    dir: PathBuf,
    /// For files that are still being written. It is next to `dir`.
    pub scratch_dir: PathBuf,
    cache: Option<Cache>,
}

impl Storage {
    pub fn new(dir: &Path, cache_dir: Option<&Path>) -> Self {
        let (scratch_dir, cache) = (dir.with_extension("uploads"), cache_dir.map(Cache::new));
        Self { dir: dir.into(), scratch_dir, cache }
    }

    /// Also deletes the uploads of an earlier run.
    pub fn prepare(&self) -> io::Result<()> {
        create_dir_all(&self.dir.join("blobs"))?;
        create_dir_all(&self.scratch_dir)?;
        names(&self.scratch_dir)?.iter().try_for_each(|name| remove(&self.scratch_dir.join(name)))
    }

    /// Every change holds this lock, and so does a process that copies the directory.
    fn lock(&self) -> io::Result<File> {
        File::open(&self.dir).and_then(|dir| dir.lock().map(|()| dir))
    }

    fn blob_path(&self, digest: &Digest) -> PathBuf {
        self.dir.join("blobs").join(digest.hex())
    }

    fn repository_dir(&self, repository: &Repository) -> PathBuf {
        self.dir.join("repositories").join(repository.file_name())
    }

    fn version_path(&self, repository: &Repository, version: &Version) -> PathBuf {
        match version {
            Version::Tag(tag) => self.repository_dir(repository).join("tags").join(tag),
            Version::Digest(digest) => {
                self.repository_dir(repository).join("manifests").join(digest.hex())
            }
        }
    }

    fn write(&self, path: &Path, content: &[u8]) -> io::Result<()> {
        let mut file = NamedTempFile::new_in(&self.scratch_dir)?;
        file.write_all(content)?;
        file.as_file().sync_all()?;
        create_dir_all(parent(path))?;
        file.persist(path)?;
        sync_entry(path)
    }

    /// A damaged blob counts as absent, so that the next push replaces it.
    pub fn open_blob(&self, digest: &Digest) -> Result<(File, u64), Error> {
        let path = self.blob_path(digest);
        let is_intact = blob::is_intact(&path, digest.as_str(), Check::Quick);
        let file = File::open(is_intact.then_some(path).ok_or(Error::UnknownBlob)?)?;
        let size = file.metadata()?.len();
        Ok((file, size))
    }

    /// Stores a file that has this digest, as one copy with the cache.
    pub fn add_blob(&self, digest: &Digest, file: NamedTempFile) -> io::Result<()> {
        let path = self.blob_path(digest);
        let cached = self.cache.as_ref().and_then(|cache| cache.find(digest.as_str(), Check::Full));
        blob::seal(file.as_file())?;
        let lock = self.lock()?;
        let is_large = file.as_file().metadata()?.len() >= blob::LARGE_MIN_BYTES;
        let link = |cached: &PathBuf| blob::place(cached, &path, &self.scratch_dir).is_ok();
        if !(is_large && cached.as_ref().is_some_and(link)) {
            file.persist(&path)?;
        }
        sync_entry(&path)?;
        drop(lock);
        // A node saves nothing by taking a small blob from the cache.
        if let Some(cache) = self.cache.as_ref().filter(|_| is_large && cached.is_none())
            && let Err(error) = cache.add(digest.as_str(), &path).and_then(|()| cache.trim())
        {
            tracing::warn!(%error, "cannot add a pushed layer to the image cache");
        }
        Ok(())
    }

    fn resolve(&self, repository: &Repository, version: &Version) -> Result<Digest, Error> {
        match version {
            Version::Digest(digest) => Ok(digest.clone()),
            Version::Tag(_) => Digest::parse(&read_text(&self.version_path(repository, version))?),
        }
    }

    pub fn manifest(&self, repository: &Repository, version: &Version) -> Result<Manifest, Error> {
        let digest = self.resolve(repository, version)?;
        let media_type =
            read_text(&self.version_path(repository, &Version::Digest(digest.clone())))?;
        Ok(Manifest { bytes: fs::read(self.blob_path(&digest))?, digest, media_type })
    }

    pub fn put_manifest(
        &self,
        repository: &Repository,
        version: &Version,
        content_type: Option<&str>,
        bytes: &[u8],
    ) -> Result<Digest, Error> {
        let digest = Digest::parse(&blob::digest_of(bytes)?)?;
        if matches!(version, Version::Digest(expected) if *expected != digest) {
            return Err(Error::OtherDigest(digest.as_str().into()));
        }
        let document: Document =
            serde_json::from_slice(bytes).map_err(|why| Error::InvalidManifest(why.to_string()))?;
        let implied = match (document.schema_version, &document.config, &document.manifests) {
            (2, Some(_), None) => OCI_MANIFEST,
            (2, None, Some(_)) => OCI_INDEX,
            _ => return Err(Error::InvalidManifest("expected an image or an index".into())),
        };
        let content_type = content_type.filter(|kind| MEDIA_TYPES.contains(kind));
        let media_type = document.media_type.as_deref().or(content_type).unwrap_or(implied);
        if !MEDIA_TYPES.contains(&media_type) {
            return Err(Error::InvalidManifest("unsupported media type".into()));
        }
        let _lock = self.lock()?;
        for reference in document.references().filter(|reference| reference.urls.is_none()) {
            let stored = self.blob_path(&Digest::parse(&reference.digest)?).metadata();
            if !stored.is_ok_and(|stored| stored.len() == reference.size) {
                return Err(Error::MissingReference(reference.digest.clone()));
            }
        }
        self.write(&self.blob_path(&digest), bytes)?;
        let by_digest = Version::Digest(digest.clone());
        self.write(&self.version_path(repository, &by_digest), media_type.as_bytes())?;
        if *version != by_digest {
            self.write(&self.version_path(repository, version), digest.as_str().as_bytes())?;
        }
        Ok(digest)
    }

    /// Deletes a tag, or a manifest with its tags and the blobs that only it needs.
    pub fn delete(&self, repository: &Repository, version: &Version) -> Result<(), Error> {
        let (_lock, path) = (self.lock()?, self.version_path(repository, version));
        read_text(&path)?;
        let mut released = HashSet::new();
        if let Version::Digest(digest) = version {
            for tag in self.tags(repository)?.into_iter().map(Version::Tag) {
                if self.resolve(repository, &tag).is_ok_and(|target| target == *digest) {
                    delete(&self.version_path(repository, &tag))?;
                }
            }
            // What a damaged manifest refers to is deleted as unused.
            let _ = self.mark(digest, &mut released);
        }
        delete(&path)?;
        self.sweep(&released).map(drop)
    }

    /// Deletes all but the newest `keep_tags` tags of each repository, and all that no tag needs.
    pub fn prune(&self, keep_tags: usize) -> Result<Pruned, Error> {
        let (_lock, mut pruned, mut released) = (self.lock()?, Pruned::default(), HashSet::new());
        for repository in &self.repositories()? {
            let mut tags: Vec<_> = self.tags(repository)?.into_iter().map(Version::Tag).collect();
            let pushed_at =
                |tag: &Version| self.version_path(repository, tag).metadata()?.modified();
            tags.sort_by_cached_key(|tag| pushed_at(tag).ok());
            let (old, kept) = tags.split_at(tags.len().saturating_sub(keep_tags));
            let mut needed = HashSet::new();
            for tag in kept {
                self.mark(&self.resolve(repository, tag)?, &mut needed)?;
            }
            old.iter().try_for_each(|tag| delete(&self.version_path(repository, tag)))?;
            pruned.tags += old.len();
            for digest in self.manifests(repository)?.into_iter().filter(|d| !needed.contains(d)) {
                let _ = self.mark(&digest, &mut released);
                delete(&self.version_path(repository, &Version::Digest(digest)))?;
                pruned.manifests += 1;
            }
        }
        Ok(Pruned { bytes: self.sweep(&released)?, ..pruned })
    }

    /// Adds a manifest and everything that it refers to.
    fn mark(&self, digest: &Digest, found: &mut HashSet<Digest>) -> Result<(), Error> {
        let (mut pending, mut seen) = (vec![digest.clone()], HashSet::new());
        while let Some(digest) = pending.pop() {
            found.insert(digest.clone());
            let file = io::BufReader::new(File::open(self.blob_path(&digest))?);
            let document: Document = serde_json::from_reader(file).map_err(io::Error::from)?;
            let parse = |reference: &Descriptor| Digest::parse(&reference.digest).ok();
            found.extend(document.references().filter_map(parse));
            let children = document.manifests.iter().flatten().filter(|one| one.urls.is_none());
            pending.extend(children.filter_map(parse).filter(|child| seen.insert(child.clone())));
        }
        Ok(())
    }

    /// Deletes the blobs that no manifest needs, if they are old or `released`. Returns their size.
    fn sweep(&self, released: &HashSet<Digest>) -> Result<u64, Error> {
        let (mut needed, mut bytes) = (HashSet::new(), 0);
        for repository in &self.repositories()? {
            self.manifests(repository)?.iter().try_for_each(|one| self.mark(one, &mut needed))?;
        }
        for digest in digests(&self.dir.join("blobs"))?.iter().filter(|one| !needed.contains(one)) {
            let metadata = self.blob_path(digest).metadata()?;
            let added_at = UNIX_EPOCH + Duration::from_secs(metadata.ctime().unsigned_abs());
            if released.contains(digest) || added_at + PUSH_TIMEOUT < SystemTime::now() {
                remove(&self.blob_path(digest))?;
                bytes += metadata.len();
            }
        }
        Ok(bytes)
    }

    fn manifests(&self, repository: &Repository) -> io::Result<Vec<Digest>> {
        digests(&self.repository_dir(repository).join("manifests"))
    }

    pub fn has_manifests(&self, repository: &Repository) -> io::Result<bool> {
        Ok(!self.manifests(repository)?.is_empty())
    }

    pub fn tags(&self, repository: &Repository) -> io::Result<Vec<String>> {
        names(&self.repository_dir(repository).join("tags"))
    }

    /// Those that have a manifest.
    pub fn repositories(&self) -> io::Result<Vec<Repository>> {
        let mut repositories = Vec::new();
        let names = names(&self.dir.join("repositories"))?;
        for repository in names.iter().filter_map(|name| Repository::from_file_name(name)) {
            if self.has_manifests(&repository)? {
                repositories.push(repository);
            }
        }
        Ok(repositories)
    }
}

fn delete(path: &Path) -> io::Result<()> {
    remove(path).and_then(|()| sync_entry(path))
}

fn read_text(path: &Path) -> Result<String, Error> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Err(Error::UnknownManifest),
        text => Ok(text?),
    }
}

/// A missing directory is empty.
fn names(dir: &Path) -> io::Result<Vec<String>> {
    match dir.read_dir() {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        entries => entries?.map(|entry| Ok(entry?.file_name().to_string_lossy().into())).collect(),
    }
}

fn digests(dir: &Path) -> io::Result<Vec<Digest>> {
    Ok(names(dir)?.iter().flat_map(|hex| Digest::parse(&format!("sha256:{hex}"))).collect())
}
