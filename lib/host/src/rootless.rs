//! What a node in a user namespace lacks: cgroup controllers and IDs.

use std::fs;
use std::path::Path;
use std::sync::OnceLock;

use nix::mount::MsFlags;
use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::{AccessFlags, access};

#[derive(Debug, Clone, Default)]
pub struct Rootless {
    /// The number of IDs that exist, counted from 0.
    pub ids: u64,
    pub has_cgroups: bool,
    pub missing_controllers: Vec<&'static str>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the container needs the user or group ID {id}, but this rootless node has no ID above {last}; run `skiff check --rootless` on the host. \
     If the node is an unprivileged container, such as LXC, use a lower ID or extend that container's ID map"
)]
pub struct UnmappedId {
    pub id: u64,
    pub last: u64,
}

/// `None` in the initial user namespace.
pub fn current() -> Option<&'static Rootless> {
    static CURRENT: OnceLock<Option<Rootless>> = OnceLock::new();
    CURRENT.get_or_init(read).as_ref()
}

pub fn has_cgroups() -> bool {
    current().is_none_or(|rootless| rootless.has_cgroups)
}

fn read() -> Option<Rootless> {
    let map = fs::read_to_string("/proc/self/uid_map").ok()?;
    let ids = map.split_whitespace().skip(2).step_by(3).flat_map(str::parse::<u64>).sum();
    let root = Path::new("/sys/fs/cgroup");
    let is_writable = |name: &str| access(&root.join(name), AccessFlags::W_OK).is_ok();
    let v2 = fs::read_to_string(root.join("cgroup.controllers")).ok();
    let has_cgroups = is_writable(if v2.is_some() { "" } else { "memory" });
    let mut missing_controllers = vec!["cpu", "memory"];
    missing_controllers.retain(|name| match &v2 {
        _ if !has_cgroups => true,
        Some(list) => !list.split_whitespace().any(|listed| listed == *name),
        None => !is_writable(name),
    });
    (ids < u32::MAX.into()).then_some(Rootless { ids, has_cgroups, missing_controllers })
}

/// The message of the node's condition, if it ignores some limits.
pub fn limits_error() -> Option<String> {
    let names = current()?.missing_controllers.join(" and ");
    (!names.is_empty()).then(|| {
        format!("pods run without {names} limits, because no cgroup with those controllers is delegated to this user")
    })
}

/// The flags of a path's mount that a remount in a user namespace must repeat.
pub fn locked_flags(path: &Path) -> impl Iterator<Item = (&'static str, MsFlags)> + use<> {
    let found = current().and_then(|_| statvfs(path).ok()).map_or(FsFlags::empty(), |s| s.flags());
    let flags = [
        (FsFlags::ST_NOSUID, ("nosuid", MsFlags::MS_NOSUID)),
        (FsFlags::ST_NODEV, ("nodev", MsFlags::MS_NODEV)),
        (FsFlags::ST_NOEXEC, ("noexec", MsFlags::MS_NOEXEC)),
    ];
    flags.into_iter().filter(move |(flag, _)| found.contains(*flag)).map(|(_, flag)| flag)
}
