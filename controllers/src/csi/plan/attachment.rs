//! Attaches and detaches volumes, as external-attacher does.

use std::collections::HashMap;

use skiff_proto::csi::{ATTACHED_BY_DRIVER, Call, DriverAnswer, migration};
use skiff_proto::grpc::csi::v1::{
    ControllerPublishVolumeRequest, ControllerUnpublishVolumeRequest,
};
use skiff_proto::model::VolumeAttachment;

use super::{Action, Edit, Observed, Plan, Query, capability_of};
use crate::csi::rpc::{FAILED_PRECONDITION, NOT_FOUND, RpcError};

pub fn attachment(attachment: &VolumeAttachment, observed: &Observed) -> Plan {
    let (driver, node) = (&attachment.spec.attacher, &attachment.spec.node_name);
    let volume = observed.volume.as_ref().map(|volume| &*volume.value);
    let Some(place) = observed.place(driver, volume) else { return Ok(Vec::new()) };
    let has_finalizer = attachment.metadata.finalizers.iter().any(|f| f == ATTACHED_BY_DRIVER);
    let mut registered = observed.csi_node(node).into_iter().flat_map(|node| &node.spec.drivers);
    let node_id = registered.find(|d| d.name == *driver).map(|d| d.node_id.clone());
    let is_terminating = attachment.metadata.deletion_timestamp.is_some();
    match (is_terminating, volume, volume.and_then(migration::of_volume)) {
        (true, _, csi) if has_finalizer => {
            if let (Some(node_id), Some(csi)) = (node_id, csi) {
                let query = || Query::Mounted(node.clone(), Box::new(csi.as_ref().clone()));
                if observed.is_mounted.ok_or_else(query)? {
                    return Ok(vec![Action::Retry(format!("node {node} to unmount the volume"))]);
                }
                let secrets = observed.secrets(csi.controller_publish_secret_ref.as_ref())?;
                let volume_id = csi.volume_handle.clone();
                let request = ControllerUnpublishVolumeRequest { volume_id, node_id, secrets };
                let response = observed.call(place, driver, Call::Unpublish(request))?;
                if let Some(error) = response.err().filter(|error| error.code != NOT_FOUND) {
                    return failed(attachment, "detachError", &error);
                }
            }
            Ok(vec![Action::Edit(Edit::RemoveFinalizer(ATTACHED_BY_DRIVER))])
        }
        (false, Some(volume), Some(csi)) if !attachment.status.attached => {
            let Some(node_id) = node_id else {
                let message = format!("CSINode {node} does not contain driver {driver}");
                let error = RpcError { code: FAILED_PRECONDITION, message };
                return failed(attachment, "attachError", &error);
            };
            if !has_finalizer {
                // It comes before the call. Its watch event starts the next step.
                return Ok(vec![Action::Edit(Edit::AddFinalizer(ATTACHED_BY_DRIVER))]);
            }
            let request = ControllerPublishVolumeRequest {
                volume_id: csi.volume_handle.clone(),
                node_id,
                volume_capability: Some(capability_of(volume, &csi)),
                readonly: csi.read_only,
                secrets: observed.secrets(csi.controller_publish_secret_ref.as_ref())?,
                volume_context: csi.volume_attributes.clone().into_iter().collect(),
            };
            let context = match observed.call(place, driver, Call::Publish(request))? {
                Ok(DriverAnswer::Publish(response)) => response.publish_context,
                // The driver has nothing to attach.
                Ok(_) => HashMap::new(),
                Err(error) => return failed(attachment, "attachError", &error),
            };
            Ok(vec![Action::Edit(Edit::Attached(context))])
        }
        _ => Ok(Vec::new()),
    }
}

/// Writes the error to a field of the status unless it is there already, and retries.
fn failed(attachment: &VolumeAttachment, field: &'static str, error: &RpcError) -> Plan {
    let (status, why) = (&attachment.status, error.to_string());
    let known = if field == "attachError" { &status.attach_error } else { &status.detach_error };
    let is_new = known.as_ref().is_none_or(|known| known.message != why);
    let report = is_new.then(|| Action::Edit(Edit::Failed { field, message: why.clone() }));
    Ok(report.into_iter().chain([Action::Retry(why)]).collect())
}
