//! What a pod requests from the CNI plugins.

use skiff_proto::Quantity;
use skiff_proto::model::{ContainerPort, Pod};
use skiff_proto::resolv_conf::uses_cluster_dns;

use super::source::is_static;
use crate::ports::{Bandwidth, CapabilityArgs, PodRef, PortMapping};

/// A pod's bandwidth, as upstream bounds it.
const RATE_MIN_BITS: u64 = 1000;
const RATE_MAX_BITS: u64 = 1_000_000_000_000_000;

/// What the network knows a sandbox by: it needs its namespace before the runtime has an id for it.
pub fn network_key(pod: &PodRef, attempt: u32) -> String {
    format!("{}-{attempt}", pod.uid)
}

/// True if this sandbox must not start while the node has no cluster DNS. Pods that have run before
/// do start, and so do static and `hostNetwork` pods, which may be needed for the repair.
pub fn waits_for_dns(pod: &Pod, attempt: u32) -> bool {
    let is_new = attempt == 0 && pod.status.phase != "Running";
    is_new && !pod.spec.host_network && !is_static(pod) && uses_cluster_dns(&pod.spec)
}

/// Of an annotation; for the one who wrote it, in upstream's words.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{annotation} {value:?}: {why}")]
pub struct BandwidthError {
    annotation: String,
    value: String,
    why: &'static str,
}

/// What a pod wants of its network.
pub fn capability_args(pod: &Pod) -> Result<CapabilityArgs, BandwidthError> {
    Ok(CapabilityArgs {
        port_mappings: host_ports(pod),
        bandwidth: bandwidth(pod)?,
        user_namespace: None,
        ips: Vec::new(),
    })
}

/// Bounds and words are upstream's (`pkg/util/bandwidth`).
fn bandwidth(pod: &Pod) -> Result<Option<Bandwidth>, BandwidthError> {
    let rate = |direction: &str| {
        let annotation = format!("kubernetes.io/{direction}-bandwidth");
        let Some(text) = pod.metadata.annotations.get(&annotation) else { return Ok(None) };
        let wrong =
            |why| BandwidthError { annotation: annotation.clone(), value: text.clone(), why };
        let quantity = Quantity::parse(text);
        let quantity =
            quantity.ok_or_else(|| wrong("quantities must match 10M, 1G and the like"))?;
        match u64::try_from(quantity.value()).unwrap_or(0) {
            rate if rate < RATE_MIN_BITS => Err(wrong("resource is unreasonably small (< 1kbit)")),
            rate if rate > RATE_MAX_BITS => Err(wrong("resource is unreasonably large (> 1Pbit)")),
            rate => Ok(Some(rate)),
        }
    };
    let (ingress, egress) = (rate("ingress")?, rate("egress")?);
    let burst = |rate: Option<u64>| rate.map_or(0, |_| u64::from(u32::MAX));
    let limited = ingress.is_some() || egress.is_some();
    Ok(limited.then(|| Bandwidth {
        ingress_rate: ingress.unwrap_or(0),
        ingress_burst: burst(ingress),
        egress_rate: egress.unwrap_or(0),
        egress_burst: burst(egress),
    }))
}

/// The node's ports that the pod asks for. One of the host's own network has them by itself.
pub fn host_ports(pod: &Pod) -> Vec<PortMapping> {
    if pod.spec.host_network {
        return Vec::new();
    }
    let sidecars = pod.spec.init_containers.iter().filter(|c| c.restart_policy == "Always");
    let asked = pod.spec.containers.iter().chain(sidecars).flat_map(|c| &c.ports);
    let asked = asked.filter(|p| p.host_port != 0);
    let mapping = |port: &ContainerPort| PortMapping {
        host_port: port.host_port,
        container_port: port.container_port,
        protocol: match port.protocol.as_str() {
            "" => "tcp".to_owned(),
            other => other.to_ascii_lowercase(),
        },
        host_ip: port.host_ip.clone(),
    };
    asked.map(mapping).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(annotations: serde_json::Value, expect: &str) {
        let pod = serde_json::json!({"metadata": {"name": "p", "annotations": annotations}});
        let pod: Pod = serde_json::from_value(pod).expect("a pod");
        let got = match bandwidth(&pod) {
            Ok(None) => "none".to_owned(),
            Ok(Some(b)) => format!(
                "in {} {}, out {} {}",
                b.ingress_rate, b.ingress_burst, b.egress_rate, b.egress_burst
            ),
            Err(why) => why.to_string(),
        };
        assert_eq!(got, expect);
    }

    #[test]
    fn bandwidth_is_what_the_annotations_say() {
        check(serde_json::json!({}), "none");
        let (ingress, egress) =
            ("kubernetes.io/ingress-bandwidth", "kubernetes.io/egress-bandwidth");
        check(serde_json::json!({ingress: "10M"}), "in 10000000 4294967295, out 0 0");
        check(serde_json::json!({egress: "1k"}), "in 0 0, out 1000 4294967295");
        check(
            serde_json::json!({ingress: "999"}),
            "kubernetes.io/ingress-bandwidth \"999\": resource is unreasonably small (< 1kbit)",
        );
        check(
            serde_json::json!({egress: "2P"}),
            "kubernetes.io/egress-bandwidth \"2P\": resource is unreasonably large (> 1Pbit)",
        );
        check(
            serde_json::json!({egress: "-1M"}),
            "kubernetes.io/egress-bandwidth \"-1M\": resource is unreasonably small (< 1kbit)",
        );
    }
}
