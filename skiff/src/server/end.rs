//! How a process ends when it gets a signal: alone, and containers go on; or with its host, and pods end before it, where
//! a time for that is set.

use std::time::Duration;

use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use super::Wiring;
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

/// The same of a process that may have a node.
pub async fn stop_node_on_signal(shutdown: CancellationToken, wiring: Wiring) {
    signalled().await;
    if end_pods(&wiring).await {
        tracing::info!("stopping because the host is shutting down");
    } else {
        tracing::info!("stopping; containers keep running and are adopted at the next start");
    }
    shutdown.cancel();
}

/// False: the host goes on, or its pods have no time of their own.
async fn end_pods(Wiring { config, shared, .. }: &Wiring) -> bool {
    let grace = config.shutdown_grace.whole();
    if grace.is_zero() || !config.enabled("kubelet") || !systemd::host_goes_down().await {
        return false;
    }
    let limit = grace + AFTERWARDS;
    // Else it would be killed after the time that its unit has.
    systemd::tell(&format!("EXTEND_TIMEOUT_USEC={}", limit.as_micros()));
    if tokio::time::timeout(grace + AFTERWARDS / 2, shared.node_end.carry_out()).await.is_err() {
        tracing::warn!(
            "timed out waiting for the kubelet to stop pods; the host shutdown will kill them"
        );
    }
    true
}
