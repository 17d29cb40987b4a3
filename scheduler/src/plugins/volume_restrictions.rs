//! VolumeRestrictions: what one pod alone may use is that pod's until it has ended.

use crate::framework::{ClusterEvent, Filter, NodeFilter, Verdict};
use crate::nodes::Nodes;
use crate::pod::PodInfo;

pub struct VolumeRestrictions;

const IN_USE: &str =
    "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";

/// Both are of one namespace.
fn uses_one_of(other: &PodInfo, claims: &[&str]) -> bool {
    other.claims.iter().any(|claim| claims.contains(&&*claim.name))
}

impl Filter for VolumeRestrictions {
    /// The claim is in use wherever the other pod is, so all nodes are refused. Those from which the
    /// other can be preempted find out when they are asked without it.
    fn prepare<'a>(&'a self, pod: &'a PodInfo, nodes: &'a Nodes) -> Option<NodeFilter<'a>> {
        let claims = nodes.storage.claims(pod);
        let claims = claims.filter(|(_, claim)| claim.is_some_and(|claim| claim.is_for_one_pod));
        let alone: Vec<&str> = claims.map(|(claim, _)| &*claim.name).collect();
        if alone.is_empty() {
            return None;
        }
        let mut others = nodes.in_namespace(&pod.key.namespace, |_| true);
        let in_use = others.any(|(_, other)| other.uid != pod.uid && uses_one_of(other, &alone));
        in_use.then(|| -> NodeFilter<'a> { Box::new(|_| Verdict::unschedulable(IN_USE)) })
    }

    fn may_help(&self, event: &ClusterEvent<'_>, pod: &PodInfo) -> bool {
        match event {
            ClusterEvent::PodRemoved(other) => {
                let claims: Vec<&str> = pod.claims.iter().map(|claim| &*claim.name).collect();
                other.key.namespace == pod.key.namespace && uses_one_of(other, &claims)
            }
            ClusterEvent::StorageChanged => true,
            _ => false,
        }
    }
}
