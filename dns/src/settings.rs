//! What an administrator can say, in the ConfigMap `kube-system/skiff-dns`. Its keys are those of
//! kube-dns and NodeLocal DNSCache where the meaning is the same:
//!
//! ```yaml
//! data:
//!   upstreamNameservers: '["9.9.9.9", "tls://1.1.1.1#cloudflare-dns.com"]'   # else the host's
//!   stubDomains: '{"corp.example": ["10.0.0.53"]}'
//!   hosts: |                                                                 # as /etc/hosts
//!     192.0.2.7 db.example db
//!   rewrites: |
//!     shop.example web.shop.svc.cluster.local
//! ```

use std::collections::BTreeMap;
use std::net::IpAddr;

use crate::directory::{Directory, Hosts};
use crate::forward::Server;
use crate::resolver::MAX_ALIASES;
use crate::rewrite::Rewrites;
use crate::wire::Name;
use crate::zone::Node;

/// For one domain.
const MAX_SERVERS: usize = 16;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Settings {
    /// None: the host's.
    pub upstreams: Vec<Server>,
    pub domains: Vec<(Name, Vec<Server>)>,
    hosts: Hosts,
    rewrites: Rewrites,
    /// Descriptions of the entries that were left out.
    ignored: Vec<String>,
}

impl Settings {
    /// Every fault at once.
    pub fn read(data: &BTreeMap<String, String>) -> Result<Self, Vec<String>> {
        let (mut settings, mut faults) = (Self::default(), Vec::new());
        for (key, value) in data {
            // The value may come from a file, with a byte order mark and any line endings.
            let value = &value.trim_start_matches('\u{feff}').replace('\r', "\n");
            match key.as_str() {
                "upstreamNameservers" => match serde_json::from_str::<Vec<String>>(value) {
                    Ok(servers) => settings.upstreams = read_servers(key, &servers, &mut faults),
                    Err(error) => {
                        faults.push(format!("{key} is not a JSON list of servers: {error}"))
                    }
                },
                "stubDomains" => {
                    settings.domains = read_domains(key, value, &mut settings.ignored, &mut faults)
                }
                "hosts" => settings.hosts = read_hosts(value, &mut settings.ignored, &mut faults),
                "rewrites" => {
                    settings.rewrites = read_rewrites(value, &mut settings.ignored, &mut faults)
                }
                _ => faults.push(format!(
                    "{key} is not one of upstreamNameservers, stubDomains, hosts, rewrites"
                )),
            }
        }
        if faults.is_empty() { Ok(settings) } else { Err(faults) }
    }

    /// Puts the hosts and rewrites into effect, and describes the entries that are well-formed but
    /// can never answer a query.
    pub fn install(&self, directory: &mut Directory) -> Vec<String> {
        directory.hosts.clone_from(&directory.default_hosts);
        directory.hosts.extend(self.hosts.clone());
        directory.rewrites.clone_from(&self.rewrites);
        let check = |key: &str, name: &Name, allows_wildcard: bool| {
            let mut labels = usize::from(allows_wildcard && is_wildcard(name))..name.labels();
            let why = if labels.any(|label| name.label(label).contains(&b'*')) {
                "has an unsupported wildcard"
            } else if !matches!(directory.zone.find(name), Node::Foreign) {
                "is in the cluster's own zone"
            } else {
                return None;
            };
            Some(format!("{key}: {name} {why}"))
        };
        let check_rewrite = |name: Name| {
            check("rewrites", &name, true).or_else(|| {
                Some(format!("rewrites: {name} {}", rewrite_problem(directory, &name)?))
            })
        };
        let name = |bytes: &[u8]| Name::read(bytes, 0).map(|(name, _)| name);
        let mut entries = self.ignored.clone();
        entries.extend(self.hosts.keys().filter_map(|host| check("hosts", &name(host)?, true)));
        entries.extend(self.rewrites.keys().filter_map(|alias| check_rewrite(name(alias)?)));
        entries
            .extend(self.domains.iter().filter_map(|(name, _)| check("stubDomains", name, false)));
        entries.sort();
        entries
    }
}

fn is_wildcard(name: &Name) -> bool {
    name.labels() > 1 && name.label(0) == b"*"
}

/// Why a query for the name of a rewrite does not reach the rewrite's target.
fn rewrite_problem(directory: &Directory, alias: &Name) -> Option<&'static str> {
    if directory.hosts.contains_key(alias.as_bytes()) {
        return Some("is also in hosts");
    }
    if directory.rewrites.get(alias.as_bytes()).is_some_and(|to| **to == *alias.as_bytes()) {
        return Some("is its own target");
    }
    let mut name = alias.clone();
    for _ in 0..MAX_ALIASES {
        let Node::Alias(target) = directory.find(&name) else { return None };
        let Some((next, _)) = Name::read(&target, 0) else { break };
        name = next;
    }
    Some("leads to a loop or too long a chain of rewrites")
}

fn read_rewrites(text: &str, ignored: &mut Vec<String>, faults: &mut Vec<String>) -> Rewrites {
    let mut rewrites = Rewrites::new();
    for line in text.lines() {
        let words = line.split('#').next().unwrap_or_default().split_whitespace();
        let names: Vec<Option<Name>> =
            words.map(|word| Name::from_text(word).filter(|name| name.labels() > 0)).collect();
        let (name, target) = match &names[..] {
            [] => continue,
            [Some(name), Some(target)] => (name, target),
            _ => {
                faults.push(format!("rewrites: {line:?} is not a name followed by its target"));
                continue;
            }
        };
        let mut labels = usize::from(is_wildcard(name) && is_wildcard(target))..target.labels();
        if labels.any(|label| target.label(label).contains(&b'*')) {
            ignored.push(format!("rewrites: the target of {name} has an unsupported wildcard"));
        } else if rewrites.contains_key(name.as_bytes()) {
            ignored.push(format!("rewrites: {name} has a second target, {target}"));
        } else {
            rewrites.insert(name.as_bytes().into(), target.as_bytes().into());
        }
    }
    rewrites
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

fn read_domains(
    key: &str,
    value: &str,
    ignored: &mut Vec<String>,
    faults: &mut Vec<String>,
) -> Vec<(Name, Vec<Server>)> {
    let domains: BTreeMap<String, Vec<String>> = match serde_json::from_str(value) {
        Ok(domains) => domains,
        Err(error) => {
            faults
                .push(format!("{key} is not a JSON object of domains and their servers: {error}"));
            return Vec::new();
        }
    };
    let mut read: Vec<(Name, Vec<Server>)> = Vec::new();
    for (domain, servers) in domains {
        match Name::from_text(&domain).filter(|name| name.labels() > 0) {
            Some(name) => {
                // Names that differ in case or in a final dot are the same domain.
                if read.iter().any(|(known, _)| *known == name) {
                    ignored.push(format!(
                        "{key}: {name} is listed twice, and only {domain:?} is used"
                    ));
                }
                read.push((name, read_servers(&format!("{key} {domain}"), &servers, faults)));
            }
            None => faults.push(format!("{key}: {domain:?} is not a valid domain")),
        }
    }
    read
}

fn read_hosts(text: &str, ignored: &mut Vec<String>, faults: &mut Vec<String>) -> Hosts {
    let mut hosts = Hosts::new();
    for line in text.lines() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let Some(first) = words.next() else { continue };
        let Ok(address) = first.parse::<IpAddr>() else {
            faults.push(format!("hosts: {first:?} is not a valid IP address"));
            continue;
        };
        if words.clone().next().is_none() {
            ignored.push(format!("hosts: {address} has no name"));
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
    use crate::zone::Zone;

    fn read(data: &[(&str, &str)]) -> Result<Settings, Vec<String>> {
        Settings::read(&data.iter().map(|(k, v)| ((*k).into(), (*v).into())).collect())
    }

    #[test]
    fn all_keys() {
        let settings = read(&[
            ("upstreamNameservers", r#"["9.9.9.9"]"#),
            ("stubDomains", r#"{"Corp.Example": ["10.0.0.53:5353", "tcp://10.0.0.54"]}"#),
            ("hosts", "\u{feff}# comment\r\n192.0.2.7 db.example db # the old one\rfd00::7\tdb\n"),
        ])
        .expect("reads");
        assert_eq!(settings.upstreams.len(), 1);
        assert_eq!(settings.domains[0].0.to_string(), "corp.example.");
        assert_eq!(settings.domains[0].1.len(), 2);
        assert_eq!(settings.hosts[&b"\x02db\x00"[..]].len(), 2);
        assert_eq!(read(&[]), Ok(Settings::default()));
    }

    #[test]
    fn rewrites_that_cannot_work_are_reported() {
        let rewrites = "a.test b.test\nb.test a.test\nself.test self.test\nhost.test c.test\n\
                        twice.test c.test\nTwice.test d.test\none.test *.c.test\n\
                        x.cluster.local c.test\n*.fine.test lb.fine.test # not a loop";
        let domains = r#"{"corp.test": ["192.0.2.1"], "corp.test.": ["192.0.2.2"]}"#;
        let data =
            [("rewrites", rewrites), ("hosts", "192.0.2.1 host.test"), ("stubDomains", domains)];
        let domain = Name::from_text("cluster.local").expect("a name");
        let mut directory = Directory::new(Zone::new(domain, Vec::new(), Vec::new(), 0));
        let expected = [
            "rewrites: a.test. leads to a loop or too long a chain of rewrites",
            "rewrites: b.test. leads to a loop or too long a chain of rewrites",
            "rewrites: host.test. is also in hosts",
            "rewrites: self.test. is its own target",
            "rewrites: the target of one.test. has an unsupported wildcard",
            "rewrites: twice.test. has a second target, d.test.",
            "rewrites: x.cluster.local. is in the cluster's own zone",
            r#"stubDomains: corp.test. is listed twice, and only "corp.test." is used"#,
        ];
        assert_eq!(read(&data).expect("valid").install(&mut directory), expected);
        for line in ["a.test", "rewrite name a.test b.test", "a..test b.test", "a.test ."] {
            assert!(read(&[("rewrites", line)]).is_err(), "{line}");
        }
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
