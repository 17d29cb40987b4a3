//! Trial placements: the scheduler implements them, and the cluster autoscaler uses them.

use std::sync::Arc;

use crate::Object;
use crate::model::{Node, Pod};

/// A copy of the cluster in which nodes come and go and pods move. Pods are named by their UIDs.
pub trait Trial: Send {
    /// Adds or replaces a node.
    fn set_node(&mut self, node: &Node);
    /// The node's pods stop counting for the rules of other pods until the node is set again.
    fn remove_node(&mut self, name: &str);
    /// Makes a pod known, without placing it.
    fn add_pod(&mut self, pod: &Pod);
    /// Puts a pod on a node, or on none, without running the filters.
    fn move_pod(&mut self, pod: &str, node: Option<&str>);
    /// Puts a replica of a pod on a node, without running the filters.
    fn copy_pod(&mut self, pod: &str, node: &str);
    /// Replaces the devices of a node with unused copies of those of `model`.
    fn copy_devices(&mut self, model: &str, node: &str);
    /// True if the filters cannot tell the two pods apart.
    fn is_alike(&self, pod: &str, other: &str) -> bool;
    /// The position of the first node that passes the filters for a pod that is on no node.
    /// The error is the reason for rejecting the last one, as in the scheduler's Events.
    fn first_fit(&self, pod: &str, nodes: &mut dyn Iterator<Item = &str>) -> Result<usize, String>;
}

/// Creates a trial without nodes and pods, from Namespaces, and storage and device objects.
pub type Simulator = fn(&[Arc<Object>]) -> Box<dyn Trial>;
