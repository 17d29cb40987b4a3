//! The handlers that RuntimeClasses may name.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use tonic::Status;

use super::{Config, program};

pub const RUNC: &str = "runc";
pub(super) const CRUN: &str = "crun";
/// Handlers that need no configuration if their program is in PATH.
pub const KNOWN: [(&str, &str); 3] =
    [(CRUN, CRUN), ("youki", "youki"), ("nvidia", "nvidia-container-runtime")];

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Handler {
    /// An OCI runtime with runc's command line.
    Program(PathBuf),
    /// A containerd runtime type with its own shim, such as `io.containerd.kata.v2`.
    Shim(String),
}

/// The shim of pods whose handler is an OCI runtime.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Shim {
    Skiff,
    /// `containerd-shim-runc-v2`. The records of earlier releases imply it.
    #[default]
    Containerd,
}

/// How new pods run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Choice {
    pub shim: Shim,
    /// Pods without a RuntimeClass use crun instead of the default handler.
    pub crun: bool,
}

/// The choices that the health check tries, best first. containerd's shim keeps runc, with which
/// the containers of a pod can share it.
pub(super) fn choices(config: &Config) -> Vec<Choice> {
    let is_ours = config.shim == Shim::Skiff;
    // Without a cgroup, crun passes the check but cannot exec.
    let may_use_crun = config.prefers_crun && skiff_host::rootless::current().is_none();
    let has_crun = may_use_crun && resolve(config, CRUN).is_ok() && !has_own_shim(config, CRUN);
    let choices = [
        (is_ours && has_crun).then_some(Choice { shim: Shim::Skiff, crun: true }),
        Some(Choice { shim: config.shim, crun: false }),
        (is_ours && config.is_external).then_some(Choice { shim: Shim::Containerd, crun: false }),
    ];
    choices.into_iter().flatten().collect()
}

#[derive(Debug, thiserror::Error)]
#[error("the runtime's program {} is not installed on this node", .0.display())]
pub struct NotInstalled(PathBuf);

impl Handler {
    pub fn check_installed(&self) -> Result<(), NotInstalled> {
        let file = match self {
            Self::Program(file) => file.clone(),
            Self::Shim(runtime) => {
                let mut words = runtime.rsplit('.');
                let [version, name] = [(); 2].map(|()| words.next().unwrap_or_default());
                format!("containerd-shim-{name}-{version}").into()
            }
        };
        program::find(&file).map(drop).ok_or(NotInstalled(file))
    }
}

pub type Handlers = BTreeMap<String, Handler>;

/// The name is empty in the records of earlier releases.
pub(super) fn resolve(config: &Config, name: &str) -> Result<Handler, Status> {
    let find = |name: &str| match config.handlers.get(name) {
        Some(handler) => Some(handler.clone()),
        None if matches!(name, "" | RUNC) => Some(Handler::Program(RUNC.into())),
        None => program::find(KNOWN.iter().find(|known| known.0 == name)?.1).map(Handler::Program),
    };
    find(name).ok_or_else(|| {
        let names = config.handlers.keys().map(String::as_str).chain(KNOWN.map(|known| known.0));
        let names: BTreeSet<_> = names.filter(|name| *name != RUNC && find(name).is_some()).collect();
        let names = Vec::from_iter([RUNC].into_iter().chain(names)).join(", ");
        Status::failed_precondition(format!(
            "no runtime for {name:?} is configured; this node has {names}. Add it with --runtime-handler"
        ))
    })
}

pub(super) fn has_own_shim(config: &Config, name: &str) -> bool {
    matches!(config.handlers.get(name), Some(Handler::Shim(_)))
}

/// The programs that pods without a RuntimeClass may depend on.
pub(super) fn default_programs(config: &Config) -> Vec<PathBuf> {
    let mut programs = Vec::from(["containerd", program::SHIM, RUNC, CRUN].map(PathBuf::from));
    if let Ok(Handler::Program(program)) = resolve(config, &config.default_handler) {
        programs.push(program);
    }
    programs
}
