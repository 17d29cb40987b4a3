//! CORS as the Gateway API's filter defines it. It differs from the annotations in its wildcards
//! and defaults, and in which requests are preflights. Pure.

use http::Method;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
    ACCESS_CONTROL_ALLOW_ORIGIN, ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE,
    ACCESS_CONTROL_REQUEST_HEADERS, ACCESS_CONTROL_REQUEST_METHOD, HeaderName, HeaderValue, ORIGIN,
    VARY,
};
use skiff_proto::model::gateway::CorsFilter;

use crate::model::route::conditions::RequestHead;
use crate::model::route::filters::{HeaderEdit, HeaderEdits};

const DEFAULT_MAX_AGE_SECONDS: u32 = 5;

#[derive(Debug)]
pub struct CorsRules(pub CorsFilter);

pub fn is_preflight(head: &RequestHead<'_>) -> bool {
    head.method == Method::OPTIONS
        && head.headers.contains_key(ORIGIN)
        && head.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD)
}

impl CorsRules {
    /// The changes to the response. They replace the backend's own CORS headers.
    pub fn edits(&self, head: &RequestHead<'_>) -> HeaderEdits {
        let filter = &self.0;
        let mut edits =
            HeaderEdits(vec![HeaderEdit::Add(VARY, HeaderValue::from_static("Origin"))]);
        let origin = head.headers.get(ORIGIN).filter(|origin| {
            let origin = origin.to_str().unwrap_or_default();
            filter.allow_origins.iter().any(|allowed| origin_matches(allowed, origin))
        });
        edits.replace(ACCESS_CONTROL_ALLOW_ORIGIN, origin.cloned());
        let credentials = origin.is_some() && filter.allow_credentials;
        let credentials_value = credentials.then_some(HeaderValue::from_static("true"));
        edits.replace(ACCESS_CONTROL_ALLOW_CREDENTIALS, credentials_value);
        if origin.is_none() {
            return edits;
        }
        // With credentials, browsers take `*` literally.
        let exposed = filter.expose_headers.iter().filter(|name| !credentials || *name != "*");
        edits.replace(ACCESS_CONTROL_EXPOSE_HEADERS, list(exposed));
        if is_preflight(head) {
            let allowed = |names: &[String], requested: HeaderName| match names
                .iter()
                .any(|name| name == "*")
            {
                true => head.headers.get(requested).cloned(),
                false => list(names.iter()),
            };
            let methods = allowed(&filter.allow_methods, ACCESS_CONTROL_REQUEST_METHOD);
            edits.replace(ACCESS_CONTROL_ALLOW_METHODS, methods);
            let headers = allowed(&filter.allow_headers, ACCESS_CONTROL_REQUEST_HEADERS);
            edits.replace(ACCESS_CONTROL_ALLOW_HEADERS, headers);
            let max_age = filter.max_age.unwrap_or(DEFAULT_MAX_AGE_SECONDS);
            edits.replace(ACCESS_CONTROL_MAX_AGE, Some(max_age.into()));
        }
        edits
    }
}

fn list<'n>(names: impl Iterator<Item = &'n String>) -> Option<HeaderValue> {
    let text = names.map(String::as_str).collect::<Vec<_>>().join(", ");
    HeaderValue::from_bytes(text.as_bytes()).ok().filter(|value| !value.is_empty())
}

/// `*` in a host stands for any number of labels.
fn origin_matches(allowed: &str, origin: &str) -> bool {
    let (allowed, origin) = (allowed.to_ascii_lowercase(), origin.to_ascii_lowercase());
    match (parts(&allowed), parts(&origin)) {
        (Some((scheme, host, port)), Some((origin_scheme, origin_host, origin_port))) => {
            let is_host = match host.strip_prefix('*') {
                Some(suffix) => origin_host.len() > suffix.len() && origin_host.ends_with(suffix),
                None => origin_host == host,
            };
            is_host && scheme == origin_scheme && port == origin_port
        }
        _ => allowed == "*",
    }
}

/// The scheme, the host, and the port or the scheme's default.
fn parts(origin: &str) -> Option<(&str, &str, u16)> {
    let (scheme, authority) = origin.split_once("://").filter(|(_, rest)| !rest.contains('/'))?;
    let with_port = authority.rsplit_once(':').and_then(|(host, p)| Some((host, p.parse().ok()?)));
    let (host, port) = with_port.unwrap_or((authority, if scheme == "https" { 443 } else { 80 }));
    Some((scheme, host, port))
}
