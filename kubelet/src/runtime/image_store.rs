//! The `ImageStore` port on containerd.

use std::collections::BTreeSet;
use std::path::PathBuf;

use async_trait::async_trait;
use containerd_client::services::v1 as api;
use skiff_registry::stored::StoredImage;

use super::protected_images::ProtectedImages;
use super::{Containerd, Inner};
use crate::ports::image_store::{Archive, DiskSpace, Export, ImageStore, LastKnownImage};
use crate::ports::{DiskUsage, Image, RegistryAuth, RuntimeError};

impl Containerd {
    /// Pins or unpins an image under all of its names.
    pub async fn set_image_pinned(&self, reference: &str, pin: bool) -> Result<(), RuntimeError> {
        self.inner.images.set_pinned(reference, pin).await
    }
}

impl Inner {
    fn protected_images(&self) -> ProtectedImages {
        ProtectedImages::new(&self.config.state_dir)
    }

    fn protected_references(&self) -> Result<Vec<String>, RuntimeError> {
        let references = self.protected_images().read();
        references.map_err(|error| Inner::failed("read which images pods need", error))
    }

    /// Where the layers are. The containerd of `--containerd-address` may keep them anywhere.
    async fn find_image_dir(&self) -> Result<PathBuf, RuntimeError> {
        let request = self.connection.request(api::PluginsRequest { filters: Vec::new() });
        let response = self.connection.introspection().plugins(request).await;
        let response = response.map_err(|s| self.connection.failed("list plugins", &s))?;
        let plugins = response.into_inner().plugins;
        let root_of = |(kind, id): (&str, &str)| {
            let plugin = plugins.iter().find(|plugin| plugin.r#type == kind && plugin.id == id)?;
            plugin.exports.get("root").map(PathBuf::from).filter(|root| root.exists())
        };
        let snapshotter = ("io.containerd.snapshotter.v1", self.snapshotter.as_str());
        let root =
            root_of(snapshotter).or_else(|| root_of(("io.containerd.content.v1", "content")));
        Ok(root.unwrap_or_else(|| self.config.data_dir.clone()))
    }
}

#[async_trait]
impl ImageStore for Containerd {
    async fn import_archive(&self, archive: Archive) -> Result<Vec<Image>, RuntimeError> {
        self.inner.images.import(archive).await
    }

    async fn export_image(&self, name: &str) -> Result<Option<Export>, RuntimeError> {
        self.inner.images.export_shared(name).await
    }

    async fn load_last_known(
        &self,
        reference: &str,
        auth: Option<&RegistryAuth>,
    ) -> Result<Option<LastKnownImage>, RuntimeError> {
        self.inner.images.load_last_known(reference, auth).await
    }

    async fn has_blob(&self, digest: &str) -> bool {
        self.inner.images.has_blob(digest).await
    }

    async fn stored_images(&self) -> Result<Vec<StoredImage>, RuntimeError> {
        let mut images = self.inner.images.stored().await?;
        // A pod protects an image before it creates a container, so this order misses no user.
        let mut users = self.inner.protected_references()?;
        let (_, containers) = self.inner.state(None).await?;
        users.extend(containers.into_iter().map(|container| container.image_id));
        users.extend(self.inner.image_volume_keys().await?);
        for image in &mut images {
            image.in_use = users.iter().any(|reference| image.matches(reference));
        }
        Ok(images)
    }

    async fn protect_images(&self, references: &BTreeSet<String>) -> Result<(), RuntimeError> {
        let replaced = self.inner.protected_images().replace(references).await;
        replaced.map_err(|error| Inner::failed("record which images pods need", error))
    }

    async fn remove_unused_image(&self, image: &StoredImage) -> Result<bool, RuntimeError> {
        let inner = &self.inner;
        let operation = format!("remove image {}", image.names.join(", "));
        let lock = inner.protected_images().lock().await;
        let lock = lock.map_err(|error| Inner::failed(&operation, error))?;
        let is_protected = inner.protected_references()?.iter().any(|one| image.matches(one));
        if is_protected || !inner.images.delete_unchanged(image).await? {
            return Ok(false);
        }
        // Deleting the layers takes long, and starting pods wait for the lock.
        drop(lock);
        let flushed = inner.images.flush_deletions().await;
        flushed.map_err(|status| inner.connection.failed(operation, &status))?;
        Ok(true)
    }

    async fn remove_partial_pulls(&self) -> Result<(), RuntimeError> {
        let deleted = self.inner.images.delete_partial_pulls().await;
        deleted.map_err(|status| self.inner.connection.failed("remove partial pulls", &status))
    }

    async fn image_usage(&self) -> Result<DiskUsage, RuntimeError> {
        let usage = self.inner.image_usage().await;
        usage.map_err(|status| self.inner.connection.failed("measure the images", &status))
    }

    async fn image_disk_space(&self) -> Result<DiskSpace, RuntimeError> {
        let dir = self.inner.image_dir.get_or_try_init(|| self.inner.find_image_dir()).await?;
        let disk = nix::sys::statvfs::statvfs(dir)
            .map_err(|error| Inner::failed(format!("measure {}", dir.display()), error))?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        Ok(DiskSpace {
            capacity_bytes: bytes(disk.blocks()),
            available_bytes: bytes(disk.blocks_available()),
        })
    }
}
