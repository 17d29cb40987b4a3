//! Volumes that wait for their first pod: tells their claims which node was chosen, and has the
//! pod wait until they are bound.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use skiff_client::{Api, Patch, Target, WriteOptions};
use skiff_proto::model::PersistentVolumeClaim;
use skiff_proto::storage::{SELECTED_NODE, is_bound, selected_node};
use skiff_proto::{Status, resource};

use super::Shared;
use crate::pod::PodInfo;

/// Upstream's, for provisioners that are slow.
const BIND_TIMEOUT: Duration = Duration::from_secs(600);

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
    loop {
        changes.borrow_and_update();
        let open = open(shared, pod)?;
        if open.is_empty() {
            return Ok(());
        }
        for claim in open {
            let (name, version) = (&claim.metadata.name, &claim.metadata.resource_version);
            let previous = versions.insert(name.clone(), version.clone());
            match (selected_node(&claim), previous) {
                _ if is_bound(&claim) => {}
                (Some(known), _) if known == node => {}
                (None, None) => select(api, &claim, node).await?,
                // The watch has not shown the selection yet.
                (None, Some(previous)) if previous == *version => {}
                // Another pod was faster, the node can have no volume, or the claim was replaced.
                _ => return Err(lost(name)),
            }
        }
        // The sender lives as long as `shared`.
        let _ = changes.changed().await;
    }
}

fn lost(claim: &str) -> Status {
    let why = "its volume cannot be provisioned on the selected node";
    Status::conflict(&resource::PERSISTENT_VOLUME_CLAIMS, claim, why)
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
