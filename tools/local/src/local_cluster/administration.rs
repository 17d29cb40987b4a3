//! Runs a command that administers a node, such as `skiff snapshot save`, on a local cluster's nodes.

use std::ffi::OsString;
use std::path::{Component, Path, PathBuf};

use anyhow::{Context, bail, ensure};
use skiff_cli::CommandLine;
use skiff_cli::out::tell;
use skiff_cluster::directories::DATA_DIR;

use super::control::{NodeStatus, Request};
use super::nodes;
use super::requirements::HIDDEN;
use super::spec::{NodeId, in_node};
use super::state::Cluster;

/// The binary that the node runs.
const PROGRAM: &str = "/run/bin/skiff";
/// `CLUSTER/NODE`, for the command on the node.
const NODE_VARIABLE: &str = "SKIFF_ADMINISTERED_NODE";
/// A node has its own directories of these names.
const SEPARATE: [&str; 7] = ["tmp", "var", "host", "etc", "mnt", "opt", "srv"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Nodes {
    OneServer,
    All,
}

/// On a node, makes the commands that this process prints lead back to it.
pub fn record_administered_node() {
    let value = std::env::var(NODE_VARIABLE).unwrap_or_default();
    if let Some((cluster, node)) = value.split_once('/') {
        // For its side effect, which records the directory of the clusters.
        let _ = super::state::base();
        skiff_command::set_node_shell(cluster, node);
    }
}

impl Cluster {
    /// The first server's data directory, as this machine sees it.
    pub fn data_dir(&self) -> PathBuf {
        self.node_dir(NodeId::FIRST).join("data")
    }

    /// Returns the highest exit code.
    pub fn administer(
        &self,
        which: Nodes,
        line: &CommandLine,
        namespace: Option<&str>,
    ) -> anyhow::Result<i32> {
        let name = &self.name;
        ensure!(
            self.is_running(),
            "the context is the local cluster {name}, which is stopped: run `{}`. For this host, add \
             --data-dir {DATA_DIR}",
            skiff_command::cluster("start").arg(name)
        );
        let mut words = vec![OsString::from(PROGRAM)];
        words.extend(line.path.split(' ').map(OsString::from));
        let namespace = namespace.filter(|_| line.usage.uses("namespace"));
        words.extend(namespace.map(|namespace| format!("--namespace={namespace}").into()));
        words.extend(line.arguments(&[], &path_on_node)?);
        let chosen = self.choose(which)?;
        nodes::join_user_namespace(self, chosen[0])?;
        let mut code = 0;
        for node in chosen {
            tell(format_args!("Running on {node} of the local cluster {name}\n"));
            code = code.max(nodes::run(
                self,
                node,
                &words,
                &[(NODE_VARIABLE, format!("{name}/{node}"))],
            )?);
            // A signal has ended it, probably from Ctrl-C.
            if code > 128 {
                break;
            }
        }
        Ok(code)
    }

    /// The list is never empty.
    fn choose(&self, which: Nodes) -> anyhow::Result<Vec<NodeId>> {
        let statuses = self.request(&Request::Status)?;
        let is_running = |status: &&NodeStatus| {
            let machine = status.machine.as_ref();
            machine.is_some_and(|machine| machine.skiff_pid.is_some() && !machine.is_paused)
        };
        let heal = skiff_command::local_cluster(&self.name, "heal");
        if which == Nodes::All {
            if let Some(down) = statuses.iter().find(|status| !is_running(status)) {
                bail!("skiff is not running on {}, so nothing was changed: run `{heal}`", down.id);
            }
            ensure!(!statuses.is_empty(), "the local cluster {} has no nodes", self.name);
            return Ok(statuses.iter().map(|status| status.id).collect());
        }
        let servers = statuses.iter().filter(is_running).filter(|status| status.id.is_server());
        let server = servers.min_by_key(|status| (status.drops.len(), status.id));
        Ok(vec![server.with_context(|| format!("no server is running: run `{heal}`"))?.id])
    }
}

/// The path under which a node finds a file of this machine, which need not exist yet.
fn path_on_node(path: &Path) -> anyhow::Result<PathBuf> {
    let is_url = path.to_string_lossy().starts_with("s3://");
    // A command has printed it, and this machine has no such file.
    let is_of_node = (path.starts_with(DATA_DIR) && !path.exists())
        || (path.starts_with("/host") && !Path::new("/host").exists());
    if is_url || is_of_node || path.starts_with("/dev") {
        return Ok(path.to_owned());
    }
    let real = resolve(&std::path::absolute(path)?);
    let top = real.iter().nth(1).and_then(|name| name.to_str()).unwrap_or_default();
    ensure!(
        !HIDDEN.contains(&top),
        "the nodes of a local cluster cannot use {}: choose a path outside /{top}",
        real.display()
    );
    // It may be the name of a snapshot. The command has the same working directory.
    let mut components = path.components();
    let is_bare =
        matches!((components.next(), components.next()), (Some(Component::Normal(_)), None));
    if is_bare && !path.is_symlink() {
        return Ok(path.to_owned());
    }
    Ok(if SEPARATE.contains(&top) { in_node(&real) } else { real })
}

/// Resolves the links in the part of an absolute path that exists.
fn resolve(path: &Path) -> PathBuf {
    let resolved = |existing: &Path| {
        let mut real = existing.canonicalize().ok()?;
        real.extend(path.strip_prefix(existing).ok()?);
        Some(real)
    };
    path.ancestors().find_map(resolved).unwrap_or_else(|| path.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_leads_to_the_same_file_on_a_node() {
        let dir = tempfile::tempdir().expect("a directory");
        let link = dir.path().join("link");
        std::os::unix::fs::symlink("/var", &link).expect("a link");
        for (given, expected) in [
            (Path::new("/tmp/no-such-directory/a"), "/host/tmp/no-such-directory/a"),
            (&link.join("new"), "/host/var/new"),
            (Path::new("/usr/no-such-file"), "/usr/no-such-file"),
            (Path::new("a-name"), "a-name"),
            (Path::new("s3://bucket/a"), "s3://bucket/a"),
            (Path::new("/dev/stdin"), "/dev/stdin"),
            (Path::new("/var/lib/skiff/snapshots/none"), "/var/lib/skiff/snapshots/none"),
        ] {
            assert_eq!(path_on_node(given).expect("a path"), Path::new(expected));
        }
        let error = path_on_node(Path::new("/run/passphrase")).expect_err("hidden");
        assert!(error.to_string().contains("outside /run"), "{error}");
    }
}
