//! The machines of a cluster: its servers, as one of them sees the others, and its nodes, as they said last.

use std::collections::BTreeMap;

use skiff_client::{Api, ListOptions, Target};
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::grpc::join::{CheckWritesRequest, ClusterRequest, Server, ServersRequest};
use skiff_proto::model::Node;
use skiff_proto::node::predates_restore;
use skiff_proto::{Status, resource};

use crate::Global;
use crate::connect;

/// Also without a majority of them. Not of an external datastore.
pub async fn servers(global: &Global) -> anyhow::Result<Result<Vec<Server>, Status>> {
    let answer = JoinClient::new(connect::channel(global)?).servers(ServersRequest {}).await;
    Ok(answer.map(|answer| answer.into_inner().servers).map_err(Status::from))
}

/// Why the store rejects writes. `None` if it accepts them, if the server predates this check, or if the user may not
/// run it.
pub async fn write_error(global: &Global) -> anyhow::Result<Option<Status>> {
    use tonic::Code::{PermissionDenied, Unauthenticated, Unimplemented};
    let checked =
        JoinClient::new(connect::channel(global)?).check_writes(CheckWritesRequest {}).await;
    let is_unknown = |code| matches!(code, Unimplemented | PermissionDenied | Unauthenticated);
    Ok(checked.err().filter(|error| !is_unknown(error.code())).map(Status::from))
}

/// Whatever the server knows, which may be old.
pub async fn nodes(api: &dyn Api) -> Result<Vec<Node>, Status> {
    let options = ListOptions { resource_version: "0".into(), ..ListOptions::default() };
    let nodes = api.list(&Target::all(&resource::NODES, ""), &options).await?;
    Ok(nodes.items.iter().filter_map(|node| node.parse().ok()).collect())
}

/// The nodes that have not renewed their Lease since the cluster was restored or recovered. Their
/// status is still the old one.
pub async fn silent_since_restore(global: &Global, api: &dyn Api) -> anyhow::Result<Vec<String>> {
    let cluster =
        JoinClient::new(connect::channel(global)?).cluster(ClusterRequest::default()).await;
    // Revisions continue from the epoch, unless the restore was told otherwise.
    let epoch = cluster.map_err(Status::from)?.into_inner().epoch.unwrap_or_default().number;
    if epoch == 0 {
        return Ok(Vec::new());
    }
    let leases = api
        .list(&Target::all(&resource::LEASES, "kube-node-lease"), &ListOptions::default())
        .await?;
    let revision = |version: &str| version.parse().unwrap_or(u64::MAX);
    let current = revision(&leases.resource_version);
    let silent = leases.items.iter();
    let silent =
        silent.filter(|lease| predates_restore(revision(lease.resource_version()), current, epoch));
    Ok(silent.map(|lease| lease.name().to_owned()).collect())
}

/// Each machine and its version, as far as this user may know.
pub async fn versions(global: &Global) -> Vec<Vec<String>> {
    let mut versions = BTreeMap::new();
    if let Ok((api, _)) = connect::api(global).await {
        let nodes = nodes(&*api).await.unwrap_or_default();
        for node in nodes {
            // `v1.36.0+skiff-v0.3.1`
            let said = node.status.node_info.kubelet_version;
            let own = said.rsplit_once("+skiff-").map_or(&*said, |(_, own)| own);
            versions.insert(node.metadata.name, own.to_owned());
        }
    }
    if let Ok(Ok(servers)) = servers(global).await {
        let answering = servers.into_iter().filter(|server| server.answers);
        versions.extend(answering.map(|server| (server.name, format!("v{}", server.version))));
    }
    versions.into_iter().map(|(name, version)| vec![name, version]).collect()
}

#[cfg(test)]
mod tests {
    use super::predates_restore;

    #[test]
    fn a_lease_from_before_any_recovery_is_outdated() {
        let epoch = 31_374_822_453_019;
        assert!(predates_restore(500, epoch + 9, epoch));
        assert!(!predates_restore(epoch + 1, epoch + 9, epoch));
        let raised_before = epoch + 700_000_000;
        assert!(predates_restore(raised_before, raised_before + 1_000_000_000, epoch));
        assert!(!predates_restore(500, 600, epoch), "the restore kept the revision");
    }
}
