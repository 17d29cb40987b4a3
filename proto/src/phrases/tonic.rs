//! Failures that the tonic crate reports only as text.

/// True on either side of a call whose message is over the size limit.
pub fn is_too_large(message: &str) -> bool {
    message.contains("message length too large")
}

/// True if the connection broke, or the server closed it.
pub fn is_connection_lost(message: &str) -> bool {
    message.starts_with("h2 protocol error")
}

/// The whole text of a transport error. Its sources have the cause.
pub const TRANSPORT_ERROR: &str = "transport error";
