//! Shared by the controllers that provision and attach volumes.

pub mod waiting;

use skiff_client::Target;
use skiff_proto::csi::unique_name;
use skiff_proto::model::{CsiPersistentVolume, Node, PersistentVolumeClaim};
use skiff_proto::{Status, resource};

use crate::write::{Result, Writer};

/// Upstream's limit, too: who chooses by labels gets a volume that has them.
pub const SELECTOR: &str =
    "claim Selector is not supported: a claim with a selector cannot be dynamically provisioned";

pub fn has_selector(claim: &PersistentVolumeClaim) -> bool {
    claim.spec.selector.as_ref().is_some_and(|selector| !selector.is_empty())
}

/// Whether a node has the volume mounted or is about to mount it, by the API itself: a cache may not have
/// the kubelet's announcement yet.
pub async fn is_mounted(writer: &Writer, node: &str, csi: &CsiPersistentVolume) -> Result<bool> {
    match writer.get(&Target::one(&resource::NODES, "", node)).await {
        Err(failure) if failure.status().is_some_and(Status::is_not_found) => Ok(false),
        found => Ok(has_mounted(&writer.parse(&resource::NODES, &*found?)?, csi)),
    }
}

/// A node that is out of service is known to be off, whatever it said last.
pub fn has_mounted(node: &Node, csi: &CsiPersistentVolume) -> bool {
    !node.is_out_of_service() && node.status.volumes_in_use.contains(&unique_name(csi))
}
