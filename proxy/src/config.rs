//! What the proxy is told about its node and its cluster.

use std::net::{IpAddr, SocketAddr};

use skiff_handover::Handover;
use tokio::sync::watch;

use crate::error::ProxyError;
use crate::model::builtins::Builtins;
use crate::model::counters::Counters;
use crate::model::mode::{Mode, Scheduler};
use crate::model::reserved::Reserved;
use crate::model::settings::{Family, Settings};
use crate::model::status::{Source, Status};

/// The proxy's configuration.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where pods have their addresses: one prefix, or one of each family with a comma between.
    pub cluster_cidr: String,
    /// The node's own address: told in the log here; modes that bind service addresses need it.
    pub node_ip: IpAddr,
    /// That of the other address family.
    pub other_node_ip: Option<IpAddr>,
    /// The node's name, as EndpointSlices give it in `nodeName`.
    pub node_name: String,
    pub mode: Mode,
    pub ipvs_scheduler: Scheduler,
    /// Prefixes of the node's addresses that serve node ports; empty: all of them.
    pub node_port_addresses: Vec<String>,
    /// Whether node ports answer on 127.0.0.1 too, as kube-proxy's iptables mode does. It takes the sysctl
    /// `route_localnet`, and a rule that keeps others on the wire from using it.
    pub localhost_node_ports: bool,
    /// The conntrack table holds at least this many entries for each CPU core. With 0 it keeps its size.
    pub conntrack_max_per_core: u32,
    /// Where programs of the node listen, by TCP: no Service may take these from it.
    pub listening: Vec<SocketAddr>,
    /// Where to serve kube-proxy's health checks.
    pub health_addresses: Vec<SocketAddr>,
    /// Where to serve kube-proxy's metrics.
    pub metrics_addresses: Vec<SocketAddr>,
    /// This node's DNS server and ingress, which network policies match as pods.
    pub builtins: Builtins,
    /// Where somebody asks how many connections there were.
    pub counters: Counters,
    /// Provides the listening sockets, and reports when this process retires.
    pub handover: Handover,
    /// Why the Service rules cannot be written or a load balancer address cannot be announced.
    pub problem: watch::Sender<Option<String>>,
    /// Connects the proxy and the announcer. Pass clones of one `Config` to both.
    pub status: Status,
}

impl Config {
    pub fn new(cluster_cidr: &str, node_ip: IpAddr, node_name: &str) -> Config {
        Config {
            cluster_cidr: cluster_cidr.to_owned(),
            node_ip,
            other_node_ip: None,
            node_name: node_name.to_owned(),
            mode: Mode::default(),
            ipvs_scheduler: Scheduler::default(),
            node_port_addresses: Vec::new(),
            localhost_node_ports: true,
            conntrack_max_per_core: 32_768,
            listening: Vec::new(),
            health_addresses: Vec::new(),
            metrics_addresses: Vec::new(),
            builtins: Builtins::default(),
            counters: Counters::default(),
            handover: Handover::default(),
            problem: watch::Sender::default(),
            status: Status::default(),
        }
    }

    pub(crate) fn report(&self, source: Source, problem: Option<&str>) {
        self.status.report(&self.problem, source, problem);
    }

    pub fn node_ips(&self) -> impl Iterator<Item = IpAddr> + use<> {
        [Some(self.node_ip), self.other_node_ip].into_iter().flatten()
    }

    /// Reports every fault at once.
    pub fn validate(&self) -> Result<(), ProxyError> {
        self.settings().map(|_| ())
    }

    /// What each address family is rendered with; a family without a cluster prefix has no rules.
    pub fn settings(&self) -> Result<Vec<Settings>, ProxyError> {
        let mut faults = Vec::new();
        let mut settings: Vec<Settings> = Vec::new();
        for cidr in self.cluster_cidr.split(',').map(str::trim) {
            let Some(family) = family_of(cidr) else {
                faults.push(format!("cluster-cidr: {cidr:?} is not a CIDR such as 10.42.0.0/16"));
                continue;
            };
            if settings.iter().any(|known| known.family == family) {
                faults.push(format!("cluster-cidr: {cidr} is a second CIDR of the same IP family"));
                continue;
            }
            settings.push(Settings {
                family,
                cluster_cidr: cidr.to_owned(),
                node_port_cidrs: Vec::new(),
                localhost_node_ports: self.localhost_node_ports
                    && family == Family::Ipv4
                    && self.mode != Mode::Ipvs,
                reserved: Reserved {
                    listening: self.listening.clone(),
                    node_addresses: self.node_ips().collect(),
                },
            });
        }
        for cidr in &self.node_port_addresses {
            match family_of(cidr) {
                None => faults.push(format!("node-port-addresses: {cidr:?} is not a CIDR")),
                Some(family) => {
                    let of_family = settings.iter_mut().filter(|known| known.family == family);
                    of_family.for_each(|known| known.node_port_cidrs.push(cidr.clone()));
                }
            }
        }
        if self.node_name.is_empty() {
            faults.push("node-name is empty".to_owned());
        }
        if faults.is_empty() { Ok(settings) } else { Err(ProxyError::BadConfig(faults)) }
    }
}

fn family_of(cidr: &str) -> Option<Family> {
    let net = skiff_kit::cidr::parse(cidr).ok()?;
    Some(if net.addr().is_ipv4() { Family::Ipv4 } else { Family::Ipv6 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_families() {
        let config = Config::new("10.42.0.0/16, fd42::/56", "192.0.2.1".parse().unwrap(), "n1");
        let families: Vec<Family> = config.settings().unwrap().iter().map(|s| s.family).collect();
        assert_eq!(families, [Family::Ipv4, Family::Ipv6]);
    }

    #[test]
    fn every_fault_is_named_at_once() {
        let mut config = Config::new("10.42.0.0", "192.0.2.1".parse().unwrap(), "");
        config.node_port_addresses = vec!["x".into()];
        let Err(ProxyError::BadConfig(faults)) = config.validate() else { panic!("accepted") };
        assert_eq!(faults.len(), 3, "{faults:#?}");
    }

    #[test]
    fn modes() {
        for mode in Mode::ALL {
            assert_eq!(mode.to_string().parse(), Ok(mode));
        }
        assert!("ebpf".parse::<Mode>().is_err_and(|words| words.contains("nftables")));
    }
}
