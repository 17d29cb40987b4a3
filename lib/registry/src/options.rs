//! The settings of image pulls.

use std::path::PathBuf;
use std::time::Duration;

/// Where images are pulled from, and the limits of a pull.
#[derive(Debug, Clone)]
pub struct PullOptions {
    /// A file in the format of k3s's `registries.yaml`. It need not exist.
    pub registries_file: PathBuf,
    /// Whether a registry is contacted itself after all of its mirrors have failed.
    pub default_endpoint: bool,
    /// How long a registry may take for a response, or for the next 16 KiB of a blob.
    pub stall_timeout: Duration,
    /// The total size up to which an image's layers may expand by any ratio.
    pub unpack_allowance_bytes: u64,
    /// The cache of blobs that local clusters share. It needs `layer_store`.
    pub cache_dir: Option<PathBuf>,
    /// The store of unpacked layers that the nodes of local clusters share.
    pub layer_store: Option<PathBuf>,
    /// A socket that opens connections to registries, for a node without a route to them.
    pub dial_socket: Option<PathBuf>,
}

impl Default for PullOptions {
    fn default() -> Self {
        Self {
            registries_file: "/etc/skiff/registries.yaml".into(),
            default_endpoint: true,
            stall_timeout: Duration::from_secs(60),
            unpack_allowance_bytes: 1 << 30,
            cache_dir: None,
            layer_store: None,
            dial_socket: None,
        }
    }
}

#[derive(Debug, Clone, Default)]
pub struct PullProgress {
    /// Bottom first. Empty until the manifest has arrived, and if the image is up to date.
    pub layers: Vec<LayerProgress>,
    /// Problems with `registries.yaml`.
    pub warnings: Vec<String>,
}

#[derive(Debug, Clone, Default)]
pub struct LayerProgress {
    pub size_bytes: u64,
    pub downloaded_bytes: u64,
    pub unpacked: bool,
}
