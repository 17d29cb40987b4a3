//! What a kind of volume has to do, and what it is given for that.

use std::cell::Cell;
use std::io;
use std::path::{Path, PathBuf};

use skiff_host::mounts::MountTable;
use skiff_proto::model::{PersistentVolume, Pod, Volume};

use super::Lookups;
use super::error::MountError;
use crate::config::Config;
use crate::pod::downward::Facts;

/// One kind of volume. All of it blocks, and every call may be repeated.
pub trait Plugin: Sync {
    /// As `kubernetes.io/empty-dir`. The plugin's folder in a pod's is called so, with `~` for `/`:
    /// by it a volume is known again, and tools that look for a pod's data know upstream's names.
    fn name(&self) -> &'static str;

    fn supports(&self, spec: &Spec<'_>) -> bool;

    /// Whether it serves volumes of mode Block, which containers get as devices.
    fn serves_block(&self) -> bool {
        false
    }

    /// Makes the volume, or brings its content up to date.
    fn set_up(&self, request: &Request<'_>) -> Result<Mounted, MountError>;

    /// What `set_up` made before, if all of it is still there: since a restart of the kubelet it may
    /// be mounted in running containers, and is not touched. `None`: `set_up` is to look after it.
    fn reconstruct(&self, _request: &Request<'_>) -> Option<Mounted> {
        None
    }

    /// Takes back what `set_up` made at `dir`. The pod may be long gone, so its folder is all there is.
    fn tear_down(&self, dir: &Path, mounts: &MountTable) -> io::Result<()> {
        mounts.unmount_below(dir)?;
        super::remove(dir)
    }
}

/// A volume of a pod; with the persistent one behind it, if it has a claim.
#[derive(Debug, Clone, Copy)]
pub struct Spec<'a> {
    pub volume: &'a Volume,
    pub persistent: Option<&'a PersistentVolume>,
}

impl Spec<'_> {
    pub fn is_block(&self) -> bool {
        self.persistent.is_some_and(|volume| volume.spec.volume_mode == "Block")
    }
}

pub struct Request<'a> {
    pub spec: Spec<'a>,
    /// The volume's own folder in the pod's.
    pub dir: PathBuf,
    /// What is left for the files that the kubelet writes into the pod's volumes.
    pub room_bytes: &'a Cell<usize>,
    pub pod: &'a Pod,
    pub lookups: &'a Lookups,
    pub facts: &'a Facts,
    pub config: &'a Config,
}

impl Request<'_> {
    pub fn fs_group(&self) -> Option<u32> {
        let context = self.pod.spec.security_context.as_ref()?;
        context.fs_group.and_then(|group| u32::try_from(group).ok())
    }
}

/// A volume as containers get it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mounted {
    pub path: PathBuf,
    /// Whatever a container asks for.
    pub read_only: bool,
    /// Nothing may be here until a container is made, which gets a folder then, as with other runtimes.
    pub may_be_missing: bool,
    /// A block device, and no folder.
    pub is_device: bool,
    /// Of its mount in a container, such as `noexec`.
    pub flags: Vec<&'static str>,
}

impl Mounted {
    pub fn at(path: impl Into<PathBuf>) -> Self {
        let (path, flags) = (path.into(), Vec::new());
        Self { path, read_only: false, may_be_missing: false, is_device: false, flags }
    }

    pub fn read_only(path: impl Into<PathBuf>) -> Self {
        Self { read_only: true, ..Self::at(path) }
    }
}
