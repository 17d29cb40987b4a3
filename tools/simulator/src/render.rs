//! The objects and patches that a simulated kubelet sends.

use serde_json::{Value, json};
use skiff_proto::Timestamp;
use skiff_proto::model::{Container, Pod, SIMULATED};

use crate::Config;
use crate::plan::State;

pub const LEASE_NAMESPACE: &str = "kube-node-lease";
const LEASE_SECONDS: u32 = 40;

pub fn node(config: &Config, name: &str, version: &str, now: Timestamp) -> Value {
    let labels = json!({
        SIMULATED: "true",
        "kubernetes.io/hostname": name,
        "kubernetes.io/os": "linux",
        "kubernetes.io/arch": "amd64",
        "node.kubernetes.io/exclude-from-external-load-balancers": "true",
    });
    json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name, "labels": labels},
        "spec": {"taints": taints(config, &[])}, "status": node_status(config, version, now, true)})
}

/// `existing` with the simulator's taint added or removed.
pub fn taints(config: &Config, existing: &[Value]) -> Vec<Value> {
    let own =
        config.taint.then(|| json!({"key": SIMULATED, "value": "true", "effect": "NoSchedule"}));
    own.into_iter().chain(existing.iter().filter(|t| t["key"] != SIMULATED).cloned()).collect()
}

/// It has no address, so that real nodes add no route to it and API servers never connect to it.
pub fn node_status(config: &Config, version: &str, now: Timestamp, becomes_ready: bool) -> Value {
    let capacity = json!({"cpu": "32", "memory": "256Gi", "ephemeral-storage": "1Ti",
        "pods": config.pods_per_node.to_string()});
    let conditions = [
        ("MemoryPressure", "False", "KubeletHasSufficientMemory"),
        ("DiskPressure", "False", "KubeletHasNoDiskPressure"),
        ("PIDPressure", "False", "KubeletHasSufficientPID"),
        ("Ready", "True", "KubeletReady"),
    ];
    let conditions = conditions.map(|(type_, status, reason)| {
        let mut condition = json!({"type": type_, "status": status, "reason": reason,
            "message": "the node is simulated", "lastHeartbeatTime": now});
        if becomes_ready {
            condition["lastTransitionTime"] = json!(now);
        }
        condition
    });
    json!({"capacity": capacity, "allocatable": capacity, "conditions": conditions,
        "nodeInfo": {"kubeletVersion": version, "containerRuntimeVersion": "simulated://1",
            "operatingSystem": "linux", "architecture": "amd64"}})
}

/// An empty `resource_version` is for a new Lease.
pub fn lease(node: &str, node_uid: &str, resource_version: &str, now: Timestamp) -> Value {
    let owner = json!({"apiVersion": "v1", "kind": "Node", "name": node, "uid": node_uid});
    json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {"name": node, "namespace": LEASE_NAMESPACE,
            "resourceVersion": resource_version, "ownerReferences": [owner]},
        "spec": {"holderIdentity": node, "leaseDurationSeconds": LEASE_SECONDS, "renewTime": now}})
}

/// A strategic merge patch. With the UID, it cannot change a newer pod of the same name. `ips` is
/// empty if the pod gets no new address.
pub fn pod_status(pod: &Pod, state: State, ips: &[String], now: Timestamp) -> Value {
    let started = pod.status.start_time.unwrap_or(now);
    let (phase, exit_code) = match state {
        State::Running { .. } => ("Running", None),
        State::Succeeded => ("Succeeded", Some(0)),
        State::Killed => ("Failed", Some(143)),
    };
    let container = |container: &Container, exit_code: Option<i32>, ready: bool| {
        let state = match exit_code {
            None => json!({"running": {"startedAt": started}}),
            Some(code) => json!({"terminated": {"exitCode": code, "startedAt": started,
                "finishedAt": now, "reason": if code == 0 { "Completed" } else { "Error" }}}),
        };
        json!({"name": container.name, "image": container.image, "imageID": "", "state": state,
            "ready": ready, "started": exit_code.is_none(), "restartCount": 0})
    };
    let runs = exit_code.is_none();
    let main = |spec: &Container| container(spec, exit_code, runs);
    let init = |spec: &Container| match &*spec.restart_policy {
        "Always" => main(spec),
        _ => container(spec, Some(0), true),
    };
    let conditions = [
        ("PodReadyToStartContainers", runs),
        ("Initialized", true),
        ("ContainersReady", runs),
        ("Ready", state == State::Running { ready: true }),
    ];
    let conditions = conditions.map(|(type_, holds)| {
        let status = if holds { "True" } else { "False" };
        let same = pod.status.conditions.iter().find(|c| c.type_ == type_ && c.status == status);
        let since = same.and_then(|condition| condition.last_transition_time).unwrap_or(now);
        json!({"type": type_, "status": status, "lastTransitionTime": since})
    });
    let mut status = json!({"phase": phase, "startTime": started, "conditions": conditions,
        "containerStatuses": pod.spec.containers.iter().map(main).collect::<Value>()});
    if !pod.spec.init_containers.is_empty() {
        status["initContainerStatuses"] = pod.spec.init_containers.iter().map(init).collect();
    }
    if let Some(first) = ips.first() {
        status["podIP"] = json!(first);
        status["podIPs"] = ips.iter().map(|ip| json!({"ip": ip})).collect();
    }
    let mut patch = json!({"metadata": {"uid": pod.metadata.uid}});
    patch["status"] = status;
    patch
}
