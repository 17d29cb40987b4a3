//! What a backup reads from other machines besides their volumes: the manifests of the other servers, and
//! the names of the images that it cannot hold.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Component, Path};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use serde_json::Value;
use skiff_client::grpc::{self, Said, Server};
use skiff_client::rest::Rest;
use skiff_proto::Status;
use skiff_proto::grpc::join::join_client::JoinClient;
use skiff_proto::grpc::join::{Server as Member, ServersRequest};
use skiff_proto::model::{Node, Pod};
use skiff_proto::resource::{NODES, PODS};
use skiff_proto::value::{items_at, text_at};

use super::{BackupError, Cluster};

const MANIFESTS_PATH: &str = "/skiff/manifests";
const MANIFESTS_TIMEOUT: Duration = Duration::from_secs(30);
const IMAGES_TIMEOUT: Duration = Duration::from_secs(5);
const PARALLEL_NODES: usize = 32;

/// The text of each manifest, by its path in the directory.
pub type Manifests = BTreeMap<String, String>;

/// The name of a server, and its manifests.
pub type OfServer = (String, Result<Manifests, Status>);

/// Where a backup has a manifest of another server.
pub fn manifest_path(server: &str, file: &str) -> String {
    format!("server-manifests/{server}/{file}")
}

/// False for a path that could lead out of a directory.
pub fn is_below(path: &str) -> bool {
    let is_name = |part: &str| Path::new(part).components().eq([Component::Normal(part.as_ref())]);
    path.split('/').all(is_name) && !path.contains('\0')
}

async fn within<T>(
    limit: Duration,
    work: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let late = |_| Status::unavailable(format!("no response within {limit:?}"));
    tokio::time::timeout(limit, work).await.map_err(late)?
}

impl Cluster {
    /// For each server except `own`.
    pub(super) fn other_manifests(&self, own: &str) -> Result<Vec<OfServer>, BackupError> {
        let Some(server) = &self.server else { return Ok(Vec::new()) };
        let dialer = grpc::dialer(server).map_err(Status::internal)?;
        let mut client = JoinClient::new(grpc::channel(dialer));
        let members = self.wait(client.servers(ServersRequest {}))?.map_err(Status::from)?;
        let mut members = members.into_inner().servers;
        members.retain(|member| !member.witness && !member.name.is_empty());
        // A member keeps its name when its node is renamed.
        if members.len() == 1 {
            members.clear();
        }
        members.retain(|member| member.name != own);
        let read = |member: Member| async move {
            let files = within(MANIFESTS_TIMEOUT, read_manifests(server, &member)).await;
            (member.name, files)
        };
        self.wait(futures_util::future::join_all(members.into_iter().map(read)))
    }

    /// The imported and other pinned images that containers use. For a node that does not respond, it
    /// has those that its pods name and another node has pinned.
    pub(super) fn pinned_images(&self) -> Result<Vec<String>, BackupError> {
        let mut nodes: Vec<Node> = self.list(&NODES, "")?;
        let count = nodes.len();
        nodes.retain(Node::is_ready);
        let list = |node: Node| async move {
            let path = format!("/api/v1/nodes/{}/images?action=list", node.metadata.name);
            let body = stream::iter([Ok(Bytes::from_static(b"[]"))]).boxed();
            let json = within(IMAGES_TIMEOUT, self.rest.upload(&path, 2, body)).await;
            serde_json::from_slice::<Value>(&json.unwrap_or_default()).unwrap_or_default()
        };
        let responses: Vec<Value> =
            self.wait(stream::iter(nodes).map(list).buffer_unordered(PARALLEL_NODES).collect())?;
        let images = responses.iter().flat_map(|response| items_at(response, "/images"));
        let mut named = BTreeSet::new();
        if responses.iter().filter(|response| !response.is_null()).count() < count {
            let pods: Vec<Pod> = self.list(&PODS, "")?;
            let containers = pods.iter().flat_map(|pod| &pod.spec.containers);
            named.extend(containers.map(|container| format!("/{}", container.image)));
        }
        let is_used = |image: &Value| {
            let name = format!("/{}", text_at(image, "/name"));
            image["inUse"] == true || named.iter().any(|short| name.ends_with(short))
        };
        let pinned = images.filter(|image| image["pinned"] == true && is_used(image));
        let names: BTreeSet<_> = pinned.map(|image| text_at(image, "/name")).collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }
}

/// All servers have the same API port, and accept each other's administrator.
async fn read_manifests(own: &Server, member: &Member) -> Result<Manifests, Status> {
    let address = |url: &str| url.trim_start_matches("https://").parse::<SocketAddr>().ok();
    let Some((peer, local)) = address(&member.address).zip(address(&own.url)) else {
        return Err(Status::unavailable("its address is not known"));
    };
    if !member.answers {
        return Err(Status::unavailable("it does not respond"));
    }
    let url = format!("https://{}", SocketAddr::new(peer.ip(), local.port()));
    let rest = Rest::new(&Server { url, ..own.clone() }, &Said::default());
    let json = match rest.map_err(Status::internal)?.get(MANIFESTS_PATH).await {
        Err(status) if status.is_not_found() => {
            return Err(Status::unavailable("its release does not provide them: upgrade it"));
        }
        json => json?,
    };
    let files: Manifests = serde_json::from_slice(&json).map_err(Status::internal)?;
    if is_below(&member.name) && files.keys().all(|file| is_below(file)) {
        Ok(files)
    } else {
        Err(Status::internal("a manifest has an invalid path"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_stays_in_its_directory() {
        assert!(is_below("apps/web.yaml"));
        for path in ["", "/etc/a.yaml", "../a.yaml", "a/../../b", "a//b", "./a", "a/"] {
            assert!(!is_below(path), "{path}");
        }
    }
}
