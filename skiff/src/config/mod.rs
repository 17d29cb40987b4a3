//! Turns flags and the configuration file into the configuration of each component.
//!
//! `args`, `agent` and `roles` have the flags of each command. `Common` is what the components of a host
//! must agree on. From these two, one module for each component builds that component's own `Config`.

mod acme;
mod addresses;
mod admission;
mod agent;
pub mod apiserver;
mod args;
mod audit;
mod autoscaling;
mod backups;
pub mod check;
pub mod cleanup;
mod common;
pub mod control_plane;
mod controllers;
mod datastore;
mod encryption;
pub mod envtest;
mod eviction;
mod file;
pub mod groups;
mod image_gc;
pub mod ingress;
mod k3s;
pub mod kubelet;
pub mod needs;
mod network;
mod oidc;
mod ports;
mod restart;
pub mod roles;
mod runtime;
pub mod saved;
mod service_accounts;
mod snapshots;
pub mod standalone;
#[cfg(test)]
mod value_tests;
mod values;
mod virtual_ip;

use std::path::PathBuf;
use std::sync::Arc;

use skiff_admin::flags::{Faults, Over, joined, over};
use skiff_admin::s3::S3Args;
use skiff_cluster::directories::{Dirs, Usage};
use skiff_proto::names::is_subdomain;

pub use addresses::{Choice, of_machine as host_addresses};
pub use agent::AgentArgs;
pub use args::ServerArgs;
pub use common::Common;
use control_plane::ControlPlane;
pub use datastore::Datastore;

/// The components that need only the API. Each is `None` unless this process runs it.
#[derive(Debug, Default)]
pub struct Components {
    pub controllers: Option<skiff_controllers::Config>,
    /// The node groups, and the command that adds and removes their machines.
    pub autoscaler: Option<(skiff_controllers::Autoscaling, PathBuf)>,
    pub scheduler: Option<skiff_scheduler::Config>,
    pub proxy: Option<skiff_proxy::Config>,
    pub network_policy: Option<skiff_proxy::Config>,
    pub pod_network: Option<skiff_proxy::pod_network::Config>,
    pub ingress: Option<ingress::Ingress>,
    pub dns: Option<skiff_dns::Config>,
    pub kubelet: Option<kubelet::Kubelet>,
}

/// The configuration of an agent, or of everything in a server except its `ControlPlane`.
#[derive(Debug)]
pub struct NodeConfig {
    pub common: Arc<Common>,
    pub components: Components,
}

#[derive(Debug)]
pub struct ServerConfig {
    pub node: NodeConfig,
    pub control_plane: ControlPlane,
}

/// Builds a configuration, and reports all invalid values at once.
fn checked<T>(
    args: &ServerArgs,
    has_apiserver: bool,
    build: impl FnOnce(Arc<Common>, &mut Faults) -> T,
) -> anyhow::Result<T> {
    let mut faults = Faults::default();
    let common = Arc::new(Common::new(args, has_apiserver, &mut faults));
    let config = build(common.clone(), &mut faults);
    values::check(args, &common.dirs.data_dir, &mut faults);
    faults.finish().map(|()| config)
}

impl Components {
    /// The directories and rules that the components take for themselves.
    pub fn usage(&self, dirs: &Dirs) -> Usage {
        let Self { kubelet, pod_network, proxy, dns, .. } = self;
        Usage {
            kubelet: kubelet.is_some(),
            pod_network: pod_network.is_some(),
            proxy: proxy.is_some(),
            dns: dns.is_some(),
            ..Usage::new(dirs.clone())
        }
    }
}

impl NodeConfig {
    pub fn without_control_plane(args: &ServerArgs) -> anyhow::Result<Self> {
        checked(args, false, |common, faults| Self::new(args, common, faults))
    }

    /// The flags of a disabled component are checked too.
    fn new(args: &ServerArgs, common: Arc<Common>, faults: &mut Faults) -> Self {
        let on = &common.enabled;
        let components = Components {
            controllers: on.controllers.then_some(controllers::config(args, &common, faults)),
            autoscaler: autoscaling::checked(&args.groups, faults).filter(|_| on.controllers),
            scheduler: on.scheduler.then(|| controllers::scheduler(&common)),
            proxy: on.proxy.then_some(network::proxy(&args.rules, &common, faults)),
            network_policy: on
                .network_policy
                .then_some(network::policy(&args.pods, &common, faults)),
            pod_network: network::pod_network(&args.pods, &common),
            ingress: on.ingress.then(|| ingress::config(&common)),
            dns: network::dns(&common),
            kubelet: on.kubelet.then_some(kubelet::config(&args.pods, &common, faults)),
        };
        Self { common, components }
    }

    /// A control plane without a node may advertise an address that is not local, as behind a NAT.
    pub fn check_node_ip(&self) -> anyhow::Result<()> {
        self.components.kubelet.as_ref().map_or(Ok(()), |_| self.common.addresses.check_node_ip())
    }

    pub fn check_routes(&self) -> anyhow::Result<()> {
        self.components.pod_network.iter().try_for_each(skiff_proxy::pod_network::check_routes)
    }
}

impl ServerConfig {
    /// Reads `--config`. Flags take precedence over it.
    pub fn from_args(flags: ServerArgs) -> anyhow::Result<Self> {
        let args = flags.with_file()?;
        checked(&args, true, |common, faults| Self {
            control_plane: ControlPlane::new(&args, &common, faults),
            node: NodeConfig::new(&args, common, faults),
        })
    }

    pub fn usage(&self) -> Usage {
        let ControlPlane { kubeconfig, apiserver, .. } = &self.control_plane;
        let node = self.node.components.usage(&self.node.common.dirs);
        Usage { kubeconfig: Some(kubeconfig.clone()), audit_log: apiserver.audit_log(), ..node }
    }
}

#[cfg(test)]
mod tests {
    use super::common::Enabled;
    use super::groups::{ApiArgs, MachineArgs, PodArgs, PodRangeArgs, ServiceArgs};
    use super::*;

    fn named(name: &str) -> MachineArgs {
        MachineArgs { node_name: Some(name.into()), ..Default::default() }
    }

    pub(super) fn from_file(text: &str) -> anyhow::Result<ServerConfig> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("config.yaml");
        std::fs::write(&path, format!("node-name: a\n{text}"))?;
        ServerConfig::from_args(ServerArgs { config: Some(path), ..Default::default() })
    }

    pub(super) fn default_enabled() -> Enabled {
        from_file("").expect("valid").node.common.enabled
    }

    #[test]
    fn flags_win_over_the_file() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("config.yaml");
        std::fs::write(
            &path,
            "node-name: from-file\ncluster-cidr: 10.1.0.0/16\nkubelet-port: 10251\ndisable: [ingress]\n",
        )
        .expect("writes");
        let flags =
            ServerArgs { config: Some(path), machine: named("from-flag"), ..Default::default() };
        let config = ServerConfig::from_args(flags).expect("reads");
        assert_eq!(config.node.common.node_name, "from-flag");
        assert_eq!(config.node.common.addresses.cluster_cidr.to_string(), "10.1.0.0/16");
        assert_eq!(config.node.common.ports.kubelet.port(), 10251);
        assert!(config.node.components.ingress.is_none() && config.node.components.proxy.is_some());
    }

    #[test]
    fn every_fault_is_told_at_once() {
        let flags = ServerArgs {
            machine: named("Node_1"),
            pod_range: PodRangeArgs { cluster_cidr: vec!["10.43.0.0/16".into()] },
            api: ApiArgs { service_node_port_range: Some("9-1".into()), ..Default::default() },
            pods: PodArgs { node_taint: vec!["a=b".into()], ..Default::default() },
            services: ServiceArgs { cluster_dns: vec!["10.9.0.10".into()], ..Default::default() },
            disable: vec!["web".into()],
            load_balancer_pool: vec!["192.0.2.240/28,10.43.9.1-10.43.9.9".into()],
            ..Default::default()
        };
        let text = ServerConfig::from_args(flags).expect_err("faults").to_string();
        for part in [
            "--node-name Node_1 is not a valid DNS subdomain",
            "--service-cidr 10.43.0.0/16 overlaps --cluster-cidr 10.43.0.0/16",
            "--service-node-port-range 9-1 is not a port range",
            "--node-taint a=b must have the form KEY=VALUE:EFFECT",
            "--cluster-dns 10.9.0.10 is not in --service-cidr 10.43.0.0/16",
            "--disable web is not a component",
            "--load-balancer-pool 10.43.9.1-10.43.9.9 overlaps --service-cidr 10.43.0.0/16",
        ] {
            assert!(text.contains(part), "{part} not in {text}");
        }
    }

    #[test]
    fn parts_are_left_out_one_by_one_or_with_commas() {
        #[derive(clap::Parser)]
        struct Program {
            #[command(flatten)]
            server: ServerArgs,
        }
        let line = "skiff --node-name a --disable ingress,dns --disable proxy";
        let flags = <Program as clap::Parser>::parse_from(line.split(' ')).server;
        let config = ServerConfig::from_args(flags).expect("reads");
        let [ingress, cluster_ingress, dns, cluster_dns, proxy] = [false; 5];
        let expected =
            Enabled { ingress, cluster_ingress, dns, cluster_dns, proxy, ..default_enabled() };
        assert_eq!(config.node.common.enabled, expected);
    }

    #[test]
    fn a_flag_that_takes_a_list_may_stand_twice() {
        #[derive(clap::Parser)]
        #[command(args_override_self = true)]
        struct Program {
            #[command(flatten)]
            server: ServerArgs,
        }
        let line = "skiff --node-name a --load-balancer-pool 192.0.2.7 --load-balancer-pool 192.0.2.9 \
                    --node-ip 192.0.2.1 --node-ip fd01::1 --cluster-cidr 10.1.0.0/16 --cluster-cidr fd09::/56";
        let flags = <Program as clap::Parser>::parse_from(line.split(' ')).server;
        let config = ServerConfig::from_args(flags).expect("reads");
        assert_eq!(config.node.common.load_balancer_pool.to_string(), "192.0.2.7,192.0.2.9");
        assert_eq!(config.node.common.addresses.cluster_cidr.to_string(), "10.1.0.0/16,fd09::/56");
        assert_eq!(config.node.common.addresses.node_ips().len(), 2);
    }

    #[test]
    fn an_unknown_key_in_the_file_is_named() {
        let dir = tempfile::tempdir().expect("a folder");
        let path = dir.path().join("config.yaml");
        std::fs::write(&path, "node-nam: x\n").expect("writes");
        let flags = ServerArgs { config: Some(path), ..Default::default() };
        let text = format!("{:#}", ServerConfig::from_args(flags).expect_err("unknown key"));
        assert!(text.contains("node-nam"), "{text}");
    }
}
