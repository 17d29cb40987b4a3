//! Which claims and volumes may need a call to a CSI driver.

use skiff_proto::Quantity;
use skiff_proto::csi::{MADE_BY_DRIVER, RESIZE_PENDING};
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim};
use skiff_proto::storage::{VOLUME_PROTECTION, is_bound, requested};

pub const PROVISIONER: &str = "volume.kubernetes.io/storage-provisioner";

pub fn is_growing(claim: &PersistentVolumeClaim) -> bool {
    claim.status.conditions.iter().any(|c| c.type_ == RESIZE_PENDING && c.status == "True")
}

/// Whether a driver may have something to do for the claim.
pub fn concerns(claim: &PersistentVolumeClaim) -> bool {
    if claim.metadata.deletion_timestamp.is_some() {
        return false;
    }
    if !is_bound(claim) {
        let asked = claim.metadata.annotations.contains_key(PROVISIONER);
        return claim.spec.volume_name.is_empty() && asked;
    }
    let has = claim.status.capacity.get("storage").map_or(0, Quantity::value);
    is_growing(claim) || requested(claim) > has
}

/// Whether a volume waits for its driver alone.
pub fn is_going(volume: &PersistentVolume) -> bool {
    let holds = |finalizer: &str| volume.metadata.finalizers.iter().any(|f| f == finalizer);
    volume.metadata.deletion_timestamp.is_some()
        && holds(MADE_BY_DRIVER)
        && !holds(VOLUME_PROTECTION)
}
