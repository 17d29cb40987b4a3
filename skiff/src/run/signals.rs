//! How a process ends when it gets a signal: alone, and containers go on; or with its host, and pods end before it, where
//! a time for that is set.

use std::sync::Arc;
use std::time::Duration;

use skiff_kubelet::config::shutdown::NodeShutdown;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::systemd;

/// Beyond the pods' own time: for their last words, and for all other parts to stop.
const AFTERWARDS: Duration = Duration::from_secs(30);

/// SIGTERM or SIGINT.
async fn signalled() {
    let (Ok(mut term), Ok(mut int)) =
        (signal(SignalKind::terminate()), signal(SignalKind::interrupt()))
    else {
        tracing::warn!("cannot install signal handlers; graceful shutdown is unavailable");
        return std::future::pending().await;
    };
    tokio::select! {
        _ = term.recv() => {}
        _ = int.recv() => {}
    }
    systemd::tell("STOPPING=1");
}

pub async fn stop_on_signal(shutdown: CancellationToken, last_words: &'static str) {
    signalled().await;
    tracing::info!("{last_words}");
    shutdown.cancel();
}

/// The same of a process that may have a kubelet. `pods` has the time that its pods get, and stops them.
pub async fn stop_node_on_signal(
    shutdown: CancellationToken,
    pods: Option<(Duration, Arc<NodeShutdown>)>,
) {
    signalled().await;
    if end_pods(pods).await {
        tracing::info!("stopping because the host is shutting down");
    } else {
        tracing::info!("stopping; containers keep running and are adopted at the next start");
    }
    shutdown.cancel();
}

/// False: the host goes on, or its pods have no time of their own.
async fn end_pods(pods: Option<(Duration, Arc<NodeShutdown>)>) -> bool {
    let Some((grace, kubelet)) = pods else { return false };
    if grace.is_zero() || !systemd::host_goes_down().await {
        return false;
    }
    let limit = grace + AFTERWARDS;
    // Else it would be killed after the time that its unit has.
    systemd::tell(&format!("EXTEND_TIMEOUT_USEC={}", limit.as_micros()));
    if tokio::time::timeout(grace + AFTERWARDS / 2, kubelet.carry_out()).await.is_err() {
        tracing::warn!(
            "timed out waiting for the kubelet to stop pods; the host shutdown will kill them"
        );
    }
    true
}
