//! What the DNS server is told.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use skiff_handover::Handover;
use skiff_kit::cidr::{self, IpNet};
use tokio::sync::watch;

use crate::error::DnsError;
use crate::failed_lookups::FailedLookups;
use crate::wire::Name;

/// More only wait for each other.
const MAX_THREADS: usize = 64;

#[derive(Debug, Clone)]
pub struct Config {
    /// Where it answers, by UDP and TCP: the cluster DNS address, port 53.
    pub listen: Vec<SocketAddr>,
    /// Whether to add these addresses to the host, and to get the queries for their port 53 through rules.
    pub own_addresses: bool,
    /// `cluster.local`
    pub domain: String,
    pub node_name: String,
    /// Ranges of pods and services: nobody outside knows whose their addresses are.
    pub cluster_cidrs: Vec<String>,
    /// Names the host's resolvers.
    pub resolv_conf: PathBuf,
    /// Names that resolve without a ConfigMap. Its `hosts` can replace them.
    pub hosts: Vec<(String, IpAddr)>,
    /// Each with a socket of its own.
    pub threads: usize,
    /// Of answers that others gave.
    pub cache_bytes: usize,
    /// Provides the listening sockets, and says how to stop.
    pub handover: Handover,
    /// The cause and the remedy while the server cannot do its job.
    pub problem: watch::Sender<Option<String>>,
    pub failed_lookups: FailedLookups,
}

impl Config {
    /// The usual values.
    pub fn new(listen: SocketAddr, node_name: &str) -> Self {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            listen: vec![listen],
            own_addresses: true,
            domain: "cluster.local".into(),
            node_name: node_name.into(),
            cluster_cidrs: Vec::new(),
            resolv_conf: "/etc/resolv.conf".into(),
            hosts: Vec::new(),
            // A core answers more than a node's pods ask; the second is for when it is busy.
            threads: cores.min(2),
            cache_bytes: 4 << 20,
            handover: Handover::default(),
            problem: watch::Sender::new(None),
            failed_lookups: FailedLookups::default(),
        }
    }

    /// The domain and the ranges. Reports every fault at once.
    pub fn read(&self) -> Result<(Name, Vec<IpNet>), DnsError> {
        let mut faults = Vec::new();
        let domain = Name::from_text(&self.domain).filter(|name| name.labels() > 0);
        if domain.is_none() {
            faults.push(format!(
                "domain {:?} is not a domain name such as cluster.local",
                self.domain
            ));
        }
        let mut ranges = Vec::new();
        for text in &self.cluster_cidrs {
            match cidr::parse(text) {
                Ok(range) => ranges.push(range),
                Err(_) => faults.push(format!("{text:?} is not a CIDR such as 10.42.0.0/16")),
            }
        }
        if self.listen.is_empty() {
            faults.push("no listen address is set".to_owned());
        }
        if !(1..=MAX_THREADS).contains(&self.threads) {
            faults.push(format!("threads must be from 1 to {MAX_THREADS}, not {}", self.threads));
        }
        match domain {
            Some(domain) if faults.is_empty() => Ok((domain, ranges)),
            _ => Err(DnsError::Config(faults)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_fault_is_told_at_once() {
        let mut config = Config::new(([127, 0, 0, 1], 53).into(), "n1");
        config.cluster_cidrs = vec!["10.42.0.0/16".into()];
        assert!(config.read().is_ok());
        config.domain = "a..b".into();
        config.cluster_cidrs.push("10.43.0.0".into());
        config.threads = 0;
        let Err(DnsError::Config(faults)) = config.read() else { panic!("it was taken") };
        assert_eq!(faults.len(), 3, "{faults:#?}");
    }
}
