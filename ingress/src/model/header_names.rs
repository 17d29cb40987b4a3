//! Headers that have a meaning to the ingress.

use http::header::{CONTENT_LENGTH, HeaderName, TRAILER};

/// Counts the ingresses that a request has passed.
pub const HOPS: HeaderName = HeaderName::from_static("x-skiff-hops");
pub const REQUEST_ID: HeaderName = HeaderName::from_static("x-request-id");
pub static KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// True for a header that concerns only one connection, even if `Connection` does not list it.
pub fn is_hop_by_hop(name: &str) -> bool {
    matches!(
        name,
        "connection"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "transfer-encoding"
            | "upgrade"
    )
}

/// True for a header that describes a message's connection, length, trailers or hop count. No filter may change it.
pub fn is_framing(name: &HeaderName) -> bool {
    name == HOPS || name == CONTENT_LENGTH || name == TRAILER || is_hop_by_hop(name.as_str())
}
