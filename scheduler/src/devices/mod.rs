//! The scheduler's picture of resource claims and their devices.
//!
//! The devices that a pod gets count as used from the decision on. They stay so until the watch
//! shows them in the claim, or until the write is known to have failed. A new leader lists all
//! claims before it places a pod that needs a device.

mod held;
mod pod;

use std::collections::HashMap;
use std::sync::Arc;

pub(crate) use held::Held;
pub use pod::{PodDeviceClaim, PodDevices};
use skiff_devices::extended::{self, ExtendedClaim};
use skiff_devices::{Budget, Failure, Inventory, Node, is_available_on};
use skiff_proto::ObjectKey;
use skiff_proto::device_claims::{MAX_CONSUMERS, Readiness, readiness};
use skiff_proto::model::device::{Allocation, ClaimConsumer, DeviceClaim, ResourceClaim};

use crate::nodes::NodeInfo;
use crate::pod::{PodInfo, PodUid};

/// The objects that the scheduler watches. It starts a watch only once a pod needs it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Watched {
    #[default]
    Nothing,
    Classes,
    /// Also claims and slices.
    All,
}

/// Why a pod cannot be tried yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Obstacle {
    Unwatched(Watched),
    /// The pod's status does not name all claims yet.
    AwaitsNames,
    /// The claim does not exist, or is about to change.
    AwaitsClaim(ObjectKey),
    /// An earlier attempt has left the claim for the pod's extended resources.
    Leftover(ObjectKey),
}

/// What must be written before a pod is bound.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Plan {
    /// Each with its new allocation, unless it has one already.
    pub claims: Vec<(Arc<ResourceClaim>, Option<Allocation>)>,
    pub extended: Option<ExtendedPlan>,
}

/// The claim to create for a pod's extended resources.
#[derive(Debug, Clone, PartialEq)]
pub struct ExtendedPlan {
    pub key: ObjectKey,
    pub claim: ExtendedClaim,
    pub allocation: Allocation,
}

impl Plan {
    fn new_allocations(&self) -> impl Iterator<Item = (ObjectKey, &Allocation)> {
        let own =
            self.claims.iter().filter_map(|(claim, new)| Some((key_of(claim), new.as_ref()?)));
        own.chain(self.extended.iter().map(|extended| (extended.key.clone(), &extended.allocation)))
    }

    /// True if the pod may wait for minutes before it is bound.
    pub fn has_binding_conditions(&self) -> bool {
        let new = self.new_allocations().flat_map(|(_, allocation)| &allocation.devices.results);
        let mut devices = new.chain(self.claims.iter().flat_map(|(claim, _)| claim.devices()));
        devices.any(|device| !device.binding_conditions.is_empty())
    }
}

/// An allocation that the watch has not shown yet.
#[derive(Debug)]
struct Pending {
    pod: PodUid,
    allocation: Allocation,
    /// The revision at which it was written.
    written: Option<u64>,
}

#[derive(Debug, Default)]
pub struct Devices {
    pub inventory: Inventory,
    /// What has been listed completely.
    pub watched: Watched,
    claims: HashMap<ObjectKey, Arc<ResourceClaim>>,
    pending: HashMap<ObjectKey, Pending>,
}

pub fn key_of(claim: &ResourceClaim) -> ObjectKey {
    ObjectKey::new(&claim.metadata.namespace, &claim.metadata.name)
}

pub fn revision_of(claim: &ResourceClaim) -> u64 {
    claim.metadata.resource_version.parse().unwrap_or(0)
}

/// True if a claim that is allocated keeps its pods from the node.
pub fn is_unavailable(claim: &ResourceClaim, node: &NodeInfo) -> bool {
    let Some(allocation) = &claim.status.allocation else { return false };
    !is_available_on(
        allocation.node_selector.as_ref(),
        Node { name: &node.name, labels: &node.labels },
    ) || matches!(readiness(claim), Readiness::Failed { .. })
}

impl Devices {
    pub fn claim(&self, key: &ObjectKey) -> Option<&Arc<ResourceClaim>> {
        self.claims.get(key)
    }

    /// The claims that the pod names, if they exist.
    pub fn claims_of<'a>(
        &'a self,
        pod: &'a PodInfo,
    ) -> impl Iterator<Item = &'a Arc<ResourceClaim>> {
        let named = pod.devices.iter().flat_map(|devices| &devices.claims);
        named.filter_map(|claim| self.claims.get(&claim.key))
    }

    /// Returns true if devices may have become free.
    pub fn set_claim(&mut self, key: &ObjectKey, new: Option<Arc<ResourceClaim>>) -> bool {
        let allocation = new.as_ref().and_then(|claim| claim.status.allocation.as_ref());
        let is_settled = |pending: &Pending| match &new {
            Some(claim) => {
                allocation.is_some() || pending.written.is_some_and(|at| at <= revision_of(claim))
            }
            None => true,
        };
        let mut frees = false;
        if self.pending.get(key).is_some_and(is_settled) {
            frees = allocation.is_none();
            self.drop_pending(key);
        }
        if let Some(allocation) = allocation {
            self.inventory.add_allocation(allocation);
        }
        let old = self.claims.remove(key);
        if let Some(before) = old.as_ref().and_then(|claim| claim.status.allocation.as_ref()) {
            self.inventory.remove_allocation(before);
            frees |= allocation != Some(before);
        }
        self.claims.extend(new.map(|claim| (key.clone(), claim)));
        frees
    }

    /// True if a DeviceClass provides the resource on this node. A device plugin goes first.
    pub fn provides(&self, resource: &str, node: &NodeInfo) -> bool {
        self.class_on(resource, node).is_some()
    }

    fn class_on(&self, resource: &str, node: &NodeInfo) -> Option<&str> {
        self.inventory
            .class_of_resource(resource)
            .filter(|_| node.allocatable.scalar(resource) == 0)
    }

    /// False for a pod whose only devices come from device plugins.
    pub fn concerns(&self, pod: &PodDevices) -> bool {
        pod.awaits_claims
            || !pod.claims.is_empty()
            || pod.has_extended_status
            || pod
                .needs
                .iter()
                .any(|need| self.inventory.class_of_resource(&need.resource).is_some())
    }

    pub fn obstacle(&self, pod: &PodInfo) -> Option<Obstacle> {
        let wanted = pod.devices.as_deref()?;
        let needed = if self.concerns(wanted) { Watched::All } else { Watched::Classes };
        if self.watched < needed {
            return Some(Obstacle::Unwatched(needed));
        }
        if wanted.awaits_claims {
            return Some(Obstacle::AwaitsNames);
        }
        let mut keys = wanted.claims.iter().map(|claim| &claim.key);
        let awaited =
            keys.find(|key| !self.claims.contains_key(key) || self.pending.contains_key(key));
        let extended = &wanted.extended_claim;
        if let Some(key) = awaited.or(self.pending.contains_key(extended).then_some(extended)) {
            return Some(Obstacle::AwaitsClaim(key.clone()));
        }
        let leftover = self.claims.get(extended).filter(|claim| claim.belongs_to(&pod.uid));
        leftover.map(|_| Obstacle::Leftover(extended.clone()))
    }

    /// What keeps the pod from every node.
    pub fn refusal(&self, pod: &PodInfo) -> Option<String> {
        let wanted = pod.devices.as_deref()?;
        if wanted.awaits_claims {
            return Some("waiting for the resource claims to be created".into());
        }
        wanted.claims.iter().find_map(|PodDeviceClaim { key, is_generated }| {
            let name = &key.name;
            let Some(claim) = self.claims.get(key) else {
                return Some(format!("resourceclaim {name:?} does not exist"));
            };
            if claim.metadata.deletion_timestamp.is_some() {
                Some(format!("resourceclaim {name:?} is being deleted"))
            } else if *is_generated && !claim.belongs_to(&pod.uid) {
                Some(format!("resourceclaim {name:?} was created for another pod"))
            } else if claim.status.reserved_for.len() >= MAX_CONSUMERS
                && !claim.is_reserved_for(&pod.uid)
            {
                Some(format!("resourceclaim {name:?} is in use by {MAX_CONSUMERS} pods"))
            } else if claim.status.allocation.is_none() {
                self.inventory.check(&claim.spec.devices).err().map(|failure| failure.to_string())
            } else {
                None
            }
        })
    }

    /// Finds devices for the pod's claims on the node, and returns how much the pod prefers them.
    pub fn preference(
        &self,
        pod: &PodInfo,
        node: &NodeInfo,
        budget: &mut Budget,
    ) -> Result<i64, Failure> {
        let extended = self.extended_claim(pod, node);
        let specs = self.unallocated(pod, extended.as_ref());
        let node = Node { name: &node.name, labels: &node.labels };
        self.inventory.select(node, &specs, budget).map(|selection| selection.preference())
    }

    pub fn plan(&self, pod: &PodInfo, node: &NodeInfo) -> Result<Plan, Failure> {
        let extended = self.extended_claim(pod, node);
        let specs = self.unallocated(pod, extended.as_ref());
        let node = Node { name: &node.name, labels: &node.labels };
        let selection = self.inventory.select(node, &specs, &mut Budget::default())?;
        let mut positions = 0..;
        let mut allocate =
            |spec, seed: &str| selection.allocation(positions.next().unwrap_or(0), spec, seed);
        let mut plan = Plan::default();
        for claim in self.claims_of(pod) {
            let is_new = claim.status.allocation.is_none();
            let allocation = is_new.then(|| allocate(&claim.spec.devices, &claim.metadata.uid));
            plan.claims.push((claim.clone(), allocation));
        }
        if let Some((claim, wanted)) = extended.as_ref().zip(pod.devices.as_ref()) {
            let allocation = allocate(&claim.spec, &pod.uid);
            plan.extended = Some(ExtendedPlan {
                key: wanted.extended_claim.clone(),
                claim: claim.clone(),
                allocation,
            });
        }
        Ok(plan)
    }

    fn extended_claim(&self, pod: &PodInfo, node: &NodeInfo) -> Option<ExtendedClaim> {
        extended::claim(&pod.devices.as_ref()?.needs, |resource| self.class_on(resource, node))
    }

    fn unallocated<'a>(
        &'a self,
        pod: &'a PodInfo,
        extended: Option<&'a ExtendedClaim>,
    ) -> Vec<&'a DeviceClaim> {
        let claims = self.claims_of(pod).filter(|claim| claim.status.allocation.is_none());
        claims.map(|claim| &claim.spec.devices).chain(extended.map(|claim| &claim.spec)).collect()
    }

    /// Counts the plan's new allocations as used.
    pub fn assume(&mut self, pod: &PodUid, plan: &Plan) {
        for (key, allocation) in plan.new_allocations() {
            self.inventory.add_allocation(allocation);
            self.pending.insert(
                key,
                Pending { pod: pod.clone(), allocation: allocation.clone(), written: None },
            );
        }
    }

    /// The API has stored an allocation. Returns true if the watch is past that write already.
    pub fn written(&mut self, pod: &PodUid, claim: &ResourceClaim) -> bool {
        let key = key_of(claim);
        let Some(pending) = self.pending.get_mut(&key).filter(|pending| pending.pod == *pod) else {
            return false;
        };
        pending.written = Some(revision_of(claim));
        let is_past =
            self.claims.get(&key).is_some_and(|known| revision_of(known) >= revision_of(claim));
        if is_past {
            self.drop_pending(&key);
        }
        is_past
    }

    /// No further allocation of the plan will be written. Returns the claims that stay without one.
    pub fn abandon(&mut self, pod: &PodUid, plan: &Plan) -> Vec<ObjectKey> {
        let is_unwritten = |pending: &Pending| pending.pod == *pod && pending.written.is_none();
        let keys = plan.new_allocations().map(|(key, _)| key);
        let keys: Vec<_> =
            keys.filter(|key| self.pending.get(key).is_some_and(is_unwritten)).collect();
        keys.iter().for_each(|key| self.drop_pending(key));
        keys
    }

    /// After a new list, the watch may never show the claim that was created for a pod that is gone.
    pub fn forget_unseen(&mut self, pod: &PodInfo) -> bool {
        let Some(key) = pod.devices.as_ref().map(|wanted| &wanted.extended_claim) else {
            return false;
        };
        let is_written = self.pending.get(key).is_some_and(|pending| pending.written.is_some());
        let is_unseen = is_written && !self.claims.contains_key(key);
        if is_unseen {
            self.drop_pending(key);
        }
        is_unseen
    }

    fn drop_pending(&mut self, key: &ObjectKey) {
        if let Some(pending) = self.pending.remove(key) {
            self.inventory.remove_allocation(&pending.allocation);
        }
    }

    /// For a simulation: the claims become as they would be with the pod on the node.
    pub fn simulate_start(&mut self, pod: &PodInfo, node: &NodeInfo) {
        let Ok(plan) = self.plan(pod, node) else { return };
        let extended = plan.extended.filter(|extended| !self.claims.contains_key(&extended.key));
        let extended =
            extended.map(|new| (new.key, ResourceClaim::default(), Some(new.allocation)));
        let own =
            plan.claims.into_iter().map(|(claim, new)| (key_of(&claim), (*claim).clone(), new));
        for (key, mut claim, allocation) in own.chain(extended) {
            claim.status.allocation = claim.status.allocation.or(allocation);
            if !claim.is_reserved_for(&pod.uid) {
                claim.status.reserved_for.push(ClaimConsumer::pod(&pod.key.name, &pod.uid));
            }
            self.set_claim(&key, Some(Arc::new(claim)));
        }
    }

    /// For a simulation: the claims become as they would be after the pod has ended.
    pub fn simulate_end(&mut self, pod: &PodInfo) {
        let Some(wanted) = &pod.devices else { return };
        let claims: Vec<ResourceClaim> =
            self.claims_of(pod).map(|claim| (**claim).clone()).collect();
        for mut claim in claims {
            claim.status.reserved_for.retain(|consumer| consumer.uid != *pod.uid);
            claim.status.allocation.take_if(|_| claim.status.reserved_for.is_empty());
            self.set_claim(&key_of(&claim), Some(Arc::new(claim)));
        }
        self.set_claim(&wanted.extended_claim, None);
    }
}
