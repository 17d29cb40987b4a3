//! Chooses containerd's snapshotter. containerd before 2.0 offers overlayfs even on a file system that
//! cannot hold its writable layers, such as overlayfs itself.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use containerd_client::services::v1 as api;
use containerd_client::types::Mount;
use nix::errno::Errno;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use skiff_host::rootless;

use super::connection::Connection;
use super::{Config, Inner, volatile};
use crate::ports::RuntimeError;

const OVERLAYFS: &str = "overlayfs";
const NATIVE: &str = "native";

/// overlayfs shares layers and starts fast. native copies them, and works everywhere.
pub(super) async fn choose(
    connection: &Connection,
    config: &Config,
) -> Result<String, RuntimeError> {
    let filters = vec!["type==io.containerd.snapshotter.v1".to_owned()];
    let request = connection.request(api::PluginsRequest { filters });
    let response = connection.introspection().plugins(request).await;
    let response = response.map_err(|s| connection.failed("list containerd's plugins", &s))?;
    let plugins = response.into_inner().plugins;
    let is_loaded =
        |name: &str| plugins.iter().any(|plugin| plugin.id == name && plugin.init_err.is_none());
    if is_loaded(OVERLAYFS) {
        let Some(dir) = own_root(config).filter(|dir| rejects_overlay(dir)) else {
            return Ok(OVERLAYFS.into());
        };
        tracing::warn!(?dir, "overlayfs does not work here, so each container copies its image");
    }
    let why = "neither overlayfs nor native works in this containerd; see its log";
    is_loaded(NATIVE)
        .then(|| NATIVE.into())
        .ok_or_else(|| Inner::failed("choose a snapshotter", why))
}

/// `None` for a containerd that skiff has not started.
fn own_root(config: &Config) -> Option<PathBuf> {
    Some(config.data_dir.join("containerd")).filter(|dir| !config.is_external && dir.exists())
}

/// Other errors, such as a full disk, must not change the snapshotter of a node that has images.
fn rejects_overlay(root: &Path) -> bool {
    let layer = TestLayer(root.join(format!("skiff-mount-test-{}", std::process::id())));
    let mounted = skiff_host::netns::on_new_thread(|| {
        let (lower, none) = (layer.0.join("lower"), None::<&str>);
        let options = layer.create(&lower)?.options.join(",");
        fs::create_dir(&lower)?;
        // The mount ends with this thread.
        unshare(CloneFlags::CLONE_NEWNS)?;
        mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
        Ok(mount(Some("overlay"), &lower, Some("overlay"), MsFlags::empty(), Some(&*options)))
    });
    matches!(mounted, Ok(Err(Errno::EINVAL | Errno::ENODEV)))
}

/// The directory of a writable layer beside containerd's snapshots. Dropping it removes the directory.
pub(super) struct TestLayer(PathBuf);

impl TestLayer {
    /// For the health check, whose container then has the same kind of root as those of pods.
    pub fn of(inner: &Inner, id: &str) -> Option<Self> {
        let root = own_root(&inner.config).filter(|_| inner.snapshotter == OVERLAYFS)?;
        Some(Self(root.join(format!("skiff-check-{id}"))))
    }

    pub fn create(&self, lower: &Path) -> io::Result<Mount> {
        skiff_host::tree::remove(&self.0)?;
        let [upper, work] = ["upper", "work"].map(|name| self.0.join(name));
        fs::create_dir_all(&upper).and_then(|()| fs::create_dir(&work))?;
        fs::set_permissions(&upper, fs::Permissions::from_mode(0o755))?;
        let dirs = [("lowerdir", lower), ("upperdir", &upper), ("workdir", &work)];
        let mut options = Vec::from(dirs.map(|(key, dir)| format!("{key}={}", dir.display())));
        options.push("index=off".into());
        options.extend(rootless::current().map(|_| "userxattr".into()));
        let (r#type, source) = ("overlay".into(), "overlay".into());
        let mut mount = Mount { r#type, source, options, ..Default::default() };
        volatile::apply(std::slice::from_mut(&mut mount));
        Ok(mount)
    }
}

impl Drop for TestLayer {
    fn drop(&mut self) {
        // The next check removes what remains.
        let _ = skiff_host::tree::remove(&self.0);
    }
}
