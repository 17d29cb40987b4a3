//! The warning about the volumes that are erased with a node.

use std::collections::BTreeSet;
use std::time::Duration;

use skiff_inspect::copies::Restore;
use skiff_proto::copies::{ClaimCopies, ClaimState, Copies, CopyKind};
use skiff_proto::model::ALL_NAMESPACES;

use super::context;
use super::spec::NodeId;
use super::state::Cluster;

const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// Empty if the node has no volume data.
pub async fn warnings(cluster: &Cluster, node: NodeId) -> Vec<String> {
    let Some(copies) = list(cluster, &node.to_string()).await else {
        let has_volumes = cluster.node_dir(node).join("data/volumes").exists();
        return Vec::from_iter(has_volumes.then(|| format!("any volumes on {node} are erased")));
    };
    let name = node.to_string();
    let mut lines: Vec<String> =
        copies.claims.iter().filter_map(|claim| describe(claim, &name)).collect();
    let is_live_here = |claim: &&ClaimCopies| claim.node == name && has_data(claim);
    let affected: Vec<_> = copies.claims.iter().filter(is_live_here).collect();
    if !affected.is_empty() {
        let restore = Restore { is_local: true }.lost_claims(affected);
        let moving = skiff_command::admin("volume move CLAIM --to NODE");
        lines.push(format!(
            "to keep a claim's data, first run `{moving}`. To restore it later, run {restore}"
        ));
    }
    lines
}

async fn list(cluster: &Cluster, node: &str) -> Option<Copies> {
    let api = context::api(cluster).ok()?;
    let read = async |namespace: &str| {
        let copies = skiff_inspect::snapshot::copies(&*api, namespace);
        tokio::time::timeout(LIST_TIMEOUT, copies).await.ok()?.ok()?
    };
    let mut all = read(ALL_NAMESPACES).await?;
    // Only the list of one namespace has the times of directories, which decide what is newest.
    let is_affected = |claim: &&ClaimCopies| claim.copies.iter().any(|copy| copy.node == node);
    let affected = all.claims.iter().filter(is_affected);
    let namespaces: BTreeSet<String> = affected.map(|claim| claim.namespace.clone()).collect();
    for namespace in namespaces {
        let measured = read(&namespace).await?;
        all.claims.retain(|claim| claim.namespace != namespace);
        all.claims.extend(measured.claims);
    }
    Some(all)
}

/// Also true for a claim whose node is off.
fn has_data(claim: &ClaimCopies) -> bool {
    matches!(claim.state, ClaimState::Present | ClaimState::Unknown | ClaimState::NodeSilent)
}

fn describe(claim: &ClaimCopies, node: &str) -> Option<String> {
    let key = claim.key();
    if claim.node == node && has_data(claim) {
        let elsewhere = claim.copies.iter().find(|copy| copy.node != node);
        let left = elsewhere
            .map_or("No other copy is known".to_owned(), |copy| format!("What remains is {copy}"));
        return Some(format!("the data of claim {key} is on {node}, and is erased. {left}"));
    }
    let newest =
        claim.copies.first().filter(|copy| copy.node == node && copy.kind != CopyKind::Live)?;
    Some(format!("the newest data of claim {key} is erased: {newest}"))
}
