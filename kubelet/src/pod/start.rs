//! Starts one container: environment, files, mounts, then create and start in the runtime.

use std::collections::{BTreeMap, HashMap};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use skiff_proto::model::{Container, FileKeySelector, Pod, VolumeDevice, VolumeMount};
use skiff_proto::resolv_conf::{ClusterDns, ResolvConf, uses_cluster_dns};

use super::config_error::ContainerConfigError;
use super::container::{command_line, merged_env, security};
use super::context::{about_container, about_pod, find_container, full_name};
use super::fields;
use super::history::{BACKOFF_ANNOTATION, Exit, IMAGE_ANNOTATION, MESSAGE_ANNOTATION, latest};
use super::resize::{self, RESOURCES_ANNOTATION};
use super::sub_path;
use super::worker::Worker;
use crate::bounded::{self, NOTE_MAX_BYTES};
use crate::edge;
use crate::env::{MAX_BYTES, by_name, environment};
use crate::image::ImageFailure;
use crate::objects::references;
use crate::ports::{ContainerConfig, Device, Image, Mount, RuntimeError, Seccomp};
use crate::start_limit::Priority;
use crate::status::Waiting;
use crate::volume::{Mounted, MountedVolumes, etc, mounts};
use crate::{downward::Facts, resources};

/// Between tries to configure or create a container; a change of what it refers to comes first.
const RETRY: Duration = Duration::from_secs(10);
/// What runtimes report for a process that could not be started.
const START_ERROR_CODE: i32 = 128;
/// There where the kernel has SELinux in use.
const SE_LINUX: &str = "/sys/fs/selinux/enforce";
/// A profile that names every call has some thirty kilobytes.
const SECCOMP_MAX_BYTES: usize = 1 << 20;
const DEFAULT_MESSAGE_PATH: &str = "/dev/termination-log";
/// Files in the pod's directory that are written once per sandbox, so that a container's changes to
/// them survive the start of the next one. They are read-only under `readOnlyRootFilesystem`.
const SANDBOX_FILES: [&str; 2] = ["hostname", "resolv.conf"];

type Env = Vec<(String, String)>;

impl Worker {
    /// Failures are remembered for status and retry; they do not stop the pod's other containers.
    pub async fn start(
        &self,
        pod: &Arc<Pod>,
        sandbox: &str,
        name: &str,
        attempt: u32,
        backoff: Duration,
        image: Result<Image, ImageFailure>,
    ) {
        let Some(container) = find_container(pod, name) else { return };
        let about = about_container(pod, container);
        let image = match image {
            Ok(image) => image,
            Err(failure) => return self.hold_back(name, failure.waiting, failure.retry_after),
        };
        let config = match self.configure(pod, container, attempt, backoff, image).await {
            Ok(config) => config,
            Err(why) => {
                self.ctx.recorder.warning(&about, "Failed", format!("Error: {why}"));
                let waiting = Waiting::new("CreateContainerConfigError", why.to_string());
                return self.hold_back(name, waiting, RETRY);
            }
        };
        self.trace("container is configured");
        let permit = self.ctx.starts.acquire(Priority::High).await;
        let id = match self.ctx.runtime.create_container(sandbox, &config).await {
            Ok(id) => id,
            Err(why) => {
                self.ctx.recorder.warning(&about, "Failed", format!("Error: {why}"));
                let waiting = Waiting::new("CreateContainerError", why.to_string());
                return self.hold_back(name, waiting, RETRY);
            }
        };
        self.trace("container is created");
        self.ctx.recorder.normal(&about, "Created", "Container created");
        let has_hook = container.lifecycle.as_ref().is_some_and(|hooks| hooks.post_start.is_some());
        self.prober.set_in_hook(has_hook.then(|| id.clone()));
        if let Err(why) = self.ctx.runtime.start_container(&id).await {
            let why = start_failure(why);
            self.ctx.recorder.warning(&about, "Failed", format!("Error: {why}"));
            self.never_ran(name, &id, attempt, backoff, why).await;
            return;
        }
        drop(permit);
        self.trace("container is started");
        self.ctx.recorder.normal(&about, "Started", "Container started");
        {
            let mut memory = self.memory();
            memory.waiting.remove(name);
            memory.retries.remove(name);
        }
        // The status is written while the hook still runs.
        self.handle.wake.notify_one();
        self.link_log(name, &id, &config.log_path).await;
        self.post_start(pod, container, &id).await;
        self.prober.set_in_hook(None);
    }

    /// A start that failed counts as an end, so that the next waits its turn.
    async fn never_ran(&self, name: &str, id: &str, attempt: u32, backoff: Duration, why: String) {
        if let Err(error) = self.ctx.runtime.remove_container(id).await {
            tracing::warn!(
                container = id,
                "failed to remove a container that did not start: {error}"
            );
        }
        let mut memory = self.memory();
        memory.history.remember(
            name,
            Exit {
                attempt,
                id: id.to_owned(),
                exit_code: START_ERROR_CODE,
                signal: 0,
                reason: "StartError".into(),
                message: why.clone(),
                started_at: None,
                finished_at: SystemTime::now(),
                backoff,
            },
        );
        memory.waiting.insert(name.to_owned(), Waiting::new("RunContainerError", why));
    }

    /// Everything the runtime must know. The error is what the container's status will say.
    async fn configure(
        &self,
        pod: &Arc<Pod>,
        container: &Container,
        attempt: u32,
        backoff: Duration,
        image: Image,
    ) -> Result<ContainerConfig, ContainerConfigError> {
        fields::of_container(pod, container, Path::new(SE_LINUX).exists())?;
        let facts = self.facts(pod);
        let env = self.environment(pod, container, &facts).await?;
        let granted = Box::pin(self.ctx.devices.prepare(pod, container, &self.ctx.config)).await?;
        // The pod's own variables come last, so they override those of device plugins.
        let env: Env = granted.env.into_iter().chain(env).collect();
        let mut security = security(pod, container, &image.config)?;
        security.seccomp = self.seccomp(pod, container)?;
        security.apparmor = crate::apparmor::requested(pod, container)?;
        let mut image = image;
        if let Some(lifecycle) = &container.lifecycle
            && !lifecycle.stop_signal.is_empty()
        {
            image.config.stop_signal.clone_from(&lifecycle.stop_signal);
        }
        let message_file = self.message_file(&container.name, attempt);
        let (mounts, devices) = self.mounts(pod, container, &env, &facts, &message_file).await?;
        let (mounts, devices) =
            ([granted.mounts, mounts].concat(), [granted.devices, devices].concat());
        let log_path = self
            .ctx
            .config
            .pod_log_dir(&self.pod_ref)
            .join(&container.name)
            .join(format!("{attempt}.log"));
        if let Some(dir) = log_path.parent() {
            let made = tokio::fs::create_dir_all(dir).await;
            made.map_err(ContainerConfigError::io("create log directory", dir))?;
        }
        for folder in [&log_path, &message_file].into_iter().filter_map(|file| file.parent()) {
            // `logs --previous` shows the attempt before this one.
            remove_attempts_before(folder, attempt.saturating_sub(1)).await;
        }
        let config = &self.ctx.config;
        let names = etc::names(pod, &config.node_name, &config.cluster_domain);
        let hostname = etc::kernel_name(pod, &names)?;
        let working_dir = if container.working_dir.is_empty() {
            image.config.working_dir.clone()
        } else {
            container.working_dir.clone()
        };
        Ok(ContainerConfig {
            pod: self.pod_ref.clone(),
            name: container.name.clone(),
            attempt,
            args: command_line(container, &image.config, &env)?,
            env: merged_env(&image.config, &hostname, container, &env),
            working_dir,
            mounts,
            devices,
            resources: resources::container(&pod.spec, container, self.ctx.node.memory_bytes),
            security,
            tty: container.tty,
            stdin: container.stdin,
            stdin_once: container.stdin_once,
            target: self.target(container).await?,
            log_path,
            annotations: annotations(container, backoff, &message_file),
            image,
        })
    }

    /// On a thread for blocking work: it reads files, and may have a hundred thousand variables.
    async fn environment(
        &self,
        pod: &Arc<Pod>,
        container: &Container,
        facts: &Facts,
    ) -> Result<Env, ContainerConfigError> {
        let lookups = self.ctx.objects.lookup(&pod.metadata.namespace, &references(pod)).await?;
        let (services, volumes) = (self.service_env(pod), self.memory().volumes.clone());
        let (pod, container, facts) = (pod.clone(), container.clone(), facts.clone());
        let make = move || {
            let read = |key: &FileKeySelector| {
                bounded::read_in(&volumes.get(&key.volume_name)?.path, &key.path, MAX_BYTES).ok()
            };
            environment(&pod, &container, &services, &lookups, &facts, &read)
        };
        let made = edge::blocking("kubelet-env", self.pod_ref.to_string(), make).await;
        Ok(made.map_err(ContainerConfigError::Environment)??)
    }

    /// The process that an ephemeral container is to look at.
    async fn target(&self, container: &Container) -> Result<Option<u32>, ContainerConfigError> {
        let name = &container.target_container_name;
        if name.is_empty() {
            return Ok(None);
        }
        let state = self.ctx.runtime.pod_state(&self.pod_ref.uid).await;
        let pid = state.ok().and_then(|(_, containers)| latest(&containers, name)?.pid);
        pid.map(Some).ok_or_else(|| ContainerConfigError::Target(name.clone()))
    }

    /// A profile of the node's own is a file below `seccomp` in the kubelet's folder, as upstream's.
    fn seccomp(&self, pod: &Pod, container: &Container) -> Result<Seccomp, ContainerConfigError> {
        let own = container.security_context.as_ref().and_then(|s| s.seccomp_profile.as_ref());
        let of_pod = pod.spec.security_context.as_ref().and_then(|s| s.seccomp_profile.as_ref());
        let Some(profile) = own.or(of_pod) else { return Ok(Seccomp::Unconfined) };
        match profile.type_.as_str() {
            "Unconfined" => Ok(Seccomp::Unconfined),
            "RuntimeDefault" => Ok(Seccomp::RuntimeDefault),
            "Localhost" => {
                let dir = self.ctx.config.root_dir.join("seccomp");
                let path = dir.join(&profile.localhost_profile);
                let text = bounded::read(&path, SECCOMP_MAX_BYTES);
                let read = text.and_then(|text| Ok(serde_json::from_slice(&text)?));
                let path = path.display().to_string();
                let failed = |why| ContainerConfigError::SeccompProfile { path, why };
                read.map(Seccomp::Profile).map_err(failed)
            }
            other => Err(ContainerConfigError::SeccompType(other.to_owned())),
        }
    }

    fn message_file(&self, name: &str, attempt: u32) -> PathBuf {
        let dir = self.ctx.config.pod_dir(&self.pod_ref.uid);
        dir.join("containers").join(name).join(format!("{attempt}.message"))
    }

    async fn mounts(
        &self,
        pod: &Arc<Pod>,
        container: &Container,
        env: &Env,
        facts: &Facts,
        message_file: &Path,
    ) -> Result<(Vec<Mount>, Vec<Device>), ContainerConfigError> {
        let builder = MountBuilder {
            container: container.clone(),
            env: env.clone(),
            volumes: self.memory().volumes.clone(),
            pod_dir: self.ctx.config.pod_dir(&self.pod_ref.uid),
            message_file: message_file.to_path_buf(),
            etc_files: self.etc_files(pod, facts),
        };
        let built =
            edge::blocking("kubelet-volume", self.pod_ref.to_string(), move || builder.build())
                .await;
        built.map_err(ContainerConfigError::Mounts)?
    }

    /// Called before a sandbox is created, so that its first container writes them again.
    pub async fn remove_sandbox_files(&self) {
        let pod_dir = self.ctx.config.pod_dir(&self.pod_ref.uid);
        for name in SANDBOX_FILES {
            // A pod's first sandbox has none.
            let _ = tokio::fs::remove_file(pod_dir.join(name)).await;
        }
    }

    /// Completes truncated files in place, so that running containers see them. A pod's own edits stay.
    pub fn restore_etc_files(&self, pod: &Pod) {
        let dir = self.ctx.config.pod_dir(&self.pod_ref.uid);
        let truncated = |name: &str| {
            let found = bounded::read(&dir.join(name), NOTE_MAX_BYTES).ok();
            found.filter(|bytes| !bytes.ends_with(b"\n"))
        };
        if SANDBOX_FILES.into_iter().chain(["hosts"]).all(|name| truncated(name).is_none()) {
            return;
        }
        for (name, _, text) in self.etc_files(pod, &self.facts(pod)) {
            if truncated(name).is_some_and(|start| text.as_bytes().starts_with(&start))
                && let Err(why) = std::fs::write(dir.join(name), text)
            {
                tracing::warn!(pod = %self.pod_ref, "failed to restore the pod's {name} file: {why}");
            }
        }
    }

    /// File names below the pod's folder, where containers see them, and what they hold.
    fn etc_files(&self, pod: &Pod, facts: &Facts) -> Vec<(&'static str, &'static str, String)> {
        let config = &self.ctx.config;
        let host = |name: &str| {
            bounded::read_text(&config.host_etc.join(name), NOTE_MAX_BYTES).unwrap_or_default()
        };
        let names = etc::names(pod, &config.node_name, &config.cluster_domain);
        let kernel_name = etc::kernel_name(pod, &names).unwrap_or_default();
        let host_hosts = if pod.spec.host_network { host("hosts") } else { String::new() };
        let cluster = ClusterDns { servers: &config.cluster_dns, domain: &config.cluster_domain };
        let own = ResolvConf::parse(&host("resolv.conf"));
        let (resolv, left_out) =
            ResolvConf::of_pod(&pod.spec, &pod.metadata.namespace, cluster, &own);
        if config.cluster_dns.is_empty() && uses_cluster_dns(&pod.spec) {
            let message = format!(
                "pod: {:?}. kubelet does not have ClusterDNS IP configured and cannot create Pod using \"ClusterFirst\" policy. Falling back to \"Default\" policy.",
                full_name(&self.pod_ref)
            );
            self.ctx.recorder.warning(&about_pod(pod), "MissingClusterDNS", message);
        }
        for words in left_out {
            self.ctx.recorder.warning(&about_pod(pod), "DNSConfigForming", words);
        }
        vec![
            ("hosts", "/etc/hosts", etc::hosts(pod, &facts.pod_ips, &names, &host_hosts)),
            ("hostname", "/etc/hostname", format!("{}\n", kernel_name)),
            ("resolv.conf", "/etc/resolv.conf", resolv.to_string()),
        ]
    }
}

/// Removes `0.log`, `0.log.1`, `0.message` and so on. What stays is tried again at the next start.
async fn remove_attempts_before(folder: &Path, first_kept: u32) {
    if first_kept == 0 {
        return;
    }
    let Ok(mut files) = tokio::fs::read_dir(folder).await else { return };
    while let Ok(Some(file)) = files.next_entry().await {
        let name = file.file_name();
        let attempt = name.to_str().and_then(|name| name.split('.').next()?.parse::<u32>().ok());
        if attempt.is_some_and(|attempt| attempt < first_kept) {
            let _ = tokio::fs::remove_file(file.path()).await;
        }
    }
}

/// Upstream's words, the same for each try: a container's id would make each event a new one.
fn start_failure(why: RuntimeError) -> String {
    match why {
        RuntimeError::Failed { why, .. } => format!("failed to create containerd task: {why}"),
        other => other.to_string(),
    }
}

fn annotations(
    container: &Container,
    backoff: Duration,
    message_file: &Path,
) -> BTreeMap<String, String> {
    BTreeMap::from([
        (IMAGE_ANNOTATION.into(), container.image.clone()),
        (RESOURCES_ANNOTATION.into(), resize::note(container)),
        (BACKOFF_ANNOTATION.into(), backoff.as_secs().to_string()),
        (MESSAGE_ANNOTATION.into(), message_file.to_string_lossy().into_owned()),
    ])
}

/// Makes the files behind a container's mounts. Blocking.
struct MountBuilder {
    container: Container,
    env: Env,
    volumes: MountedVolumes,
    pod_dir: PathBuf,
    message_file: PathBuf,
    etc_files: Vec<(&'static str, &'static str, String)>,
}

impl MountBuilder {
    fn build(&self) -> Result<(Vec<Mount>, Vec<Device>), ContainerConfigError> {
        let (mut all, env) = (Vec::new(), by_name(&self.env));
        for (place, mount) in self.container.volume_mounts.iter().enumerate() {
            all.push(self.volume(place, mount, &env)?);
        }
        let taken = |path: &str| {
            self.container.volume_mounts.iter().any(|m| m.mount_path.trim_end_matches('/') == path)
        };
        let security = self.container.security_context.as_ref();
        let read_only_root = security.is_some_and(|s| s.read_only_root_filesystem == Some(true));
        for (name, path, text) in &self.etc_files {
            if taken(path) {
                continue;
            }
            let file = self.pod_dir.join(name);
            let per_sandbox = SANDBOX_FILES.contains(name);
            if !per_sandbox || !std::fs::metadata(&file).is_ok_and(|found| found.len() > 0) {
                write_if_changed(&file, text)?;
            }
            all.push(Mount { read_only: per_sandbox && read_only_root, ..plain(file, path) });
        }
        let path = &self.container.termination_message_path;
        let path = if path.is_empty() { DEFAULT_MESSAGE_PATH } else { path };
        self.make_message_file()?;
        all.push(plain(self.message_file.clone(), &absolute(path)));
        let devices = self.container.volume_devices.iter().map(|device| self.device(device));
        Ok((all, devices.collect::<Result<_, _>>()?))
    }

    /// A volume of the pod, which a container uses as `field` says: mounted or as a device.
    fn of_mode(&self, name: &str, field: &'static str) -> Result<&Mounted, ContainerConfigError> {
        let volume = self.volumes.get(name).ok_or_else(|| {
            let (volume, container) = (name.to_owned(), self.container.name.clone());
            ContainerConfigError::NoVolume { volume, container }
        })?;
        let mode = if volume.is_device { "Block" } else { "Filesystem" };
        match volume.is_device == (field == "volumeDevices") {
            true => Ok(volume),
            false => Err(ContainerConfigError::VolumeMode { volume: name.to_owned(), mode, field }),
        }
    }

    fn device(&self, wanted: &VolumeDevice) -> Result<Device, ContainerConfigError> {
        let volume = self.of_mode(&wanted.name, "volumeDevices")?;
        let found = std::fs::metadata(&volume.path);
        let found = found.map_err(ContainerConfigError::io("inspect device", &volume.path))?;
        Ok(Device {
            container_path: wanted.device_path.clone(),
            kind: 'b',
            major: u64::from(libc::major(found.rdev())),
            minor: u64::from(libc::minor(found.rdev())),
            mode: found.mode() & 0o777,
            uid: found.uid(),
            gid: found.gid(),
            access: if volume.read_only { "r" } else { "rwm" }.into(),
        })
    }

    fn make_message_file(&self) -> Result<(), ContainerConfigError> {
        let file = &self.message_file;
        let made = (|| {
            if let Some(dir) = file.parent() {
                std::fs::create_dir_all(dir)?;
            }
            std::fs::write(file, "")?;
            // Whatever user the container runs as may write it.
            std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o666))
        })();
        made.map_err(ContainerConfigError::io("create", file))
    }

    fn volume(
        &self,
        place: usize,
        mount: &VolumeMount,
        env: &HashMap<&str, &str>,
    ) -> Result<Mount, ContainerConfigError> {
        let volume = self.of_mode(&mount.name, "volumeMounts")?;
        if volume.may_be_missing && !volume.path.exists() {
            let made = std::fs::create_dir_all(&volume.path);
            made.map_err(ContainerConfigError::io("create host path", &volume.path))?;
        }
        let propagation = propagation(mount, &volume.path)?;
        Ok(Mount {
            host_path: self.sub_path(place, mount, &volume.path, env)?,
            container_path: absolute(&mount.mount_path),
            read_only: mount.read_only || volume.read_only,
            propagation: propagation.into(),
            recursive_read_only: matches!(&*mount.recursive_read_only, "Enabled" | "IfPossible"),
            flags: volume.flags.clone(),
        })
    }

    fn sub_path(
        &self,
        place: usize,
        mount: &VolumeMount,
        source: &Path,
        env: &HashMap<&str, &str>,
    ) -> Result<PathBuf, ContainerConfigError> {
        let sub = sub_path::resolve(mount, env)?;
        if sub.is_empty() {
            return Ok(source.to_path_buf());
        }
        let target = self.pod_dir.join("subpaths").join(&mount.name);
        let target = target.join(&self.container.name).join(place.to_string());
        let shared = mount.mount_propagation == "Bidirectional";
        mounts::bind_sub_path(source, Path::new(&sub), &target, shared).map_err(|why| {
            let (volume, container) = (mount.name.clone(), self.container.name.clone());
            ContainerConfigError::SubPath { volume, container, why }
        })?;
        Ok(target)
    }
}

/// The mount option for what a container asks. On a private mount of the host it would do nothing, in silence.
fn propagation(mount: &VolumeMount, source: &Path) -> Result<&'static str, ContainerConfigError> {
    let (option, needed, slave_will_do) = match mount.mount_propagation.as_str() {
        "HostToContainer" => ("rslave", "shared or slave", true),
        "Bidirectional" => ("rshared", "shared", false),
        _ => return Ok("rprivate"),
    };
    let found = mounts::Propagation::of(source);
    let found = found.map_err(ContainerConfigError::io("find the mount of", source))?;
    if found.is_shared || (found.is_slave && slave_will_do) {
        return Ok(option);
    }
    let path = source.display().to_string();
    Err(ContainerConfigError::Propagation { path, mount_point: found.mount_point, needed })
}

fn absolute(path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }
}

fn plain(host_path: PathBuf, container_path: &str) -> Mount {
    Mount {
        host_path,
        container_path: container_path.into(),
        read_only: false,
        propagation: "rprivate".into(),
        recursive_read_only: false,
        flags: Vec::new(),
    }
}

fn write_if_changed(path: &Path, text: &str) -> Result<(), ContainerConfigError> {
    // Containers may write it, too: as much as was meant is looked at.
    if bounded::read(path, text.len()).is_ok_and(|known| known == text.as_bytes()) {
        return Ok(());
    }
    // In place: a running container has this very file mounted.
    std::fs::write(path, text)
        .and_then(|()| std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o644)))
        .map_err(ContainerConfigError::io("write", path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn files_of_old_attempts_go_with_their_rotations() {
        let dir = tempfile::tempdir().expect("a folder");
        let files = ["8.log", "8.log.2", "1.message", "9.log.1", "10.log"]
            .map(|name| dir.path().join(name));
        files.iter().for_each(|file| std::fs::write(file, "").expect("writes"));
        remove_attempts_before(dir.path(), 9).await;
        assert_eq!(files.map(|file| file.exists()), [false, false, false, true, true]);
    }
}
