//! The device manager: advertises the devices of device plugins on the Node, and allocates them to
//! containers.
//!
//! A pod gets its devices at admission and keeps them until it ends. If a plugin is away at that
//! time, as it is after every restart, the pod is admitted and its containers wait for the plugin.

pub(crate) mod checkpoint;
mod container;
mod plan;
mod plugin;
mod registration;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use container::ContainerDevices;
use parking_lot::Mutex;
use plan::{Allocation, Ids, Request, Shortage};
use plugin::Plugin;
pub use registration::{register, serve};
use skiff_kit::edge;
use skiff_proto::Quantity;
use skiff_proto::grpc::deviceplugin::Device;
use skiff_proto::model::{Container, NodeStatus, Pod};
use tokio::sync::Notify;

use crate::config::Config;
use crate::host::rpc::DriverError;
use crate::pod::plan::{Role, role};
use crate::pod::status::Waiting;

/// How long the devices of a disconnected plugin stay in the Node's capacity.
const DISCONNECT_GRACE: Duration = Duration::from_secs(300);
/// How long one attempt to start a container waits for a plugin.
const PLUGIN_WAIT: Duration = Duration::from_secs(5);
const MAX_RESOURCES: usize = 256;

#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error(
        "requested API version {0:?} is not supported by kubelet. Supported version is \"v1beta1\""
    )]
    Version(String),
    #[error("the ResourceName {0:?} is invalid")]
    ResourceName(String),
    #[error("the endpoint {0:?} is not a path inside the device plugin directory")]
    Endpoint(String),
    #[error("this node already has {MAX_RESOURCES} device plugin resources")]
    TooManyResources,
    #[error("waiting for the device plugin of {0} to register")]
    PluginAway(String),
    #[error(transparent)]
    Shortage(#[from] Shortage),
    #[error(transparent)]
    Rpc(#[from] DriverError),
    #[error("device plugin {0} rpc failed with err: {1}")]
    Call(&'static str, DriverError),
    #[error("an invalid Allocate response from the device plugin: {0}")]
    Response(&'static str),
    #[error("{operation} {path}: {why}")]
    Io { operation: &'static str, path: String, why: io::Error },
}

impl DeviceError {
    fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.display().to_string();
        move |why| Self::Io { operation, path, why }
    }
}

pub struct Devices {
    root: PathBuf,
    state: Mutex<State>,
    /// Held while a checkpoint is written.
    recording: tokio::sync::Mutex<()>,
    /// Wakes the writer of the Node's status.
    capacity_changed: Notify,
    /// Wakes all containers that wait for a plugin.
    devices_listed: Notify,
}

struct State {
    resources: BTreeMap<String, Resource>,
    /// By pod UID.
    pods: BTreeMap<String, Vec<Allocation>>,
}

struct Resource {
    plugin: Option<Arc<Plugin>>,
    /// True once the connected plugin has sent its devices.
    is_listed: bool,
    /// When the plugin disconnected, or the kubelet started.
    away_since: Instant,
    /// False until a plugin without PreStartContainer has listed its devices.
    starts_without_plugin: bool,
    capacity: usize,
    healthy: Ids,
    /// Held from choosing devices until they are recorded.
    allocating: Arc<tokio::sync::Mutex<()>>,
}

impl Resource {
    fn new() -> Self {
        Self {
            plugin: None,
            is_listed: false,
            away_since: Instant::now(),
            starts_without_plugin: false,
            capacity: 0,
            healthy: Ids::new(),
            allocating: Arc::default(),
        }
    }

    fn is_gone(&self) -> bool {
        !self.is_listed && self.away_since.elapsed() > DISCONNECT_GRACE
    }
}

impl State {
    /// The resource, unless another plugin has taken it over.
    fn served_by(&mut self, name: &str, plugin: &Arc<Plugin>) -> Option<&mut Resource> {
        let resource = self.resources.get_mut(name)?;
        resource.plugin.as_ref().is_some_and(|known| Arc::ptr_eq(known, plugin)).then_some(resource)
    }
}

impl Devices {
    /// Reads the checkpoints in the kubelet's root directory.
    pub fn restore(root: &Path) -> Self {
        let pods = checkpoint::read_pods(root);
        let known: Vec<String> =
            checkpoint::read(&checkpoint::resources_file(root)).unwrap_or_default();
        let allocated = pods.values().flatten().map(|allocation| allocation.resource.clone());
        let resources = allocated.chain(known).map(|name| (name, Resource::new())).collect();
        Self {
            root: root.to_owned(),
            state: Mutex::new(State { resources, pods }),
            recording: tokio::sync::Mutex::default(),
            capacity_changed: Notify::new(),
            devices_listed: Notify::new(),
        }
    }

    fn connected(&self, name: &str, plugin: Arc<Plugin>) -> Result<(), DeviceError> {
        let resources = &mut self.state.lock().resources;
        if !resources.contains_key(name) {
            if resources.len() >= MAX_RESOURCES {
                return Err(DeviceError::TooManyResources);
            }
            let names: Vec<&str> = resources.keys().map(String::as_str).chain([name]).collect();
            let path = checkpoint::resources_file(&self.root);
            checkpoint::write(&path, &names).map_err(DeviceError::io("write", &path))?;
        }
        let resource = resources.entry(name.to_owned()).or_insert_with(Resource::new);
        if let Some(old) = resource.plugin.replace(plugin) {
            old.replaced.cancel();
        }
        (resource.is_listed, resource.away_since) = (false, Instant::now());
        Ok(())
    }

    fn listed(&self, name: &str, plugin: &Arc<Plugin>, devices: Vec<Device>) {
        let health: BTreeMap<String, bool> =
            devices.into_iter().map(|device| (device.id, device.health == "Healthy")).collect();
        let mut state = self.state.lock();
        let Some(resource) = state.served_by(name, plugin) else { return };
        let before = (resource.capacity, resource.healthy.len());
        resource.capacity = health.len();
        resource.healthy = health.into_iter().filter(|(_, ok)| *ok).map(|(id, _)| id).collect();
        resource.is_listed = true;
        resource.starts_without_plugin = !plugin.needs_pre_start();
        // Some plugins send the same list every few seconds.
        if before != (resource.capacity, resource.healthy.len()) {
            self.capacity_changed.notify_one();
        }
        self.devices_listed.notify_waiters();
    }

    fn disconnected(&self, name: &str, plugin: &Arc<Plugin>) {
        if let Some(resource) = self.state.lock().served_by(name, plugin) {
            (resource.plugin, resource.is_listed) = (None, false);
            resource.away_since = Instant::now();
            resource.healthy.clear();
            self.capacity_changed.notify_one();
        }
    }

    /// Returns when `advertise` has something new.
    pub async fn changed(&self) {
        self.capacity_changed.notified().await;
    }

    /// Adds all devices to the Node's capacity, and the healthy ones to its allocatable resources.
    pub fn advertise(&self, status: &mut NodeStatus) {
        for (name, resource) in &self.state.lock().resources {
            let quantity = |count: usize| {
                let count = if resource.is_gone() { 0 } else { count };
                Quantity::from_value(i64::try_from(count).unwrap_or(i64::MAX))
            };
            status.capacity.insert(name.clone(), quantity(resource.capacity));
            status.allocatable.insert(name.clone(), quantity(resource.healthy.len()));
        }
    }

    /// The healthy devices of each resource that has any.
    pub fn healthy(&self) -> Vec<(String, Ids)> {
        let resources = &self.state.lock().resources;
        let all = resources.iter().map(|(name, resource)| (name.clone(), resource.healthy.clone()));
        all.filter(|(_, ids)| !ids.is_empty()).collect()
    }

    /// A container's devices of each resource.
    pub fn allocated(&self, uid: &str, container: &str) -> Vec<(String, Ids)> {
        let pods = &self.state.lock().pods;
        let own = pods.get(uid).into_iter().flatten().filter(|one| one.container == container);
        own.map(|one| (one.resource.clone(), one.ids.clone())).collect()
    }

    /// Allocates the devices of a new pod, or returns why the pod is rejected.
    pub async fn admit(&self, pod: &Pod) -> Result<(), Waiting> {
        for container in pod.spec.init_containers.iter().chain(&pod.spec.containers) {
            for request in self.requests(pod, container) {
                match self.allocate(pod, &request).await {
                    Ok(_) | Err(DeviceError::PluginAway(_)) => {}
                    Err(why) => {
                        let text = format!(
                            "Pod was rejected: Allocate failed due to {why}, which is unexpected"
                        );
                        self.release(&pod.metadata.uid);
                        return Err(Waiting::new("UnexpectedAdmissionError", text));
                    }
                }
            }
        }
        Ok(())
    }

    /// Prepares the devices of a container that is about to start.
    pub async fn prepare(
        &self,
        pod: &Pod,
        container: &Container,
        config: &Config,
    ) -> Result<ContainerDevices, DeviceError> {
        let mut prepared = ContainerDevices::default();
        for request in self.requests(pod, container) {
            let deadline = tokio::time::Instant::now() + PLUGIN_WAIT;
            let (allocation, plugin) = loop {
                let listed = self.devices_listed.notified();
                match self.allocate(pod, &request).await {
                    Err(away @ DeviceError::PluginAway(_)) => {
                        tokio::time::timeout_at(deadline, listed).await.map_err(|_| away)?;
                    }
                    allocated => break allocated?,
                }
            };
            if let Some(plugin) = plugin.filter(|plugin| plugin.needs_pre_start()) {
                plugin.pre_start(&allocation.ids).await?;
            }
            prepared.add(allocation.grant, config)?;
        }
        Ok(prepared)
    }

    /// Frees the devices of a pod that has ended or is gone.
    pub fn release(&self, uid: &str) {
        if self.state.lock().pods.remove(uid).is_some() {
            // A checkpoint that stays is released again after the next restart.
            let _ = std::fs::remove_file(checkpoint::pod_file(&self.root, uid));
        }
    }

    /// Extended resources that no plugin has ever registered are only the scheduler's concern.
    fn requests<'a>(&self, pod: &'a Pod, container: &'a Container) -> Vec<Request<'a>> {
        let state = self.state.lock();
        let limits = container.resources.limits.iter();
        let requests = limits.map(|(resource, quantity)| Request {
            pod_uid: &pod.metadata.uid,
            container: &container.name,
            resource,
            count: usize::try_from(quantity.value()).unwrap_or(0),
        });
        // The scheduler has provided these through a resource claim.
        let claimed = pod
            .status
            .extended_resource_claim_status
            .iter()
            .flat_map(|claim| &claim.request_mappings);
        let requests =
            requests.filter(|r| !claimed.clone().any(|to| to.resource_name == r.resource));
        requests.filter(|r| r.count > 0 && state.resources.contains_key(r.resource)).collect()
    }

    /// Returns the container's allocation, and the plugin if it is connected. The plugin is called
    /// only if the container has no allocation yet, or one with an unhealthy device.
    async fn allocate(
        &self,
        pod: &Pod,
        request: &Request<'_>,
    ) -> Result<(Allocation, Option<Arc<Plugin>>), DeviceError> {
        let away = || DeviceError::PluginAway(request.resource.to_owned());
        let is_same =
            |a: &Allocation| a.container == request.container && a.resource == request.resource;
        let lock = self.state.lock().resources.get(request.resource).map(|r| r.allocating.clone());
        let _allocating = lock.ok_or_else(away)?.lock_owned().await;
        let (plugin, candidates) = {
            let state = self.state.lock();
            let resource = state.resources.get(request.resource).ok_or_else(away)?;
            let plugin = resource.plugin.clone().filter(|_| resource.is_listed);
            let known = state.pods.get(request.pod_uid).into_iter().flatten().find(|a| is_same(a));
            let is_usable = |known: &&Allocation| match plugin {
                Some(_) => known.ids.is_subset(&resource.healthy),
                None => resource.starts_without_plugin,
            };
            if let Some(known) = known.filter(is_usable) {
                return Ok((known.clone(), plugin));
            }
            if resource.is_gone() {
                return Err(Shortage::NoneHealthy(request.resource.to_owned()).into());
            }
            (plugin.ok_or_else(away)?, plan::candidates(request, &resource.healthy, &state.pods)?)
        };
        let ids = candidates.choose(&plugin.preferred(&candidates).await?);
        let allocation = Allocation {
            container: request.container.to_owned(),
            resource: request.resource.to_owned(),
            reusable: role(pod, request.container) == Role::Init,
            grant: plugin.allocate(&ids).await?,
            ids,
        };
        self.record(request.pod_uid, &allocation).await?;
        Ok((allocation, Some(plugin)))
    }

    /// Writes the checkpoint first, so that no container uses a device that a restart would forget.
    async fn record(&self, uid: &str, new: &Allocation) -> Result<(), DeviceError> {
        let _recording = self.recording.lock().await;
        let mut all = self.state.lock().pods.get(uid).cloned().unwrap_or_default();
        all.retain(|old| old.container != new.container || old.resource != new.resource);
        all.push(new.clone());
        let path = checkpoint::pod_file(&self.root, uid);
        let failed = DeviceError::io("write", &path);
        let write = move || checkpoint::write(&path, &all).map(|()| all);
        let written = edge::blocking("kubelet-devices", uid.to_owned(), write).await;
        self.state.lock().pods.insert(uid.to_owned(), written.flatten().map_err(failed)?);
        Ok(())
    }
}
