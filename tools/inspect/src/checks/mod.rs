//! The checks of each kind. They are pure, and read the cluster through `Facts`.

mod access;
pub mod changes;
mod claim;
mod claim_data;
mod component;
pub mod conditions;
mod connections;
mod container;
mod deletion;
mod dependency;
mod devices;
pub mod endpoints;
pub mod expiry;
mod files;
mod gateway;
mod host_port;
mod image;
mod ingress;
mod ingress_address;
mod job;
mod local;
mod logs;
mod manager;
mod node;
mod outside;
mod path;
mod pod;
mod policy;
mod references;
mod scaling;
mod scheduling;
mod service;
mod storage;
mod store;
#[cfg(test)]
mod tests;
pub mod usage;
mod variables;
mod workload;

use serde_json::Value;
use skiff_proto::model::gateway::GROUP;

use crate::fields::{is_terminating, text};
use crate::finding::{Cause, ContainerLog, Finding};
use crate::gateway::is_route_kind;
use crate::snapshot::Facts;
pub use ingress_address::{ANNOUNCERS, ingress_address};
pub use local::adapt;
pub use node::all_problems as node_problems;
pub use pod::{PodState, state as pod_state};
pub use service::unresponsive;
pub use store::Store;

pub type Check = fn(Facts<'_>, &Value) -> Option<Finding>;

pub fn group(typed: &Value) -> &str {
    text(typed, &["apiVersion"]).split_once('/').map_or("", |(group, _)| group)
}

pub fn check_for(group: &str, kind: &str) -> Option<Check> {
    Some(match (group, kind) {
        ("", "Pod") => pod::explain,
        ("", "Node") => node::explain,
        ("", "PersistentVolumeClaim") => claim::explain,
        ("", "PersistentVolume") => claim::explain_volume,
        ("", "Service") => service::explain,
        ("", "ServiceAccount") => access::explain_account,
        ("", "ResourceQuota") => scaling::explain_quota,
        ("", "ReplicationController")
        | ("apps", "Deployment" | "StatefulSet" | "DaemonSet" | "ReplicaSet") => workload::explain,
        ("batch", "Job") => job::explain,
        ("batch", "CronJob") => job::explain_cron_job,
        ("autoscaling", "HorizontalPodAutoscaler")
        | ("autoscaling.k8s.io", "VerticalPodAutoscaler") => scaling::explain_autoscaler,
        ("policy", "PodDisruptionBudget") => scaling::explain_budget,
        ("networking.k8s.io", "Ingress") => ingress::explain,
        ("networking.k8s.io", "NetworkPolicy") => policy::explain,
        ("resource.k8s.io", "ResourceClaim") => devices::explain_claim,
        ("storage.k8s.io", "VolumeAttachment") => claim::explain_attachment,
        ("rbac.authorization.k8s.io", "Role" | "ClusterRole") => access::explain_role,
        ("rbac.authorization.k8s.io", _) => access::explain_binding,
        ("admissionregistration.k8s.io" | "apiregistration.k8s.io", _)
        | ("apiextensions.k8s.io", _) => access::explain_extension,
        (GROUP, "Gateway" | "ListenerSet") => gateway::explain,
        (GROUP, _) if is_route_kind(kind) => gateway::explain_route,
        (GROUP, "GatewayClass" | "BackendTLSPolicy")
        | ("certificates.k8s.io", "CertificateSigningRequest") => conditions::explain_required,
        (GROUP, _) => return None,
        _ if skiff_kinds::kinds().iter().any(|known| known.resource.group == group) => {
            return None;
        }
        _ => conditions::explain_required,
    })
}

/// True if the object's own status shows whether it is ready.
pub fn has_readiness(object: &Value) -> bool {
    match (group(object), text(object, &["kind"])) {
        ("", "Pod" | "Node" | "PersistentVolumeClaim") | (GROUP, "Gateway" | "ListenerSet") => true,
        ("apps", kind) => kind != "ControllerRevision",
        (group, kind) => group == GROUP && is_route_kind(kind),
    }
}

pub fn check(facts: Facts<'_>, object: &Value) -> Option<Finding> {
    if is_terminating(object) {
        return Some(local::adapt(facts, deletion::explain(facts, object)));
    }
    let check = check_for(group(object), text(object, &["kind"]));
    check.unwrap_or(conditions::explain)(facts, object).map(|found| local::adapt(facts, found))
}

/// `None` if no problem was found. Only `diagnose` shows whether the object is healthy.
pub fn explain(facts: Facts<'_>, object: &Value) -> Option<Finding> {
    check(facts, object).filter(|finding| finding.cause != Cause::Idle)
}
