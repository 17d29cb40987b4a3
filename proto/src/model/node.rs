//! Node.

use std::collections::BTreeMap;

use crate::meta::{Condition, ObjectMeta};
use crate::node::conditions::INGRESS_UNAVAILABLE;
use crate::quantity::Quantity;
use crate::timestamp::Timestamp;

model! {
    Node { metadata: ObjectMeta, spec: NodeSpec, status: NodeStatus }
    NodeSpec {
        #[serde(rename = "podCIDR")] pod_cidr: String,
        #[serde(rename = "podCIDRs")] pod_cidrs: Vec<String>,
        #[serde(rename = "providerID")] provider_id: String,
        taints: Vec<Taint>,
        unschedulable: bool,
    }
    /// `effect` is `NoSchedule`, `PreferNoSchedule` or `NoExecute`.
    Taint [key: String, effect: String] { value: String, time_added: Option<Timestamp> }
    NodeStatus [daemon_endpoints: NodeDaemonEndpoints] {
        capacity: BTreeMap<String, Quantity>,
        allocatable: BTreeMap<String, Quantity>,
        conditions: Vec<Condition>,
        addresses: Vec<NodeAddress>,
        node_info: NodeSystemInfo,
        images: Vec<ContainerImage>,
        /// Attached volumes that are mounted, or may be: they must not be detached.
        volumes_in_use: Vec<String>,
        features: BTreeMap<String, bool>,
    }
    /// `type` is `InternalIP`, `Hostname`, `ExternalIP`, ...
    NodeAddress [#[serde(rename = "type")] type_: String, address: String] {}
    NodeDaemonEndpoints [kubelet_endpoint: DaemonEndpoint] {}
    DaemonEndpoint [#[serde(rename = "Port")] port: u16] {}
    NodeSystemInfo [
        #[serde(rename = "machineID")] machine_id: String,
        #[serde(rename = "systemUUID")] system_uuid: String,
        #[serde(rename = "bootID")] boot_id: String,
        kernel_version: String,
        os_image: String,
        container_runtime_version: String,
        kubelet_version: String,
        kube_proxy_version: String,
        operating_system: String,
        architecture: String,
    ] {}
    ContainerImage [names: Vec<String>] { size_bytes: i64 }
}

/// The annotation with the hash of the key by which a node's machine is known: no other takes its name.
pub const MACHINE_KEY: &str = "skiff.io/key";
/// Where a machine that joined says whose certificates it has, by the hash of the authority's key.
pub const AUTHORITY_KEY: &str = "skiff.io/authority";
/// Where a node says at which TCP ports its ingress listens, with spaces between: no Service and no pod takes them.
pub const INGRESS_PORTS: &str = "skiff.io/ingress-ports";
/// The annotation in which a node reports that its host's firewall blocks pods.
pub const FIREWALL_WARNING: &str = "skiff.dev/firewall-warning";
/// The annotation in which a node reports the sysctls that its service proxy cannot set.
pub const SYSCTL_WARNING: &str = "skiff.dev/sysctl-warning";
/// The annotation in which a node reports a fault of its pod network that it cannot repair.
pub const NETWORK_WARNING: &str = "skiff.dev/network-warning";
/// The annotation in which a node publishes its WireGuard public key.
pub const WIREGUARD_KEY: &str = "skiff.dev/wireguard-public-key";
/// The taint of a node that the cluster autoscaler is about to delete.
pub const TO_BE_DELETED_TAINT: &str = "ToBeDeletedByClusterAutoscaler";
/// A namespace whose pods may use other addresses than their own has this label and value.
pub const POD_ROUTING_LABEL: (&str, &str) = ("skiff.dev/pod-routing", "allowed");
/// The label and the taint of the nodes of `skiff simulate`.
pub const SIMULATED: &str = "skiff.io/simulated";
/// The TTL, or IPv6 hop limit, of the ingress's connections to pods. Masqueraded traffic has the same source address,
/// but forwarding lowers its TTL, so NetworkPolicies can distinguish the two (as in RFC 5082).
pub const INGRESS_TTL: u8 = 255;
/// The UDP port at which every node takes packets for its pods out of the VXLAN tunnel.
pub const TUNNEL_PORT: u16 = 8472;
/// The UDP port of the pod network's WireGuard backend.
pub const WIREGUARD_PORT: u16 = 51871;

impl Node {
    pub fn is_ready(&self) -> bool {
        self.status.conditions.iter().any(Condition::is_ready)
    }

    /// An administrator vouches that the machine is off: its pods and volumes may go elsewhere at
    /// once. Upstream: "Non-graceful node shutdown".
    pub fn is_out_of_service(&self) -> bool {
        let mut taints = self.spec.taints.iter();
        !self.is_ready() && taints.any(|taint| taint.key == "node.kubernetes.io/out-of-service")
    }

    /// True if the node is Ready, and runs an ingress that reports no failure.
    pub fn has_ready_ingress(&self) -> bool {
        let mut conditions = self.status.conditions.iter();
        self.is_ready()
            && self.ingress_ports().next().is_some()
            && !conditions.any(|one| one.type_ == INGRESS_UNAVAILABLE && one.status == "True")
    }

    pub fn ingress_ports(&self) -> impl Iterator<Item = u16> {
        let told = self.metadata.annotations.get(INGRESS_PORTS);
        told.into_iter()
            .flat_map(|ports| ports.split_whitespace())
            .filter_map(|port| port.parse().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::Node;

    #[test]
    fn a_port_that_is_none_leaves_the_node_readable() {
        for (port, read) in [(10250, 10250), (0, 0), (-1, 0), (70000, 0)] {
            let json = format!(
                r#"{{"status":{{"daemonEndpoints":{{"kubeletEndpoint":{{"Port":{port}}}}}}}}}"#
            );
            let node: Node = serde_json::from_str(&json).expect("a node");
            assert_eq!(node.status.daemon_endpoints.kubelet_endpoint.port, read);
        }
    }
}
