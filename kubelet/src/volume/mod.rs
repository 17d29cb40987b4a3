//! A pod's volumes: folders and files on the node that its containers get mounted.
//!
//! ```text
//! <root>/pods/<uid>/
//!   volumes/<plugin>/<name>/                    content or a mount; see `dir_name`
//!   volume-subpaths/<volume>/<container>/<n>    bind mounts of checked sub paths
//!   containers/<name>/                          termination messages
//!   etc-hosts, hostname, resolv.conf
//! ```
//!
//! A kind of volume is a file here with a [`Plugin`], and one line in `PLUGINS`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

pub use skiff_host::tree::remove;
use skiff_host::{mounts, tree};
use skiff_proto::csi::migration;
use skiff_proto::model::{ConfigMap, Pod, Secret, Volume};

use crate::config::Config;
use crate::metrics::storage_operation;
use crate::pod::downward::Facts;

pub mod atomic;
pub mod claims;
mod config_map;
pub mod csi;
mod disk;
mod downward_api;
mod empty_dir;
pub mod error;
mod files;
mod host_path;
mod image;
pub mod iscsi;
mod mount_flags;
pub mod nfs;
pub mod node_folder;
mod ownership;
pub mod plugin;
mod projected;
pub mod reclaim;
mod secret;
pub mod tokens;
mod unmapped_id;

pub use error::{MountError, VolumeError};
pub use plugin::{Mounted, Plugin, Request, Spec};

/// The first that supports a volume serves it.
static PLUGINS: &[&dyn Plugin] = &[
    &empty_dir::EmptyDir,
    &config_map::ConfigMap,
    &secret::Secret,
    &downward_api::DownwardApi,
    &projected::Projected,
    &host_path::HostPath,
    &node_folder::SkiffLocal,
    &node_folder::Local,
    &nfs::Nfs,
    &iscsi::Iscsi,
    &image::Image,
    &csi::Csi,
];

pub const SUB_PATHS_DIR: &str = "volume-subpaths";

/// The name of a pod's `/etc/hosts`. A pod that an earlier release started keeps its file.
pub fn hosts_file(pod_dir: &Path) -> &'static str {
    if pod_dir.join("hosts").exists() { "hosts" } else { "etc-hosts" }
}

/// A pod's volumes by name.
pub type MountedVolumes = BTreeMap<String, Mounted>;

/// What a pod refers to, as far as it exists.
#[derive(Debug, Clone, Default)]
pub struct Lookups {
    pub config_maps: BTreeMap<String, ConfigMap>,
    pub secrets: BTreeMap<String, Secret>,
    /// Of its service account.
    pub tokens: BTreeMap<tokens::TokenRequest, String>,
    /// What its claims are bound to, by the name of the volume in the pod.
    pub claims: BTreeMap<String, claims::Claimed>,
    /// The unpacked layers of its image volumes, likewise.
    pub image_layers: BTreeMap<String, Vec<PathBuf>>,
    /// What CSI drivers are to be asked for, likewise.
    pub drivers: BTreeMap<String, csi::Wanted>,
    /// For the iSCSI volumes that are not set up yet.
    pub iscsi: BTreeMap<String, iscsi::Login>,
}

/// What a pod's volumes are made from.
pub struct Sources<'a> {
    pub pod: &'a Pod,
    pub lookups: &'a Lookups,
    pub facts: &'a Facts,
    pub config: &'a Config,
}

/// Makes every volume of the pod, or brings it up to date. Repeating it changes nothing that
/// is right. Blocking.
pub fn set_up(pod_dir: &Path, sources: &Sources<'_>) -> Result<MountedVolumes, VolumeError> {
    let room_bytes = Cell::new(files::POD_MAX_BYTES);
    let one = |volume: &Volume| match set_up_one(pod_dir, volume, sources, &room_bytes) {
        Ok(mounted) => Ok((volume.name.clone(), mounted)),
        Err(why) => {
            let why = unmapped_id::explain(why, sources.pod, skiff_host::rootless::current());
            Err(VolumeError { volume: volume.name.clone(), why })
        }
    };
    // All are tried before the worst failure is told: a token behind a deleted ConfigMap is renewed.
    let mut all: Vec<_> = sources.pod.spec.volumes.iter().map(one).collect();
    all.sort_by_key(|one| !one.as_ref().is_err_and(VolumeError::is_of_host));
    all.into_iter().collect()
}

fn set_up_one(
    pod_dir: &Path,
    volume: &Volume,
    sources: &Sources<'_>,
    room_bytes: &Cell<usize>,
) -> Result<Mounted, MountError> {
    let Sources { pod, lookups, facts, config } = *sources;
    let claimed = lookups.claims.get(&volume.name);
    let spec = Spec { volume, persistent: claimed.map(|claimed| &claimed.volume) };
    let plugin = plugin_for(&spec)?;
    let plugin_dir = pod_dir.join("volumes").join(folder_name(plugin));
    let dir = find_dir(&plugin_dir, &volume.name, dir_name(pod, lookups, &volume.name));
    let request = Request { spec, dir, room_bytes, pod, lookups, facts, config };
    let mut mounted = match plugin.reconstruct(&request) {
        Some(mounted) => mounted,
        None => storage_operation("volume_mount", plugin.name(), || plugin.set_up(&request))?,
    };
    mounted.is_device = spec.is_block();
    mounted.read_only |= claimed.is_some_and(|claimed| claimed.read_only);
    Ok(mounted)
}

/// A claim's directory has the name of its PersistentVolume, as upstream's does. If that name could
/// belong to another volume of the pod, the directory has the volume's name in the pod.
pub fn dir_name<'a>(pod: &Pod, lookups: &'a Lookups, volume: &'a str) -> &'a str {
    let Some(claimed) = lookups.claims.get(volume) else { return volume };
    let name = claimed.volume.metadata.name.as_str();
    let stem = name.trim_end_matches(node_folder::DISK_SUFFIX);
    let mut earlier = lookups.claims.iter().take_while(|(other, _)| *other != volume);
    let is_taken = pod.spec.volumes.iter().any(|other| other.name == stem)
        || earlier.any(|(_, other)| other.volume.metadata.name == name);
    if is_taken { volume } else { name }
}

/// Prefers an existing directory with the volume's name in the pod, which earlier releases used.
pub fn find_dir(plugin_dir: &Path, volume: &str, dir_name: &str) -> PathBuf {
    let own = plugin_dir.join(volume);
    // Lists the parent, because a stat would block on an unreachable file server.
    let is_own = volume == dir_name || children(plugin_dir).is_ok_and(|all| all.contains(&own));
    if is_own { own } else { plugin_dir.join(dir_name) }
}

/// The directories of all of a pod's volumes.
pub fn dirs(pod_dir: &Path) -> Vec<PathBuf> {
    grandchildren(&pod_dir.join("volumes"))
}

fn grandchildren(dir: &Path) -> Vec<PathBuf> {
    let list = |dir: &Path| children(dir).unwrap_or_default();
    list(dir).iter().flat_map(|child| list(child)).collect()
}

fn plugin_for(spec: &Spec<'_>) -> Result<&'static dyn Plugin, MountError> {
    let plugin = PLUGINS.iter().copied().find(|plugin| plugin.supports(spec));
    if spec.is_block() && !plugin.is_some_and(Plugin::serves_block) {
        return Err(MountError::Block);
    }
    plugin.ok_or_else(|| {
        migration::unserved(spec.volume, spec.persistent)
            .map_or(MountError::NoPlugin, MountError::Unserved)
    })
}

fn folder_name(plugin: &dyn Plugin) -> String {
    plugin.name().replace('/', "~")
}

fn images_dir(pod_dir: &Path) -> PathBuf {
    pod_dir.join("volumes").join(folder_name(&image::Image))
}

/// Whether the pod has images as volumes, which the runtime holds for it.
pub fn has_images(pod_dir: &Path) -> bool {
    images_dir(pod_dir).exists()
}

pub fn image_is_mounted(pod_dir: &Path, volume: &str) -> bool {
    mounts::is_mounted(&images_dir(pod_dir).join(volume))
}

/// Takes down the volumes of a pod, as far as its folder says that there are any: the pod itself may
/// be unknown by now. Nothing there is success. Blocking.
pub fn tear_down(pod_dir: &Path) -> io::Result<()> {
    let volumes = pod_dir.join("volumes");
    let mounts = mounts::MountTable::read()?;
    // Earlier releases used the second name.
    let sub_paths = [SUB_PATHS_DIR, "subpaths"].map(|name| pod_dir.join(name));
    sub_paths.iter().try_for_each(|dir| mounts.unmount_below(dir))?;
    for kind in children(&volumes)? {
        let is_its_folder = |plugin: &&&dyn Plugin| kind.ends_with(folder_name(**plugin));
        let plugin = PLUGINS.iter().find(is_its_folder);
        for volume in children(&kind)? {
            match plugin {
                Some(plugin) => storage_operation("volume_unmount", plugin.name(), || {
                    plugin.tear_down(&volume, &mounts)
                })?,
                None => tracing::warn!(
                    volume = %volume.display(),
                    "no plugin recognizes this volume; unmounting and removing it"
                ),
            }
        }
    }
    mounts.unmount_below(pod_dir)?;
    remove(&volumes)?;
    sub_paths.iter().try_for_each(|dir| remove(dir))?;
    iscsi::release(pod_dir).map_err(io::Error::other)?;
    skiff_host::file::remove(&pod_dir.join(claims::VOLUMES_NOTE))
}

/// True while a CSI, iSCSI or NFS volume is mounted for the pod. Blocking.
pub fn has_external_mounts(pod_dir: &Path) -> io::Result<bool> {
    let plugins: [&dyn Plugin; 3] = [&csi::Csi, &iscsi::Iscsi, &nfs::Nfs];
    for dir in plugins.map(|plugin| pod_dir.join("volumes").join(folder_name(plugin))) {
        if dir.exists() && mounts::MountTable::read()?.first_inside(&dir).is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

fn children(folder: &Path) -> io::Result<Vec<PathBuf>> {
    match fs::read_dir(folder) {
        Ok(entries) => entries.map(|entry| Ok(entry?.path())).collect(),
        Err(why) if why.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(why) => Err(why),
    }
}

/// Removes what is in a folder. Not with something mounted in it, which may be anybody's. Blocking.
pub fn empty(folder: &Path) -> io::Result<()> {
    // The check and the deletion must resolve a link in the same way.
    let folder = &folder.canonicalize()?;
    if let Some(mounted) = mounts::MountTable::read()?.first_inside(folder) {
        let why = format!("{} is mounted there: unmount it first", mounted.display());
        return Err(io::Error::other(why));
    }
    tree::empty(folder)
}

#[cfg(test)]
mod tests;
