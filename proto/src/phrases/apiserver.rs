//! Errors of kube-apiserver, and of skiff's API server.

use crate::Status;
use crate::status::{cause, reason};

/// Begins the error for a kubelet that the API server cannot reach.
pub const DIAL_FAILED: &str = "error dialing backend";
/// Begins the error for a server-side apply that does not fit the schema. Its code is 500.
pub const INVALID_APPLY: &str = "failed to create typed patch object";

/// True if the API server has no connection to a node's kubelet.
pub fn is_node_unreachable(status: &Status) -> bool {
    (502..=504).contains(&status.code) || status.message.contains(DIAL_FAILED)
}

/// True if an object cannot be created because its namespace is being deleted.
pub fn is_namespace_terminating(status: &Status) -> bool {
    status.has_cause(cause::NAMESPACE_TERMINATING)
        || (status.is(reason::FORBIDDEN) && status.message.contains("is being terminated"))
}

/// True if a node of an earlier skiff release does not know the requested action on images.
pub fn is_unknown_image_action(status: &Status) -> bool {
    status.message.starts_with("invalid query parameter")
}

/// Whether this ResourceQuota has rejected a request.
pub fn names_quota(message: &str, quota: &str) -> bool {
    message.contains(&format!("quota: {quota}"))
}

/// Whether this webhook has failed or rejected a request.
pub fn names_webhook(message: &str, webhook: &str) -> bool {
    message.contains(&format!("{webhook:?}"))
}
