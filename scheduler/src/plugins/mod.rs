//! The plugins, one file each, with upstream's names, reasons and weights.

mod cluster_dns;
mod dynamic_resources;
mod image_locality;
mod inter_pod_affinity;
mod node_affinity;
mod node_name;
mod node_ports;
mod node_resources;
mod node_unschedulable;
mod node_volume_limits;
mod pod_topology_spread;
mod taint_toleration;
mod volume_binding;
mod volume_restrictions;
mod volume_zone;

pub use cluster_dns::ClusterDns;
pub use dynamic_resources::DynamicResources;
pub use image_locality::ImageLocality;
pub use inter_pod_affinity::InterPodAffinity;
pub use node_affinity::NodeAffinity;
pub use node_name::NodeName;
pub use node_ports::NodePorts;
pub use node_resources::{BalancedAllocation, NodeResourcesFit};
pub use node_unschedulable::NodeUnschedulable;
pub use node_volume_limits::NodeVolumeLimits;
pub use pod_topology_spread::PodTopologySpread;
pub use taint_toleration::TaintToleration;
pub use volume_binding::{VolumeBinding, choose_volumes};
pub use volume_restrictions::VolumeRestrictions;
pub use volume_zone::VolumeZone;

use crate::framework::Framework;

/// Upstream's default profile. The order of the filters decides which reason a node shows:
/// cheap ones and those that no preemption can mend come first.
pub fn default_profile() -> Framework {
    Framework {
        filters: vec![
            Box::new(NodeUnschedulable),
            Box::new(NodeName),
            Box::new(TaintToleration),
            Box::new(NodeAffinity),
            Box::new(ClusterDns),
            Box::new(NodePorts),
            Box::new(NodeResourcesFit),
            Box::new(VolumeRestrictions),
            Box::new(NodeVolumeLimits),
            Box::new(VolumeBinding),
            Box::new(VolumeZone),
            Box::new(PodTopologySpread),
            Box::new(InterPodAffinity),
            Box::new(DynamicResources),
        ],
        scores: vec![
            (Box::new(TaintToleration), 3),
            (Box::new(NodeAffinity), 2),
            (Box::new(PodTopologySpread), 2),
            (Box::new(InterPodAffinity), 2),
            (Box::new(DynamicResources), 2),
            (Box::new(NodeResourcesFit), 1),
            (Box::new(BalancedAllocation), 1),
            (Box::new(ImageLocality), 1),
        ],
    }
}
