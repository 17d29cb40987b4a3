//! The objects that describe this node: its Node, Lease and CSINode.

mod csi_node;
pub mod driver;
mod extended;
pub mod lease;
mod object_watch;
pub mod plugins;
pub mod status;
pub mod volumes;
