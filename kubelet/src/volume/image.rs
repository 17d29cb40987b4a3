//! image volumes: the files of an image, read-only. The runtime keeps the layers unpacked for as long as
//! the pod holds them; here they are laid over each other.

use std::{io, thread};

use skiff_host::mounts;
use skiff_volume::directory::make_dir;

use super::error::MountError;
use super::plugin::{Mounted, Plugin, Request, Spec};
use crate::host::overlay::lay_over;

pub struct Image;

impl Plugin for Image {
    fn name(&self) -> &'static str {
        "kubernetes.io/image"
    }

    fn supports(&self, spec: &Spec<'_>) -> bool {
        spec.volume.image.is_some()
    }

    fn set_up(&self, request: &Request<'_>) -> Result<Mounted, MountError> {
        let layers = request.lookups.image_layers.get(&request.spec.volume.name);
        let layers = layers.ok_or(MountError::NoPlugin)?.clone();
        let dir = &request.dir;
        make_dir(dir, 0o755, None)?;
        let target = dir.clone();
        let mounted = thread::spawn(move || lay_over(&layers, &target)).join();
        let mounted = mounted.unwrap_or_else(|_| Err(io::Error::other("its thread panicked")));
        mounted.map_err(MountError::io("mount the image on", dir))?;
        Ok(Mounted::read_only(dir))
    }

    fn reconstruct(&self, request: &Request<'_>) -> Option<Mounted> {
        mounts::is_mounted(&request.dir).then(|| Mounted::read_only(&request.dir))
    }
}
