//! A pod's status, made from its spec, what the runtime has, and what probes say. Pure.
//!
//! Phases, conditions, reasons and messages are upstream's (`pkg/kubelet/kubelet_pods.go`,
//! `pkg/kubelet/status/generate.go`), since controllers and people match on them.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::SystemTime;

use skiff_kit::bounded;
use skiff_proto::Timestamp;
use skiff_proto::model::{HostIp, Pod, PodStatus};
use skiff_proto::quota::peak;

use crate::pod::history::History;
use crate::pod::probes::Results;
use crate::pod::resize::{self, Resize};
use crate::pod::resources;
use crate::pod::restart::Anew;
use crate::ports::{ContainerState, Phase, SandboxState};

pub mod conditions;
pub mod container;
mod terminal;

pub struct Input<'a> {
    pub pod: &'a Pod,
    /// What was said last: transition times of unchanged conditions are kept.
    pub previous: &'a PodStatus,
    pub sandboxes: &'a [SandboxState],
    pub containers: &'a [ContainerState],
    pub history: &'a History,
    pub probes: &'a Results,
    /// Why a container does not start: reason and message by its name.
    pub waiting: &'a BTreeMap<String, Waiting>,
    /// Termination messages by container id.
    pub messages: &'a BTreeMap<String, String>,
    pub pod_ips: &'a [IpAddr],
    /// The node's, one a family.
    pub host_ips: &'a [IpAddr],
    /// The pod has failed as a whole: reason and message.
    pub failed: Option<&'a Waiting>,
    pub resize: &'a Resize,
    /// The pod was deleted and nothing of it runs any more.
    pub terminated: bool,
    pub now: SystemTime,
}

impl Input<'_> {
    fn anew(&self) -> Anew {
        Anew::of(self.pod, self.containers)
    }
}

const WAITING_MAX_BYTES: usize = 10 << 10;

/// A reason and its message, as a waiting container shows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Waiting {
    pub reason: String,
    pub message: String,
}

impl Waiting {
    /// A message may quote what an image or a registry said: of a long one the beginning is told.
    pub fn new(reason: &str, message: impl Into<String>) -> Self {
        let message = bounded::beginning(&message.into(), WAITING_MAX_BYTES).to_owned();
        Self { reason: reason.into(), message }
    }
}

pub fn pod_status(input: &Input<'_>) -> PodStatus {
    let mut status = input.previous.clone();
    let spec = &input.pod.spec;
    // A pod that the node has refused has no containers to tell of.
    let failed = input.failed.is_some() || input.previous.phase == "Failed";
    if !(failed && input.containers.is_empty() && input.previous.container_statuses.is_empty()) {
        status.init_container_statuses =
            spec.init_containers.iter().map(|c| container::status(input, c)).collect();
        status.container_statuses =
            spec.containers.iter().map(|c| container::status(input, c)).collect();
        status.ephemeral_container_statuses =
            spec.ephemeral_containers.iter().map(|c| container::status(input, c)).collect();
        let pod_level = spec.resources.as_ref().map(|pod| pod.requests.clone());
        status.allocated_resources = pod_level.unwrap_or_else(|| peak(spec, |r| &r.requests));
        status.resources = resize::actual_pod_level(input.pod, input.containers);
    }
    let was_over = input.previous.has_ended();
    // Who comes in a failed pod's place must not meet its containers, so it has failed once none runs.
    let runs = input.containers.iter().any(|container| container.phase == Phase::Running);
    let failed = input.failed.filter(|_| was_over || !runs);
    status.phase = match failed {
        Some(_) => "Failed".into(),
        // A finished pod stays finished, whatever becomes of its records.
        None if was_over => input.previous.phase.clone(),
        None => container::phase(input, &status).into(),
    };
    if !was_over && status.has_ended() {
        // The container statuses depend on the phase: in a finished pod none waits for a restart.
        return pod_status(&Input { previous: &status, ..*input });
    }
    if was_over && !runs {
        terminal::terminate_waiting_containers(spec, &mut status);
    }
    if let Some(failed) = failed {
        (status.reason, status.message) = (failed.reason.clone(), failed.message.clone());
    }
    let listed = |ips: &[IpAddr]| ips.iter().map(|ip| HostIp { ip: ip.to_string() }).collect();
    status.host_ips = listed(input.host_ips);
    status.host_ip = status.host_ips.first().map(|host| host.ip.clone()).unwrap_or_default();
    if !input.pod_ips.is_empty() {
        status.pod_ips = listed(input.pod_ips);
        status.pod_ip = status.pod_ips[0].ip.clone();
    }
    status.start_time = input.previous.start_time.or(Some(Timestamp::seconds(input.now)));
    status.qos_class = resources::qos(spec).name().into();
    status.observed_generation = input.pod.metadata.generation;
    let network = input.sandboxes.iter().any(|s| s.phase == Phase::Running)
        && (spec.host_network || !input.pod_ips.is_empty());
    conditions::update(&mut status, input, network);
    // Last, because the code above pairs statuses with the spec by position.
    status.container_statuses.sort_by(|a, b| a.name.cmp(&b.name));
    status.ephemeral_container_statuses.sort_by(|a, b| a.name.cmp(&b.name));
    status
}

#[cfg(test)]
mod tests;
