//! Restores the masquerade and host port rules after another program has flushed them.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use serde_json::Value;
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use tokio_util::sync::CancellationToken;

use super::conf::conf_path;
use super::{Config, OnFlush};
use crate::kernel::monitor::Monitor;

/// A flush is announced rule by rule: this long after the first announcement it is looked at once.
const SETTLE: Duration = Duration::from_millis(100);

/// Puts masquerade and host ports back when another program has flushed them; the proxy does the
/// same for the rules of Services. The kernel announces it, so nothing is looked at meanwhile.
pub async fn keep_rules(config: Arc<Config>, on_flush: OnFlush, shutdown: CancellationToken) {
    let mut backoff = Backoff::new(SETTLE, Duration::from_secs(30));
    // One that stopped for good would leave pods without the outside after the next flush.
    while let Err(panicked) = panics::caught(follow_rules(&config, &on_flush, &shutdown)).await {
        panicked.tell("pod-network", "changes of nftables");
        tokio::time::sleep(backoff.next()).await;
    }
}

async fn follow_rules(config: &Arc<Config>, on_flush: &OnFlush, shutdown: &CancellationToken) {
    panics::drill("pod-network", "changes of nftables");
    let mut monitor = match Monitor::of_pod_network() {
        Ok(monitor) => monitor,
        Err(error) => {
            tracing::warn!(%error, "cannot watch nftables; after a ruleset flush, pods lose external connectivity until the next pod \
                 starts");
            return;
        }
    };
    while let Some(Ok(())) = shutdown.run_until_cancelled(monitor.disturbed()).await {
        tokio::time::sleep(SETTLE).await;
        let (config, on_flush) = (config.clone(), on_flush.clone());
        let repaired =
            tokio::task::spawn_blocking(move || panics::catch(|| repair(&config, &on_flush))).await;
        match repaired {
            // Cancelled: the process ends.
            Ok(Ok(Ok(false))) | Err(_) => {}
            Ok(Err(panicked)) => panicked.tell("pod-network", "the rules"),
            Ok(Ok(Ok(true))) => {
                tracing::info!("restored pod network rules that another program removed")
            }
            Ok(Ok(Err(error))) => {
                tracing::warn!("cannot restore the pod network rules: {error:#}")
            }
        }
    }
}

fn repair(config: &Config, on_flush: &OnFlush) -> anyhow::Result<bool> {
    let path = &conf_path(&config.data_dir);
    let text = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
    let list: Value = serde_json::from_slice(&text)?;
    let mut conf = list["plugins"][0].clone();
    conf["name"] = list["name"].clone();
    conf["cniVersion"] = list["cniVersion"].clone();
    let repaired = skiff_cni::repair_rules(&conf)?;
    if repaired {
        on_flush()?;
    }
    Ok(repaired)
}
