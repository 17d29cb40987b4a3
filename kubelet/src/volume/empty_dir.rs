//! emptyDir volumes: a folder that lives as long as its pod, on the disk or in memory.

use skiff_host::mounts;
use skiff_proto::model::EmptyDirVolume;
use skiff_volume::directory::{make_dir, shared_mode};

use super::error::MountError;
use super::plugin::{Mounted, Plugin, Request, Spec};
use crate::pod::resources;

pub struct EmptyDir;

fn is_in_memory(volume: &EmptyDirVolume) -> bool {
    volume.medium == "Memory"
}

impl Plugin for EmptyDir {
    fn name(&self) -> &'static str {
        "kubernetes.io/empty-dir"
    }

    fn supports(&self, spec: &Spec<'_>) -> bool {
        spec.volume.empty_dir.is_some()
    }

    fn set_up(&self, request: &Request<'_>) -> Result<Mounted, MountError> {
        let volume = request.spec.volume.empty_dir.as_ref().ok_or(MountError::NoPlugin)?;
        if !matches!(&*volume.medium, "" | "Memory") {
            return Err(MountError::Medium(volume.medium.clone()));
        }
        let (dir, group) = (&request.dir, request.fs_group());
        make_dir(dir, shared_mode(group), group)?;
        if is_in_memory(volume) {
            // As upstream: no more than the pod may have, or the node.
            let limits = [
                volume.size_limit.as_ref().map(|limit| limit.value()),
                resources::pod(&request.pod.spec).memory_limit_bytes,
                Some(request.facts.allocatable_memory_bytes),
            ];
            let limit = limits.into_iter().flatten().filter(|bytes| *bytes > 0).min();
            let mode = 0o1000 | shared_mode(group);
            let mounted = mounts::tmpfs(dir, limit, mode, group);
            mounted.map_err(MountError::io("mount tmpfs on", dir))?;
        }
        Ok(Mounted::at(dir))
    }

    fn reconstruct(&self, request: &Request<'_>) -> Option<Mounted> {
        let volume = request.spec.volume.empty_dir.as_ref()?;
        let there = match is_in_memory(volume) {
            true => mounts::is_mounted(&request.dir),
            false => request.dir.is_dir(),
        };
        there.then(|| Mounted::at(&request.dir))
    }
}
