//! Listening sockets: the ingress's own, and those that come and go with Gateway listeners.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::{setsockopt, sockopt};
use skiff_handover::{Handover, Protocol, Registration};
use socket2::{Domain, Type};
use tokio::sync::mpsc::UnboundedSender;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::model::route::listener::{Socket, Transport};

/// Clients that wait to be accepted, per socket; what the kernel allows by default.
pub const BACKLOG: i32 = 4096;

/// A socket for a worker to serve.
pub struct Listening {
    pub socket: socket2::Socket,
    pub role: Role,
    /// Cancelled when no Gateway has the port any more.
    pub removed: CancellationToken,
    /// Shared by all sockets of the address.
    pub registration: Arc<Registration>,
}

#[derive(Clone, Copy)]
pub enum Role {
    /// One of the ingress's own ports.
    Ingress {
        is_tls: bool,
    },
    GatewayTcp,
    GatewayUdp,
}

/// The sockets of one address.
pub struct Port {
    pub addr: SocketAddr,
    pub is_inherited: bool,
    sockets: Vec<socket2::Socket>,
    registration: Registration,
}

impl Port {
    fn new(listening: skiff_handover::Listening) -> io::Result<Self> {
        let skiff_handover::Listening { sockets, is_inherited, registration } = listening;
        let first = sockets.first().ok_or(io::ErrorKind::NotFound)?;
        let addr = first.local_addr()?.as_socket().ok_or(io::ErrorKind::InvalidInput)?;
        Ok(Self { addr, is_inherited, sockets, registration })
    }

    /// Gives the sockets to the workers in turn, beginning with the worker `first`.
    pub fn send(
        self,
        first: usize,
        workers: &[UnboundedSender<Listening>],
        role: Role,
        removed: &CancellationToken,
    ) {
        let registration = Arc::new(self.registration);
        for (n, socket) in (first..).zip(self.sockets) {
            let (removed, registration) = (removed.child_token(), registration.clone());
            // This only fails during shutdown.
            let _ =
                workers[n % workers.len()].send(Listening { socket, role, removed, registration });
        }
    }
}

fn new_socket(addr: SocketAddr, kind: Type) -> io::Result<socket2::Socket> {
    let socket = socket2::Socket::new(Domain::for_address(addr), kind.nonblocking(), None)?;
    if addr.is_ipv6() {
        // [::]:80 and 0.0.0.0:80 can both be listened on.
        socket.set_only_v6(true)?;
    }
    Ok(socket)
}

/// At least one socket for each worker. Workers share sockets if the previous process had fewer.
pub fn listen(handover: &Handover, addr: SocketAddr, workers: usize) -> io::Result<Port> {
    let mut port = Port::new(handover.listen(Protocol::Tcp, addr, || bind_tcp(addr, workers))?)?;
    for n in 0..workers.saturating_sub(port.sockets.len()) {
        port.sockets.push(port.sockets[n].try_clone()?);
    }
    Ok(port)
}

/// Shares the port only once it has it: SO_REUSEPORT from the start would join the socket of another ingress of the
/// same user. The exception is a port that the `userspace` proxy already has on Service addresses.
fn bind_first(socket: &socket2::Socket, addr: SocketAddr) -> io::Result<()> {
    match socket.bind(&addr.into()) {
        Err(_) if addr.ip().is_unspecified() && is_free_on_host(addr, socket.r#type()?)? => {
            socket.set_reuse_port(true)?;
            socket.bind(&addr.into())
        }
        bound => bound.and_then(|()| socket.set_reuse_port(true)),
    }
}

/// True if the port is free on the host's own addresses. Those of Services are the additional ones on `lo`.
fn is_free_on_host(addr: SocketAddr, kind: Type) -> io::Result<bool> {
    for entry in getifaddrs()? {
        let own = entry.address.and_then(|own| match addr {
            SocketAddr::V4(_) => own.as_sockaddr_in().map(|own| IpAddr::from(own.ip())),
            SocketAddr::V6(_) => own.as_sockaddr_in6().map(|own| own.ip().into()),
        });
        let is_lo = entry.flags.contains(InterfaceFlags::IFF_LOOPBACK);
        let Some(own) = own.filter(|own| own.is_loopback() || !is_lo) else { continue };
        let probe = new_socket(addr, kind)?;
        probe.set_reuse_address(kind == Type::STREAM)?;
        let bound = probe.bind(&SocketAddr::new(own, addr.port()).into());
        if bound.is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// One socket for each worker.
fn bind_tcp(addr: SocketAddr, workers: usize) -> io::Result<Vec<socket2::Socket>> {
    let (mut sockets, mut local) = (Vec::new(), addr.into());
    for _ in 0..workers {
        let socket = new_socket(addr, Type::STREAM)?;
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(!sockets.is_empty())?;
        if sockets.is_empty() { bind_first(&socket, addr) } else { socket.bind(&local) }?;
        socket.listen(BACKLOG)?;
        // The first takes a free port, the others join it.
        local = socket.local_addr()?;
        sockets.push(socket);
    }
    Ok(sockets)
}

fn bind_udp(addr: SocketAddr) -> io::Result<Vec<socket2::Socket>> {
    let socket = new_socket(addr, Type::DGRAM)?;
    match addr {
        SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
        SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
    }
    bind_first(&socket, addr)?;
    Ok(vec![socket])
}

/// Opens and closes the sockets of Gateway listeners.
pub struct GatewaySockets {
    pub(super) addresses: BTreeSet<IpAddr>,
    /// The ingress's own ports, which are always open.
    pub(super) permanent: BTreeSet<Socket>,
    pub(super) workers: Vec<UnboundedSender<Listening>>,
    pub(super) open: BTreeMap<Socket, DropGuard>,
    pub(super) handover: Handover,
}

impl GatewaySockets {
    /// Leaves exactly the `wanted` sockets open, and returns why some of them cannot be opened.
    /// Without `may_open`, it only closes sockets.
    pub fn reconcile(
        &mut self,
        wanted: BTreeSet<Socket>,
        may_open: bool,
    ) -> BTreeMap<Socket, String> {
        self.open.retain(|socket, _| wanted.contains(socket));
        let mut failures = BTreeMap::new();
        for socket in wanted.difference(&self.permanent) {
            if !may_open || self.open.contains_key(socket) {
                continue;
            }
            match self.bind(*socket) {
                Ok(guard) => _ = self.open.insert(*socket, guard),
                Err(error) => _ = failures.insert(*socket, error.to_string()),
            }
        }
        failures
    }

    /// Binds the port on all addresses, or on none.
    fn bind(&self, socket: Socket) -> io::Result<DropGuard> {
        let (removed, mut bound) = (CancellationToken::new(), Vec::new());
        for addr in self.addresses.iter().map(|ip| SocketAddr::new(*ip, socket.port)) {
            bound.push(match socket.transport {
                Transport::Tcp => {
                    (listen(&self.handover, addr, self.workers.len())?, Role::GatewayTcp)
                }
                Transport::Udp => {
                    let listening = self.handover.listen(Protocol::Udp, addr, || bind_udp(addr))?;
                    (Port::new(listening)?, Role::GatewayUdp)
                }
            });
        }
        for (port, role) in bound {
            port.send(socket.port.into(), &self.workers, role, &removed);
        }
        Ok(removed.drop_guard())
    }
}
