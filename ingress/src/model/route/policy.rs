//! What happens to the requests of a route besides being forwarded. Pure.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;

use super::Route;
use super::filters::Filters;
use crate::model::affinity::Affinity;
use crate::model::auth::basic::BasicAuth;
use crate::model::auth::client::ClientAuth;
use crate::model::auth::external::ExternalAuth;
use crate::model::canary;
use crate::model::cors::Cors;
use crate::model::limits::RateLimits;
use crate::model::range::Range;
use crate::model::redirect::Redirect;
use crate::model::retry::NextUpstream;
use crate::model::rewrite::Rewrite;
use crate::model::template::Template;
use crate::tls::backend::BackendTls;

/// A shared value that is only equal to its clones.
#[derive(Debug)]
pub struct ByAddress<T>(pub Arc<T>);

impl<T> ByAddress<T> {
    pub fn new(value: T) -> Self {
        Self(Arc::new(value))
    }
}

impl<T> Clone for ByAddress<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> PartialEq for ByAddress<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<T> Deref for ByAddress<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

/// The filters and settings of a route.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Policy {
    /// Why nobody is served.
    pub closed: Option<&'static str>,
    /// The unsupported restriction also applies to other Ingresses on the same hosts.
    pub closes_host: bool,
    pub to_https: ToHttps,
    /// Paths are regular expressions. `rewrite_target` has the same effect.
    pub use_regex: bool,
    pub rewrite_target: Option<Rewrite>,
    pub max_body_bytes: Option<u64>,
    /// Until the response begins, and between two pieces of it.
    pub read_timeout: Option<Duration>,
    /// Between two pieces of a request that the pod takes.
    pub send_timeout: Option<Duration>,
    pub connect_timeout: Option<Duration>,
    pub next_upstream: NextUpstream,
    /// Clients that are served; all, unless it is set.
    pub allowed: Option<Vec<Range>>,
    /// Of them, those that are not.
    pub denied: Vec<Range>,
    pub protocol: Option<Protocol>,
    /// `AUTO_HTTP`: requests that arrive over HTTPS are forwarded over HTTPS.
    pub follows_scheme: bool,
    pub affinity: Option<Affinity>,
    /// It has no route of its own, but some of the requests of another Ingress.
    pub canary: Option<canary::Rule>,
    pub cors: Option<Cors>,
    /// Everybody is sent elsewhere.
    pub redirect: Option<Redirect>,
    /// Who asks for `/` is sent there.
    pub app_root: Option<Redirect>,
    /// More hosts with the same rules.
    pub aliases: Vec<String>,
    /// Hosts have a twin with or without `www.`, which sends clients to them.
    pub www: bool,
    /// The host that pods are told.
    pub upstream_host: Option<Template>,
    /// The part of the path that a proxy has taken away, for pods that make links.
    pub forwarded_prefix: Option<Template>,
    /// Its requests are not written into the access log.
    pub unlogged: bool,
    /// Why requests get 500: the route has an invalid backend or filter.
    pub fault: Option<Box<str>>,
    /// The `auth-*` annotations, from which the next three are made.
    pub auth_annotations: BTreeMap<String, String>,
    pub basic_auth: Option<ByAddress<BasicAuth>>,
    pub external_auth: Option<ByAddress<ExternalAuth>>,
    pub client_auth: Option<ByAddress<ClientAuth>>,
    pub limits: RateLimits,
    /// Requests with the same value go to the same endpoint.
    pub hash_by: Option<Template>,
    /// The start of a backend's `Location` or `Refresh` URL, and what replaces it.
    pub redirect_from: Option<Template>,
    pub redirect_to: Option<Template>,
    /// TLS connections for the host are forwarded without being terminated.
    pub passthrough: bool,
    pub backend_tls: Option<ByAddress<BackendTls>>,
    /// Between two pieces of the client's body.
    pub body_timeout: Option<Duration>,
    /// The statuses whose responses come from `default_backend`.
    pub custom_errors: Vec<StatusCode>,
    /// The Service that the annotation `default-backend` names, and the route to it.
    pub default_service: Option<Box<str>>,
    pub default_backend: Option<ByAddress<Route>>,
    pub filters: Option<ByAddress<Filters>>,
}

/// Whether plain HTTP is sent to HTTPS.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ToHttps {
    /// For hosts of `spec.tls`.
    #[default]
    WithTls,
    Always,
    Never,
}

/// What pods speak.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Protocol {
    #[default]
    Http,
    Https,
    /// HTTP/2 without TLS, which gRPC servers speak.
    H2c,
    H2,
}

impl Protocol {
    /// Of a Service's port. Other protocols are not for an ingress to know.
    pub fn of_port(app_protocol: &str) -> Self {
        match app_protocol.to_ascii_lowercase().as_str() {
            "https" | "kubernetes.io/wss" => Self::Https,
            "kubernetes.io/h2c" | "grpc" => Self::H2c,
            _ => Self::Http,
        }
    }

    pub fn is_http2(self) -> bool {
        matches!(self, Self::H2c | Self::H2)
    }

    pub fn is_secure(self) -> bool {
        matches!(self, Self::Https | Self::H2)
    }
}

impl Policy {
    pub fn authenticates(&self) -> bool {
        self.basic_auth.is_some() || self.external_auth.is_some() || self.client_auth.is_some()
    }

    pub fn closed(why: &'static str) -> Self {
        Self { closed: Some(why), ..Self::default() }
    }

    pub fn restricts_access(&self) -> bool {
        self.closed.is_some()
            || self.allowed.is_some()
            || !self.denied.is_empty()
            || self.authenticates()
    }

    /// True if `other` enforces each access restriction of this policy too.
    pub fn is_enforced_by(&self, other: &Self) -> bool {
        other.closed.is_some()
            || self.closed.is_none()
                && (self.allowed.is_none() || self.allowed == other.allowed)
                && (self.auth_annotations.is_empty()
                    || self.auth_annotations == other.auth_annotations)
                && (self.denied.is_empty() || self.denied == other.denied)
    }

    pub fn admits(&self, client: IpAddr) -> bool {
        let holds = |ranges: &[Range]| ranges.iter().any(|range| range.contains(client));
        self.allowed.as_deref().is_none_or(holds) && !holds(&self.denied)
    }
}
