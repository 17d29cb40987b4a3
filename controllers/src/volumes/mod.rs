//! Shared by the controllers that provision and attach volumes.

pub mod waiting;

use serde_json::json;
use skiff_client::Target;
use skiff_proto::csi::unique_name;
use skiff_proto::model::{CsiPersistentVolume, Node, PersistentVolume, PersistentVolumeClaim};
use skiff_proto::{Quantity, resource};

use crate::write::{Result, Writer, parse};

/// Upstream's limit, too: who chooses by labels gets a volume that has them.
pub const SELECTOR: &str =
    "claim Selector is not supported: a claim with a selector cannot be dynamically provisioned";

/// On a PersistentVolume: the size of its file system, until a node has expanded it.
pub const PRE_RESIZE_CAPACITY: &str = "volume.alpha.kubernetes.io/pre-resize-capacity";

pub fn pre_resize_capacity(volume: &PersistentVolume) -> Option<Quantity> {
    Quantity::parse(volume.metadata.annotations.get(PRE_RESIZE_CAPACITY)?)
}

pub fn has_selector(claim: &PersistentVolumeClaim) -> bool {
    claim.spec.selector.as_ref().is_some_and(|selector| !selector.is_empty())
}

/// Whether a node has the volume mounted or is about to mount it, by the API itself: a cache may not have
/// the kubelet's announcement yet.
pub async fn is_mounted(writer: &Writer, node: &str, csi: &CsiPersistentVolume) -> Result<bool> {
    let found = writer.find(&Target::one(&resource::NODES, "", node)).await?;
    found.map_or(Ok(false), |node| Ok(has_mounted(&parse(&resource::NODES, &node)?, csi)))
}

/// A node that is out of service is known to be off, whatever it said last.
pub fn has_mounted(node: &Node, csi: &CsiPersistentVolume) -> bool {
    !node.is_out_of_service() && node.status.volumes_in_use.contains(&unique_name(csi))
}

pub async fn create_volume(writer: &Writer, volume: &PersistentVolume) -> Result<()> {
    let mut object = json!(volume);
    object["apiVersion"] = "v1".into();
    object["kind"] = "PersistentVolume".into();
    writer.create(&resource::PERSISTENT_VOLUMES, "", &object).await.map(drop)
}
