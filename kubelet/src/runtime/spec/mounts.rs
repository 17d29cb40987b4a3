//! The mounts of a container: the kernel's file systems as containerd has them, then the pod's volumes.

use serde_json::{Value, json};

use super::{Host, Shared};
use crate::ports::{ContainerConfig, Mount};

/// Not to be seen in a container that is not privileged.
pub(super) const MASKED: [&str; 12] = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
    "/proc/scsi",
];
/// Not to be changed there.
pub(super) const READ_ONLY: [&str; 5] =
    ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"];

/// The least that runc needs to start something.
pub(super) fn pause() -> Value {
    json!([proc(), dev()])
}

pub(super) fn container(config: &ContainerConfig, shared: &Shared, host: &Host) -> Value {
    let access = if config.security.privileged { "rw" } else { "ro" };
    let mut cgroup_options = vec!["nosuid", "noexec", "nodev", "relatime", access];
    if config.security.privileged {
        // A mount in the host's cgroup namespace resets these options for the whole host.
        cgroup_options.extend(host.cgroup_options.iter().map(String::as_str));
    }
    // crun ignores them for the type `cgroup`. In a user namespace they have no effect, and runc
    // needs that type to fall back to a bind mount.
    let is_host_root = shared.user_namespace.is_none() && skiff_host::rootless::current().is_none();
    let has_options = config.security.privileged && !host.cgroup_options.is_empty();
    let cgroup_type = if has_options && is_host_root { "cgroup2" } else { "cgroup" };
    let defaults = [
        proc(),
        dev(),
        json!({"destination": "/dev/pts", "type": "devpts", "source": "devpts",
            "options": ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"]}),
        json!({"destination": "/dev/mqueue", "type": "mqueue", "source": "mqueue",
            "options": ["nosuid", "noexec", "nodev"]}),
        json!({"destination": "/sys", "type": "sysfs", "source": "sysfs",
            "options": ["nosuid", "noexec", "nodev", access]}),
        json!({"destination": "/sys/fs/cgroup", "type": cgroup_type, "source": "cgroup",
            "options": cgroup_options}),
        json!({"destination": "/dev/shm", "type": "bind", "source": shared.shm,
            "options": ["rbind", "rprivate", "rw"]}),
    ];
    let mut volumes: Vec<&Mount> = config.mounts.iter().collect();
    // A mount inside another one has to come after it.
    volumes.sort_by_key(|mount| depth(&mount.container_path));
    let replaced = |one: &Value| {
        volumes.iter().map(|volume| trimmed(&volume.container_path)).any(|path| {
            // A volume at /dev brings its own terminals and message queues.
            let destination = one["destination"].as_str().unwrap_or_default();
            destination == path
                || (path == "/dev" && matches!(destination, "/dev/pts" | "/dev/mqueue"))
        })
    };
    let list: Vec<Value> = defaults
        .into_iter()
        .filter(|one| !replaced(one))
        .chain(volumes.iter().map(|volume| bind(volume)))
        .collect();
    Value::Array(list)
}

fn proc() -> Value {
    json!({"destination": "/proc", "type": "proc", "source": "proc", "options": ["nosuid", "noexec", "nodev"]})
}

fn dev() -> Value {
    json!({"destination": "/dev", "type": "tmpfs", "source": "tmpfs",
        "options": ["nosuid", "strictatime", "mode=755", "size=65536k"]})
}

fn bind(mount: &Mount) -> Value {
    let access = match (mount.read_only, mount.recursive_read_only) {
        (true, true) => "rro",
        (true, false) => "ro",
        (false, _) => "rw",
    };
    let propagation = if mount.propagation.is_empty() { "rprivate" } else { &mount.propagation };
    let options = [&["rbind", propagation, access], &mount.flags[..]].concat();
    json!({"destination": trimmed(&mount.container_path), "type": "bind", "source": mount.host_path,
        "options": options})
}

fn trimmed(path: &str) -> &str {
    let trimmed = path.trim_end_matches('/');
    if trimmed.is_empty() { "/" } else { trimmed }
}

fn depth(path: &str) -> usize {
    path.split('/').filter(|part| !part.is_empty()).count()
}
