//! The way of a packet as this node sees it now: `skiff trace` asks. What kernel and network say, whoever wires the
//! kubelet finds out; here it is told where the asked pod is.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use skiff_kit::edge;
use skiff_proto::grpc::node::{NodeTraceRequest, NodeTraceResponse};
use skiff_proto::model::{NodeTrace, NodeTraceStatus, TracedContainer};
use skiff_proto::node::trace::{NetworkOperation, Operation};
use tonic::Status;

use super::Service;
use super::exec::{bad, internal};
use crate::host::inspection;
use crate::ports::Phase;
use crate::worker::ExitRecord;

/// Where a pod of this node is to be found.
#[derive(Debug, Clone, Default)]
pub struct PodLocation {
    /// `None`: the host's network.
    pub network: Option<PathBuf>,
    /// A process of one of its containers.
    pub pid: Option<u32>,
}

/// Answers with whatever can be found out. Blocking.
pub type Tracer =
    Arc<dyn Fn(&NetworkOperation, Option<PodLocation>) -> NodeTraceStatus + Send + Sync>;

impl Service {
    pub(super) async fn serve_trace(
        &self,
        request: NodeTraceRequest,
    ) -> Result<NodeTraceResponse, Status> {
        let Some(tracer) = self.tracer.clone() else {
            return Err(Status::unimplemented("tracing is not available on this node"));
        };
        let mut trace: NodeTrace = serde_json::from_slice(&request.json)
            .map_err(|why| bad(format!("invalid trace request: {why}")))?;
        match Operation::from(&trace.spec) {
            Operation::Usage(query) => {
                let records =
                    edge::caught("kubelet-stats", "the node", self.usage.records(&query)).await;
                trace.status.records = Some(records.map_err(internal)?.map_err(internal)?);
            }
            Operation::Container { pod_uid, name } => {
                trace.status.container = Some(self.given(&pod_uid, &name).await?);
            }
            Operation::Network(operation) => {
                let location = match operation.pod_uid() {
                    Some(uid) => Some(self.location(uid).await?),
                    None => None,
                };
                let traced = tokio::task::spawn_blocking(move || tracer(&operation, location));
                let traced = edge::caught("kubelet-trace", &self.config.node_name, traced).await;
                trace.status = traced.map_err(internal)?.map_err(internal)?;
            }
        }
        let json = serde_json::to_vec(&trace).map_err(internal)?;
        Ok(NodeTraceResponse { json: Bytes::from(json) })
    }

    async fn given(&self, uid: &str, name: &str) -> Result<TracedContainer, Status> {
        // The state below is cached. `skiff why` finds a stuck runtime by this call.
        self.runtime.version().await.map_err(internal)?;
        let state = self.runtime.pod_state(&self.static_pods.runtime_uid(uid)).await;
        if let Some(mut record) = ExitRecord::read(&self.config, uid) {
            let failed = record.failed_containers.remove(name);
            return failed.ok_or_else(|| bad("the pod has finished, and its container is removed"));
        }
        let runs = state.map_err(internal)?.1.into_iter().filter(|run| run.name == name);
        let latest =
            runs.max_by_key(|run| run.attempt).ok_or_else(|| bad("the container has not run"))?;
        let spec = self.runtime.oci_spec(&latest.id).await.map_err(internal)?;
        inspection::inspect(latest.id, spec, latest.pid).await.map_err(internal)
    }

    async fn location(&self, uid: &str) -> Result<PodLocation, Status> {
        let state = self.runtime.pod_state(&self.static_pods.runtime_uid(uid)).await;
        let (sandboxes, containers) = state.map_err(internal)?;
        let sandbox = sandboxes.into_iter().find(|sandbox| sandbox.phase == Phase::Running);
        let sandbox = sandbox.ok_or_else(|| bad("the pod is not running on this node"))?;
        let running = containers.iter().find(|container| container.phase == Phase::Running);
        let pid = running.and_then(|container| container.pid);
        Ok(PodLocation { network: sandbox.network_namespace, pid })
    }
}
