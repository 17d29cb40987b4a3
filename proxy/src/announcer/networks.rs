//! Lists this node's networks in an annotation of its Node, so that the controller can choose a node that clients reach.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use skiff_client::Api;
use skiff_host::netlink::{protocols, subscribe};
use skiff_kit::backoff::Backoff;
use skiff_kit::cidr::Cidr;
use skiff_kit::clock::sleep_until_or_forever;
use skiff_proto::status::reason;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::link;
use crate::config::Config;
use crate::kernel::monitor::Monitor;
use crate::node_warning::annotate;
use crate::pace::SETTLE;

/// CIDRs, separated by spaces. The pool controller reads it.
const ANNOTATION: &str = "skiff.dev/networks";
/// RTNLGRP_LINK, RTNLGRP_IPV4_IFADDR and RTNLGRP_IPV6_IFADDR.
const GROUPS: [u32; 3] = [1, 5, 9];
/// Applies only if the kernel's notifications cannot be read.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_FIRST: Duration = Duration::from_millis(200);
const RETRY_LAST: Duration = Duration::from_secs(30);

/// Never returns. Notifies `changed` when an interface joins or leaves a network.
pub async fn keep(api: &Arc<dyn Api>, config: &Config, changed: &Notify) {
    let pods = config.cluster_cidr.split(',').filter_map(|cidr| cidr.trim().parse().ok());
    let pods: Vec<Cidr> = pods.collect();
    let mut monitor = subscribe(protocols::NETLINK_ROUTE, GROUPS)
        .and_then(|socket| Monitor::of(socket, |_| true))
        .inspect_err(|error| tracing::warn!(%error, "cannot watch network interfaces, checking periodically instead"))
        .ok();
    let (mut known, mut published) = (None, None);
    let mut backoff = Backoff::new(RETRY_FIRST, RETRY_LAST);
    loop {
        let mut is_done = false;
        if let Ok(mut networks) = link::networks() {
            networks.retain(|(cidr, _)| !pods.iter().any(|pods| pods.contains(cidr.base())));
            let cidrs = BTreeSet::from_iter(networks.iter().map(|(cidr, _)| cidr.to_string()));
            let text = Some(Vec::from_iter(cidrs).join(" "));
            if known.replace(networks.clone()).is_some_and(|before| before != networks) {
                changed.notify_one();
            }
            is_done = published == text || publish(api, config, text.as_ref()).await;
            published = text.filter(|_| is_done);
        }
        if is_done {
            backoff.reset();
        }
        let retry = (!is_done).then(|| Instant::now() + backoff.next());
        tokio::select! {
            () = next_change(&mut monitor) => {}
            () = sleep_until_or_forever(retry) => {}
        }
    }
}

/// Returns false if it must be retried.
async fn publish(api: &Arc<dyn Api>, config: &Config, text: Option<&String>) -> bool {
    let write = timeout(PUBLISH_TIMEOUT, annotate(api, &config.node_name, ANNOTATION, text));
    match config.handover.retired().run_until_cancelled(write).await {
        None | Some(Ok(Ok(_))) => true,
        Some(Ok(Err(status))) => {
            tracing::debug!(%status, "cannot list this node's networks in its Node");
            // A standalone proxy may lack the permission.
            status.is(reason::FORBIDDEN)
        }
        Some(Err(_)) => false,
    }
}

async fn next_change(monitor: &mut Option<Monitor>) {
    let Some(subscribed) = monitor else { return sleep(CHECK_INTERVAL).await };
    if let Err(error) = subscribed.disturbed().await {
        tracing::warn!(%error, "stopped watching network interfaces, checking periodically instead");
        *monitor = None;
        return;
    }
    sleep(SETTLE).await;
    subscribed.catch_up();
}
