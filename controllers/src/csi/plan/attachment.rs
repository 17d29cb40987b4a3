//! Attaches and detaches volumes, as external-attacher does.

use std::collections::HashMap;

use skiff_proto::csi::{ATTACHED_BY_DRIVER, Call, DriverAnswer, migration};
use skiff_proto::grpc::csi::v1::{
    ControllerPublishVolumeRequest, ControllerUnpublishVolumeRequest,
};
use skiff_proto::model::VolumeAttachment;

use super::{Action, Edit, Observed, Plan, Query, capability_of, or_actions};
use crate::caches::csi::has_finalizer;
use crate::csi::edit::NODE_ID;
use crate::csi::rpc::{FAILED_PRECONDITION, RpcError};

pub fn attachment(attachment: &VolumeAttachment, observed: &Observed) -> Plan {
    let (driver, node) = (&attachment.spec.attacher, &attachment.spec.node_name);
    let volume = observed.volume.as_ref().map(|volume| &*volume.value);
    let Some(place) = observed.place(driver, volume) else { return Ok(Vec::new()) };
    let is_begun = attachment.metadata.finalizers.iter().any(|f| f == ATTACHED_BY_DRIVER);
    let mut registered = observed.csi_node(node).into_iter().flat_map(|node| &node.spec.drivers);
    let node_id = registered.find(|d| d.name == *driver).map(|d| &d.node_id);
    let recorded_id = attachment.metadata.annotations.get(NODE_ID);
    let is_terminating = attachment.metadata.deletion_timestamp.is_some();
    let unmet = |message| failed(attachment, RpcError { code: FAILED_PRECONDITION, message });
    match (is_terminating, volume.zip(volume.and_then(migration::of_volume))) {
        (true, volume) if is_begun => {
            if let (Some(node_id), Some((volume, csi))) = (recorded_id.or(node_id), volume) {
                let query = || Query::Mounted(node.clone(), Box::new(csi.as_ref().clone()));
                if observed.is_mounted.ok_or_else(query)? {
                    return Ok(vec![Action::Retry(format!("node {node} to unmount the volume"))]);
                }
                let secrets = observed.secrets(csi.controller_publish_secret_ref.as_ref())?;
                let request = ControllerUnpublishVolumeRequest {
                    volume_id: csi.volume_handle.clone(),
                    node_id: node_id.clone(),
                    secrets: or_actions!(secrets, unmet),
                };
                // By the specification, even `NotFound` means that it may still be attached.
                if let Err(error) = observed.call(0, place, volume, Call::Unpublish(request))? {
                    return Ok(failed(attachment, error));
                }
            }
            Ok(vec![Action::Edit(Edit::RemoveFinalizer(ATTACHED_BY_DRIVER))])
        }
        (false, Some((volume, csi))) if !attachment.status.attached => {
            let Some(node_id) = node_id else {
                return Ok(unmet(format!("CSINode {node} does not contain driver {driver}")));
            };
            // What detaching needs is recorded before the call. Each watch event starts the next step.
            if recorded_id != Some(node_id) {
                return Ok(vec![Action::Edit(Edit::Annotate(NODE_ID, node_id.clone()))]);
            }
            if !is_begun {
                let needs_finalizer = volume.metadata.deletion_timestamp.is_none()
                    && !has_finalizer(volume, ATTACHED_BY_DRIVER);
                let add = || Edit::AddFinalizer(ATTACHED_BY_DRIVER);
                let keep_volume = needs_finalizer.then(|| Action::EditVolume(add()));
                return Ok(keep_volume.into_iter().chain([Action::Edit(add())]).collect());
            }
            let secrets = observed.secrets(csi.controller_publish_secret_ref.as_ref())?;
            let request = ControllerPublishVolumeRequest {
                volume_id: csi.volume_handle.clone(),
                node_id: node_id.clone(),
                volume_capability: Some(capability_of(volume, &csi)),
                readonly: csi.read_only,
                secrets: or_actions!(secrets, unmet),
                volume_context: csi.volume_attributes.clone().into_iter().collect(),
            };
            let context = match observed.call(0, place, volume, Call::Publish(request))? {
                Ok(DriverAnswer::Publish(response)) => response.publish_context,
                // The driver has nothing to attach.
                Ok(_) => HashMap::new(),
                Err(error) => return Ok(failed(attachment, error)),
            };
            Ok(vec![Action::Edit(Edit::Attached(context))])
        }
        _ => Ok(Vec::new()),
    }
}

/// Writes the error to the status unless it is there already, and retries.
fn failed(attachment: &VolumeAttachment, error: RpcError) -> Vec<Action> {
    let (status, why) = (&attachment.status, error.to_string());
    let (field, known) = match attachment.metadata.deletion_timestamp {
        None => ("attachError", &status.attach_error),
        Some(_) => ("detachError", &status.detach_error),
    };
    let is_new = known.as_ref().is_none_or(|known| known.message != why);
    let report = is_new.then_some(Action::Edit(Edit::Failed(field, error)));
    report.into_iter().chain([Action::Retry(why)]).collect()
}
