//! Collects what the nodes have recorded.

use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use skiff_client::{ListOptions, LogOptions, wire};
use skiff_proto::Status;
use skiff_proto::grpc::node::{NodeLogsRequest, NodeTraceRequest};
use skiff_proto::model::{
    Change, Node, NodeTrace, Records, RecordsQuery, SIMULATED, UnavailableNode,
};
use skiff_proto::resource::NODES;
use tokio::time::timeout;

use super::Egress;
use super::kubelet::backend;

const PARALLEL_NODES: usize = 32;
const NODE_TIMEOUT: Duration = Duration::from_secs(4);
const LAST_LOG_LINES: i64 = 200;
const LAST_LOG_BYTES: i64 = 64 << 10;

/// The others have no kubelet that could respond.
pub(super) fn is_reachable(node: &Node) -> bool {
    let mut conditions = node.status.conditions.iter();
    conditions.any(|condition| condition.type_ == "Ready" && condition.status != "Unknown")
        && !node.metadata.labels.contains_key(SIMULATED)
        && node.status.addresses.iter().any(|address| address.type_ == "InternalIP")
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let late = |_| Err(Status::unavailable("the kubelet did not respond in time"));
    timeout(NODE_TIMEOUT, call).await.unwrap_or_else(late)
}

impl Egress {
    /// From all nodes, because a connection is dropped on the node of either end.
    pub async fn records(&self, query: RecordsQuery) -> Result<Records, Status> {
        let nodes =
            self.storage.list(&self.storage.kind(&NODES)?, "", &ListOptions::default()).await?;
        let nodes = nodes.items.iter().filter_map(|node| node.parse().ok()).filter(is_reachable);
        let names = Vec::from_iter(nodes.map(|node| node.metadata.name));
        let json = bytes::Bytes::from(json!({"spec": {"records": query}}).to_string());
        let calls = names.into_iter().map(|node| {
            let request = NodeTraceRequest { json: json.clone() };
            async move { (in_time(self.records_of(&node, request)).await, node) }
        });
        let mut responses = stream::iter(calls).buffered(PARALLEL_NODES);
        let mut all = Records::default();
        while let Some((response, node)) = responses.next().await {
            let mut records = response.unwrap_or_else(|status| {
                let unavailable =
                    vec![UnavailableNode { message: status.message, ..Default::default() }];
                Records { unavailable, ..Records::default() }
            });
            records.lookups.iter_mut().for_each(|lookup| lookup.node.clone_from(&node));
            records.volumes.iter_mut().for_each(|volume| volume.node.clone_from(&node));
            records.unavailable.iter_mut().for_each(|failure| failure.node.clone_from(&node));
            all.drops.append(&mut records.drops);
            all.filtered.append(&mut records.filtered);
            all.lookups.append(&mut records.lookups);
            all.responses.append(&mut records.responses);
            all.containers.append(&mut records.containers);
            all.volumes.append(&mut records.volumes);
            all.unavailable.append(&mut records.unavailable);
        }
        Ok(all)
    }

    async fn records_of(&self, node: &str, request: NodeTraceRequest) -> Result<Records, Status> {
        let response = self.kubelet(node).await?.trace(request).await.map_err(backend(node))?;
        let trace: NodeTrace =
            serde_json::from_slice(&response.into_inner().json).map_err(Status::internal)?;
        trace.status.records.ok_or_else(|| Status::unavailable("it runs an earlier version"))
    }

    /// The end of the log of a pod that was removed. Empty if the node has none.
    pub async fn last_log(
        &self,
        node: &str,
        pod: &Change,
        container: &str,
        previous: bool,
    ) -> Result<String, Status> {
        let options = LogOptions {
            previous,
            timestamps: true,
            tail_lines: Some(LAST_LOG_LINES),
            limit_bytes: Some(LAST_LOG_BYTES),
            ..LogOptions::default()
        };
        let request = NodeLogsRequest {
            namespace: pod.namespace.clone(),
            pod: pod.name.clone(),
            uid: pod.uid.clone(),
            container: container.into(),
            options: Some(wire::log_options(&options)),
        };
        let read = async {
            let chunks = match self.kubelet(node).await?.logs(request).await.map_err(backend(node))
            {
                Err(status) if matches!(status.code, 400 | 404) => return Ok(String::new()),
                response => wire::log_bytes(response?.into_inner()),
            };
            let chunks: Vec<bytes::Bytes> = chunks.map_err(backend(node)).try_collect().await?;
            Ok(String::from_utf8_lossy(&chunks.concat()).into_owned())
        };
        in_time(read).await
    }
}
