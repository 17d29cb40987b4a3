//! The limits on connections and messages.

use std::time::Duration;

/// In a head, the request's or the pod's; told as `Limits::max_header_bytes` is. Some programs answer with hundreds.
pub const MAX_HEADERS: usize = 1000;

/// Limits on what clients and pods may take.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Limits {
    /// Beyond these, new clients wait to be accepted. Upgraded ones count, too. No more are served than a
    /// third of the files that the process may have open.
    pub max_connections: usize,
    /// Of a head, the request's or the pod's. A larger request gets 431 (414 if its first line
    /// alone is larger), a larger response 502. Trailers and the extensions of chunks may have
    /// 16 KiB each.
    pub max_header_bytes: usize,
    /// From the first byte of a request to the end of its head; then 408.
    pub header_timeout: Duration,
    /// From one request to the head of the next on an open connection, which is closed then.
    pub keep_alive_timeout: Duration,
    pub connect_timeout: Duration,
    /// From the end of the request to the head of the response.
    pub response_timeout: Duration,
    /// Between two pieces of a body, in either direction.
    pub idle_timeout: Duration,
    /// Without a byte either way on a connection that has switched protocols.
    pub tunnel_timeout: Duration,
    /// Unused connections to a pod.
    pub max_idle_per_endpoint: usize,
    /// How long a stop without a successor waits for the requests in progress.
    pub drain_timeout: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        // The times are nginx' defaults, which users know, except for connecting: pods are
        // near, and another endpoint may be tried. A tunnel has HAProxy's hour: nginx' minute breaks applications
        // that send no pings.
        Self {
            max_connections: 16_384,
            max_header_bytes: 64 << 10,
            header_timeout: Duration::from_secs(60),
            keep_alive_timeout: Duration::from_secs(75),
            connect_timeout: Duration::from_secs(5),
            response_timeout: Duration::from_secs(60),
            idle_timeout: Duration::from_secs(60),
            tunnel_timeout: Duration::from_secs(3600),
            max_idle_per_endpoint: 64,
            drain_timeout: Duration::from_secs(10),
        }
    }
}
