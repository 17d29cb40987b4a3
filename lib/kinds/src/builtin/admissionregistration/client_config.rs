//! How to reach a webhook. Admission webhooks and the conversion webhooks of CRDs share the rules.

use std::collections::HashSet;

use serde::Deserialize;
use serde_json::Value;

use crate::builtin::shared::names::{dns_1035_label, port_number, subdomain};
use crate::field_table::tables;
use crate::path::Path;
use crate::validation::{Errors, number, text};

/// Errors repeat the whole path, so a path of many bad segments would be quadratic.
const MAX_PATH_ERRORS: usize = 10;

tables! {
    /// How to reach a webhook. Set exactly one of url and service.
    pub(super) static CLIENT_CONFIG = "WebhookClientConfig" {
        /// URL of the webhook, as https://host[:port][/path].
        3: string("url").pointer(),
        /// Service of a webhook that runs in the cluster.
        1: object("service", &SERVICE_REFERENCE),
        /// CA certificates that verify the webhook, in PEM format, base64-encoded. Defaults to the
        /// CAs of the server's host.
        2: bytes("caBundle"),
    }

    /// Identifies a port of a Service, and a URL path.
    static SERVICE_REFERENCE = "ServiceReference" {
        /// Namespace of the Service.
        1: string("namespace").required(),
        /// Name of the Service.
        2: string("name").required(),
        /// URL path that requests are sent to.
        3: string("path").pointer(),
        /// Port of the Service. Defaults to 443.
        4: int32("port").pointer().or_int(443),
    }
}

/// A `WebhookClientConfig` as the server calls it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ClientConfig {
    url: String,
    pub service: Option<ServiceReference>,
    /// Base64-encoded PEM.
    pub ca_bundle: String,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Deserialize)]
#[serde(default)]
pub struct ServiceReference {
    pub namespace: String,
    pub name: String,
    pub port: u16,
    path: String,
}

impl ClientConfig {
    /// The URL to post to, without a query. Its host is the name that TLS verifies.
    pub fn url(&self) -> String {
        match &self.service {
            Some(ServiceReference { namespace, name, port, path }) => {
                format!("https://{name}.{namespace}.svc:{port}/{}", path.trim_start_matches('/'))
            }
            None => self.url.trim_end_matches(['?', '#']).replace(' ', "%20"),
        }
    }
}

/// The version of AdmissionReview or ConversionReview that a webhook receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReviewVersion {
    V1,
    V1beta1,
}

impl ReviewVersion {
    /// The first supported one. Validation ensures that there is one.
    pub fn preferred(versions: &[Value]) -> Self {
        match versions.iter().find(|version| *version == "v1" || *version == "v1beta1") {
            Some(version) if version == "v1beta1" => Self::V1beta1,
            _ => Self::V1,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::V1 => "v1",
            Self::V1beta1 => "v1beta1",
        }
    }
}

pub(crate) fn validate(errors: &mut Errors, path: &Path<'_>, config: &Value) {
    match (config.get("url").and_then(Value::as_str), config.get("service")) {
        (Some(url), None) => validate_url(errors, &path.field("url"), url),
        (None, Some(service)) => validate_service(errors, &path.field("service"), service),
        _ => errors.required(path, "exactly one of url or service is required"),
    }
}

fn validate_url(errors: &mut Errors, path: &Path<'_>, url: &str) {
    const FORM: &str = "desired format: https://host[/path]";
    let (rest, fragment) = url.split_once('#').unwrap_or((url, ""));
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (scheme, rest) = rest.split_once("://").unwrap_or(("", rest));
    let authority = if scheme.is_empty() { "" } else { rest.split('/').next().unwrap_or("") };
    let (user, host) = authority.rsplit_once('@').unwrap_or(("", authority));
    let port = host.rsplit_once(':').map_or("", |(_, port)| port);
    let has_bad_port = !host.ends_with(']') && !port.bytes().all(|b| b.is_ascii_digit());
    if has_bad_port || host.contains(' ') || url.contains(|c: char| c.is_ascii_control()) {
        return errors.required(path, &format!("url must be a valid URL: parse {url:?}; {FORM}"));
    }
    if !scheme.eq_ignore_ascii_case("https") {
        errors.invalid(path, scheme, &format!("'https' is the only allowed URL scheme; {FORM}"));
    }
    if host.is_empty() {
        errors.invalid(path, host, &format!("host must be specified; {FORM}"));
    }
    for (found, what) in [
        (user, "user information is"),
        (fragment, "fragments are"),
        (query, "query parameters are"),
    ] {
        if !found.is_empty() {
            errors.invalid(path, found, &format!("{what} not permitted in the URL"));
        }
    }
}

fn validate_service(errors: &mut Errors, path: &Path<'_>, service: &Value) {
    for key in ["name", "namespace"] {
        if text(service, key).is_empty() {
            errors.required(&path.field(key), "");
        }
    }
    let port = number(service, "port").unwrap_or(443);
    for fault in port_number(port) {
        errors.invalid(&path.field("port"), port, &format!("port is not valid: {fault}"));
    }
    let (url_path, path) = (text(service, "path"), path.field("path"));
    if matches!(url_path, "" | "/") {
        return;
    }
    let segments = url_path.strip_prefix('/').unwrap_or_else(|| {
        errors.invalid(&path, url_path, "must start with a '/'");
        url_path
    });
    let segments = segments.strip_suffix('/').unwrap_or(segments).split('/');
    let faults = segments.enumerate().flat_map(|(at, segment)| match segment {
        "" => vec![format!("segment[{at}] may not be empty")],
        _ => subdomain(segment).iter().map(|fault| format!("segment[{at}]: {fault}")).collect(),
    });
    errors.faults(&path, url_path, faults.take(MAX_PATH_ERRORS).collect());
}

/// Validates a non-empty list of AdmissionReview or ConversionReview versions.
pub(crate) fn validate_review_versions(errors: &mut Errors, path: &Path<'_>, versions: &[Value]) {
    let mut seen = HashSet::new();
    for (at, version) in versions.iter().enumerate() {
        let version = version.as_str().unwrap_or("");
        if seen.insert(version) {
            errors.faults(&path.index(at), version, dns_1035_label(version));
        } else {
            errors.invalid(&path.index(at), version, "duplicate version");
        }
    }
    if !seen.contains("v1") && !seen.contains("v1beta1") {
        errors.invalid(path, versions, "must include at least one of v1, v1beta1");
    }
}
