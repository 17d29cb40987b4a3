//! The configuration of a component that runs as its own process. Only that component's is built.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::Context;
use skiff_client::election;

use super::ports::HEALTH_PORTS;
use super::roles::{Client, Health};
use super::{
    Common, Components, Faults, ServerArgs, autoscaling, checked, controllers, ingress, kubelet,
    network,
};

pub struct Standalone {
    pub name: &'static str,
    /// The user for which its kubeconfig should be issued.
    pub user: &'static str,
    pub health: SocketAddr,
    pub election: Option<election::Config>,
    pub components: Components,
    /// `None` for the scheduler, which uses nothing of its host.
    pub common: Option<Arc<Common>>,
}

impl Standalone {
    pub fn new(role: Client) -> anyhow::Result<Self> {
        let of = |name, user, health: &Health| {
            let port = HEALTH_PORTS.iter().find(|(component, _)| *component == name);
            let (_, port) = *port.context("this component has no health port")?;
            let health = health.health_address.unwrap_or((Ipv4Addr::LOCALHOST, port).into());
            let components = Components::default();
            anyhow::Ok(Self { name, user, health, election: None, components, common: None })
        };
        match role {
            Client::Scheduler(flags) => Ok(Self {
                election: flags.elect.config()?,
                components: Components {
                    scheduler: Some(Default::default()),
                    ..Default::default()
                },
                ..of("scheduler", "system:kube-scheduler", &flags.health)?
            }),
            Client::Controllers(flags) => {
                let role = of("controllers", "system:kube-controller-manager", &flags.health)?;
                let role = Self { election: flags.elect.config()?, ..role };
                let selected = flags.controllers.clone().unwrap_or_default();
                role.with(flags.server(), |own, args, common, faults| {
                    let config = own.controllers.insert(controllers::config(args, common, faults));
                    config.controllers = selected;
                    own.autoscaler = autoscaling::checked(&args.groups, faults);
                })
            }
            Client::Kubelet(flags) => {
                let role = of("kubelet", "system:node:NAME", &flags.health)?;
                role.with(flags.server(), |own, args, common, faults| {
                    let kubelet = own.kubelet.insert(kubelet::config(&args.pods, common, faults));
                    // `--health-address` has the same default port.
                    kubelet.health_port = args.pods.kubelet_health_port.and(kubelet.health_port);
                    own.pod_network = network::pod_network(&args.pods, common);
                    // A pod waits for its NetworkPolicies, so the process that starts it enforces them.
                    let policy = network::policy(&args.pods, common, faults);
                    own.network_policy = common.enabled.network_policy.then_some(policy);
                })
            }
            Client::Proxy(flags) => {
                let role = of("proxy", "system:kube-proxy", &flags.health)?;
                role.with(flags.server(), |own, args, common, faults| {
                    let proxy = own.proxy.insert(network::proxy(&args.rules, common, faults));
                    // `--health-address` has the same default port.
                    proxy.health_addresses.retain(|_| args.rules.proxy_health_address.is_some());
                })
            }
            Client::Ingress(flags) => {
                let mut role = of("ingress", "system:ingress", &flags.health)?;
                let published = flags.publish_status_address.clone();
                if !published.is_empty() {
                    role.election = Some(election::Config::new("skiff-ingress", identity()?));
                }
                role.with(flags.server(), |own, _, common, _| {
                    let config = &mut own.ingress.insert(ingress::config(common)).config;
                    config.node_addresses = published;
                    config.reserved_ports =
                        ingress::reserved_ports(common, &HEALTH_PORTS.map(|(_, port)| port));
                })
            }
            Client::Dns(flags) => {
                let role = of("dns", "system:dns", &flags.health)?;
                role.with(flags.server(), |own, _, common, _| own.dns = network::dns(common))
            }
        }
    }

    fn with(
        mut self,
        mut args: ServerArgs,
        build: impl FnOnce(&mut Components, &ServerArgs, &Common, &mut Faults),
    ) -> anyhow::Result<Self> {
        args.disable.retain(|name| name != self.name);
        checked(&args, false, |common, faults| {
            build(&mut self.components, &args, &common, faults);
            Self { common: Some(common), ..self }
        })
    }
}

/// As client-go names a candidate: the host, and what no other start has.
pub(super) fn identity() -> anyhow::Result<String> {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    Ok(format!("{}_{}", host.trim(), skiff_kit::tls::random_text(12)?))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::command::{Cli, Command};
    use crate::config::roles::Role;

    fn parsed(line: &str) -> anyhow::Result<Standalone> {
        let cli = Cli::try_parse_from(line.split(' ')).expect("parses");
        let Command::Role(Role::Client(role)) = cli.command else { panic!("{line} is no role") };
        Standalone::new(role)
    }

    fn names(components: &Components) -> Vec<&'static str> {
        let all = [
            ("controllers", components.controllers.is_some()),
            ("scheduler", components.scheduler.is_some()),
            ("kubelet", components.kubelet.is_some()),
            ("network-policy", components.network_policy.is_some()),
            ("pod-network", components.pod_network.is_some()),
            ("proxy", components.proxy.is_some()),
            ("ingress", components.ingress.is_some()),
            ("dns", components.dns.is_some()),
        ];
        all.into_iter().filter(|(_, runs)| *runs).map(|(name, _)| name).collect()
    }

    #[test]
    fn each_role_runs_its_part_and_has_upstreams_port() {
        for (line, parts, port) in [
            ("skiff controllers --cluster-cidr 10.1.0.0/16", &["controllers"][..], 10257),
            ("skiff scheduler", &["scheduler"], 10259),
            ("skiff kubelet --node-name n1", &["kubelet", "network-policy", "pod-network"], 10248),
            ("skiff proxy --proxy-mode iptables", &["proxy"], 10256),
            ("skiff ingress --ingress-http-port 8080", &["ingress"], 10260),
            ("skiff dns --cluster-dns 10.43.0.10", &["dns"], 8181),
        ] {
            let plan = parsed(line).expect("a plan");
            assert_eq!((&names(&plan.components)[..], plan.health.port()), (parts, port), "{line}");
            assert!(HEALTH_PORTS.contains(&(parts[0], port)), "{line}");
            assert_eq!(plan.common.is_none(), parts == ["scheduler"], "{line}");
            assert!(
                plan.components
                    .ingress
                    .iter()
                    .all(|ingress| ingress.config.node_addresses.is_empty())
            );
        }
    }

    #[test]
    fn who_is_elected_and_by_which_times() {
        let leadership = |line| parsed(line).map(|plan| plan.election);
        let Ok(Some(config)) = leadership("skiff scheduler") else { panic!("elected") };
        assert_eq!((config.lease_duration.as_secs(), config.retry_period.as_secs()), (15, 2));
        assert!(matches!(leadership("skiff scheduler --leader-elect=false"), Ok(None)));
        let refused = leadership("skiff controllers --leader-elect-lease-duration 5s").err();
        let refused = refused.expect("shorter than the deadline").to_string();
        assert!(refused.contains("the lease duration must be longer"), "{refused}");
    }
}
