//! The frame that plugins fill. For each pod a plugin *prepares* once: it looks at the
//! cluster and returns a closure over what it found, which is then asked node by node. The
//! closure is the state of the cycle; a plugin that has nothing to say returns none and
//! costs nothing. That a pod does not fit is a verdict, never an error.

mod cycle;
mod diagnosis;
mod event;
mod score;
mod verdict;

pub use cycle::{Attempt, Framework, Rejected};
pub use diagnosis::{Diagnosis, NO_NODES};
pub use event::ClusterEvent;
pub use score::{MAX_SCORE, NodeScore, Normalize};
pub use verdict::{Reason, Verdict};

use skiff_proto::ObjectKey;

use crate::nodes::{NodeState, Nodes};
use crate::pod::PodInfo;

/// Judges one node for the pod it was prepared for.
pub type NodeFilter<'a> = Box<dyn Fn(&NodeState) -> Verdict + 'a>;

/// Says which nodes can take a pod.
pub trait Filter: Send + Sync {
    /// True if a pod that names its nodes counts as rejected by this plugin on all the others.
    fn rejects_unnamed_nodes(&self) -> bool {
        false
    }

    /// What keeps the pod from every node, whatever the nodes are.
    fn refuse(&self, _pod: &PodInfo, _nodes: &Nodes) -> Option<Reason> {
        None
    }

    /// `None`: every node passes.
    fn prepare<'a>(&'a self, pod: &'a PodInfo, nodes: &'a Nodes) -> Option<NodeFilter<'a>>;

    /// A resource claim whose allocation keeps the pod from a node, and which no other pod uses.
    fn claim_to_release(&self, _pod: &PodInfo, _nodes: &Nodes) -> Option<ObjectKey> {
        None
    }

    /// Whether a pod that this plugin kept from a node may fit after `event`. A wrong
    /// "yes" costs an attempt, a wrong "no" leaves the pod waiting for minutes.
    fn may_help(&self, event: &ClusterEvent<'_>, pod: &PodInfo) -> bool;
}

/// Says which of the nodes that can take a pod should.
pub trait Score: Send + Sync {
    /// `None`: all nodes are alike. `feasible` are the nodes that passed the filters.
    fn prepare<'a>(
        &'a self,
        pod: &'a PodInfo,
        nodes: &'a Nodes,
        feasible: &[&NodeState],
    ) -> Option<NodeScore<'a>>;
}
