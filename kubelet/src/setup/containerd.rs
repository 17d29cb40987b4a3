//! Starts the node's containerd, and imports the image archives into it.

use std::path::Path;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::{Setup, SetupError, archives};
use crate::eviction::protect_from_oom_killer;
use crate::runtime::supervisor::{Supervisor, has_records, reset};

/// Each has a message while the problem lasts.
pub struct ContainerdProblems {
    /// containerd cannot start.
    pub runtime: watch::Sender<Option<String>>,
    /// An image archive could not be imported at the start.
    pub import: watch::Sender<Option<String>>,
}

/// Runs until `shutdown`. containerd keeps running afterwards, and the next start adopts it.
pub fn run_containerd(
    setup: Setup,
    problems: ContainerdProblems,
    shutdown: CancellationToken,
    ready: Box<dyn FnOnce() + Send>,
) -> BoxFuture<'static, Result<(), SetupError>> {
    Box::pin(async move {
        protect_from_oom_killer(std::process::id());
        let mut supervisor = None;
        if let Some(own) = &setup.containerd {
            if !has_records(&own.root)? {
                reset(own, setup.run_dir()).await?;
                archives::forget_imports(&setup);
            }
            let start = || Supervisor::start(own.clone());
            let started =
                when_there_is_space(setup.data_dir(), "containerd", &problems.runtime, start);
            let Some(started) = shutdown.run_until_cancelled(started).await else { return Ok(()) };
            // One that was adopted has not inherited the protection.
            protect_from_oom_killer(supervisor.insert(started?).pid());
            problems.runtime.send_replace(None);
        }
        problems.import.send_replace(archives::take_in(&setup).await.err());
        ready();
        if let Some(mut error) = supervisor.as_ref().map(Supervisor::error) {
            while let Some(Ok(())) = shutdown.run_until_cancelled(error.changed()).await {
                problems.runtime.send_replace(error.borrow().clone());
            }
        }
        shutdown.cancelled().await;
        Ok(())
    })
}

/// Less free space than this is none: what a part writes at its start is more.
const NO_SPACE_BYTES: u64 = 1 << 20;
/// No kernel event tells of free space.
const SPACE_RETRY: Duration = Duration::from_secs(5);

/// Starts something that writes to the disk; on a full one, again until there is space. The API
/// serves meanwhile, so that what is in the way can be found and deleted.
async fn when_there_is_space<T, E, F>(
    dir: &Path,
    part: &'static str,
    problem: &watch::Sender<Option<String>>,
    mut start: impl FnMut() -> F,
) -> Result<T, E>
where
    E: std::fmt::Display,
    F: Future<Output = Result<T, E>>,
{
    loop {
        match start().await {
            Err(error) if is_full(dir) => {
                let message = format!("waiting for free disk space in {}: {error}", dir.display());
                tracing::warn!(component = part, "{message}");
                problem.send_replace(Some(message));
                tokio::time::sleep(SPACE_RETRY).await;
            }
            outcome => return outcome,
        }
    }
}

fn is_full(dir: &Path) -> bool {
    let stat = nix::sys::statvfs::statvfs(dir);
    stat.is_ok_and(|stat| stat.blocks_available() * stat.fragment_size() < NO_SPACE_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failed_start_is_an_error_while_there_is_space() {
        let (mut tries, problem) = (0, watch::Sender::default());
        let failed: Result<(), &str> =
            when_there_is_space(Path::new("/"), "test", &problem, || {
                tries += 1;
                async { Err("no program") }
            })
            .await;
        assert_eq!((failed, tries), (Err("no program"), 1));
    }
}
