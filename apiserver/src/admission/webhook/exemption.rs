//! Requests that a broken webhook must not block. Kubernetes exempts only admission configuration.

use std::time::Duration;

use skiff_proto::resource::{LEASES, NODES};

use crate::admission::matcher::is_admission_configuration;
use crate::admission::{AdmissionRequest, Operation};

/// Leader election gives up a Lease that it could not renew for 10 seconds.
const FAIL_OPEN_TIMEOUT: Duration = Duration::from_secs(2);
const LEADERS: [&str; 2] = ["system:kube-controller-manager", "system:kube-scheduler"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exemption {
    None,
    /// Webhooks can deny the request, but their failures are ignored.
    FailsOpen,
    /// No webhook is called.
    NotSent,
}

impl Exemption {
    pub fn of(request: &AdmissionRequest<'_>) -> Self {
        if is_admission_configuration(request) {
            return Self::NotSent;
        }
        let is_lease = request.is_for(&LEASES) && request.operation != Operation::Delete;
        if !(is_lease || request.is_for(&NODES) && request.subresource == "status") {
            return Self::None;
        }
        let user = request.user();
        let is_heartbeat = user.node() == Some(request.name)
            || request.namespace == "kube-system" && LEADERS.contains(&user.name.as_str());
        if is_heartbeat { Self::NotSent } else { Self::FailsOpen }
    }

    pub fn limit_timeout(self, timeout: Duration) -> Duration {
        if self == Self::FailsOpen { timeout.min(FAIL_OPEN_TIMEOUT) } else { timeout }
    }
}
