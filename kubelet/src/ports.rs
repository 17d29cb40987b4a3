//! The kubelet's two ports to the world: a container runtime and a pod network. The pod
//! workers know only these traits.

pub mod image_store;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
pub use skiff_host::disk_usage::DiskUsage;
pub use skiff_registry::keyring::RegistryAuth;
pub use skiff_registry::manifest::ImageConfig;
use skiff_registry::reference::InvalidReference;
use tokio::sync::{mpsc, watch};

pub use crate::host::cgroup::Resources;
use crate::host::user_namespace::IdRange;

/// Which pod a sandbox or container belongs to. Kept as labels in the runtime, so that a
/// restarted kubelet finds its own again.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct PodRef {
    pub namespace: String,
    pub name: String,
    pub uid: String,
}

impl fmt::Display for PodRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    /// The reference it was asked for, normalised: `docker.io/library/busybox:1.36`.
    pub reference: String,
    /// Digest of the manifest or index: `sha256:...`.
    pub id: String,
    /// `repository@sha256:...`, what `imageID` in a container status shows.
    pub repo_digest: String,
    pub size_bytes: u64,
    pub config: ImageConfig,
}

#[derive(Debug, Clone, Default)]
pub struct SandboxConfig {
    pub pod: PodRef,
    /// Counts the sandboxes of one pod: a new one after the old one died.
    pub attempt: u32,
    pub hostname: String,
    /// The pod's network namespace; `None` for hostNetwork.
    pub network_namespace: Option<PathBuf>,
    /// For `hostUsers: false`. The network namespace must have been created with the same range.
    pub user_namespace: Option<IdRange>,
    pub host_pid: bool,
    pub host_ipc: bool,
    /// Containers of the pod see each other's processes.
    pub share_process_namespace: bool,
    /// Parent cgroup of everything in the pod: `/kubepods/burstable/pod<uid>`.
    pub cgroup_parent: String,
    /// Of the pod's RuntimeClass; empty: the node's own runtime.
    pub handler: String,
    pub sysctls: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mount {
    pub host_path: PathBuf,
    pub container_path: String,
    pub read_only: bool,
    /// `rprivate`, `rslave` or `rshared`.
    pub propagation: String,
    /// What is mounted below it cannot be written to either.
    pub recursive_read_only: bool,
    /// More options of the bind mount, such as `noexec`.
    pub flags: Vec<&'static str>,
}

/// A device of the node that a container gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Device {
    pub container_path: String,
    /// `b` for a block device, `c` for a character device.
    pub kind: char,
    pub major: u64,
    pub minor: u64,
    /// As on the node.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Device cgroup access: any of `r`, `w` and `m`.
    pub access: String,
}

/// Which system calls a container may make.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Seccomp {
    #[default]
    Unconfined,
    RuntimeDefault,
    /// In the OCI runtime specification's form.
    Profile(serde_json::Value),
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Security {
    /// `None`: the image's own user.
    pub run_as_user: Option<i64>,
    pub run_as_group: Option<i64>,
    pub run_as_non_root: bool,
    pub supplemental_groups: Vec<i64>,
    /// The groups that the image gives the user do not count.
    pub strict_groups: bool,
    pub privileged: bool,
    pub read_only_root: bool,
    pub no_new_privileges: bool,
    /// `procMount: Unmasked`
    pub unmasked_proc: bool,
    pub apparmor: crate::host::apparmor::Profile,
    /// As in a manifest: `NET_ADMIN`, `ALL`.
    pub add_capabilities: Vec<String>,
    pub drop_capabilities: Vec<String>,
    pub seccomp: Seccomp,
}

#[derive(Debug, Clone)]
pub struct ContainerConfig {
    pub pod: PodRef,
    pub name: String,
    pub attempt: u32,
    pub image: Image,
    /// Already decided from the manifest and the image: what is executed.
    pub args: Vec<String>,
    /// `KEY=value`, the image's own first.
    pub env: Vec<String>,
    pub working_dir: String,
    pub mounts: Vec<Mount>,
    pub devices: Vec<Device>,
    /// Qualified names, such as `nvidia.com/gpu=0`.
    pub cdi_devices: Vec<String>,
    pub resources: Resources,
    pub security: Security,
    pub tty: bool,
    pub stdin: bool,
    /// The input ends with the first client that was attached to it.
    pub stdin_once: bool,
    /// A process whose process namespace the container shares.
    pub target: Option<u32>,
    /// CRI log file: `/var/log/pods/<ns>_<name>_<uid>/<container>/<attempt>.log`.
    pub log_path: PathBuf,
    /// Free words that come back in `ContainerState`: restart count, spec hash.
    pub annotations: BTreeMap<String, String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    Created,
    Running,
    Exited,
    Unknown,
}

/// A sandbox as the runtime has it now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SandboxState {
    pub id: String,
    pub pod: PodRef,
    pub attempt: u32,
    pub phase: Phase,
    pub created_at: SystemTime,
    pub network_namespace: Option<PathBuf>,
    pub pid: Option<u32>,
}

/// A container as the runtime has it now.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerState {
    pub id: String,
    pub sandbox_id: String,
    pub pod: PodRef,
    pub name: String,
    pub attempt: u32,
    pub phase: Phase,
    pub image: String,
    pub image_id: String,
    pub created_at: SystemTime,
    pub started_at: Option<SystemTime>,
    pub finished_at: Option<SystemTime>,
    pub exit_code: Option<i32>,
    pub signal: Option<i32>,
    pub oom_killed: bool,
    /// The host went down under it. `finished_at` is when the host was back.
    pub ended_with_host: bool,
    pub pid: Option<u32>,
    pub log_path: PathBuf,
    pub annotations: BTreeMap<String, String>,
}

impl ContainerState {
    /// The reason in the status of a container that has ended, as containerd's CRI names it.
    pub fn exit_reason(&self) -> &'static str {
        match self.exit_code {
            _ if self.oom_killed => "OOMKilled",
            Some(0) => "Completed",
            _ if self.ended_with_host => "Unknown",
            _ => "Error",
        }
    }
}

/// A sandbox or a container, as metrics need it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InventoryEntry {
    pub id: String,
    pub pod: PodRef,
    /// The container's name. `None` for a sandbox.
    pub container: Option<String>,
    pub image: String,
    pub phase: Phase,
    pub started_at: Option<SystemTime>,
    /// The container's cgroup, or the pod's for a sandbox.
    pub cgroup: String,
    /// A sandbox's runtime handler.
    pub handler: String,
}

/// Something about a container or a sandbox of this pod changed: look again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RuntimeEvent {
    /// `None`: events may have been missed, look at every pod.
    pub pod: Option<PodRef>,
}

#[derive(Debug)]
pub struct ExecIo {
    pub stdin: Option<mpsc::Receiver<Bytes>>,
    pub stdout: mpsc::Sender<Bytes>,
    /// Unused with a terminal.
    pub stderr: mpsc::Sender<Bytes>,
    /// Width and height of the terminal.
    pub resize: Option<mpsc::Receiver<(u16, u16)>>,
    pub tty: bool,
    /// For exec: how long the command may run once the runtime has started it.
    pub timeout: Option<Duration>,
    pub purpose: ExecPurpose,
}

/// Only the command of a client outlives a restart of skiff or containerd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExecPurpose {
    Client,
    Probe,
    Hook,
}

#[derive(Debug, thiserror::Error)]
pub enum RuntimeError {
    #[error("{kind} {id} not found in the runtime")]
    NotFound { kind: &'static str, id: String },
    #[error("image {reference}: {why}")]
    InvalidImageName { reference: String, why: String },
    /// The registry has no such image, or refuses to give it.
    #[error("pull image {reference}: {why}")]
    Pull { reference: String, why: String },
    /// No endpoint of the registry responds. Only a node with an image cache reports this separately.
    #[error("pull image {reference}: {why}")]
    RegistryUnreachable { reference: String, why: String },
    #[error("the command timed out")]
    TimedOut,
    #[error("{operation}: {why}")]
    Failed { operation: String, why: String },
    #[error("containerd at {address} is not responding: {why}")]
    Unavailable { address: String, why: String },
}

impl From<InvalidReference> for RuntimeError {
    fn from(InvalidReference { reference, why }: InvalidReference) -> Self {
        Self::InvalidImageName { reference, why }
    }
}

/// `None` until the first check ends. The error says why no container can start.
pub type RuntimeHealth = Option<Result<(), String>>;

/// A container runtime. Ids are the runtime's; every call may be repeated.
#[async_trait]
pub trait Runtime: crate::ports::image_store::ImageStore + 'static {
    /// Name and version, as in a node's `containerRuntimeVersion`: `containerd://1.6.20`.
    async fn version(&self) -> Result<String, RuntimeError>;
    /// Monitors whether containers can start, until the receiver is dropped.
    fn health(&self, node: &str, cgroup_root: &str) -> watch::Receiver<RuntimeHealth>;

    async fn images(&self) -> Result<Vec<Image>, RuntimeError>;
    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError>;
    /// Whether a pod with these credentials may use a local image without contacting its registry.
    /// An image that was pulled with credentials requires the same credentials, or the same Secret.
    async fn image_accessible(
        &self,
        image: &Image,
        credentials: &[RegistryAuth],
    ) -> Result<bool, RuntimeError>;
    async fn pull(
        &self,
        reference: &str,
        auth: Option<&RegistryAuth>,
    ) -> Result<Image, RuntimeError>;
    /// Reads an OCI or docker archive; returns what it held.
    async fn import(&self, archive: &Path) -> Result<Vec<Image>, RuntimeError>;
    async fn remove_image(&self, reference: &str) -> Result<(), RuntimeError>;

    /// The folders of the image's layers, the topmost first. They stay until this holder lets go.
    async fn image_layers(&self, image: &Image, holder: &str)
    -> Result<Vec<PathBuf>, RuntimeError>;
    /// Lets go of all that this holder has; nothing is fine.
    async fn release_images(&self, holder: &str) -> Result<(), RuntimeError>;

    /// Creates and starts the sandbox; returns its id.
    async fn run_sandbox(&self, config: &SandboxConfig) -> Result<String, RuntimeError>;
    /// Kills what still runs in it. Not found is success.
    async fn stop_sandbox(&self, id: &str) -> Result<(), RuntimeError>;
    /// Removes it with its containers. Not found is success.
    async fn remove_sandbox(&self, id: &str) -> Result<(), RuntimeError>;

    async fn create_container(
        &self,
        sandbox_id: &str,
        config: &ContainerConfig,
    ) -> Result<String, RuntimeError>;
    async fn start_container(&self, id: &str) -> Result<(), RuntimeError>;
    /// Sends the image's stop signal, waits `grace` for the end, then kills.
    async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), RuntimeError>;
    /// Exits are no longer stored. After the reboot, a container that was stopped from now on has
    /// ended with its host: it has not completed, and it restarts without a back-off.
    fn begin_power_off(&self) {}
    /// The same for one container, but it also binds the next process that connects in this boot.
    fn mark_interrupted(&self, _id: &str) {}
    /// Changes what a running container may use. `annotations` are kept with it, in the place of
    /// older ones.
    async fn resize_container(
        &self,
        id: &str,
        resources: &Resources,
        annotations: &BTreeMap<String, String>,
    ) -> Result<(), RuntimeError>;
    /// Returns once everything that an ended container has said is in its log.
    async fn settle(&self, id: &str) -> Result<(), RuntimeError>;
    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError>;

    /// What a container has written over its image.
    async fn writable_layer(&self, id: &str) -> Result<DiskUsage, RuntimeError>;

    /// Runs a command in a running container and returns its exit code. Dropping the future kills
    /// the command with its children, and closing its streams does not.
    async fn exec(&self, id: &str, command: &[String], io: ExecIo) -> Result<i32, RuntimeError>;
    /// Connects to a running container's streams until it exits or the client detaches.
    async fn attach(&self, id: &str, io: ExecIo) -> Result<(), RuntimeError>;

    /// Everything of ours, one consistent look.
    async fn state(&self) -> Result<(Vec<SandboxState>, Vec<ContainerState>), RuntimeError>;
    /// The same for one pod.
    async fn pod_state(
        &self,
        pod_uid: &str,
    ) -> Result<(Vec<SandboxState>, Vec<ContainerState>), RuntimeError>;

    /// All sandboxes and containers as last recorded. It is much cheaper than `state`, and may lag.
    async fn inventory(&self) -> Result<Vec<InventoryEntry>, RuntimeError>;

    /// Like `state`, but as last recorded, so that a busy shim does not delay it. Only the sandbox
    /// or container `pid_of` is queried, and has a PID.
    async fn recorded_state(
        &self,
        _pid_of: Option<&str>,
    ) -> Result<(Vec<SandboxState>, Vec<ContainerState>), RuntimeError> {
        self.state().await
    }

    /// containerd's socket, and our namespace in it.
    fn containerd(&self) -> Option<(&Path, &str)> {
        None
    }

    /// The OCI runtime spec of a sandbox or container.
    async fn oci_spec(&self, id: &str) -> Result<serde_json::Value, RuntimeError>;

    /// Changes from now on. The channel is bounded; after an overflow comes an event without a pod.
    fn events(&self) -> mpsc::Receiver<RuntimeEvent>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PodNetwork {
    pub namespace_path: PathBuf,
    pub ips: Vec<IpAddr>,
}

#[derive(Debug, thiserror::Error)]
pub enum NetworkError {
    /// No network configuration yet: the node says NetworkNotReady.
    #[error("no pod network: {0}")]
    NotReady(String),
    /// The pod can have a network only without its bandwidth limits.
    #[error("the pod's bandwidth is not limited: {0}")]
    NoShaping(String),
    #[error("{operation} network of pod {pod}: {why}")]
    Failed { operation: &'static str, pod: String, why: String },
}

/// A port of the node that leads to a port of the pod.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PortMapping {
    pub host_port: u16,
    pub container_port: u16,
    /// `tcp`, `udp` or `sctp`.
    pub protocol: String,
    /// Empty: every address of the node.
    #[serde(default, rename = "hostIP", skip_serializing_if = "String::is_empty")]
    pub host_ip: String,
}

/// What a pod may use of its network, in bits a second. 0: as much as there is.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Bandwidth {
    pub ingress_rate: u64,
    pub ingress_burst: u64,
    pub egress_rate: u64,
    pub egress_burst: u64,
}

/// What a pod wants of its network: CNI's capability arguments. A plugin gets those that its configuration
/// declares.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CapabilityArgs {
    #[serde(rename = "ports", skip_serializing_if = "Vec::is_empty")]
    pub port_mappings: Vec<PortMapping>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<Bandwidth>,
    /// The network namespace belongs to a new user namespace with these IDs.
    #[serde(skip)]
    pub user_namespace: Option<IdRange>,
    /// Empty: any that are free.
    #[serde(skip)]
    pub ips: Vec<IpAddr>,
}

/// A pod network: makes the namespace and calls the configured plugin chain.
#[async_trait]
pub trait Network: Send + Sync + 'static {
    /// Why pods cannot be networked now, or nothing.
    fn not_ready(&self) -> Option<String>;
    /// Why this node cannot enforce NetworkPolicies, although it is configured to.
    fn policy_error(&self) -> Option<String> {
        None
    }
    /// True if other nodes may drop a new pod's packets until its address is in the API.
    fn peers_need_addresses(&self) -> bool {
        false
    }
    /// Makes the pod's namespace and network. Repeating it returns what is there.
    async fn set_up(
        &self,
        pod: &PodRef,
        sandbox: &str,
        wanted: &CapabilityArgs,
    ) -> Result<PodNetwork, NetworkError>;
    /// Removes network and namespace; nothing there is success.
    async fn tear_down(&self, pod: &PodRef, sandbox: &str) -> Result<(), NetworkError>;
    /// The ranges from which pods get their addresses now. Empty if that is not known, as with the
    /// plugins of others.
    fn ranges(&self) -> Vec<skiff_kit::cidr::Cidr> {
        Vec::new()
    }
    /// Returns when `not_ready`, `policy_error` or `ranges` may answer otherwise than before.
    async fn changed(&self) {
        std::future::pending().await
    }
}
