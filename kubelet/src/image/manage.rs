//! Lists and removes images for `skiff image`, which runs on the node or calls it through the API server.

use skiff_registry::stored::{ListedImage, short_id};

use crate::ports::{Image, Runtime, RuntimeError};

/// One item for each name, sorted.
pub async fn list(runtime: &dyn Runtime) -> Result<Vec<ListedImage>, RuntimeError> {
    let mut images = runtime.images().await?;
    images.sort_by(|a, b| a.reference.cmp(&b.reference));
    let stored = runtime.stored_images().await?;
    let describe = |Image { reference: name, id, size_bytes, .. }| {
        let stored = stored.iter().find(|stored| stored.id == id);
        let (pinned, in_use) = stored.map(|one| (one.pinned, one.in_use)).unwrap_or_default();
        ListedImage { name, id, size_bytes, pinned, in_use }
    };
    Ok(images.into_iter().map(describe).collect())
}

/// Returns false if the node has no image with this name or ID.
pub async fn remove(runtime: &dyn Runtime, name: &str) -> Result<bool, RuntimeError> {
    let reference = expand_id(runtime, name).await;
    if let Ok(None) = runtime.image(&reference).await {
        return Ok(false);
    }
    runtime.remove_image(&reference).await.map(|()| true)
}

/// Turns a short ID into the image's digest. An image with that name comes first.
pub async fn expand_id(runtime: &dyn Runtime, name: &str) -> String {
    if let Ok(None) = runtime.image(name).await
        && let Ok(images) = runtime.images().await
        && let Some(image) = images.into_iter().find(|image| short_id(&image.id) == name)
    {
        return image.id;
    }
    name.to_owned()
}
