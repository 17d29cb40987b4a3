//! The CRI's image service.

use std::collections::BTreeMap;

use skiff_registry::reference::Reference;
use tonic::Status;

use super::{api, unique};
use crate::ports::Runtime;

/// A filter without a tag matches all tags of its repository.
pub async fn list(
    runtime: &dyn Runtime,
    request: api::ListImagesRequest,
) -> Result<api::ListImagesResponse, Status> {
    let query = request.filter.unwrap_or_default().image.unwrap_or_default().image;
    let is_untagged = query.rsplit('/').next().is_some_and(|name| !name.contains(':'));
    let name = Reference::parse(&query).ok().filter(|_| is_untagged);
    let images = match name.map(|name| name.repository() + "@") {
        Some(repository) => find(runtime, &query, |name| name.starts_with(&repository)).await?,
        None => find(runtime, &query, |_| false).await?,
    };
    Ok(api::ListImagesResponse { images })
}

pub async fn status(
    runtime: &dyn Runtime,
    request: api::ImageFilter,
) -> Result<api::ImageStatusResponse, Status> {
    let query = request.image.unwrap_or_default().image;
    Ok(api::ImageStatusResponse { image: unique(&query, find(runtime, &query, |_| false).await?)? })
}

/// The images that have `query` or an alias as a name. If there are none, `query` is an ID prefix.
async fn find(
    runtime: &dyn Runtime,
    query: &str,
    is_alias: impl Fn(&str) -> bool,
) -> Result<Vec<api::Image>, Status> {
    let stored = runtime.stored_images().await?;
    let mut by_id = BTreeMap::new();
    for image in runtime.images().await? {
        let user = image.config.user.split(':').next().unwrap_or_default();
        let uid = user.parse().ok().map(|value| api::Number { value });
        let entry = by_id.entry(image.id.clone()).or_insert_with(|| api::Image {
            pinned: stored.iter().any(|stored| stored.id == image.id && stored.pinned),
            id: image.id,
            size: image.size_bytes,
            username: uid.map_or(user, |_| "").into(),
            uid,
            ..Default::default()
        });
        entry.repo_tags.extend(Some(image.reference).filter(|name| !name.contains('@')));
        if !entry.repo_digests.contains(&image.repo_digest) {
            entry.repo_digests.push(image.repo_digest);
        }
    }
    let wanted = Reference::parse(query).map(|name| name.to_string()).unwrap_or_default();
    let (named, mut others): (Vec<_>, Vec<_>) = by_id.into_values().partition(|image| {
        let mut names = image.repo_tags.iter().chain(&image.repo_digests);
        names.any(|name| *name == wanted || is_alias(name))
    });
    let prefix = query.trim_start_matches("sha256:");
    others.retain(|image| image.id.trim_start_matches("sha256:").starts_with(prefix));
    Ok(if named.is_empty() { others } else { named })
}
