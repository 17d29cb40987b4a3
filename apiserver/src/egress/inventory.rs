//! Asks the nodes which volume data they have.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, Limited};
use skiff_proto::Status;
use skiff_proto::copies::NodeReport;
use skiff_proto::model::{Node, SIMULATED};
use skiff_proto::node::volumes::{Inventory, Request, TrashListing, UnreadableDisk};
use tonic::body::Body;

use super::Egress;
use super::records::is_reachable;

const PARALLEL_NODES: usize = 32;
/// Longer than a node measures its directories.
const NODE_TIMEOUT: Duration = Duration::from_secs(6);
const MAX_RESPONSE_BYTES: usize = 16 << 20;

impl Egress {
    /// `silent` has the nodes that have not reported since a restore.
    pub async fn inventories(
        &self,
        nodes: Vec<Node>,
        silent: &BTreeSet<String>,
        namespace: &str,
    ) -> BTreeMap<String, NodeReport> {
        let report = |node: Node| async move {
            let name = &node.metadata.name;
            let report = if silent.contains(name) {
                // Another machine may have its address by now.
                NodeReport::Silent
            } else if node.metadata.labels.contains_key(SIMULATED) {
                NodeReport::Inventory(Inventory::default())
            } else if is_reachable(&node) {
                match tokio::time::timeout(NODE_TIMEOUT, self.inventory(name, namespace)).await {
                    Ok(Ok(inventory)) => NodeReport::Inventory(inventory),
                    Ok(Err(status)) => NodeReport::Unavailable(status.message),
                    Err(_) => NodeReport::Unavailable("it did not respond in time".to_owned()),
                }
            } else {
                NodeReport::Unavailable("it does not report its status".to_owned())
            };
            (node.metadata.name, report)
        };
        stream::iter(nodes).map(report).buffer_unordered(PARALLEL_NODES).collect().await
    }

    async fn inventory(&self, node: &str, namespace: &str) -> Result<Inventory, Status> {
        match self.read_volumes(node, Request::Inventory { namespace }).await {
            Err(status) if status.code == 400 => {}
            json => return serde_json::from_slice(&json?).map_err(Status::internal),
        }
        let json = self.read_volumes(node, Request::ReadableTrash).await?;
        let listing = TrashListing::from_json(&json).map_err(Status::internal)?;
        let error = "its release lists only the trash: upgrade it".to_owned();
        let unreadable = vec![UnreadableDisk { node_path: None, error }];
        Ok(Inventory { trash: listing.entries, unreadable, ..Inventory::default() })
    }

    async fn read_volumes(&self, node: &str, request: Request<'_>) -> Result<Bytes, Status> {
        let response = self.node_volumes(node, &request.to_string(), Body::empty()).await?;
        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await;
        Ok(body.map_err(|error| Status::unavailable(error.to_string()))?.to_bytes())
    }
}
