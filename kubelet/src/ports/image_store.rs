//! The part of the runtime port that imports, pins and garbage collection need.

use std::collections::BTreeSet;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures_util::stream::BoxStream;
pub use skiff_registry::stored::StoredImage;

use crate::ports::{DiskUsage, Image, RegistryAuth, RuntimeError};

/// The size of the filesystem that holds the images.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    pub capacity_bytes: u64,
    pub available_bytes: u64,
}

/// An OCI or Docker archive to import, plain or compressed.
pub struct Archive {
    /// Appears in errors. An image without a name is named after the file.
    pub path: PathBuf,
    /// Read once, on a thread that may block.
    pub content: Box<dyn Read + Send>,
    pub pin: bool,
    /// If another node sends the archive, the name and the digest of the only image that it may have.
    pub copy_of: Option<(String, String)>,
}

impl Archive {
    pub fn open(path: &Path, pin: bool) -> Result<Self, RuntimeError> {
        let file = std::fs::File::open(path).map_err(|error| RuntimeError::Failed {
            operation: format!("import image archive {}", path.display()),
            why: format!("open: {error}"),
        })?;
        Ok(Self { path: path.to_owned(), content: Box::new(file), pin, copy_of: None })
    }
}

/// An imported image for another node.
pub struct Export {
    pub digest: String,
    /// An OCI archive. No layer is read before it is polled.
    pub archive: BoxStream<'static, Result<Bytes, tonic::Status>>,
}

/// An image from the cache of local clusters, whose name no registry has confirmed.
#[derive(Debug)]
pub struct LastKnownImage {
    pub image: Image,
    /// Since a registry last resolved the name.
    pub age: Duration,
}

impl LastKnownImage {
    pub fn warning(&self) -> String {
        let (Image { reference, id, .. }, age) =
            (&self.image, skiff_proto::duration::human(self.age));
        format!(
            "The registry of image {reference:?} cannot be reached. Using the cached digest {id}, which the registry last confirmed {age} ago and may be out of date"
        )
    }
}

#[async_trait]
pub trait ImageStore: Send + Sync {
    /// Returns one image for each name in the archive.
    async fn import_archive(&self, archive: Archive) -> Result<Vec<Image>, RuntimeError>;

    /// `None` unless the image was imported on this node, and any pod may use it.
    async fn export_image(&self, name: &str) -> Result<Option<Export>, RuntimeError>;

    /// Loads what the name last referred to, after a pull has failed with `RegistryUnreachable`.
    /// Returns `None` if the cache lacks it, or if the node has another image of this name.
    async fn load_last_known(
        &self,
        reference: &str,
        auth: Option<&RegistryAuth>,
    ) -> Result<Option<LastKnownImage>, RuntimeError>;

    /// True if an archive may refer to this blob instead of containing it.
    async fn has_blob(&self, digest: &str) -> bool;

    async fn stored_images(&self) -> Result<Vec<StoredImage>, RuntimeError>;

    /// Replaces the set of normalized references that pods need. Once this returns, no process
    /// removes a matching image through `remove_unused_image`.
    async fn protect_images(&self, references: &BTreeSet<String>) -> Result<(), RuntimeError>;

    /// Removes all names of an image that `stored_images` reported as unused, and waits until its
    /// layers are deleted. Returns false if it has been protected, pinned or replaced since.
    async fn remove_unused_image(&self, image: &StoredImage) -> Result<bool, RuntimeError>;

    /// Deletes the layers that failed pulls have kept for their next attempt.
    async fn remove_partial_pulls(&self) -> Result<(), RuntimeError>;

    /// The size of all unpacked image layers.
    async fn image_usage(&self) -> Result<DiskUsage, RuntimeError>;

    async fn image_disk_space(&self) -> Result<DiskSpace, RuntimeError>;
}
