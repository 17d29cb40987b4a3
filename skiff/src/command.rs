//! The command line.

use clap::{Parser, Subcommand};

use crate::config::ServerArgs;

/// A Kubernetes-compatible cluster in one binary.
#[derive(Debug, Parser)]
#[command(name = "skiff", version, about, max_term_width = 100)]
pub struct Cli {
    #[command(flatten)]
    pub global: skiff_cli::Global,
    #[command(subcommand)]
    pub command: Command,
}

// One command is made a process: its size does not matter.
#[allow(clippy::large_enum_variant)]
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a server: the control plane and a node in one process
    Server(Box<ServerArgs>),
    /// Run a worker node that joins an existing cluster
    Agent(Box<crate::config::AgentArgs>),
    /// Create and manage local clusters, which need no root
    Cluster(skiff_local::local_cluster::ClusterArgs),
    /// Manage the tokens that machines use to join the cluster
    Token(skiff_admin::token::TokenArgs),
    /// Run only the etcd-compatible store, or a witness
    Store(skiff_store::flags::StoreArgs),
    #[command(flatten)]
    Role(crate::config::roles::Role),
    /// Save, list and restore snapshots of the cluster
    Snapshot(skiff_admin::snapshot::SnapshotArgs),
    /// Back up the cluster with its local volumes, or restore them
    Backup(skiff_admin::backup::BackupArgs),
    /// Move local volumes, list the copies of their data, or undelete and purge deleted ones
    Volume(skiff_admin::volume::VolumeArgs),
    /// Show the health of servers and nodes, even without quorum
    Status(skiff_admin::status::StatusArgs),
    /// List the cluster's servers, or remove one permanently
    Member(skiff_admin::member::MemberArgs),
    /// List, rotate and revoke certificates, and rotate the CA
    Cert(skiff_admin::cert::CertArgs),
    /// Encrypt Secrets at rest, and rotate the key
    SecretsEncrypt(skiff_admin::secrets_encrypt::SecretsEncryptArgs),
    /// Manage this node's images, and import images on any node
    Image(skiff_admin::image::ImageArgs),
    /// Check that this host meets the requirements, and suggest fixes
    Check(crate::config::check::CheckArgs),
    /// Remove the containers, network setup and mounts of a stopped node
    Cleanup(crate::config::cleanup::CleanupArgs),
    /// Stop what is left of this host's node, if the host is shutting down
    #[command(hide = true)]
    HostShutdown,
    /// Create a kubeconfig for a user, or add the cluster to ~/.kube/config
    Kubeconfig(skiff_admin::user::KubeconfigArgs),
    /// Deploy a small web application and show its responses
    Demo(skiff_local::demo::DemoArgs),
    /// Run simulated nodes, whose pods become Ready without containers
    Simulate(crate::run::simulate::SimulateArgs),
    /// Create an etcd, kube-apiserver and kubectl for an operator's Go tests
    Envtest(skiff_local::envtest::EnvtestArgs),
    #[command(flatten)]
    Verb(skiff_cli::Verb),
}

impl Command {
    /// True if its output differs in a local cluster.
    pub fn gives_advice(&self) -> bool {
        use skiff_cli::Verb::{History, Trace, Why};
        matches!(
            self,
            Self::Status(_)
                | Self::Cert(_)
                | Self::Volume(_)
                | Self::Verb(Why(_) | Trace(_) | History(_))
        )
    }

    /// True if the only API server that it calls is the one in the kubeconfig.
    pub fn is_client(&self) -> bool {
        match self {
            Self::Verb(verb) => !matches!(verb, skiff_cli::Verb::Migrate(_)),
            Self::Status(_) | Self::Demo(_) | Self::Simulate(_) | Self::Image(_) => true,
            Self::Token(_) | Self::Volume(_) | Self::Cert(_) => true,
            _ => false,
        }
    }
}

/// Every command that can be run, with its path, such as `snapshot save`.
#[cfg(test)]
pub fn runnable(mut root: clap::Command) -> Vec<(String, clap::Command)> {
    fn collect(parent: &clap::Command, prefix: &str, found: &mut Vec<(String, clap::Command)>) {
        for command in parent.get_subcommands().filter(|command| command.get_name() != "help") {
            let path = format!("{prefix}{}", command.get_name());
            collect(command, &format!("{path} "), found);
            if !command.is_subcommand_required_set() {
                found.push((path, command.clone()));
            }
        }
    }
    root.build();
    let mut found = Vec::new();
    collect(&root, "", &mut found);
    found
}
