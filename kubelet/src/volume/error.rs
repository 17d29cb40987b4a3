//! Why a volume is not there. The words are upstream's where it has any: they are what a user finds
//! in the pod's events.

use std::io;
use std::path::{Path, PathBuf};

use skiff_host::rootless::UnmappedId;
use skiff_proto::Status;
use skiff_volume::error::{DirectoryError, FolderError};
use skiff_volume::users::Unavailable;

use super::files::POD_MAX_BYTES;
use crate::host::rpc::DriverError;
use crate::pod::downward::FieldError;
use crate::ports::RuntimeError;

#[derive(Debug, thiserror::Error)]
#[error("MountVolume.SetUp failed for volume {volume:?} : {why}")]
pub struct VolumeError {
    pub volume: String,
    pub why: MountError,
}

#[derive(Debug, thiserror::Error)]
pub enum MountError {
    #[error("no volume plugin matched: this volume type is not supported by this node")]
    NoPlugin,
    #[error("configmap {0:?} not found")]
    NoConfigMap(String),
    #[error("configmap references non-existent config key: {0}")]
    NoConfigMapKey(String),
    #[error("secret {0:?} not found")]
    NoSecret(String),
    #[error("references non-existent secret key: {0}")]
    NoSecretKey(String),
    #[error("failed to fetch token: the service account has none")]
    NoToken,
    #[error("cluster trust bundles are not supported by this cluster")]
    TrustBundle,
    #[error(transparent)]
    Field(#[from] FieldError),
    #[error("invalid path {0:?}: must be relative and must not contain ..")]
    FilePath(String),
    #[error(
        "the configMap, secret, downwardAPI and projected volumes of a pod are limited to {} MiB in total, and this volume exceeds the limit", POD_MAX_BYTES >> 20
    )]
    TooLarge,
    #[error("emptyDir medium {0} is not supported by this node")]
    Medium(String),
    #[error("path {0} must not contain ..")]
    HostPath(String),
    #[error("{0} is an invalid volume type")]
    HostPathType(String),
    #[error("hostPath type check failed: {path} is not {expected}")]
    HostPathCheck { path: String, expected: &'static str },
    #[error("path {0:?} does not exist")]
    LocalPath(String),
    #[error("path {0:?} is not a block device, which volumeMode Block requires")]
    NoDevice(String),
    #[error("error processing PVC {namespace}/{name}: {why}")]
    Claim { namespace: String, name: String, why: ClaimError },
    #[error("driver name {0} not found in the list of registered CSI drivers")]
    NoDriver(String),
    #[error("no volume plugin matched: {0}")]
    Unserved(&'static str),
    #[error("MountVolume.MountDevice failed: {0}")]
    Stage(DriverError),
    #[error("{0}")]
    Publish(DriverError),
    #[error("volume attachment is not ready: {0}")]
    NotAttached(String),
    #[error("the volume has volumeMode {mode}, but is specified in {field}")]
    VolumeMode { mode: &'static str, field: &'static str },
    #[error("the node has reached its volume attachment limit: {0}")]
    AttachLimit(String),
    #[error("volume mode {mode:?} not supported by driver {driver} ({why})")]
    Lifecycle { mode: &'static str, driver: String, why: String },
    #[error("failed to get {what}: {why}")]
    Api { what: String, why: Status },
    #[error(transparent)]
    Folder(#[from] FolderError),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("iscsi: {0}")]
    Iscsi(#[from] IscsiError),
    #[error("volume uses the ReadWriteOncePod access mode and is already in use by another pod")]
    InUse,
    /// The words of a container whose image is not to be had.
    #[error("{reason}: {message}")]
    Image { reason: String, message: String },
    #[error(transparent)]
    Runtime(#[from] RuntimeError),
    #[error("mount failed: {device}: {why}")]
    Nfs { device: String, why: io::Error },
    #[error("mount failed: {0}: this kernel has no NFS client; load the nfs module")]
    NoNfs(String),
    #[error("mount failed: the server {0} is not responding")]
    Silent(String),
    #[error("volumeMode Block is not supported by this node")]
    Block,
    #[error(transparent)]
    UnmappedId(UnmappedId),
    #[error("{operation} {path}: {why}")]
    Io { operation: &'static str, path: String, why: io::Error },
}

impl VolumeError {
    /// A folder or file of the host is not as it should be: no container may start on it, also not again.
    pub fn is_of_host(&self) -> bool {
        matches!(self.why, MountError::Folder(_) | MountError::HostPathCheck { .. })
    }
}

impl From<DirectoryError> for MountError {
    fn from(error: DirectoryError) -> Self {
        match error {
            DirectoryError::Folder(error) => Self::Folder(error),
            DirectoryError::Io { operation, path, why } => Self::Io { operation, path, why },
        }
    }
}

impl From<Unavailable> for MountError {
    fn from(error: Unavailable) -> Self {
        match error {
            Unavailable::Moving => FolderError::Moving.into(),
            Unavailable::InUse => Self::InUse,
        }
    }
}

impl MountError {
    /// For `map_err`.
    pub fn io(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.display().to_string();
        move |why| Self::Io { operation, path, why }
    }
}

/// Why a claim leads to no volume.
#[derive(Debug, thiserror::Error)]
pub enum ClaimError {
    #[error("failed to fetch PVC from API server: {0}")]
    Claim(Status),
    #[error("PVC is not bound")]
    NotBound,
    #[error("PVC is being deleted")]
    Terminating,
    /// An ephemeral volume has a claim of its own.
    #[error("{0}")]
    NotForPod(String),
    #[error("failed to fetch PV {name} from API server: {why}")]
    Volume { name: String, why: Status },
    #[error(
        "PV {volume} is bound to another claim: its claimRef.uid ({kept}) is not equal to the claim's ({claim})"
    )]
    OtherClaim { volume: String, kept: String, claim: String },
    #[error("cannot decode the API server's response: {0}")]
    Unreadable(#[from] serde_json::Error),
}

/// Why a block device cannot be had as a folder.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    #[error("failed to run {program}: {why}")]
    Start { program: String, why: io::Error },
    #[error("{program}: {said}")]
    Program { program: String, said: String },
    #[error("{program} timed out after {timeout:?}")]
    Timeout { program: String, timeout: std::time::Duration },
    #[error("read {}: {why}", .device.display())]
    Read { device: PathBuf, why: io::Error },
    #[error(
        "{why}; {0} is not blank, so it was not formatted: if its data is not needed, erase it with blkdiscard -z {0}", .device.display()
    )]
    NotBlank { device: PathBuf, why: Box<DiskError> },
    #[error("{0} is blank, and was not formatted because the volume is read-only")]
    ReadOnly(PathBuf),
}

#[derive(Debug, thiserror::Error)]
pub enum IscsiError {
    #[error("invalid {0} {1:?}")]
    Invalid(&'static str, String),
    #[error("fsType {0:?} is not supported (supported: {1})")]
    FsType(String, &'static str),
    #[error("CHAP needs a secretRef whose Secret has {0} as one line of at most 255 bytes")]
    Credential(String),
    #[error("failed to run iscsiadm: {0}: install open-iscsi on this node")]
    NoIscsiadm(io::Error),
    #[error("iscsiadm {0} -o update failed")]
    Update(String),
    #[error("portal {1} does not offer target {0} to this initiator")]
    NoTarget(String, String),
    #[error("target {1} has no LUN {0} for this initiator")]
    NoLun(u8, String),
    #[error("this node already uses the LUN with different portals, interface or initiator name")]
    Conflict,
    #[error("setup was canceled because the pod is stopping")]
    Canceled,
    #[error("the iSCSI disk {0} is still mounted or in use on this node")]
    Busy(PathBuf),
    #[error(transparent)]
    Program(#[from] DiskError),
    #[error("failed to access the node's iSCSI records or devices: {0}")]
    Io(#[from] io::Error),
}
