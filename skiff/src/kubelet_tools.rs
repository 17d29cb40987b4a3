//! Connects `skiff image`, `check` and `cleanup` to the kubelet's container runtime.

use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use skiff_admin::image_store::{ImageStore, Pulled, Runtime, Settings};
use skiff_admin::{check, cleanup};
use skiff_kubelet::image::manage;
use skiff_kubelet::ports::RuntimeError;
use skiff_kubelet::ports::image_store::{Archive, ImageStore as _};
use skiff_kubelet::runtime::handlers::{Handler, KNOWN};
use skiff_kubelet::runtime::{Config, Containerd};
use skiff_kubelet::setup::{self, Setup, host_paths, own_containerd};
use skiff_registry::options::PullProgress;
use skiff_registry::stored::{ListedImage, StoredImage};
use tokio::sync::watch;

pub struct NodeRuntime;

#[async_trait]
impl Runtime for NodeRuntime {
    async fn connect(&self, settings: Settings) -> anyhow::Result<Box<dyn ImageStore>> {
        let Settings { socket, data_dir, run_dir, pull } = settings;
        let socket = socket.unwrap_or_else(|| own_containerd(&data_dir, &run_dir).socket());
        let config = Config { pull, state_dir: run_dir, data_dir, ..Config::new(&socket) };
        Ok(Box::new(NodeImages(Containerd::connect(config).await?)))
    }
}

struct NodeImages(Containerd);

#[async_trait]
impl ImageStore for NodeImages {
    async fn import(
        &self,
        path: PathBuf,
        content: Option<Box<dyn Read + Send>>,
        pin: bool,
    ) -> anyhow::Result<Vec<String>> {
        let archive = match content {
            Some(content) => Archive { path, content, pin, copy_of: None },
            None => Archive::open(&path, pin)?,
        };
        let images = self.0.import_archive(archive).await?;
        Ok(images.into_iter().map(|image| image.reference).collect())
    }

    async fn pull(
        &self,
        reference: &str,
        progress: &watch::Sender<PullProgress>,
    ) -> anyhow::Result<Pulled> {
        let mut pulled = self.0.pull_with_progress(reference, progress).await;
        let mut warning = None;
        if let Err(RuntimeError::RegistryUnreachable { .. }) = pulled
            && let Ok(Some(known)) = self.0.load_last_known(reference, None).await
        {
            warning = Some(known.warning());
            pulled = Ok(known.image);
        }
        let image = pulled?;
        Ok(Pulled {
            reference: image.reference,
            id: image.id,
            size_bytes: image.size_bytes,
            warning,
        })
    }

    async fn list(&self) -> anyhow::Result<Vec<ListedImage>> {
        Ok(manage::list(&self.0).await?)
    }

    async fn stored(&self) -> anyhow::Result<Vec<StoredImage>> {
        Ok(self.0.stored_images().await?)
    }

    async fn set_pinned(&self, name: &str, pin: bool) -> anyhow::Result<()> {
        let reference = manage::expand_id(&self.0, name).await;
        Ok(self.0.set_image_pinned(&reference, pin).await?)
    }

    async fn remove(&self, name: &str) -> anyhow::Result<bool> {
        Ok(manage::remove(&self.0, name).await?)
    }

    async fn remove_unused(&self, image: &StoredImage) -> anyhow::Result<bool> {
        Ok(self.0.remove_unused_image(image).await?)
    }

    async fn remove_partial_pulls(&self) -> anyhow::Result<()> {
        Ok(self.0.remove_partial_pulls().await?)
    }

    async fn available_bytes(&self) -> anyhow::Result<u64> {
        Ok(self.0.image_disk_space().await?.available_bytes)
    }
}

pub struct StoppedKubelet(pub Setup);

#[async_trait(?Send)]
impl cleanup::Kubelet for StoppedKubelet {
    async fn check_data_dir(&self) -> anyhow::Result<()> {
        Ok(setup::check_data_dir(&self.0).await?)
    }

    async fn remove_pods(&self) -> anyhow::Result<()> {
        Ok(setup::remove_pods(&self.0, Duration::ZERO).await?)
    }

    fn remove_host_paths(&self) -> anyhow::Result<()> {
        Ok(host_paths::remove(&self.0)?)
    }
}

/// The configured handlers, and the default one if it needs no configuration.
pub fn runtimes(config: &Config) -> Vec<check::Runtime> {
    let mut handlers = config.handlers.clone();
    let default = &config.default_handler;
    if let Some((_, program)) = KNOWN.iter().find(|(name, _)| name == default) {
        handlers.entry(default.clone()).or_insert(Handler::Program(program.into()));
    }
    let describe = |(name, handler): (String, Handler)| check::Runtime {
        is_default: name == *default,
        installed: handler.check_installed().map_err(Into::into),
        name,
    };
    handlers.into_iter().map(describe).collect()
}
