//! What the cluster's controllers ask of a CSI driver on this node.

use bytes::Bytes;
use skiff_proto::csi::DriverCall;
use skiff_proto::grpc::node::{NodeCsiRequest, NodeCsiResponse};
use tonic::Status;

use super::Service;
use super::exec::{bad, internal};
use crate::csi;

impl Service {
    pub(super) async fn serve_csi(&self, asked: NodeCsiRequest) -> Result<NodeCsiResponse, Status> {
        let asked: DriverCall = serde_json::from_slice(&asked.json)
            .map_err(|why| bad(format!("invalid CSI driver request: {why}")))?;
        let answer = csi::answer(&self.ctx.config.root_dir, asked).await;
        let json = serde_json::to_vec(&answer).map_err(internal)?;
        Ok(NodeCsiResponse { json: Bytes::from(json) })
    }
}
