//! Keeps the masquerade and host port rules in the kernel, and reports when they cannot be written.

use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use skiff_host::iptables::has_legacy_tables;
use skiff_kit::backoff::Backoff;
use skiff_kit::panics;
use tokio_util::sync::CancellationToken;

use super::{Config, OnFlush, conf};
use crate::kernel::monitor::Monitor;

/// A flush is announced rule by rule: this long after the first announcement it is looked at once.
const SETTLE: Duration = Duration::from_millis(100);
const LAST_RETRY: Duration = Duration::from_secs(30);
const LEGACY_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Restores the masquerade and host port rules when another program has changed them. The kernel reports that, except
/// for iptables-legacy.
pub async fn keep_rules(config: Arc<Config>, on_flush: OnFlush, shutdown: CancellationToken) {
    let mut backoff = Backoff::new(SETTLE, LAST_RETRY);
    // One that stopped for good would leave pods without the outside after the next flush.
    let follow = || panics::caught(follow_rules(&config, &on_flush));
    while let Some(Err(panicked)) = shutdown.run_until_cancelled(follow()).await {
        panicked.tell("pod-network", "changes of nftables");
        tokio::time::sleep(backoff.next()).await;
    }
}

async fn follow_rules(config: &Arc<Config>, on_flush: &OnFlush) {
    panics::drill("pod-network", "changes of nftables");
    let mut monitor = Monitor::of_pod_network()
        .inspect_err(|error| tracing::warn!(%error, "cannot watch nftables; after a ruleset flush, pods lose external connectivity until the next pod \
             starts"))
        .ok();
    let mut errors = config.rules_error.subscribe();
    let (mut backoff, mut after_flush) = (Backoff::new(SETTLE, LAST_RETRY), None);
    loop {
        let config = config.clone();
        let repair = move || panics::catch(|| repair(&config, after_flush));
        if let Ok(Err(panicked)) = tokio::task::spawn_blocking(repair).await {
            panicked.tell("pod-network", "the rules");
        }
        // Nothing reports that a missing program has been installed.
        let has_failed = errors.borrow_and_update().is_some();
        if !has_failed {
            backoff.reset();
        }
        let retry = if has_failed {
            backoff.next()
        } else if has_legacy_tables() {
            LEGACY_CHECK_INTERVAL
        } else {
            Duration::MAX
        };
        after_flush = Some(on_flush.clone());
        tokio::select! {
            () = disturbed(&mut monitor) => tokio::time::sleep(SETTLE).await,
            Ok(()) = errors.changed() => {}
            () = tokio::time::sleep(retry) => {}
        }
    }
}

async fn disturbed(monitor: &mut Option<Monitor>) {
    if let Some(open) = monitor {
        let Err(error) = open.disturbed().await else { return };
        tracing::warn!(%error, "stopped watching nftables for the pod network's rules");
        *monitor = None;
    }
    std::future::pending().await
}

/// `on_flush` is `None` at the start, when missing rules are normal.
fn repair(config: &Config, on_flush: Option<OnFlush>) {
    let Some(entry) = conf::stored_entry(&config.data_dir) else { return };
    if write(config, &entry)
        && let Some(on_flush) = on_flush
    {
        tracing::info!("restored the pod network's rules");
        if let Err(error) = on_flush() {
            tracing::warn!("cannot restore the rules of other components: {error:#}");
        }
    }
}

/// Writes the missing rules of skiff's entry in the CNI configuration, and updates `rules_error`. Returns true if it
/// wrote any.
pub(super) fn write(config: &Config, entry: &Value) -> bool {
    let mut entry = entry.clone();
    entry["name"] = conf::NETWORK.into();
    let written = skiff_cni::repair_rules(&entry);
    let error = written.as_ref().err().map(|error| {
        format!("cannot write the pod network's masquerade and host port rules: {error}")
    });
    if *config.rules_error.borrow() != error {
        error.iter().for_each(|error| tracing::warn!("{error}"));
        config.rules_error.send_replace(error);
    }
    written.unwrap_or(false)
}
