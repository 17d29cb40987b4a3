//! VolumeBinding: a pod goes where its volumes are, or where they can be had.

use skiff_proto::ObjectKey;
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim, StorageClass};
use skiff_proto::storage::{
    LOCAL, Reach, class_of, fitting, is_bound, is_held, is_made_for, node_path, not_made_for_pod,
    rank, requested, selected_node, source_claim,
};

use crate::framework::{ClusterEvent, Filter, NodeFilter, Reason, Verdict};
use crate::nodes::{NodeInfo, Nodes};
use crate::pod::PodInfo;
use crate::storage::{Claim, Storage, claim_key};

pub struct VolumeBinding;

const IMMEDIATE: &str = "pod has unbound immediate PersistentVolumeClaims";
const NO_VOLUME: &str = "node(s) unavailable due to one or more pvc(s) bound to non-existent pv(s)";
const ELSEWHERE: &str = "node(s) didn't match PersistentVolume's node affinity";
const NO_ROOM: &str = "node(s) did not have enough free storage";
const NONE_FREE: &str = "node(s) didn't find available persistent volumes to bind";
const NO_NODE_PATH: &str = "node(s) didn't have the StorageClass's nodePath";
const NO_SOURCE: &str = "node(s) didn't have the volume to clone";
const NO_CLONES: &str = "node(s) run a release of skiff that cannot clone volumes";

/// What one claim asks of a node.
enum Need<'a> {
    Reach(Option<&'a Reach>),
    /// Any of these, or one that is made there.
    Find(&'a PersistentVolumeClaim, Vec<(&'a PersistentVolume, Reach)>),
}

/// A claim, and the name of the existing volume that it gets.
type Choice<'a> = (&'a PersistentVolumeClaim, &'a str);

fn needs<'a>(pod: &'a PodInfo, storage: &'a Storage) -> Vec<Need<'a>> {
    let claims = storage.claims(pod).filter_map(|(_, claim)| claim);
    let mut needs: Vec<Need<'a>> = claims.map(|claim| Need::of(claim, storage)).collect();
    needs.sort_by_key(Need::size);
    needs
}

/// The existing volumes that the pod's unbound claims get on a node that has passed the filter.
pub fn choose_volumes(
    pod: &PodInfo,
    storage: &Storage,
    node: &NodeInfo,
) -> Vec<(ObjectKey, String)> {
    let mut taken = Vec::new();
    for need in &needs(pod, storage) {
        need.judge(storage, node, &mut taken);
    }
    taken.into_iter().map(|(claim, volume)| (claim_key(claim), volume.to_owned())).collect()
}

/// One that has no volume for good.
fn unbound(claim: &Claim) -> Option<&PersistentVolumeClaim> {
    claim.open.as_deref().filter(|claim| !is_bound(claim))
}

impl<'a> Need<'a> {
    fn of(claim: &'a Claim, storage: &'a Storage) -> Self {
        let Some(claim) = unbound(claim) else {
            return Self::Reach(storage.volume(&claim.volume).map(|volume| &volume.reach));
        };
        let volumes = fitting(claim, storage.open_volumes(&claim_key(claim)));
        Self::Find(claim, volumes.map(|volume| (volume, Reach::of(volume))).collect())
    }

    /// Those that need less choose first, so that they leave the larger volumes to others.
    fn size(&self) -> i64 {
        match self {
            Self::Reach(_) => 0,
            Self::Find(claim, _) => requested(claim),
        }
    }

    /// `taken` are the volumes that the pod's other claims will have there.
    fn judge(&self, storage: &Storage, node: &NodeInfo, taken: &mut Vec<Choice<'a>>) -> Verdict {
        let (name, labels) = (&*node.name, &node.labels);
        let (claim, volumes) = match self {
            Self::Reach(None) => return Verdict::unresolvable(NO_VOLUME),
            Self::Reach(Some(reach)) => {
                return Verdict::required(reach.has(name, labels), ELSEWHERE);
            }
            Self::Find(claim, _) if selected_node(claim).is_some_and(|node| node != name) => {
                return Verdict::required(false, NONE_FREE);
            }
            Self::Find(claim, volumes) => (claim, volumes),
        };
        let there = volumes.iter().filter(|(volume, reach)| {
            taken.iter().all(|(_, other)| *other != volume.metadata.name) && reach.has(name, labels)
        });
        if let Some((volume, _)) = there.min_by_key(|(volume, _)| rank(volume, claim)) {
            taken.push((claim, &volume.metadata.name));
            return Verdict::Fits;
        }
        // Another pod's binding is about to give the claim a volume elsewhere.
        if storage.reserved_for(&claim_key(claim)).is_some() {
            return Verdict::required(false, NONE_FREE);
        }
        match storage.class(class_of(claim)).filter(|class| is_made_for(class, labels)) {
            Some(class) if class.provisioner == LOCAL => judge_local(storage, class, claim, node),
            Some(class) => {
                Verdict::required(storage.has_room(class, claim, (name, labels)), NO_ROOM)
            }
            None => Verdict::required(false, NONE_FREE),
        }
    }
}

/// Whether a `skiff-local` volume for the claim can be created on the node.
fn judge_local(
    storage: &Storage,
    class: &StorageClass,
    claim: &PersistentVolumeClaim,
    node: &NodeInfo,
) -> Verdict {
    if let Some(source) = source_claim(claim) {
        let source = storage.claim(&claim.metadata.namespace, source);
        let volume = source.and_then(|source| storage.volume(&source.volume));
        if volume.is_some_and(|volume| !volume.reach.has(&node.name, &node.labels)) {
            return Verdict::unresolvable(NO_SOURCE);
        }
        if node.volume_space.node_paths.is_none() {
            return Verdict::unresolvable(NO_CLONES);
        }
    }
    match node_path(class).and_then(|path| node.volume_space.free(path)) {
        Ok(free) => Verdict::required(free.is_none_or(|free| requested(claim) <= free), NO_ROOM),
        Err(_) => Verdict::unresolvable(NO_NODE_PATH),
    }
}

/// The source of a `skiff-local` clone, if it has no volume and this pod would not give it one.
fn missing_source<'a>(storage: &Storage, pod: &PodInfo, claim: &'a Claim) -> Option<&'a str> {
    let name = source_claim(unbound(claim)?)?;
    let source = storage.claim(&pod.key.namespace, name);
    let is_missing = claim.volume.is_empty()
        && storage.class(&claim.class)?.provisioner == LOCAL
        && source.is_none_or(|source| storage.volume(&source.volume).is_none())
        && pod.claims.iter().all(|own| *own.name != *name);
    is_missing.then_some(name)
}

impl Filter for VolumeBinding {
    fn refuse(&self, pod: &PodInfo, nodes: &Nodes) -> Option<Reason> {
        let storage = &nodes.storage;
        for (wanted, claim) in storage.claims(pod) {
            let name = &wanted.name;
            let open = claim.and_then(|claim| claim.open.as_ref());
            let why = match claim {
                None if wanted.is_ephemeral => format!(
                    "waiting for ephemeral volume controller to create the persistentvolumeclaim {name:?}"
                ),
                None => format!("persistentvolumeclaim {name:?} not found"),
                Some(claim) if open.is_some_and(|open| open.status.phase == "Lost") => format!(
                    "persistentvolumeclaim {name:?} bound to non-existent persistentvolume {:?}",
                    claim.volume
                ),
                Some(_) if open.is_some_and(|open| open.metadata.deletion_timestamp.is_some()) => {
                    format!("persistentvolumeclaim {name:?} is being deleted")
                }
                Some(_) if open.is_some_and(|open| is_held(open)) => {
                    format!("persistentvolumeclaim {name:?} is held by skiff migrate")
                }
                Some(claim) if wanted.is_ephemeral && claim.owner.as_deref() != Some(&*pod.uid) => {
                    not_made_for_pod(&pod.key.namespace, name, &pod.key.name)
                }
                Some(claim) => match missing_source(storage, pod, claim) {
                    Some(source) => format!(
                        "persistentvolumeclaim {name:?} is a clone of {source:?}, which does not exist or is not bound"
                    ),
                    None => continue,
                },
            };
            return Some(why.into());
        }
        let mut claims = storage.claims(pod).filter_map(|(_, claim)| claim);
        let open = claims.any(|claim| unbound(claim).is_some() && !storage.waits(claim));
        open.then(|| IMMEDIATE.into())
    }

    fn prepare<'a>(&'a self, pod: &'a PodInfo, nodes: &'a Nodes) -> Option<NodeFilter<'a>> {
        let storage = &nodes.storage;
        let needs = needs(pod, storage);
        if needs.is_empty() {
            return None;
        }
        Some(Box::new(move |node| {
            let mut taken = Vec::new();
            let mut verdicts = needs.iter().map(|need| need.judge(storage, &node.info, &mut taken));
            verdicts.find(|verdict| *verdict != Verdict::Fits).unwrap_or(Verdict::Fits)
        }))
    }

    fn may_help(&self, event: &ClusterEvent<'_>, _: &PodInfo) -> bool {
        let free = |node: &NodeInfo| node.volume_space.default_bytes.unwrap_or(i64::MAX);
        match event {
            ClusterEvent::StorageChanged => true,
            ClusterEvent::NodeUpdated { old, new }
                if free(new) > free(old)
                    || new.volume_space.node_paths != old.volume_space.node_paths =>
            {
                true
            }
            _ => event.changes_topology(),
        }
    }
}
