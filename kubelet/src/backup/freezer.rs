//! Suspends all processes of a pod with the cgroup freezer.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

const ROOT: &str = "/sys/fs/cgroup";
const POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_POLLS: u32 = 1000;

struct Files {
    control: PathBuf,
    freeze: &'static str,
    thaw: &'static str,
    status: PathBuf,
    /// The line of `status` once every process has stopped.
    frozen: &'static str,
}

fn files(cgroup: &str) -> Files {
    let (root, cgroup) = (Path::new(ROOT), cgroup.trim_start_matches('/'));
    if root.join("cgroup.controllers").exists() {
        let [control, status] =
            ["cgroup.freeze", "cgroup.events"].map(|f| root.join(cgroup).join(f));
        return Files { control, freeze: "1", thaw: "0", status, frozen: "frozen 1" };
    }
    let state = root.join("freezer").join(cgroup).join("freezer.state");
    Files {
        control: state.clone(),
        freeze: "FROZEN",
        thaw: "THAWED",
        status: state,
        frozen: "FROZEN",
    }
}

/// Call `thaw` after an error too.
pub async fn freeze(cgroup: &str) -> io::Result<()> {
    let files = files(cgroup);
    for _ in 0..MAX_POLLS {
        fs::write(&files.control, files.freeze)?;
        if fs::read_to_string(&files.status)?.lines().any(|line| line == files.frozen) {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, "its processes did not stop"))
}

pub fn thaw(cgroup: &str) {
    let files = files(cgroup);
    if let Err(error) = fs::write(&files.control, files.thaw)
        && files.control.exists()
    {
        tracing::error!(cgroup, "cannot thaw a pod after a backup: {error}");
    }
}
