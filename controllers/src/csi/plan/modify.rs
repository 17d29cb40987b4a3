//! Applies a claim's VolumeAttributesClass to its volume, as external-resizer does.

use skiff_proto::csi::{Call, has_condition};
use skiff_proto::grpc::csi::v1::ControllerModifyVolumeRequest;
use skiff_proto::model::PersistentVolumeClaim;

use super::{Action, Edit, Observed, Plan, or_actions};
use crate::csi::edit::MODIFY_ERROR;
use crate::csi::requests::{MODIFY_SECRET, annotated_secret};
use crate::csi::rpc::INVALID_ARGUMENT;

pub fn modify(claim: &PersistentVolumeClaim, observed: &Observed) -> Plan {
    let Some((volume, csi)) = observed.bound_volume(claim) else { return Ok(Vec::new()) };
    let Some(node) = observed.place(&csi.driver, Some(volume)) else { return Ok(Vec::new()) };
    let progress = claim.status.modify_volume_status.clone().unwrap_or_default();
    let begun =
        (progress.status != "Pending").then_some(&progress.target_volume_attributes_class_name);
    // A change whose outcome is unknown is finished before the next one starts.
    let is_running = progress.status == "InProgress" && !has_condition(claim, MODIFY_ERROR);
    let target = begun.filter(|_| is_running).unwrap_or(&claim.spec.volume_attributes_class_name);
    if target.is_empty() {
        return Ok(vec![Action::Edit(Edit::Modified(String::new()))]);
    }
    let mark =
        |status, error| Action::Edit(Edit::Modifying { target: target.clone(), status, error });
    let retry =
        |why: String| vec![Action::Warning("VolumeModifyFailed", why.clone()), Action::Retry(why)];
    let fail = |status, why: String| {
        [mark(status, Some(why.clone()))].into_iter().chain(retry(why)).collect()
    };
    let exists = matches!(observed.attributes_class, Some(Some(_)));
    let unusable = |why| fail(if exists { "Infeasible" } else { "Pending" }, why);
    let mutable_parameters = or_actions!(observed.attributes(target, &csi.driver)?, unusable);
    if begun != Some(target) {
        let message = format!("Modifying the volume with VolumeAttributesClass {target}");
        return Ok(vec![mark("InProgress", None), Action::Normal("VolumeModify", message)]);
    }
    let secret = annotated_secret(volume, MODIFY_SECRET).flatten();
    let secrets =
        observed.secrets(secret.as_ref().or(csi.controller_expand_secret_ref.as_ref()))?;
    let (volume_id, secrets) = (csi.volume_handle.clone(), or_actions!(secrets, retry));
    let request = ControllerModifyVolumeRequest { volume_id, secrets, mutable_parameters };
    Ok(match observed.call(0, node, volume, Call::Modify(request))? {
        Ok(_) => vec![
            Action::EditVolume(Edit::VolumeModified(target.clone())),
            Action::Edit(Edit::Modified(target.clone())),
            Action::Normal(
                "VolumeModifySuccessful",
                format!("The volume has VolumeAttributesClass {target}"),
            ),
        ],
        Err(error) if error.code == INVALID_ARGUMENT => fail("Infeasible", error.to_string()),
        Err(error) if error.is_final() => fail("InProgress", error.to_string()),
        Err(error) => retry(error.to_string()),
    })
}
