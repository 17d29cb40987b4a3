//! Sandboxes and containers as CRI messages. They come from records, because agents such as Inspektor
//! Gadget block a shim while they look up the container that it creates.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use skiff_proto::model::{Container, Pod};
use skiff_proto::value::items;
use tonic::Status;

use super::{Cri, api, oci, unique};
use crate::pod::source::SOURCE;
use crate::ports::{ContainerState, InventoryEntry, Phase, RuntimeError, SandboxState};
use crate::runtime::labels;

type Map = HashMap<String, String>;

impl Cri {
    pub(super) async fn list_sandboxes(
        &self,
        request: api::ListPodSandboxRequest,
    ) -> Result<api::ListPodSandboxResponse, Status> {
        let filter = request.filter.unwrap_or_default();
        let (states, _) = self.runtime.recorded_state(None).await?;
        let inventory = self.runtime.inventory().await?;
        let items = states.iter().filter_map(|state| {
            Some(self.sandbox(state, inventory.iter().find(|entry| entry.id == state.id)?))
        });
        let items = items.filter(|item| {
            item.id.starts_with(&filter.id)
                && filter.state.is_none_or(|wanted| wanted.state == item.state)
                && selects(&filter.label_selector, &item.labels)
        });
        Ok(api::ListPodSandboxResponse { items: items.collect() })
    }

    pub(super) async fn sandbox_status(
        &self,
        request: api::IdRequest,
    ) -> Result<api::PodSandboxStatusResponse, Status> {
        let entry = self.resolve("sandbox", &request.id).await?;
        let (states, _) =
            self.runtime.recorded_state(request.verbose.then_some(entry.id.as_str())).await?;
        let state = states.iter().find(|state| state.id == entry.id);
        let state = state.ok_or(RuntimeError::NotFound { kind: "sandbox", id: request.id })?;
        let has_network = state.phase == Phase::Running && state.network_namespace.is_some();
        let worker = self.workers.get(&state.pod.uid).filter(|_| has_network);
        let ips = worker.map(|worker| worker.in_api.borrow().status.pod_ips.clone());
        let mut ips = ips.into_iter().flatten().map(|entry| api::PodIp { ip: entry.ip });
        let (item, ip) = (self.sandbox(state, &entry), ips.next().unwrap_or_default().ip);
        let (spec, pod) = (self.runtime.oci_spec(&state.id).await?, self.pod(&state.pod.uid));
        let options = Some(oci::namespaces(&spec, pod.spec.share_process_namespace == Some(true)));
        let config = json!({
            "metadata": item.metadata, "labels": item.labels, "annotations": item.annotations,
            "hostname": spec["hostname"], "log_directory": self.config.pod_log_dir(&state.pod).to_str(),
            "port_mappings": Vec::from_iter(pod.spec.containers.iter().flat_map(|c| &c.ports).map(|port| {
                json!({"container_port": port.container_port, "host_port": port.host_port, "host_ip": port.host_ip,
                    "protocol": (["TCP", "UDP", "SCTP"].iter().position(|name| *name == port.protocol))})
            })),
            "linux": {"cgroup_parent": entry.cgroup, "security_context":
                {"namespace_options": options, "privileged": containers(&pod).any(is_privileged)}},
        });
        let status = Some(api::PodSandboxStatus {
            linux: Some(api::LinuxSandbox { namespaces: Some(api::Namespaces { options }) }),
            id: item.id,
            metadata: item.metadata,
            state: item.state,
            created_at: item.created_at,
            network: Some(api::PodSandboxNetworkStatus { ip, additional_ips: ips.collect() }),
            labels: item.labels,
            annotations: item.annotations,
            runtime_handler: item.runtime_handler,
        });
        let info = info(request.verbose, &state.id, state.pid, &spec, &config);
        Ok(api::PodSandboxStatusResponse { status, info })
    }

    pub(super) async fn list_containers(
        &self,
        request: api::ListContainersRequest,
    ) -> Result<api::ListContainersResponse, Status> {
        let filter = request.filter.unwrap_or_default();
        let (_, states) = self.runtime.recorded_state(None).await?;
        let containers = states.iter().map(|state| container(state, &self.pod(&state.pod.uid)));
        let containers = containers.filter(|item| {
            item.id.starts_with(&filter.id)
                && item.pod_sandbox_id.starts_with(&filter.pod_sandbox_id)
                && filter.state.is_none_or(|wanted| wanted.state == item.state)
                && selects(&filter.label_selector, &item.labels)
        });
        Ok(api::ListContainersResponse { containers: containers.collect() })
    }

    pub(super) async fn container_status(
        &self,
        request: api::IdRequest,
    ) -> Result<api::ContainerStatusResponse, Status> {
        let entry = self.resolve("container", &request.id).await?;
        let (_, states) =
            self.runtime.recorded_state(request.verbose.then_some(entry.id.as_str())).await?;
        let state = states.iter().find(|state| state.id == entry.id);
        let state = state.ok_or(RuntimeError::NotFound { kind: "container", id: request.id })?;
        let (spec, pod) = (self.runtime.oci_spec(&state.id).await?, self.pod(&state.pod.uid));
        let item = container(state, &pod);
        let mounts: Vec<_> = items(&spec["mounts"]).iter().filter_map(oci::mount).collect();
        let config = container_config(state, &item, &mounts, &spec, &pod);
        let reason = state.exit_code.map_or("", |_| state.exit_reason());
        let status = Some(api::ContainerStatus {
            id: item.id,
            metadata: item.metadata,
            state: item.state,
            created_at: item.created_at,
            started_at: state.started_at.map_or(0, nanos),
            finished_at: state.finished_at.map_or(0, nanos),
            exit_code: state.exit_code.unwrap_or(0),
            image: item.image.map(|spec| api::ImageSpec { image: state.image.clone(), ..spec }),
            image_ref: state.image_id.clone(),
            reason: reason.into(),
            labels: item.labels,
            annotations: item.annotations,
            mounts,
            resources: Some(api::ContainerResources { linux: Some(oci::resources(&spec)) }),
            user: Some(api::ContainerUser { linux: Some(oci::user(&spec)) }),
            log_path: state.log_path.display().to_string(),
        });
        let info = info(request.verbose, &state.sandbox_id, state.pid, &spec, &config);
        Ok(api::ContainerStatusResponse { status, info })
    }

    /// Finds a `sandbox` or a `container` by a prefix of its ID.
    pub(super) async fn resolve(
        &self,
        kind: &'static str,
        prefix: &str,
    ) -> Result<InventoryEntry, Status> {
        let mut all = self.runtime.inventory().await?;
        all.retain(|e| e.id.starts_with(prefix) && e.container.is_some() == (kind == "container"));
        Ok(unique(prefix, all)?.ok_or(RuntimeError::NotFound { kind, id: prefix.into() })?)
    }

    /// It is empty if the kubelet does not know the pod yet, or no longer does.
    fn pod(&self, uid: &str) -> Arc<Pod> {
        self.workers.get(uid).map(|worker| worker.desired.borrow().pod.clone()).unwrap_or_default()
    }

    fn sandbox(&self, state: &SandboxState, entry: &InventoryEntry) -> api::PodSandbox {
        let crate::ports::PodRef { namespace, name, uid } = state.pod.clone();
        let (mut pod, attempt) = (self.pod(&uid).metadata.clone(), state.attempt);
        pod.annotations.entry(SOURCE.into()).or_insert_with(|| "api".into());
        api::PodSandbox {
            id: state.id.clone(),
            metadata: Some(api::PodSandboxMetadata { name, uid, namespace, attempt }),
            // 0 is SANDBOX_READY.
            state: i32::from(state.phase != Phase::Running),
            created_at: nanos(state.created_at),
            labels: pod.labels.into_iter().chain(labels::kubernetes(&state.pod, None)).collect(),
            annotations: pod.annotations.into_iter().collect(),
            runtime_handler: entry.handler.clone(),
        }
    }
}

fn containers(pod: &Pod) -> impl Iterator<Item = &Container> {
    let spec = &pod.spec;
    spec.init_containers.iter().chain(&spec.containers).chain(&spec.ephemeral_containers)
}

fn is_privileged(container: &Container) -> bool {
    container.security_context.as_ref().is_some_and(|context| context.privileged == Some(true))
}

fn container(state: &ContainerState, pod: &Pod) -> api::Container {
    let digest = state.image_id.rsplit('@').next().unwrap_or_default();
    let own = containers(pod).find(|container| container.name == state.name);
    let grace = pod.spec.termination_grace_period_seconds;
    let annotations = [
        ("container.restartCount", Some(state.attempt.to_string())),
        (
            "container.ports",
            own.filter(|c| !c.ports.is_empty()).map(|c| json!(c.ports).to_string()),
        ),
        ("container.terminationMessagePath", own.map(|c| c.termination_message_path.clone())),
        ("container.terminationMessagePolicy", own.map(|c| c.termination_message_policy.clone())),
        ("pod.terminationGracePeriod", grace.map(|seconds| seconds.to_string())),
    ];
    let annotations =
        annotations.map(|(key, value)| Some((format!("io.kubernetes.{key}"), value?)));
    api::Container {
        id: state.id.clone(),
        pod_sandbox_id: state.sandbox_id.clone(),
        metadata: Some(api::ContainerMetadata { name: state.name.clone(), attempt: state.attempt }),
        image: Some(api::ImageSpec {
            image: digest.into(),
            user_specified_image: state.image.clone(),
        }),
        image_ref: digest.into(),
        state: match state.phase {
            Phase::Created => 0,
            Phase::Running => 1,
            Phase::Exited => 2,
            Phase::Unknown => 3,
        },
        created_at: nanos(state.created_at),
        labels: labels::kubernetes(&state.pod, Some(&state.name)),
        annotations: annotations.into_iter().flatten().collect(),
    }
}

/// The `ContainerConfig` with which a kubelet would have requested this container.
fn container_config(
    state: &ContainerState,
    item: &api::Container,
    mounts: &[api::Mount],
    spec: &Value,
    pod: &Pod,
) -> Value {
    let own = containers(pod).find(|container| container.name == state.name);
    let (process, linux) = (&spec["process"], &spec["linux"]);
    let env = items(&process["env"]).iter().filter_map(|pair| pair.as_str()?.split_once('='));
    let capabilities = own.and_then(|c| c.security_context.as_ref()?.capabilities.as_ref());
    let security = json!({
        "privileged": own.map_or(linux["maskedPaths"].is_null(), is_privileged),
        "capabilities": capabilities.map(|c| json!({"add_capabilities": c.add, "drop_capabilities": c.drop})),
        "namespace_options": oci::namespaces(spec, pod.spec.share_process_namespace == Some(true)),
        "run_as_user": {"value": process["user"]["uid"]}, "run_as_group": {"value": process["user"]["gid"]},
        "readonly_rootfs": spec["root"]["readonly"], "no_new_privs": process["noNewPrivileges"],
        "masked_paths": linux["maskedPaths"], "readonly_paths": linux["readonlyPaths"],
        // 1 is Unconfined.
        "seccomp": linux["seccomp"].is_null().then(|| json!({"profile_type": 1})),
    });
    json!({
        "metadata": item.metadata, "image": item.image, "labels": item.labels, "annotations": item.annotations,
        "command": own.map(|c| &c.command), "args": own.map(|c| &c.args), "mounts": mounts,
        "envs": Vec::from_iter(env.map(|(key, value)| json!({"key": key, "value": value}))),
        "log_path": format!("{}/{}.log", state.name, state.attempt),
        "linux": {"resources": oci::resources(spec), "security_context": security},
    })
}

/// The verbose part of a status, with the keys that containerd uses.
fn info(verbose: bool, sandbox: &str, pid: Option<u32>, spec: &Value, config: &Value) -> Map {
    let pid = pid.unwrap_or(0);
    let info = || json!({"sandboxID": sandbox, "pid": pid, "runtimeSpec": spec, "config": config});
    verbose.then(|| ("info".into(), info().to_string())).into_iter().collect()
}

fn selects(selector: &Map, labels: &Map) -> bool {
    selector.iter().all(|(key, value)| labels.get(key) == Some(value))
}

pub(super) fn nanos(time: SystemTime) -> i64 {
    time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_nanos() as i64)
}
