//! Why a request to a registry has failed.

use std::time::Duration;

use http::{Method, StatusCode};
use skiff_kit::http::MAX_REDIRECTS;
use skiff_kit::tls::phrases::TlsFailure;

/// URLs in these errors have no query, because a redirect's may contain a signature.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    #[error("{url}: {fault}")]
    Url { url: String, fault: String },
    #[error("TLS settings for {host}: {fault}")]
    Tls { host: String, fault: String },
    #[error("failed to do request: {method} \"{url}\": {fault}")]
    Send { method: Method, url: String, fault: String, connected: bool },
    #[error("{url}: the registry stalled for {timeout:?}")]
    Stalled { url: String, timeout: Duration },
    #[error("{url}: stopped after {MAX_REDIRECTS} redirects")]
    Redirects { url: String },
    #[error("unexpected status from {method} request to {url}: {status}{detail}")]
    Status {
        method: Method,
        url: String,
        status: StatusCode,
        detail: String,
        retry_after: Option<Duration>,
    },
    #[error("read the response from {url}: {fault}")]
    Body { url: String, fault: String },
    #[error("failed to fetch anonymous token or to log in at {url}: {fault}")]
    Token { url: String, fault: String },
}

impl HttpError {
    pub fn status(&self) -> Option<StatusCode> {
        match self {
            HttpError::Status { status, .. } => Some(*status),
            _ => None,
        }
    }

    /// True if there was no response. A server with a wrong certificate has responded.
    pub fn is_unreachable(&self) -> bool {
        match self {
            HttpError::Send { fault, .. } => {
                matches!(TlsFailure::find(fault), None | Some(TlsFailure::Corrupt))
            }
            HttpError::Stalled { .. } => true,
            _ => false,
        }
    }
}
