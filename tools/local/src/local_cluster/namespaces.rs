//! Creates the cluster's user namespace, and starts processes in a node's namespaces.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, ensure};
use nix::sched::{CloneFlags, setns, unshare};
use nix::unistd::{getegid, geteuid};

use super::requirements::{self, Problem};
use super::subordinate;

/// In the cluster's directory: the ID mapping that its files were written with.
pub const IDS_FILE: &str = "ids";

/// Makes this process root in a new user namespace, unless it is root. It must have one thread.
pub fn become_root() -> anyhow::Result<()> {
    let (uid, gid, pid) = (geteuid(), getegid(), std::process::id());
    if uid.is_root() {
        return Ok(());
    }
    let enter = || unshare(CloneFlags::CLONE_NEWUSER).with_context(requirements::forbidden);
    let Ok([uids, gids]) = subordinate::find() else {
        enter()?;
        return fs::write("/proc/self/setgroups", "deny")
            .and_then(|()| fs::write("/proc/self/uid_map", format!("0 {uid} 1")))
            .and_then(|()| fs::write("/proc/self/gid_map", format!("0 {gid} 1")))
            .with_context(requirements::forbidden);
    };
    // These setuid programs have their privileges only outside the namespace.
    let [uids, gids] = [uids, gids].map(|ranges| subordinate::mapping(&ranges));
    let script =
        format!("read _ && newuidmap {pid} 0 {uid} 1{uids} && newgidmap {pid} 0 {gid} 1{gids}");
    let mut command = Command::new("/bin/sh");
    command.args(["-c", &script]).env("PATH", requirements::search_path());
    let mut mapper =
        command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    enter()?;
    // If it exits early, its own message says more than the broken pipe.
    let _ = mapper.stdin.take().map(|mut stdin| stdin.write_all(b"\n"));
    let output = mapper.wait_with_output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "map the IDs of /etc/subuid and /etc/subgid: {}",
        stderr.trim()
    );
    Ok(())
}

/// Compares the IDs of this user namespace with those of the cluster's files, and returns them.
pub fn check_ids(cluster_dir: &Path) -> (String, Option<Problem>) {
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let now = read("/proc/self/uid_map".as_ref()) + &read("/proc/self/gid_map".as_ref());
    let before = read(&cluster_dir.join(IDS_FILE));
    let has_changed = before.lines().any(|range| now.lines().all(|line| line != range));
    let what = "your subordinate IDs have changed, so the cluster's files have the wrong owners";
    let fix = "restore /etc/subuid and /etc/subgid, or create the cluster again";
    (now, has_changed.then(|| Problem::warning(what, fix)))
}

pub fn open(pid: u32, kind: &str) -> io::Result<File> {
    File::open(format!("/proc/{pid}/ns/{kind}"))
}

/// Starts a process in the namespaces of a node's first process, in `dir` if the node has it.
pub fn spawn_in(init_pid: u32, dir: &Path, command: &mut Command) -> io::Result<Child> {
    // A node without cgroups shares that namespace with the host, and only root could enter it again.
    let link = |pid: u32, kind: &str| fs::read_link(format!("/proc/{pid}/ns/{kind}")).ok();
    let kinds = ["net", "uts", "ipc", "cgroup", "mnt"].into_iter();
    let kinds = kinds.filter(|kind| link(init_pid, kind) != link(std::process::id(), kind));
    let files: Vec<File> = kinds.map(|kind| open(init_pid, kind)).collect::<io::Result<_>>()?;
    let dir = std::ffi::CString::new(dir.as_os_str().as_encoded_bytes())?;
    let enter = move || {
        files.iter().try_for_each(|file| setns(file, CloneFlags::empty()))?;
        let _ = nix::unistd::chdir(dir.as_c_str());
        Ok(())
    };
    // SAFETY: the closure only makes system calls, and does not allocate.
    unsafe { command.pre_exec(enter) };
    skiff_host::netns::on_new_thread(|| {
        setns(open(init_pid, "pid")?, CloneFlags::CLONE_NEWPID)?;
        command.spawn()
    })
}
