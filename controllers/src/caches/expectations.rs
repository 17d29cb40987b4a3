//! A controller's writes that its cache does not show yet. Until it does, the owner is unsettled,
//! because a plan would repeat those writes or contradict them.

use std::collections::HashMap;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use skiff_client::cache::Entry;
use skiff_proto::{Object, ObjectKey};
use tokio::time::Instant;

use super::pod::controller_of;
use super::store::{Store, revision_of};
use crate::write::Result;

/// A cache never shows an object that was created and deleted between two lists. So after this
/// long, a controller that waits for its cache reads from the server.
pub const CACHE_TIMEOUT: Duration = Duration::from_secs(5);

/// By the owner's key. An owner writes itself or its dependents.
#[derive(Default)]
pub struct Expectations(Mutex<HashMap<ObjectKey, Pending>>);

struct Pending {
    owner_uid: String,
    by_uid: HashMap<String, (ObjectKey, Expected)>,
    verify_at: Instant,
}

#[derive(Clone, Copy)]
enum Expected {
    Revision(u64),
    Deletion,
}

impl Expected {
    fn is_met_by(self, object: Option<&Object>) -> bool {
        match self {
            Self::Revision(written) => object.is_some_and(|object| revision_of(object) >= written),
            Self::Deletion => object.is_none_or(Object::is_terminating),
        }
    }
}

impl Expectations {
    fn owners(&self) -> MutexGuard<'_, HashMap<ObjectKey, Pending>> {
        self.0.lock()
    }

    /// `object` is the response to a create or an update.
    pub fn wrote(&self, owner: &Object, object: &Object) {
        self.add(owner, object, Expected::Revision(revision_of(object)));
    }

    pub fn deleted(&self, owner: &Object, object: &Object) {
        self.add(owner, object, Expected::Deletion);
    }

    fn add(&self, owner: &Object, object: &Object, expected: Expected) {
        let mut owners = self.owners();
        let pending = owners.entry(owner.key()).or_insert_with(|| Pending {
            owner_uid: owner.uid().into(),
            by_uid: HashMap::new(),
            verify_at: Instant::now() + CACHE_TIMEOUT,
        });
        pending.by_uid.insert(object.uid().into(), (object.key(), expected));
    }

    /// The cache has dropped an object, possibly before a reconcile saw it.
    pub fn removed(&self, owner: &ObjectKey, uid: &str) {
        if let Some(pending) = self.owners().get_mut(owner)
            && let Some((_, Expected::Revision(_))) = pending.by_uid.get(uid)
        {
            pending.by_uid.remove(uid);
        }
    }

    /// The owner is gone.
    pub fn forget(&self, owner: &ObjectKey) {
        self.owners().remove(owner);
    }

    /// When to call `settled` again if no event arrives.
    pub fn recheck(&self, owner: &ObjectKey) -> Option<Duration> {
        self.owners().contains_key(owner).then_some(CACHE_TIMEOUT)
    }

    /// Drops the expectations that `cached` meets. Returns true if none are left.
    pub fn fulfill<T>(&self, owner: &Object, cached: &[Entry<T>]) -> bool {
        let (key, mut owners) = (owner.key(), self.owners());
        let Some(pending) = owners.get_mut(&key) else { return true };
        let objects = cached.iter().map(|entry| (entry.object.uid(), &*entry.object));
        let found: HashMap<_, _> =
            objects.filter(|(uid, _)| pending.by_uid.contains_key(*uid)).collect();
        pending.by_uid.retain(|uid, (_, expected)| !expected.is_met_by(found.get(&**uid).copied()));
        let is_settled = pending.by_uid.is_empty() || pending.owner_uid != owner.uid();
        if is_settled {
            owners.remove(&key);
        }
        is_settled
    }

    /// True if `cached`, the input of the next plan, shows each write that is still in effect.
    pub async fn settled<T: Send + Sync + 'static>(
        &self,
        owner: &Object,
        cached: &[Entry<T>],
        store: &Store<T>,
    ) -> Result<bool> {
        if self.fulfill(owner, cached) {
            return Ok(true);
        }
        let is_candidate = |object: &Object| {
            object.uid() == owner.uid()
                || controller_of(object).is_none_or(|controller| controller.uid == owner.uid())
        };
        let Some(overdue) = self.overdue(&owner.key()) else { return Ok(false) };
        for (uid, (key, expected)) in overdue {
            let live = store.fetch(&key).await?;
            let live = live.as_deref().filter(|live| live.uid() == uid && is_candidate(live));
            let awaits_removal =
                live.is_none() && cached.iter().any(|entry| entry.object.uid() == uid);
            if awaits_removal || expected.is_met_by(live) {
                return Ok(false);
            }
        }
        self.forget(&owner.key());
        Ok(true)
    }

    fn overdue(&self, owner: &ObjectKey) -> Option<HashMap<String, (ObjectKey, Expected)>> {
        let (now, mut owners) = (Instant::now(), self.owners());
        let pending = owners.get_mut(owner).filter(|pending| pending.verify_at <= now)?;
        pending.verify_at = now + CACHE_TIMEOUT;
        Some(pending.by_uid.clone())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::caches::Pod;
    use crate::testing::pod;

    fn version(uid: &str, revision: &str) -> Pod {
        pod(json!({"metadata": {"name": "web", "uid": uid, "resourceVersion": revision}}))
    }

    #[test]
    fn only_the_written_object_fulfills_a_write() {
        let (expectations, owner) = (Expectations::default(), version("set", "1").object);
        expectations.wrote(&owner, &version("a", "5").object);
        assert!(!expectations.fulfill(&owner, &[version("a", "4"), version("b", "6")]));
        assert!(expectations.fulfill(&owner, &[version("a", "5")]));
        assert_eq!(expectations.recheck(&owner.key()), None);
    }

    #[test]
    fn a_replacement_under_the_same_name_fulfills_a_deletion() {
        let (expectations, owner) = (Expectations::default(), version("set", "1").object);
        expectations.deleted(&owner, &version("a", "5").object);
        assert!(!expectations.fulfill(&owner, &[version("a", "6")]));
        assert!(expectations.fulfill(&owner, &[version("b", "8")]));
    }
}
