//! Tracks who uses each volume, so that its data is never replaced or moved under a user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use skiff_proto::model::PersistentVolume;
use skiff_proto::storage::is_for_one_pod;
use tokio::sync::Notify;

/// Stands for a move among the users of a volume.
pub const FENCE: &str = "move";

#[derive(Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// The volume is fenced for a move.
    Moving,
    /// The volume allows only one user, and has another.
    InUse,
}

/// The users of each persistent volume on this node. The caller chooses the ID of each user.
#[derive(Debug, Default)]
pub struct VolumesInUse(Mutex<Users>);

/// By the name of the volume.
#[derive(Debug, Default)]
struct Users {
    /// The IDs of its users.
    ids: BTreeMap<String, BTreeSet<String>>,
    /// The users that have stopped permanently, and whose volumes are still mounted.
    stopped: BTreeSet<String>,
    /// Whom to wake when nobody has it any more.
    waiting: BTreeMap<String, Vec<Arc<Notify>>>,
}

impl VolumesInUse {
    fn lock(&self) -> MutexGuard<'_, Users> {
        self.0.lock()
    }

    /// Returns whether this is the only user. After an error, `wake` is notified when another attempt
    /// may succeed.
    pub fn take(
        &self,
        volume: &PersistentVolume,
        user: &str,
        wake: &Arc<Notify>,
    ) -> Result<bool, Unavailable> {
        let (name, mut users) = (&volume.metadata.name, self.lock());
        let ids = users.ids.entry(name.clone()).or_default();
        let is_first = !ids.iter().any(|id| id != user);
        let is_fenced = ids.contains(FENCE);
        if !is_fenced && (is_first || !is_for_one_pod(&volume.spec.access_modes)) {
            ids.insert(user.to_owned());
            return Ok(is_first);
        }
        let waiting = users.waiting.entry(name.clone()).or_default();
        if !waiting.iter().any(|known| Arc::ptr_eq(known, wake)) {
            waiting.push(wake.clone());
        }
        Err(if is_fenced { Unavailable::Moving } else { Unavailable::InUse })
    }

    /// Records a user that had the volume before this process started.
    pub fn restore(&self, volume: &str, user: &str) {
        self.lock().ids.entry(volume.to_owned()).or_default().insert(user.to_owned());
    }

    /// Until `unfence`, no user gets the volume, and it counts as being in use.
    pub fn fence(&self, volume: &str) {
        self.lock().ids.entry(volume.to_owned()).or_default().insert(FENCE.to_owned());
    }

    pub fn unfence(&self, volume: &str) {
        let Users { ids, waiting, .. } = &mut *self.lock();
        if ids.get_mut(volume).is_some_and(|users| users.remove(FENCE) && users.is_empty()) {
            ids.remove(volume);
        }
        waiting.remove(volume).into_iter().flatten().for_each(|waits| waits.notify_one());
    }

    pub fn is_fenced(&self, volume: &str) -> bool {
        self.lock().ids.get(volume).is_some_and(|users| users.contains(FENCE))
    }

    /// True if the user has a fenced volume, so that it must not start.
    pub fn is_blocked(&self, user: &str) -> bool {
        self.lock().ids.values().any(|users| users.contains(FENCE) && users.contains(user))
    }

    /// `None` if the volume has no user. Otherwise the result is notified once it has none.
    pub fn when_free(&self, volume: &str) -> Option<Arc<Notify>> {
        let mut users = self.lock();
        users.ids.get(volume)?;
        let wake = Arc::new(Notify::new());
        users.waiting.entry(volume.to_owned()).or_default().push(wake.clone());
        Some(wake)
    }

    /// Calls `work` with the IDs of the users that may still access the volume. No user gets a
    /// volume meanwhile.
    pub fn with_users<T>(&self, volume: &str, work: impl FnOnce(&BTreeSet<String>) -> T) -> T {
        let users = self.lock();
        work(&users.ids.get(volume).map(|ids| ids - &users.stopped).unwrap_or_default())
    }

    /// The user will not access its volumes again. Other users still wait for `release`.
    pub fn mark_stopped(&self, user: &str) {
        self.lock().stopped.insert(user.to_owned());
    }

    /// The user has ended.
    pub fn release(&self, user: &str) {
        let Users { ids, stopped, waiting } = &mut *self.lock();
        stopped.remove(user);
        ids.retain(|volume, users| {
            users.remove(user);
            if users.is_empty() {
                let woken = waiting.remove(volume).unwrap_or_default();
                woken.iter().for_each(|waits| waits.notify_one());
            }
            !users.is_empty()
        });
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
        assert_eq!(take(&alone, "b"), Err(Unavailable::InUse));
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
}
