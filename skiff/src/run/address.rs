//! Handles a change of the host's address, as by DHCP.
//!
//! Certificates, the Node, Service rules and tunnels all contain the node IP, and a start rebuilds
//! them all. So the process follows a change by executing itself again, while containers keep
//! running. If it cannot follow, it reports that the address is lost.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use skiff_cluster::join::towards;
use skiff_cni::backend::Changes;
use skiff_kit::address::is_special;
use skiff_kit::graph::Output;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::storage::Storage;
use crate::config::{Choice, Common, host_addresses};
use crate::{parent, systemd};

/// An address and its routes are added one after the other.
const SETTLE: Duration = Duration::from_millis(200);
/// A DHCP client may remove an address briefly. It is reported as lost only after this long.
const GRACE: Duration = Duration::from_secs(5);

/// Follows the address of a process that advertises one.
pub struct Tracker {
    pub common: Arc<Common>,
    /// The `--server` URLs, whose route selects the node IP.
    pub servers: Vec<String>,
    pub embedded_store: Option<Output<Storage>>,
    /// Has a message for the user while the host lacks the node IP.
    pub lost: watch::Sender<Option<String>>,
}

impl Tracker {
    /// `None` while the embedded store opens.
    fn members(&self) -> Option<usize> {
        let Some(store) = &self.embedded_store else { return Some(0) };
        Some(store.get()?.members.as_ref()?.count())
    }

    fn report(&self, message: Option<String>) {
        if *self.lost.borrow() == message {
            return;
        }
        match &message {
            Some(message) => tracing::error!("{message}"),
            None => tracing::info!("this host has its node IP again"),
        }
        systemd::tell(&format!("STATUS={}", message.as_deref().unwrap_or_default()));
        self.lost.send_replace(message);
    }
}

/// The reason for a restart.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("this node's address has changed from {from:?} to {to:?}")]
pub struct Moved {
    from: Vec<IpAddr>,
    to: Vec<IpAddr>,
}

/// Returns when the process should restart with another address.
pub(super) async fn track(tracker: Option<&Tracker>) -> Moved {
    if let Some(tracker) = tracker {
        match watch_addresses(tracker).await {
            Ok(moved) => return moved,
            Err(error) => tracing::warn!(
                "cannot watch for address changes; restart skiff if this node's address changes: {error:#}"
            ),
        }
    }
    std::future::pending().await
}

async fn watch_addresses(tracker: &Tracker) -> anyhow::Result<Moved> {
    let config = &tracker.common.addresses;
    let (node_ip, dual_stack) = (config.node_ip, config.cluster_cidr.is_dual_stack());
    // A control plane without a node may advertise an address that is not local, as behind a NAT.
    if config.choice == Choice::Given && !host_addresses().contains(&node_ip) {
        return std::future::pending().await;
    }
    let mut primary = subscribe(node_ip.is_ipv6())?;
    let mut secondary = dual_stack.then(|| subscribe(node_ip.is_ipv4())).transpose()?;
    let mut lost_since = None;
    loop {
        let (current, held) = (config.node_ips(), host_addresses());
        let missing = missing_family(&current, &held, dual_stack, &config.choice);
        // The number of members is known only once the store has opened.
        let store_is_opening = tracker.members().is_none();
        let obstacle = obstacle(tracker, &held);
        if let Some(is_ipv4) = missing.filter(|_| obstacle.is_none()) {
            let (config, servers) = (config.clone(), tracker.servers.clone());
            // Resolving a server's name may block.
            let detect = move || config.detect_node_ips(towards(&servers));
            let detected = tokio::task::spawn_blocking(detect).await?;
            if let Some(moved) = plan_move(current, detected, is_ipv4) {
                return Ok(moved);
            }
        }
        let is_lost = !is_special(node_ip) && !held.contains(&node_ip);
        lost_since = is_lost.then(|| lost_since.unwrap_or_else(Instant::now));
        let report_at = lost_since.map(|since| since + GRACE);
        let is_due = report_at.is_some_and(|at| at <= Instant::now());
        tracker.report(is_due.then(|| {
            let remedy = obstacle.unwrap_or("skiff continues when the host has an address again");
            format!("this host no longer has the node IP {node_ip}: {remedy}")
        }));
        let other_family = async {
            match &mut secondary {
                Some(changes) => changed(changes).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            result = changed(&mut primary) => result?,
            result = other_family => result?,
            () = sleep_until(report_at.unwrap_or_else(Instant::now)), if is_lost && !is_due => {}
            () = sleep(SETTLE), if missing.is_some() && store_is_opening => {}
        }
    }
}

fn subscribe(is_ipv6: bool) -> std::io::Result<AsyncFd<Changes>> {
    // SAFETY: the subscription owns its descriptor, and nothing replaces or closes it while the AsyncFd has it.
    Ok(unsafe { AsyncFd::register(Changes::of_addresses(is_ipv6)?) }?)
}

async fn changed(changes: &mut AsyncFd<Changes>) -> std::io::Result<()> {
    let mut ready = changes.readable_mut().await?;
    sleep(SETTLE).await;
    while let Ok(read) = ready.try_io(|changes| changes.get_mut().read()) {
        read?;
    }
    Ok(())
}

/// Why this process must not restart with another address, and what the user can do.
fn obstacle(tracker: &Tracker, held: &[IpAddr]) -> Option<&'static str> {
    let common = &tracker.common;
    let bind = common.ports.api.ip();
    if common.addresses.choice == Choice::Given {
        Some("restore the address, or change --node-ip and restart skiff")
    } else if !is_special(bind) && !held.contains(&bind) {
        Some("restore the address, or change --bind-address and restart skiff")
    } else if tracker.members().is_none_or(|members| members > 1) {
        // Members that restart at new addresses at the same time cannot find each other.
        Some(
            "the other members of the store know this server by that address. Restore it, or \
             restart skiff to use a new one, one server at a time",
        )
    } else {
        None
    }
}

/// The IP family in which the node needs an address: `true` for IPv4. The primary family is first.
fn missing_family(
    current: &[IpAddr],
    held: &[IpAddr],
    dual_stack: bool,
    choice: &Choice,
) -> Option<bool> {
    let primary = current.first()?;
    // A host that starts before its network is up falls back to a loopback or link-local address.
    let is_intended = is_special(*primary) && *choice == Choice::TowardsServer;
    if !is_intended && !held.contains(primary) {
        return Some(primary.is_ipv4());
    }
    let has_secondary = current.get(1).is_some_and(|secondary| held.contains(secondary));
    (dual_stack && !has_secondary).then_some(!primary.is_ipv4())
}

/// A restart helps if it would find a new address in the missing family, and a primary address.
fn plan_move(current: Vec<IpAddr>, detected: Vec<IpAddr>, is_ipv4: bool) -> Option<Moved> {
    let has_primary = detected.first()?.is_ipv4() == current.first()?.is_ipv4();
    let has_new = detected.iter().any(|ip| ip.is_ipv4() == is_ipv4 && !current.contains(ip));
    (has_primary && has_new).then_some(Moved { from: current, to: detected })
}

/// If `error` is [`Moved`], replaces this process by a new one with the same arguments. Otherwise,
/// or if that fails, returns the error to exit with.
pub fn restart_if_moved(error: anyhow::Error) -> anyhow::Error {
    if !error.is::<Moved>() {
        return error;
    }
    tracing::info!("{error}: restarting; containers keep running");
    let Err(why) = parent::restart() else { std::process::exit(0) };
    anyhow::anyhow!("{error}, and skiff failed to restart itself ({why}): start it manually")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_needs_a_missing_address_and_a_replacement() {
        let ips = |text: &str| -> Vec<IpAddr> {
            text.split_whitespace().map(|ip| ip.parse().expect("an address")).collect()
        };
        for (current, held, detected, dual_stack, restarts) in [
            ("192.0.2.1", "192.0.2.2", "192.0.2.2", false, true),
            ("192.0.2.1", "192.0.2.1 192.0.2.2", "192.0.2.2", false, false),
            ("192.0.2.1", "", "", false, false),
            ("127.0.0.1", "192.0.2.2", "192.0.2.2", false, true),
            ("127.0.0.1", "", "", false, false),
            ("192.0.2.1 fd01::1", "192.0.2.1 fd01::2", "192.0.2.1 fd01::2", true, true),
            ("192.0.2.1 fd01::1", "192.0.2.1", "192.0.2.1", true, false),
            ("192.0.2.1 fd01::1", "fd01::2", "fd01::2", true, false),
            ("192.0.2.1", "192.0.2.1 fd01::2", "192.0.2.1 fd01::2", true, true),
            ("192.0.2.1", "192.0.2.1 fd01::2", "fd01::2", true, false),
        ] {
            let missing =
                missing_family(&ips(current), &ips(held), dual_stack, &Choice::DefaultRoute);
            let moved = missing.and_then(|is_ipv4| plan_move(ips(current), ips(detected), is_ipv4));
            assert_eq!(moved.is_some(), restarts, "{current} to {detected}");
        }
        assert_eq!(missing_family(&ips("127.0.0.1"), &[], false, &Choice::TowardsServer), None);
    }
}
