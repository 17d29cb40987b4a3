//! Prepares the files behind a container's mounts and block devices. All of it blocks.

use std::collections::HashMap;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use skiff_host::mounts;
use skiff_kit::bounded;
use skiff_proto::model::{Container, VolumeDevice, VolumeMount};

use crate::pod::config_error::ContainerConfigError;
use crate::pod::env::by_name;
use crate::pod::sub_path;
use crate::ports::{Device, Mount};
use crate::volume::{Mounted, MountedVolumes, SUB_PATHS_DIR};

const DEFAULT_MESSAGE_PATH: &str = "/dev/termination-log";

/// Files in the pod's directory that are written once per sandbox, so that a container's changes to
/// them survive the start of the next one. They are read-only under `readOnlyRootFilesystem`.
pub const SANDBOX_FILES: [&str; 2] = ["hostname", "resolv.conf"];

pub type Env = Vec<(String, String)>;

pub struct MountBuilder {
    pub container: Container,
    pub env: Env,
    pub volumes: Arc<MountedVolumes>,
    pub pod_dir: PathBuf,
    pub message_file: PathBuf,
    pub etc_files: Vec<(&'static str, &'static str, String)>,
}

impl MountBuilder {
    pub fn build(&self) -> Result<(Vec<Mount>, Vec<Device>), ContainerConfigError> {
        let (mut all, env) = (Vec::new(), by_name(&self.env));
        for (place, mount) in self.container.volume_mounts.iter().enumerate() {
            all.push(self.volume(place, mount, &env)?);
        }
        let taken = |path: &str| {
            self.container.volume_mounts.iter().any(|m| m.mount_path.trim_end_matches('/') == path)
        };
        let security = self.container.security_context.as_ref();
        let read_only_root = security.is_some_and(|s| s.read_only_root_filesystem == Some(true));
        for (name, path, text) in &self.etc_files {
            if taken(path) {
                continue;
            }
            let file = self.pod_dir.join(name);
            let per_sandbox = SANDBOX_FILES.contains(name);
            if !per_sandbox || !std::fs::metadata(&file).is_ok_and(|found| found.len() > 0) {
                write_if_changed(&file, text)?;
            }
            all.push(Mount { read_only: per_sandbox && read_only_root, ..plain(file, path) });
        }
        let path = &self.container.termination_message_path;
        let path = if path.is_empty() { DEFAULT_MESSAGE_PATH } else { path };
        self.make_message_file()?;
        all.push(plain(self.message_file.clone(), &absolute(path)));
        let devices = self.container.volume_devices.iter().map(|device| self.device(device));
        Ok((all, devices.collect::<Result<_, _>>()?))
    }

    /// A volume of the pod, which a container uses as `field` says: mounted or as a device.
    fn of_mode(&self, name: &str, field: &'static str) -> Result<&Mounted, ContainerConfigError> {
        let volume = self.volumes.get(name).ok_or_else(|| {
            let (volume, container) = (name.to_owned(), self.container.name.clone());
            ContainerConfigError::NoVolume { volume, container }
        })?;
        let mode = if volume.is_device { "Block" } else { "Filesystem" };
        match volume.is_device == (field == "volumeDevices") {
            true => Ok(volume),
            false => Err(ContainerConfigError::VolumeMode { volume: name.to_owned(), mode, field }),
        }
    }

    fn device(&self, wanted: &VolumeDevice) -> Result<Device, ContainerConfigError> {
        let volume = self.of_mode(&wanted.name, "volumeDevices")?;
        let found = std::fs::metadata(&volume.path);
        let found = found.map_err(ContainerConfigError::io("inspect device", &volume.path))?;
        Ok(Device {
            container_path: wanted.device_path.clone(),
            kind: 'b',
            major: u64::from(libc::major(found.rdev())),
            minor: u64::from(libc::minor(found.rdev())),
            mode: found.mode() & 0o777,
            uid: found.uid(),
            gid: found.gid(),
            access: if volume.read_only { "r" } else { "rwm" }.into(),
        })
    }

    fn make_message_file(&self) -> Result<(), ContainerConfigError> {
        let file = &self.message_file;
        let made = (|| {
            if let Some(dir) = file.parent() {
                std::fs::create_dir_all(dir)?;
            }
            std::fs::write(file, "")?;
            // Whatever user the container runs as may write it.
            std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o666))
        })();
        made.map_err(ContainerConfigError::io("create", file))
    }

    fn volume(
        &self,
        place: usize,
        mount: &VolumeMount,
        env: &HashMap<&str, &str>,
    ) -> Result<Mount, ContainerConfigError> {
        let volume = self.of_mode(&mount.name, "volumeMounts")?;
        if volume.may_be_missing && !volume.path.exists() {
            let made = std::fs::create_dir_all(&volume.path);
            made.map_err(ContainerConfigError::io("create host path", &volume.path))?;
        }
        let propagation = propagation(mount, &volume.path)?;
        Ok(Mount {
            host_path: self.sub_path(place, mount, &volume.path, env)?,
            container_path: absolute(&mount.mount_path),
            read_only: mount.read_only || volume.read_only,
            propagation: propagation.into(),
            recursive_read_only: matches!(&*mount.recursive_read_only, "Enabled" | "IfPossible"),
            flags: volume.flags.clone(),
        })
    }

    fn sub_path(
        &self,
        place: usize,
        mount: &VolumeMount,
        source: &Path,
        env: &HashMap<&str, &str>,
    ) -> Result<PathBuf, ContainerConfigError> {
        let sub = sub_path::resolve(mount, env)?;
        if sub.is_empty() {
            return Ok(source.to_path_buf());
        }
        let target = self.pod_dir.join(SUB_PATHS_DIR).join(&mount.name);
        let target = target.join(&self.container.name).join(place.to_string());
        let shared = mount.mount_propagation == "Bidirectional";
        mounts::bind_sub_path(source, Path::new(&sub), &target, shared).map_err(|why| {
            let (volume, container) = (mount.name.clone(), self.container.name.clone());
            ContainerConfigError::SubPath { volume, container, why }
        })?;
        Ok(target)
    }
}

/// The mount option for what a container asks. On a private mount of the host it would do nothing, in silence.
fn propagation(mount: &VolumeMount, source: &Path) -> Result<&'static str, ContainerConfigError> {
    let (option, needed, slave_will_do) = match mount.mount_propagation.as_str() {
        "HostToContainer" => ("rslave", "shared or slave", true),
        "Bidirectional" => ("rshared", "shared", false),
        _ => return Ok("rprivate"),
    };
    let found = mounts::Propagation::of(source);
    let found = found.map_err(ContainerConfigError::io("find the mount of", source))?;
    if found.is_shared || (found.is_slave && slave_will_do) {
        return Ok(option);
    }
    let path = source.display().to_string();
    Err(ContainerConfigError::Propagation { path, mount_point: found.mount_point, needed })
}

fn absolute(path: &str) -> String {
    if path.starts_with('/') { path.to_owned() } else { format!("/{path}") }
}

fn plain(host_path: PathBuf, container_path: &str) -> Mount {
    Mount {
        host_path,
        container_path: container_path.into(),
        read_only: false,
        propagation: "rprivate".into(),
        recursive_read_only: false,
        flags: Vec::new(),
    }
}

fn write_if_changed(path: &Path, text: &str) -> Result<(), ContainerConfigError> {
    // Containers may write it, too: as much as was meant is looked at.
    if bounded::read(path, text.len()).is_ok_and(|known| known == text.as_bytes()) {
        return Ok(());
    }
    // In place: a running container has this very file mounted.
    std::fs::write(path, text)
        .and_then(|()| std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o644)))
        .map_err(ContainerConfigError::io("write", path))
}
