//! Finds drivers by their sockets in the folder of registrations. There are two ways:
//!
//! * A socket that speaks `pluginregistration` names the driver and its own socket. That is what
//!   `node-driver-registrar` does, beside drivers that bring all their sidecars.
//! * The socket of a driver itself. Such a driver has no sidecars: the cluster does their work.
//!
//! A socket that is made anew is asked anew; one that goes takes its driver with it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use skiff_client::{Api, Cache};
use skiff_host::mounts;
use skiff_kit::clock::sleep_until_or_forever;
use skiff_kit::inotify::FolderWatch;
use skiff_proto::grpc::csi::v1 as csi;
use skiff_proto::grpc::csi::v1::identity_client::IdentityClient;
use skiff_proto::grpc::csi::v1::node_client::NodeClient;
use skiff_proto::grpc::csi::v1::node_service_capability::rpc::Type as NodeCall;
use skiff_proto::grpc::csi::v1::{node_service_capability, plugin_capability};
use skiff_proto::grpc::pluginregistration::registration_client::RegistrationClient;
use skiff_proto::grpc::pluginregistration::{InfoRequest, PluginInfo, RegistrationStatus};
use skiff_proto::model::CsiDriver;
use skiff_proto::resource;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::Code;
use tonic::transport::Channel;

use super::csi_node;
use super::object_watch::ObjectWatch;
use crate::config::{Config, UPSTREAM_ROOT_DIR};
use crate::device::Devices;
use crate::device_claims::{ClaimError, Drivers};
use crate::host::rpc::{DriverError, call, call_within, connect};
use crate::volume::csi::{CsiDrivers, Driver, is_name};

/// A socket is there a moment before somebody answers at it.
const FIRST_RETRY: Duration = Duration::from_millis(50);
const LAST_RETRY: Duration = Duration::from_secs(30);
/// One that nobody answers at for so long was left behind: it is asked again when it changes.
const PATIENCE: Duration = Duration::from_secs(120);
/// Short, because a plugin that hangs delays the registration of the others.
const REGISTRATION_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
enum RegistrationError {
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(transparent)]
    Device(#[from] crate::device::DeviceError),
    #[error(transparent)]
    Dra(#[from] ClaimError),
    #[error("no handler registered for plugin type: {0}")]
    Type(String),
    #[error("{0:?} is not a valid CSI driver name")]
    Name(String),
    #[error("the driver supports no CSI 1.x version, only {0:?}")]
    Version(Vec<String>),
    #[error("the driver is not ready yet")]
    NotReady,
    #[error("save the driver's registration: {0}")]
    Keep(std::io::Error),
    #[error("report the driver to the API server: {0}")]
    Tell(skiff_proto::Status),
}

/// A socket as it was seen: one that is made anew is another.
type Identity = (u64, i64, i64);

struct Socket {
    identity: Identity,
    driver: Option<String>,
    /// Dropping it unregisters the DRA driver of this socket.
    dra_driver: Option<DropGuard>,
    since: Instant,
    retry: Option<(Instant, Duration)>,
}

enum Registered {
    CsiDriver(String),
    DraDriver(DropGuard),
    DevicePlugin,
}

pub fn registry(root: &Path) -> PathBuf {
    root.join("plugins_registry")
}

/// Registers the plugins whose sockets appear in `plugins_registry`.
pub struct PluginWatcher {
    pub api: Arc<dyn Api>,
    pub config: Arc<Config>,
    pub devices: Arc<Devices>,
    pub csi_drivers: Arc<CsiDrivers>,
    pub dra_drivers: Arc<Drivers>,
    pub shutdown: CancellationToken,
}

impl PluginWatcher {
    /// Follows the folder for as long as the kubelet runs.
    pub async fn follow_forever(&self) {
        let folder = registry(&self.config.root_dir);
        let watch = fs::create_dir_all(&folder).and_then(|()| FolderWatch::new(&folder));
        let watch = match watch {
            Ok(watch) => watch,
            Err(why) => {
                let folder = folder.display();
                return tracing::error!(
                    "CSI driver discovery failed: cannot watch {folder}: {why}"
                );
            }
        };
        let mut sockets = BTreeMap::new();
        let (mut own, mut limits_read) = (None, BTreeMap::new());
        let drivers_changed = Arc::new(Notify::new());
        loop {
            self.look(&folder, &mut sockets).await;
            if own.is_none() && sockets.values().any(|socket: &Socket| socket.driver.is_some()) {
                let (api, node) = (self.api.clone(), &self.config.node_name);
                let watch =
                    ObjectWatch::follow(api, &resource::CSI_NODES, "", node, &self.shutdown);
                own = Some((watch, self.watch_specs()));
            }
            self.csi_drivers.wait(&drivers_changed);
            let next_limit = self.refresh_limits(&mut limits_read).await;
            let retries = sockets.values().filter_map(|socket| socket.retry).map(|(at, _)| at);
            let next = retries.chain(next_limit).min();
            let deleted = async {
                match &own {
                    Some((own, _)) => own.deleted.notified().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = watch.changed() => if let Err(why) = changed {
                    return tracing::error!("CSI driver discovery stopped: {why}");
                },
                () = sleep_until_or_forever(next) => {}
                () = deleted => self.tell().await,
                () = drivers_changed.notified() => {}
                () = self.csi_drivers.limit_exceeded.notified() => limits_read.clear(),
            }
        }
    }

    fn watch_specs(&self) -> Arc<Cache<CsiDriver>> {
        let drivers = self.csi_drivers.clone();
        Cache::<CsiDriver>::typed(self.api.clone(), &resource::CSI_DRIVERS)
            .on_change(move |change| {
                drivers.set_spec(&change.key.name, change.new.map(|new| new.value.spec.clone()));
            })
            .start(&self.shutdown)
    }

    /// Reads the volume limits that are due, and returns when the next one is.
    async fn refresh_limits(&self, read_at: &mut BTreeMap<String, Instant>) -> Option<Instant> {
        let periods = self.csi_drivers.limit_periods();
        read_at.retain(|name, at| periods.get(name).is_some_and(|period| at.elapsed() < *period));
        for name in periods.keys() {
            if !read_at.contains_key(name)
                && let Some(driver) = Driver::find(&self.config.root_dir, name)
            {
                if let Err(why) = self.refresh_limit(driver).await {
                    tracing::warn!(driver = name, "failed to update the volume limit: {why}");
                }
                read_at.insert(name.clone(), Instant::now());
            }
        }
        read_at.iter().map(|(name, at)| *at + periods[name]).min()
    }

    async fn refresh_limit(&self, driver: Driver) -> Result<(), RegistrationError> {
        let info = call(driver.node().await?.node_get_info(csi::NodeGetInfoRequest {})).await?;
        let (max_volumes, root) = (info.max_volumes_per_node, &self.config.root_dir);
        if max_volumes == driver.max_volumes {
            return Ok(());
        }
        Driver { max_volumes, ..driver.clone() }.register(root).map_err(RegistrationError::Keep)?;
        let written = csi_node::write(&*self.api, &self.config).await;
        if written.is_err() {
            // The next period then finds the same difference.
            driver.register(root).map_err(RegistrationError::Keep)?;
        }
        written.map_err(RegistrationError::Tell)
    }

    async fn look(&self, folder: &Path, sockets: &mut BTreeMap<PathBuf, Socket>) {
        let found = found(folder);
        let mut gone = Vec::new();
        sockets.retain(|path, socket| {
            let stays = found.get(path) == Some(&socket.identity);
            if !stays {
                gone.extend(socket.driver.take());
            }
            stays
        });
        // Those of a kubelet before this one, too.
        let root = &self.config.root_dir;
        let mut changed = false;
        for name in gone {
            tracing::info!(driver = name, "CSI driver unregistered");
            changed |= Driver::forget(root, &name).is_ok();
        }
        let now = Instant::now();
        for (path, identity) in found {
            let socket = sockets.entry(path.clone()).or_insert_with(|| Socket {
                identity,
                driver: None,
                dra_driver: None,
                since: now,
                retry: Some((now, FIRST_RETRY)),
            });
            let Some((_, pause)) = socket.retry.filter(|(at, _)| *at <= now) else { continue };
            match self.register(&path).await {
                Ok(Registered::DevicePlugin) => socket.retry = None,
                Ok(Registered::DraDriver(guard)) => {
                    (socket.dra_driver, socket.retry) = (Some(guard), None)
                }
                Ok(Registered::CsiDriver(name)) => {
                    tracing::info!(driver = name, "CSI driver registered");
                    (socket.driver, socket.retry) = (Some(name), None);
                    self.csi_drivers.wake();
                }
                Err(why) => {
                    let is_ours =
                        matches!(why, RegistrationError::Keep(_) | RegistrationError::Tell(_));
                    let is_over = socket.since.elapsed() > PATIENCE && !is_ours;
                    let next = (pause * 2).min(LAST_RETRY);
                    socket.retry = (!is_over).then(|| (Instant::now() + pause, next));
                    let path = path.display();
                    match is_over {
                        true => {
                            tracing::warn!(
                                "{path} is not a plugin socket, or the plugin failed to register: {why}"
                            )
                        }
                        false => {
                            tracing::debug!(
                                "failed to register the plugin at {path}; retrying: {why}"
                            )
                        }
                    }
                }
            }
        }
        let left = Driver::all(root).into_iter().filter(|driver| {
            let known = |socket: &Socket| {
                socket.retry.is_some() || socket.driver.as_ref() == Some(&driver.name)
            };
            !sockets.values().any(known)
        });
        for driver in left {
            changed |= Driver::forget(root, &driver.name).is_ok();
        }
        if changed {
            self.tell().await;
        }
    }

    async fn tell(&self) {
        if let Err(why) = csi_node::write(&*self.api, &self.config).await {
            tracing::warn!("failed to report this node's CSI drivers to the API server: {why}");
        }
    }

    async fn register(&self, path: &Path) -> Result<Registered, RegistrationError> {
        let channel = connect(path).await?;
        let mut registration = RegistrationClient::new(channel.clone());
        let info =
            match call_within(REGISTRATION_TIMEOUT, registration.get_info(InfoRequest {})).await {
                Err(DriverError::Call(status)) if status.code() == Code::Unimplemented => {
                    let driver = itself(path, channel).await?;
                    return self.take(driver).await.map(Registered::CsiDriver);
                }
                info => info?,
            };
        let taken = if info.r#type == "DevicePlugin" {
            let socket = endpoint(&self.config, path, &info);
            let registered = crate::device::register(
                &self.devices,
                &self.shutdown,
                &info.name,
                &info.supported_versions,
                &socket,
            );
            registered.await.map(|()| Registered::DevicePlugin).map_err(Into::into)
        } else if info.r#type == "DRAPlugin" {
            let socket = endpoint(&self.config, path, &info);
            let registered =
                self.dra_drivers.register(&info.name, &info.supported_versions, socket);
            match &registered {
                Ok(_) => tracing::info!(driver = info.name, "DRA driver registered"),
                Err(why) => tracing::warn!(driver = info.name, "rejected a DRA driver: {why}"),
            }
            registered.map(Registered::DraDriver).map_err(Into::into)
        } else {
            match named(&self.config, path, info).await {
                Ok(driver) => self.take(driver).await.map(Registered::CsiDriver),
                Err(why) => Err(why),
            }
        };
        let status = RegistrationStatus {
            plugin_registered: taken.is_ok(),
            error: taken.as_ref().err().map(ToString::to_string).unwrap_or_default(),
        };
        call_within(REGISTRATION_TIMEOUT, registration.notify_registration_status(status)).await?;
        taken
    }

    async fn take(&self, mut driver: Driver) -> Result<String, RegistrationError> {
        let seen = sees_upstream_root(&driver.endpoint, &self.config.root_dir).await;
        driver.uses_upstream_root = seen.unwrap_or(driver.uses_upstream_root);
        driver.register(&self.config.root_dir).map_err(RegistrationError::Keep)?;
        csi_node::write(&*self.api, &self.config).await.map_err(RegistrationError::Tell)?;
        Ok(driver.name)
    }
}

fn found(folder: &Path) -> BTreeMap<PathBuf, Identity> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let sockets = entries.filter_map(|entry| {
        let metadata = entry.metadata().ok().filter(|found| found.file_type().is_socket())?;
        Some((entry.path(), (metadata.ino(), metadata.ctime(), metadata.ctime_nsec())))
    });
    sockets.collect()
}

/// A driver that somebody registers.
async fn named(
    config: &Config,
    path: &Path,
    info: PluginInfo,
) -> Result<Driver, RegistrationError> {
    if info.r#type != "CSIPlugin" {
        return Err(RegistrationError::Type(info.r#type));
    }
    let known = |version: &String| version.trim_start_matches('v').split('.').next() == Some("1");
    if !info.supported_versions.iter().any(known) {
        return Err(RegistrationError::Version(info.supported_versions));
    }
    let endpoint = endpoint(config, path, &info);
    let channel = connect(&endpoint).await?;
    let uses_upstream_root = info.endpoint.contains(UPSTREAM_ROOT_DIR);
    Ok(Driver { uses_upstream_root, ..ask(info.name, endpoint, channel, false).await? })
}

fn endpoint(config: &Config, path: &Path, info: &PluginInfo) -> PathBuf {
    if info.endpoint.is_empty() {
        return path.to_owned();
    }
    // The socket of a plugin that runs on the host, or that an earlier release started, is not redirected.
    let given = Path::new(info.endpoint.trim_start_matches("unix://"));
    let redirected = config.host_path(given);
    let is_redirected =
        redirected.exists() || (!given.exists() && redirected.parent().is_some_and(Path::exists));
    if is_redirected { redirected } else { given.to_owned() }
}

/// Whether the process behind a socket has `root` only at upstream's path. `None` if it has it at
/// neither path, as a proxy does.
async fn sees_upstream_root(socket: &Path, root: &Path) -> Option<bool> {
    let pid = tokio::net::UnixStream::connect(socket).await.ok()?.peer_cred().ok()?.pid()?;
    let sees = |dir: &Path| {
        let seen = format!("/proc/{pid}/root{}/pods", dir.display());
        mounts::is_same(seen.as_ref(), &root.join("pods"))
    };
    if sees(root) { Some(false) } else { sees(UPSTREAM_ROOT_DIR.as_ref()).then_some(true) }
}

/// A driver that is there itself.
async fn itself(path: &Path, channel: Channel) -> Result<Driver, RegistrationError> {
    let mut identity = IdentityClient::new(channel.clone());
    let info = call(identity.get_plugin_info(csi::GetPluginInfoRequest {})).await?;
    let probed = call(identity.probe(csi::ProbeRequest {})).await?;
    if probed.ready.is_some_and(|ready| !ready.value) {
        return Err(RegistrationError::NotReady);
    }
    let can = call(identity.get_plugin_capabilities(csi::GetPluginCapabilitiesRequest {})).await?;
    let controls = can.capabilities.iter().any(|capability| match &capability.r#type {
        Some(plugin_capability::Type::Service(service)) => {
            service.r#type() == plugin_capability::service::Type::ControllerService
        }
        _ => false,
    });
    ask(info.name, path.to_owned(), channel, controls).await
}

async fn ask(
    name: String,
    endpoint: PathBuf,
    channel: Channel,
    is_controlled: bool,
) -> Result<Driver, RegistrationError> {
    if !is_name(&name) {
        return Err(RegistrationError::Name(name));
    }
    let mut node = NodeClient::new(channel);
    let info = call(node.node_get_info(csi::NodeGetInfoRequest {})).await?;
    let can = call(node.node_get_capabilities(csi::NodeGetCapabilitiesRequest {})).await?;
    let can = |wanted: NodeCall| {
        can.capabilities.iter().any(|capability| match &capability.r#type {
            Some(node_service_capability::Type::Rpc(rpc)) => rpc.r#type() == wanted,
            None => false,
        })
    };
    let topology = info.accessible_topology.map(|topology| topology.segments).unwrap_or_default();
    Ok(Driver {
        stages: can(NodeCall::StageUnstageVolume),
        expands: can(NodeCall::ExpandVolume),
        tells_usage: can(NodeCall::GetVolumeStats),
        mounts_for_group: can(NodeCall::VolumeMountGroup),
        counts_writers: can(NodeCall::SingleNodeMultiWriter),
        node_id: info.node_id,
        max_volumes: info.max_volumes_per_node,
        topology: topology.into_iter().collect(),
        name,
        endpoint,
        is_controlled,
        uses_upstream_root: false,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_driver_is_reached_and_addressed_through_the_paths_that_it_has() {
        let dir = tempfile::tempdir().expect("a directory");
        let (root, socket) = (dir.path(), dir.path().join("plugins/csi.sock"));
        let config = Config { root_dir: root.into(), ..Config::new("n1", [10, 0, 0, 1].into()) };
        let given = "/var/lib/kubelet/plugins/csi.sock";
        let info = PluginInfo { endpoint: given.into(), ..Default::default() };
        assert_eq!(endpoint(&config, root, &info), Path::new(given));
        fs::create_dir(root.join("plugins")).expect("creates");
        assert_eq!(endpoint(&config, root, &info), socket);

        let _listener = tokio::net::UnixListener::bind(&socket).expect("listens");
        assert_eq!(sees_upstream_root(&socket, root).await, None);
        fs::create_dir(root.join("pods")).expect("creates");
        assert_eq!(sees_upstream_root(&socket, root).await, Some(false));
    }
}
