//! A pod as it is: phase, conditions, container states.

use std::collections::BTreeMap;

use super::ResourceRequirements;
use crate::meta::Condition;
use crate::quantity::Quantity;
use crate::timestamp::Timestamp;

model! {
    PodStatus {
        /// `Pending`, `Running`, `Succeeded`, `Failed` or `Unknown`.
        phase: String,
        conditions: Vec<Condition>,
        message: String,
        reason: String,
        #[serde(rename = "hostIP")] host_ip: String,
        #[serde(rename = "hostIPs")] host_ips: Vec<HostIp>,
        #[serde(rename = "podIP")] pod_ip: String,
        #[serde(rename = "podIPs")] pod_ips: Vec<HostIp>,
        start_time: Option<Timestamp>,
        init_container_statuses: Vec<ContainerStatus>,
        container_statuses: Vec<ContainerStatus>,
        ephemeral_container_statuses: Vec<ContainerStatus>,
        qos_class: String,
        nominated_node_name: String,
        observed_generation: i64,
        /// The pod-level requests that the node has reserved.
        allocated_resources: BTreeMap<String, Quantity>,
        /// The pod-level resources that are in effect.
        resources: Option<ResourceRequirements>,
        resource_claim_statuses: Vec<PodResourceClaimStatus>,
        extended_resource_claim_status: Option<Box<ExtendedResourceClaimStatus>>,
    }
    /// The claim that was created from a template. Without a name, none is needed.
    PodResourceClaimStatus [name: String] { resource_claim_name: String }
    /// The claim that the scheduler created for the pod's extended resources.
    ExtendedResourceClaimStatus [resource_claim_name: String, request_mappings: Vec<RequestMapping>] {}
    RequestMapping [container_name: String, resource_name: String, request_name: String] {}
    ResourceStatus [name: String] { resources: Vec<ResourceHealth> }
    ResourceHealth [#[serde(rename = "resourceID")] resource_id: String] { health: String, message: String }
    HostIp [ip: String] {}
    ContainerStateTerminated [exit_code: i32] {
        signal: i32,
        reason: String,
        message: String,
        started_at: Option<Timestamp>,
        finished_at: Option<Timestamp>,
        #[serde(rename = "containerID")] container_id: String,
    }
    ContainerStateRunning { started_at: Option<Timestamp> }
    ContainerStateWaiting { reason: String, message: String }
    /// At most one is there.
    ContainerStateStatus {
        waiting: Option<ContainerStateWaiting>,
        running: Option<ContainerStateRunning>,
        terminated: Option<ContainerStateTerminated>,
    }
    VolumeMountStatus [name: String, mount_path: String] {
        read_only: bool,
        /// `Enabled` or `Disabled` for a read-only mount.
        recursive_read_only: String,
    }
    ContainerStatus [
        name: String,
        /// Upstream writes an empty state as `{}`.
        state: ContainerStateStatus,
        last_state: ContainerStateStatus,
        ready: bool,
        restart_count: i32,
        image: String,
        #[serde(rename = "imageID")] image_id: String,
    ] {
        #[serde(rename = "containerID")] container_id: String,
        started: Option<bool>,
        volume_mounts: Vec<VolumeMountStatus>,
        /// What the node has set aside for it.
        allocated_resources: BTreeMap<String, Quantity>,
        /// What it runs with.
        resources: Option<ResourceRequirements>,
        user: Option<ContainerUser>,
        allocated_resources_status: Vec<ResourceStatus>,
    }
    /// The identity that the container's first process started with.
    ContainerUser [linux: LinuxContainerUser] {}
    LinuxContainerUser [uid: i64, gid: i64] { supplemental_groups: Vec<i64> }
}

/// True if a pod in this phase has ended, so that none of its containers will run again.
pub fn is_terminal_phase(phase: &str) -> bool {
    matches!(phase, "Succeeded" | "Failed")
}

impl PodStatus {
    pub fn has_ended(&self) -> bool {
        is_terminal_phase(&self.phase)
    }

    pub fn is_ready(&self) -> bool {
        self.conditions.iter().any(Condition::is_ready)
    }
}
