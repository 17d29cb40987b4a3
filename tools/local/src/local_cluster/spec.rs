//! A local cluster's settings, and the addresses and flags that follow from them. No I/O.

use std::fmt;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use clap::Args;
use serde::{Deserialize, Serialize};

pub const MAX_AGENTS: u8 = 50;
pub const API_PORT: u16 = 6443;
/// The last byte of the nodes' default gateway.
pub const GATEWAY: u8 = 254;
/// Where a node finds the cluster's directory.
pub const CLUSTER_MOUNT: &str = "/run/cluster";
/// A node's link to the shared layers. Its snapshots use this path, so the state directory can move.
pub const LAYER_STORE_LINK: &str = "/var/lib/skiff-layers";

/// The path under which a node sees an absolute path of the host.
pub fn in_node(path: &Path) -> PathBuf {
    Path::new("/host").join(path.strip_prefix("/").unwrap_or(path))
}

/// The content of `cluster.json`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Spec {
    pub servers: u8,
    pub options: Options,
    /// On the host's loopback address. It is 0 until the first start.
    pub api_port: u16,
    /// The file that gets the cluster's context.
    pub kubeconfig: Option<PathBuf>,
    pub image_cache: Option<PathBuf>,
    pub registries_file: PathBuf,
    /// The cluster is deleted if the command that created it ends.
    pub is_temporary: bool,
}

// Not a doc comment, which clap would use as the description of the command.
#[derive(Debug, Clone, Args, Serialize, Deserialize)]
pub struct Options {
    /// Forward a TCP port of this machine to the nodes, such as 8080:80 for the ingress. The default
    /// IP is 127.0.0.1. Repeatable
    #[arg(short, long = "port", value_name = "[IP:]PORT:NODE_PORT")]
    pub ports: Vec<Port>,
    /// Argument for `skiff server`, such as --server-arg=--disable=ingress. Repeatable
    #[arg(long = "server-arg", value_name = "ARG", allow_hyphen_values = true)]
    pub server_args: Vec<String>,
    /// Argument for `skiff agent`. Repeatable
    #[arg(long = "agent-arg", value_name = "ARG", allow_hyphen_values = true)]
    pub agent_args: Vec<String>,
    /// Give nodes, pods and Services IPv6 addresses too
    #[arg(long)]
    pub dual_stack: bool,
    /// The nodes' network. Clusters may use the same one, unless they have a host link
    #[arg(long, value_name = "CIDR", default_value = "198.19.77.0/24", value_parser = parse_network)]
    pub network: Ipv4Addr,
    /// Make this machine the nodes' gateway, on a new interface of this name. Requires root
    #[arg(long, value_name = "NAME", value_parser = parse_interface)]
    pub host_link: Option<String>,
    /// Neither read nor fill the image cache
    #[arg(long)]
    pub no_image_cache: bool,
}

fn parse_network(text: &str) -> Result<Ipv4Addr, &'static str> {
    let address = text.strip_suffix("/24").and_then(|address| address.parse::<Ipv4Addr>().ok());
    let address = address.filter(|address| address.octets()[3] == 0 && !address.is_loopback());
    address.ok_or("expected an IPv4 network with 24 bits, such as 198.19.77.0/24")
}

fn parse_interface(text: &str) -> Result<String, &'static str> {
    let is_plain = text.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    let name = (is_plain && (1..=15).contains(&text.len())).then(|| text.to_owned());
    name.ok_or("expected at most 15 letters, digits, dots, dashes and underscores")
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Port {
    pub host: SocketAddr,
    pub node: u16,
}

impl FromStr for Port {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = || {
            let (host, node) = text.trim_end_matches("/tcp").rsplit_once(':')?;
            let host = host.parse().or_else(|_| format!("127.0.0.1:{host}").parse()).ok()?;
            Some(Self { host, node: node.parse().ok()? })
        };
        let port = parse().filter(|port| port.host.port() != 0 && port.node != 0);
        port.ok_or("expected two TCP ports, such as 8080:80 or 0.0.0.0:8080:80")
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeId {
    Server(u8),
    Agent(u8),
}

impl NodeId {
    pub const FIRST: Self = Self::Server(1);

    pub fn is_server(self) -> bool {
        matches!(self, Self::Server(_))
    }

    /// The last byte of its address.
    pub fn byte(self) -> u8 {
        match self {
            Self::Server(number) => number,
            Self::Agent(number) => number.saturating_add(10),
        }
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Server(number) => write!(f, "server-{number}"),
            Self::Agent(number) => write!(f, "agent-{number}"),
        }
    }
}

impl FromStr for NodeId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.split_once('-').map(|(role, number)| (role, number.parse())) {
            Some(("server", Ok(number @ 1..=5))) => Ok(Self::Server(number)),
            Some(("agent", Ok(number @ 1..=MAX_AGENTS))) => Ok(Self::Agent(number)),
            _ => Err("expected a node name from server-1 to server-5, or from agent-1 to agent-50"),
        }
    }
}

impl Options {
    pub fn ipv4(&self, byte: u8) -> Ipv4Addr {
        Ipv4Addr::from_bits(self.network.to_bits() | u32::from(byte))
    }

    /// It has the same digits as the IPv4 address.
    pub fn ipv6(&self, byte: u8) -> Option<String> {
        let [a, b, c, _] = self.network.octets();
        self.dual_stack.then(|| format!("fd98:{a}:{b}:{c}::{byte}"))
    }

    /// An extra argument that would hide a node from the commands.
    pub fn reserved_arg(&self) -> Option<&str> {
        const RESERVED: &str = "--node-name --node-ip --data-dir --run-dir --write-kubeconfig \
            --https-listen-port --bind-address --server --disable-agent";
        let args = self.server_args.iter().chain(&self.agent_args);
        let mut flags = args.filter_map(|arg| arg.split('=').next());
        flags.find(|flag| RESERVED.split(' ').any(|reserved| reserved == *flag))
    }
}

impl Spec {
    pub fn api_url(&self) -> String {
        format!("https://127.0.0.1:{}", self.api_port)
    }

    /// The arguments of a node's skiff process. The user's flags replace these defaults.
    pub fn node_args(&self, node: NodeId) -> Vec<String> {
        let options = &self.options;
        let ipv6 = options.ipv6(node.byte()).map(|ip| format!(",{ip}")).unwrap_or_default();
        let mut flags = vec![
            ("--node-ip", format!("{}{ipv6}", options.ipv4(node.byte()))),
            // The nodes share the user's disk, which is often nearly full.
            ("--eviction-hard", "nodefs.available<16Mi".into()),
            ("--image-gc-high-threshold", "100".into()),
        ];
        if node != NodeId::FIRST {
            let others = (1..=self.servers).filter(|number| node != NodeId::Server(*number));
            let urls = others.map(|number| format!("https://{}:{API_PORT}", options.ipv4(number)));
            flags.push(("--server", Vec::from_iter(urls).join(",")));
            flags.push(("--token-file", format!("{CLUSTER_MOUNT}/token")));
        }
        if node.is_server() && options.dual_stack {
            flags.push(("--cluster-cidr", "10.42.0.0/16,fd00:42::/56".into()));
        }
        let (role, extra) = match node {
            NodeId::Server(_) => ("server", &options.server_args),
            NodeId::Agent(_) => ("agent", &options.agent_args),
        };
        flags.retain(|(flag, _)| extra.iter().all(|arg| arg.split('=').next() != Some(flag)));
        let flags = flags.iter().map(|(flag, value)| format!("{flag}={value}"));
        [role.to_owned()].into_iter().chain(flags).chain(extra.iter().cloned()).collect()
    }
}
