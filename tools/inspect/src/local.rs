//! What the API does not show about a local cluster, whose nodes are namespaces of this machine.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use skiff_command::Command;

pub struct LocalCluster {
    pub name: String,
    /// The highest user or group ID on the nodes. A cluster of root has no limit.
    pub max_id: Option<u64>,
    pub ports: Vec<PublishedPort>,
    /// The name of this machine in pods.
    pub host_name: &'static str,
    /// The TCP ports of this machine that pods can reach by that name.
    pub host_ports: Vec<u16>,
    /// The address of that name. Connections to published ports also come from it.
    pub forwarder: IpAddr,
    /// True if this machine has a route to the nodes.
    pub is_routed: bool,
    pub registries_file: PathBuf,
    pub machine: Box<dyn Machine>,
}
skiff_kit::debug_only!(LocalCluster: name);

/// The cluster's files on this machine.
pub trait Machine: Send + Sync {
    fn log_file(&self, node: &str) -> PathBuf;

    /// If `path` exists on this machine and the node has its own in that place, returns the path
    /// at which the node sees the machine's.
    fn shadowed(&self, node: &str, path: &Path) -> Option<PathBuf>;
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PublishedPort {
    pub host: SocketAddr,
    pub node: u16,
    pub is_tcp: bool,
    /// The only node that it leads to.
    pub only: Option<String>,
}

impl LocalCluster {
    /// A subcommand of `skiff cluster` that acts on this cluster.
    pub fn command(&self, verb: &'static str) -> Command {
        skiff_command::local_cluster(&self.name, verb)
    }

    /// The fix for nodes that do not respond.
    pub fn heal(&self) -> String {
        format!(
            "If `{}` shows a node that is off, paused or partitioned, run `{}`.",
            self.command("nodes"),
            self.command("heal")
        )
    }
}

#[cfg(test)]
pub(crate) mod fake {
    use super::*;

    struct Fake;

    impl Machine for Fake {
        fn log_file(&self, node: &str) -> PathBuf {
            format!("/state/{node}/log").into()
        }

        fn shadowed(&self, _: &str, _: &Path) -> Option<PathBuf> {
            None
        }
    }

    pub fn cluster() -> LocalCluster {
        LocalCluster {
            name: "dev".into(),
            max_id: Some(65_536),
            ports: Vec::new(),
            host_name: "host.skiff.internal",
            host_ports: vec![80],
            forwarder: [198, 19, 77, 254].into(),
            is_routed: false,
            registries_file: "/config/registries.yaml".into(),
            machine: Box::new(Fake),
        }
    }
}
