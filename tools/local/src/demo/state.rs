//! Reads the demo's progress and addresses from its objects. No I/O.

use std::net::IpAddr;

use serde_json::Value;
use skiff_inspect::fields::{is_ready, items, text};

/// Requests go to at most this many addresses, however large the cluster is.
const MAX_ADDRESSES: usize = 6;

pub struct ReadyPod {
    pub name: String,
    host_ip: Option<IpAddr>,
}

/// The progress of the Deployment, or `None` if it is rolled out.
pub fn rollout(deployment: &Value) -> Option<String> {
    let number = |part: &str, field: &str| deployment[part][field].as_i64().unwrap_or(0);
    let (wanted, ready) = (number("spec", "replicas"), number("status", "readyReplicas"));
    let counts = [ready, number("status", "replicas"), number("status", "updatedReplicas")];
    let is_current = number("status", "observedGeneration") >= number("metadata", "generation");
    (!is_current || counts != [wanted; 3]).then(|| format!("the pods: {ready} of {wanted} ready"))
}

pub fn ready_pods(pods: &[Value]) -> Vec<ReadyPod> {
    let is_serving = |pod: &&Value| {
        pod["metadata"]["labels"]["app"] == super::NAME
            && pod["metadata"]["deletionTimestamp"].is_null()
            && is_ready(pod)
    };
    let ready = pods.iter().filter(is_serving).map(|pod| ReadyPod {
        name: text(pod, &["metadata", "name"]).to_owned(),
        host_ip: text(pod, &["status", "hostIP"]).parse().ok(),
    });
    ready.collect()
}

pub fn node_port(service: &Value) -> Option<u16> {
    service["spec"]["ports"][0]["nodePort"].as_u64()?.try_into().ok()
}

/// The addresses of the pods' nodes, then those of the other ready nodes.
pub fn addresses(nodes: &[Value], pods: &[ReadyPod]) -> Vec<IpAddr> {
    let listed = nodes.iter().filter(|node| is_ready(node));
    let listed = listed.flat_map(|node| items(&node["status"]["addresses"]));
    let listed = listed.filter_map(|address| text(address, &["address"]).parse().ok());
    let mut addresses = Vec::new();
    for address in pods.iter().filter_map(|pod| pod.host_ip).chain(listed) {
        if addresses.len() < MAX_ADDRESSES && !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    addresses
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_rollout_is_pending_until_the_current_generation_is_ready() {
        let check = |observed: i64, updated: i64, ready: i64| {
            rollout(&json!({"metadata": {"generation": 2}, "spec": {"replicas": 3}, "status": {
                "observedGeneration": observed, "replicas": 3,
                "updatedReplicas": updated, "readyReplicas": ready}}))
        };
        assert_eq!(check(2, 3, 3), None);
        assert_eq!(check(2, 3, 1).as_deref(), Some("the pods: 1 of 3 ready"));
        assert!(check(1, 3, 3).is_some() && check(2, 2, 3).is_some());
    }
}
