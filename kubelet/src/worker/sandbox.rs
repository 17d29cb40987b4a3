//! Executes the actions on a pod's sandbox: its cgroup, user namespace and network.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use skiff_client::event::Recorder;
use skiff_client::{Api, Target};
use skiff_kit::edge;
use skiff_proto::model::{Pod, RuntimeClass};
use skiff_proto::node::conditions::DNS_UNAVAILABLE;
use skiff_proto::resource::RUNTIME_CLASSES;

use super::error::SyncError;
use super::mounts::SANDBOX_FILES;
use super::pod_dir::{NETWORK_FILE, POD_FILE, network_key_of};
use super::{Observed, PodLogs, pod_dir};
use crate::config::Config;
use crate::host::capacity::NodeSize;
use crate::host::cgroup::Cgroups;
use crate::host::start_limit::{Priority, StartLimit};
use crate::host::user_namespace::{self, IdRange};
use crate::pod::downward::Facts;
use crate::pod::fields::Unsupported;
use crate::pod::network::{BandwidthError, capability_args, network_key, waits_for_dns};
use crate::pod::reference::{about_pod, pod_cgroup, pod_ref};
use crate::pod::{etc, fields, resources};
use crate::ports::{
    CapabilityArgs, Network, NetworkError, PodNetwork, PodRef, Runtime, SandboxConfig, SandboxState,
};

/// The reason of the Event for bandwidth annotations that have no effect.
const NOT_LIMITED: &str = "BandwidthNotLimited";

pub struct SandboxDeps {
    pub api: Arc<dyn Api>,
    pub runtime: Arc<dyn Runtime>,
    pub network: Arc<dyn Network>,
    pub config: Arc<Config>,
    pub recorder: Recorder,
    pub cgroups: Cgroups,
    pub logs: Arc<PodLogs>,
    pub starts: Arc<StartLimit>,
    pub allocatable: NodeSize,
}

pub struct Sandbox {
    deps: Arc<SandboxDeps>,
    pod_ref: PodRef,
    state: Mutex<State>,
}

struct State {
    pod_ips: Vec<IpAddr>,
    /// The sandbox attempt that has these addresses. `None` if they come from the pod's status.
    network_of: Option<u32>,
}

impl Sandbox {
    pub fn new(deps: Arc<SandboxDeps>, pod: &Pod) -> Self {
        let pod_ips = pod.status.pod_ips.iter().filter_map(|ip| ip.ip.parse().ok()).collect();
        Self { deps, pod_ref: pod_ref(pod), state: Mutex::new(State { pod_ips, network_of: None }) }
    }

    fn dir(&self) -> PathBuf {
        self.deps.config.pod_dir(&self.pod_ref.uid)
    }

    /// The pod's addresses, and the other values of the downward API.
    pub fn facts(&self, pod: &Pod) -> Facts {
        let config = &self.deps.config;
        let pod_ips = if pod.spec.host_network {
            config.node_ips()
        } else {
            self.state.lock().pod_ips.clone()
        };
        Facts {
            pod_ips,
            host_ips: config.node_ips(),
            allocatable_milli_cpu: self.deps.allocatable.milli_cpu,
            allocatable_memory_bytes: self.deps.allocatable.memory_bytes,
            allocatable_storage_bytes: self.deps.allocatable.storage_bytes,
        }
    }

    /// True if the running sandbox has an address outside the node's pod CIDRs.
    pub fn is_out_of_range(&self, observed: &Observed) -> bool {
        let Some(sandbox) = observed.live_sandbox() else { return false };
        if self.state.lock().network_of != Some(sandbox.attempt) {
            return false;
        }
        let ranges = self.deps.network.ranges();
        let is_outside = |ip: &IpAddr| !ranges.iter().any(|range| range.contains(*ip));
        !ranges.is_empty() && self.state.lock().pod_ips.iter().any(is_outside)
    }

    /// Reads the addresses of a sandbox that an earlier kubelet created.
    pub async fn restore_addresses(&self, pod: &Pod, observed: &Observed) {
        let Some(sandbox) = observed.live_sandbox() else { return };
        let known = self.state.lock().network_of == Some(sandbox.attempt);
        if known || pod.spec.host_network || sandbox.network_namespace.is_none() {
            return;
        }
        let key = network_key(&self.pod_ref, sandbox.attempt);
        let Ok(wanted) = capability_args(pod) else { return };
        match self.deps.network.set_up(&self.pod_ref, &key, &wanted).await {
            Ok(network) => {
                *self.state.lock() =
                    State { pod_ips: network.ips, network_of: Some(sandbox.attempt) }
            }
            Err(why) => {
                tracing::warn!(pod = %self.pod_ref.name, "failed to read the pod's IP addresses: {why}")
            }
        }
    }

    /// Records whose directory this is, in case the pod becomes an orphan.
    pub async fn write_pod_file(&self, pod: &Pod) -> Result<(), SyncError> {
        let (PodRef { namespace, name, .. }, cgroup) =
            (&self.pod_ref, pod_cgroup(&self.deps.config, pod));
        let record = serde_json::json!({"namespace": namespace, "name": name, "cgroup": cgroup});
        // A static or restored pod has the UID of its deleted predecessor.
        Box::pin(self.deps.logs.remove_previous(&self.pod_ref.uid)).await;
        pod_dir::write(&self.dir(), POD_FILE, &record.to_string()).await
    }

    /// Returns the ID of the new sandbox.
    pub async fn create(&self, pod: &Pod, attempt: u32) -> Result<String, SyncError> {
        for name in SANDBOX_FILES {
            // The first container writes them again. A pod's first sandbox has none.
            let _ = tokio::fs::remove_file(self.dir().join(name)).await;
        }
        self.try_create(pod, attempt).await.inspect_err(|why| {
            let reason = match why {
                SyncError::Network(NetworkError::NotReady(_)) | SyncError::NoClusterDns(_) => {
                    "NetworkNotReady"
                }
                _ => "FailedCreatePodSandBox",
            };
            self.deps.recorder.warning(&about_pod(pod), reason, why.to_string());
        })
    }

    async fn try_create(&self, pod: &Pod, attempt: u32) -> Result<String, SyncError> {
        fields::of_sandbox(pod).map_err(SyncError::Unsupported)?;
        let handler = self.handler(pod).await?;
        let config = &self.deps.config;
        let dns_problem = config.problems.borrow().get(DNS_UNAVAILABLE).cloned();
        if let Some(problem) = dns_problem.filter(|_| waits_for_dns(pod, attempt)) {
            return Err(SyncError::NoClusterDns(problem));
        }
        let names = etc::names(pod, &config.node_name, &config.cluster_domain);
        let hostname = etc::kernel_name(pod, &names).map_err(SyncError::Hostname)?;
        // Containers go before sandboxes, so that the first pods of a burst run early.
        let _permit = self.deps.starts.acquire(&self.pod_ref.namespace, Priority::Low).await;
        Box::pin(self.run(pod, attempt, handler, hostname)).await
    }

    async fn run(
        &self,
        pod: &Pod,
        attempt: u32,
        handler: String,
        hostname: String,
    ) -> Result<String, SyncError> {
        tracing::debug!(pod = %self.pod_ref, "creating the sandbox");
        let cgroup_parent = pod_cgroup(&self.deps.config, pod);
        self.deps
            .cgroups
            .create(&cgroup_parent, &resources::pod(&pod.spec))
            .map_err(SyncError::cgroup)?;
        if let Some(limit) = self.deps.config.pod_max_pids {
            self.deps.cgroups.limit_pids(&cgroup_parent, limit).map_err(SyncError::cgroup)?;
        }
        tracing::debug!(pod = %self.pod_ref, "cgroups are ready");
        let user_namespace = self.id_range(pod).await?;
        let mut network_namespace = None;
        if !pod.spec.host_network {
            let key = network_key(&self.pod_ref, attempt);
            // If containerd has lost the previous sandbox, only the file still names its network.
            self.remove_network_except(Some(&key)).await?;
            pod_dir::write(&self.dir(), NETWORK_FILE, &key).await?;
            let wanted = capability_args(pod).map_err(|why| self.bad_network(&why))?;
            let wanted = CapabilityArgs { user_namespace, ..wanted };
            let network = match self.attach(&key, wanted.clone()).await {
                Err(why @ NetworkError::NoShaping(_)) => {
                    self.deps.recorder.warning(&about_pod(pod), NOT_LIMITED, why.to_string());
                    self.attach(&key, CapabilityArgs { bandwidth: None, ..wanted }).await
                }
                attached => attached,
            };
            let network = network.map_err(SyncError::Network)?;
            network_namespace = Some(network.namespace_path);
            *self.state.lock() = State { pod_ips: network.ips, network_of: Some(attempt) };
        } else if !capability_args(pod).is_ok_and(|wanted| wanted.bandwidth.is_none()) {
            let why = NetworkError::NoShaping("it uses the host's network".into());
            self.deps.recorder.warning(&about_pod(pod), NOT_LIMITED, why.to_string());
        }
        tracing::debug!(pod = %self.pod_ref, "network is ready");
        let sysctls = pod.spec.security_context.iter().flat_map(|s| &s.sysctls);
        let config = SandboxConfig {
            pod: self.pod_ref.clone(),
            attempt,
            hostname,
            network_namespace,
            user_namespace,
            host_pid: pod.spec.host_pid,
            host_ipc: pod.spec.host_ipc,
            share_process_namespace: pod.spec.share_process_namespace.unwrap_or(false),
            cgroup_parent,
            handler,
            sysctls: sysctls.map(|s| (s.name.clone(), s.value.clone())).collect(),
        };
        let id = self.deps.runtime.run_sandbox(&config).await.map_err(SyncError::Sandbox)?;
        tracing::debug!(pod = %self.pod_ref, "sandbox is ready");
        Ok(id)
    }

    /// The host IDs of a pod with `hostUsers: false`.
    async fn id_range(&self, pod: &Pod) -> Result<Option<IdRange>, SyncError> {
        if pod.spec.host_users != Some(false) {
            return Ok(None);
        }
        let (dir, what) = (self.dir(), self.pod_ref.to_string());
        let allocate = move || user_namespace::allocate(&dir);
        let range = edge::blocking("kubelet-userns", what.clone(), allocate).await.flatten();
        let operation = "allocate user namespace IDs for pod";
        range.map(Some).map_err(|why| SyncError::Files { operation, what, why })
    }

    /// Prefers the pod's previous addresses: after a reboot without a server, Services still use them.
    async fn attach(&self, key: &str, wanted: CapabilityArgs) -> Result<PodNetwork, NetworkError> {
        let as_before = CapabilityArgs { ips: self.state.lock().pod_ips.clone(), ..wanted.clone() };
        if !as_before.ips.is_empty() {
            match self.deps.network.set_up(&self.pod_ref, key, &as_before).await {
                Ok(network) => return Ok(network),
                Err(why) => {
                    tracing::debug!(pod = %self.pod_ref, "cannot reuse the pod's IP addresses; allocating new ones: {why}")
                }
            }
        }
        self.deps.network.set_up(&self.pod_ref, key, &wanted).await
    }

    /// The handler of the pod's RuntimeClass.
    async fn handler(&self, pod: &Pod) -> Result<String, SyncError> {
        let name = &pod.spec.runtime_class_name;
        if name.is_empty() {
            return Ok(String::new());
        }
        match self.deps.api.get(&Target::one(&RUNTIME_CLASSES, "", name)).await {
            Ok(class) => class.parse::<RuntimeClass>().map(|class| class.handler).map_err(|why| {
                SyncError::RuntimeClass { name: name.clone(), why: why.to_string() }
            }),
            Err(status) if status.is_not_found() => {
                Err(SyncError::Unsupported(Unsupported::RuntimeClass(name.clone())))
            }
            Err(status) => {
                Err(SyncError::RuntimeClass { name: name.clone(), why: status.to_string() })
            }
        }
    }

    fn bad_network(&self, why: &BandwidthError) -> SyncError {
        let (operation, pod, why) = ("set up", self.pod_ref.to_string(), why.to_string());
        SyncError::Network(NetworkError::Failed { operation, pod, why })
    }

    /// Kills what still runs in these sandboxes, and removes their networks.
    pub async fn stop(&self, sandboxes: &[SandboxState]) -> Result<(), SyncError> {
        for sandbox in sandboxes {
            let what = || format!("sandbox {}", sandbox.id);
            self.deps
                .runtime
                .stop_sandbox(&sandbox.id)
                .await
                .map_err(|why| SyncError::Remove { what: what(), why })?;
            let key = network_key(&self.pod_ref, sandbox.attempt);
            self.deps
                .network
                .tear_down(&self.pod_ref, &key)
                .await
                .map_err(SyncError::NetworkRemoval)?;
        }
        Ok(())
    }

    /// Removes a stopped sandbox with its containers.
    pub async fn remove(&self, id: &str) -> Result<(), SyncError> {
        let removed = self.deps.runtime.remove_sandbox(id).await;
        removed.map_err(|why| SyncError::Remove { what: format!("sandbox {id}"), why })
    }

    /// Removes the network that the pod's directory names, which may have no sandbox.
    pub async fn remove_network_except(&self, keep: Option<&str>) -> Result<(), SyncError> {
        let key = network_key_of(&self.dir(), &self.pod_ref.uid).await;
        let Some(key) = key.filter(|key| Some(key.as_str()) != keep) else { return Ok(()) };
        self.deps.network.tear_down(&self.pod_ref, &key).await.map_err(SyncError::NetworkRemoval)
    }

    /// Removes the pod's cgroup and all its files except its logs.
    pub async fn remove_files(&self, pod: &Pod) -> Result<(), SyncError> {
        let SandboxDeps { runtime, cgroups, config, .. } = &*self.deps;
        let removed =
            pod_dir::remove(&**runtime, cgroups, config, &self.pod_ref, pod_cgroup(config, pod));
        let (operation, what) = ("clean up after", self.pod_ref.to_string());
        removed.await.map_err(|why| SyncError::Files { operation, what, why })
    }
}
