//! VolumeRestrictions: what one pod alone may use is that pod's until it has ended.

use crate::framework::{ClusterEvent, Filter, NodeFilter, Verdict};
use crate::nodes::Nodes;
use crate::pod::PodInfo;

pub struct VolumeRestrictions;

const IN_USE: &str =
    "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";

const DISK_IN_USE: &str = "node(s) had no available disk";

fn has_disk_conflict(pod: &PodInfo, other: &PodInfo) -> bool {
    pod.iscsi_targets.iter().any(|own| other.iscsi_targets.iter().any(|its| own.conflicts(its)))
}

fn disk_filter(pod: &PodInfo) -> Option<NodeFilter<'_>> {
    if pod.iscsi_targets.is_empty() {
        return None;
    }
    Some(Box::new(move |node| {
        let mut others = node.pods.values().map(|other| &**other).chain(node.nominated_before(pod));
        if others.any(|other| other.uid != pod.uid && has_disk_conflict(pod, other)) {
            Verdict::unschedulable(DISK_IN_USE)
        } else {
            Verdict::Fits
        }
    }))
}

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
            return disk_filter(pod);
        }
        let mut others = nodes.in_namespace(&pod.key.namespace, |_| true);
        let in_use = others.any(|(_, other)| other.uid != pod.uid && uses_one_of(other, &alone));
        if !in_use {
            return disk_filter(pod);
        }
        Some(Box::new(|_| Verdict::unschedulable(IN_USE)))
    }

    fn may_help(&self, event: &ClusterEvent<'_>, pod: &PodInfo) -> bool {
        match event {
            ClusterEvent::PodRemoved(other) => {
                let claims: Vec<&str> = pod.claims.iter().map(|claim| &*claim.name).collect();
                other.key.namespace == pod.key.namespace && uses_one_of(other, &claims)
                    || has_disk_conflict(pod, other)
            }
            ClusterEvent::NodeAdded(_) => !pod.iscsi_targets.is_empty(),
            ClusterEvent::StorageChanged => true,
            _ => false,
        }
    }
}
