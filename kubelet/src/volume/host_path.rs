//! hostPath volumes, of a pod or behind a claim: what is on the node already. The type that the
//! manifest claims is checked, or made.

use std::fs::{self, Metadata};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Component, Path};

use skiff_proto::model::HostPathVolume;
use skiff_volume::error::FolderError;

use super::error::MountError;
use super::plugin::{Mounted, Plugin, Request, Spec};
use crate::host::cni_dirs::STANDARD_CONF_DIR;

pub struct HostPath;

fn source<'a>(spec: &Spec<'a>) -> Option<&'a HostPathVolume> {
    match spec.persistent {
        Some(persistent) => persistent.spec.host_path.as_ref(),
        None => spec.volume.host_path.as_ref(),
    }
}

impl Plugin for HostPath {
    fn name(&self) -> &'static str {
        "kubernetes.io/host-path"
    }

    fn supports(&self, spec: &Spec<'_>) -> bool {
        source(spec).is_some()
    }

    fn set_up(&self, request: &Request<'_>) -> Result<Mounted, MountError> {
        let volume = source(&request.spec).ok_or(MountError::NoPlugin)?;
        let path = request.config.host_path(Path::new(&volume.path));
        if let Some(dirs) = &request.config.cni_dirs
            && path.starts_with(STANDARD_CONF_DIR)
        {
            dirs.share();
        }
        // Pods also use inline paths, such as /sys/fs/bpf, before they mount something there.
        if request.spec.persistent.is_some() {
            request.config.disks().require(&path).map_err(FolderError::from)?;
        }
        let volume =
            &HostPathVolume { path: path.to_string_lossy().into_owned(), ..volume.clone() };
        check(volume)?;
        Ok(Mounted { may_be_missing: volume.type_.is_empty(), ..Mounted::at(&volume.path) })
    }
}

fn check(volume: &HostPathVolume) -> Result<(), MountError> {
    let path = Path::new(&volume.path);
    if path.components().any(|part| part == Component::ParentDir) {
        return Err(MountError::HostPath(volume.path.clone()));
    }
    match volume.type_.as_str() {
        "" => Ok(()),
        "DirectoryOrCreate" => {
            if path.exists() {
                return is(path, "a directory", Metadata::is_dir);
            }
            let made = fs::create_dir_all(path)
                .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(0o755)));
            made.map_err(MountError::io("create", path))
        }
        "FileOrCreate" => {
            if path.exists() {
                return is(path, "a file", Metadata::is_file);
            }
            let made = fs::write(path, "")
                .and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(0o644)));
            made.map_err(MountError::io("create", path))
        }
        "Directory" => is(path, "a directory", Metadata::is_dir),
        "File" => is(path, "a file", Metadata::is_file),
        "Socket" => is(path, "a socket file", |m| m.file_type().is_socket()),
        "CharDevice" => is(path, "a character device", |m| m.file_type().is_char_device()),
        "BlockDevice" => is(path, "a block device", |m| m.file_type().is_block_device()),
        other => Err(MountError::HostPathType(other.to_owned())),
    }
}

fn is(
    path: &Path,
    expected: &'static str,
    holds: impl Fn(&Metadata) -> bool,
) -> Result<(), MountError> {
    match fs::metadata(path).is_ok_and(|metadata| holds(&metadata)) {
        true => Ok(()),
        false => Err(MountError::HostPathCheck { path: path.display().to_string(), expected }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_are_checked_or_made() {
        let dir = tempfile::tempdir().expect("a folder");
        let check = |name: &str, type_: &str| {
            let path = dir.path().join(name).to_string_lossy().into_owned();
            let volume = HostPathVolume { path, type_: type_.into() };
            super::check(&volume).err().map(|why| why.to_string()).unwrap_or_default()
        };
        assert!(check("d", "Directory").contains("is not a directory"));
        assert_eq!(check("d/e", "DirectoryOrCreate"), "");
        assert_eq!(check("d/f", "FileOrCreate"), "");
        assert_eq!(check("d/f", "File"), "");
        assert!(check("d/f", "Socket").contains("is not a socket file"));
        assert!(check("d/../x", "").contains("must not contain .."));
        assert_eq!(check("nowhere", ""), "");
    }
}
