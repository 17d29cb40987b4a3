//! The fake runtime stores only the images that a test adds, and each takes one byte of its disk.

use std::collections::BTreeSet;

use async_trait::async_trait;

use super::runtime::FakeRuntime;
use crate::ports::image_store::{
    Archive, DiskSpace, Export, ImageStore, LastKnownImage, StoredImage,
};
use crate::ports::{DiskUsage, Image, RegistryAuth, RuntimeError};

#[async_trait]
impl ImageStore for FakeRuntime {
    async fn import_archive(&self, _: Archive) -> Result<Vec<Image>, RuntimeError> {
        Ok(Vec::new())
    }

    async fn export_image(&self, _: &str) -> Result<Option<Export>, RuntimeError> {
        Ok(None)
    }

    async fn load_last_known(
        &self,
        _: &str,
        _: Option<&RegistryAuth>,
    ) -> Result<Option<LastKnownImage>, RuntimeError> {
        Ok(None)
    }

    async fn has_blob(&self, _: &str) -> bool {
        false
    }

    async fn stored_images(&self) -> Result<Vec<StoredImage>, RuntimeError> {
        let stored = self.stored.lock().expect("lock");
        Ok(stored.iter().map(|(image, _)| image.clone()).collect())
    }

    async fn protect_images(&self, _: &BTreeSet<String>) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn remove_unused_image(&self, image: &StoredImage) -> Result<bool, RuntimeError> {
        let mut stored = self.stored.lock().expect("lock");
        let Some(at) = stored.iter().position(|(one, _)| one == image) else { return Ok(false) };
        let (_, file) = stored.remove(at);
        std::fs::remove_file(file).expect("the image's file");
        Ok(true)
    }

    async fn remove_partial_pulls(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn image_usage(&self) -> Result<DiskUsage, RuntimeError> {
        let count = self.stored.lock().expect("lock").len() as u64;
        Ok(DiskUsage { bytes: count, inodes: count })
    }

    async fn image_disk_space(&self) -> Result<DiskSpace, RuntimeError> {
        let used_bytes = self.stored.lock().expect("lock").len() as u64;
        Ok(DiskSpace { capacity_bytes: 1 << 30, available_bytes: (1 << 30) - used_bytes })
    }
}
