//! Describes the current local cluster to the client's commands, so that their advice fits it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::anyhow;
use skiff_cli::Global;
use skiff_cli::connect::Lost;
use skiff_cli::kubeconfig::{Files, entry};
use skiff_client::grpc::ConnectError;
use skiff_inspect::errors::Verbatim;
use skiff_inspect::local::{LocalCluster, Machine, PublishedPort};
use skiff_proto::Status;

use crate::local_cluster::{Cluster, HOST_NAME, Protocol, subordinate};

/// A node has its own directory at these paths.
const OWN_DIRS: [&str; 2] = ["tmp", "var"];
/// A node links to the entries that these directories had when it started.
const LINKED_DIRS: [&str; 4] = ["etc", "mnt", "opt", "srv"];
/// Manifests name these paths to get the node's files, even if this machine has them too.
const SYSTEM_PATHS: &str = "/etc/cni /etc/containerd /etc/hostname /etc/hosts /etc/kubernetes \
    /etc/machine-id /etc/resolv.conf /etc/skiff /etc/fstab /opt/cni /opt/containerd /var/log /var/lib/cni \
    /var/lib/containerd /var/lib/containers /var/lib/dbus /var/lib/docker /var/lib/kubelet /var/lib/skiff \
    /var/lock /var/run";
/// The same, but not for the paths below them.
const SYSTEM_DIRS: [&str; 2] = ["/var/lib", "/var/tmp"];
/// A deeper or larger directory counts as one with content.
const MAX_DEPTH: usize = 4;
const MAX_ENTRIES: usize = 16;

/// The local cluster that the client's kubeconfig refers to.
pub fn describe(global: &Global) -> Option<Arc<LocalCluster>> {
    let cluster = Cluster::current(global)?;
    let options = &cluster.spec.options;
    let ports = cluster.published_ports().into_iter().map(|port| PublishedPort {
        host: port.host,
        node: port.node,
        is_tcp: port.protocol == Protocol::Tcp,
        only: port.only.map(|node| node.to_string()),
    });
    let host = ([127, 0, 0, 1], cluster.spec.api_port).into();
    let api = PublishedPort { host, node: 6443, is_tcp: true, only: None };
    let host_ports = options.host_ports.iter().filter(|port| port.protocol == Protocol::Tcp);
    Some(Arc::new(LocalCluster {
        name: cluster.name.clone(),
        max_id: subordinate::highest_id(),
        ports: ports.chain([api]).collect(),
        host_name: HOST_NAME,
        host_ports: host_ports.map(|port| port.port).collect(),
        forwarder: options.ipv4(options.bridge_byte()).into(),
        is_routed: options.host_link.is_some(),
        registries_file: cluster.spec.registries_file.clone(),
        machine: Box::new(cluster),
    }))
}

/// The local cluster that `--context` probably means, if the kubeconfig has no such context.
fn missing_context(global: &Global) -> Option<Cluster> {
    let name = global.context.as_deref()?;
    if entry(&Files::load(global).ok()?.merged(), "contexts", name).is_some() {
        return None;
    }
    Cluster::meant_by(name)
}

/// Adds the remedy to an error that means that the client cannot reach a local cluster's API.
pub fn explain_failure(global: &Global, error: anyhow::Error) -> anyhow::Error {
    if let Some(cluster) = missing_context(global) {
        let text = format!(
            "{}\nFor the local cluster {}, use {}",
            skiff_cli::error_line(&error),
            cluster.name,
            cluster.selector(global, "--context")
        );
        return Verbatim(text).into();
    }
    let is_lost = error.chain().any(|cause| {
        cause.is::<Lost>()
            || cause.is::<ConnectError>()
            || cause
                .downcast_ref()
                .is_some_and(|status: &Status| status.code == 503 && status.details.is_none())
    });
    let Some(cluster) = is_lost.then(|| Cluster::current(global)).flatten() else {
        return error;
    };
    let name = &cluster.name;
    let start = skiff_command::cluster("start").arg(name);
    if cluster.is_running() && cluster.has_other_ca(global) {
        return anyhow!(
            "the kubeconfig does not have the current CA of the local cluster {name}. To update the \
             context {}, run `{start}`. Other kubeconfigs of the cluster must be created again",
            cluster.context_name()
        );
    }
    let remedy = match describe(global) {
        Some(local) if cluster.is_running() => local.heal(),
        _ => format!("The local cluster {name} is stopped. Run `{start}`."),
    };
    Verbatim(format!("{}\n{remedy}", skiff_cli::error_line(&error))).into()
}

impl Machine for Cluster {
    fn log_file(&self, node: &str) -> PathBuf {
        self.dir.join("nodes").join(node).join("log")
    }

    fn shadowed(&self, node: &str, path: &Path) -> Option<PathBuf> {
        let mounts = self.spec.options.of_node(node.parse().ok()?).map(|own| &own.mounts);
        if mounts.into_iter().flatten().any(|mount| path.starts_with(&mount.node)) {
            return None;
        }
        shadowed(&self.dir.join("nodes").join(node).join("root"), path)
    }
}

/// `root` is the node's root directory.
fn shadowed(root: &Path, path: &Path) -> Option<PathBuf> {
    if SYSTEM_PATHS.split(' ').any(|system| path.starts_with(system))
        || SYSTEM_DIRS.iter().any(|system| path == Path::new(system))
    {
        return None;
    }
    let real = path.canonicalize().ok()?;
    let relative = real.strip_prefix("/").ok()?;
    let mut names = relative.iter();
    let (top, entry) = (names.next()?.to_str()?, names.next()?);
    let is_separate = OWN_DIRS.contains(&top)
        || (LINKED_DIRS.contains(&top) && !root.join(top).join(entry).is_symlink());
    // If both have content, the pod has probably filled the node's on purpose.
    let is_deliberate =
        has_content(&real, MAX_DEPTH) && has_content(&root.join(relative), MAX_DEPTH);
    (is_separate && !is_deliberate).then(|| Path::new("/host").join(relative))
}

/// Empty files and directories do not count, because nested mounts leave them on a node.
fn has_content(path: &Path, depth: usize) -> bool {
    let Ok(file) = path.symlink_metadata() else { return false };
    if !file.is_dir() {
        return file.len() > 0;
    }
    let Some(entries) = path.read_dir().ok().filter(|_| depth > 0) else { return true };
    let mut entries = entries.flatten().enumerate();
    entries.any(|(index, entry)| index >= MAX_ENTRIES || has_content(&entry.path(), depth - 1))
}
