//! The symlinks in `/var/log/containers`, where most log collectors look by default. They parse
//! the pod, namespace and container from the name: `POD_NAMESPACE_CONTAINER-ID.log`.

use std::collections::HashSet;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use skiff_kit::{bounded, edge};

use crate::config::Config;
use crate::ports::PodRef;

/// The longest file name, less `.log`.
const STEM_MAX_BYTES: usize = 251;
const POD_KEY_BYTES: usize = 128;

/// Links the log of a container that has just started. A failure does not affect the container.
pub async fn link(config: &Config, pod: &PodRef, container: &str, id: &str, log: &Path) {
    let Some(links) = links_dir(&config.pod_log_dir(pod)) else { return };
    let stem = format!("{}_{}_{container}-{id}", pod.name, pod.namespace);
    let name = format!("{}.log", bounded::beginning(&stem, STEM_MAX_BYTES));
    let log = log.to_owned();
    let pod_name = pod.name.clone();
    let link = move || create(&links, &pod_name, &name, &log);
    if let Err(why) = edge::blocking("kubelet-logs", pod.to_string(), link).await.flatten() {
        tracing::warn!(%pod, container, "failed to create the log's symlink: {why}");
    }
}

/// Removes the links into these pods' log directories. Blocking.
pub fn remove(pod_logs: &[PathBuf]) {
    let dirs: HashSet<&Path> = pod_logs.iter().map(PathBuf::as_path).collect();
    let names = pod_logs.iter().filter_map(|dir| dir.file_name()?.to_str()?.split('_').nth(1));
    let pods: HashSet<&str> = names.map(pod_key).collect();
    // `--log-dir` may have changed since a pod was deleted.
    let links: HashSet<PathBuf> = pod_logs.iter().filter_map(|dir| links_dir(dir)).collect();
    for links in links {
        remove_where(&links, &pods, |_, target| target.ancestors().any(|dir| dirs.contains(dir)));
    }
}

/// The part of a pod's name that neither its links nor its log directory truncate.
fn pod_key(name: &str) -> &str {
    bounded::beginning(name, POD_KEY_BYTES)
}

/// `containers`, beside the log directory if that is named `pods`. With any other `--log-dir`,
/// nothing is created outside it.
fn links_dir(pod_logs: &Path) -> Option<PathBuf> {
    let log_dir = pod_logs.parent().filter(|log_dir| log_dir.ends_with("pods"))?;
    Some(log_dir.with_file_name("containers"))
}

/// Also removes the links to this container's deleted logs. Those of other containers are left
/// alone, because a log is briefly missing while it is rotated.
fn create(links: &Path, pod: &str, name: &str, log: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o750).create(links)?;
    let link = links.join(name);
    // A container's first run has no earlier links, so it need not read those of all other pods.
    if log.ends_with("0.log") && symlink(log, &link).is_ok() {
        return Ok(());
    }
    // A truncated name may be the same for every restart.
    remove_where(links, &HashSet::from([pod_key(pod)]), |link, target| {
        target.parent() == log.parent() && (link.ends_with(name) || !target.exists())
    });
    symlink(log, link)
}

/// Reads only the links of `pods`, because finished pods may have many.
fn remove_where(links: &Path, pods: &HashSet<&str>, is_stale: impl Fn(&Path, &Path) -> bool) {
    let entries = fs::read_dir(links).into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    let is_of_pods = |name: &String| pods.contains(pod_key(name.split('_').next().unwrap_or("")));
    for name in names.filter(is_of_pods) {
        let link = links.join(name);
        if fs::read_link(&link).is_ok_and(|target| is_stale(&link, &target))
            && let Err(why) = fs::remove_file(&link)
            // Another pod's worker may have removed it first.
            && why.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(link = %link.display(), "failed to remove a log's symlink: {why}");
        }
    }
}
