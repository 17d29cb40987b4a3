//! Upstream's TaintNodesByCondition: a new node is tainted as not ready, so that no pod is placed
//! there before the node lifecycle controller has seen its conditions.

use serde_json::{Value, json};
use skiff_proto::Status;
use skiff_proto::resource::NODES;

use super::{BuiltinPlugin, Env};
use crate::admission::plugin::Phase;
use crate::admission::request::AdmissionRequest;

const NOT_READY: &str = "node.kubernetes.io/not-ready";
const NO_SCHEDULE: &str = "NoSchedule";

pub struct Taint;

impl BuiltinPlugin for Taint {
    fn handles(&self, phase: Phase, request: &AdmissionRequest<'_>) -> bool {
        phase == Phase::Mutate && request.creates(&NODES)
    }

    fn mutate(&self, _: &Env, _: &AdmissionRequest<'_>, object: &mut Value) -> Result<(), Status> {
        taint(object);
        Ok(())
    }
}

fn taint(node: &mut Value) {
    let not_ready = json!({"key": NOT_READY, "effect": NO_SCHEDULE});
    let is_it = |taint: &Value| taint["key"] == NOT_READY && taint["effect"] == NO_SCHEDULE;
    match &mut node["spec"]["taints"] {
        Value::Array(taints) if taints.iter().any(is_it) => {}
        Value::Array(taints) => taints.push(not_ready),
        none => *none = json!([not_ready]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_tainted_once() {
        let mut node = json!({"spec": {}});
        taint(&mut node);
        taint(&mut node);
        assert_eq!(node["spec"]["taints"], json!([{"key": NOT_READY, "effect": NO_SCHEDULE}]));
    }
}
