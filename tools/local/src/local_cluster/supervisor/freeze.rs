//! Pauses all processes of the nodes, so that a copy of their files shows one moment. It uses signals,
//! because a user often has no cgroup to freeze.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::bail;
use nix::libc;

use crate::local_cluster::state::entries;

const TIMEOUT: Duration = Duration::from_secs(30);

/// The processes that it has stopped, each parent before its children. Dropping it resumes them.
#[derive(Default)]
pub struct Frozen(Vec<(PathBuf, File)>);

impl Frozen {
    /// Processes that were stopped before stay stopped afterwards.
    pub fn new(init_pids: &[u32]) -> anyhow::Result<Self> {
        let (mut frozen, started, mut quiet_passes) = (Self::default(), Instant::now(), 0);
        // A process may start another between the listing and its own check, which the second pass finds.
        while quiet_passes < 2 {
            let running = Vec::from_iter(
                init_pids.iter().flat_map(|init| processes(*init)).filter(|dir| runs(dir)),
            );
            quiet_passes = if running.is_empty() { quiet_passes + 1 } else { 0 };
            if let Some(dir) = running.first().filter(|_| started.elapsed() > TIMEOUT) {
                let name = fs::read_to_string(dir.join("comm")).unwrap_or_default();
                bail!("cannot pause the process {}: stop the cluster first", name.trim());
            }
            for dir in running {
                if let Ok(process) = File::open(&dir)
                    && signal(&process, libc::SIGSTOP).is_ok()
                    && frozen.0.iter().all(|(known, _)| *known != dir)
                {
                    frozen.0.push((dir, process));
                }
            }
            std::thread::sleep(started.elapsed() / 10);
        }
        Ok(frozen)
    }
}

impl Drop for Frozen {
    /// Children come first, so that a shell does not see that its job was stopped.
    fn drop(&mut self) {
        self.0.iter().rev().for_each(|(_, process)| _ = signal(process, libc::SIGCONT));
    }
}

/// Their directories in the node's `/proc`, oldest first. The node's first process writes nothing.
fn processes(init_pid: u32) -> Vec<PathBuf> {
    let proc = PathBuf::from(format!("/proc/{init_pid}/root/proc"));
    let mut pids = Vec::from_iter(entries(&proc).iter().flat_map(|name| name.parse::<u32>()));
    pids.sort_unstable();
    pids.into_iter().filter(|pid| *pid != 1).map(|pid| proc.join(pid.to_string())).collect()
}

fn runs(process: &Path) -> bool {
    entries(&process.join("task")).iter().any(|thread| {
        let read =
            |file: &str| fs::read(process.join("task").join(thread).join(file)).unwrap_or_default();
        // A thread in vfork cannot stop before its child runs a program, and cannot write either.
        let is_in_vfork = || {
            let call = String::from_utf8_lossy(&read("syscall")).split(' ').next().map(str::parse);
            matches!(call, Some(Ok(libc::SYS_clone | libc::SYS_clone3 | VFORK)))
        };
        match read("stat").rsplit(|byte| *byte == b')').next().and_then(|rest| rest.get(1)) {
            None | Some(b'T' | b't' | b'Z' | b'X') => false,
            Some(b'D') => !is_in_vfork(),
            Some(_) => true,
        }
    })
}

#[cfg(target_arch = "x86_64")]
const VFORK: libc::c_long = libc::SYS_vfork;
/// Other architectures use `clone`.
#[cfg(not(target_arch = "x86_64"))]
const VFORK: libc::c_long = libc::c_long::MIN;

fn signal(process: &File, signal: i32) -> io::Result<()> {
    // SAFETY: the only pointer is null, which the call allows.
    let result = unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            process.as_raw_fd(),
            signal,
            std::ptr::null::<u8>(),
            0,
        )
    };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}
