//! The command line of `skiff cluster`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand, value_parser};
use nix::sys::signal::Signal;
use skiff_proto::go_duration::GoDuration;

use super::spec::{MAX_AGENTS, NodeId, Options};

pub const DEFAULT_NAME: &str = "default";

#[derive(Debug, Args)]
pub struct ClusterArgs {
    #[command(subcommand)]
    pub(super) verb: Verb,
}

#[derive(Debug, Subcommand)]
pub enum Verb {
    /// Create a cluster, and make it the current kubeconfig context
    Create {
        #[command(flatten)]
        cluster_name: Name,
        #[command(flatten)]
        create: Box<Create>,
        /// Do not change your kubeconfig
        #[arg(long)]
        no_context: bool,
    },
    /// Run a command with KUBECONFIG set to a temporary cluster, and return its exit code
    Run {
        #[command(flatten)]
        create: Box<Create>,
        /// The command and its arguments
        #[arg(required = true, last = true)]
        command: Vec<OsString>,
    },
    /// List your clusters
    #[command(alias = "ls")]
    List,
    /// Start a stopped cluster, or one node
    Start {
        #[command(flatten)]
        cluster_name: Name,
        /// Start only this node. An agent that does not exist is added
        #[arg(long)]
        node: Option<NodeId>,
        #[command(flatten)]
        boot: Boot,
    },
    /// Power off all nodes of a cluster, and keep their data
    Stop(Name),
    /// Delete a cluster with its data, or one agent
    Delete {
        #[command(flatten)]
        cluster_name: Name,
        /// Delete only this agent
        #[arg(long)]
        node: Option<NodeId>,
    },
    /// List the nodes with their processes and partitions
    Nodes(Target),
    /// Run a shell or a command as root on a node
    Shell {
        #[command(flatten)]
        target: Target,
        /// Name of the node, such as server-1
        node: NodeId,
        /// The command and its arguments [default: $SHELL]
        #[arg(trailing_var_arg = true)]
        command: Vec<OsString>,
    },
    /// Power off a node, which ends its pods
    Kill {
        #[command(flatten)]
        target: Target,
        /// Name of the node, such as agent-1
        node: NodeId,
        /// Only send this signal to the node's skiff process: KILL, TERM, STOP or CONT
        #[arg(long, value_parser = parse_signal)]
        signal: Option<Signal>,
    },
    /// Drop the packets between a node and other nodes
    Partition {
        #[command(flatten)]
        target: Target,
        /// Name of the node, such as agent-1
        node: NodeId,
        /// The nodes on the other side [default: all others]
        others: Vec<NodeId>,
        /// Drop only the packets that the node receives
        #[arg(long)]
        one_way: bool,
    },
    /// Undo `kill` and `partition`
    Heal {
        #[command(flatten)]
        target: Target,
        /// Name of the node [default: all nodes]
        node: Option<NodeId>,
        /// Only remove partitions
        #[arg(long)]
        network_only: bool,
        #[command(flatten)]
        boot: Boot,
    },
    #[command(subcommand, hide = true)]
    Internal(Internal),
}

// The processes that skiff starts for itself. They are not a stable interface.
#[derive(Debug, Subcommand)]
pub enum Internal {
    // The name only shows up in process lists.
    Supervise {
        name: String,
    },
    Init {
        node: NodeId,
        #[arg(long)]
        own_cgroups: bool,
    },
    Remove {
        name: String,
    },
}

#[derive(Debug, Args)]
pub struct Name {
    /// Name of the cluster [default: default]
    pub name: Option<String>,
}

#[derive(Debug, Args)]
pub struct Target {
    /// Name of the cluster [default: that of the current context, otherwise `default`]
    #[arg(long)]
    pub name: Option<String>,
}

#[derive(Debug, Args)]
pub struct Create {
    /// Number of servers: 1, 3 or 5. They also run pods
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = parse_servers)]
    pub servers: u8,
    /// Number of agents
    #[arg(long, value_name = "N", default_value_t = 0,
        value_parser = value_parser!(u8).range(..=i64::from(MAX_AGENTS)))]
    pub agents: u8,
    #[command(flatten)]
    pub options: Options,
    #[command(flatten)]
    pub boot: Boot,
}

#[derive(Debug, Args)]
pub struct Boot {
    /// How long to wait for the nodes to be Ready. With `0s`, `start` and `heal` do not wait
    #[arg(long, value_name = "DURATION", default_value = "3m")]
    pub timeout: GoDuration,
    /// The skiff binary that the nodes run until their next start [default: this one]
    #[arg(long, value_name = "FILE")]
    pub node_binary: Option<PathBuf>,
}

fn parse_servers(text: &str) -> Result<u8, &'static str> {
    let number = text.parse().ok().filter(|number| matches!(number, 1 | 3 | 5));
    number.ok_or("must be 1, 3 or 5: an even number tolerates no more failures")
}

fn parse_signal(text: &str) -> Result<Signal, &'static str> {
    let name = format!("SIG{}", text.to_ascii_uppercase().trim_start_matches("SIG"));
    let known = [Signal::SIGKILL, Signal::SIGTERM, Signal::SIGSTOP, Signal::SIGCONT];
    known.into_iter().find(|one| one.as_str() == name).ok_or("must be KILL, TERM, STOP or CONT")
}
