//! What `/etc/resolv.conf` says: the node's own, and a pod's by its `dnsPolicy` and `dnsConfig`.
//! The kubelet writes the pod's, and the cluster DNS follows its search list.

use std::fmt;
use std::net::IpAddr;

use crate::model::PodSpec;

/// What resolvers read, and upstream's validation allows.
const MAX_NAMESERVERS: usize = 3;
const MAX_SEARCHES: usize = 32;
const MAX_SEARCH_LINE_BYTES: usize = 2048;
/// Of one name; glibc 2.28 ends its program over a longer one.
const MAX_SEARCH_BYTES: usize = 253;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ResolvConf {
    pub nameservers: Vec<String>,
    /// Those of the node have no trailing dot. Those of a `dnsConfig` are as written.
    pub searches: Vec<String>,
    /// `ndots:5`
    pub options: Vec<String>,
}

/// What pods are told of the cluster's DNS.
#[derive(Debug, Clone, Copy)]
pub struct ClusterDns<'a> {
    /// None: pods that want the cluster's get the node's own.
    pub servers: &'a [IpAddr],
    /// `cluster.local`
    pub domain: &'a str,
}

/// True if the pod's `dnsPolicy` selects the cluster DNS.
pub fn uses_cluster_dns(spec: &PodSpec) -> bool {
    match spec.dns_policy.as_str() {
        "" | "ClusterFirst" => !spec.host_network,
        policy => policy == "ClusterFirstWithHostNet",
    }
}

impl ResolvConf {
    pub fn parse(text: &str) -> Self {
        let mut conf = Self::default();
        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => conf.nameservers.extend(words.next().map(Into::into)),
                // The last one counts.
                Some("search") => {
                    // systemd-resolved writes `search .`, which breaks lookups with musl.
                    let names = words.map(|name| name.strip_suffix('.').unwrap_or(name));
                    conf.searches = names.filter(|name| !name.is_empty()).map(Into::into).collect();
                }
                Some("options") => words.for_each(|option| conf.set_option(option.to_owned())),
                _ => {}
            }
        }
        conf
    }

    /// A pod's own, and in upstream's words what of it found no room.
    pub fn of_pod(
        spec: &PodSpec,
        namespace: &str,
        cluster: ClusterDns<'_>,
        host: &Self,
    ) -> (Self, Vec<String>) {
        let mut conf = match spec.dns_policy.as_str() {
            "None" => Self::default(),
            _ if uses_cluster_dns(spec) => Self::first(namespace, cluster, host),
            _ if spec.host_network => host.clone(),
            _ => host.reachable(cluster),
        };
        if let Some(config) = &spec.dns_config {
            conf.nameservers = unique(conf.nameservers.iter().chain(&config.nameservers));
            conf.searches = unique(conf.searches.iter().chain(&config.searches));
            for option in &config.options {
                conf.set_option(match option.value.as_deref() {
                    None | Some("") => option.name.clone(),
                    Some(value) => format!("{}:{value}", option.name),
                });
            }
        }
        let left_out = conf.fit();
        (conf, left_out)
    }

    /// Adds `name` or `name:value`, and removes an earlier option of that name.
    fn set_option(&mut self, option: String) {
        self.options.retain(|known| known.split(':').next() != option.split(':').next());
        self.options.push(option);
    }

    fn first(namespace: &str, cluster: ClusterDns<'_>, host: &Self) -> Self {
        let domain = cluster.domain;
        if cluster.servers.is_empty() {
            return host.clone();
        }
        let mut searches = match domain {
            "" => Vec::new(),
            _ => vec![format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.into()],
        };
        push_new(&mut searches, host.searches.iter().cloned());
        Self {
            nameservers: cluster.servers.iter().map(IpAddr::to_string).collect(),
            searches,
            options: vec!["ndots:5".into()],
        }
    }

    /// The node's own for a pod with a network of its own: a resolver at the node's loopback, as
    /// systemd's is, cannot be reached from there. The cluster's DNS asks it for the pod.
    fn reachable(&self, cluster: ClusterDns<'_>) -> Self {
        let local = |server: &String| server.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        if cluster.servers.is_empty() || !self.nameservers.iter().any(local) {
            return self.clone();
        }
        let mut conf = self.clone();
        conf.nameservers.retain(|server| !local(server));
        push_new(&mut conf.nameservers, cluster.servers.iter().map(IpAddr::to_string));
        conf
    }

    /// Leaves out what resolvers would not read, or would stumble over.
    fn fit(&mut self) -> Vec<String> {
        let mut left_out = Vec::new();
        if self.nameservers.len() > MAX_NAMESERVERS {
            self.nameservers.truncate(MAX_NAMESERVERS);
            let line = self.nameservers.join(" ");
            left_out.push(format!("Nameserver limits were exceeded, some nameservers have been omitted, the applied nameserver line is: {line}"));
        }
        let wanted = self.searches.len();
        self.searches.truncate(MAX_SEARCHES);
        self.searches.retain(|name| name.len() <= MAX_SEARCH_BYTES);
        let mut line_bytes = 0;
        self.searches.retain(|name| {
            line_bytes += name.len() + 1;
            line_bytes <= MAX_SEARCH_LINE_BYTES + 1
        });
        if self.searches.len() < wanted {
            let line = self.searches.join(" ");
            left_out.push(format!("Search Line limits were exceeded, some search paths have been omitted, the applied search line is: {line}"));
        }
        left_out
    }
}

/// As the file has it.
impl fmt::Display for ResolvConf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.searches.is_empty() {
            writeln!(f, "search {}", self.searches.join(" "))?;
        }
        for server in &self.nameservers {
            writeln!(f, "nameserver {server}")?;
        }
        if !self.options.is_empty() {
            writeln!(f, "options {}", self.options.join(" "))?;
        }
        Ok(())
    }
}

fn unique<'a>(items: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut list = Vec::new();
    push_new(&mut list, items.cloned());
    list
}

fn push_new(list: &mut Vec<String>, items: impl IntoIterator<Item = String>) {
    for item in items {
        if !list.contains(&item) {
            list.push(item);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const HOST: &str = "# comment\nnameserver 9.9.9.9\nsearch lan.\noptions edns0\n";

    fn of(spec: Value, host: &str) -> (String, Vec<String>) {
        let spec: PodSpec = serde_json::from_value(spec).expect("a pod's spec");
        let cluster = ClusterDns { servers: &[[10, 43, 0, 10].into()], domain: "cluster.local" };
        let (conf, left_out) = ResolvConf::of_pod(&spec, "shop", cluster, &ResolvConf::parse(host));
        (conf.to_string(), left_out)
    }

    #[test]
    fn every_policy() {
        let cluster = "search shop.svc.cluster.local svc.cluster.local cluster.local lan\n\
                       nameserver 10.43.0.10\noptions ndots:5\n";
        let own = "search lan\nnameserver 9.9.9.9\noptions edns0\n";
        for (spec, expected) in [
            (json!({}), cluster),
            (json!({"dnsPolicy": "ClusterFirst"}), cluster),
            (json!({"dnsPolicy": "ClusterFirst", "hostNetwork": true}), own),
            (json!({"dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true}), cluster),
            (json!({"dnsPolicy": "Default"}), own),
            (json!({"dnsPolicy": "None"}), ""),
        ] {
            assert_eq!(of(spec.clone(), HOST), (expected.to_owned(), Vec::new()), "{spec}");
        }
    }

    #[test]
    fn dns_config_adds_and_overrides() {
        let config = json!({
            "nameservers": ["1.1.1.1"], "searches": ["x.y.", "lan"],
            "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}],
        });
        let none = json!({"dnsPolicy": "None", "dnsConfig": config});
        let (text, _) = of(none, HOST);
        assert_eq!(text, "search x.y. lan\nnameserver 1.1.1.1\noptions ndots:2 edns0\n");
        let (text, _) = of(json!({"dnsConfig": config}), HOST);
        assert!(text.contains("cluster.local lan x.y.\nnameserver 10.43.0.10\nnameserver 1.1"));
        assert!(text.ends_with("options ndots:2 edns0\n"), "{text}");
    }

    #[test]
    fn the_nodes_root_search_domain_is_dropped() {
        let (text, _) = of(json!({}), "nameserver 127.0.0.53\nsearch .\n");
        assert!(
            text.starts_with("search shop.svc.cluster.local svc.cluster.local cluster.local\n")
        );
        let (text, _) = of(json!({"dnsPolicy": "None", "dnsConfig": {"searches": ["."]}}), "");
        assert_eq!(text, "search .\n");
    }

    #[test]
    fn options_accumulate_and_duplicates_are_dropped() {
        let host = "nameserver 9.9.9.9\nnameserver 9.9.9.9\nsearch old\nsearch lan lan.\n\
                    options ndots:1 rotate\noptions timeout:3 ndots:2\n";
        let config = json!({"options": [{"name": "edns0", "value": ""}]});
        let (text, _) = of(json!({"dnsPolicy": "Default", "dnsConfig": config}), host);
        assert_eq!(
            text,
            "search lan\nnameserver 9.9.9.9\noptions rotate timeout:3 ndots:2 edns0\n"
        );
    }

    #[test]
    fn a_resolver_at_the_nodes_loopback_is_asked_through_the_cluster_dns() {
        let host = "nameserver 127.0.0.53\nsearch lan\n";
        let (text, _) = of(json!({"dnsPolicy": "Default"}), host);
        assert_eq!(text, "search lan\nnameserver 10.43.0.10\n");
        let (text, _) = of(json!({"dnsPolicy": "Default", "hostNetwork": true}), host);
        assert!(text.contains("127.0.0.53"), "{text}");
    }

    #[test]
    fn what_resolvers_do_not_read_is_left_out_and_told() {
        let servers: Vec<String> = (1..=5).map(|n| format!("9.9.9.{n}")).collect();
        let searches: Vec<String> = (0..40).map(|n| format!("s{n}.{}", "a".repeat(50))).collect();
        let config = json!({"nameservers": servers, "searches": searches});
        let (text, left_out) = of(json!({"dnsPolicy": "None", "dnsConfig": config}), "");
        assert_eq!(text.matches("nameserver").count(), 3);
        let line = text.lines().next().expect("a line").strip_prefix("search ").expect("searches");
        assert!(line.len() <= 2048 && line.split(' ').count() == 32, "{line}");
        assert!(left_out[0].starts_with("Nameserver limits were exceeded"), "{left_out:?}");
        assert!(left_out[1].ends_with(line), "{left_out:?}");
        // Of longer ones fewer fit.
        let long: Vec<String> = (0..40).map(|n| format!("s{n}.{}", "a".repeat(60))).collect();
        let config = json!({"nameservers": ["9.9.9.9"], "searches": long});
        let (text, _) = of(json!({"dnsPolicy": "None", "dnsConfig": config}), "");
        let line = text.lines().next().expect("a line").strip_prefix("search ").expect("searches");
        assert_eq!((line.len() <= 2048, line.split(' ').count()), (true, 31));
        let config = json!({"searches": vec!["b".repeat(250); 1], "nameservers": ["9.9.9.9"]});
        let (text, _) = of(json!({"dnsPolicy": "None", "dnsConfig": config}), "");
        assert!(text.starts_with("search bbb"), "{text}");
    }
}
