//! The flags of `skiff check`.

use std::path::{Path, PathBuf};

use clap::Args;
use skiff_admin::check::{Node, Request};
use skiff_cluster::directories::DATA_DIR;
use skiff_cluster::join::towards;
use skiff_proxy::diagnose::firewall::Port;
use skiff_proxy::pod_network::conf::{stored_backend, stored_cluster_cidr};
use skiff_proxy::pod_network::used_wireguard;

use super::groups::{BackendArgs, FolderArgs, MachineArgs, PodRangeArgs, RuleArgs, ServiceArgs};
use super::ports::Listener;
use super::{Common, NodeConfig, ServerArgs, ServerConfig, file, needs, network};
use crate::kubelet_tools::runtimes;

#[derive(Debug, Args)]
pub struct CheckArgs {
    /// Configuration file that the server or agent will use [default: $SKIFF_CONFIG_FILE, or
    /// /etc/skiff/config.yaml if the package is installed]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Data directory that the server or agent will use [default: /var/lib/skiff]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Do not check whether the required ports are free
    #[arg(long)]
    skip_ports: bool,
    /// Also test limits, DNS, a Service and a NetworkPolicy with temporary pods in the running
    /// cluster, on this node or the one in --node-name
    #[arg(long)]
    pods: bool,
    /// Check what `skiff cluster` needs instead, by creating a temporary cluster
    #[arg(long, conflicts_with_all = ["config", "data_dir", "skip_ports", "pods", "server", "MachineArgs", "PodRangeArgs", "BackendArgs", "ServiceArgs", "RuleArgs"])]
    pub rootless: bool,
    #[command(flatten)]
    pub output: skiff_admin::output::OutputArgs,
    /// URL of the server that this machine will join, such as `https://HOST:6443`
    #[arg(long, value_name = "URL", value_delimiter = ',')]
    server: Vec<String>,
    #[command(flatten)]
    machine: MachineArgs,
    #[command(flatten)]
    pod_range: PodRangeArgs,
    #[command(flatten)]
    backend: BackendArgs,
    #[command(flatten)]
    services: ServiceArgs,
    #[command(flatten)]
    rules: RuleArgs,
}

impl CheckArgs {
    pub fn node_name(&self) -> Option<&str> {
        self.machine.node_name.as_deref()
    }

    pub fn request(self) -> anyhow::Result<Request> {
        let is_named = self.machine.node_name.is_some();
        let flags = ServerArgs {
            config: self.config.or_else(file::of_package),
            server: self.server,
            machine: self.machine,
            folders: FolderArgs { data_dir: self.data_dir, ..FolderArgs::default() },
            pod_range: self.pod_range,
            backend: self.backend,
            services: self.services,
            rules: self.rules,
            ..ServerArgs::default()
        };
        let flags = flags.load()?.with_restored()?;
        let data_dir =
            std::path::absolute(flags.folders.data_dir.as_deref().unwrap_or(Path::new(DATA_DIR)))?;
        let servers = flags.server.clone();
        let node = node(flags, &data_dir, self.skip_ports);
        Ok(Request { data_dir, servers, node, pods: self.pods, is_named })
    }
}

fn node(mut flags: ServerArgs, data_dir: &Path, skip_ports: bool) -> anyhow::Result<Node> {
    if flags.pod_range.cluster_cidr.is_empty() {
        flags.pod_range.cluster_cidr = stored_cluster_cidr(data_dir).unwrap_or_default();
    }
    if flags.backend.network_backend.is_none() {
        flags.backend.network_backend = stored_backend(data_dir).map(|backend| backend.to_string());
    }
    if flags.backend.network_backend.is_none() && used_wireguard(data_dir) {
        flags.backend.network_backend = Some("wireguard".into());
    }
    flags.folders.data_dir = Some(data_dir.to_owned());
    flags.towards = towards(&flags.server);
    let server = ServerConfig::from_args(flags.clone())?;
    server.control_plane.apiserver.check_files()?;
    let is_agent = data_dir.join("agent").exists();
    let config = if is_agent { NodeConfig::without_control_plane(&flags)? } else { server.node };
    let common = &config.common;
    Ok(Node {
        name: common.node_name.clone(),
        ip: common.addresses.node_ip,
        ip_source: config.check_node_ip().map(|()| common.addresses.choice.to_string()),
        needs: needs::of(&config.components, false),
        runtimes: config
            .components
            .kubelet
            .map(|kubelet| runtimes(&kubelet.setup.runtime))
            .unwrap_or_default(),
        pod_network: config.components.pod_network,
        firewall: network::firewall(common),
        listening_ports: if skip_ports { Vec::new() } else { listening_ports(common) },
        external_ports: external_ports(common),
    })
}

/// The ports that must be free, each with its purpose and flag.
fn listening_ports(config: &Common) -> Vec<(u16, String)> {
    let describe = |listener: Listener| {
        let purpose = if listener.component == "apiserver" { "API" } else { listener.component };
        (listener.address.port(), format!("{purpose}; {}", listener.flag))
    };
    let mut ports: Vec<_> = config.own_listeners().into_iter().map(describe).collect();
    ports.dedup();
    ports
}

/// The ports that other hosts connect to.
fn external_ports(config: &Common) -> Vec<Port> {
    let tcp = |number, purpose| Port { number, last: None, protocol: "tcp", purpose };
    let remote = |listener: Listener| Some(tcp(listener.address.port(), listener.remote_use?));
    let mut ports: Vec<_> = config.listeners().into_iter().filter_map(remote).collect();
    ports.dedup_by_key(|port| port.number);
    let after_kubelet = ports.iter().take_while(|port| port.purpose != "ingress").count();
    if let Some(port) = config.network_backend.udp_port() {
        ports.insert(after_kubelet, Port { protocol: "udp", ..tcp(port, "pod network") });
    }
    if !config.load_balancer_pool.is_empty() {
        let (first, last) = skiff_proto::model::gateway::TARGET_PORTS.into_inner();
        let range = Port { last: Some(last), ..tcp(first, "Gateways") };
        ports.extend([range, Port { protocol: "udp", ..range }]);
    }
    ports
}
