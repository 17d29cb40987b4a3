//! The user and the mounts of a container as the node sees them, for `skiff why`.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use nix::sys::statvfs::{FsFlags, statvfs};
use serde_json::Value;
use skiff_kit::edge;
use skiff_proto::model::{TracedContainer, TracedMount};
use tokio::sync::Semaphore;

/// A volume whose server does not respond blocks a thread.
static INSPECTIONS: Semaphore = Semaphore::const_new(8);
const MAX_ENTRIES: usize = 2000;
const MAX_WRITTEN: usize = 5;
/// Nobody expects these to be kept.
const SCRATCH_DIRECTORIES: [&str; 9] = [
    "/etc",
    "/root/.cache",
    "/run",
    "/tmp",
    "/usr",
    "/var/cache",
    "/var/log",
    "/var/run",
    "/var/tmp",
];

/// `spec` is the container's OCI runtime spec, and `pid` its process if it is running.
pub async fn inspect(id: String, spec: Value, pid: Option<u32>) -> io::Result<TracedContainer> {
    let permit = INSPECTIONS.acquire().await.map_err(io::Error::other)?;
    edge::blocking("kubelet-trace", id, move || (given(&spec, pid), permit).0).await
}

/// The directories with files in the writable layer of a process's container. Blocking.
fn written(pid: u32) -> Option<Vec<String>> {
    let mounts = std::fs::read_to_string(format!("/proc/{pid}/mountinfo")).ok()?;
    let root = mounts.lines().find(|line| line.split(' ').nth(4) == Some("/"))?;
    let upper = PathBuf::from(root.split(',').find_map(|option| option.strip_prefix("upperdir="))?);
    let (mut pending, mut found, mut budget) = (vec![upper.clone()], BTreeSet::new(), MAX_ENTRIES);
    while let Some(directory) = pending.pop() {
        let path = Path::new("/").join(directory.strip_prefix(&upper).ok()?);
        if SCRATCH_DIRECTORIES.iter().any(|scratch| path.starts_with(scratch)) {
            continue;
        }
        for entry in std::fs::read_dir(directory).into_iter().flatten().flatten().take(budget) {
            budget -= 1;
            match entry.metadata() {
                Ok(file) if file.is_dir() => pending.push(entry.path()),
                // The runtime creates empty files as mount points.
                Ok(file) if file.is_file() && file.len() > 0 => {
                    found.insert(path.display().to_string());
                }
                _ => {}
            }
        }
    }
    Some(found.into_iter().take(MAX_WRITTEN).collect())
}

/// From an OCI runtime spec. Blocking.
fn given(spec: &Value, pid: Option<u32>) -> TracedContainer {
    let (user, id) = (&spec["process"]["user"], |id: &Value| id.as_u64()?.try_into().ok());
    let more = user["additionalGids"].as_array().into_iter().flatten();
    let groups: BTreeSet<u32> = more.chain([&user["gid"]]).filter_map(id).collect();
    let mounts = spec["mounts"].as_array().into_iter().flatten().filter_map(|mount| {
        let source = mount["source"].as_str().filter(|source| source.starts_with('/'))?;
        let (path, metadata) =
            (mount["destination"].as_str()?.to_owned(), std::fs::metadata(source).ok()?);
        Some(TracedMount {
            path,
            owner: metadata.uid(),
            group: metadata.gid(),
            mode: metadata.mode() & 0o7777,
            read_only: statvfs(source).is_ok_and(|of| of.flags().contains(FsFlags::ST_RDONLY)),
            empty: std::fs::read_dir(source)
                .is_ok_and(|all| all.flatten().all(|entry| entry.file_name() == "lost+found")),
        })
    });
    TracedContainer {
        user: id(&user["uid"]).unwrap_or(0),
        groups: groups.into_iter().collect(),
        mounts: mounts.collect(),
        written: pid.and_then(written).unwrap_or_default(),
    }
}
