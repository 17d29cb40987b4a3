//! Explains why an object is not healthy, as a chain of causes that ends in a fix.
//!
//! The checks are pure and read through `Facts`, which notes whatever they need and it lacks.
//! `observe` fetches that, and the checks run again. What stays unavailable makes the verdict
//! unknown.

mod access;
mod claim;
mod component;
mod conditions;
mod container;
mod deletion;
mod dependency;
mod facts;
mod finding;
mod gateway;
mod host_port;
mod ingress;
mod job;
mod local;
mod node;
mod observe;
mod path;
mod pod;
mod policy;
mod references;
mod render;
mod scaling;
mod scheduling;
mod service;
mod survey;
#[cfg(test)]
mod tests;
mod workload;

use serde::Serialize;
use serde_json::Value;
use skiff_proto::model::gateway::GROUP;

use crate::fields::{is_terminating, text};
use crate::gateway::is_route_kind;
pub use facts::Facts;
pub use finding::{Cause, ContainerLog, Finding};
pub(crate) use local::adapt;
pub use node::all_problems as node_problems;
pub(crate) use observe::Observations;
pub use observe::{Observer, resolve};
pub use pod::{PodState, state as pod_state};
pub use render::render;
pub(crate) use service::unresponsive;
pub use survey::{Problem, Survey, survey};

/// The logs that one diagnosis or survey shows.
const MAX_LOGS: usize = 10;
const ONLY_DELETION: &str = "only that it is not being deleted";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    Healthy,
    Broken,
    /// Something could not be checked, or is still in progress.
    Unknown,
}

#[derive(Debug, Serialize)]
pub struct Diagnosis {
    pub verdict: Verdict,
    /// A healthy object has one only if it is idle.
    pub finding: Option<Finding>,
    pub checked: Vec<&'static str>,
    pub unchecked: Vec<String>,
}

type Check = fn(Facts<'_>, &Value) -> Option<Finding>;

fn group(typed: &Value) -> &str {
    text(typed, &["apiVersion"]).split_once('/').map_or("", |(group, _)| group)
}

fn check_for(group: &str, kind: &str) -> Option<Check> {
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

fn check(facts: Facts<'_>, object: &Value) -> Option<Finding> {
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

pub fn diagnose(facts: Facts<'_>, object: &Value) -> Diagnosis {
    let (mut finding, mut notes) = facts.noting(|facts| check(facts, object));
    add_logs(facts, finding.iter_mut().collect());
    if notes.checked.is_empty() {
        notes.checked.push(ONLY_DELETION);
    }
    let verdict = match finding.as_ref().filter(|finding| finding.cause != Cause::Idle) {
        Some(finding) if !finding.in_progress => Verdict::Broken,
        None if notes.unchecked.is_empty() => Verdict::Healthy,
        _ => Verdict::Unknown,
    };
    Diagnosis { verdict, finding, checked: notes.checked, unchecked: notes.unchecked }
}

/// Starts with the last finding.
fn add_logs(facts: Facts<'_>, mut pending: Vec<&mut Finding>) {
    let mut count = 0;
    while let Some(Finding { object, log, causes, .. }) = pending.pop().filter(|_| count < MAX_LOGS)
    {
        pending.extend(causes.iter_mut().rev());
        if let Some(log) = log {
            log.lines = facts.log(object, log).to_vec();
            count += 1;
        }
    }
}
