//! Which claims and volumes may need a call to a CSI driver.

use skiff_proto::Quantity;
use skiff_proto::csi::{ATTACHED_BY_DRIVER, MADE_BY_DRIVER, awaits_node_expansion};
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim};
use skiff_proto::storage::{VOLUME_PROTECTION, is_bound, requested};

pub const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";

pub fn needs_volume(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.deletion_timestamp.is_none()
        && claim.spec.volume_name.is_empty()
        && claim.metadata.annotations.contains_key(PROVISIONER)
}

fn is_usable(claim: &PersistentVolumeClaim) -> bool {
    claim.metadata.deletion_timestamp.is_none() && is_bound(claim) && claim.status.phase == "Bound"
}

pub fn needs_resize(claim: &PersistentVolumeClaim) -> bool {
    let capacity = claim.status.capacity.get("storage").map_or(0, Quantity::value);
    is_usable(claim) && (awaits_node_expansion(claim) || requested(claim) > capacity)
}

pub fn needs_modify(claim: &PersistentVolumeClaim) -> bool {
    let (wanted, status) = (&claim.spec.volume_attributes_class_name, &claim.status);
    let differs = !wanted.is_empty() && *wanted != status.current_volume_attributes_class_name;
    is_usable(claim) && (differs || status.modify_volume_status.is_some())
}

/// Whether a driver may have something to do for the claim.
pub fn concerns(claim: &PersistentVolumeClaim) -> bool {
    needs_volume(claim) || needs_resize(claim) || needs_modify(claim)
}

pub fn has_finalizer(volume: &PersistentVolume, finalizer: &str) -> bool {
    volume.metadata.finalizers.iter().any(|known| known == finalizer)
}

/// Whether a volume waits for its driver alone.
pub fn is_going(volume: &PersistentVolume) -> bool {
    let holds = |finalizer| has_finalizer(volume, finalizer);
    volume.metadata.deletion_timestamp.is_some()
        && (holds(MADE_BY_DRIVER) || holds(ATTACHED_BY_DRIVER))
        && !holds(VOLUME_PROTECTION)
}

/// The VolumeAttributesClasses that a claim requests, has, or is being changed to.
pub fn attributes_classes_of_claim(claim: &PersistentVolumeClaim) -> Vec<&str> {
    let requested = &claim.spec.volume_attributes_class_name;
    let current = &claim.status.current_volume_attributes_class_name;
    let change = claim.status.modify_volume_status.as_ref();
    let target = change.map(|change| &change.target_volume_attributes_class_name);
    let names = [requested, current].into_iter().chain(target).map(String::as_str);
    names.filter(|name| !name.is_empty()).collect()
}

pub fn attributes_classes_of_volume(volume: &PersistentVolume) -> Vec<&str> {
    volume.spec.volume_attributes_class_name.as_deref().into_iter().collect()
}
