//! Expands a volume as external-resizer does, and then on each node that has it mounted.

use std::collections::BTreeSet;

use skiff_proto::Quantity;
use skiff_proto::csi::{Call, DriverAnswer, awaits_node_expansion, has_condition, resize_status};
use skiff_proto::grpc::csi::v1::{
    CapacityRange, ControllerExpandVolumeRequest, NodeExpandVolumeRequest,
};
use skiff_proto::model::{CsiPersistentVolume, PersistentVolume, PersistentVolumeClaim};
use skiff_proto::storage::requested;

use super::{Action, Edit, Observed, Plan, Query, capability_of, or_actions};
use crate::csi::edit::{CONTROLLER_RESIZE_ERROR, NODE_RESIZE_ERROR};
use crate::csi::rpc::RpcError;
use crate::volumes::pre_resize_capacity;

pub fn resize(claim: &PersistentVolumeClaim, observed: &Observed) -> Plan {
    let Some((volume, csi)) = observed.bound_volume(claim) else { return Ok(Vec::new()) };
    let place = observed.place(&csi.driver, Some(volume));
    let (status, wanted) = (resize_status(claim), requested(claim));
    let allocated = claim.status.allocated_resources.get("storage").map(Quantity::value);
    let repeats = status == "NodeResizeInfeasible" && allocated == Some(wanted) && place.is_some();
    if awaits_node_expansion(claim) || repeats {
        return on_nodes(claim, volume, &csi, observed);
    }
    let Some(node) = place else { return Ok(Vec::new()) };
    // The request can change the size only after a final error, so that quota covers every outcome.
    let is_failed = has_condition(claim, CONTROLLER_RESIZE_ERROR);
    let is_begun = status.starts_with("ControllerResize");
    let Some(size) = allocated.filter(|size| is_begun && (*size == wanted || !is_failed)) else {
        let message = format!("Resizing volume {}", volume.metadata.name);
        let start = Edit::ResizeStarted(Quantity::from_bytes(wanted));
        return Ok(vec![Action::Edit(start), Action::Normal("Resizing", message)]);
    };
    let secrets = observed.secrets(csi.controller_expand_secret_ref.as_ref())?;
    let request = ControllerExpandVolumeRequest {
        volume_id: csi.volume_handle.clone(),
        capacity_range: Some(CapacityRange { required_bytes: size, limit_bytes: 0 }),
        secrets: or_actions!(secrets, retry),
        volume_capability: Some(capability_of(volume, &csi)),
    };
    let (size, needs_node) = match observed.call(0, node, volume, Call::Expand(request))? {
        Ok(DriverAnswer::Expand(response)) => {
            (response.capacity_bytes.max(size), response.node_expansion_required)
        }
        // The driver expands volumes only on nodes.
        Ok(_) => (size, true),
        Err(error) => {
            let statuses = ["ControllerResizeInProgress", "ControllerResizeInfeasible"];
            let why = format!("resize volume {:?} failed: {error}", volume.metadata.name);
            return Ok(failed(CONTROLLER_RESIZE_ERROR, statuses, &error, why));
        }
    };
    // An earlier claim may have expanded the volume further, and left its file system as it was.
    let capacity = volume.spec.capacity.get("storage").map_or(0, Quantity::value);
    let size = Quantity::from_bytes(size.max(capacity));
    if needs_node || pre_resize_capacity(volume).is_some() {
        let before = claim.status.capacity.get("storage").cloned().unwrap_or_default();
        let message = "Require file system resize of volume on node".into();
        return Ok(vec![
            Action::EditVolume(Edit::VolumeResizePending { size, before }),
            Action::Edit(Edit::ResizePending),
            Action::Normal("FileSystemResizeRequired", message),
        ]);
    }
    Ok(vec![
        Action::EditVolume(Edit::VolumeResized(size.clone())),
        Action::Edit(Edit::Resized(size)),
        Action::Normal("VolumeResizeSuccessful", "Resize volume succeeded".into()),
    ])
}

/// A pod's phase does not matter: its volumes are mounted before its init containers run.
fn on_nodes(
    claim: &PersistentVolumeClaim,
    volume: &PersistentVolume,
    csi: &CsiPersistentVolume,
    observed: &Observed,
) -> Plan {
    let pods = observed.pods.iter().filter(|pod| !pod.value.phase.is_terminal());
    let nodes: BTreeSet<&str> =
        pods.map(|pod| &*pod.value.node_name).filter(|n| !n.is_empty()).collect();
    if nodes.is_empty() {
        return Ok(Vec::new());
    }
    let name = &volume.metadata.name;
    let size = match claim.status.allocated_resources.get("storage") {
        Some(size) => size.clone(),
        // The cache may still have the old size, and the file system would stay as it is.
        None => {
            let live = observed.live_volume.as_ref().ok_or_else(|| Query::Volume(name.clone()))?;
            live.spec.capacity.get("storage").cloned().unwrap_or_default()
        }
    };
    let request = NodeExpandVolumeRequest {
        volume_id: csi.volume_handle.clone(),
        capacity_range: Some(CapacityRange { required_bytes: size.value(), limit_bytes: 0 }),
        secrets: or_actions!(observed.secrets(csi.node_expand_secret_ref.as_ref())?, retry),
        ..Default::default()
    };
    let is_ready =
        |node: &&str| observed.nodes.get(*node).is_some_and(|node| node.value.is_ready());
    let mut events = Vec::new();
    for (index, node) in nodes.into_iter().filter(is_ready).enumerate() {
        match observed.call(index, node, volume, Call::ExpandOnNode(request.clone()))? {
            Ok(DriverAnswer::Unsupported) => {}
            Ok(_) => {
                let message =
                    format!("MountVolume.NodeExpandVolume succeeded for volume {name:?} {node}");
                events.push(Action::Normal("FileSystemResizeSuccessful", message));
            }
            Err(error) => {
                let statuses = ["NodeResizeInProgress", "NodeResizeInfeasible"];
                let why = format!("NodeExpandVolume failed for volume {name:?}: {error}");
                return Ok(failed(NODE_RESIZE_ERROR, statuses, &error, why));
            }
        }
    }
    if events.is_empty() {
        return Ok(vec![Action::Retry("a node to mount the volume for writing".into())]);
    }
    let finish =
        pre_resize_capacity(volume).map(|_| Action::EditVolume(Edit::VolumeResizeFinished));
    Ok(finish.into_iter().chain([Action::Edit(Edit::Resized(size))]).chain(events).collect())
}

fn retry(why: String) -> Vec<Action> {
    vec![Action::Warning("VolumeResizeFailed", why.clone()), Action::Retry(why)]
}

fn failed(
    condition: &'static str,
    [in_progress, infeasible]: [&'static str; 2],
    error: &RpcError,
    why: String,
) -> Vec<Action> {
    let status = if error.is_infeasible() { infeasible } else { in_progress };
    let edit = Edit::ResizeFailed { condition, status, message: why.clone() };
    error.is_final().then_some(Action::Edit(edit)).into_iter().chain(retry(why)).collect()
}
