//! Checks of names, URLs, labels and taints that earlier releases accepted unchecked.

use std::net::IpAddr;
use std::path::Path;

use skiff_kinds::builtin::admissionregistration::is_qualified_name;

use super::{Faults, ServerArgs, apiserver, is_subdomain, kubelet};

/// An invalid value is an error before the first start. On a machine that has run, it is a warning,
/// so that an upgrade never stops the machine.
pub(super) fn check(args: &ServerArgs, data_dir: &Path, faults: &mut Faults) {
    let mut found = Faults::default();
    for name in &apiserver::tls_san(args) {
        let host = name.strip_prefix("*.").unwrap_or(name);
        if name.parse::<IpAddr>().is_err() && !is_host_name(host) {
            found.add("tls-san", name, "is not a host name or an IP address");
        }
    }
    if let Some(domain) = args.services.cluster_domain.as_ref().filter(|name| !is_host_name(name)) {
        found.add("cluster-domain", domain, "is not a DNS domain");
    }
    for url in args.server.iter().filter(|url| !is_url(url, "https")) {
        let url = url.rsplit_once('@').map_or(url.clone(), |(_, host)| format!("xxxxx@{host}"));
        found.add("server", url, "is not a URL of the form https://HOST:PORT");
    }
    let endpoints = args.datastore.datastore_endpoint.iter().map(|url| url.trim());
    // `Datastore::checked` reports any other scheme.
    if endpoints
        .filter(|url| url.starts_with("http"))
        .any(|u| !is_url(u, "https") && !is_url(u, "http"))
    {
        found.add("datastore-endpoint", "must have URLs", "of the form https://HOST:PORT");
    }
    // The kubelet's configuration reports the entries that do not parse.
    let (labels, taints) = kubelet::labels_and_taints(&args.pods, &mut Faults::default());
    let labels = labels.iter().map(|(key, value)| ("node-label", key, value));
    let taints = taints.iter().map(|taint| ("node-taint", &taint.key, &taint.value));
    for (flag, key, value) in labels.chain(taints) {
        let is_value = value.is_empty() || !value.contains('/') && is_qualified_name(value);
        if !is_qualified_name(key) || !is_value {
            let why = "is invalid: names and values have up to 63 letters, digits, '-', '_' and '.', \
                       and start and end with a letter or digit";
            found.add(flag, format!("{key}={value}"), why);
        }
    }
    if has_run(data_dir) {
        found.0.iter().for_each(|fault| tracing::warn!("invalid configuration: {fault}"));
    } else {
        faults.0.extend(found.0);
    }
}

fn has_run(data_dir: &Path) -> bool {
    ["store", "tls", "agent", "kubelet"].iter().any(|name| data_dir.join(name).exists())
}

/// Resolvers also accept upper case, underscores and a final dot. A numeric last label is a
/// mistyped IP address.
fn is_host_name(name: &str) -> bool {
    let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase().replace('_', "a");
    let is_address = name.contains('.') && name.bytes().all(|b| b == b'.' || b.is_ascii_digit());
    is_subdomain(&name) && !is_address
}

fn is_url(text: &str, scheme: &str) -> bool {
    let Ok(url) = text.trim().parse::<http::Uri>() else { return false };
    let (Some(authority), Some(host)) = (url.authority(), url.host()) else { return false };
    let is_host = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() || is_host_name(host);
    let has_valid_port = *authority == host || url.port_u16().is_some_and(|port| port > 0);
    url.scheme_str() == Some(scheme) && is_host && has_valid_port && !text.contains('@')
}
