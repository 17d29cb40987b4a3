//! Builds a container's configuration for the runtime: environment, files, mounts and security.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use skiff_client::Cache;
use skiff_client::event::Recorder;
use skiff_kit::bounded::{self, NOTE_MAX_BYTES};
use skiff_kit::edge;
use skiff_proto::model::{Container, FileKeySelector, Pod, Service};
use skiff_proto::resolv_conf::{ClusterDns, ResolvConf, uses_cluster_dns};
use skiff_requirements::Requirement;

use super::mounts::{Env, MountBuilder, SANDBOX_FILES};
use super::objects::{Objects, references};
use crate::config::Config;
use crate::device::Devices;
use crate::device_claims::DeviceClaims;
use crate::host::apparmor;
use crate::pod::config_error::ContainerConfigError;
use crate::pod::container::{command_line, merged_env, security};
use crate::pod::downward::Facts;
use crate::pod::env::{MAX_BYTES, environment, service_variables};
use crate::pod::history::{BACKOFF_ANNOTATION, IMAGE_ANNOTATION, MESSAGE_ANNOTATION, latest};
use crate::pod::reference::{about_pod, full_name, pod_ref};
use crate::pod::{etc, fields, resources};
use crate::ports::{ContainerConfig, Image, Runtime, Seccomp};
use crate::volume::{MountedVolumes, hosts_file};

/// A profile that names every call has some thirty kilobytes.
const SECCOMP_MAX_BYTES: usize = 1 << 20;

/// One attempt to run a container.
pub struct Start<'a> {
    pub container: &'a Container,
    pub attempt: u32,
    /// The wait between this attempt's exit and the next start.
    pub backoff: Duration,
}

pub struct Configurer {
    pub runtime: Arc<dyn Runtime>,
    pub config: Arc<Config>,
    pub recorder: Recorder,
    pub objects: Arc<Objects>,
    pub services: Arc<Cache<Service>>,
    pub devices: Arc<Devices>,
    pub device_claims: Arc<DeviceClaims>,
    pub node_memory_bytes: i64,
}

impl Configurer {
    /// The error becomes the message of `CreateContainerConfigError`.
    pub(super) async fn configure(
        &self,
        pod: &Arc<Pod>,
        start: &Start<'_>,
        facts: Facts,
        volumes: Arc<MountedVolumes>,
        image: Image,
    ) -> Result<ContainerConfig, ContainerConfigError> {
        let Start { container, attempt, backoff } = *start;
        fields::of_container(pod, container)?;
        let resources = resources::container(&pod.spec, container, self.node_memory_bytes);
        if resources.memory_limit_bytes.is_some()
            && let Some(unmet) = self.config.host.borrow().find(Requirement::MemoryController)
        {
            return Err(unmet.clone().into());
        }
        if attempt == 0 && fields::has_se_linux_options(pod, container) {
            let name = &container.name;
            let text = format!(
                "seLinuxOptions have no effect on container {name}: skiff sets no SELinux labels"
            );
            self.recorder.warning(&about_pod(pod), "SELinuxOptionsIgnored", text);
        }
        let env = self.environment(pod, container, &facts, volumes.clone()).await?;
        let granted = Box::pin(self.devices.prepare(pod, container, &self.config)).await;
        let granted = granted.map_err(|why| ContainerConfigError::Unavailable(why.into()))?;
        let claimed = self.device_claims.cdi_devices(pod, container);
        let claimed = claimed.map_err(|why| ContainerConfigError::Unavailable(why.into()))?;
        // The pod's own variables come last, so they override those of device plugins.
        let env: Env = granted.env.into_iter().chain(env).collect();
        let mut security = security(pod, container, &image.config)?;
        security.seccomp = self.seccomp(pod, container)?;
        security.apparmor = apparmor::requested(pod, container)?;
        let mut image = image;
        if let Some(lifecycle) = &container.lifecycle
            && !lifecycle.stop_signal.is_empty()
        {
            image.config.stop_signal.clone_from(&lifecycle.stop_signal);
        }
        let pod_dir = self.config.pod_dir(&pod.metadata.uid);
        let message_file =
            pod_dir.join("containers").join(&container.name).join(format!("{attempt}.message"));
        let builder = MountBuilder {
            container: container.clone(),
            env: env.clone(),
            volumes,
            pod_dir,
            message_file: message_file.clone(),
            etc_files: self.etc_files(pod, &facts),
        };
        let built =
            edge::blocking("kubelet-volume", pod_ref(pod).to_string(), move || builder.build());
        let (mounts, devices) = built.await.map_err(ContainerConfigError::Mounts)??;
        let (mounts, devices) =
            ([granted.mounts, mounts].concat(), [granted.devices, devices].concat());
        let log_path = self
            .config
            .pod_log_dir(&pod_ref(pod))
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
        let config = &self.config;
        let names = etc::names(pod, &config.node_name, &config.cluster_domain);
        let hostname = etc::kernel_name(pod, &names)?;
        let working_dir = if container.working_dir.is_empty() {
            image.config.working_dir.clone()
        } else {
            container.working_dir.clone()
        };
        Ok(ContainerConfig {
            pod: pod_ref(pod),
            name: container.name.clone(),
            attempt,
            args: command_line(container, &image.config, &env)?,
            env: merged_env(&image.config, &hostname, container, &env),
            working_dir,
            mounts,
            devices,
            cdi_devices: [granted.cdi_devices, claimed].concat(),
            resources,
            security,
            tty: container.tty,
            stdin: container.stdin,
            stdin_once: container.stdin_once,
            target: self.target(pod, container).await?,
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
        volumes: Arc<MountedVolumes>,
    ) -> Result<Env, ContainerConfigError> {
        let lookups = self.objects.lookup(&pod.metadata.namespace, &references(pod)).await;
        let lookups = lookups.map_err(|why| ContainerConfigError::Unavailable(why.into()))?;
        let (services, name) = (self.service_env(pod), pod_ref(pod).to_string());
        let (pod, container, facts) = (pod.clone(), container.clone(), facts.clone());
        let make = move || {
            let read = |key: &FileKeySelector| {
                bounded::read_in(&volumes.get(&key.volume_name)?.path, &key.path, MAX_BYTES).ok()
            };
            environment(&pod, &container, &services, &lookups, &facts, &read)
        };
        let made = edge::blocking("kubelet-env", name, make).await;
        Ok(made.map_err(ContainerConfigError::Environment)??)
    }

    fn service_env(&self, pod: &Pod) -> BTreeMap<String, String> {
        let links = pod.spec.enable_service_links.unwrap_or(true);
        let own = &pod.metadata.namespace;
        let mut services = self.services.filter(|entry| {
            let (namespace, name) = (entry.object.namespace(), entry.object.name());
            (links && namespace == own) || (namespace == "default" && name == "kubernetes")
        });
        // The pod's own namespace wins over the API server's Service of the same name.
        services.sort_by_key(|e| e.object.namespace() == own);
        let services: Vec<&Service> = services.iter().map(|e| &*e.value).collect();
        service_variables(services.into_iter())
    }

    /// The process that an ephemeral container is to look at.
    async fn target(
        &self,
        pod: &Pod,
        container: &Container,
    ) -> Result<Option<u32>, ContainerConfigError> {
        let name = &container.target_container_name;
        if name.is_empty() {
            return Ok(None);
        }
        let state = self.runtime.pod_state(&pod.metadata.uid).await;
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
                let dir = self.config.root_dir.join("seccomp");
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

    /// Completes truncated files in place, so that running containers see them. A pod's own edits stay.
    pub fn restore_etc_files(&self, pod: &Pod, facts: &Facts) {
        let dir = self.config.pod_dir(&pod.metadata.uid);
        let truncated = |name: &str| {
            let found = bounded::read(&dir.join(name), NOTE_MAX_BYTES).ok();
            found.filter(|bytes| !bytes.ends_with(b"\n"))
        };
        if SANDBOX_FILES.into_iter().chain([hosts_file(&dir)]).all(|name| truncated(name).is_none())
        {
            return;
        }
        for (name, _, text) in self.etc_files(pod, facts) {
            if truncated(name).is_some_and(|start| text.as_bytes().starts_with(&start))
                && let Err(why) = std::fs::write(dir.join(name), text)
            {
                tracing::warn!(pod = %pod_ref(pod), "failed to restore the pod's {name} file: {why}");
            }
        }
    }

    /// File names below the pod's folder, where containers see them, and what they hold.
    fn etc_files(&self, pod: &Pod, facts: &Facts) -> Vec<(&'static str, &'static str, String)> {
        let config = &self.config;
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
                full_name(&pod_ref(pod))
            );
            self.recorder.warning(&about_pod(pod), "MissingClusterDNS", message);
        }
        for words in left_out {
            self.recorder.warning(&about_pod(pod), "DNSConfigForming", words);
        }
        let hosts = hosts_file(&config.pod_dir(&pod.metadata.uid));
        vec![
            (hosts, "/etc/hosts", etc::hosts(pod, &facts.pod_ips, &names, &host_hosts)),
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

fn annotations(
    container: &Container,
    backoff: Duration,
    message_file: &Path,
) -> BTreeMap<String, String> {
    BTreeMap::from([
        (IMAGE_ANNOTATION.into(), container.image.clone()),
        (BACKOFF_ANNOTATION.into(), backoff.as_secs().to_string()),
        (MESSAGE_ANNOTATION.into(), message_file.to_string_lossy().into_owned()),
    ])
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
