//! Why a pod stops, and how long it may take.

use std::cmp::Reverse;
use std::time::Duration;

use skiff_proto::model::{Container, Pod};
use skiff_proto::phrases::kubelet::is_node_pressure;

use super::plan::{Kill, KillPod, is_sidecar};
use super::source::is_static;
use super::status::Waiting;

/// The reasons in the status of a pod that was evicted, or stopped for a node shutdown.
pub const EVICTED: &str = "Evicted";
pub const TERMINATED: &str = "Terminated";
/// Upstream's grace period for a pod beyond a hard limit.
pub const IMMEDIATE_GRACE: Duration = Duration::from_secs(1);
/// The least time between the stop signal and SIGKILL.
pub const MIN_STOP_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_GRACE_SECS: i64 = 30;
const SYSTEM_CRITICAL_PRIORITY: i32 = 2_000_000_000;

/// The node's request to stop a pod that has not been deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopRequest {
    pub reason: StopReason,
    /// Caps the pod's own grace period.
    pub grace: Duration,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StopReason {
    /// With the message for the pod's status.
    Evicted(String),
    NodeShutdown,
    /// The pod has finished, and the node needs the space of its containers and logs.
    DiskReclaim,
}

impl StopRequest {
    /// The reason and message for the pod's status.
    pub fn failure(&self) -> Option<Waiting> {
        let shutdown = "Pod was terminated in response to imminent node shutdown.";
        match &self.reason {
            StopReason::Evicted(message) => Some(Waiting::new(EVICTED, message.as_str())),
            StopReason::NodeShutdown => Some(Waiting::new(TERMINATED, shutdown)),
            StopReason::DiskReclaim => None,
        }
    }

    /// An evicted pod also loses its logs.
    pub fn is_eviction(&self) -> bool {
        matches!(self.reason, StopReason::Evicted(_))
    }

    /// True if the node has already claimed the pod's disk space.
    pub fn frees_disk(&self) -> bool {
        self.reason != StopReason::NodeShutdown
    }
}

/// Static pods and pods of the system priority classes are never evicted.
pub fn is_critical(pod: &Pod) -> bool {
    is_static(pod) || pod.spec.priority.is_some_and(|priority| priority >= SYSTEM_CRITICAL_PRIORITY)
}

/// Whether the pod failed because of node pressure, and not because of its own limits.
pub fn is_disruption(failure: &Waiting) -> bool {
    failure.reason == EVICTED && is_node_pressure(&failure.message)
}

/// Limits a user's number of seconds to what a clock can add without overflow.
pub fn bounded_grace(seconds: i64) -> Duration {
    Duration::from_secs(seconds.clamp(0, i32::MAX.into()).unsigned_abs())
}

pub fn pod_grace(pod: &Pod) -> Duration {
    bounded_grace(pod.spec.termination_grace_period_seconds.unwrap_or(DEFAULT_GRACE_SECS))
}

/// The grace period of a deleted pod. If it is already `removed` from the API, that was by force.
pub fn deletion_grace(pod: &Pod, removed: bool) -> Duration {
    let grace = pod.metadata.deletion_grace_period_seconds.map_or(pod_grace(pod), bounded_grace);
    // Only the pod's own spec can waive the stop signal.
    let grace = grace.max(pod_grace(pod).min(IMMEDIATE_GRACE));
    if removed && !is_static(pod) { grace.min(IMMEDIATE_GRACE) } else { grace }
}

pub fn kill_pod_grace(pod: &Pod, why: KillPod, stop: Option<&StopRequest>) -> Duration {
    let limits =
        [stop.map(|stop| stop.grace), (why == KillPod::BeginsAnew).then_some(MIN_STOP_TIMEOUT)];
    limits.into_iter().flatten().fold(pod_grace(pod), Duration::min)
}

/// A failed probe may override the pod's grace period.
pub fn kill_grace(pod: &Pod, container: &Container, why: Kill) -> Duration {
    let probe = match why {
        Kill::Liveness => container.liveness_probe.as_ref(),
        Kill::Startup => container.startup_probe.as_ref(),
        Kill::ImageChanged | Kill::Resized => None,
    };
    probe
        .and_then(|probe| probe.termination_grace_period_seconds)
        .map_or(pod_grace(pod), bounded_grace)
}

/// Containers with a smaller key stop first: all but sidecars, then sidecars from last to first.
pub fn stop_order(pod: &Pod, name: &str) -> Option<Reverse<usize>> {
    pod.spec.init_containers.iter().position(|c| c.name == name && is_sidecar(c)).map(Reverse)
}
