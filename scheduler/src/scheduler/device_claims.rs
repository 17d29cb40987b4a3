//! The part of the scheduler's state that concerns resource claims.

use std::sync::Arc;

use skiff_devices::{Failure, Inventory};
use skiff_proto::ObjectKey;
use skiff_proto::model::device::ResourceClaim;

use super::{Decision, Scheduler};
use crate::devices::{Obstacle, Plan, Watched, key_of};
use crate::framework::ClusterEvent;
use crate::nodes::NodeId;
use crate::pod::{PodInfo, PodUid};
use crate::queue::Moment;

impl Scheduler {
    /// What must be watched before the waiting pods can be tried.
    pub fn needs_watched(&self) -> Watched {
        self.needs_watched
    }

    /// The first lists of these objects are complete.
    pub fn set_watched(&mut self, watched: Watched) {
        self.nodes.devices.watched = self.nodes.devices.watched.max(watched);
        self.held.take_all().into_iter().for_each(|pod| self.queue.add(pod));
    }

    /// Takes in a change of a DeviceClass or a ResourceSlice.
    pub fn change_devices(&mut self, change: impl FnOnce(&mut Inventory), now: Moment) {
        change(&mut self.nodes.devices.inventory);
        self.wake(&ClusterEvent::DevicesChanged, now);
    }

    /// A resource claim, or `None` once it is gone.
    pub fn set_device_claim(
        &mut self,
        key: &ObjectKey,
        claim: Option<Arc<ResourceClaim>>,
        now: Moment,
    ) {
        let frees_devices = self.nodes.devices.set_claim(key, claim);
        self.claim_changed(key, frees_devices, now);
    }

    /// What must be written to the pod's claims. Call `end_device_plan` afterwards.
    pub fn device_plan(&self, uid: &PodUid) -> Option<Arc<Plan>> {
        self.device_plans.get(uid).cloned()
    }

    /// The API has stored the allocation of one of the pod's claims.
    pub fn claim_allocated(&mut self, uid: &PodUid, claim: &ResourceClaim, now: Moment) {
        if self.nodes.devices.written(uid, claim) {
            self.claim_changed(&key_of(claim), true, now);
        }
    }

    /// No write of the pod's plan can take effect any more. What was not written becomes free.
    pub fn end_device_plan(&mut self, pod: &PodInfo, now: Moment) {
        let Some(plan) = self.device_plans.remove(&pod.uid) else { return };
        for key in self.nodes.devices.abandon(&pod.uid, &plan) {
            self.claim_changed(&key, true, now);
        }
        if self.nodes.home(&pod.uid).is_none() {
            self.forget_unseen_claim(pod, now);
        }
    }

    pub(super) fn forget_unseen_claim(&mut self, pod: &PodInfo, now: Moment) {
        if self.nodes.devices.forget_unseen(pod) {
            self.wake(&ClusterEvent::DevicesChanged, now);
        }
    }

    fn claim_changed(&mut self, key: &ObjectKey, frees_devices: bool, now: Moment) {
        self.held.take_for(key).into_iter().for_each(|pod| self.queue.add(pod));
        let event = if frees_devices {
            ClusterEvent::DevicesChanged
        } else {
            ClusterEvent::DeviceClaimChanged(key)
        };
        self.wake(&event, now);
    }

    /// The next pod whose claims are there, or the decision to release a claim first.
    pub(super) fn pop_unless_held(
        &mut self,
        now: Moment,
    ) -> Option<Result<Arc<PodInfo>, Box<Decision>>> {
        loop {
            let pod = self.queue.pop(now)?;
            let claim = match self.nodes.devices.obstacle(&pod) {
                None => return Some(Ok(pod)),
                Some(Obstacle::Leftover(claim)) => {
                    let why = "An earlier attempt was not completed.";
                    return Some(Err(Box::new(self.release(pod, claim, why, now))));
                }
                Some(Obstacle::Unwatched(needed)) => {
                    self.needs_watched = self.needs_watched.max(needed);
                    None
                }
                Some(Obstacle::AwaitsNames) => None,
                Some(Obstacle::AwaitsClaim(claim)) => Some(claim),
            };
            self.queue.undo_attempt(&pod.uid);
            self.held.insert(pod, claim);
        }
    }

    pub(super) fn release(
        &mut self,
        pod: Arc<PodInfo>,
        claim: ObjectKey,
        why: &str,
        now: Moment,
    ) -> Decision {
        self.queue.add_backoff(pod.clone(), now);
        let message = format!("{why} Releasing the devices of resourceclaim {:?}.", claim.name);
        Decision::Release { pod, claim, message }
    }

    pub(super) fn assume_devices(&mut self, pod: &PodInfo, node: NodeId) -> Result<(), Failure> {
        let devices = &self.nodes.devices;
        let is_concerned = pod.devices.as_ref().is_some_and(|wanted| devices.concerns(wanted));
        let Some(node) = self.nodes.at(node).filter(|_| is_concerned) else { return Ok(()) };
        let plan = devices.plan(pod, &node.info)?;
        self.nodes.devices.assume(&pod.uid, &plan);
        self.device_plans.insert(pod.uid.clone(), Arc::new(plan));
        Ok(())
    }
}
