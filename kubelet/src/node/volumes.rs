//! Reports the free space for `skiff-local` volumes in the Node's annotations, and whether their sizes
//! are enforced. The scheduler and the controllers use that to choose a node for a claim.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nix::unistd::{AccessFlags, access};
use serde_json::{Value, json};
use skiff_client::Cache;
use skiff_kit::edge;
use skiff_proto::model::StorageClass;
use skiff_proto::storage::{self, LOCAL, NODE_PATHS, NodePathStatus, VOLUME_SIZES, VOLUMES_FREE};
use skiff_proto::{Quantity, resource};
use skiff_volume::error::FolderError;
use skiff_volume::trash::Trash;
use skiff_volume::{node_path, quota};
use tokio::sync::{Notify, watch};

use super::driver::NodeDeps;
use crate::host::capacity::Room;
use crate::pod::reference::about_node;

/// Smaller changes than this part of the disk are not told.
const STEPS: i64 = 64;
const MIB: i64 = 1 << 20;
const NODE_PATH_INTERVAL: Duration = Duration::from_secs(10);

/// The value of [`NODE_PATHS`], once it is known.
pub type NodePaths = watch::Sender<Option<String>>;

/// What the Node says now.
#[derive(Debug, Default)]
pub struct Told {
    free_bytes: Option<i64>,
    node_paths: Option<String>,
}

impl Told {
    /// The annotations to be written, when there is something new to tell. Looks at the disk.
    pub fn news(&mut self, deps: &NodeDeps, node_paths: Option<String>) -> Option<Value> {
        let (dir, is_first) = (&deps.config.volumes_dir, self.free_bytes.is_none());
        let mut news = Value::Null;
        if let Some(free) = self.change(&room(dir, &deps.trash)) {
            news[VOLUMES_FREE] = json!(rounded(free));
        }
        if is_first {
            let kept = match has_quota(dir) {
                true => "kept by project quota",
                false => "not kept: the file system has no project quota (mount option prjquota)",
            };
            news[VOLUME_SIZES] = kept.into();
            news["volumes.kubernetes.io/controller-managed-attach-detach"] = "true".into();
        }
        if node_paths != self.node_paths {
            news[NODE_PATHS] = json!(node_paths);
            self.node_paths = node_paths;
        }
        news.is_object().then_some(news)
    }

    fn change(&mut self, room: &Room) -> Option<i64> {
        let free = room.disk_available_bytes;
        let step = room.disk_total_bytes / STEPS;
        if self.free_bytes.is_some_and(|told| (told - free).abs() <= step) {
            return None;
        }
        self.free_bytes = Some(free);
        Some(free)
    }
}

/// The trash counts as free space.
fn room(dir: &Path, trash: &Trash) -> Room {
    let room = Room::read(dir);
    let available = room.disk_available_bytes.saturating_add_unsigned(trash.bytes(dir));
    Room { disk_available_bytes: available.min(room.disk_total_bytes), ..room }
}

fn rounded(bytes: i64) -> Quantity {
    Quantity::from_bytes(bytes - bytes % MIB)
}

fn has_quota(dir: &Path) -> bool {
    let existing = dir.ancestors().find_map(|dir| dir.canonicalize().ok());
    existing.is_some_and(|dir| quota::is_kept(&dir))
}

/// Checks each `nodePath` that a class names or that the node has used. It is apart from the Node's
/// status, which a disk that hangs must not delay.
pub async fn watch_node_paths(deps: &Arc<NodeDeps>, node_paths: &NodePaths) {
    let changed = Arc::new(Notify::new());
    let wake = changed.clone();
    let classes = Cache::<StorageClass>::typed(deps.api.clone(), &resource::STORAGE_CLASSES)
        .on_change(move |_| wake.notify_one())
        .start(&deps.shutdown);
    classes.synced().await;
    let mut reported = BTreeMap::<String, Told>::new();
    loop {
        let local = classes.list().into_iter().filter(|class| class.value.provisioner == LOCAL);
        let named =
            local.filter_map(|class| Some(storage::node_path(&class.value).ok()??.to_owned()));
        let (named, node) = (named.collect(), deps.clone());
        let measure = move || measure(&node, named);
        let measured = edge::blocking("kubelet-volume", "node paths".into(), measure).await;
        let mut statuses = BTreeMap::new();
        for (path, result) in measured.unwrap_or_default() {
            let status = match result {
                Ok((room, quota)) => {
                    let told = reported.entry(path.clone()).or_default();
                    let free = told.change(&room).or(told.free_bytes).unwrap_or(0);
                    NodePathStatus::Usable { free: rounded(free), quota }
                }
                Err(error) => {
                    let is_new = !node_paths
                        .borrow()
                        .as_ref()
                        .is_some_and(|json| json.contains(&json!(error.to_string()).to_string()));
                    if is_new && matches!(error, FolderError::NotMounted(_)) {
                        let node = about_node(&deps.config);
                        deps.recorder.warning(&node, "VolumeDiskNotMounted", error.to_string());
                    }
                    NodePathStatus::Unusable { error: error.to_string() }
                }
            };
            statuses.insert(path, status);
        }
        reported.retain(|path, _| statuses.contains_key(path));
        let json = Some(json!(statuses).to_string());
        if *node_paths.borrow() != json {
            node_paths.send_replace(json);
        }
        match statuses.is_empty() {
            true => changed.notified().await,
            false => drop(tokio::time::timeout(NODE_PATH_INTERVAL, changed.notified()).await),
        }
    }
}

/// The space in each directory, and whether it has quotas. Blocking.
fn measure(
    deps: &NodeDeps,
    mut paths: BTreeSet<String>,
) -> BTreeMap<String, Result<(Room, bool), FolderError>> {
    paths.extend(node_path::used(&deps.config.root_dir).into_iter().map(|used| used.node_path));
    let measure = |path: &str| {
        node_path::check(&deps.config.volumes(), path)?;
        let dir = node_path::volumes_dir(path);
        access(if dir.exists() { &*dir } else { Path::new(path) }, AccessFlags::W_OK)
            .map_err(|error| FolderError::NodePath(path.to_owned(), error.desc().to_owned()))?;
        Ok((room(&dir, &deps.trash), has_quota(&dir)))
    };
    let measured: BTreeMap<_, _> =
        paths.into_iter().map(|path| (path.clone(), measure(&path))).collect();
    let usable = measured.iter().filter(|(_, result)| result.is_ok()).map(|(path, _)| &**path);
    if let Err(error) = node_path::record_usable(&deps.config.root_dir, &usable.collect::<Vec<_>>())
    {
        tracing::debug!("cannot record the usable nodePaths: {error}");
    }
    measured
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_changes_are_not_told() {
        let mut told = Told::default();
        let mut check = |free: i64, expected: Option<i64>| {
            let room =
                Room { disk_total_bytes: 6400, disk_available_bytes: free, ..Default::default() };
            assert_eq!(told.change(&room), expected, "{free}");
        };
        check(1000, Some(1000));
        check(900, None);
        check(1100, None);
        check(899, Some(899));
    }
}
