//! The persistent volumes behind a pod's claims, and which pods of this node use them.

use std::path::Path;

use skiff_client::{Api, Target};
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use skiff_proto::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use skiff_proto::storage::{CLAIM_PROTECTION, claim_name, is_made_for_pod, not_made_for_pod};
use skiff_volume::users::VolumesInUse;

use super::error::{ClaimError, MountError};

/// In a pod's folder: the persistent volumes that it uses, one a line, with its own name for each and
/// the claim.
pub const VOLUMES_NOTE: &str = "persistent-volumes";

/// What a pod gets for a claim.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Claimed {
    pub volume: PersistentVolume,
    pub read_only: bool,
}

/// The volume that a claim of the pod is bound to; `None` for a volume without a claim.
pub async fn find(
    api: &dyn Api,
    pod: &Pod,
    volume: &Volume,
) -> Result<Option<PersistentVolume>, MountError> {
    let Some(name) = claim_name(pod, volume) else { return Ok(None) };
    let namespace = &pod.metadata.namespace;
    let found = of_claim(api, pod, &name, volume.ephemeral.is_some()).await;
    let failed =
        |why| MountError::Claim { namespace: namespace.clone(), name: name.to_string(), why };
    found.map(Some).map_err(failed)
}

async fn of_claim(
    api: &dyn Api,
    pod: &Pod,
    name: &str,
    is_ephemeral: bool,
) -> Result<PersistentVolume, ClaimError> {
    let target = Target::one(&PERSISTENT_VOLUME_CLAIMS, &pod.metadata.namespace, name);
    let claim = api.get(&target).await.map_err(ClaimError::Claim)?;
    let claim: PersistentVolumeClaim = claim.parse()?;
    if is_ephemeral && !is_made_for_pod(&claim, &pod.metadata.uid) {
        let why = not_made_for_pod(&pod.metadata.namespace, name, &pod.metadata.name);
        return Err(ClaimError::NotForPod(why));
    }
    // The pod was bound too late to protect it.
    if claim.metadata.deletion_timestamp.is_some()
        && !claim.metadata.finalizers.iter().any(|finalizer| finalizer == CLAIM_PROTECTION)
    {
        return Err(ClaimError::Terminating);
    }
    if claim.status.phase != "Bound" {
        return Err(ClaimError::NotBound);
    }
    let name = &claim.spec.volume_name;
    let volume = api.get(&Target::one(&PERSISTENT_VOLUMES, "", name)).await;
    let volume = volume.map_err(|why| ClaimError::Volume { name: name.clone(), why })?;
    let volume: PersistentVolume = volume.parse()?;
    let kept = volume.spec.claim_ref.as_ref().map_or("", |kept| &kept.uid);
    if kept != claim.metadata.uid {
        let (volume, kept) = (name.clone(), kept.to_owned());
        return Err(ClaimError::OtherClaim { volume, kept, claim: claim.metadata.uid });
    }
    Ok(volume)
}

/// Records the volumes that pods had before the kubelet started. Blocking.
pub fn restore_users(volumes_in_use: &VolumesInUse, pods_dir: &Path) {
    let Ok(entries) = std::fs::read_dir(pods_dir) else { return };
    for entry in entries.flatten() {
        let uid = entry.file_name().to_string_lossy().into_owned();
        let note = std::fs::read_to_string(entry.path().join(VOLUMES_NOTE)).unwrap_or_default();
        for volume in note.lines().filter_map(|line| line.split(' ').next()) {
            volumes_in_use.restore(volume, &uid);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use tokio::sync::Notify;

    use super::*;

    #[test]
    fn a_restart_forgets_no_user() {
        let dir = tempfile::tempdir().expect("a folder");
        std::fs::create_dir(dir.path().join("a")).expect("creates");
        std::fs::write(dir.path().join("a").join(VOLUMES_NOTE), "one v data\ntwo\n")
            .expect("writes");
        let (in_use, wake) = (VolumesInUse::default(), Arc::new(Notify::new()));
        restore_users(&in_use, dir.path());
        let two =
            json!({"metadata": {"name": "two"}, "spec": {"accessModes": ["ReadWriteOncePod"]}});
        let two = serde_json::from_value(two).expect("a volume");
        assert_eq!(
            MountError::from(in_use.take(&two, "b", &wake).expect_err("in use")).to_string(),
            "volume uses the ReadWriteOncePod access mode and is already in use by another pod"
        );
        assert!(in_use.take(&two, "a", &wake).is_ok());
    }
}
