//! The client of a connection or a request.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use http::HeaderValue;

use super::auth::client::TlsSession;

/// What pods are told of the way behind the last proxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Via {
    /// All addresses, the proxy's own the last.
    pub chain: HeaderValue,
    pub host: Option<HeaderValue>,
    /// The same in RFC 7239's form, if the proxy speaks it.
    pub forwarded: Option<HeaderValue>,
}

/// Who asks, as headers tell it upstream.
#[derive(Debug, Clone)]
pub struct Client {
    pub ip: IpAddr,
    pub address: HeaderValue,
    /// The port that the client connected to.
    pub port: HeaderValue,
    /// `http` or `https`.
    pub scheme: HeaderValue,
    /// Through which trusted proxies.
    pub via: Option<Box<Via>>,
    pub bound: Bound,
    pub tls: Option<Arc<TlsSession>>,
}

/// The socket on which a client was accepted.
#[derive(Debug, Clone, Copy)]
pub struct Bound {
    pub port: u16,
    /// False on a port that only Gateways use.
    pub serves_ingresses: bool,
}

impl Client {
    /// `port` is the one that it connected to.
    pub fn new(ip: IpAddr, port: u16, is_secure: bool) -> Self {
        let ip = ip.to_canonical();
        Self {
            ip,
            address: header(ip),
            port: header(port),
            scheme: HeaderValue::from_static(if is_secure { "https" } else { "http" }),
            via: None,
            bound: Bound { port, serves_ingresses: true },
            tls: None,
        }
    }

    /// The one that a load balancer has told of.
    pub fn behind(self, client: SocketAddr, server: SocketAddr) -> Self {
        Self { bound: self.bound, ..Self::new(client.ip(), server.port(), self.is_secure()) }
    }

    pub fn is_secure(&self) -> bool {
        self.scheme == "https"
    }

    /// True if its certificate has expired.
    pub fn has_expired_certificate(&self) -> bool {
        self.tls.as_ref().is_some_and(|session| session.expiry.has_passed())
    }
}

/// Addresses, numbers and expanded templates are always valid header values.
pub fn header(value: impl ToString) -> HeaderValue {
    HeaderValue::try_from(value.to_string().into_bytes())
        .unwrap_or_else(|_| HeaderValue::from_static(""))
}
