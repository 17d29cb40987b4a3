//! Restores the proxy's sysctls when another program resets them, and reports those that it cannot set.
//!
//! The kernel announces changes of forwarding. It announces none of the others, so all of them are read
//! after each announcement and once a minute.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use skiff_client::Api;
use skiff_host::netlink::{attribute, protocols, subscribe};
use skiff_proto::model::SYSCTL_WARNING;
use tokio::time::{sleep, timeout};

use crate::config::Config;
use crate::kernel::monitor::{Announcement, Monitor};
use crate::kernel::sysctl::{self, Ensured, Sysctl};
use crate::node_warning::NodeWarning;

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// `sysctl --system` writes many settings in a row. This also limits the cost of a program that keeps resetting one.
const SETTLE: Duration = Duration::from_millis(500);
/// The repairs continue while the API server is unreachable.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(5);
/// RTNLGRP_IPV4_NETCONF and RTNLGRP_IPV6_NETCONF.
const NETCONF_GROUPS: [u32; 2] = [24, 25];
/// NETCONFA_IFINDEX, and its value NETCONFA_IFINDEX_ALL.
const INTERFACE: u16 = 1;
const ALL_INTERFACES: i32 = -1;

const WARNING: NodeWarning =
    NodeWarning { annotation: SYSCTL_WARNING, event_reason: "SysctlNotSet" };

/// Runs until it is dropped or the process retires. `api` needs the permission to patch this node's Node.
pub fn keep_sysctls(api: Arc<dyn Api>, config: &Config) -> BoxFuture<'static, ()> {
    // The proxy reports an invalid configuration.
    let settings = config.settings().unwrap_or_default();
    let wanted = sysctl::wanted(&settings, config.mode, config.conntrack_max_per_core);
    let node_name = config.node_name.clone();
    let keep = async move {
        let mut monitor = subscribe(protocols::NETLINK_ROUTE, NETCONF_GROUPS)
            .and_then(|socket| Monitor::of(socket, concerns_all_interfaces))
            .inspect_err(|error| tracing::warn!(%error, "cannot watch IP forwarding, checking periodically instead"))
            .ok();
        let mut sysctls: Vec<_> =
            wanted.into_iter().map(|sysctl| (sysctl, State::Unseen)).collect();
        // An earlier run may have left the annotation.
        let mut is_cleared = false;
        loop {
            let faults: Vec<String> =
                sysctls.iter_mut().filter_map(|(sysctl, state)| state.repair(*sysctl)).collect();
            let warning = (!faults.is_empty()).then(|| faults.join("; "));
            if warning.is_some() || !is_cleared {
                let published =
                    timeout(PUBLISH_TIMEOUT, WARNING.publish(&api, &node_name, warning.as_ref()))
                        .await;
                let is_published = |result: Result<(), skiff_proto::Status>| {
                    result.err().is_none_or(|status| status.is_not_found())
                };
                is_cleared = warning.is_none() && published.is_ok_and(is_published);
            }
            if timeout(CHECK_INTERVAL, changed(&mut monitor)).await.is_ok() {
                sleep(SETTLE).await;
                monitor.iter_mut().for_each(Monitor::catch_up);
            }
        }
    };
    let retired = config.handover.retired();
    Box::pin(async move { retired.run_until_cancelled(keep).await.unwrap_or_default() })
}

/// Each new pod's interface is announced too.
fn concerns_all_interfaces(change: &Announcement) -> bool {
    attribute(change.payload(), INTERFACE) == Some(&ALL_INTERFACES.to_ne_bytes()[..])
}

async fn changed(monitor: &mut Option<Monitor>) {
    if let Some(subscribed) = monitor {
        let Err(error) = subscribed.disturbed().await else { return };
        tracing::warn!(%error, "stopped watching IP forwarding, checking periodically instead");
        *monitor = None;
    }
    std::future::pending().await
}

/// The result of the last check of a sysctl.
#[derive(Clone, Copy, PartialEq)]
enum State {
    Unseen,
    Set,
    Failed,
}

impl State {
    /// Returns the error if the sysctl cannot be set.
    fn repair(&mut self, sysctl: Sysctl) -> Option<String> {
        let ensured = sysctl.ensure(Path::new(sysctl::ROOT));
        match &ensured {
            Ok(Ensured::Raised) if *self == State::Set => {
                tracing::warn!(
                    "another program changed the sysctl {}, restored it to {}",
                    sysctl.key,
                    sysctl.minimum
                );
            }
            Err(error) if *self != State::Failed => tracing::warn!("{error}"),
            _ => {}
        }
        *self = match ensured {
            Ok(Ensured::Unavailable) => State::Unseen,
            Ok(_) => State::Set,
            Err(_) => State::Failed,
        };
        ensured.err().map(|error| error.to_string())
    }
}
