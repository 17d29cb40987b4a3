//! Builds the commands that skiff prints for a user to run, so that they act on the same cluster or
//! data as the command that printed them.
//!
//! A process has one command line. It records once what that selected, and any message can then
//! start a command with one of the functions here. Until then, they add no flags.
//!
//! ```
//! let command = skiff_command::client("shop", "delete pod").arg("web 0");
//! assert_eq!(command.to_string(), "skiff -n shop delete pod 'web 0'");
//! ```

mod flags;
mod line;
mod target;

use std::sync::OnceLock;

pub use flags::{Flags, quote};
pub use line::Command;
pub use target::ClusterTarget;

const SKIFF: &str = "skiff";

static CLUSTER: OnceLock<ClusterTarget> = OnceLock::new();
static BACKUPS: OnceLock<Flags> = OnceLock::new();
static LOCAL_CLUSTERS: OnceLock<Flags> = OnceLock::new();
static NODE: OnceLock<Flags> = OnceLock::new();
static NODE_SHELL: OnceLock<Command> = OnceLock::new();

/// Records the cluster of this process. Only the first call counts.
pub fn set_cluster(target: impl FnOnce() -> ClusterTarget) {
    CLUSTER.get_or_init(target);
}

/// Records the directory or bucket of this process's backups. Only the first call counts.
pub fn set_backups(flags: Flags) {
    BACKUPS.get_or_init(|| flags);
}

/// Records the directories of the node that this process runs. Only the first call counts.
pub fn set_node(flags: Flags) {
    NODE.get_or_init(|| flags);
}

/// Records where this process finds local clusters. Only the first call counts.
pub fn set_local_clusters(flags: Flags) {
    LOCAL_CLUSTERS.get_or_init(|| flags);
}

/// Records that this process runs on a node of a local cluster, for a user outside of that node.
pub fn set_node_shell(cluster: &str, node: &str) {
    let shell = local_cluster(cluster, "shell").arg(node).words(SKIFF);
    NODE_SHELL.get_or_init(|| shell);
}

fn with_cluster(build: impl FnOnce(&ClusterTarget) -> Command) -> Command {
    match CLUSTER.get() {
        Some(target) => build(target),
        None => build(&ClusterTarget::default()),
    }
}

/// [`ClusterTarget::client`] for the cluster of this process.
pub fn client(namespace: &str, verb: &'static str) -> Command {
    with_cluster(|target| target.client(namespace, verb))
}

/// [`ClusterTarget::deferred`] for the cluster of this process.
pub fn deferred(namespace: &str, verb: &'static str) -> Command {
    with_cluster(|target| target.deferred(namespace, verb))
}

/// [`ClusterTarget::admin`] for the cluster of this process.
pub fn admin(verb: &'static str) -> Command {
    with_cluster(|target| target.admin(verb))
}

/// [`ClusterTarget::helm`] for the cluster of this process.
pub fn helm(namespace: &str, verb: &'static str) -> Option<Command> {
    match CLUSTER.get() {
        Some(target) => target.helm(namespace, verb),
        None => ClusterTarget::default().helm(namespace, verb),
    }
}

/// A subcommand of `skiff backup`, for the backups of this process.
pub fn backup(verb: &'static str) -> Command {
    host("backup").words(verb).with(BACKUPS.get().unwrap_or(&Flags::default()))
}

/// `skiff cleanup --data`, for the node that this process runs.
pub fn erase_node() -> Command {
    host("cleanup --data").with(NODE.get().unwrap_or(&Flags::default()))
}

/// A subcommand of `skiff cluster`, for the local clusters of this process.
pub fn cluster(verb: &'static str) -> Command {
    host("cluster").words(verb).with(&local_clusters())
}

/// Where this process finds local clusters.
pub fn local_clusters() -> Flags {
    LOCAL_CLUSTERS.get().cloned().unwrap_or_default()
}

/// A subcommand of `skiff cluster` that takes the name of a local cluster as a flag.
pub fn local_cluster(name: &str, verb: &'static str) -> Command {
    cluster(verb).flag("--name", name)
}

/// A command of `skiff` whose target the caller adds, such as a data directory.
pub fn host(verb: &'static str) -> Command {
    NODE_SHELL.get().cloned().unwrap_or_else(|| Command::new(SKIFF)).words(verb)
}
