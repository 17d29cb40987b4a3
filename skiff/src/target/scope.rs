//! What each command with a node's directories acts on.

use std::path::Path;

use skiff_cli::CommandLine;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// The cluster of the kubeconfig.
    Api,
    /// This host and the cluster of the kubeconfig. In a local cluster, only the latter.
    HostAndApi,
    /// Files or a bucket that the command line names.
    Files,
    /// A node of this host, or a local cluster in the given way.
    Node(InLocalCluster),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InLocalCluster {
    OnServer,
    OnEveryNode,
    ThroughApi,
    /// In this process, with the files of the first server.
    FromFiles,
    Unsupported(Alternative),
}

/// What to offer for a command that cannot work on a local cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Alternative {
    Delete,
    PartialRestore,
    Status,
    UseContext,
}

/// The IDs of the flags that name a node of this host.
const LOCATION: [&str; 9] = [
    "data_dir",
    "run_dir",
    "config",
    "containerd_address",
    "endpoint",
    "endpoints",
    "cacert",
    "cert",
    "key",
];

/// True if the user has said which node to act on, so that the context does not matter.
pub fn has_location(line: &CommandLine) -> bool {
    let describes_host = match line.path.as_str() {
        "check" | "cleanup" => {
            line.has("server") || std::env::var_os("SKIFF_CONFIG_FILE").is_some()
        }
        _ => false,
    };
    describes_host || LOCATION.iter().any(|id| line.has(id))
}

/// `None` for a command that has nothing to do with a node's directories, or that runs the node.
pub fn of(line: &CommandLine) -> Option<Scope> {
    use InLocalCluster::{FromFiles, OnEveryNode, OnServer, ThroughApi, Unsupported};
    let has_any = |ids: &[&str]| ids.iter().any(|id| line.has(id));
    // `--s3` stands for the bucket of a server.
    let names_place = !line.has("s3") && has_any(&["snapshot_dir", "dir", "s3_bucket"]);
    let names_file = || {
        let is_file = |path: &Path| path.exists() || path.components().count() > 1;
        !line.has("s3") && line.file("file").is_some_and(is_file)
    };
    Some(match line.path.as_str() {
        "snapshot list" | "snapshot delete" if names_place => Scope::Files,
        "snapshot prune" if names_place && line.has("cluster_id") => Scope::Files,
        "snapshot status" if names_place || names_file() => Scope::Files,
        "backup list" | "backup verify" | "backup prune" if !line.has("s3") => Scope::Files,
        "backup restore" if line.has("to_dir") => Scope::Files,
        "backup restore" if has_any(&["claim", "object", "namespace", "lost_claims"]) => {
            Scope::Node(OnServer)
        }
        "backup restore" | "snapshot restore" => {
            Scope::Node(Unsupported(Alternative::PartialRestore))
        }
        "snapshot save" | "snapshot list" | "snapshot delete" | "snapshot prune"
        | "snapshot status" => Scope::Node(OnServer),
        "backup create" | "backup list" | "backup verify" | "backup delete" | "backup prune" => {
            Scope::Node(OnServer)
        }
        "member list" | "member remove" | "cert list" => Scope::Node(OnServer),
        path if path.starts_with("secrets-encrypt ") => Scope::Node(OnServer),
        "cert revoke" | "cert rotate-ca" => Scope::Api,
        "image import" | "image list" | "image remove" => {
            if has_any(&["all_nodes", "node", "selector"]) {
                Scope::Api
            } else {
                Scope::Node(ThroughApi)
            }
        }
        "cert rotate" | "image pull" | "image prune" | "image pin" | "image unpin" => {
            Scope::Node(OnEveryNode)
        }
        "kubeconfig" if line.has("user") => Scope::Node(FromFiles),
        "kubeconfig" => Scope::Node(Unsupported(Alternative::UseContext)),
        "check" if line.has("rootless") => Scope::Files,
        "check" if line.has("pods") => Scope::HostAndApi,
        "check" => Scope::Node(Unsupported(Alternative::Status)),
        "cleanup" => Scope::Node(Unsupported(Alternative::Delete)),
        _ => return None,
    })
}
