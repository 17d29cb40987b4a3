//! Joins the API's objects, the nodes' inventories and the catalog of backups into one list.

use std::collections::{BTreeMap, BTreeSet};

use super::{Catalog, ClaimCopies, ClaimState, Copies, CopyKind, DataCopy, NodeDisk, Unchecked};
use crate::model::{PersistentVolume, PersistentVolumeClaim};
use crate::node::volumes::{Inventory, VolumeDirectory};
use crate::storage::{self, FOLDER_MADE, LOCAL, LOCAL_NODE, Location, MOVE, PROVISIONED_BY};
use crate::storage::{TrashEntry, is_kept_for};
use crate::{ObjectKey, ObjectReference};

#[derive(Debug, Default)]
pub struct Observed {
    /// Empty for all namespaces.
    pub namespace: String,
    pub claims: Vec<PersistentVolumeClaim>,
    /// Of all namespaces.
    pub volumes: Vec<PersistentVolume>,
    /// The volumes that were written while the nodes reported. A missing directory proves nothing for them.
    pub changed_volumes: BTreeSet<String>,
    /// It has every Node.
    pub nodes: BTreeMap<String, NodeReport>,
    pub catalog: Catalog,
}

#[derive(Debug)]
pub enum NodeReport {
    Inventory(Inventory),
    /// With the error.
    Unavailable(String),
    /// It has not reported since the cluster was restored.
    Silent,
}

/// The list under construction.
struct List<'a> {
    namespace: &'a str,
    claims: BTreeMap<ObjectKey, ClaimCopies>,
}

impl List<'_> {
    /// `None` for a claim in another namespace.
    fn entry(&mut self, key: ObjectKey) -> Option<&mut ClaimCopies> {
        if !self.namespace.is_empty() && key.namespace != self.namespace {
            return None;
        }
        Some(self.claims.entry(key.clone()).or_insert_with(|| ClaimCopies {
            namespace: key.namespace,
            name: key.name,
            state: ClaimState::Deleted,
            ..ClaimCopies::default()
        }))
    }

    fn add(&mut self, claim: Option<&ObjectReference>, copy: DataCopy) {
        let Some(claim) = claim else { return };
        if let Some(entry) = self.entry(ObjectKey::new(&*claim.namespace, &*claim.name)) {
            entry.insert(DataCopy { claim_uid: claim.uid.clone(), ..copy });
        }
    }
}

pub fn collect(observed: &Observed) -> Copies {
    let mut list = List { namespace: &observed.namespace, claims: BTreeMap::new() };
    let volumes: BTreeMap<&str, &PersistentVolume> =
        observed.volumes.iter().map(|volume| (&*volume.metadata.name, volume)).collect();
    let mut bound = BTreeSet::new();
    for claim in &observed.claims {
        let volume = volumes.get(&*claim.spec.volume_name).copied();
        let volume = volume.filter(|volume| is_kept_for(volume, claim));
        bound.extend(volume.map(|volume| &*volume.metadata.name));
        let key = ObjectKey::new(&*claim.metadata.namespace, &*claim.metadata.name);
        if let Some(entry) = list.entry(key) {
            entry.uid.clone_from(&claim.metadata.uid);
            entry.node = volume.map_or("", node_of).to_owned();
            entry.state = state(claim, volume, observed);
        }
    }

    let mut copies = Copies::default();
    for (node, report) in &observed.nodes {
        let unchecked = |message: &str| Unchecked { node: node.clone(), message: message.into() };
        let inventory = match report {
            NodeReport::Inventory(inventory) => inventory,
            NodeReport::Unavailable(error) => {
                copies.unchecked.push(unchecked(error));
                continue;
            }
            NodeReport::Silent => {
                copies.silent_nodes.push(node.clone());
                continue;
            }
        };
        copies.unchecked.extend(inventory.unreadable.iter().map(|disk| unchecked(&disk.error)));
        let disks = inventory.disks.iter().cloned();
        copies.disks.extend(disks.map(|space| NodeDisk { node: node.clone(), space }));
        let own: Vec<_> = observed.volumes.iter().filter(|v| node_of(v) == node).collect();
        for directory in inventory.directories.iter().flatten() {
            let copy = of_directory(node, directory);
            if let Some(volume) = own.iter().find(|volume| has_directory(volume, directory)) {
                let is_bound = bound.contains(&*volume.metadata.name);
                let kind = if is_bound { CopyKind::Live } else { CopyKind::Retained };
                let id = volume.metadata.name.clone();
                list.add(volume.spec.claim_ref.as_ref(), DataCopy { kind, id, ..copy });
                continue;
            }
            let volume = volumes.get(&*directory.volume);
            let is_in_transit = observed.changed_volumes.contains(&directory.volume)
                || volume.is_some_and(|volume| volume.metadata.annotations.contains_key(MOVE));
            if !is_in_transit {
                // Earlier releases recorded only the name of the volume.
                let of_volume = volume.and_then(|volume| volume.spec.claim_ref.as_ref());
                list.add(directory.claim.as_ref().or(of_volume), copy);
            }
        }
        for entry in &inventory.trash {
            list.add(entry.volume.spec.claim_ref.as_ref(), of_entry(node, entry));
        }
    }

    for backup in observed.catalog.backups.iter().filter(|backup| !backup.pending) {
        for (key, saved) in &backup.claims {
            let Some((namespace, name)) = key.split_once('/') else { continue };
            if let Some(entry) = list.entry(ObjectKey::new(namespace, name)) {
                entry.insert(backup.copy(saved));
            }
        }
    }
    copies.claims = list.claims.into_values().collect();
    copies.claims.retain(|claim| !claim.node.is_empty() || !claim.copies.is_empty());
    copies
}

/// Empty unless it is a `skiff-local` volume.
fn node_of(volume: &PersistentVolume) -> &str {
    let is_local = volume.spec.csi.as_ref().is_some_and(|csi| csi.driver == LOCAL);
    volume.metadata.labels.get(LOCAL_NODE).filter(|_| is_local).map_or("", String::as_str)
}

/// With a `pathPattern`, the directory of that name may have the data of an earlier volume.
fn has_directory(volume: &PersistentVolume, directory: &VolumeDirectory) -> bool {
    let is_manual = !volume.metadata.annotations.contains_key(PROVISIONED_BY);
    volume.spec.csi.as_ref().is_some_and(|csi| csi.volume_handle == directory.handle)
        && (is_manual || directory.volume.is_empty() || directory.volume == volume.metadata.name)
}

fn state(
    claim: &PersistentVolumeClaim,
    volume: Option<&PersistentVolume>,
    observed: &Observed,
) -> ClaimState {
    let Some(volume) = volume else {
        return if storage::is_bound(claim) {
            ClaimState::VolumeDeleted
        } else {
            ClaimState::Unused
        };
    };
    if node_of(volume).is_empty() {
        return ClaimState::Unused;
    }
    let inventory = match observed.nodes.get(node_of(volume)) {
        None => return ClaimState::NodeDeleted,
        Some(NodeReport::Silent) => return ClaimState::NodeSilent,
        Some(NodeReport::Unavailable(_)) => return ClaimState::Unknown,
        Some(NodeReport::Inventory(inventory)) => inventory,
    };
    let Some(directories) = &inventory.directories else { return ClaimState::Unknown };
    if directories.iter().any(|directory| has_directory(volume, directory)) {
        return ClaimState::Present;
    }
    let node_path = Location::of(volume).and_then(|location| location.node_path);
    let is_unreadable =
        inventory.unreadable.iter().any(|disk| disk.node_path.as_deref() == node_path);
    if is_unreadable || observed.changed_volumes.contains(&volume.metadata.name) {
        ClaimState::Unknown
    } else if volume.metadata.annotations.contains_key(FOLDER_MADE) {
        ClaimState::DirectoryMissing
    } else {
        ClaimState::Unused
    }
}

fn of_directory(node: &str, directory: &VolumeDirectory) -> DataCopy {
    DataCopy {
        kind: CopyKind::Unattached,
        id: VolumeDirectory::id(node, &directory.handle),
        node: node.to_owned(),
        handle: directory.handle.clone(),
        bytes: directory.bytes,
        modified: directory.modified,
        ..DataCopy::default()
    }
}

fn of_entry(node: &str, entry: &TrashEntry) -> DataCopy {
    let kind = match (entry.moved, entry.replaced) {
        (true, _) => CopyKind::Moved,
        (_, true) => CopyKind::Replaced,
        _ => CopyKind::Deleted,
    };
    let csi = entry.volume.spec.csi.as_ref();
    DataCopy {
        kind,
        id: entry.id.clone(),
        node: node.to_owned(),
        handle: csi.map(|csi| csi.volume_handle.clone()).unwrap_or_default(),
        bytes: Some(entry.bytes),
        modified: entry.modified,
        taken: Some(entry.deleted),
        expires: (!entry.pinned).then_some(entry.expires),
        ..DataCopy::default()
    }
}
