//! The symlinks in `/var/log/containers`, where most log collectors look by default. They parse
//! the pod, namespace and container from the name: `POD_NAMESPACE_CONTAINER-ID.log`.

use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::{fs, io};

use crate::config::Config;
use crate::host::{bounded, edge};
use crate::ports::PodRef;

/// The longest file name, less `.log`.
const STEM_MAX_BYTES: usize = 251;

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

/// Removes the links into a pod's log directory. Blocking.
pub fn remove(pod_logs: &Path) {
    if let Some(links) = links_dir(pod_logs) {
        let name = pod_logs.file_name().unwrap_or_default().to_string_lossy();
        remove_where(&links, name.split('_').nth(1).unwrap_or_default(), |_, target| {
            target.starts_with(pod_logs)
        });
    }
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
    // A truncated name may be the same for every restart.
    remove_where(links, pod, |link, target| {
        target.parent() == log.parent() && (link.ends_with(name) || !target.exists())
    });
    symlink(log, links.join(name))
}

/// Reads only the links whose names begin with `pod`, because deleted pods may have left many.
fn remove_where(links: &Path, pod: &str, is_stale: impl Fn(&Path, &Path) -> bool) {
    let prefix = bounded::beginning(pod, STEM_MAX_BYTES).as_bytes();
    let names = fs::read_dir(links).into_iter().flatten().flatten().map(|entry| entry.file_name());
    for name in names.filter(|name| name.as_encoded_bytes().starts_with(prefix)) {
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
