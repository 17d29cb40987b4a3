//! NodePorts: two pods on a node cannot take the same `hostPort`, and no pod one of the cluster's own.

use crate::framework::{ClusterEvent, Filter, NodeFilter, Verdict};
use crate::nodes::{NodeInfo, NodeState, Nodes};
use crate::pod::PodInfo;

pub struct NodePorts;

const REASON: &str = "node(s) didn't have free ports for the requested pod ports";

fn conflict(pod: &PodInfo, other: &PodInfo) -> bool {
    pod.host_ports.iter().any(|mine| other.host_ports.iter().any(|theirs| mine.conflicts(theirs)))
}

fn meets_the_cluster(pod: &PodInfo, node: &NodeInfo) -> bool {
    let taken =
        || pod.host_ports.iter().any(|mine| node.listening.iter().any(|own| mine.conflicts(own)));
    !pod.host_network && taken()
}

impl Filter for NodePorts {
    fn prepare<'a>(&'a self, pod: &'a PodInfo, _: &'a Nodes) -> Option<NodeFilter<'a>> {
        if pod.host_ports.is_empty() {
            return None;
        }
        Some(Box::new(|node: &NodeState| {
            if meets_the_cluster(pod, &node.info) {
                Verdict::unresolvable(REASON)
            } else if node.pods.values().any(|other| conflict(pod, other))
                || node.nominated_before(pod).any(|other| conflict(pod, other))
            {
                Verdict::unschedulable(REASON)
            } else {
                Verdict::Fits
            }
        }))
    }

    fn may_help(&self, event: &ClusterEvent<'_>, pod: &PodInfo) -> bool {
        match event {
            ClusterEvent::PodRemoved(other) => conflict(pod, other),
            _ => event.now_satisfies(|node| !meets_the_cluster(pod, node)),
        }
    }
}
