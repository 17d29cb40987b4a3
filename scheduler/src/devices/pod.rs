//! What a pod asks of dynamic resource allocation.

use skiff_devices::extended::{self, Need};
use skiff_proto::ObjectKey;
use skiff_proto::device_claims::{ClaimName, extended_claim_name};
use skiff_proto::model::Pod;

#[derive(Debug, Clone, PartialEq)]
pub struct PodDevices {
    pub claims: Vec<PodDeviceClaim>,
    /// True while a claim is still to be created from its template.
    pub awaits_claims: bool,
    /// Its extended resources, which come from a DeviceClass or from a device plugin.
    pub needs: Vec<Need>,
    /// The claim for those resources, which may not exist.
    pub extended_claim: ObjectKey,
    /// True if the pod's status names that claim.
    pub has_extended_status: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PodDeviceClaim {
    pub key: ObjectKey,
    /// Created from a template. The pod must own it.
    pub is_generated: bool,
}

impl PodDevices {
    /// `None` for a pod without claims and extended resources.
    pub fn of(pod: &Pod) -> Option<Box<Self>> {
        let needs = extended::needs(&pod.spec);
        if needs.is_empty() && pod.spec.resource_claims.is_empty() {
            return None;
        }
        let meta = &pod.metadata;
        let names = pod.spec.resource_claims.iter().map(|entry| ClaimName::of(entry, &pod.status));
        let claims = names.clone().filter_map(|name| {
            let key = ObjectKey::new(&meta.namespace, name.get()?);
            Some(PodDeviceClaim { key, is_generated: matches!(name, ClaimName::Generated(_)) })
        });
        let mut claims: Vec<_> = claims.collect();
        claims.sort();
        claims.dedup_by(|a, b| a.key == b.key);
        Some(Box::new(Self {
            claims,
            awaits_claims: names.clone().any(|name| name == ClaimName::Awaited),
            needs,
            extended_claim: ObjectKey::new(
                &meta.namespace,
                extended_claim_name(&meta.name, &meta.uid),
            ),
            has_extended_status: pod.status.extended_resource_claim_status.is_some(),
        }))
    }
}
