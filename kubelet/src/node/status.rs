//! The Node object's status. Pure; conditions, reasons and messages are upstream's.

use std::collections::{BTreeMap, BTreeSet};
use std::time::SystemTime;

use skiff_proto::model::{
    ContainerImage, DaemonEndpoint, NodeAddress, NodeDaemonEndpoints, NodeStatus, NodeSystemInfo,
};
use skiff_proto::node::conditions::{COMPONENT_FAILING, POLICY_UNAVAILABLE, Problems};
use skiff_proto::{Condition, Quantity, Timestamp};

use crate::config::Config;
use crate::config::eviction::Pressure;
use crate::host::capacity::{Machine, architecture};
use crate::ports::Image;

/// Also present only while it is true.
pub const LIMITS_UNAVAILABLE: &str = "ResourceLimitsUnavailable";
/// A node tells of its largest images only.
const MAX_IMAGES: usize = 50;
const MAX_NAMES_PER_IMAGE: usize = 5;

pub struct Input<'a> {
    pub config: &'a Config,
    pub machine: &'a Machine,
    pub pressure: BTreeSet<Pressure>,
    pub images: &'a [Image],
    pub runtime_version: &'a str,
    /// Attached ones that pods have, or may still have.
    pub volumes_in_use: Vec<String>,
    /// Why the runtime or the pod network does not work.
    pub not_ready: Option<String>,
    pub policy_error: Option<String>,
    pub limits_error: Option<String>,
    pub problems: Problems,
    pub previous: &'a NodeStatus,
    pub now: SystemTime,
}

pub fn node_status(input: &Input<'_>) -> NodeStatus {
    let Input { config, machine, .. } = input;
    let capacity = BTreeMap::from([
        ("cpu".to_owned(), Quantity::from_value(i64::from(machine.cpus))),
        ("memory".to_owned(), Quantity::from_bytes(machine.memory_bytes)),
        ("ephemeral-storage".to_owned(), Quantity::from_bytes(machine.disk_bytes)),
        ("pods".to_owned(), Quantity::from_value(i64::from(config.max_pods))),
    ]);
    let mut status = input.previous.clone();
    status.allocatable = capacity.clone();
    let allocatable = config.eviction.allocatable((*machine).into());
    status.allocatable.extend([
        ("cpu".to_owned(), Quantity::from_milli(allocatable.milli_cpu)),
        ("memory".to_owned(), Quantity::from_bytes(allocatable.memory_bytes)),
        ("ephemeral-storage".to_owned(), Quantity::from_bytes(allocatable.storage_bytes)),
    ]);
    status.capacity = capacity;
    status.features.insert("supplementalGroupsPolicy".into(), true);
    // Others give a node its external addresses.
    status.addresses.retain(|address| address.type_.starts_with("External"));
    let address = |type_: &str, address| NodeAddress { type_: type_.into(), address };
    let internal = config.node_ips().into_iter().map(|ip| address("InternalIP", ip.to_string()));
    let own: Vec<NodeAddress> =
        internal.chain([address("Hostname", config.node_name.clone())]).collect();
    status.addresses.splice(..0, own);
    status.daemon_endpoints =
        NodeDaemonEndpoints { kubelet_endpoint: DaemonEndpoint { port: config.node_port } };
    status.node_info = NodeSystemInfo {
        machine_id: machine.machine_id.clone(),
        system_uuid: machine.system_uuid.clone(),
        boot_id: machine.boot_id.clone(),
        kernel_version: machine.kernel_version.clone(),
        os_image: machine.os_image.clone(),
        container_runtime_version: input.runtime_version.to_owned(),
        kubelet_version: config.version.clone(),
        kube_proxy_version: config.version.clone(),
        operating_system: "linux".into(),
        architecture: architecture().into(),
    };
    status.images = images(input.images);
    status.volumes_in_use.clone_from(&input.volumes_in_use);
    status.conditions = conditions(input);
    status
}

fn images(images: &[Image]) -> Vec<ContainerImage> {
    let mut by_id: BTreeMap<&str, ContainerImage> = BTreeMap::new();
    for image in images {
        let size_bytes = i64::try_from(image.size_bytes).unwrap_or(i64::MAX);
        let entry = by_id
            .entry(&image.id)
            .or_insert_with(|| ContainerImage { names: Vec::new(), size_bytes });
        for name in [&image.repo_digest, &image.reference] {
            if !name.is_empty() && !entry.names.contains(name) {
                entry.names.push(name.clone());
            }
        }
    }
    let mut list: Vec<ContainerImage> = by_id.into_values().collect();
    for image in &mut list {
        image.names.sort();
        image.names.truncate(MAX_NAMES_PER_IMAGE);
        // As upstream, digests come before tags.
        image.names.sort_by_key(|name| !name.contains('@'));
    }
    list.sort_by(|a, b| (b.size_bytes, &a.names).cmp(&(a.size_bytes, &b.names)));
    list.truncate(MAX_IMAGES);
    list
}

/// Heartbeat times stay as they were: a beat alone is no change, and the Lease carries it.
fn conditions(input: &Input<'_>) -> Vec<Condition> {
    let pressure = |pressure: Pressure, bad: (&str, &str), good: (&str, &str)| {
        let (type_, on) = (pressure.name(), input.pressure.contains(&pressure));
        let (reason, message) = if on { bad } else { good };
        condition(input, type_, on, reason, message)
    };
    let mut all = vec![
        pressure(
            Pressure::Memory,
            ("KubeletHasInsufficientMemory", "kubelet has insufficient memory available"),
            ("KubeletHasSufficientMemory", "kubelet has sufficient memory available"),
        ),
        pressure(
            Pressure::Disk,
            ("KubeletHasDiskPressure", "kubelet has disk pressure"),
            ("KubeletHasNoDiskPressure", "kubelet has no disk pressure"),
        ),
        pressure(
            Pressure::Pid,
            ("KubeletHasInsufficientPID", "kubelet has insufficient PID available"),
            ("KubeletHasSufficientPID", "kubelet has sufficient PID available"),
        ),
    ];
    if let Some(error) = &input.policy_error {
        all.push(condition(input, POLICY_UNAVAILABLE, true, "CannotEnforcePolicies", error));
    }
    if let Some(error) = &input.limits_error {
        all.push(condition(input, LIMITS_UNAVAILABLE, true, "CgroupNotDelegated", error));
    }
    for (type_, message) in &input.problems {
        if all.iter().all(|known| known.type_ != *type_) {
            all.push(condition(input, type_, true, COMPONENT_FAILING, message));
        }
    }
    all.push(match &input.not_ready {
        None => condition(input, "Ready", true, "KubeletReady", "kubelet is posting ready status"),
        Some(why) => condition(input, "Ready", false, "KubeletNotReady", why),
    });
    all
}

/// The conditions that report a failing component.
pub fn failures(status: &NodeStatus) -> impl Iterator<Item = &Condition> {
    let all = status.conditions.iter();
    all.filter(|known| known.reason == COMPONENT_FAILING || known.type_ == POLICY_UNAVAILABLE)
}

fn condition(input: &Input<'_>, type_: &str, on: bool, reason: &str, message: &str) -> Condition {
    let known = input.previous.conditions.iter().find(|c| c.type_ == type_);
    let status = if on { "True" } else { "False" };
    let now = Timestamp::seconds(input.now);
    let same = known.filter(|c| c.status == status);
    Condition {
        type_: type_.into(),
        status: status.into(),
        reason: reason.into(),
        message: message.into(),
        last_transition_time: same.and_then(|c| c.last_transition_time).or(Some(now)),
        last_heartbeat_time: same.and_then(|c| c.last_heartbeat_time).or(Some(now)),
        ..Default::default()
    }
}

/// The same with fresh heartbeat times, for the report that is due even without a change.
pub fn beat(mut status: NodeStatus, now: SystemTime) -> NodeStatus {
    for condition in &mut status.conditions {
        if condition.last_heartbeat_time.is_some() {
            condition.last_heartbeat_time = Some(Timestamp::seconds(now));
        }
    }
    status
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn input<'a>(config: &'a Config, machine: &'a Machine, previous: &'a NodeStatus) -> Input<'a> {
        Input {
            config,
            machine,
            pressure: BTreeSet::new(),
            images: &[],
            runtime_version: "containerd://1.6.20",
            volumes_in_use: Vec::new(),
            not_ready: None,
            policy_error: None,
            limits_error: None,
            problems: Problems::new(),
            previous,
            now: SystemTime::UNIX_EPOCH,
        }
    }

    fn shown(status: &NodeStatus) -> Vec<String> {
        status.conditions.iter().map(|c| format!("{}={} {}", c.type_, c.status, c.reason)).collect()
    }

    #[test]
    fn a_well_node_and_one_under_pressure() {
        let (config, machine, previous) = (
            Config::new("n", [10, 0, 0, 1].into()),
            Machine { cpus: 2, memory_bytes: 1 << 30, ..Default::default() },
            NodeStatus::default(),
        );
        let mut input = input(&config, &machine, &previous);
        let well = node_status(&input);
        assert_eq!(
            shown(&well),
            [
                "MemoryPressure=False KubeletHasSufficientMemory",
                "DiskPressure=False KubeletHasNoDiskPressure",
                "PIDPressure=False KubeletHasSufficientPID",
                "Ready=True KubeletReady",
            ]
        );
        assert_eq!(well.capacity["memory"].to_string(), "1Gi");
        assert_eq!(well.allocatable["memory"].to_string(), "924Mi");
        input.pressure.insert(Pressure::Disk);
        input.not_ready = Some("container runtime network not ready: x".into());
        let bad = shown(&node_status(&input));
        assert_eq!(bad[1], "DiskPressure=True KubeletHasDiskPressure");
        assert_eq!(bad[3], "Ready=False KubeletNotReady");
        input.policy_error = Some("no nft".into());
        assert_eq!(
            shown(&node_status(&input))[3],
            "NetworkPolicyUnavailable=True CannotEnforcePolicies"
        );
    }

    #[test]
    fn time_alone_changes_nothing() {
        let (config, machine) = (Config::new("n", [10, 0, 0, 1].into()), Machine::default());
        let first = node_status(&input(&config, &machine, &NodeStatus::default()));
        let mut later = input(&config, &machine, &first);
        later.now += Duration::from_secs(60);
        assert_eq!(node_status(&later), first);
        assert_ne!(beat(first.clone(), later.now), first);
    }
}
