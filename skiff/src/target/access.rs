//! Recognizes a user who may not use the files of this host's node.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::anyhow;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, access};
use skiff_cli::CommandLine;
use skiff_cluster::directories::RUN_DIR;
use skiff_kubelet::setup::own_containerd;

use super::scope::{self, InLocalCluster, Scope};
use crate::command::Command;

/// What the commands read in the data directory of a server or an agent.
const PRIVATE: [&str; 4] = ["tls", "tls/store-client.key", "agent", "snapshots"];

/// A file of the node that a command needs, and that this user may not use.
pub struct Denied {
    path: PathBuf,
    /// The command can act through the API instead.
    has_api: bool,
    /// The command may not need the file, because it connects to a store that the user has named.
    is_optional: bool,
}

impl Denied {
    /// For a command that runs as it was typed. Call it first, because a command may change its user.
    pub fn find(line: &CommandLine, command: &Command) -> Option<Self> {
        let Some(Scope::Node(how)) = scope::of(line) else { return None };
        // `check` reports missing privileges itself.
        if line.path == "check" || ["cacert", "cert", "key"].iter().all(|id| line.has(id)) {
            return None;
        }
        let data_dir = super::data_dir(line, command).ok()?;
        let is_denied = |path: &PathBuf, mode| access(path.as_path(), mode) == Err(Errno::EACCES);
        let path = if line.path.starts_with("image ") {
            let run_dir = line.file("run_dir").unwrap_or(Path::new(RUN_DIR));
            let given = line.file("containerd_address").map(Path::to_owned);
            let socket = given.unwrap_or_else(|| own_containerd(&data_dir, run_dir).socket());
            Some(socket).filter(|socket| is_denied(socket, AccessFlags::W_OK))?
        } else {
            let mut paths = PRIVATE.iter().map(|name| data_dir.join(name));
            paths.find(|path| is_denied(path, AccessFlags::R_OK))?
        };
        let has_api = how == InLocalCluster::ThroughApi;
        Some(Self { path, has_api, is_optional: line.has("endpoints") })
    }

    /// Replaces the command's error, which may claim that the files do not exist.
    pub fn explain(&self, error: anyhow::Error) -> anyhow::Error {
        let is_denied = error
            .chain()
            .filter_map(|cause| cause.downcast_ref::<std::io::Error>())
            .any(|cause| cause.kind() == ErrorKind::PermissionDenied);
        if self.is_optional && !is_denied {
            return error;
        }
        let other = if self.has_api { ", or add --all-nodes or --node to use the API" } else { "" };
        anyhow!("no permission to use {}: run this with sudo{other}", self.path.display())
    }
}
