//! Removes containers without containerd, for when it has lost its records of them. Otherwise they
//! would keep running beside their replacements.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use futures_util::future::BoxFuture;
use skiff_host::{mounts, tree};

use super::{Config, SupervisorError, io_error, other_containerd, process};

/// What the runtime and the pod network keep in the run directory for running pods.
const POD_STATE: [&str; 4] = ["containers", "runc", "staging", "netns"];
const KILL_TIMEOUT: Duration = Duration::from_secs(60);

/// Stops containerd, kills its containers and removes their state, as a reboot would.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn reset<'a>(
    config: &'a Config,
    run_dir: &'a Path,
) -> BoxFuture<'a, Result<(), SupervisorError>> {
    Box::pin(async move {
        let state = &config.state;
        fs::create_dir_all(state).map_err(|why| io_error("create the directory", state, why))?;
        let killed = tokio::time::timeout(KILL_TIMEOUT, kill_all(config)).await;
        let killed = killed.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
        killed.map_err(|why| io_error("kill the containers of", &config.socket(), why))?;
        remove_shim_sockets(state);
        // These links name the pods' namespaces in `/run/netns`.
        let links = fs::read_dir(run_dir.join("netns")).into_iter().flatten().flatten();
        for pinned in links.filter_map(|link| fs::read_link(link.path()).ok()) {
            let _ = nix::mount::umount2(&pinned, nix::mount::MntFlags::MNT_DETACH);
            let _ = fs::remove_file(pinned);
        }
        for dir in POD_STATE.map(|name| run_dir.join(name)).iter().chain([state]) {
            let removed = mounts::unmount_below(dir).and_then(|()| tree::remove(dir));
            removed.map_err(|why| io_error("remove", dir, why))?;
        }
        Ok(())
    })
}

async fn kill_all(config: &Config) -> io::Result<()> {
    if let Some(running) = process::find(&config.pid_file(), &config.file()) {
        process::stop(running.pid()).await?;
    }
    if let Some((pid, _)) = other_containerd(config).await {
        process::stop(pid).await?;
    }
    for shim in shims(config) {
        tracing::warn!(shim, "killing containers that containerd has no record of");
        // A shim adopts the orphans among its descendants, so each becomes its child in turn.
        let is_child = |pid| live_parent(pid) == Some(shim);
        while let Some(child) = pids().find(|pid| is_child(*pid)) {
            process::end_process(child, is_child).await?;
        }
        process::end_process(shim, |pid| is_shim(pid, config)).await?;
    }
    Ok(())
}

/// The PIDs of this containerd's shims, whether or not it has a record of them.
pub fn shims(config: &Config) -> Vec<u32> {
    pids().filter(|pid| is_shim(*pid, config)).collect()
}

fn pids() -> impl Iterator<Item = u32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn is_shim(pid: u32, config: &Config) -> bool {
    let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    let inode = |path: &Path| fs::metadata(path).ok().map(|dir| (dir.dev(), dir.ino()));
    // A skiff in a container on this host uses the same path for another directory.
    let theirs = format!("/proc/{pid}/root/{}", config.state.display());
    is_shim_command(&command, &config.socket())
        && inode(&config.state).is_some_and(|ours| inode(Path::new(&theirs)) == Some(ours))
}

/// `containerd-shim-runc-v2 -namespace skiff -id ID -address SOCKET`
fn is_shim_command(command: &[u8], socket: &Path) -> bool {
    let words: Vec<&[u8]> = command.split(|byte| *byte == 0).collect();
    let program = words[0].rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    let address = [b"-address", socket.as_os_str().as_encoded_bytes()];
    program.starts_with(b"containerd-shim") && words.windows(2).any(|pair| pair == address)
}

/// The parent of a process that has not exited.
fn live_parent(pid: u32) -> Option<u32> {
    let stat = fs::read(format!("/proc/{pid}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    let mut fields = stat.rsplit_once(") ")?.1.split(' ');
    fields.next().filter(|state| *state != "Z")?;
    fields.next()?.parse().ok()
}

/// They are outside the run directory. A leftover socket does no harm.
fn remove_shim_sockets(state: &Path) {
    for bundle in super::bundles(state) {
        let address = fs::read_to_string(bundle.join("address")).unwrap_or_default();
        let _ = address.strip_prefix("unix://").map(fs::remove_file);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shims_of_this_containerd_match() {
        let check = |command: &str| {
            is_shim_command(command.replace(' ', "\0").as_bytes(), Path::new("/run/a/c.sock"))
        };
        assert!(check("/usr/bin/containerd-shim-runc-v2 -id x -address /run/a/c.sock "));
        assert!(!check("/usr/bin/containerd-shim-runc-v2 -id x -address /run/b/c.sock "));
        assert!(!check("ctr -address /run/a/c.sock tasks list "));
        assert!(!check(""));
    }
}
