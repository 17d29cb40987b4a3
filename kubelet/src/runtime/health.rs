//! Checks that containers can start, by running a pause container on a writable layer. It has no image,
//! network or volume and is outside the pods' cgroup, so no pod can make it fail. The check also chooses
//! the shim and the OCI runtime for new pods.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use tokio::sync::watch;
use tokio::time::sleep;

use super::handlers::Choice;
use super::snapshotter::TestLayer;
use super::{Inner, handlers, program, record};
use crate::ports::{PodRef, RuntimeError, RuntimeHealth, SandboxConfig};

/// The minimum time between checks. It grows with each failure.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(30);
/// A healthy node stays healthy until this many checks in a row fail, which outlasts an upgrade.
const FAILURE_THRESHOLD: u32 = 3;

/// Checks at once, after a failed start, after a program changes, and while the check fails.
pub(super) fn monitor(
    inner: Arc<Inner>,
    node: &str,
    cgroup: &str,
) -> watch::Receiver<RuntimeHealth> {
    let sandbox = SandboxConfig {
        pod: PodRef {
            namespace: String::new(),
            name: "runtime-check".into(),
            uid: format!("{node}{cgroup}").replace('/', "-"),
        },
        host_ipc: true,
        cgroup_parent: format!("{cgroup}-check"),
        ..SandboxConfig::default()
    };
    let (health, receiver) = watch::channel(None);
    let is_undecided = handlers::choices(&inner.config).len() > 1;
    let mut first_check = inner.choice.clone().try_lock_owned().ok().filter(|_| is_undecided);
    skiff_kit::spawn(async move {
        let mut programs = program::Watch::new(handlers::default_programs(&inner.config));
        let mut failures = 0;
        while !health.is_closed() {
            let result = Box::pin(choose(&inner, &sandbox)).await;
            let is_first = first_check.is_some();
            let mut current = match first_check.take() {
                Some(locked) => locked,
                None => inner.choice.clone().lock_owned().await,
            };
            let mut must_confirm = false;
            if let Ok((choice, rejected)) = &result
                && (std::mem::replace(&mut *current, *choice) != *choice || is_first)
            {
                let (Choice { shim, crun }, error) =
                    (choice, rejected.as_ref().map(ToString::to_string));
                tracing::info!(?shim, crun, error, "selected the runtime for new pods");
                // A better choice may have failed only because containerd was restarting.
                must_confirm = rejected.is_some();
            }
            drop(current);
            failures = if result.is_ok() { 0 } else { failures + 1 };
            let error = result.err().map(|error| match error {
                RuntimeError::Failed { why, .. } => why,
                other => other.to_string(),
            });
            if let Some(error) = error.as_ref().filter(|_| failures == FAILURE_THRESHOLD) {
                tracing::error!(error, "no container can start");
            }
            if error.is_none() || failures >= FAILURE_THRESHOLD {
                let new = Some(error.map_or(Ok(()), Err));
                health.send_if_modified(|old| std::mem::replace(old, new) != *old);
            }
            sleep(INTERVAL).await;
            tokio::select! {
                () = async {}, if must_confirm => {}
                () = programs.changed() => {}
                () = inner.start_failed.notified(), if failures == 0 => {}
                () = sleep(INTERVAL_MAX.min(INTERVAL * failures)), if failures > 0 => {}
                () = health.closed() => {}
            }
        }
    });
    receiver
}

/// Returns the first choice that works, and the error of the one before it.
async fn choose(
    inner: &Inner,
    sandbox: &SandboxConfig,
) -> Result<(Choice, Option<RuntimeError>), RuntimeError> {
    let mut rejected = None;
    for choice in handlers::choices(&inner.config) {
        match check(inner, sandbox, choice).await {
            Ok(()) => return Ok((choice, rejected)),
            Err(error) => rejected = Some(error),
        }
        // This failed start must not trigger another check.
        inner.start_failed.notified().now_or_never();
    }
    Err(rejected.unwrap_or_else(|| Inner::failed("choose a runtime", "none is configured")))
}

async fn check(inner: &Inner, sandbox: &SandboxConfig, choice: Choice) -> Result<(), RuntimeError> {
    let id = record::sandbox_id(&sandbox.pod, 0);
    // An interrupted check may have left its container running.
    if matches!(inner.record(&id).await, Ok(Some(_))) {
        inner.remove_sandbox(&id).await?;
        inner.end_lost_shim(&id).await;
    }
    let layer = TestLayer::of(inner, &id);
    let root = layer.as_ref().map(|layer| layer.create(&inner.programs.pause_rootfs)).transpose();
    let root = root.map_err(|error| Inner::failed("create a writable layer", error))?;
    inner.run_sandbox(sandbox, choice, root.as_ref()).await?;
    inner.remove_sandbox(&id).await
}
