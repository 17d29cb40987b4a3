//! The persistent volumes behind a pod's claims, and which pods of this node use them.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use skiff_client::{Api, Target};
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim, Pod, Volume};
use skiff_proto::resource::{PERSISTENT_VOLUME_CLAIMS, PERSISTENT_VOLUMES};
use skiff_proto::storage::{
    CLAIM_PROTECTION, claim_name, is_for_one_pod, is_made_for_pod, not_made_for_pod,
};
use tokio::sync::Notify;

use super::error::{ClaimError, FolderError, MountError};

/// In a pod's folder: the persistent volumes that it uses, one a line, with its own name for each and
/// the claim.
pub const VOLUMES_NOTE: &str = "persistent-volumes";

/// Stands for a move among the users of a volume.
pub const FENCE: &str = "move";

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

/// Which pods of this node have which persistent volumes.
#[derive(Debug, Default)]
pub struct VolumesInUse(Mutex<Users>);

/// By the name of the volume.
#[derive(Debug, Default)]
struct Users {
    /// Their uids.
    pods: BTreeMap<String, BTreeSet<String>>,
    /// The UIDs of deleted pods whose containers have stopped, and whose volumes are still mounted.
    stopped: BTreeSet<String>,
    /// Whom to wake when nobody has it any more.
    waiting: BTreeMap<String, Vec<Arc<Notify>>>,
}

impl VolumesInUse {
    fn lock(&self) -> MutexGuard<'_, Users> {
        self.0.lock()
    }

    /// Returns whether the pod is the only one. Another may hold a volume that is for one pod alone:
    /// the scheduler knows that, too, but not of a pod that is gone from the API and still ends here.
    /// `wake` is told when it may be tried again.
    pub fn take(
        &self,
        volume: &PersistentVolume,
        pod_uid: &str,
        wake: &Arc<Notify>,
    ) -> Result<bool, MountError> {
        let (name, mut users) = (&volume.metadata.name, self.lock());
        let pods = users.pods.entry(name.clone()).or_default();
        let is_first = !pods.iter().any(|pod| pod != pod_uid);
        let is_fenced = pods.contains(FENCE);
        if !is_fenced && (is_first || !is_for_one_pod(&volume.spec.access_modes)) {
            pods.insert(pod_uid.to_owned());
            return Ok(is_first);
        }
        let waiting = users.waiting.entry(name.clone()).or_default();
        if !waiting.iter().any(|known| Arc::ptr_eq(known, wake)) {
            waiting.push(wake.clone());
        }
        Err(if is_fenced { FolderError::Moving.into() } else { MountError::InUse })
    }

    /// Until `unfence`, no pod gets the volume, and it counts as being in use.
    pub fn fence(&self, volume: &str) {
        self.lock().pods.entry(volume.to_owned()).or_default().insert(FENCE.to_owned());
    }

    pub fn unfence(&self, volume: &str) {
        let Users { pods, waiting, .. } = &mut *self.lock();
        if pods.get_mut(volume).is_some_and(|users| users.remove(FENCE) && users.is_empty()) {
            pods.remove(volume);
        }
        waiting.remove(volume).into_iter().flatten().for_each(|waits| waits.notify_one());
    }

    pub fn is_fenced(&self, volume: &str) -> bool {
        self.lock().pods.get(volume).is_some_and(|users| users.contains(FENCE))
    }

    /// True if the pod has a fenced volume, so that none of its containers may start.
    pub fn is_blocked(&self, pod_uid: &str) -> bool {
        self.lock().pods.values().any(|users| users.contains(FENCE) && users.contains(pod_uid))
    }

    /// If a pod has the volume: what is notified once no pod has it any more.
    pub fn when_free(&self, volume: &str) -> Option<Arc<Notify>> {
        let mut users = self.lock();
        users.pods.get(volume)?;
        let wake = Arc::new(Notify::new());
        users.waiting.entry(volume.to_owned()).or_default().push(wake.clone());
        Some(wake)
    }

    /// Calls `work` with the UIDs of the pods that may still access the volume. No pod gets a
    /// volume meanwhile.
    pub fn with_users<T>(&self, volume: &str, work: impl FnOnce(&BTreeSet<String>) -> T) -> T {
        let users = self.lock();
        work(&users.pods.get(volume).map(|pods| pods - &users.stopped).unwrap_or_default())
    }

    /// The pod will not access its volumes again. Other pods still wait for `release`.
    pub fn mark_stopped(&self, pod_uid: &str) {
        self.lock().stopped.insert(pod_uid.to_owned());
    }

    /// The pod has ended.
    pub fn release(&self, pod_uid: &str) {
        let Users { pods, stopped, waiting } = &mut *self.lock();
        stopped.remove(pod_uid);
        pods.retain(|volume, users| {
            users.remove(pod_uid);
            if users.is_empty() {
                let woken = waiting.remove(volume).unwrap_or_default();
                woken.iter().for_each(|waits| waits.notify_one());
            }
            !users.is_empty()
        });
    }

    /// What pods had before the kubelet was started. Blocking.
    pub fn restore(&self, pods_dir: &Path) {
        let Ok(entries) = std::fs::read_dir(pods_dir) else { return };
        let mut all = self.lock();
        for entry in entries.flatten() {
            let uid = entry.file_name().to_string_lossy().into_owned();
            let note = std::fs::read_to_string(entry.path().join(VOLUMES_NOTE));
            let note = note.unwrap_or_default();
            for volume in note.lines().filter_map(|line| line.split(' ').next()) {
                all.pods.entry(volume.to_owned()).or_default().insert(uid.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn volume(name: &str, mode: &str) -> PersistentVolume {
        let volume = json!({"metadata": {"name": name}, "spec": {"accessModes": [mode]}});
        serde_json::from_value(volume).expect("a volume")
    }

    #[tokio::test]
    async fn a_volume_for_one_pod_waits_for_the_pod_before() {
        let (alone, shared) =
            (volume("alone", "ReadWriteOncePod"), volume("shared", "ReadWriteOnce"));
        let (in_use, wake) = (VolumesInUse::default(), Arc::new(Notify::new()));
        let take = |volume: &PersistentVolume, pod: &str| in_use.take(volume, pod, &wake);
        assert!(take(&alone, "a").expect("free"));
        assert!(take(&alone, "a").expect("its own"));
        assert!(take(&shared, "a").expect("free"));
        assert!(!take(&shared, "b").expect("for all pods of the node"));
        assert_eq!(
            take(&alone, "b").expect_err("in use").to_string(),
            "volume uses the ReadWriteOncePod access mode and is already in use by another pod"
        );
        in_use.release("a");
        wake.notified().await;
        assert!(take(&alone, "b").expect("free again"));
    }

    #[test]
    fn a_stopped_pod_blocks_other_pods_but_not_a_restore() {
        let (in_use, wake) = (VolumesInUse::default(), Arc::new(Notify::new()));
        let take = |pod| in_use.take(&volume("v", "ReadWriteOncePod"), pod, &wake);
        take("a").expect("free");
        in_use.mark_stopped("a");
        assert_eq!(in_use.with_users("v", BTreeSet::len), 0);
        assert!(take("b").is_err());
        in_use.release("a");
        take("a").expect("free again");
        assert_eq!(in_use.with_users("v", BTreeSet::len), 1);
    }

    #[tokio::test]
    async fn a_fence_blocks_old_and_new_users() {
        let (in_use, wake) = (VolumesInUse::default(), Arc::new(Notify::new()));
        let take = |pod| in_use.take(&volume("v", "ReadWriteOnce"), pod, &wake);
        take("a").expect("free");
        in_use.fence("v");
        assert!(take("a").is_err() && take("b").is_err());
        assert!(in_use.is_blocked("a") && !in_use.is_blocked("b"));
        in_use.release("a");
        assert!(in_use.when_free("v").is_some());
        in_use.unfence("v");
        wake.notified().await;
        assert!(in_use.when_free("v").is_none() && take("b").is_ok());
    }

    #[test]
    fn a_restart_forgets_no_user() {
        let dir = tempfile::tempdir().expect("a folder");
        std::fs::create_dir(dir.path().join("a")).expect("creates");
        std::fs::write(dir.path().join("a").join(VOLUMES_NOTE), "one v data\ntwo\n")
            .expect("writes");
        let (in_use, wake) = (VolumesInUse::default(), Arc::new(Notify::new()));
        in_use.restore(dir.path());
        let two = volume("two", "ReadWriteOncePod");
        assert!(in_use.take(&two, "b", &wake).is_err());
        assert!(in_use.take(&two, "a", &wake).is_ok());
    }
}
