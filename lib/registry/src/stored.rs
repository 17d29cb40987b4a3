//! Describes the images that a node has.

use std::time::SystemTime;

use serde::{Deserialize, Serialize};

/// An image on this node, with all of its names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredImage {
    /// Digest of the manifest or index.
    pub id: String,
    /// Normalized references.
    pub names: Vec<String>,
    /// Garbage collection never removes a pinned image.
    pub pinned: bool,
    /// A container or an image volume uses it, or it is protected for a pod.
    pub in_use: bool,
    /// When it was last pulled, imported, pinned or unpinned.
    pub updated_at: SystemTime,
}

impl StoredImage {
    /// True if `reference` is one of the image's names, or ends with its digest.
    pub fn matches(&self, reference: &str) -> bool {
        reference.ends_with(&self.id) || self.names.iter().any(|name| name == reference)
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedImage {
    pub name: String,
    pub id: String,
    pub size_bytes: u64,
    pub pinned: bool,
    pub in_use: bool,
}

/// The first twelve digits of a digest.
pub fn short_id(digest: &str) -> String {
    digest.strip_prefix("sha256:").unwrap_or(digest).chars().take(12).collect()
}
