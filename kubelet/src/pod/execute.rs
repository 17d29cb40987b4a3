//! Executes a plan. No choices here beyond order: what has to go goes first; then sandbox,
//! volumes and then images are made ready side by side; then containers start one after another.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_client::Target;
use skiff_proto::model::{Pod, RuntimeClass};
use skiff_proto::resource::RUNTIME_CLASSES;

use super::context::{
    BandwidthError, about_container, about_pod, capability_args, find_container, network_key,
};
use super::fields::{self, Unsupported};
use super::plan::{self, Action, Kill, KillPod};
use super::restart::restarts_after_kill;
use super::terminate::{MIN_STOP_TIMEOUT, bounded_grace};
use super::worker::{Observed, Worker};
use crate::cgroup::CgroupError;
use crate::image::ImageFailure;
use crate::objects::NotSynced;
use crate::ports::{
    CapabilityArgs, ContainerState, Image, NetworkError, Phase, PodNetwork, RuntimeError,
    SandboxConfig,
};
use crate::resources;
use crate::start_limit::Priority;
use crate::user_namespace::{self, IdRange};
use crate::volume::VolumeError;
use crate::volume::etc::{self, LongHostname};

/// What stops work on a pod for now; all of it is tried again.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    #[error("read the pod's state: {0}")]
    State(RuntimeError),
    #[error("Failed to create pod sandbox: {0}")]
    Sandbox(RuntimeError),
    #[error("Failed to create pod sandbox: {0}")]
    Network(NetworkError),
    /// It asks for what this node does not do.
    #[error("Failed to create pod sandbox: {0}")]
    Unsupported(Unsupported),
    #[error("Failed to create pod sandbox: {0}")]
    Hostname(LongHostname),
    #[error("Failed to create pod sandbox: read runtimeclass {name:?}: {why}")]
    RuntimeClass { name: String, why: String },
    #[error(transparent)]
    Volume(VolumeError),
    #[error(transparent)]
    Objects(NotSynced),
    #[error("get a token for service account {account}: {why}")]
    Token { account: String, why: String },
    #[error("{0}: {1}")]
    Cgroup(CgroupError, std::io::Error),
    #[error("{operation} {what}: {why}")]
    Files { operation: &'static str, what: String, why: std::io::Error },
    #[error("stop container {name}: {why}")]
    Stop { name: String, why: RuntimeError },
    #[error("remove {what}: {why}")]
    Remove { what: String, why: RuntimeError },
}

type Prefetched = BTreeMap<String, Result<Image, ImageFailure>>;

impl Worker {
    /// Each step has memory of its own: of many pods at once most wait for their turn.
    pub async fn execute(
        &self,
        pod: &Arc<Pod>,
        observed: &Observed,
        actions: Vec<Action>,
    ) -> Result<(), SyncError> {
        let mut sandbox_attempt = None;
        let mut starts = Vec::new();
        for action in actions {
            match action {
                Action::KillPod { why } => {
                    Box::pin(self.execute_kill_pod(pod, observed, why)).await?;
                }
                Action::RemoveSandbox { id } => self.remove_sandbox(observed, &id).await?,
                Action::RemoveContainer { id } => self.remove_container(observed, &id).await?,
                Action::Kill { id, name, why } => self.kill(pod, &id, &name, why).await?,
                Action::Resize { id, name } => self.resize(pod, &id, &name).await,
                Action::CreateSandbox { attempt } => sandbox_attempt = Some(attempt),
                Action::Start { name, attempt, backoff, .. } => {
                    starts.push((name, attempt, backoff));
                }
                Action::WaitUntil(_) => {}
            }
        }
        let names: Vec<&str> = starts.iter().map(|(name, ..)| name.as_str()).collect();
        // No image is looked for, and told of, while a volume is missing.
        let prepared = Box::pin(async {
            self.prepare(pod, !names.is_empty() || sandbox_attempt.is_some()).await?;
            self.trace("volumes are ready");
            let images = self.prefetch(pod, &names).await;
            self.trace("images are ready");
            Ok(images)
        });
        let sandbox = self.ensure_sandbox(pod, observed, sandbox_attempt);
        let (sandbox, images) = tokio::join!(sandbox, prepared);
        let Some(sandbox) = sandbox? else { return Ok(()) };
        let mut images = images?;
        for (name, attempt, backoff) in starts {
            if self.ending.is_cancelled() || self.handle.farewell.grace().is_some() {
                return Ok(());
            }
            if let Some(image) = images.remove(&name) {
                Box::pin(self.start(pod, &sandbox, &name, attempt, backoff, image)).await;
            }
        }
        Ok(())
    }

    /// Images of all containers about to start, side by side; a pod that is to go waits for none.
    async fn prefetch(&self, pod: &Pod, names: &[&str]) -> Prefetched {
        if names.is_empty() {
            return Prefetched::new();
        }
        let secrets = self.pull_secrets(pod).await;
        let each = names.iter().filter_map(|name| {
            let container = find_container(pod, name)?;
            let about = about_container(pod, container);
            let secrets = &secrets;
            Some(async move {
                let image = self.ctx.images.ensure(&about, container, secrets).await;
                (container.name.clone(), image)
            })
        });
        let all = futures_util::future::join_all(each);
        let found = tokio::select! {
            found = self.ending.run_until_cancelled(all) => found,
            () = self.handle.farewell.begun() => None,
        };
        self.ctx.image_gc.wake();
        found.unwrap_or_default().into_iter().collect()
    }

    /// The id of the sandbox that containers start in.
    async fn ensure_sandbox(
        &self,
        pod: &Pod,
        observed: &Observed,
        attempt: Option<u32>,
    ) -> Result<Option<String>, SyncError> {
        let Some(attempt) = attempt else {
            return Ok(observed.live_sandbox().map(|s| s.id.clone()));
        };
        self.remove_sandbox_files().await;
        let created = self.create_sandbox(pod, attempt).await;
        if let Err(why) = &created {
            let reason = match why {
                SyncError::Network(NetworkError::NotReady(_)) => "NetworkNotReady",
                _ => "FailedCreatePodSandBox",
            };
            self.ctx.recorder.warning(&about_pod(pod), reason, why.to_string());
        }
        created.map(Some)
    }

    async fn create_sandbox(&self, pod: &Pod, attempt: u32) -> Result<String, SyncError> {
        fields::of_sandbox(pod).map_err(SyncError::Unsupported)?;
        let handler = self.handler(pod).await?;
        let config = &self.ctx.config;
        let names = etc::names(pod, &config.node_name, &config.cluster_domain);
        let hostname = etc::kernel_name(pod, &names).map_err(SyncError::Hostname)?;
        // Pods that have their sandbox go first: of many pods at once the first run while the last still wait.
        let _permit = self.ctx.starts.acquire(Priority::Low).await;
        Box::pin(self.make_sandbox(pod, attempt, handler, hostname)).await
    }

    async fn make_sandbox(
        &self,
        pod: &Pod,
        attempt: u32,
        handler: String,
        hostname: String,
    ) -> Result<String, SyncError> {
        self.trace("creating the sandbox");
        let cgroup_parent = self.cgroup_parent(pod);
        self.ctx
            .cgroups
            .create(&cgroup_parent, &resources::pod(&pod.spec))
            .map_err(SyncError::cgroup)?;
        self.trace("cgroups are ready");
        let user_namespace = self.id_range(pod).await?;
        let mut network_namespace = None;
        if !pod.spec.host_network {
            let key = network_key(&self.pod_ref, attempt);
            self.note_network(&key).await?;
            let wanted = capability_args(pod).map_err(|why| self.bad_network(&why))?;
            let wanted = CapabilityArgs { user_namespace, ..wanted };
            let network = self.attach(&key, wanted).await.map_err(SyncError::Network)?;
            network_namespace = Some(network.namespace_path);
            let mut memory = self.memory();
            memory.pod_ips = network.ips;
            memory.network_of = Some(attempt);
        }
        self.trace("network is ready");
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
        let id = self.ctx.runtime.run_sandbox(&config).await.map_err(SyncError::Sandbox)?;
        self.trace("sandbox is ready");
        Ok(id)
    }

    /// The host IDs of a pod with `hostUsers: false`.
    async fn id_range(&self, pod: &Pod) -> Result<Option<IdRange>, SyncError> {
        if pod.spec.host_users != Some(false) {
            return Ok(None);
        }
        let (dir, what) = (self.ctx.config.pod_dir(&self.pod_ref.uid), self.pod_ref.to_string());
        let allocate = move || user_namespace::allocate(&dir);
        let range = crate::edge::blocking("kubelet-userns", what.clone(), allocate).await.flatten();
        let operation = "allocate user namespace IDs for pod";
        range.map(Some).map_err(|why| SyncError::Files { operation, what, why })
    }

    /// A pod gets the addresses that it had, if they are free. After a reboot without a server
    /// nobody could tell Services of others.
    async fn attach(&self, key: &str, wanted: CapabilityArgs) -> Result<PodNetwork, NetworkError> {
        let as_before = CapabilityArgs { ips: self.memory().pod_ips.clone(), ..wanted.clone() };
        if !as_before.ips.is_empty() {
            match self.ctx.network.set_up(&self.pod_ref, key, &as_before).await {
                Ok(network) => return Ok(network),
                Err(why) => {
                    tracing::debug!(pod = %self.pod_ref, "cannot reuse the pod's IP addresses; allocating new ones: {why}")
                }
            }
        }
        self.ctx.network.set_up(&self.pod_ref, key, &wanted).await
    }

    /// The runtime that the pod's class means.
    async fn handler(&self, pod: &Pod) -> Result<String, SyncError> {
        let name = &pod.spec.runtime_class_name;
        if name.is_empty() {
            return Ok(String::new());
        }
        match self.ctx.api.get(&Target::one(&RUNTIME_CLASSES, "", name)).await {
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

    pub fn cgroup_parent(&self, pod: &Pod) -> String {
        resources::cgroup_parent(&self.ctx.config.cgroup_root, &pod.spec, &self.pod_ref.uid)
    }

    async fn execute_kill_pod(
        &self,
        pod: &Arc<Pod>,
        observed: &Observed,
        why: KillPod,
    ) -> Result<(), SyncError> {
        let recorder = &self.ctx.recorder;
        match why {
            KillPod::SandboxChanged => {
                let text = "Pod sandbox changed, it will be killed and re-created.";
                recorder.normal(&about_pod(pod), "SandboxChanged", text);
            }
            KillPod::OutOfRange => {
                let text = "The node's podCIDR changed: the pod is stopped, and gets a new IP address if it restarts.";
                recorder.warning(&about_pod(pod), "PodCIDRChanged", text);
            }
            KillPod::DeadlineExceeded => {
                let text = "Pod was active on the node longer than the specified deadline";
                recorder.normal(&about_pod(pod), "DeadlineExceeded", text);
            }
            KillPod::BeginsAnew => self.forgo_hooks(observed),
            KillPod::Finished | KillPod::InitFailed => {}
        }
        let grace = bounded_grace(pod.spec.termination_grace_period_seconds.unwrap_or(30));
        let grace = self.handle.farewell.grace().map_or(grace, |most| grace.min(most));
        let grace = if why == KillPod::BeginsAnew { grace.min(MIN_STOP_TIMEOUT) } else { grace };
        // Containers of a dead sandbox have nothing to say goodbye to.
        let alive = observed.live_sandbox().is_some();
        let grace = if alive { grace } else { Duration::ZERO };
        let killed = self.kill_containers(pod, observed, grace);
        if let Some(result) = self.ending.run_until_cancelled(killed).await {
            result?;
            if why != KillPod::BeginsAnew {
                self.stop_sandboxes(observed).await?;
            }
        }
        Ok(())
    }

    /// As if the preStop hooks of what runs had been called already.
    fn forgo_hooks(&self, observed: &Observed) {
        let running = observed.containers.iter().filter(|state| state.phase == Phase::Running);
        self.memory().hooked.extend(running.map(|state| state.id.clone()));
    }

    /// Ends what is left in the pod's sandboxes, and their networks.
    pub async fn stop_sandboxes(&self, observed: &Observed) -> Result<(), SyncError> {
        for sandbox in &observed.sandboxes {
            let what = || format!("sandbox {}", sandbox.id);
            self.ctx
                .runtime
                .stop_sandbox(&sandbox.id)
                .await
                .map_err(|why| SyncError::Remove { what: what(), why })?;
            let key = network_key(&self.pod_ref, sandbox.attempt);
            self.ctx.network.tear_down(&self.pod_ref, &key).await.map_err(SyncError::Network)?;
        }
        Ok(())
    }

    async fn remove_sandbox(&self, observed: &Observed, id: &str) -> Result<(), SyncError> {
        let inside: Vec<ContainerState> =
            observed.containers.iter().filter(|c| c.sandbox_id == id).cloned().collect();
        self.remember(&inside);
        let failed = |why| SyncError::Remove { what: format!("sandbox {id}"), why };
        if let Some(sandbox) = observed.sandboxes.iter().find(|s| s.id == id) {
            let only = Observed { sandboxes: vec![sandbox.clone()], containers: Vec::new() };
            self.stop_sandboxes(&only).await?;
        }
        self.ctx.runtime.remove_sandbox(id).await.map_err(failed)
    }

    async fn remove_container(&self, observed: &Observed, id: &str) -> Result<(), SyncError> {
        let state = observed.containers.iter().find(|c| c.id == id);
        if state.is_some_and(|state| state.phase == Phase::Created) {
            self.memory().discarded.insert(id.to_owned());
        }
        let removed = self.remove(state, id).await;
        self.memory().discarded.remove(id);
        removed
    }

    async fn remove(&self, state: Option<&ContainerState>, id: &str) -> Result<(), SyncError> {
        if state.is_some_and(|s| s.phase != Phase::Exited) {
            let stopped = self.ctx.runtime.stop_container(id, Duration::ZERO).await;
            if let Err(why) = stopped {
                tracing::debug!(
                    container = id,
                    "failed to stop the container before removing it: {why}"
                );
            }
        }
        match self.ctx.runtime.remove_container(id).await {
            Ok(()) | Err(RuntimeError::NotFound { .. }) => {}
            Err(why) => return Err(SyncError::Remove { what: format!("container {id}"), why }),
        }
        if let Some(log) = state.map(|s| &s.log_path) {
            // Gone already is as good.
            let _ = tokio::fs::remove_file(log).await;
        }
        Ok(())
    }

    async fn kill(&self, pod: &Arc<Pod>, id: &str, name: &str, why: Kill) -> Result<(), SyncError> {
        let Some(container) = find_container(pod, name) else { return Ok(()) };
        let restarts = restarts_after_kill(pod, container, why);
        if restarts {
            self.memory().history.require_restart(name, id);
        }
        let probe = match why {
            Kill::Liveness => container.liveness_probe.as_ref(),
            Kill::Startup => container.startup_probe.as_ref(),
            Kill::ImageChanged | Kill::Resized => None,
        };
        let grace = probe
            .and_then(|p| p.termination_grace_period_seconds)
            .or(pod.spec.termination_grace_period_seconds)
            .unwrap_or(30);
        let grace = bounded_grace(grace);
        let text = why.message(name, plan::role(pod, name), restarts);
        let ended = self.end_container(pod, container, id, &text, grace);
        self.ending.run_until_cancelled(ended).await.unwrap_or(Ok(()))
    }

    /// Says why a container does not start, and when it is tried again.
    pub fn hold_back(&self, name: &str, waiting: crate::status::Waiting, retry: Duration) {
        let mut memory = self.memory();
        memory.waiting.insert(name.to_owned(), waiting);
        memory.retries.insert(name.to_owned(), SystemTime::now() + retry);
    }
}

impl SyncError {
    fn cgroup(why: CgroupError) -> Self {
        let source = std::error::Error::source(&why).map(ToString::to_string).unwrap_or_default();
        Self::Cgroup(why, std::io::Error::other(source))
    }
}
