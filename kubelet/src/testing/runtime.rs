//! A runtime whose containers do what their first argument says: `run` until stopped,
//! `exit N` at once, `fail` to start. And a network that hands out addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::mpsc;

use crate::ports::image_store::StoredImage;
use crate::ports::*;

#[derive(Default)]
struct State {
    sandboxes: Vec<SandboxState>,
    containers: Vec<ContainerState>,
    args: BTreeMap<String, Vec<String>>,
    configs: Vec<ContainerConfig>,
    calls: Vec<String>,
    listeners: Vec<mpsc::Sender<RuntimeEvent>>,
    next: u32,
    /// Images that a registry does not have.
    exec_code: i32,
    exec_failed: bool,
    exec_output: String,
    /// Calls that panic, and for which pod, container or image.
    panics: Vec<(&'static str, String)>,
    keeps_sandboxes: bool,
    /// The number of calls of `pod_state` that still have to fail.
    state_failures: u32,
}

pub struct FakeRuntime {
    state: Mutex<State>,
    /// The only layer of every image.
    pub layer: tempfile::TempDir,
    /// What garbage collection sees. Removing an image deletes its file.
    pub stored: Mutex<Vec<(StoredImage, PathBuf)>>,
    /// A file that is deleted when a container's writable layer is next measured.
    pub freed_while_measuring: Mutex<Option<PathBuf>>,
    /// While a test holds this, `version` does not return.
    pub hang: tokio::sync::Mutex<()>,
}

fn not_found(kind: &'static str, id: &str) -> RuntimeError {
    RuntimeError::NotFound { kind, id: id.into() }
}

fn image(reference: &str) -> Image {
    Image {
        reference: reference.into(),
        id: "sha256:1".into(),
        repo_digest: format!("{reference}@sha256:1"),
        size_bytes: 1000,
        config: ImageConfig { cmd: vec!["run".into()], ..Default::default() },
    }
}

impl FakeRuntime {
    pub fn new() -> Arc<Self> {
        let layer = tempfile::tempdir().expect("a directory");
        Arc::new(Self {
            state: Mutex::default(),
            layer,
            stored: Mutex::default(),
            freed_while_measuring: Mutex::default(),
            hang: Default::default(),
        })
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        self.state.lock().expect("lock")
    }

    /// From now on this call panics for this pod, container or image.
    pub fn panics_in(&self, call: &'static str, object: &str) {
        self.lock().panics.push((call, object.to_owned()));
    }

    /// Whether removing a sandbox fails.
    pub fn keeps_sandboxes(&self, keeps: bool) {
        self.lock().keeps_sandboxes = keeps;
    }

    pub fn recovers(&self) {
        self.lock().panics.clear();
    }

    fn drill(&self, call: &str, object: &str) {
        let wanted = self.lock().panics.iter().any(|(c, o)| *c == call && o == object);
        assert!(!wanted, "a drill in {call}");
    }

    pub fn calls(&self) -> Vec<String> {
        self.lock().calls.clone()
    }

    /// The configurations of all containers ever created under this name.
    pub fn configs(&self, name: &str) -> Vec<ContainerConfig> {
        self.lock().configs.iter().filter(|c| c.name == name).cloned().collect()
    }

    pub fn running(&self) -> Vec<String> {
        let state = self.lock();
        let running = state.containers.iter().filter(|c| c.phase == Phase::Running);
        running.map(|c| format!("{}#{}", c.name, c.attempt)).collect()
    }

    pub fn is_empty(&self) -> bool {
        let state = self.lock();
        state.sandboxes.is_empty() && state.containers.is_empty()
    }

    /// From now on commands in containers end like this.
    pub fn exec_says(&self, code: i32, output: &str) {
        let mut state = self.lock();
        (state.exec_code, state.exec_output) = (code, output.into());
    }

    /// A container ends on its own.
    pub fn crash(&self, name: &str, code: i32) {
        let mut state = self.lock();
        let found = state.containers.iter_mut().rfind(|c| c.name == name).expect("the container");
        end(found, code);
        let pod = found.pod.clone();
        tell(&mut state, pod);
    }

    /// The host was rebooted: nothing of what ran is known any more.
    pub fn forget_everything(&self) {
        let mut state = self.lock();
        state.sandboxes.clear();
        state.containers.clear();
    }
}

fn end(container: &mut ContainerState, code: i32) {
    container.phase = Phase::Exited;
    container.exit_code = Some(code);
    container.finished_at = Some(SystemTime::now());
    container.pid = None;
}

fn tell(state: &mut State, pod: PodRef) {
    for listener in &state.listeners {
        let _ = listener.try_send(RuntimeEvent { pod: Some(pod.clone()) });
    }
}

#[async_trait]
impl Runtime for FakeRuntime {
    async fn version(&self) -> Result<String, RuntimeError> {
        drop(self.hang.lock().await);
        Ok("fake://1".into())
    }

    fn health(&self, _: &str, _: &str) -> tokio::sync::watch::Receiver<RuntimeHealth> {
        tokio::sync::watch::channel(Some(Ok(()))).1
    }

    async fn images(&self) -> Result<Vec<Image>, RuntimeError> {
        Ok(Vec::new())
    }

    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError> {
        if reference.contains(' ') {
            return Err(RuntimeError::InvalidImageName {
                reference: reference.into(),
                why: "invalid reference format".into(),
            });
        }
        Ok((!reference.contains("missing")).then(|| image(reference)))
    }

    async fn image_accessible(
        &self,
        image: &Image,
        auth: &[RegistryAuth],
    ) -> Result<bool, RuntimeError> {
        Ok(!image.reference.contains("private") || !auth.is_empty())
    }

    async fn pull(&self, reference: &str, _: Option<&RegistryAuth>) -> Result<Image, RuntimeError> {
        self.drill("pull", reference);
        self.lock().calls.push(format!("pull {reference}"));
        if reference.contains("stalled") {
            self.lock().state_failures = if reference.contains("unobservable") { 2 } else { 0 };
            std::future::pending::<()>().await;
        }
        let why = if reference.contains("too-large") {
            "not enough disk space in /: 5000 bytes are needed and 10 are available"
        } else {
            "not found"
        };
        Err(RuntimeError::Pull { reference: reference.into(), why: why.into() })
    }

    async fn import(&self, _: &Path) -> Result<Vec<Image>, RuntimeError> {
        Ok(Vec::new())
    }

    async fn remove_image(&self, _: &str) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn run_sandbox(&self, config: &SandboxConfig) -> Result<String, RuntimeError> {
        self.drill("run_sandbox", &config.pod.name);
        let mut state = self.lock();
        state.next += 1;
        let id = format!("sandbox{}", state.next);
        state.calls.push(format!("sandbox {}#{}", config.pod.name, config.attempt));
        state.sandboxes.push(SandboxState {
            id: id.clone(),
            pod: config.pod.clone(),
            attempt: config.attempt,
            phase: Phase::Running,
            created_at: SystemTime::now(),
            network_namespace: config.network_namespace.clone(),
            pid: Some(1),
        });
        tell(&mut state, config.pod.clone());
        Ok(id)
    }

    async fn stop_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        let mut state = self.lock();
        for container in state.containers.iter_mut().filter(|c| c.sandbox_id == id) {
            if container.phase == Phase::Running {
                end(container, 137);
            }
        }
        let Some(sandbox) = state.sandboxes.iter_mut().find(|s| s.id == id) else { return Ok(()) };
        sandbox.phase = Phase::Exited;
        let pod = sandbox.pod.clone();
        state.calls.push(format!("stop sandbox {}", pod.name));
        tell(&mut state, pod);
        Ok(())
    }

    async fn remove_sandbox(&self, id: &str) -> Result<(), RuntimeError> {
        let mut state = self.lock();
        if state.keeps_sandboxes {
            let operation = format!("remove sandbox {id}");
            return Err(RuntimeError::Failed { operation, why: "a drill".into() });
        }
        if let Some(sandbox) = state.sandboxes.iter().find(|s| s.id == id) {
            assert_ne!(sandbox.phase, Phase::Running, "removed before it was stopped");
        }
        state.sandboxes.retain(|s| s.id != id);
        state.containers.retain(|c| c.sandbox_id != id);
        Ok(())
    }

    async fn create_container(
        &self,
        sandbox_id: &str,
        config: &ContainerConfig,
    ) -> Result<String, RuntimeError> {
        let mut state = self.lock();
        let live = state.sandboxes.iter().any(|s| s.id == sandbox_id && s.phase == Phase::Running);
        if !live {
            return Err(not_found("sandbox", sandbox_id));
        }
        let taken = state
            .containers
            .iter()
            .any(|c| c.pod == config.pod && c.name == config.name && c.attempt == config.attempt);
        assert!(!taken, "{}#{} is there already", config.name, config.attempt);
        for mount in &config.mounts {
            assert!(mount.host_path.exists(), "{} is not there", mount.host_path.display());
        }
        state.next += 1;
        let id = format!("container{}", state.next);
        state.args.insert(id.clone(), config.args.clone());
        state.configs.push(config.clone());
        state.containers.push(ContainerState {
            id: id.clone(),
            sandbox_id: sandbox_id.into(),
            pod: config.pod.clone(),
            name: config.name.clone(),
            attempt: config.attempt,
            phase: Phase::Created,
            image: config.image.reference.clone(),
            image_id: config.image.repo_digest.clone(),
            created_at: SystemTime::now(),
            started_at: None,
            finished_at: None,
            exit_code: None,
            signal: None,
            oom_killed: false,
            ended_with_host: false,
            pid: None,
            log_path: config.log_path.clone(),
            annotations: config.annotations.clone(),
        });
        Ok(id)
    }

    async fn start_container(&self, id: &str) -> Result<(), RuntimeError> {
        let mut state = self.lock();
        let args = state.args.get(id).cloned().unwrap_or_default();
        if args.first().is_some_and(|a| a == "fail") {
            let why = "exec: \"fail\": executable file not found in $PATH".into();
            return Err(RuntimeError::Failed { operation: "start container".into(), why });
        }
        let found = state.containers.iter_mut().find(|c| c.id == id);
        let container = found.ok_or_else(|| not_found("container", id))?;
        container.phase = Phase::Running;
        container.started_at = Some(SystemTime::now());
        if args.first().is_some_and(|a| a == "exit") {
            end(container, args[1].parse().expect("a code"));
        }
        let (pod, name, attempt) =
            (container.pod.clone(), container.name.clone(), container.attempt);
        state.calls.push(format!("start {name}#{attempt}"));
        tell(&mut state, pod);
        Ok(())
    }

    /// One folder stands for the layers of every image.
    async fn image_layers(&self, _: &Image, holder: &str) -> Result<Vec<PathBuf>, RuntimeError> {
        self.lock().calls.push(format!("hold image for {holder}"));
        let layer = self.layer.path().to_owned();
        std::fs::write(layer.join("file"), "of the image").expect("writes");
        Ok(vec![layer])
    }

    async fn release_images(&self, holder: &str) -> Result<(), RuntimeError> {
        self.lock().calls.push(format!("release images of {holder}"));
        Ok(())
    }

    async fn writable_layer(&self, _id: &str) -> Result<DiskUsage, RuntimeError> {
        if let Some(file) = self.freed_while_measuring.lock().expect("lock").take() {
            std::fs::remove_file(file).expect("the file exists");
        }
        Ok(DiskUsage::default())
    }

    async fn stop_container(&self, id: &str, grace: Duration) -> Result<(), RuntimeError> {
        let stubborn = {
            let state = self.lock();
            state.args.get(id).is_some_and(|a| a.first().is_some_and(|a| a == "stubborn"))
        };
        if stubborn {
            tokio::time::sleep(grace).await;
        }
        let mut state = self.lock();
        let found = state.containers.iter_mut().find(|c| c.id == id);
        let container = found.ok_or_else(|| not_found("container", id))?;
        if container.phase == Phase::Running {
            end(container, if stubborn { 137 } else { 143 });
        }
        let (pod, name) = (container.pod.clone(), container.name.clone());
        state.calls.push(format!("stop {name}"));
        tell(&mut state, pod);
        Ok(())
    }

    async fn resize_container(
        &self,
        id: &str,
        resources: &Resources,
        annotations: &BTreeMap<String, String>,
    ) -> Result<(), RuntimeError> {
        let mut state = self.lock();
        let found = state.containers.iter_mut().find(|c| c.id == id);
        let container = found.ok_or_else(|| not_found("container", id))?;
        container.annotations.extend(annotations.clone());
        let (pod, name) = (container.pod.clone(), container.name.clone());
        let shares = resources.cpu_shares.unwrap_or(0);
        state.calls.push(format!("resize {name} to {shares} shares"));
        tell(&mut state, pod);
        Ok(())
    }

    async fn settle(&self, _: &str) -> Result<(), RuntimeError> {
        Ok(())
    }

    async fn remove_container(&self, id: &str) -> Result<(), RuntimeError> {
        self.lock().containers.retain(|c| c.id != id);
        Ok(())
    }

    async fn exec(&self, _: &str, command: &[String], io: ExecIo) -> Result<i32, RuntimeError> {
        self.drill("exec", &command.join(" "));
        match (command.join(" ").as_str(), io.timeout) {
            ("slow-start", _) => tokio::time::sleep(Duration::from_secs(2)).await,
            ("endless", Some(_)) => return Err(RuntimeError::TimedOut),
            ("fail-once", _) if !std::mem::replace(&mut self.lock().exec_failed, true) => {
                return Ok(1);
            }
            _ => {}
        }
        let (code, output) = {
            let state = self.lock();
            (state.exec_code, state.exec_output.clone())
        };
        let _ = io.stdout.send(Bytes::from(output)).await;
        Ok(code)
    }

    async fn attach(&self, _: &str, io: ExecIo) -> Result<(), RuntimeError> {
        let output = self.lock().exec_output.clone();
        let _ = io.stdout.send(Bytes::from(output)).await;
        Ok(())
    }

    async fn state(&self) -> Result<(Vec<SandboxState>, Vec<ContainerState>), RuntimeError> {
        let state = self.lock();
        Ok((state.sandboxes.clone(), state.containers.clone()))
    }

    async fn pod_state(
        &self,
        uid: &str,
    ) -> Result<(Vec<SandboxState>, Vec<ContainerState>), RuntimeError> {
        if self.lock().state_failures > 0 {
            self.lock().state_failures -= 1;
            return Err(RuntimeError::Failed { operation: "list".into(), why: "timed out".into() });
        }
        let (mut sandboxes, mut containers) = self.state().await?;
        sandboxes.retain(|s| s.pod.uid == uid);
        containers.retain(|c| c.pod.uid == uid);
        Ok((sandboxes, containers))
    }

    async fn inventory(&self) -> Result<Vec<InventoryEntry>, RuntimeError> {
        let entry = |id: &str, pod: &PodRef, container, phase| InventoryEntry {
            id: id.into(),
            handler: String::new(),
            pod: pod.clone(),
            container,
            image: String::new(),
            phase,
            started_at: None,
            cgroup: format!("/no-such-cgroup/{id}"),
        };
        let state = self.lock();
        let sandboxes = state.sandboxes.iter().map(|s| entry(&s.id, &s.pod, None, s.phase));
        let containers = state.containers.iter();
        let containers = containers.map(|c| entry(&c.id, &c.pod, Some(c.name.clone()), c.phase));
        Ok(sandboxes.chain(containers).collect())
    }

    async fn oci_spec(&self, _: &str) -> Result<serde_json::Value, RuntimeError> {
        Ok(serde_json::json!({}))
    }

    fn events(&self) -> mpsc::Receiver<RuntimeEvent> {
        let (sender, receiver) = mpsc::channel(1024);
        self.lock().listeners.push(sender);
        receiver
    }
}

#[derive(Default)]
pub struct FakeNetwork {
    networks: Mutex<BTreeMap<String, PodNetwork>>,
}

impl FakeNetwork {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    pub fn is_empty(&self) -> bool {
        self.networks.lock().expect("lock").is_empty()
    }
}

#[async_trait]
impl Network for FakeNetwork {
    fn not_ready(&self) -> Option<String> {
        None
    }

    async fn set_up(
        &self,
        _: &PodRef,
        sandbox: &str,
        _: &CapabilityArgs,
    ) -> Result<PodNetwork, NetworkError> {
        let mut networks = self.networks.lock().expect("lock");
        let next = networks.len() as u8 + 2;
        let network = networks.entry(sandbox.to_owned()).or_insert_with(|| PodNetwork {
            namespace_path: format!("/run/netns/{sandbox}").into(),
            ips: vec![IpAddr::from([10, 42, 0, next])],
        });
        Ok(network.clone())
    }

    async fn tear_down(&self, _: &PodRef, sandbox: &str) -> Result<(), NetworkError> {
        self.networks.lock().expect("lock").remove(sandbox);
        Ok(())
    }
}
