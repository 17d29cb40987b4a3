//! What the kubelet and the API server must agree on about static pods and their mirror pods.

use crate::model::{Pod, Referenced, references};

/// On a mirror pod: the UID of its static pod.
pub const MIRROR: &str = "kubernetes.io/config.mirror";

/// The UID of the static pod that a mirror pod stands for. Anyone who creates a pod can set it,
/// so it counts only together with the pod's namespace and name.
pub fn mirrored_uid(pod: &Pod) -> Option<&str> {
    pod.metadata.annotations.get(MIRROR).map(String::as_str)
}

/// The first resource that the pod refers to. Static and mirror pods must not refer to any,
/// because a node could otherwise grant itself access to it.
pub fn api_reference(pod: &Pod) -> Option<&'static str> {
    if let Some((kind, _)) = references(pod).first() {
        return Some(match kind {
            Referenced::ConfigMap => "configmaps",
            Referenced::Secret => "secrets",
            Referenced::Claim => "persistentvolumeclaims",
            Referenced::ServiceAccount => "serviceaccounts",
        });
    }
    let volumes = &pod.spec.volumes;
    let projected = || volumes.iter().flat_map(|v| &v.projected).flat_map(|p| &p.sources);
    let others = [
        (projected().any(|source| source.service_account_token.is_some()), "serviceaccounts"),
        (projected().any(|source| source.cluster_trust_bundle.is_some()), "clustertrustbundles"),
        (volumes.iter().any(|volume| volume.csi.is_some()), "csidrivers"),
        (!pod.spec.resource_claims.is_empty(), "resourceclaims"),
    ];
    others.into_iter().find_map(|(found, resource)| found.then_some(resource))
}
