//! What a container needs from the node before its OCI spec can be written: its user, its AppArmor
//! profile, its anonymous volumes and its ID-mapped mounts.

use std::borrow::Cow;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use containerd_client::types::Mount;
use serde_json::Value;
use skiff_host::tree;
use skiff_kit::edge;

use super::cdi::{self, CdiError};
use super::idmap::{self, IdMapError};
use super::users::{self, Accounts, UserError};
use super::{Inner, accounts, anonymous_volumes, host, spec};
use crate::host::apparmor::{self, AppArmorError};
use crate::ports::ContainerConfig;

#[derive(Debug, thiserror::Error)]
pub(super) enum SetupError {
    #[error(transparent)]
    User(#[from] UserError),
    #[error(transparent)]
    AppArmor(#[from] AppArmorError),
    #[error(transparent)]
    IdMap(#[from] IdMapError),
    #[error(transparent)]
    Cdi(#[from] CdiError),
    #[error("mount the image: {0}")]
    Image(io::Error),
    #[error("create the volumes that the image declares: {0}")]
    Volumes(io::Error),
    #[error("prepare the container's files: {0}")]
    Files(#[from] io::Error),
}

/// True if the container has files or mounts besides its snapshot.
pub(super) fn has_files(config: &ContainerConfig, shared: &spec::Shared) -> bool {
    shared.user_namespace.is_some() || !anonymous_volumes::paths(config).is_empty()
}

impl Inner {
    /// Reads the image's accounts from the snapshot `rootfs`, and caches them.
    pub(super) async fn read_accounts(
        &self,
        id: &str,
        image_id: &str,
        rootfs: &[Mount],
    ) -> Result<Arc<Accounts>, SetupError> {
        let (staging, layers) = (self.staging(id), layers(rootfs));
        let read = move || staging.view(&layers).map(|image| accounts::read(&image.path()));
        let accounts = edge::blocking("containerd", id.to_owned(), read).await?;
        let accounts = Arc::new(accounts.map_err(SetupError::Image)?);
        self.accounts.put(image_id, &accounts, accounts.passwd.len() + accounts.group.len());
        Ok(accounts)
    }

    /// `rootfs` may be empty unless the container `has_files`.
    pub(super) async fn container_spec(
        &self,
        id: &str,
        config: &ContainerConfig,
        shared: &spec::Shared,
        cgroup: &str,
        accounts: &Accounts,
        rootfs: &[Mount],
    ) -> Result<Value, SetupError> {
        let security = &config.security;
        let user = users::resolve(security, &config.image.config.user, accounts)?;
        let profile = apparmor::resolve(&security.apparmor, security.privileged).await?;
        let config = match has_files(config, shared) {
            true => Cow::Owned(self.create_files(id, config.clone(), shared, rootfs).await?),
            false => Cow::Borrowed(config),
        };
        // Devices come and go while skiff runs.
        let host = match security.privileged {
            true => Cow::Owned(host::look()?),
            false => Cow::Borrowed(&self.host),
        };
        let mut spec = spec::container(&config, shared, &user, cgroup, &host);
        if let Some(profile) = profile {
            spec["process"]["apparmorProfile"] = profile.into();
        }
        if config.cdi_devices.is_empty() {
            return Ok(spec);
        }
        let (names, dirs) = (config.cdi_devices.clone(), self.config.cdi_dirs.clone());
        let inject = move || cdi::inject(&mut spec, &names, &dirs).map(|()| spec);
        Ok(edge::blocking("containerd", id.to_owned(), inject).await??)
    }

    /// Returns the configuration with its final mounts.
    async fn create_files(
        &self,
        id: &str,
        mut config: ContainerConfig,
        shared: &spec::Shared,
        rootfs: &[Mount],
    ) -> Result<ContainerConfig, SetupError> {
        // An interrupted attempt may have left some.
        self.remove_files(id).await?;
        let (staging, dir) = (self.staging(id), self.anonymous_volumes_dir(id));
        let (range, namespace) = (shared.user_namespace, shared.namespaces.path("user"));
        let rootfs = rootfs.to_vec();
        let create = move || -> Result<ContainerConfig, SetupError> {
            if !anonymous_volumes::paths(&config).is_empty() {
                let image = staging.view(&layers(&rootfs)).map_err(SetupError::Image)?;
                let paths = anonymous_volumes::real_paths(&config, &image.path());
                let volumes = anonymous_volumes::create(&dir, &paths, &image);
                config.mounts.extend(volumes.map_err(SetupError::Volumes)?);
            }
            if let Some(range) = range {
                idmap::stage(&staging, (range, &namespace), &rootfs, &mut config.mounts)?;
            }
            Ok(config)
        };
        edge::blocking("containerd", id.to_owned(), create).await?
    }

    /// Removes the container's staged mounts and anonymous volumes, if it has any.
    pub(super) async fn remove_files(&self, id: &str) -> io::Result<()> {
        self.staging(id).remove()?;
        let dir = self.anonymous_volumes_dir(id);
        if !dir.exists() {
            return Ok(());
        }
        edge::blocking("containerd", id.to_owned(), move || tree::remove(&dir)).await?
    }

    pub(super) async fn anonymous_volume_bytes(&self, id: &str) -> io::Result<u64> {
        let dir = self.anonymous_volumes_dir(id);
        if !dir.exists() {
            return Ok(0);
        }
        let measure = move || anonymous_volumes::used_bytes(&dir);
        edge::blocking("containerd", id.to_owned(), measure).await?
    }
}

fn layers(rootfs: &[Mount]) -> Vec<PathBuf> {
    accounts::layers(rootfs).into_iter().map(PathBuf::from).collect()
}
