//! DynamicResources: a node must have devices for the pod's resource claims, and is better if they
//! are among the first entries of a `firstAvailable` list.

use std::cell::RefCell;

use skiff_devices::Budget;
use skiff_proto::ObjectKey;

use crate::devices::{is_unavailable, key_of};
use crate::framework::{
    ClusterEvent, Filter, NodeFilter, NodeScore, Normalize, Reason, Score, Verdict,
};
use crate::nodes::{NodeState, Nodes};
use crate::pod::PodInfo;

pub struct DynamicResources;

impl Filter for DynamicResources {
    fn refuse(&self, pod: &PodInfo, nodes: &Nodes) -> Option<Reason> {
        nodes.devices.refusal(pod).map(Reason::from)
    }

    fn prepare<'a>(&'a self, pod: &'a PodInfo, nodes: &'a Nodes) -> Option<NodeFilter<'a>> {
        let devices = &nodes.devices;
        if !devices.concerns(pod.devices.as_ref()?) {
            return None;
        }
        let budget = RefCell::new(Budget::default());
        Some(Box::new(move |node| {
            if devices.claims_of(pod).any(|claim| is_unavailable(claim, &node.info)) {
                return Verdict::unresolvable("resourceclaim not available on the node");
            }
            // As in Kubernetes, no pod is preempted for its devices.
            match devices.preference(pod, &node.info, &mut budget.borrow_mut()) {
                Ok(_) => Verdict::Fits,
                Err(failure) if failure.ends_attempt() => {
                    Verdict::Error(failure.to_string().into())
                }
                Err(failure) => Verdict::unresolvable(failure.to_string()),
            }
        }))
    }

    fn claim_to_release(&self, pod: &PodInfo, nodes: &Nodes) -> Option<ObjectKey> {
        let claim = nodes.devices.claims_of(pod).find(|claim| {
            claim.status.reserved_for.iter().all(|consumer| consumer.uid == *pod.uid)
                && nodes.iter().any(|node| is_unavailable(claim, &node.info))
        });
        claim.map(|claim| key_of(claim))
    }

    fn may_help(&self, event: &ClusterEvent<'_>, pod: &PodInfo) -> bool {
        match event {
            ClusterEvent::DevicesChanged | ClusterEvent::NodeAdded(_) => true,
            ClusterEvent::NodeUpdated { old, new } => {
                old.labels != new.labels || old.allocatable != new.allocatable
            }
            ClusterEvent::DeviceClaimChanged(key) => pod
                .devices
                .iter()
                .flat_map(|devices| &devices.claims)
                .any(|claim| claim.key == **key),
            _ => false,
        }
    }
}

impl Score for DynamicResources {
    fn prepare<'a>(
        &'a self,
        pod: &'a PodInfo,
        nodes: &'a Nodes,
        _: &[&NodeState],
    ) -> Option<NodeScore<'a>> {
        let mut requests =
            nodes.devices.claims_of(pod).flat_map(|claim| &claim.spec.devices.requests);
        if requests.all(|request| request.first_available.len() < 2) {
            return None;
        }
        let budget = RefCell::new(Budget::default());
        let score = move |node: &NodeState| {
            nodes.devices.preference(pod, &node.info, &mut budget.borrow_mut()).ok()
        };
        Some(NodeScore { score: Box::new(score), normalize: Normalize::Highest })
    }
}
