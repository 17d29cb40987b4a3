//! `nodes/NAME/csi`: a call of the controller service of a CSI driver that runs on the node. The cluster's
//! controllers make it where a driver has no programs of its own for that; nothing of it is stored.

use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use skiff_client::Written;
use skiff_proto::grpc::node::NodeCsiRequest;
use skiff_proto::{Object, Status};

use super::Egress;
use super::kubelet::backend;
use crate::storage::ObjectRef;

impl Egress {
    pub async fn csi(&self, node: ObjectRef<'_>, json: Bytes) -> Result<Written, Status> {
        let mut kubelet = self.kubelet(node.name).await?;
        let answer = kubelet.csi(NodeCsiRequest { json }).await;
        let answer = answer.map_err(backend(node.name))?.into_inner();
        let answer: Value = serde_json::from_slice(&answer.json).map_err(Status::internal)?;
        let answer = json!({
            "apiVersion": "skiff.dev/v1", "kind": "NodeCsi",
            "metadata": {"name": node.name}, "answer": answer,
        });
        let object =
            Object::from_json(Bytes::from(answer.to_string())).map_err(Status::internal)?;
        Ok(Written { object: Arc::new(object), warnings: Vec::new(), created: true })
    }
}
