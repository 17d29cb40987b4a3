//! What `skiff image` needs from the container runtime of this node.

use std::io::Read;
use std::path::PathBuf;

use async_trait::async_trait;
use skiff_registry::options::{PullOptions, PullProgress};
use skiff_registry::stored::{ListedImage, StoredImage};
use tokio::sync::watch;

#[async_trait]
pub trait Runtime: Sync {
    async fn connect(&self, settings: Settings) -> anyhow::Result<Box<dyn ImageStore>>;
}

pub struct Settings {
    /// `None` for the containerd that the node runs itself.
    pub socket: Option<PathBuf>,
    pub data_dir: PathBuf,
    pub run_dir: PathBuf,
    pub pull: PullOptions,
}

pub struct Pulled {
    pub reference: String,
    pub id: String,
    pub size_bytes: u64,
    /// Set if the image is from the cache, because its registry cannot be reached.
    pub warning: Option<String>,
}

/// A `name` may also be an image's short ID.
#[async_trait]
pub trait ImageStore: Send + Sync {
    /// Imports `content`, or the file at `path` if there is none. Returns the names of its images.
    async fn import(
        &self,
        path: PathBuf,
        content: Option<Box<dyn Read + Send>>,
        pin: bool,
    ) -> anyhow::Result<Vec<String>>;

    async fn pull(
        &self,
        reference: &str,
        progress: &watch::Sender<PullProgress>,
    ) -> anyhow::Result<Pulled>;

    /// One item for each name, sorted.
    async fn list(&self) -> anyhow::Result<Vec<ListedImage>>;

    async fn stored(&self) -> anyhow::Result<Vec<StoredImage>>;

    async fn set_pinned(&self, name: &str, pin: bool) -> anyhow::Result<()>;

    /// Returns false if the node has no such image.
    async fn remove(&self, name: &str) -> anyhow::Result<bool>;

    /// Returns false if the image has been used, pinned or replaced since it was listed.
    async fn remove_unused(&self, image: &StoredImage) -> anyhow::Result<bool>;

    async fn remove_partial_pulls(&self) -> anyhow::Result<()>;

    /// The free space on the file system of the images.
    async fn available_bytes(&self) -> anyhow::Result<u64>;
}
