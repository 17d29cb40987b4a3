//! What this machine and process allow, read once.

use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::time::SystemTime;

use super::spec::{Device, Host, capability_names};

const CAP_SYS_RESOURCE: u64 = 1 << 24;
/// The lowest score there is.
const OOM_SCORE_MIN: i32 = -1000;

pub(super) fn look() -> io::Result<Host> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let effective = mask(&status, "CapEff:");
    let own_score = std::fs::read_to_string("/proc/self/oom_score_adj")?;
    let own_score = own_score.trim().parse().unwrap_or(0);
    let mut devices = Vec::new();
    collect_devices(Path::new("/dev"), &mut devices);
    let in_user_namespace = skiff_host::rootless::current().is_some();
    let may_lower = effective & CAP_SYS_RESOURCE != 0 && !in_user_namespace;
    Ok(Host {
        capabilities: capability_names(mask(&status, "CapBnd:")),
        lowest_oom_score: if may_lower { OOM_SCORE_MIN } else { own_score },
        devices,
        cgroup_options: super::cgroup::hierarchy_options(),
        thermal_paths: thermal_paths(),
        in_user_namespace,
    })
}

fn thermal_paths() -> Vec<String> {
    let cpus = std::fs::read_dir("/sys/devices/system/cpu").into_iter().flatten().flatten();
    let paths = cpus.map(|cpu| cpu.path().join("thermal_throttle")).filter(|path| path.exists());
    paths.map(|path| path.display().to_string()).collect()
}

/// Another one after every boot of the host.
pub(super) fn boot_id() -> io::Result<String> {
    Ok(std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// When skiff first ran in this boot. A file keeps the time, so that a restart of skiff does not move it.
pub(super) fn up_since(state_dir: &Path, boot_id: &str) -> io::Result<SystemTime> {
    let file = state_dir.join(format!("boot-{boot_id}"));
    std::fs::File::options()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(file)?
        .metadata()?
        .modified()
}

fn mask(status: &str, field: &str) -> u64 {
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    line.and_then(|hex| u64::from_str_radix(hex.trim(), 16).ok()).unwrap_or(0)
}

/// As containerd does for privileged containers: all nodes but terminals and shared memory.
fn collect_devices(dir: &Path, devices: &mut Vec<Device>) {
    let Ok(entries) = std::fs::read_dir(dir) else { return };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let Ok(metadata) = entry.metadata() else { continue };
        let kind = metadata.file_type();
        if kind.is_dir() {
            let skipped = ["pts", "shm", "fd", "mqueue", ".lxc", ".lxd-mounts", ".udev"];
            if !skipped.iter().any(|one| name == *one) {
                collect_devices(&entry.path(), devices);
            }
        } else if (kind.is_char_device() || kind.is_block_device()) && name != "console" {
            let id = metadata.rdev();
            devices.push(Device {
                path: entry.path().to_string_lossy().into_owned(),
                kind: if kind.is_char_device() { 'c' } else { 'b' },
                major: u64::from(libc::major(id)),
                minor: u64::from(libc::minor(id)),
                mode: metadata.mode() & 0o777,
                uid: metadata.uid(),
                gid: metadata.gid(),
            });
        }
    }
}
