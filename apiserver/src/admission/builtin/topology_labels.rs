//! PodTopologyLabels: a pod gets its node's zone and region, which it can then read through the downward API.

use serde_json::Value;
use skiff_proto::resource::{NODES, PODS};
use skiff_proto::{Resource, Status};

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::AdmissionRequest;

const LABELS: [&str; 2] = ["topology.kubernetes.io/zone", "topology.kubernetes.io/region"];
static READS: [Resource; 1] = [NODES];

pub struct TopologyLabels;

fn is_binding(request: &AdmissionRequest<'_>) -> bool {
    request.is_for(&PODS) && request.subresource == "binding"
}

impl BuiltinPlugin for TopologyLabels {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Mutate && (request.creates(&PODS) || is_binding(request))
    }

    fn reads(&self, _: &AdmissionRequest<'_>) -> &'static [Resource] {
        &READS
    }

    /// The labels of a Binding are copied to its pod.
    fn mutate(
        &self,
        env: &Env,
        request: &AdmissionRequest<'_>,
        object: &mut Value,
    ) -> Result<(), Status> {
        let name = if is_binding(request) {
            &object["target"]["name"]
        } else {
            &object["spec"]["nodeName"]
        };
        let Some(node) = name.as_str().and_then(|name| env.look(&NODES, "", name)) else {
            return Ok(());
        };
        for key in LABELS {
            if let Some(value) = node.object.labels().get(key) {
                object["metadata"]["labels"][key] = value.as_str().into();
            }
        }
        Ok(())
    }
}
