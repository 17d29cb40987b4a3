//! The host names for which the cluster CA issues no ingress certificate.
//!
//! Pods, nodes and users trust that CA for the API server, Nodes and Services. With a certificate
//! for such a name, anyone who can write an Ingress could receive their tokens.

use std::collections::HashSet;

#[derive(Debug)]
pub struct ReservedNames {
    /// The cluster domain with a leading dot.
    suffix: String,
    /// The names in the API server's certificate.
    api_server: Vec<String>,
    /// The names of all Nodes.
    pub nodes: HashSet<String>,
}

impl ReservedNames {
    pub fn new(cluster_domain: &str, api_server: &[String]) -> Self {
        let normalize = |name: &str| name.trim_matches('.').to_ascii_lowercase();
        Self {
            suffix: format!(".{}", normalize(cluster_domain)),
            api_server: api_server.iter().map(|name| normalize(name)).collect(),
            nodes: HashSet::new(),
        }
    }

    /// True if a certificate for `host` would be valid for a reserved name. `host` is in lower case
    /// and may begin with `*.`.
    pub fn covers(&self, host: &str) -> bool {
        let is_internal = !host.contains('.')
            || host.split('.').any(|label| label == "svc")
            || host.ends_with(&self.suffix);
        is_internal
            || self.api_server.iter().any(|name| matches(host, name) || matches(name, host))
            || self.nodes.contains(host)
            || (host.starts_with("*.") && self.nodes.iter().any(|name| matches(host, name)))
    }
}

/// A wildcard matches one label (RFC 6125).
fn matches(pattern: &str, name: &str) -> bool {
    match pattern.strip_prefix("*.") {
        Some(parent) => name.split_once('.').is_some_and(|(_, rest)| rest == parent),
        None => pattern == name,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_of_the_api_server_of_nodes_and_inside_the_cluster_are_reserved() {
        let names = ["kubernetes.default", "API.corp.example", "*.servers.example"];
        let mut reserved = ReservedNames::new("cluster.local", &names.map(str::to_owned));
        reserved.nodes.insert("n1.lan.example".into());
        for host in [
            "",
            "kubernetes",
            "kubernetes.default",
            "*.default",
            "kubernetes.default.svc",
            "kubernetes.default.svc.cluster.local",
            "10-42-0-7.shop.pod.cluster.local",
            "*.shop.pod.cluster.local",
            "api.corp.example",
            "*.corp.example",
            "one.servers.example",
            "n1.lan.example",
            "*.lan.example",
        ] {
            assert!(reserved.covers(host), "{host}");
        }
        for host in ["web.example", "*.example", "shop.corp.example", "mycluster.local"] {
            assert!(!reserved.covers(host), "{host}");
        }
    }
}
