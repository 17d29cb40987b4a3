//! `nodes/NAME/trace`: what a node's kernel does to a packet now. Asked of the node, never stored.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::Written;
use skiff_proto::grpc::node::NodeTraceRequest;
use skiff_proto::model::NodeTrace;
use skiff_proto::{Object, Status};

use super::Egress;
use super::kubelet::backend;
use crate::storage::ObjectRef;

/// A question and its answer are a few kilobytes.
const MOST_BYTES: usize = 64 << 10;

impl Egress {
    pub async fn trace(&self, node: ObjectRef<'_>, json: Bytes) -> Result<Written, Status> {
        if json.len() > MOST_BYTES {
            return Err(Status::bad_request("a trace asks for one packet: its body is too large"));
        }
        let request: NodeTrace = serde_json::from_slice(&json)
            .map_err(|why| Status::bad_request(format!("invalid trace request: {why}")))?;
        if request.spec.records.is_some() {
            return Err(Status::bad_request("records are subresources of their namespace"));
        }
        let mut kubelet = self.kubelet(node.name).await?;
        let answer = kubelet.trace(NodeTraceRequest { json }).await;
        let answer = answer.map_err(backend(node.name))?.into_inner();
        let mut trace: Value = serde_json::from_slice(&answer.json).map_err(Status::internal)?;
        trace["apiVersion"] = json!("skiff.dev/v1");
        trace["kind"] = json!("NodeTrace");
        trace["metadata"] = json!({"name": node.name});
        if let Some(status) = trace["status"].as_object_mut()
            && self.tunnels().has_ready(node.name)
        {
            status.insert("hasTunnel".into(), json!(true));
        }
        let object = Object::from_json(Bytes::from(trace.to_string())).map_err(Status::internal)?;
        Ok(Written { object: Arc::new(object), warnings: Vec::new(), created: true })
    }
}
