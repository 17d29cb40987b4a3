//! What is read of a pod by those that look at all pods, and act on little of each.

use std::collections::BTreeMap;

use super::{ClaimVolume, ContainerPort, PodResourceClaim, PodStatus, Toleration};

model! {
    PodOutline { metadata: PodOutlineMeta, spec: PodOutlineSpec, status: PodStatus }
    PodOutlineMeta { deletion_grace_period_seconds: i64, annotations: BTreeMap<String, String> }
    PodOutlineSpec {
        node_name: String,
        hostname: String,
        subdomain: String,
        containers: Vec<ContainerOutline>,
        init_containers: Vec<ContainerOutline>,
        tolerations: Vec<Toleration>,
        volumes: Vec<VolumeOutline>,
        resource_claims: Vec<PodResourceClaim>,
    }
    ContainerOutline { restart_policy: String, ports: Vec<ContainerPort> }
    VolumeOutline {
        name: String,
        persistent_volume_claim: Option<ClaimVolume>,
        ephemeral: Option<EphemeralOutline>,
    }
    /// That it is there.
    EphemeralOutline {}
}
