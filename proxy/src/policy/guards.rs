//! Keeps a guard on the interface of every pod of this node, with or without policies. See [`skiff_cni::guard`].

use std::collections::HashMap;
use std::io;
use std::time::Duration;

use skiff_cni::guard::{self, Guard, GuardError};
use skiff_host::netlink::{Socket, messages, protocols, subscribe};
use skiff_proto::model::FilteredPod;
use tokio::io::unix::AsyncFd;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinError, spawn_blocking};
use tokio::time::sleep;

use super::follow::{Shared, State};
use super::model::{Direction, Interface};
use crate::kernel::conntrack;

const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// A pod waits until its interface is guarded.
pub(super) struct Request {
    pub interface: Interface,
    pub done: oneshot::Sender<Result<(), String>>,
}

/// What was last written to an interface.
struct Written {
    guard: Option<Guard>,
    /// The index of the host's end.
    link: Result<Option<u32>, GuardError>,
}

/// The counter of an interface's dropped packets when its guard was written.
#[derive(Debug, Clone, Copy)]
pub struct Baseline {
    link: u32,
    drops: u32,
}

/// The pods whose guards have dropped packets since they were written. `drops` has the current counters.
pub(super) fn filtered(state: &State, drops: &HashMap<u32, u32>) -> Vec<FilteredPod> {
    let count = |interface: &Interface| {
        let baseline = state.guard_baselines.get(&interface.sandbox)?;
        let packets = drops.get(&baseline.link)?.wrapping_sub(baseline.drops);
        (packets > 0).then(|| FilteredPod {
            namespace: interface.pod.namespace.clone(),
            pod: interface.pod.name.clone(),
            packets: packets.into(),
        })
    };
    state.cluster.interfaces().filter_map(count).collect()
}

/// `None` for a pod that may route.
fn plan(state: &State, interface: &Interface) -> Option<Guard> {
    if state.routing_namespaces.contains(&interface.pod.namespace) {
        return None;
    }
    // A policy cannot tell which pods a multicast packet reaches.
    let is_open = |direction| !state.cluster.isolates(interface, direction);
    Some(Guard {
        mac: interface.mac.unwrap_or_else(|| guard::default_mac(&interface.sandbox)),
        addresses: interface.addresses.clone(),
        sends_multicast: is_open(Direction::Egress),
        receives_multicast: is_open(Direction::Ingress),
    })
}

/// Runs until it is dropped.
pub(super) async fn keep(
    shared: &Shared,
    mut requests: mpsc::Receiver<Request>,
) -> Result<(), JoinError> {
    let mut removals = watch_filters();
    let mut guards = Guards { shared, written: HashMap::new() };
    loop {
        guards.update().await?;
        let error = guards.written.values().find_map(|written| written.link.as_ref().err());
        let has_failed = error.is_some();
        shared.set_error(|state| &mut state.guard_error, error.map(ToString::to_string));
        tokio::select! {
            Some(request) = requests.recv() => {
                let admitted = guards.admit(&request.interface).await?;
                // The kubelet may have stopped waiting.
                let _ = request.done.send(admitted);
            }
            () = shared.guards_changed.notified() => {}
            links = removed_filters(&mut removals) => guards.written.retain(|_, written| {
                let link = written.link.as_ref().ok().copied().flatten();
                links.as_ref().zip(link).is_some_and(|(links, link)| !links.contains(&link))
            }),
            () = sleep(RETRY_INTERVAL), if has_failed => {
                guards.written.retain(|_, written| written.link.is_ok())
            }
        }
    }
}

struct Guards<'a> {
    shared: &'a Shared,
    /// By sandbox.
    written: HashMap<String, Written>,
}

impl Guards<'_> {
    async fn update(&mut self) -> Result<(), JoinError> {
        let mut wanted: HashMap<String, Option<Guard>> = {
            let state = self.shared.state();
            // Running pods keep their guards until it is known which of them may route.
            let is_decided = |interface: &&Interface| {
                state.knows_routing_namespaces || self.written.contains_key(&interface.sandbox)
            };
            let interfaces = state.cluster.interfaces().filter(is_decided);
            interfaces
                .map(|interface| (interface.sandbox.clone(), plan(&state, interface)))
                .collect()
        };
        self.written.retain(|sandbox, written| wanted.get(sandbox) == Some(&written.guard));
        self.shared.state().guard_baselines.retain(|sandbox, _| self.written.contains_key(sandbox));
        wanted.retain(|sandbox, _| !self.written.contains_key(sandbox));
        for (sandbox, guard) in wanted {
            self.write(sandbox, guard).await?;
        }
        Ok(())
    }

    async fn write(&mut self, sandbox: String, guard: Option<Guard>) -> Result<(), JoinError> {
        let (sandbox, written, baseline) = spawn_blocking(move || {
            let link = guard::set(&sandbox, guard.as_ref());
            let guarded = link.as_ref().ok().copied().flatten().filter(|_| guard.is_some());
            let baseline = guarded
                .and_then(|link| Some(Baseline { link, drops: *guard::drops().ok()?.get(&link)? }));
            (sandbox, Written { guard, link }, baseline)
        })
        .await?;
        let baselines = &mut self.shared.state().guard_baselines;
        baselines.remove(&sandbox);
        baselines.extend(baseline.map(|baseline| (sandbox.clone(), baseline)));
        self.written.insert(sandbox, written);
        Ok(())
    }

    /// Without a policy, or on a kernel that has no such filters, a pod starts unguarded and the node reports it.
    async fn admit(&mut self, interface: &Interface) -> Result<Result<(), String>, JoinError> {
        let (guard, is_new, is_decided, has_policies) = {
            let mut state = self.shared.state();
            let is_new = state.new_sandboxes.remove(&interface.sandbox);
            let has_policies = !state.cluster.policies.is_empty();
            (plan(&state, interface), is_new, state.knows_routing_namespaces, has_policies)
        };
        if is_new || is_decided {
            self.write(interface.sandbox.clone(), guard).await?;
        }
        if is_new && has_policies {
            // Policies accept established connections, including those of a pod that had these addresses before.
            let addresses: Vec<_> = interface.ips().collect();
            let forget = move || addresses.into_iter().try_for_each(conntrack::forget_address);
            if let Err(error) = spawn_blocking(forget).await? {
                tracing::warn!(pod = %interface.pod, %error, "cannot remove the connections of an address's previous pod");
            }
        }
        Ok(match self.written.get(&interface.sandbox).map(|written| &written.link) {
            Some(Err(GuardError::Unsupported)) => Ok(()),
            Some(Err(error)) if has_policies => Err(error.to_string()),
            _ => Ok(()),
        })
    }
}

fn watch_filters() -> Option<AsyncFd<Socket>> {
    let socket = subscribe(protocols::NETLINK_ROUTE, [libc::RTNLGRP_TC]);
    // SAFETY: the socket owns its descriptor, and nothing replaces or closes it while the AsyncFd has it.
    let registered = socket.and_then(|socket| Ok(unsafe { AsyncFd::register(socket) }?));
    registered
        .inspect_err(|error| tracing::warn!(%error, "cannot watch the filters on pod interfaces"))
        .ok()
}

/// Waits until a qdisc or a filter is removed. Returns the links, or `None` if notifications were lost.
async fn removed_filters(subscription: &mut Option<AsyncFd<Socket>>) -> Option<Vec<u32>> {
    while let Some(socket) = subscription {
        let Ok(mut ready) = socket.readable().await else { break };
        let Ok(received) = ready.try_io(|socket| socket.get_ref().recv_from_full()) else {
            continue;
        };
        match received.map(|(datagram, _)| links_with_removals(&datagram)) {
            Ok(links) if links.is_empty() => {}
            Ok(links) => return Some(links),
            Err(error) if error.raw_os_error() == Some(libc::ENOBUFS) => return None,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => {
                tracing::warn!(%error, "stopped watching the filters on pod interfaces");
                break;
            }
        }
    }
    *subscription = None;
    std::future::pending().await
}

fn links_with_removals(datagram: &[u8]) -> Vec<u32> {
    messages(datagram)
        .filter(|message| matches!(message.kind, libc::RTM_DELQDISC | libc::RTM_DELTFILTER))
        .filter_map(|message| Some(u32::from_ne_bytes(message.body.get(4..8)?.try_into().ok()?)))
        .collect()
}
