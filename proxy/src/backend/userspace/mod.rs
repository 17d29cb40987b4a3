//! The userspace mode: a relay in this process, for kernels without netfilter.
//!
//! Addresses of services become addresses of the node's loopback link, so that what is sent to them comes here; the relay
//! listens there and on node ports, and carries bytes to an endpoint.
//!
//! The kernel's rules of network policies see the node as the client, too: so the relay asks the policies itself whether
//! the true one may reach an endpoint. One of another node sees only this node.
//!
//! What it cannot do: pods see the node as their client, whoever asks, also under the policy Local; a node port is not on
//! addresses that the node gains until the next change of a Service; SCTP is not served; a service that is only not
//! served on this node is refused, not dropped; every byte passes this process twice.

mod guard;
pub mod plan;
mod relay;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nix::sys::socket::{
    self, AddressFamily, Backlog, SockFlag, SockType, SockaddrStorage, setsockopt, sockopt,
};
use socket2::Socket;
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::backend::nftables::chain_table::ChainTable;
use crate::backend::nftables::{exec, service_cidrs};
use crate::backend::{Backend, RelayPolicy, Wanted, Written};
use crate::error::ProxyError;
use crate::kernel::addresses::ServiceAddresses;
use crate::kernel::monitor::Announcement;
use crate::listeners::{Listeners, Port};
use crate::model::Protocol;
use crate::model::counters::{Owners, Traffic};
use crate::model::mode::Mode;
use crate::model::settings::{Family, Settings};
use crate::model::table::Table;
use plan::{Plan, Route, differences};
use relay::{Limits, Relay, Served};

/// The link that has the services' addresses.
const LINK: &str = "lo";
/// Connections that wait to be accepted.
const BACKLOG: i32 = 1024;
/// How often the addresses on the link are compared with those that were written.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

type At = (Protocol, SocketAddr);

/// Listens and relays.
pub struct Userspace {
    settings: Vec<Settings>,
    listeners: BTreeMap<At, Listener>,
    /// Those on the link after the last write.
    addresses: BTreeSet<IpAddr>,
    limits: Arc<Limits>,
    sockets: Listeners,
    runtime: Handle,
    /// `None` on a host without nftables, which the relay itself does not need.
    service_cidrs: Option<ChainTable>,
    /// Also `None` if nftables lacks the `socket` expression.
    guard: Option<ChainTable>,
}

/// Stops when dropped; TCP connections that it accepted go on.
struct Listener {
    route: watch::Sender<Route>,
    served: Arc<Served>,
    _port: Port,
}

impl Userspace {
    /// Needs a tokio runtime.
    pub fn new(
        settings: Vec<Settings>,
        policies: Option<Arc<dyn RelayPolicy>>,
        sockets: Listeners,
    ) -> Userspace {
        let nftables = exec::has(Family::Ipv4, service_cidrs::TABLE).inspect_err(warn_of_leaks);
        Userspace {
            service_cidrs: nftables.is_ok().then(|| ChainTable::new(service_cidrs::TABLE)),
            guard: nftables.is_ok().then(|| ChainTable::new(guard::TABLE)),
            settings,
            listeners: BTreeMap::new(),
            addresses: BTreeSet::new(),
            limits: Arc::new(Limits::new(policies)),
            sockets,
            runtime: Handle::current(),
        }
    }

    fn listen(&self, (protocol, at): At, route: Route) -> io::Result<Listener> {
        let (sender, route) = watch::channel(route);
        let (limits, served) = (self.limits.clone(), Arc::new(Served::default()));
        let relay = Relay { at, route, limits, served: served.clone() };
        let (sockets, bind) = (&self.sockets, || bind(protocol, at));
        let _guard = self.runtime.enter();
        let port = match protocol {
            Protocol::Udp => sockets.open(skiff_handover::Protocol::Udp, at, bind, |socket, _| {
                let socket = tokio::net::UdpSocket::from_std(socket.into())?;
                Ok(relay::udp(socket, relay.clone(), sockets.shutdown.clone()))
            }),
            _ => sockets.open(skiff_handover::Protocol::Tcp, at, bind, |socket, _| {
                let listener = tokio::net::TcpListener::from_std(socket.into())?;
                Ok(relay::tcp(listener, relay.clone(), sockets.clone()))
            }),
        }?;
        Ok(Listener { route: sender, served, _port: port })
    }
}

impl Backend for Userspace {
    fn mode(&self) -> Mode {
        Mode::Userspace
    }

    fn write(&mut self, wanted: &Wanted) -> Result<Written, ProxyError> {
        if let Some(cidrs) = &mut self.service_cidrs
            && let Err(error) =
                cidrs.write(|family| service_cidrs::chain(family, &wanted.table.service_cidrs))
        {
            warn_of_leaks(&error);
            self.service_cidrs = None;
        }
        let mut addresses = ServiceAddresses::open(LINK)?;
        let there = addresses.list()?;
        let mut plan = Plan::default();
        for settings in &mut self.settings {
            settings.node_has(wanted.node_addresses);
            plan.add(wanted.table, settings, wanted.node_addresses);
        }
        let (gone, new) = differences(there.iter(), plan.addresses.iter());
        let (stopped, begun) = differences(self.listeners.keys(), plan.routes.keys());
        let mut written = Written {
            changed: !gone.is_empty() || !stopped.is_empty() || !begun.is_empty(),
            left_out: std::mem::take(&mut plan.left_out),
        };
        for at in &stopped {
            self.listeners.remove(at);
        }
        for (at, route) in std::mem::take(&mut plan.routes) {
            match self.listeners.get(&at) {
                Some(listener) => {
                    listener.served.tallies().retain(|endpoint, _| route.leads_to(*endpoint));
                    written.changed |= listener.route.send_if_modified(|known| {
                        let changed = *known != route;
                        *known = route;
                        changed
                    });
                }
                None => match self.listen(at, route) {
                    Ok(listener) => {
                        self.listeners.insert(at, listener);
                    }
                    Err(error) => {
                        let owner = Owners::new(wanted.table).at(at.0, at.1).cloned();
                        let message = format!("cannot listen on {} {}: {error}", at.0, at.1);
                        written.left_out.refused.extend(owner.map(|(key, _)| (key, message)));
                    }
                },
            }
        }
        if let Some(policies) = &self.limits.policies {
            policies.set_relayed(self.listeners.keys().copied().collect());
        }
        let chain = |family| guard::chain(family, &plan, |at| self.listeners.contains_key(at));
        if let Some(Err(error)) = self.guard.as_mut().map(|guard| guard.write(chain)) {
            tracing::warn!(%error, "cannot keep this host's programs from answering on the ports of Services");
            self.guard = None;
        }
        // Only now: an address without its listeners would refuse connections.
        for address in new {
            addresses.add(address)?;
        }
        for address in gone {
            addresses.remove(address)?;
        }
        self.addresses = addresses.list()?;
        Ok(written)
    }

    fn verify(&mut self) -> Result<bool, ProxyError> {
        let mut tables = self.service_cidrs.iter_mut().chain(&mut self.guard);
        let has_addresses = addresses()? == self.addresses;
        tables.try_fold(has_addresses, |intact, table| Ok(table.verify()? && intact))
    }

    fn look_again(&self) -> Option<Duration> {
        Some(CHECK_INTERVAL)
    }

    fn is_announced(&self) -> bool {
        self.service_cidrs.is_some()
    }

    fn traffic(&mut self, table: &Table) -> Result<Traffic, ProxyError> {
        let (owners, mut traffic) = (Owners::new(table), Traffic::new());
        for ((protocol, at), listener) in &self.listeners {
            let Some(owner) = owners.at(*protocol, *at) else { continue };
            for (endpoint, tally) in listener.served.tallies().iter() {
                let counts = traffic.entry((owner.clone(), *endpoint)).or_default();
                counts.connections += tally.connections.load(Ordering::Relaxed);
                *counts.bytes.get_or_insert(0) += tally.bytes.load(Ordering::Relaxed);
            }
        }
        Ok(traffic)
    }

    fn start_over(&mut self) {
        self.listeners.clear();
    }

    fn translates(&self) -> bool {
        false
    }
}

pub(super) fn concerns(change: &Announcement) -> bool {
    exec::is_about(change, guard::TABLE)
}

fn warn_of_leaks(error: &ProxyError) {
    tracing::warn!(%error, "cannot use nftables, so packets to unused Service addresses can leave the node");
}

/// The ingress may listen on all addresses of the node at the same port: the more exact address wins where both ask for
/// the port to be shared.
fn bind(protocol: Protocol, at: SocketAddr) -> io::Result<Socket> {
    let family = if at.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    let kind = if protocol == Protocol::Udp { SockType::Datagram } else { SockType::Stream };
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket::socket(family, kind, flags, None)?;
    setsockopt(&socket, sockopt::ReuseAddr, &true)?;
    setsockopt(&socket, sockopt::ReusePort, &true)?;
    setsockopt(&socket, sockopt::IpFreebind, &true)?;
    if at.is_ipv6() {
        setsockopt(&socket, sockopt::Ipv6V6Only, &true)?;
    }
    socket::bind(socket.as_raw_fd(), &SockaddrStorage::from(at))?;
    if protocol != Protocol::Udp {
        socket::listen(&socket, Backlog::new(BACKLOG)?)?;
    }
    Ok(socket.into())
}

/// The services' addresses that the node has in this mode; none in any other.
pub fn addresses() -> Result<BTreeSet<IpAddr>, ProxyError> {
    ServiceAddresses::open(LINK)?.list()
}

/// Takes the services' addresses off the loopback link. Says whether there were any.
pub fn clean_up() -> Result<bool, ProxyError> {
    let mut addresses = ServiceAddresses::open(LINK)?;
    let there = addresses.list()?;
    for address in &there {
        addresses.remove(*address)?;
    }
    Ok(ChainTable::new(guard::TABLE).remove()? || !there.is_empty())
}
