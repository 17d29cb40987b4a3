//! Waits for the kernel's notifications that the pod network may need a repair.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use skiff_cni::backend::{Changes, Network, Notification, Outcome};
use skiff_host::rtnetlink::LOOPBACK;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep_until};

use super::Config;
use crate::backend::nftables::exec::is_about;
use crate::kernel::monitor::Monitor;

/// One change causes several notifications.
const SETTLE: Duration = Duration::from_millis(100);
/// For the notifications that every start and end of a pod causes.
const SETTLE_ROUTINE: Duration = Duration::from_secs(1);
/// Limits the cost of a fight with another program. The first repair is immediate.
const TABLE_REPAIR_INTERVAL: Duration = Duration::from_secs(1);

pub struct Triggers {
    config: Arc<Config>,
    links: Option<AsyncFd<Changes>>,
    rules: Option<Monitor>,
    /// The indexes of the bridge and the tunnels.
    own_links: Vec<u32>,
    vxlan: Option<u32>,
    /// When the notifications that have been read need a repair.
    due: Option<Instant>,
    table_changed: bool,
    next_table_repair: Instant,
}

impl Triggers {
    pub fn open(config: Arc<Config>) -> Self {
        let changes = Changes::open(config.cluster_cidr.of_family(false).is_some());
        // SAFETY: the subscription owns its descriptor, and nobody replaces or closes it while the AsyncFd has it.
        let links = changes.and_then(|changes| Ok(unsafe { AsyncFd::register(changes) }?));
        let links = links.inspect_err(|error| {
            tracing::warn!(%error, "cannot watch network interfaces; the pod network is repaired only when a Node changes")
        });
        Self {
            config,
            links: links.ok(),
            rules: None,
            own_links: Vec::new(),
            vxlan: None,
            due: None,
            table_changed: false,
            next_table_repair: Instant::now(),
        }
    }

    /// Call it before a repair. Returns whether another program has changed the nftables table.
    pub fn reset(&mut self) -> bool {
        self.due = None;
        // Also on a node that needs no table, because saved rules may bring one back.
        if self.rules.is_none() {
            // If the kernel has no nftables, writing the table fails too, and that is reported.
            self.rules = Monitor::open(|announced| is_about(announced, Network::TABLE)).ok();
        } else if let Some(rules) = self.rules.as_mut().filter(|_| self.table_changed) {
            rules.catch_up();
            self.next_table_repair = Instant::now() + TABLE_REPAIR_INTERVAL;
        }
        std::mem::take(&mut self.table_changed)
    }

    /// Call it after a repair.
    pub fn watch(&mut self, outcome: &Outcome) {
        let wireguard = outcome.wireguard.as_ref().map(|status| status.link);
        self.own_links = [outcome.bridge, outcome.vxlan, wireguard].into_iter().flatten().collect();
        if self.vxlan != outcome.vxlan
            && let Some(links) = &self.links
            && let Err(error) = links.get_ref().include_neighbours(outcome.vxlan.is_some())
        {
            tracing::warn!(%error, "cannot watch the neighbour entries of the tunnel");
        }
        self.vxlan = outcome.vxlan;
    }

    /// Returns when a repair is due. Cancel-safe.
    pub async fn wait(&mut self) {
        loop {
            let due = tokio::select! {
                notifications = read(&mut self.links) => {
                    let delay = notifications.iter().filter_map(|one| self.delay(one)).min();
                    delay.map(|delay| Instant::now() + delay)
                }
                () = table_changed(&mut self.rules) => {
                    self.table_changed = true;
                    Some(self.next_table_repair)
                }
                () = sleep_until(self.due.unwrap_or_else(Instant::now)), if self.due.is_some() => return,
            };
            self.due = self.due.into_iter().chain(due).min();
        }
    }

    /// `None` if the notification does not concern the pod network.
    fn delay(&self, notification: &Notification) -> Option<Duration> {
        match notification {
            Notification::Link { name, alias, controller } if name.starts_with("veth") => {
                let is_attached = controller.is_some_and(|link| self.own_links.contains(&link));
                (is_attached || alias.starts_with("skiff:")).then_some(SETTLE_ROUTINE)
            }
            // A link that goes down takes its IPv4 routes along, without a notification for them.
            Notification::Link { .. } | Notification::Lost => Some(SETTLE),
            Notification::Address { link, address, .. }
                if self.own_links.contains(link) || *address == self.config.node_ip =>
            {
                Some(SETTLE)
            }
            // So does an IPv4 address that is removed.
            Notification::Address { link, address, removed } => {
                (*removed && address.is_ipv4() && *link != LOOPBACK).then_some(SETTLE_ROUTINE)
            }
            Notification::Route { destination } => {
                self.config.cluster_cidr.with(*destination).map(|_| SETTLE)
            }
            Notification::PolicyRouting => Some(SETTLE_ROUTINE),
            Notification::Neighbour { link } => (self.vxlan == Some(*link)).then_some(SETTLE),
        }
    }
}

async fn read(links: &mut Option<AsyncFd<Changes>>) -> Vec<Notification> {
    while let Some(subscribed) = links {
        let Ok(mut ready) = subscribed.readable_mut().await else { break };
        match ready.try_io(|changes| changes.get_mut().read()) {
            Ok(Ok(notifications)) => return notifications,
            Err(_would_block) => {}
            Ok(Err(error)) => {
                tracing::warn!(%error, "stopped watching network interfaces");
                *links = None;
            }
        }
    }
    pending().await
}

async fn table_changed(rules: &mut Option<Monitor>) {
    let Some(monitor) = rules else { return pending().await };
    if monitor.disturbed().await.is_err() {
        // The next repair subscribes again.
        *rules = None;
    }
}
