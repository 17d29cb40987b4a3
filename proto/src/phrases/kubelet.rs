//! Conditions, Events and pod statuses of Kubernetes' kubelet, and of skiff's.

/// Begins the message of a pod that the kubelet does not admit.
pub const REJECTED: &str = "Pod was rejected: ";
/// Begins the message of a pod that is evicted because of node pressure.
pub const NODE_LOW: &str = "The node was low on resource";
pub const RUNTIME_DOWN: &str = "container runtime is down";
pub const NO_CNI_CONFIG: &str = "cni config uninitialized";
/// Only skiff's kubelet starts a container to test its runtime.
pub const CANNOT_START: &str = "container runtime cannot start containers";
/// Follows [`CANNOT_START`] until that test has a result.
pub const NOT_TESTED: &str = "the test container has not started yet";

/// The reasons of the Events for a resource claim that a driver did not prepare or unprepare.
pub const FAILED_PREPARE_CLAIMS: &str = "FailedPrepareDynamicResources";
pub const FAILED_UNPREPARE_CLAIMS: &str = "FailedUnprepareDynamicResources";

/// Why a Node's `Ready` condition is false.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotReady {
    RuntimeDown,
    NoCniConfig,
    /// The runtime has failed to start a container several times.
    CannotStartContainers,
    Other,
}

impl NotReady {
    pub fn parse(message: &str) -> Self {
        if message.starts_with(RUNTIME_DOWN) {
            Self::RuntimeDown
        } else if message.contains(NO_CNI_CONFIG) {
            Self::NoCniConfig
        } else if message.starts_with(CANNOT_START) && !message.contains(NOT_TESTED) {
            Self::CannotStartContainers
        } else {
            Self::Other
        }
    }
}

/// `message` is that of an evicted pod. False if the pod has exceeded its own limits.
pub fn is_node_pressure(message: &str) -> bool {
    message.starts_with(NODE_LOW)
}

/// Whether a `Failed` Event is about the pull of this image.
pub fn is_pull_failure(message: &str, image: &str) -> bool {
    message.starts_with("Failed to pull") && message.contains(image)
}

/// Whether a `Killing` Event names this kind of probe, such as `liveness`, as its cause.
pub fn is_killed_by_probe(message: &str, kind: &str) -> bool {
    message.contains(&format!("{kind} probe"))
}

/// The message of an `Unhealthy` Event: `Readiness probe failed: OUTPUT`.
#[derive(Debug, Clone, Copy)]
pub struct ProbeFailure<'a> {
    pub message: &'a str,
}

impl<'a> ProbeFailure<'a> {
    /// `None` if the message is about another kind of probe than this one, such as `readiness`.
    pub fn parse(message: &'a str, kind: &str) -> Option<Self> {
        message.to_lowercase().starts_with(&format!("{kind} probe")).then_some(Self { message })
    }

    pub fn output(self) -> &'a str {
        self.message.split_once(": ").map_or(self.message, |(_, output)| output).trim()
    }

    pub fn http_status(self) -> Option<u16> {
        self.message.rsplit_once("statuscode: ")?.1.trim().parse().ok()
    }

    /// True if the runtime or a shell has not found the probe's command.
    pub fn lacks_command(self) -> bool {
        self.message.contains("not found")
    }
}

/// The memory usage of a container, from the message of a pod that was evicted because of it.
pub fn memory_at_eviction<'a>(message: &'a str, container: &str) -> Option<&'a str> {
    let (_, rest) = message.split_once(&format!("Container {container} was using "))?;
    let (used, rest) = rest.split_once(',')?;
    rest.contains("consumption of memory").then_some(used)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_runtime_that_is_not_tested_yet_has_not_failed() {
        let parse = |why: &str| NotReady::parse(&format!("{CANNOT_START}: {why}"));
        assert_eq!(parse(NOT_TESTED), NotReady::Other);
        assert_eq!(parse("runc is missing"), NotReady::CannotStartContainers);
    }

    #[test]
    fn a_probe_failure_has_its_kind_and_status() {
        let message = "Readiness probe failed: HTTP probe failed with statuscode: 503";
        let status = |kind| ProbeFailure::parse(message, kind).map(ProbeFailure::http_status);
        assert_eq!(status("readiness"), Some(Some(503)));
        assert_eq!(status("liveness"), None);
    }
}
