//! Pods that wait for a claim, outside of the queue and without a back-off.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use skiff_proto::ObjectKey;

use crate::pod::{PodInfo, PodUid};

#[derive(Debug, Default)]
pub struct Held {
    pods: HashMap<PodUid, (Arc<PodInfo>, Option<ObjectKey>)>,
    by_claim: BTreeSet<(ObjectKey, PodUid)>,
}

impl Held {
    /// Without a claim, only `remove` and `take_all` end the wait.
    pub fn insert(&mut self, pod: Arc<PodInfo>, claim: Option<ObjectKey>) {
        self.by_claim.extend(claim.clone().map(|claim| (claim, pod.uid.clone())));
        self.pods.insert(pod.uid.clone(), (pod, claim));
    }

    pub fn remove(&mut self, uid: &PodUid) -> Option<Arc<PodInfo>> {
        let (pod, claim) = self.pods.remove(uid)?;
        if let Some(claim) = claim {
            self.by_claim.remove(&(claim, uid.clone()));
        }
        Some(pod)
    }

    pub fn take_for(&mut self, claim: &ObjectKey) -> Vec<Arc<PodInfo>> {
        let from = self.by_claim.range((claim.clone(), PodUid::default())..);
        let uids: Vec<_> =
            from.take_while(|(key, _)| key == claim).map(|(_, uid)| uid.clone()).collect();
        uids.iter().filter_map(|uid| self.remove(uid)).collect()
    }

    /// The oldest first.
    pub fn take_all(&mut self) -> Vec<Arc<PodInfo>> {
        let mut pods: Vec<_> =
            std::mem::take(self).pods.into_values().map(|(pod, _)| pod).collect();
        pods.sort_by(|a, b| (a.created, &a.uid).cmp(&(b.created, &b.uid)));
        pods
    }

    pub fn count(&self) -> usize {
        self.pods.len()
    }
}
