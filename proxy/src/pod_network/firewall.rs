//! Reports a host firewall that blocks the traffic of pods: in the log, in an Event, and in an
//! annotation of the Node, which `skiff status` shows. skiff does not change the firewall.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use nix::sys::socket::SockaddrStorage;
use skiff_client::Api;
use skiff_cni::backend::Backend;
use skiff_kit::backoff::Backoff;
use skiff_kit::cidr::{Cidr, Ranges};
use skiff_proto::model::FIREWALL_WARNING;
use skiff_proto::phrases::released::FIREWALL_COMMANDS;
use tokio::time::sleep;

use super::conf::BRIDGE;
use crate::diagnose::cluster_dns::{self, Redirect};
use crate::diagnose::firewall::{self, Finding, FirewallError, Firewalls, Uplink};
use crate::kernel::monitor::Monitor;
use crate::node_warning::NodeWarning;

const WARNING: NodeWarning =
    NodeWarning { annotation: FIREWALL_WARNING, event_reason: "FirewallBlocksPods" };

/// A firewall loads its rules in many transactions. This also limits how often they are read.
const SETTLE: Duration = Duration::from_secs(2);
/// While traffic is blocked. The Node may be recreated, and the proxy's own rules are not notified.
const RECHECK_BLOCKED: Duration = Duration::from_secs(60);
/// iptables-legacy sends no notifications.
const RECHECK_LEGACY: Duration = Duration::from_secs(300);

/// The traffic that a firewall must allow on this node.
#[derive(Debug, Clone)]
pub struct Config {
    pub cluster_cidr: Ranges,
    pub backend: Backend,
    pub node_ips: Vec<IpAddr>,
    /// Where this node serves the cluster's DNS.
    pub dns: Vec<IpAddr>,
    pub api_port: Option<u16>,
    /// Whether the Service proxy may write its rules with iptables.
    pub may_use_iptables: bool,
}

/// The host's firewalls and the node's network, for each IP family of the cluster. It blocks.
pub fn read(config: &Config) -> Result<Vec<(Firewalls, firewall::Node)>, FirewallError> {
    let of_family = |cluster_cidr: Cidr| {
        let is_ipv4 = cluster_cidr.is_ipv4();
        let pick = |ips: &[IpAddr]| ips.iter().copied().find(|ip| ip.is_ipv4() == is_ipv4);
        let node = firewall::Node {
            cluster_cidr,
            bridge: BRIDGE.into(),
            backend: config.backend,
            dns: pick(&config.dns),
            dns_uses_dnat: pick(&config.dns).and_then(cluster_dns::redirect)
                == Some(Redirect::Dnat),
            api_port: config.api_port,
            uplink: pick(&config.node_ips).filter(|ip| !ip.is_loopback()).and_then(uplink),
        };
        Ok((Firewalls::read(is_ipv4, config.may_use_iptables)?, node))
    };
    config.cluster_cidr.iter().map(of_family).collect()
}

fn uplink(address: IpAddr) -> Option<Uplink> {
    let ip = |socket: SockaddrStorage| {
        let ipv4 = socket.as_sockaddr_in().map(|socket| IpAddr::from(socket.ip()));
        ipv4.or_else(|| socket.as_sockaddr_in6().map(|socket| IpAddr::from(socket.ip())))
    };
    let mut interfaces = nix::ifaddrs::getifaddrs().ok()?;
    let found = interfaces.find(|found| found.address.and_then(ip) == Some(address))?;
    let prefix = match ip(found.netmask?)? {
        IpAddr::V4(mask) => mask.to_bits().count_ones(),
        IpAddr::V6(mask) => mask.to_bits().count_ones(),
    };
    let network = Cidr::containing(address, u8::try_from(prefix).ok()?)?;
    Some(Uplink { interface: found.interface_name, address, network })
}

/// `ufw blocks DNS queries from pods, traffic between pods`
pub fn summary(finding: &Finding) -> String {
    let verb = if finding.certain { "blocks" } else { "may block" };
    format!("{} {verb} {}", finding.firewall, finding.traffic.join(", "))
}

/// `None` unless some traffic is certain to be blocked. It blocks.
pub fn warning(config: &Config) -> Result<Option<String>, FirewallError> {
    let families = read(config)?;
    let findings = families.iter().flat_map(|(firewalls, node)| firewalls.pod_traffic(node));
    let warnings: Vec<String> = findings
        .filter(|finding| finding.certain)
        .map(|finding| {
            format!("{}. {FIREWALL_COMMANDS}: {}", summary(&finding), finding.commands.join(" && "))
        })
        .collect();
    Ok((!warnings.is_empty()).then(|| warnings.join("; ")))
}

/// Runs until it is dropped.
pub(super) async fn watch(api: Arc<dyn Api>, config: Arc<super::Config>) {
    let mut monitor = firewall::monitor()
        .inspect_err(|error| tracing::warn!("cannot watch the host's firewall: {error}"))
        .ok();
    let mut backoff = Backoff::new(SETTLE, RECHECK_BLOCKED);
    let (mut current, mut last_error) = (None, None);
    loop {
        sleep(SETTLE).await;
        if let Some(monitor) = &mut monitor {
            monitor.catch_up();
        }
        let own = config.clone();
        let checked = tokio::task::spawn_blocking(move || warning(&own.firewall)).await;
        match checked.map_err(anyhow::Error::from).and_then(|checked| Ok(checked?)) {
            Ok(found) if found == current => {}
            Ok(found) => {
                match &found {
                    Some(warning) => tracing::warn!("{warning}"),
                    None => tracing::info!("the host's firewall no longer blocks pod traffic"),
                }
                current = found;
            }
            Err(error) => {
                let error = error.to_string();
                if last_error.as_ref() != Some(&error) {
                    tracing::warn!("cannot check the host's firewall: {error}");
                }
                last_error = Some(error);
            }
        }
        let retry = match WARNING.publish(&api, &config.node_name, current.as_ref()).await {
            Ok(()) => {
                backoff.reset();
                current.is_some().then_some(RECHECK_BLOCKED)
            }
            Err(status) => {
                tracing::debug!("cannot update the Node's firewall annotation: {status}");
                Some(backoff.next())
            }
        };
        let interval = retry.or(firewall::uses_legacy_iptables().then_some(RECHECK_LEGACY));
        tokio::select! {
            () = changed(&mut monitor) => {}
            () = sleep(interval.unwrap_or(Duration::MAX)) => {}
        }
    }
}

async fn changed(monitor: &mut Option<Monitor>) {
    if let Some(subscribed) = monitor {
        let Err(error) = subscribed.disturbed().await else { return };
        tracing::warn!("stopped watching the host's firewall: {error}");
        *monitor = None;
    }
    std::future::pending().await
}
