//! The files in a node's data, run and log directories.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::soak::judge::{EXACT, Limit, Sample};
use crate::soak::node::Node;

pub const CONTAINERD_LOG: &str = "data/containerd/containerd.log";
pub const CONTAINERD_LOG_BYTES: u64 = 10 << 20;
const ROTATED_CONTAINERD_LOG: &str = "data/containerd/containerd.log.1";
/// It also has the lines that containerd wrote during the rotation.
const ROTATED_CONTAINERD_LOG_BYTES: u64 = CONTAINERD_LOG_BYTES + (256 << 10);
pub const LAST_LOGS: &str = "data/kubelet/last-logs";
const LAST_LOGS_BYTES: u64 = 8 << 20;
/// The log, its reserved segment, the engine's segments with their garbage, and two snapshots.
const STORE_BYTES: u64 = 64 << 20;
const SNAPSHOTS: u64 = 5;
/// Two for each of a container's four clients. Only one container has any.
const ATTACH_PIPES: u64 = 8;
/// It has a link to the log directory of each deleted pod, for as long as that stays.
const DELETED_LOGS: &str = "data/kubelet/deleted-logs";
const DELETED_LOG_RETENTION: Duration = Duration::from_secs(90);
/// An agent removes what it has not needed for two minutes from this cache, every two minutes.
const OFFLINE_CACHE: &str = "data/agent/kept";
const OFFLINE_CACHE_RETENTION: Duration = Duration::from_secs(240);
/// The collections that an agent follows, and what its three steady pods use.
const OFFLINE_CACHE_FILES: u64 = 32;
/// Databases keep the size that their fullest moment needed.
const DISK_SPACE: Limit = Limit::Plateau { slack: 2 << 20 };

pub fn count(sample: &mut Sample, node: &Node) {
    let retained = retained_logs(node);
    for top in ["data", "run", "pods", "containers"] {
        let Ok(root) = node.path(top).metadata() else { continue };
        walk(&node.path(top), root.dev(), &mut |path, metadata| {
            let target = std::fs::read_link(path).unwrap_or_else(|_| path.to_owned());
            if !target.ancestors().any(|dir| retained.contains(dir)) {
                count_file(sample, node, path, metadata);
            }
        });
    }
}

fn count_file(sample: &mut Sample, node: &Node, path: &Path, metadata: &Metadata) {
    let path = path.strip_prefix(node.dir.path()).expect("a file of the node");
    let parent = path.parent().expect("a directory");
    let bytes = metadata.blocks() * 512;
    let text = path.to_string_lossy();
    let mut add_bounded = |what: &str, bound: u64, value: u64| {
        sample.add(&format!("{}: {what}", node.name), Limit::Bound(bound), value);
    };
    if parent.starts_with("data/store") {
        add_bounded("bytes in data/store", STORE_BYTES, bytes);
    } else if parent.starts_with(LAST_LOGS) {
        add_bounded(&format!("bytes in {LAST_LOGS}"), LAST_LOGS_BYTES, bytes);
    } else if text == CONTAINERD_LOG {
        add_bounded(&format!("bytes in {text}"), CONTAINERD_LOG_BYTES, metadata.len());
    } else if text == ROTATED_CONTAINERD_LOG {
        add_bounded(&format!("bytes in {text}"), ROTATED_CONTAINERD_LOG_BYTES, metadata.len());
    } else if parent.starts_with(OFFLINE_CACHE) {
        if age(node, metadata) > OFFLINE_CACHE_RETENTION {
            let name = format!("{}: old files in {OFFLINE_CACHE}", node.name);
            sample.add_item(&name, Limit::Bound(OFFLINE_CACHE_FILES), &text);
        }
    } else if parent.starts_with("run/containers") && is_attach_pipe(path) {
        add_bounded("pipes for attached clients", ATTACH_PIPES, 1);
    } else if parent.starts_with("data/snapshots") {
        add_bounded("snapshots", SNAPSHOTS, 1);
    } else {
        let depth = if path.starts_with("data") || path.starts_with("run") { 2 } else { 1 };
        let place: PathBuf = path.components().take(depth).collect();
        let place = place.display();
        // A directory near the top may be created on first use.
        let is_near_top = path.components().count() <= depth || parent == Path::new("data/kubelet");
        if !(metadata.is_dir() && is_near_top) {
            let name = format!("{}: files in {place}", node.name);
            sample.add_item(&name, EXACT, &text).includes_records = true;
        }
        sample.add(&format!("{}: bytes in files", node.name), DISK_SPACE, bytes).includes_records =
            true;
    }
}

fn is_attach_pipe(path: &Path) -> bool {
    let is_output = path.file_stem().is_some_and(|stem| stem == "stdout" || stem == "stderr");
    is_output && path.extension().is_some()
}

/// The log directories of deleted pods whose time is not up.
fn retained_logs(node: &Node) -> BTreeSet<PathBuf> {
    let links = std::fs::read_dir(node.path(DELETED_LOGS)).into_iter().flatten().flatten();
    let retained = |link: std::fs::DirEntry| {
        if age(node, &link.metadata().ok()?) > DELETED_LOG_RETENTION {
            return None;
        }
        std::fs::read_link(link.path()).ok()
    };
    links.filter_map(retained).collect()
}

/// A node's timers begin again when it restarts.
fn age(node: &Node, metadata: &Metadata) -> Duration {
    let age = metadata.modified().ok().and_then(|time| time.elapsed().ok());
    age.unwrap_or_default().min(node.uptime())
}

/// Visits everything below `dir` that is on the file system `device`, and the mount points.
pub fn walk(dir: &Path, device: u64, visit: &mut dyn FnMut(&Path, &Metadata)) {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        let Ok(metadata) = entry.metadata() else { continue };
        visit(&entry.path(), &metadata);
        if metadata.is_dir() && metadata.dev() == device {
            walk(&entry.path(), device, visit);
        }
    }
}
