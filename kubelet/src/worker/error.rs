//! The errors that interrupt a pod sync. The worker retries all of them.

use super::objects::NotSynced;
use crate::device_claims::ClaimError;
use crate::host::cgroup::CgroupError;
use crate::pod::etc::LongHostname;
use crate::pod::fields::Unsupported;
use crate::ports::{NetworkError, RuntimeError};
use crate::volume::VolumeError;

#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    #[error("read the pod's state: {0}")]
    State(RuntimeError),
    #[error("Failed to create pod sandbox: {0}")]
    Sandbox(RuntimeError),
    #[error("Failed to create pod sandbox: {0}")]
    Network(NetworkError),
    #[error("failed to remove the pod's network: {0}")]
    NetworkRemoval(NetworkError),
    #[error("the pod waits for cluster DNS, which is unavailable on this node: {0}")]
    NoClusterDns(String),
    /// It asks for what this node does not do.
    #[error("Failed to create pod sandbox: {0}")]
    Unsupported(Unsupported),
    #[error("Failed to create pod sandbox: {0}")]
    Hostname(LongHostname),
    #[error("Failed to create pod sandbox: read runtimeclass {name:?}: {why}")]
    RuntimeClass { name: String, why: String },
    #[error("Failed to prepare dynamic resources: {0}")]
    PrepareClaims(ClaimError),
    #[error("the pod does not end until its devices are released: {0}")]
    UnprepareClaims(ClaimError),
    #[error(transparent)]
    Volume(VolumeError),
    #[error(transparent)]
    Objects(NotSynced),
    #[error("get a token for service account {account}: {why}")]
    Token { account: String, why: String },
    #[error("{0}: {1}")]
    Cgroup(CgroupError, std::io::Error),
    #[error("{operation} {what}: {why}")]
    Files { operation: &'static str, what: String, why: std::io::Error },
    #[error("stop container {name}: {why}")]
    Stop { name: String, why: RuntimeError },
    #[error("remove {what}: {why}")]
    Remove { what: String, why: RuntimeError },
}

impl SyncError {
    pub fn cgroup(why: CgroupError) -> Self {
        let source = std::error::Error::source(&why).map(ToString::to_string).unwrap_or_default();
        Self::Cgroup(why, std::io::Error::other(source))
    }
}
