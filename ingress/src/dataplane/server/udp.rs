//! Forwards the datagrams of a UDP listener. Each client gets its own socket to one endpoint.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::Duration;

use nix::libc::{in_pktinfo, in6_pktinfo};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recvmsg, sendmsg,
};
use socket2::{Domain, SockRef, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::time::Instant;
use tokio_util::task::{AbortOnDropHandle, TaskTracker};

use super::drain::Drain;
use crate::dataplane::descriptors::within_share;
use crate::dataplane::pipeline::Proxy;
use crate::dataplane::pool::mark_as_ingress;
use crate::dataplane::transport::tunnel::idle;
use crate::model::balancer::InFlight;
use crate::model::route::listener::{Socket, Transport};
use crate::model::target::{Backing, Target};

/// Per listener. A new client then replaces an arbitrary one.
const MAX_SESSIONS: usize = 4096;
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
const MAX_DATAGRAM_BYTES: usize = 64 << 10;

/// The address that a datagram was sent to. Replies must come from it, or the client ignores them.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Destination {
    V4(in_pktinfo),
    V6(in6_pktinfo),
}

type Flow = (SocketAddr, Destination);

struct Session {
    backend: Rc<UdpSocket>,
    target: Arc<Target>,
    /// The endpoints as they were last checked.
    backing: Arc<Backing>,
    endpoint: InFlight,
    last_used: Rc<Cell<Instant>>,
    _replies: AbortOnDropHandle<()>,
}

struct Forwarder {
    socket: UdpSocket,
    port: u16,
    proxy: Rc<Proxy>,
    sessions: RefCell<HashMap<Flow, Session>>,
    buffer: RefCell<Vec<u8>>,
    /// One task for each session.
    replies: TaskTracker,
}

pub async fn serve(
    socket: std::net::UdpSocket,
    proxy: Rc<Proxy>,
    drain: Rc<Drain>,
) -> io::Result<()> {
    let forwarder = Rc::new(Forwarder {
        port: socket.local_addr()?.port(),
        socket: UdpSocket::from_std(socket)?,
        proxy,
        sessions: RefCell::default(),
        buffer: RefCell::new(vec![0; MAX_DATAGRAM_BYTES]),
        replies: TaskTracker::new(),
    });
    let forward = async {
        loop {
            // An error concerns one datagram, which UDP may lose.
            let _ = forwarder.socket.async_io(Interest::READABLE, || forwarder.forward_one()).await;
        }
    };
    tokio::select! {
        biased;
        () = drain.closing.wait(None) => {}
        () = forward => {}
    }
    // The socket stays open for the replies, until the last session is idle.
    forwarder.replies.close();
    drain.connections.spawn_local(async move { forwarder.replies.wait().await });
    Ok(())
}

impl Forwarder {
    /// Only fails if there is nothing to receive.
    fn forward_one(self: &Rc<Self>) -> io::Result<()> {
        let mut buffer = self.buffer.borrow_mut();
        let (length, flow) = receive(&self.socket, &mut buffer)?;
        let (table, mut sessions) = (self.proxy.table(), self.sessions.borrow_mut());
        let port = table.ports.get(&Socket { port: self.port, transport: Transport::Udp });
        let Some(rule) = port.and_then(|port| port.listener("")?.find_stream("")) else {
            return Ok(());
        };
        let is_current = sessions.get_mut(&flow).is_some_and(|session| {
            rule.backends().any(|(_, route)| Arc::ptr_eq(&route.target, &session.target))
                && session.has_endpoint()
        });
        if !is_current {
            sessions.remove(&flow);
            if let Some(other) =
                sessions.keys().next().copied().filter(|_| sessions.len() >= MAX_SESSIONS)
            {
                sessions.remove(&other);
            }
            let route = rule.pick();
            match self.open(flow, &route.target) {
                Ok(session) => _ = sessions.insert(flow, session),
                Err(_) => route.counts.upstream_failed(),
            }
        }
        if let Some(session) = sessions.get(&flow) {
            session.last_used.set(Instant::now());
            let _ = SockRef::from(&*session.backend).send(&buffer[..length]);
        }
        Ok(())
    }

    fn open(self: &Rc<Self>, flow: Flow, target: &Arc<Target>) -> io::Result<Session> {
        let backing = target.backing();
        let balancer = backing.balancer.as_ref().ok();
        let endpoint = balancer.and_then(|balancer| balancer.pick(&[], self.proxy.now()));
        let endpoint = endpoint.ok_or(io::ErrorKind::NotConnected)?;
        let domain = Domain::for_address(endpoint.addr);
        let socket = within_share(socket2::Socket::new(domain, Type::DGRAM.nonblocking(), None)?)?;
        mark_as_ingress(&socket, endpoint.addr)?;
        socket.connect(&endpoint.addr.into())?;
        let backend = Rc::new(UdpSocket::from_std(socket.into())?);
        let last_used = Rc::new(Cell::new(Instant::now()));
        let replies =
            forward_replies(Rc::downgrade(self), flow, backend.clone(), last_used.clone());
        let _replies = AbortOnDropHandle::new(self.replies.spawn_local(replies));
        let (target, endpoint) = (target.clone(), endpoint.enter());
        Ok(Session { backend, target, backing, endpoint, last_used, _replies })
    }
}

impl Session {
    fn has_endpoint(&mut self) -> bool {
        let checked = std::mem::replace(&mut self.backing, self.target.backing());
        Arc::ptr_eq(&checked, &self.backing)
            || self.backing.has(crate::model::affinity::id(self.endpoint.addr()))
    }
}

/// Ends the session when it is idle, or when the endpoint refuses a datagram.
async fn forward_replies(
    forwarder: Weak<Forwarder>,
    flow: Flow,
    backend: Rc<UdpSocket>,
    last_used: Rc<Cell<Instant>>,
) {
    let forward_one = || {
        let forwarder = forwarder.upgrade().ok_or(io::ErrorKind::NotConnected)?;
        let mut buffer = forwarder.buffer.borrow_mut();
        let length = nix::sys::socket::recv(backend.as_raw_fd(), &mut buffer, MsgFlags::empty())?;
        last_used.set(Instant::now());
        let _ = send(&forwarder.socket, &buffer[..length], flow);
        Ok(())
    };
    let interest = Interest::READABLE | Interest::ERROR;
    tokio::select! {
        () = async { while backend.async_io(interest, forward_one).await.is_ok() {} } => {}
        () = idle(&last_used, IDLE_TIMEOUT) => {}
    }
    if let Some(forwarder) = forwarder.upgrade() {
        forwarder.sessions.borrow_mut().remove(&flow);
    }
}

fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, Flow)> {
    let (mut control, mut buffers) = (nix::cmsg_space!(in6_pktinfo), [IoSliceMut::new(buffer)]);
    let (fd, flags) = (socket.as_raw_fd(), MsgFlags::empty());
    let message = recvmsg::<SockaddrStorage>(fd, &mut buffers, Some(&mut control), flags)?;
    let destination = message.cmsgs()?.find_map(|control| match control {
        ControlMessageOwned::Ipv4PacketInfo(info) => {
            Some(Destination::V4(in_pktinfo { ipi_ifindex: 0, ..info }))
        }
        ControlMessageOwned::Ipv6PacketInfo(info) => {
            Some(Destination::V6(in6_pktinfo { ipi6_ifindex: 0, ..info }))
        }
        _ => None,
    });
    let client = message.address.and_then(|address| {
        let v4 = address.as_sockaddr_in().map(|address| SocketAddr::from(*address));
        v4.or_else(|| address.as_sockaddr_in6().map(|address| SocketAddr::from(*address)))
    });
    Ok((message.bytes, client.zip(destination).ok_or(io::ErrorKind::InvalidData)?))
}

fn send(socket: &UdpSocket, datagram: &[u8], (client, source): Flow) -> nix::Result<usize> {
    let control = match &source {
        Destination::V4(info) => ControlMessage::Ipv4PacketInfo(info),
        Destination::V6(info) => ControlMessage::Ipv6PacketInfo(info),
    };
    let (buffers, client) = ([IoSlice::new(datagram)], SockaddrStorage::from(client));
    sendmsg(socket.as_raw_fd(), &buffers, &[control], MsgFlags::empty(), Some(&client))
}
