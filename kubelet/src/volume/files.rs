//! What configMap, secret, downwardAPI and projected volumes share: files that the kubelet writes,
//! and writes again when their sources change.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use base64::Engine;
use bytes::Bytes;
use skiff_host::mounts;
use skiff_proto::model::{KeyToPath, VolumeMount};
use skiff_volume::directory::make_dir;

use super::atomic::{self, File, Payload};
use super::error::MountError;
use super::plugin::{Mounted, Request};

const DEFAULT_MODE: u32 = 0o644;
/// Of all such files of one pod. A few lines of it can name one large key a thousand times, and no limit of the pod
/// counts what the kubelet writes.
pub const POD_MAX_BYTES: usize = 64 << 20;
/// Files and folders take whole ones.
const BLOCK_BYTES: usize = 4 << 10;
/// What an empty file takes.
const INODE_BYTES: usize = 256;

/// The keys of a ConfigMap or a Secret.
pub struct Keys<'a> {
    pub texts: &'a BTreeMap<String, String>,
    /// In base64.
    pub encoded: &'a BTreeMap<String, String>,
}

impl Keys<'_> {
    fn get(&self, key: &str) -> Option<Bytes> {
        let engine = &base64::engine::general_purpose::STANDARD;
        let decoded = self.encoded.get(key).and_then(|value| engine.decode(value).ok());
        decoded.or_else(|| Some(self.texts.get(key)?.clone().into_bytes())).map(Bytes::from)
    }
}

/// Files as they are gathered from the sources of a volume.
#[derive(Debug, Default)]
pub struct Files {
    payload: Payload,
    mode: u32,
    /// What they take on a disk.
    bytes: usize,
}

impl Files {
    pub fn new(default_mode: Option<i32>) -> Self {
        Self { mode: mode(default_mode).unwrap_or(DEFAULT_MODE), ..Self::default() }
    }

    pub fn add(
        &mut self,
        path: &str,
        data: Bytes,
        own_mode: Option<i32>,
    ) -> Result<(), MountError> {
        self.add_owned(path, data, own_mode, None)
    }

    /// Like `add`, for a file that belongs to the user `owner`.
    pub fn add_owned(
        &mut self,
        path: &str,
        data: Bytes,
        own_mode: Option<i32>,
        owner: Option<u32>,
    ) -> Result<(), MountError> {
        let path = cleaned(path).ok_or_else(|| MountError::FilePath(path.to_owned()))?;
        let blocks = data.len().div_ceil(BLOCK_BYTES) + path.matches('/').count();
        self.bytes += INODE_BYTES + blocks * BLOCK_BYTES;
        if self.bytes > POD_MAX_BYTES {
            return Err(MountError::TooLarge);
        }
        let mode = mode(own_mode).unwrap_or(self.mode);
        self.payload.insert(path, File { data, mode, owner });
        Ok(())
    }

    /// All keys, or those that `items` names. `missing` says that one of them is not there.
    pub fn add_keys(
        &mut self,
        keys: &Keys<'_>,
        items: &[KeyToPath],
        optional: bool,
        missing: fn(String) -> MountError,
    ) -> Result<(), MountError> {
        if items.is_empty() {
            let all = keys.texts.keys().chain(keys.encoded.keys());
            let mut all = all.filter_map(|key| Some((key, keys.get(key)?)));
            return all.try_for_each(|(key, data)| self.add(key, data, None));
        }
        // Items of one key share its bytes.
        let mut read = HashMap::new();
        for item in items {
            match read.entry(&item.key).or_insert_with(|| keys.get(&item.key)) {
                Some(data) => self.add(&item.path, data.clone(), item.mode)?,
                None if optional => {}
                None => return Err(missing(item.key.clone())),
            }
        }
        Ok(())
    }

    /// Writes them to the volume's folder; in memory, if they must not touch the disk.
    pub fn write(self, request: &Request<'_>, secret: bool) -> Result<Mounted, MountError> {
        let room = request.room_bytes.get().checked_sub(self.bytes);
        request.room_bytes.set(room.ok_or(MountError::TooLarge)?);
        let (dir, group) = (&request.dir, request.fs_group());
        let dir_mode = atomic::dir_mode(group);
        make_dir(dir, dir_mode, group)?;
        if secret {
            mounts::tmpfs(dir, None, dir_mode, group)
                .map_err(MountError::io("mount tmpfs on", dir))?;
        }
        atomic::write(dir, &self.payload, group).map_err(MountError::io("write", dir))?;
        for nested in nested_mounts(request) {
            let mut path = dir.clone();
            for name in nested {
                path.push(name);
                // Stay inside the volume, and out of the directories that an update replaces.
                if name.as_encoded_bytes().starts_with(b"..") || path.is_symlink() {
                    break;
                }
                make_dir(&path, dir_mode, group)?;
            }
        }
        Ok(Mounted::read_only(dir))
    }
}

/// The paths in this volume at which a container mounts something. The runtime cannot create these
/// mount points, because the volume is read-only.
fn nested_mounts<'a>(request: &'a Request<'_>) -> impl Iterator<Item = &'a Path> {
    let (spec, name) = (&request.pod.spec, &request.spec.volume.name);
    let path = |mount: &'a VolumeMount| Path::new(mount.mount_path.trim_start_matches('/'));
    let containers = [&spec.init_containers, &spec.containers, &spec.ephemeral_containers];
    containers.into_iter().flatten().flat_map(move |container| {
        let all = &container.volume_mounts;
        all.iter()
            .filter(move |own| {
                own.name == *name && own.sub_path.is_empty() && own.sub_path_expr.is_empty()
            })
            .flat_map(move |own| {
                all.iter().flat_map(move |other| path(other).strip_prefix(path(own)))
            })
    })
}

fn mode(given: Option<i32>) -> Option<u32> {
    given.and_then(|mode| u32::try_from(mode).ok())
}

/// `./a//b/` is `a/b`, as upstream has it. `None`: it leads out, nowhere, or to the writer's own names.
fn cleaned(path: &str) -> Option<String> {
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    let is_inside =
        !path.starts_with('/') && !parts.first()?.starts_with("..") && !parts.contains(&"..");
    is_inside.then(|| parts.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_cleaned_and_stays_inside() {
        assert_eq!(cleaned("./a//..b/./c/").as_deref(), Some("a/..b/c"));
        for path in ["", ".", "./", "/a", "a/../b", "..data", "./..data"] {
            assert_eq!(cleaned(path), None, "{path}");
        }
    }

    #[test]
    fn items_of_one_key_share_its_bytes() {
        let texts = BTreeMap::from([("k".to_owned(), "text".to_owned())]);
        let item = |path: &str| KeyToPath { key: "k".into(), path: path.into(), mode: None };
        let (keys, mut files) =
            (Keys { texts: &texts, encoded: &BTreeMap::new() }, Files::new(None));
        files
            .add_keys(&keys, &[item("a"), item("b")], false, MountError::NoConfigMapKey)
            .expect("adds");
        assert_eq!(files.payload["a"].data.as_ptr(), files.payload["b"].data.as_ptr());
    }
}
