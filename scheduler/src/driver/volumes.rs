//! Volumes that wait for their first pod: reserves the existing ones that were chosen, tells the other claims
//! which node was chosen, and has the pod wait until they are bound.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use skiff_client::{Api, Patch, Target, WriteOptions};
use skiff_proto::model::{PersistentVolume, PersistentVolumeClaim};
use skiff_proto::storage::{
    BOUND_BY_CONTROLLER, SELECTED_NODE, is_bound, is_kept_for, selected_node,
};
use skiff_proto::{Status, resource};
use tokio::time::Instant;

use super::Shared;
use crate::pod::PodInfo;
use crate::storage::claim_key;

/// Upstream's, for provisioners that are slow.
const BIND_TIMEOUT: Duration = Duration::from_secs(600);

/// How long a bound claim may take to get its phase, without which the kubelet would fail once.
const PHASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns when all claims of the pod are bound. After a failure the pod looks for a node anew.
pub async fn bind(api: &dyn Api, shared: &Shared, pod: &PodInfo, node: &str) -> Result<(), Status> {
    let bound = tokio::time::timeout(BIND_TIMEOUT, bound(api, shared, pod, node)).await;
    bound.unwrap_or_else(|_| {
        let why = format!("binding volumes: timed out after {BIND_TIMEOUT:?}");
        Err(Status::internal(why))
    })
}

async fn bound(api: &dyn Api, shared: &Shared, pod: &PodInfo, node: &str) -> Result<(), Status> {
    let mut changes = shared.storage.subscribe();
    let mut versions = HashMap::new();
    let mut reserved = HashSet::new();
    let mut phase_deadline: Option<Instant> = None;
    loop {
        changes.borrow_and_update();
        if shared.lock().is_preempted(&pod.uid) {
            return Err(preempted(pod));
        }
        let open = open(shared, pod)?;
        let deadline = open
            .iter()
            .all(|claim| is_bound(claim))
            .then(|| *phase_deadline.get_or_insert_with(|| Instant::now() + PHASE_TIMEOUT));
        if open.is_empty() || deadline.is_some_and(|deadline| deadline <= Instant::now()) {
            check_reach(shared, pod, node)?;
            let may_bind = shared.lock().start_binding(&pod.uid);
            return if may_bind { Ok(()) } else { Err(preempted(pod)) };
        }
        for claim in open {
            if let Some(volume) = chosen_volume(shared, &claim)? {
                match &volume.spec.claim_ref {
                    None if reserved.insert(volume.metadata.name.clone()) => {
                        reserve(api, &volume, &claim).await?;
                    }
                    Some(_) if !is_kept_for(&volume, &claim) => return Err(taken(&claim)),
                    // The watch has not shown the reservation yet, or the controller has yet to bind them.
                    _ => {}
                }
                continue;
            }
            let (name, version) = (&claim.metadata.name, &claim.metadata.resource_version);
            let previous = versions.insert(name.clone(), version.clone());
            match (selected_node(&claim), previous) {
                _ if is_bound(&claim) || has_reservation(shared, &claim) => {}
                (Some(known), _) if known == node => {}
                (None, None) => select(api, &claim, node).await?,
                // The watch has not shown the selection yet.
                (None, Some(previous)) if previous == *version => {}
                // Another pod was faster, the node can have no volume, or the claim was replaced.
                _ => return Err(lost(name)),
            }
        }
        // The sender lives as long as `shared`.
        match deadline {
            Some(deadline) => drop(tokio::time::timeout_at(deadline, changes.changed()).await),
            None => drop(changes.changed().await),
        }
    }
}

pub(super) fn preempted(pod: &PodInfo) -> Status {
    let why = "a pod with a higher priority took the node before the claims were ready";
    Status::conflict(&resource::PODS, &pod.key.name, why)
}

fn lost(claim: &str) -> Status {
    let why = "its volume cannot be provisioned on the selected node";
    Status::conflict(&resource::PERSISTENT_VOLUME_CLAIMS, claim, why)
}

fn taken(claim: &PersistentVolumeClaim) -> Status {
    let why = "the volume that was chosen for it is no longer available";
    Status::conflict(&resource::PERSISTENT_VOLUME_CLAIMS, &claim.metadata.name, why)
}

fn has_reservation(shared: &Shared, claim: &PersistentVolumeClaim) -> bool {
    shared.lock().nodes().storage.reserved_for(&claim_key(claim)).is_some()
}

/// The existing volume that was chosen for the claim, until one of the two is bound.
fn chosen_volume(
    shared: &Shared,
    claim: &PersistentVolumeClaim,
) -> Result<Option<Arc<PersistentVolume>>, Status> {
    let scheduler = shared.lock();
    let storage = &scheduler.nodes().storage;
    let Some(name) = storage.reserved_for(&claim_key(claim)).filter(|_| !is_bound(claim)) else {
        return Ok(None);
    };
    match storage.volume(name) {
        Some(volume) if volume.bound_to.as_ref().is_none_or(|uid| *uid == claim.metadata.uid) => {
            Ok(volume.open.clone())
        }
        _ => Err(taken(claim)),
    }
}

/// A provisioner may have created a volume that the node cannot use.
fn check_reach(shared: &Shared, pod: &PodInfo, node: &str) -> Result<(), Status> {
    let scheduler = shared.lock();
    let storage = &scheduler.nodes().storage;
    let Some(state) = scheduler.nodes().get(node) else { return Ok(()) };
    for (wanted, claim) in storage.claims(pod) {
        let volume = claim.and_then(|claim| storage.volume(&claim.volume));
        if volume.is_some_and(|volume| !volume.reach.has(node, &state.info.labels)) {
            return Err(lost(&wanted.name));
        }
    }
    Ok(())
}

/// The version keeps another claim from getting the same volume.
async fn reserve(
    api: &dyn Api,
    volume: &PersistentVolume,
    claim: &PersistentVolumeClaim,
) -> Result<(), Status> {
    let meta = &volume.metadata;
    let claim = &claim.metadata;
    let patch = json!({
        "metadata": {"resourceVersion": meta.resource_version, "annotations": {BOUND_BY_CONTROLLER: "yes"}},
        "spec": {"claimRef": {"apiVersion": "v1", "kind": "PersistentVolumeClaim",
                              "namespace": claim.namespace, "name": claim.name, "uid": claim.uid}},
    });
    let target = Target::one(&resource::PERSISTENT_VOLUMES, "", &meta.name);
    let patch = Patch::Merge(Bytes::from(patch.to_string()));
    api.patch(&target, patch, &WriteOptions::default()).await.map(drop)
}

/// The claims that are not ready for the pod.
fn open(shared: &Shared, pod: &PodInfo) -> Result<Vec<Arc<PersistentVolumeClaim>>, Status> {
    let scheduler = shared.lock();
    if !scheduler.is_assumed(&pod.uid) {
        return Err(Status::not_found(&resource::PODS, &pod.key.name));
    }
    let mut open = Vec::new();
    for (wanted, claim) in scheduler.nodes().storage.claims(pod) {
        let gone = || Status::not_found(&resource::PERSISTENT_VOLUME_CLAIMS, &wanted.name);
        let claim = claim.ok_or_else(gone)?;
        // The kubelet goes by the phase, which is written last.
        open.extend(claim.open.clone().filter(|claim| claim.status.phase != "Bound"));
    }
    Ok(open)
}

/// The version keeps two schedulings of one claim apart.
async fn select(api: &dyn Api, claim: &PersistentVolumeClaim, node: &str) -> Result<(), Status> {
    let meta = &claim.metadata;
    let patch = json!({"metadata": {
        "resourceVersion": meta.resource_version, "annotations": {SELECTED_NODE: node},
    }});
    let target = Target::one(&resource::PERSISTENT_VOLUME_CLAIMS, &meta.namespace, &meta.name);
    let patch = Patch::Merge(Bytes::from(patch.to_string()));
    api.patch(&target, patch, &WriteOptions::default()).await.map(drop)
}
