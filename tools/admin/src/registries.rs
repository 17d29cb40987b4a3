//! The flags that choose where images are pulled from.

use std::path::{Path, PathBuf};

use clap::Args;
use serde::{Deserialize, Serialize};
use skiff_host::file::{self, Survives};
use skiff_registry::options::PullOptions;

use crate::flags::{Over, over};

/// A local cluster sets these variables for its nodes.
pub const IMAGE_CACHE_VARIABLE: &str = "SKIFF_IMAGE_CACHE";
pub const LAYER_STORE_VARIABLE: &str = "SKIFF_LAYER_STORE";
pub const DIAL_SOCKET_VARIABLE: &str = "SKIFF_DIAL_SOCKET";

/// In the run directory: the flags of the running node.
const PUBLISHED: &str = "registry-flags.json";

// Not a doc comment, which clap would use as the description of the command.
#[derive(Debug, Clone, Default, Args, Serialize, Deserialize)]
pub struct RegistryArgs {
    /// File with registry mirrors, credentials and TLS settings, in the format of k3s. It is read
    /// for every pull [default: /etc/skiff/registries.yaml]
    #[arg(long, value_name = "FILE")]
    pub private_registry: Option<PathBuf>,
    /// Do not contact a registry itself if it has mirrors and all of them fail
    #[arg(long)]
    pub disable_default_registry_endpoint: bool,
}
over!(RegistryArgs: private_registry disable_default_registry_endpoint);

impl RegistryArgs {
    pub fn pull_options(&self) -> PullOptions {
        let defaults = PullOptions::default();
        let variable = |name: &str| std::env::var_os(name).map(PathBuf::from);
        PullOptions {
            registries_file: self.absolute_path().unwrap_or(defaults.registries_file),
            default_endpoint: !self.disable_default_registry_endpoint,
            cache_dir: variable(IMAGE_CACHE_VARIABLE),
            layer_store: variable(LAYER_STORE_VARIABLE),
            dial_socket: variable(DIAL_SOCKET_VARIABLE),
            ..defaults
        }
    }

    /// A warning if the flag names a file that does not exist. It may be created later.
    pub fn missing_file(&self) -> Option<String> {
        let path = self.private_registry.as_ref().filter(|path| !path.exists())?;
        Some(format!("the file of --private-registry does not exist: {}", path.display()))
    }

    /// Records the node's flags, so that `skiff image pull` uses the same registries.
    pub fn publish(&self, run_dir: &Path) {
        if let Some(warning) = self.missing_file() {
            tracing::warn!("{warning}");
        }
        let flags = Self { private_registry: self.absolute_path(), ..self.clone() };
        let json = serde_json::to_vec(&flags).map_err(std::io::Error::other);
        let write = |json: Vec<u8>| {
            file::replace(&run_dir.join(PUBLISHED), &json, 0o600, Survives::Restart)
        };
        if let Err(error) = json.and_then(write) {
            tracing::warn!(%error, "failed to record the registry flags for skiff image pull");
        }
    }

    /// These flags, with those of the running node as defaults.
    pub fn or_published(self, run_dir: &Path) -> Self {
        let json = std::fs::read(run_dir.join(PUBLISHED)).unwrap_or_default();
        self.over(serde_json::from_slice(&json).unwrap_or_default())
    }

    fn absolute_path(&self) -> Option<PathBuf> {
        let path = self.private_registry.as_ref()?;
        Some(std::path::absolute(path).unwrap_or_else(|_| path.clone()))
    }
}
