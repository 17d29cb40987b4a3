//! What an administrator can say, in the ConfigMap `kube-system/skiff-dns`. Its keys are those of
//! kube-dns and NodeLocal DNSCache where the meaning is the same:
//!
//! ```yaml
//! data:
//!   upstreamNameservers: '["9.9.9.9", "tls://1.1.1.1#cloudflare-dns.com"]'   # else the host's
//!   stubDomains: '{"corp.example": ["10.0.0.53"]}'
//!   hosts: |                                                                 # as /etc/hosts
//!     192.0.2.7 db.example db
//! ```

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::directory::Hosts;
use crate::forward::Server;
use crate::wire::Name;
use crate::zone::{Node, Zone};

/// For one domain.
const MAX_SERVERS: usize = 16;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// None: the host's.
    pub upstreams: Vec<Server>,
    pub domains: Vec<(Name, Vec<Server>)>,
    pub hosts: Hosts,
    /// Addresses in `hosts` that have no name.
    unnamed: Vec<IpAddr>,
}

impl Settings {
    /// Every fault at once.
    pub fn read(data: &BTreeMap<String, String>) -> Result<Self, Vec<String>> {
        let (mut settings, mut faults) = (Self::default(), Vec::new());
        for (key, value) in data {
            match key.as_str() {
                "upstreamNameservers" => match serde_json::from_str::<Vec<String>>(value) {
                    Ok(servers) => settings.upstreams = read_servers(key, &servers, &mut faults),
                    Err(error) => {
                        faults.push(format!("{key} is not a JSON list of servers: {error}"))
                    }
                },
                "stubDomains" => settings.domains = read_domains(key, value, &mut faults),
                "hosts" => settings.hosts = read_hosts(value, &mut settings.unnamed, &mut faults),
                _ => faults
                    .push(format!("{key} is not one of upstreamNameservers, stubDomains, hosts")),
            }
        }
        if faults.is_empty() { Ok(settings) } else { Err(faults) }
    }

    /// Describes the entries that are well-formed, but can never match a query.
    pub fn ineffective_entries(&self, zone: &Zone) -> Vec<String> {
        let check = |key: &str, name: &Name, allows_wildcard: bool| {
            let is_wildcard = allows_wildcard && name.labels() > 1 && name.label(0) == b"*";
            let mut labels = usize::from(is_wildcard)..name.labels();
            let why = if labels.any(|label| name.label(label).contains(&b'*')) {
                "has an unsupported wildcard"
            } else if !matches!(zone.find(name), Node::Foreign) {
                "is in the cluster's own zone"
            } else {
                return None;
            };
            Some(format!("{key}: {name} {why}"))
        };
        let hosts = self.hosts.keys().filter_map(|name| Name::read(name, 0));
        let mut entries: Vec<String> =
            hosts.filter_map(|(name, _)| check("hosts", &name, true)).collect();
        entries.extend(self.unnamed.iter().map(|address| format!("hosts: {address} has no name")));
        entries
            .extend(self.domains.iter().filter_map(|(name, _)| check("stubDomains", name, false)));
        entries.sort();
        entries
    }
}

fn read_servers(place: &str, texts: &[String], faults: &mut Vec<String>) -> Vec<Server> {
    if texts.is_empty() || texts.len() > MAX_SERVERS {
        faults.push(format!("{place} must have from 1 to {MAX_SERVERS} servers"));
    }
    let mut servers = Vec::new();
    for text in texts.iter().take(MAX_SERVERS) {
        match text.parse() {
            Ok(server) => servers.push(server),
            Err(why) => faults.push(format!("{place}: {why}")),
        }
    }
    servers
}

fn read_domains(key: &str, value: &str, faults: &mut Vec<String>) -> Vec<(Name, Vec<Server>)> {
    let domains: BTreeMap<String, Vec<String>> = match serde_json::from_str(value) {
        Ok(domains) => domains,
        Err(error) => {
            faults
                .push(format!("{key} is not a JSON object of domains and their servers: {error}"));
            return Vec::new();
        }
    };
    let mut read = Vec::new();
    for (domain, servers) in domains {
        match Name::from_text(&domain).filter(|name| name.labels() > 0) {
            Some(name) => {
                read.push((name, read_servers(&format!("{key} {domain}"), &servers, faults)));
            }
            None => faults.push(format!("{key}: {domain:?} is not a valid domain")),
        }
    }
    read
}

fn read_hosts(text: &str, unnamed: &mut Vec<IpAddr>, faults: &mut Vec<String>) -> Hosts {
    let mut hosts = Hosts::new();
    for line in text.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let Some(first) = words.next() else { continue };
        let Ok(address) = first.parse::<IpAddr>() else {
            faults.push(format!("hosts: {first:?} is not a valid IP address"));
            continue;
        };
        if words.clone().next().is_none() {
            unnamed.push(address);
        }
        for word in words {
            match Name::from_text(word) {
                Some(name) => hosts.entry(name.as_bytes().into()).or_default().push(address),
                None => faults.push(format!("hosts: {word:?} is not a valid host name")),
            }
        }
    }
    hosts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(data: &[(&str, &str)]) -> Result<Settings, Vec<String>> {
        Settings::read(&data.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect())
    }

    #[test]
    fn all_keys() {
        let settings = read(&[
            ("upstreamNameservers", r#"["9.9.9.9"]"#),
            ("stubDomains", r#"{"Corp.Example": ["10.0.0.53:5353", "tcp://10.0.0.54"]}"#),
            ("hosts", "# comment\n192.0.2.7 db.example db # the old one\n\nfd00::7\tdb\n"),
        ])
        .expect("reads");
        assert_eq!(settings.upstreams.len(), 1);
        assert_eq!(settings.domains[0].0.to_string(), "corp.example.");
        assert_eq!(settings.domains[0].1.len(), 2);
        assert_eq!(settings.hosts[&b"\x02db\x00"[..]].len(), 2);
        assert_eq!(read(&[]), Ok(Settings::default()));
    }

    #[test]
    fn every_fault_in_words() {
        let faults = read(&[
            ("upstreamNameservers", r#"["resolver.example"]"#),
            ("stubDomains", r#"{"a..b": ["9.9.9.9"], "c": []}"#),
            ("hosts", "db 192.0.2.7"),
            ("cache", "30"),
        ])
        .expect_err("has faults");
        assert_eq!(faults.len(), 5, "{faults:#?}");
        assert!(faults[0].starts_with("cache is not one of"), "{faults:#?}");
        assert!(read(&[("stubDomains", "[]")]).is_err());
    }
}
