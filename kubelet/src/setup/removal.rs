//! Removes the pods of a node whose kubelet does not run.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use skiff_host::mounts;

use super::{Setup, SetupError, own_containerd};
use crate::network::Cni;
use crate::ports::Runtime;
use crate::run::remove_everything;
use crate::runtime::supervisor::{self, Supervisor, SupervisorError};

/// With a wrong data directory, the removal would kill the containers and leave their mounts.
pub async fn check_data_dir(setup: &Setup) -> Result<(), SetupError> {
    let own = own_containerd(setup.data_dir(), setup.run_dir());
    if let Some((_, root)) = supervisor::other_containerd(&own).await
        && let Some(data_dir) = root.parent().filter(|dir| dir.join("kubelet").exists())
        && !mounts::is_same(&root, &own.root)
    {
        let (run_dir, data_dir) = (setup.run_dir().into(), data_dir.into());
        return Err(SetupError::WrongDataDir { run_dir, data_dir });
    }
    Ok(())
}

/// Starts the node's containerd for the time of the removal, if it is not running. Running containers
/// first get their stop signal, and `grace` to exit.
pub fn remove_pods(setup: &Setup, grace: Duration) -> BoxFuture<'_, Result<(), SetupError>> {
    Box::pin(async move {
        let Some(own) = &setup.containerd else { return remove(setup, grace).await };
        if !own.root.exists() && !own.state.exists() && !setup.kubelet.root_dir.exists() {
            return Ok(());
        }
        if supervisor::has_records(&own.root) == Ok(true) {
            match remove_with(own, setup, grace).await {
                Err(error) if needs_reset(&error, own) => tracing::warn!("{error}"),
                removed => return removed,
            }
        }
        // containerd has lost its records or fails on them, so its containers are killed directly. An
        // empty containerd in the run directory serves the rest of the removal.
        supervisor::reset(own, setup.run_dir()).await?;
        let empty = supervisor::Config { root: own.state.join("empty"), ..own.clone() };
        remove_with(&empty, setup, grace).await
    })
}

fn needs_reset(error: &SetupError, own: &supervisor::Config) -> bool {
    match error {
        SetupError::Supervisor(error) => matches!(error, SupervisorError::Ended { .. }),
        _ => !supervisor::shims(own).is_empty(),
    }
}

async fn remove_with(
    own: &supervisor::Config,
    setup: &Setup,
    grace: Duration,
) -> Result<(), SetupError> {
    let supervisor = Supervisor::start(own.clone()).await?;
    let removed = remove(setup, grace).await;
    supervisor.stop().await;
    removed?;
    // containerd only logs a failure to unmount a deleted task's root file system, and a killed
    // shim leaves it mounted too.
    mounts::unmount_below(&own.state.join("io.containerd.runtime.v2.task"))
        .map_err(SetupError::Unmount)
}

async fn remove(setup: &Setup, grace: Duration) -> Result<(), SetupError> {
    let runtime = Arc::new(setup.connect().await?);
    if !grace.is_zero() {
        let (_, containers) = runtime.state().await?;
        // A container that fails to stop is killed or reported below.
        join_all(containers.iter().map(|container| runtime.stop_container(&container.id, grace)))
            .await;
    }
    let cni = Arc::new(Cni::new(setup.network.clone()));
    Ok(remove_everything(runtime, cni, &setup.kubelet).await?)
}
