//! Expands volumes, as external-resizer does, and then their file systems.

use skiff_client::cache::Entry;
use skiff_proto::Quantity;
use skiff_proto::csi::{Call, DriverAnswer};
use skiff_proto::grpc::csi::v1::{
    CapacityRange, ControllerExpandVolumeRequest, NodeExpandVolumeRequest,
};
use skiff_proto::model::{CsiPersistentVolume, PersistentVolume, PersistentVolumeClaim};
use skiff_proto::storage::requested;

use super::{Action, Edit, Observed, Plan, Query, capability_of};
use crate::caches::pod::Phase;

pub fn in_controller(
    claim: &Entry<PersistentVolumeClaim>,
    volume: &PersistentVolume,
    csi: &CsiPersistentVolume,
    observed: &Observed,
) -> Plan {
    let Some(node) = observed.place(&csi.driver, Some(volume)) else { return Ok(Vec::new()) };
    let wanted = requested(&claim.value);
    let capacity = volume.spec.capacity.get("storage").map_or(0, Quantity::value);
    if wanted <= capacity {
        // Only the claim's status is behind.
        return Ok(vec![Action::Edit(Edit::Resized(Quantity::from_bytes(capacity)))]);
    }
    let request = ControllerExpandVolumeRequest {
        volume_id: csi.volume_handle.clone(),
        capacity_range: Some(CapacityRange { required_bytes: wanted, limit_bytes: 0 }),
        secrets: observed.secrets(csi.controller_expand_secret_ref.as_ref())?,
        volume_capability: Some(capability_of(volume, csi)),
    };
    let (size, needs_node) = match observed.call(node, &csi.driver, Call::Expand(request))? {
        Ok(DriverAnswer::Expand(response)) => {
            (response.capacity_bytes.max(wanted), response.node_expansion_required)
        }
        // The driver expands volumes only on nodes.
        Ok(_) => (wanted, true),
        Err(error) => {
            return failed(format!("resize volume {:?} failed: {error}", volume.metadata.name));
        }
    };
    let size = Quantity::from_bytes(size);
    if needs_node {
        let message = "Require file system resize of volume on node".into();
        let event = Action::Normal("FileSystemResizeRequired", message);
        return Ok(vec![Action::Edit(Edit::ResizePending), event, Action::ResizeVolume(size)]);
    }
    let message = format!("ExpandVolume succeeded for volume {}", claim.object.key());
    let event = Action::Normal("VolumeResizeSuccessful", message);
    Ok(vec![Action::ResizeVolume(size.clone()), Action::Edit(Edit::Resized(size)), event])
}

/// Expands the file system on a node where a pod runs with it.
pub fn on_node(volume: &PersistentVolume, csi: &CsiPersistentVolume, observed: &Observed) -> Plan {
    let pod = observed.pods.iter().find(|pod| pod.value.phase == Phase::Running);
    let Some(pod) = pod else { return Ok(Vec::new()) };
    let (name, node) = (&volume.metadata.name, &pod.value.node_name);
    // The cache may still have the old size, and the file system would stay as it is.
    let live = observed.live_volume.as_ref().ok_or_else(|| Query::Volume(name.clone()))?;
    let size = live.spec.capacity.get("storage").cloned().unwrap_or_default();
    let request = NodeExpandVolumeRequest {
        volume_id: csi.volume_handle.clone(),
        capacity_range: Some(CapacityRange { required_bytes: size.value(), limit_bytes: 0 }),
        secrets: observed.secrets(csi.node_expand_secret_ref.as_ref())?,
        ..Default::default()
    };
    if let Err(error) = observed.call(node, &csi.driver, Call::ExpandOnNode(request))? {
        return failed(format!("NodeExpandVolume failed for volume {name:?}: {error}"));
    }
    let message = format!("MountVolume.NodeExpandVolume succeeded for volume {name:?} {node}");
    let event = Action::Normal("FileSystemResizeSuccessful", message);
    Ok(vec![Action::Edit(Edit::Resized(size)), event])
}

fn failed(why: String) -> Plan {
    Ok(vec![Action::Warning("VolumeResizeFailed", why.clone()), Action::Retry(why)])
}
