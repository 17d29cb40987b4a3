//! After a restore, another machine can have the name or the address of a Node in the snapshot.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde_json::json;
use skiff_client::{Api, List, ListOptions, Patch, Target, WriteOptions};
use skiff_proto::model::{MACHINE_KEY, Node};
use skiff_proto::node::predates_restore;
use skiff_proto::{Status, resource};

use super::revoked::{Revoked, Shown};
use super::{Config, JoinHandler, node_ips, nodes};

pub const LEASE_NAMESPACE: &str = "kube-node-lease";

impl Config {
    /// Zero if the cluster was never restored or recovered.
    pub fn epoch(&self) -> u64 {
        self.servers.as_ref().map_or(0, |servers| servers.exchange_epochs(None).number)
    }
}

/// The nodes that have not renewed their Lease since the restore with this epoch.
pub fn silent_nodes(leases: &List, epoch: u64) -> BTreeSet<String> {
    let revision = |version: &str| version.parse().unwrap_or(u64::MAX);
    let current = revision(&leases.resource_version);
    let all = leases.items.iter();
    all.filter(|lease| predates_restore(revision(lease.resource_version()), current, epoch))
        .map(|lease| lease.name().to_owned())
        .collect()
}

/// Binds a Node to the key of the machine that replaced it after the snapshot was taken. The generation of that
/// machine's certificate proves that the cluster had revoked the earlier one. Returns false for any other machine.
pub async fn readmit(
    api: &dyn Api,
    revoked: &Revoked,
    node: &str,
    shown: &Shown,
) -> Result<bool, Status> {
    let Some(time) = revoked.lost_before(shown) else { return Ok(false) };
    let patch = json!({"metadata": {"annotations": {MACHINE_KEY: shown.leaf.key_hash}}});
    let target = Target::one(&resource::NODES, "", node);
    api.patch(&target, Patch::Merge(patch.to_string().into()), &WriteOptions::default()).await?;
    // Last, because the proof is gone afterwards.
    revoked.repeat(shown, time).await?;
    tracing::info!(node, "bound the node to the machine that replaced it after the snapshot");
    Ok(true)
}

impl JoinHandler {
    /// Lets a machine with a token take the place of a silent Node, if it connects from that Node's address.
    /// It must also have asked for that address, so that it replaces no other node behind the same NAT.
    pub(super) async fn replace_lost_node(
        &self,
        name: &str,
        key: &str,
        source: Option<IpAddr>,
        addresses: &[IpAddr],
    ) -> Result<(), Status> {
        let epoch = self.config.epoch();
        let source = source.map(|address| address.to_canonical());
        if epoch == 0 || !addresses.iter().any(|address| Some(address.to_canonical()) == source) {
            return Ok(());
        }
        let leases = Target::all(&resource::LEASES, LEASE_NAMESPACE);
        let silent = silent_nodes(&self.api.list(&leases, &ListOptions::default()).await?, epoch);
        let is_lost = |node: &Node| {
            silent.contains(&node.metadata.name) && node_ips(node).any(|ip| Some(ip) == source)
        };
        let Some(lost) = nodes(&self.nodes().await?).find(is_lost) else { return Ok(()) };
        let old_key = lost.metadata.annotations.get(MACHINE_KEY);
        if lost.metadata.name != name {
            // The Node stays with its pods, until its claims are restored.
            let status =
                Target::one(&resource::NODES, "", &lost.metadata.name).subresource("status");
            let patch = Patch::Merge(json!({"status": {"addresses": null}}).to_string().into());
            self.api.patch(&status, patch, &WriteOptions::default()).await?;
        } else if old_key.is_some_and(|old| !old.is_empty() && old != key) {
            self.revoke_certificates(&format!("system:node:{name}")).await?;
        }
        Ok(())
    }
}
