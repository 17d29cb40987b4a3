//! An empty root directory in memory, so that the kubelets neither see nor change the real host.

use std::fs;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, CpuSet, sched_getcpu, sched_setaffinity, unshare};
use nix::sys::resource::{Resource, setrlimit};
use nix::unistd::{Pid, chroot, getegid, geteuid};

/// Ends a run in which a component loops without yielding.
const MAX_CPU_SECONDS: u64 = 120;

/// Call it while the process has one thread.
pub fn enter() -> anyhow::Result<()> {
    let (uid, gid) = (geteuid(), getegid());
    if !uid.is_root() {
        unshare(CloneFlags::CLONE_NEWUSER)?;
        fs::write("/proc/self/setgroups", "deny")?;
        fs::write("/proc/self/uid_map", format!("0 {uid} 1"))?;
        fs::write("/proc/self/gid_map", format!("0 {gid} 1"))?;
    }
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    mount(none, "/tmp", Some("tmpfs"), MsFlags::empty(), Some("size=1g,nr_inodes=100k"))?;
    std::env::set_current_dir("/tmp")?;
    for directory in ["tmp", "etc", "proc/self/fd"] {
        fs::create_dir_all(directory)?;
    }
    // It lists only the mounts below the new root.
    fs::write("proc/self/mountinfo", "")?;
    for path in ["/proc/self/fd", "/proc/self/mountinfo"] {
        mount(Some(path), &path[1..], none, MsFlags::MS_BIND, none)?;
    }
    chroot(".")?;
    fs::write("/proc/meminfo", "MemTotal: 8388608 kB\nMemAvailable: 8388608 kB\n")?;
    fs::write("/etc/resolv.conf", "")?;
    // The nodes report this count of CPUs, and threads take turns faster on one.
    let mut cpus = CpuSet::new();
    cpus.set(sched_getcpu()?)?;
    sched_setaffinity(Pid::from_raw(0), &cpus)?;
    Ok(setrlimit(Resource::RLIMIT_CPU, MAX_CPU_SECONDS, MAX_CPU_SECONDS)?)
}
