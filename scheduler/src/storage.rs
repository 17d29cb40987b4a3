//! Claims, volumes and classes, as far as they decide where a pod can be.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;

use skiff_proto::csi::{CONTROLLED_DRIVERS, migration};
use skiff_proto::model::{
    CsiDriver, CsiNode, CsiStorageCapacity, PersistentVolume, PersistentVolumeClaim, StorageClass,
    VolumeAttachment,
};
use skiff_proto::storage::{
    Reach, class_of, is_bound, is_for_one_pod, requested, waits_for_consumer,
};
use skiff_proto::{Labels, ObjectKey, Selector};

use crate::pod::{PodClaim, PodInfo, PodUid};

#[derive(Debug, Default)]
pub struct Storage {
    claims: HashMap<ObjectKey, Claim>,
    volumes: BTreeMap<String, Volume>,
    classes: HashMap<String, Arc<StorageClass>>,
    /// How many volumes of a driver a node can have, by node and driver.
    limits: HashMap<String, HashMap<String, usize>>,
    /// By node, the names of its VolumeAttachments and of their volumes.
    attached: HashMap<String, HashMap<String, String>>,
    /// Drivers that tell how much room they have.
    telling: HashSet<String>,
    /// By node, the drivers that the cluster asks for volumes itself. These tell when they are asked.
    controlled: HashMap<String, HashSet<String>>,
    rooms: HashMap<ObjectKey, Room>,
    /// By claim, the existing volumes that were chosen for pods whose binding is in progress.
    reservations: HashMap<ObjectKey, Reservation>,
}

#[derive(Debug)]
struct Reservation {
    volume: String,
    /// Several pods can share a claim.
    pods: HashSet<PodUid>,
}

/// What a pod's node is chosen by. There may be thousands that have their volumes, and the whole of
/// each takes ten times as much.
#[derive(Debug)]
pub struct Claim {
    /// The volume that it has or asks for; may be empty.
    pub volume: String,
    pub class: String,
    pub is_for_one_pod: bool,
    /// The uid of the pod that it was made for.
    pub owner: Option<String>,
    /// All of it, unless it has its volume for good.
    pub open: Option<Arc<PersistentVolumeClaim>>,
}

impl Claim {
    fn read(claim: Arc<PersistentVolumeClaim>) -> Self {
        let (meta, spec) = (&claim.metadata, &claim.spec);
        let is_settled =
            is_bound(&claim) && claim.status.phase == "Bound" && meta.deletion_timestamp.is_none();
        Self {
            volume: spec.volume_name.clone(),
            class: class_of(&claim).to_owned(),
            is_for_one_pod: is_for_one_pod(&spec.access_modes),
            owner: meta.controller().map(|owner| owner.uid.clone()),
            open: (!is_settled).then_some(claim),
        }
    }
}

pub fn claim_key(claim: &PersistentVolumeClaim) -> ObjectKey {
    ObjectKey::new(&*claim.metadata.namespace, &*claim.metadata.name)
}

/// The same of a volume.
#[derive(Debug)]
pub struct Volume {
    pub reach: Reach,
    /// The CSI driver that serves it, and its name there.
    pub driven: Option<(String, String)>,
    /// Labels that tell in which zones it is.
    pub zones: Vec<(&'static str, String)>,
    /// The uid of its claim, once it is bound.
    pub bound_to: Option<String>,
    /// All of it, while a claim may still choose it.
    pub open: Option<Arc<PersistentVolume>>,
}

/// By which a volume tells its zone or region.
pub const ZONES: [&str; 4] = [
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
];

impl Volume {
    fn read(volume: Arc<PersistentVolume>) -> Self {
        let zone = |key: &&'static str| Some((*key, volume.metadata.labels.get(*key)?.clone()));
        let driven = migration::of_volume(&volume);
        let claim = volume.spec.claim_ref.as_ref().filter(|_| volume.status.phase == "Bound");
        Self {
            reach: Reach::of(&volume),
            driven: driven.map(|csi| (csi.driver.clone(), csi.volume_handle.clone())),
            zones: ZONES.iter().filter_map(zone).collect(),
            bound_to: claim.map(|claim| claim.uid.clone()),
            open: (volume.status.phase != "Bound").then_some(volume),
        }
    }
}

/// For volumes of one class in one part of the cluster.
#[derive(Debug)]
struct Room {
    class: String,
    nodes: Selector,
    /// The largest volume, in bytes.
    largest: i64,
}

impl Room {
    /// `None`: no volume can be had.
    fn read(told: &CsiStorageCapacity) -> Option<Self> {
        let largest = told.maximum_volume_size.as_ref().or(told.capacity.as_ref())?;
        Some(Self {
            class: told.storage_class_name.clone(),
            nodes: told.node_topology.as_ref()?.compile().ok()?,
            largest: largest.value(),
        })
    }
}

impl Storage {
    /// `None`: it is gone. So it is with the others.
    pub fn set_claim(&mut self, key: &ObjectKey, new: Option<Arc<PersistentVolumeClaim>>) {
        match new {
            Some(claim) => self.claims.insert(key.clone(), Claim::read(claim)),
            None => self.claims.remove(key),
        };
    }

    pub fn set_volume(&mut self, key: &ObjectKey, new: Option<Arc<PersistentVolume>>) {
        match new {
            Some(volume) => self.volumes.insert(key.name.clone(), Volume::read(volume)),
            None => self.volumes.remove(&key.name),
        };
    }

    pub fn set_class(&mut self, key: &ObjectKey, new: Option<Arc<StorageClass>>) {
        match new {
            Some(class) => self.classes.insert(key.name.clone(), class),
            None => self.classes.remove(&key.name),
        };
    }

    pub fn set_csi_node(&mut self, key: &ObjectKey, new: Option<Arc<CsiNode>>) {
        let drivers = new.iter().flat_map(|node| &node.spec.drivers);
        let limits = drivers.filter_map(|driver| {
            let count = driver.allocatable.as_ref()?.count?;
            Some((driver.name.clone(), usize::try_from(count).ok()?))
        });
        let limits: HashMap<String, usize> = limits.collect();
        match limits.is_empty() {
            true => drop(self.limits.remove(&key.name)),
            false => drop(self.limits.insert(key.name.clone(), limits)),
        }
        let listed = new.as_ref().and_then(|n| n.metadata.annotations.get(CONTROLLED_DRIVERS));
        let controlled = listed.into_iter().flat_map(|names| names.split(','));
        let controlled: HashSet<String> = controlled.map(str::to_owned).collect();
        match controlled.is_empty() {
            true => drop(self.controlled.remove(&key.name)),
            false => drop(self.controlled.insert(key.name.clone(), controlled)),
        }
    }

    pub fn set_attachment(&mut self, key: &ObjectKey, new: Option<Arc<VolumeAttachment>>) {
        self.attached.retain(|_, attachments| {
            attachments.remove(&key.name);
            !attachments.is_empty()
        });
        if let Some(VolumeAttachment { spec, .. }) = new.as_deref() {
            let attachments = self.attached.entry(spec.node_name.clone()).or_default();
            attachments.insert(key.name.clone(), spec.source.persistent_volume_name.clone());
        }
    }

    /// The volumes that have a VolumeAttachment for the node.
    pub fn attached_to(&self, node: &str) -> impl Iterator<Item = &Volume> + use<'_> {
        let names = self.attached.get(node).into_iter().flat_map(HashMap::values);
        names.filter_map(|name| self.volume(name))
    }

    pub fn set_csi_driver(&mut self, key: &ObjectKey, new: Option<Arc<CsiDriver>>) {
        match new.is_some_and(|driver| driver.spec.storage_capacity) {
            true => self.telling.insert(key.name.clone()),
            false => self.telling.remove(&key.name),
        };
    }

    pub fn set_capacity(&mut self, key: &ObjectKey, new: Option<Arc<CsiStorageCapacity>>) {
        match new.and_then(|told| Room::read(&told)) {
            Some(room) => self.rooms.insert(key.clone(), room),
            None => self.rooms.remove(key),
        };
    }

    /// Whether a volume for the claim can be made for this node, as far as the driver tells.
    pub fn has_room(
        &self,
        class: &StorageClass,
        claim: &PersistentVolumeClaim,
        (node, labels): (&str, &Labels),
    ) -> bool {
        let driver = &class.provisioner;
        let asked = self.controlled.get(node).is_some_and(|drivers| drivers.contains(driver));
        let wanted = requested(claim);
        if !self.telling.contains(driver) || asked || wanted == 0 {
            return true;
        }
        self.rooms.values().any(|room| {
            room.class == class.metadata.name
                && room.largest >= wanted
                && room.nodes.matches(labels)
        })
    }

    pub fn volume_limit(&self, node: &str, driver: &str) -> Option<usize> {
        self.limits.get(node)?.get(driver).copied()
    }

    /// Whether any node has a limit for volumes of the driver.
    pub fn has_limits(&self, driver: &str) -> bool {
        self.limits.values().any(|limits| limits.contains_key(driver))
    }

    /// The claims of a pod, as it names them and as they are; `None` for one that is not there.
    pub fn claims<'a>(
        &'a self,
        pod: &'a PodInfo,
    ) -> impl Iterator<Item = (&'a PodClaim, Option<&'a Claim>)> {
        pod.claims.iter().map(|claim| {
            (claim, self.claims.get(&ObjectKey::new(&*pod.key.namespace, &*claim.name)))
        })
    }

    pub fn claim(&self, namespace: &str, name: &str) -> Option<&Claim> {
        self.claims.get(&ObjectKey::new(namespace, name))
    }

    pub fn volume(&self, name: &str) -> Option<&Volume> {
        self.volumes.get(name)
    }

    /// The unbound volumes that this claim may choose from: its reserved one, or those without a reservation.
    pub fn open_volumes(
        &self,
        claim: &ObjectKey,
    ) -> impl Iterator<Item = &PersistentVolume> + use<'_> {
        let own = self.reserved_for(claim);
        let all: HashSet<&str> = self.reservations.values().map(|one| &*one.volume).collect();
        let open = self.volumes.values().filter_map(|volume| volume.open.as_deref());
        open.filter(move |volume| {
            let name = &*volume.metadata.name;
            own.map_or_else(|| !all.contains(name), |own| own == name)
        })
    }

    pub fn reserved_for<'a>(&'a self, claim: &ObjectKey) -> Option<&'a str> {
        self.reservations.get(claim).map(|reservation| &*reservation.volume)
    }

    /// Keeps other claims from the volume until `release`.
    pub fn reserve(&mut self, pod: &PodUid, claim: ObjectKey, volume: String) {
        let new = Reservation { volume, pods: HashSet::new() };
        self.reservations.entry(claim).or_insert(new).pods.insert(pod.clone());
    }

    /// Returns true if that has ended a reservation.
    pub fn release(&mut self, pod: &PodUid) -> bool {
        let before = self.reservations.len();
        self.reservations.retain(|_, reservation| {
            reservation.pods.remove(pod);
            !reservation.pods.is_empty()
        });
        self.reservations.len() < before
    }

    pub fn class(&self, name: &str) -> Option<&StorageClass> {
        self.classes.get(name).map(|class| &**class)
    }

    /// Whether the claim gets its volume when a pod has found a node.
    pub fn waits(&self, claim: &Claim) -> bool {
        claim.volume.is_empty() && self.class(&claim.class).is_some_and(waits_for_consumer)
    }
}
