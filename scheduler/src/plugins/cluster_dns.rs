//! ClusterDns: a node whose cluster DNS does not work takes only pods that can do without it.
//! Upstream has no such plugin, because its DNS does not run on each node.

use crate::framework::{ClusterEvent, Filter, NodeFilter, Verdict};
use crate::nodes::{NodeInfo, Nodes};
use crate::pod::PodInfo;

pub struct ClusterDns;

const REASON: &str = "node(s) had no working cluster DNS";

fn takes(node: &NodeInfo, pod: &PodInfo) -> bool {
    !(node.lacks_dns && pod.needs_dns)
}

impl Filter for ClusterDns {
    fn prepare<'a>(&'a self, pod: &'a PodInfo, _: &'a Nodes) -> Option<NodeFilter<'a>> {
        Some(Box::new(|node| Verdict::required(takes(&node.info, pod), REASON)))
    }

    fn may_help(&self, event: &ClusterEvent<'_>, pod: &PodInfo) -> bool {
        event.now_satisfies(|node| takes(node, pod))
    }
}
