//! containerd behind the `Runtime` port, over its own services: no CRI plugin is needed.
//!
//! ```text
//!   Containerd ── images     pull, import ──► content store ──► snapshots
//!      │      ├── sandbox    namespaces, pinned or held by pause
//!      │      ├── container  snapshot + spec ──► task; its logger belongs to the shim
//!      │      ├── exec       pipes in a private folder
//!      │      ├── attach     pipes that the logger writes to as well
//!      │      ├── state      records + tasks ──► what the kubelet sees
//!      │      └── events     containerd's stream ──► pods; ends are recorded
//! ```
//!
//! What must outlive skiff, containerd or the host is in containerd's own records (`record`), of which `records` keeps
//! what is asked for again and again.

mod accounts;
mod anonymous_volumes;
mod attach;
mod calls;
mod cdi;
mod cgroup;
mod connection;
mod container;
mod digest_cache;
mod embedded;
mod events;
mod exec;
mod exec_cleanup;
#[cfg(test)]
mod fuzz;
pub mod handlers;
mod health;
mod host;
mod idmap;
mod image_holder;
mod image_store;
mod images;
mod inventory;
pub(crate) mod labels;
mod layer_usage;
mod lost_shim;
mod namespaces;
mod piped;
mod program;
mod protected_images;
mod record;
mod records;
mod resize;
mod rootless;
mod sandbox;
mod setup;
mod shared_wait;
mod shim_group;
mod snapshotter;
mod spec;
mod staging;
mod stalled_shim;
mod state;
mod stdin;
pub mod supervisor;
mod sweep;
mod task;
mod users;
mod volatile;

use std::collections::{BTreeMap, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use skiff_registry::options::PullOptions;
use tokio::sync::{Notify, mpsc, watch};

use self::connection::Connection;
use crate::host::keyed_mutex::KeyedMutex;
use crate::metrics::runtime_operation as timed;
use crate::ports::{
    ContainerConfig, ContainerState, DiskUsage, ExecIo, Image, RegistryAuth, Resources, Runtime,
    RuntimeError, RuntimeEvent, RuntimeHealth, SandboxConfig, SandboxState,
};

/// How skiff uses a containerd.
#[derive(Debug, Clone)]
pub struct Config {
    /// containerd's gRPC socket.
    pub address: PathBuf,
    /// containerd's own namespace: `skiff`.
    pub namespace: String,
    /// `None`: overlayfs where it works, else native.
    pub snapshotter: Option<String>,
    /// Gone after a reboot: pipes, shared memory, runc's state.
    pub state_dir: PathBuf,
    /// Kept: the embedded programs.
    pub data_dir: PathBuf,
    pub pause: Pause,
    pub pull: PullOptions,
    /// Directories of CDI specs, in order of precedence.
    pub cdi_dirs: Vec<PathBuf>,
    /// The handler of pods without a RuntimeClass.
    pub default_handler: String,
    /// Use crun instead of `default_handler` while it passes the health check.
    pub prefers_crun: bool,
    pub shim: handlers::Shim,
    /// skiff did not start this containerd, which may be unable to run skiff's shim.
    pub is_external: bool,
    /// What RuntimeClasses may name beside runc.
    pub handlers: handlers::Handlers,
    pub log_max_bytes: u64,
    pub log_max_files: u32,
    /// Containers being started at one time; more only take the cores from each other.
    pub starts_at_once: usize,
}

impl Config {
    pub fn new(address: impl Into<PathBuf>) -> Config {
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        Config {
            address: address.into(),
            namespace: "skiff".to_owned(),
            snapshotter: None,
            state_dir: PathBuf::from("/run/skiff"),
            data_dir: PathBuf::from("/var/lib/skiff"),
            pause: Pause::default(),
            pull: PullOptions::default(),
            cdi_dirs: vec!["/var/run/cdi".into(), "/etc/cdi".into()],
            default_handler: handlers::RUNC.into(),
            prefers_crun: false,
            shim: handlers::Shim::Skiff,
            is_external: false,
            handlers: handlers::Handlers::new(),
            log_max_bytes: crate::config::LOG_ROTATION.0,
            log_max_files: crate::config::LOG_ROTATION.1,
            starts_at_once: (cores * 3).div_ceil(2),
        }
    }
}

/// Which sandboxes get a pause program.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Pause {
    /// All, as other runtimes have it.
    Always,
    /// Only pods with a common process namespace, where somebody has to be process 1. For the others the
    /// namespaces are pinned by mounts: half the processes to start, two thirds of the processor time. A pod sees no
    /// difference: its name, shared memory and network outlive each of its containers as they do with the program.
    #[default]
    WhenShared,
}

/// The real runtime. Cheap to clone; the event stream ends with the last one.
#[derive(Clone)]
pub struct Containerd {
    inner: Arc<Inner>,
    /// Ends the event task when the last clone goes.
    _events: Arc<events::Follower>,
}

/// What the parts of the runtime share.
struct Inner {
    config: Config,
    connection: Connection,
    snapshotter: String,
    images: Arc<images::Images>,
    /// A directory on the filesystem that holds the images.
    image_dir: tokio::sync::OnceCell<PathBuf>,
    programs: embedded::Programs,
    host: spec::Host,
    boot_id: String,
    up_since: std::time::SystemTime,
    /// One change of a container at a time.
    locks: KeyedMutex,
    /// By sandbox ID: see `shim_group`.
    shim_locks: KeyedMutex,
    starts: Arc<crate::host::start_limit::StartLimit>,
    /// Locked while the first health check makes the choice.
    choice: Arc<tokio::sync::Mutex<handlers::Choice>>,
    /// Triggers a health check.
    start_failed: Notify,
    /// For attached clients.
    exits: shared_wait::SharedWaits,
    /// See `Runtime::begin_power_off`.
    is_powering_off: AtomicBool,
    records: Arc<records::Records>,
    /// What `create_container` knows and `start_container` would have to ask for.
    created: Mutex<HashMap<String, container::Prepared>>,
    /// `/etc/passwd` and `/etc/group` of images that ran here: content never changes under a digest.
    accounts: digest_cache::DigestCache<users::Accounts>,
    connected: std::time::SystemTime,
    subscribers: events::Subscribers,
}

impl Containerd {
    /// Connects, writes the embedded programs out, and follows the events from here on.
    /// Boxed: see "Build time" in ARCHITECTURE.md.
    pub fn connect(config: Config) -> BoxFuture<'static, Result<Containerd, RuntimeError>> {
        Box::pin(async move {
            let connection = Connection::new(&config.address, &config.namespace)?;
            let answer = connection.version().version(connection.request(())).await;
            answer.map_err(|status| RuntimeError::Unavailable {
                address: config.address.display().to_string(),
                why: status.message().to_owned(),
            })?;
            let snapshotter = match &config.snapshotter {
                Some(name) => name.clone(),
                None => snapshotter::choose(&connection, &config).await?,
            };
            let io = |operation: &str| {
                let operation = operation.to_owned();
                move |e: std::io::Error| RuntimeError::Failed { operation, why: e.to_string() }
            };
            let programs = embedded::Programs::write(&config.data_dir.join("runtime"))
                .map_err(io("write the embedded programs to the data directory"))?;
            let containers_dir = config.state_dir.join("containers");
            crate::host::private_dir::create(&containers_dir, 0o700)
                .map_err(io("create the state directory"))?;
            let boot_id = host::boot_id().map_err(io("read the boot id in /proc"))?;
            let up_since = host::up_since(&config.state_dir, &boot_id);
            let inner = Arc::new(Inner {
                images: Arc::new(images::Images::new(connection.clone(), &snapshotter, &config)),
                host: host::look().map_err(io("read this process's limits in /proc"))?,
                boot_id,
                up_since: up_since.map_err(io("record the boot id in the state directory"))?,
                starts: crate::host::start_limit::StartLimit::new(config.starts_at_once),
                locks: KeyedMutex::default(),
                shim_locks: KeyedMutex::default(),
                image_dir: tokio::sync::OnceCell::new(),
                choice: Arc::new(handlers::Choice { shim: config.shim, crun: false }.into()),
                start_failed: Notify::new(),
                exits: shared_wait::SharedWaits::default(),
                is_powering_off: false.into(),
                records: Arc::default(),
                created: Mutex::default(),
                accounts: digest_cache::DigestCache::default(),
                connected: std::time::SystemTime::now(),
                subscribers: events::Subscribers::default(),
                connection,
                snapshotter,
                programs,
                config,
            });
            let follower = Arc::new(events::Follower::start(inner.clone()));
            Ok(Containerd { inner, _events: follower })
        })
    }
}

impl Inner {
    fn container_dir(&self, id: &str) -> PathBuf {
        self.config.state_dir.join("containers").join(id)
    }

    /// See `Runtime::mark_interrupted`.
    fn interrupted_file(&self, id: &str) -> PathBuf {
        self.container_dir(id).join("interrupted")
    }

    fn failed(operation: impl Into<String>, why: impl std::fmt::Display) -> RuntimeError {
        RuntimeError::Failed { operation: operation.into(), why: why.to_string() }
    }
}

#[async_trait]
impl Runtime for Containerd {
    async fn version(&self) -> Result<String, RuntimeError> {
        let connection = &self.inner.connection;
        let answer = connection.version().version(connection.request(())).await;
        let version = answer
            .map_err(|s| connection.failed("get containerd's version", &s))?
            .into_inner()
            .version;
        // Debian says `1.6.20~ds1`.
        let plain = version.split(['~', '+']).next().unwrap_or_default();
        Ok(format!("containerd://{}", plain.trim_start_matches('v')))
    }

    fn health(&self, node: &str, cgroup_root: &str) -> watch::Receiver<RuntimeHealth> {
        health::monitor(self.inner.clone(), node, cgroup_root)
    }

    fn begin_power_off(&self) {
        self.inner.is_powering_off.store(true, Ordering::Relaxed);
    }

    fn mark_interrupted(&self, id: &str) {
        if let Err(error) = std::fs::write(self.inner.interrupted_file(id), "") {
            tracing::warn!(container = id, %error, "failed to mark the container as interrupted");
        }
    }

    async fn images(&self) -> Result<Vec<Image>, RuntimeError> {
        self.inner.images.list().await
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        self.inner.images.get(reference).await
    }

    async fn image_accessible(
        &self,
        image: &Image,
        credentials: &[RegistryAuth],
    ) -> Result<bool, RuntimeError> {
        self.inner.images.accessible(image, credentials).await
    }

    async fn pull(
        &self,
        reference: &str,
        auth: Option<&RegistryAuth>,
    ) -> Result<Image, RuntimeError> {
        timed("pull_image", self.inner.images.pull(reference, auth)).await
    }

    async fn import(&self, archive: &Path) -> Result<Vec<Image>, RuntimeError> {
        self.inner.images.import(crate::ports::image_store::Archive::open(archive, true)?).await
    }

    async fn remove_image(&self, reference: &str) -> Result<(), RuntimeError> {
        timed("remove_image", self.inner.images.remove(reference)).await
    }

    async fn run_sandbox(&self, config: &SandboxConfig) -> Result<String, RuntimeError> {
        let choice = *self.inner.choice.lock().await;
        let result = timed("run_podsandbox", self.inner.run_sandbox(config, choice, None)).await;
        result.inspect_err(|_| self.inner.start_failed.notify_one())
    }

    async fn stop_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        timed("stop_podsandbox", self.inner.stop_sandbox(id)).await
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        timed("remove_podsandbox", self.inner.remove_sandbox(id)).await
    }

    async fn create_container(
        &self,
        sandbox_id: &str,
        config: &ContainerConfig,
    ) -> Result<String, RuntimeError> {
        let result =
            timed("create_container", self.inner.create_container(sandbox_id, config)).await;
        result.inspect_err(|_| self.inner.start_failed.notify_one())
    }

    async fn start_container(&self, id: &str) -> Result<(), RuntimeError> {
        timed("start_container", self.inner.start_container(id)).await
    }

    async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        timed("stop_container", self.inner.stop_container(id, grace)).await
    }

    async fn resize_container(
        &self,
        id: &str,
        resources: &Resources,
        annotations: &BTreeMap<String, String>,
    ) -> Result<(), RuntimeError> {
        timed("update_container", self.inner.resize_container(id, resources, annotations)).await
    }

    async fn settle(&self, id: &str) -> Result<(), RuntimeError> {
        self.inner.settle(id).await
    }

    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        timed("remove_container", self.inner.remove_container(id)).await
    }

    async fn image_layers(
        &self,
        image: &Image,
        holder: &str,
    ) -> Result<Vec<PathBuf>, RuntimeError> {
        self.inner.image_layers(image, holder).await
    }

    async fn release_images(&self, holder: &str) -> Result<(), RuntimeError> {
        self.inner.release_images(holder).await
    }

    async fn writable_layer(&self, id: &str) -> Result<DiskUsage, RuntimeError> {
        self.inner.writable_layer(id).await
    }

    async fn exec(&self, id: &str, command: &[String], io: ExecIo) -> Result<i32, RuntimeError> {
        self.inner.exec(id, command, io).await
    }

    async fn attach(&self, id: &str, io: ExecIo) -> Result<(), RuntimeError> {
        self.inner.attach(id, io).await
    }

    async fn state(&self) -> Result<(Vec<SandboxState>, Vec<ContainerState>), RuntimeError> {
        timed("list_containers", self.inner.state(None)).await
    }

    async fn pod_state(
        &self,
        pod_uid: &str,
    ) -> Result<(Vec<SandboxState>, Vec<ContainerState>), RuntimeError> {
        timed("podsandbox_status", self.inner.state(Some(pod_uid))).await
    }

    async fn inventory(&self) -> Result<Vec<crate::ports::InventoryEntry>, RuntimeError> {
        self.inner.inventory().await
    }

    async fn recorded_state(
        &self,
        pid_of: Option<&str>,
    ) -> Result<(Vec<SandboxState>, Vec<ContainerState>), RuntimeError> {
        self.inner.recorded_state(pid_of).await
    }

    fn containerd(&self) -> Option<(&Path, &str)> {
        Some((&self.inner.config.address, &self.inner.config.namespace))
    }

    async fn oci_spec(&self, id: &str) -> Result<serde_json::Value, RuntimeError> {
        let failed = |status| self.inner.connection.failed(format!("inspect {id}"), &status);
        Ok(self.inner.read_spec(id).await.map_err(failed)?.1)
    }

    fn events(&self) -> mpsc::Receiver<RuntimeEvent> {
        self.inner.subscribers.subscribe()
    }
}
