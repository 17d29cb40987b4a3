//! Connections to backends. Each worker has its own pool, which therefore needs no lock.
//!
//! A connection serves one client connection at a time, also with HTTP/2. Streams share their
//! connection's windows, limits and errors, so one client could otherwise stall another.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use h2::client::SendRequest;
use rustls::ClientConfig;
use skiff_kit::tls::unverified;
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::Instant;
use tokio_rustls::TlsConnector;
use tokio_util::task::AbortOnDropHandle;

use super::Limits;
use super::descriptors::within_share;
use super::transport::http2::{MAX_STREAMS, SEND_BUFFER_BYTES};
use super::transport::{Io, http1};
use crate::model::route::policy::Protocol;
use crate::tls::backend::BackendTls;

/// How often expired connections are closed, while there are idle ones.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);
/// What a backend may send on one stream ahead of the client.
const STREAM_WINDOW_BYTES: u32 = 128 << 10;

/// Connections with the same key are interchangeable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Key {
    pub addr: SocketAddr,
    pub protocol: Protocol,
    /// The ID of the connection's `BackendTls`.
    pub tls: Option<u64>,
}

pub enum Channel {
    Http1(http1::Connection),
    Http2(Rc<Lease>),
}

/// A connection that no client uses.
pub enum Idle {
    Http1(http1::Connection),
    Http2(Rc<Http2>),
}

impl Idle {
    fn is_usable(&self) -> bool {
        match self {
            Self::Http1(connection) => connection.is_idle(),
            Self::Http2(connection) => connection.has_capacity_for(1),
        }
    }
}

pub struct Http2 {
    pub sender: SendRequest<Bytes>,
    _task: AbortOnDropHandle<Result<(), h2::Error>>,
}

impl Http2 {
    fn has_capacity_for(&self, streams: usize) -> bool {
        let mut cx = Context::from_waker(Waker::noop());
        streams <= self.sender.current_max_send_streams().min(MAX_STREAMS as usize)
            && matches!(self.sender.clone().poll_ready(&mut cx), Poll::Ready(Ok(())))
    }
}

/// A client's use of an HTTP/2 connection. Each stream holds one reference.
pub struct Lease {
    pub connection: Rc<Http2>,
    /// How long the connection may stay in the pool afterwards. Zero until the backend has responded.
    pub keep_for: Cell<Duration>,
    key: Key,
    pool: Rc<Pool>,
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.pool.put(self.key, Idle::Http2(self.connection.clone()), self.keep_for.get());
    }
}

/// The leases of one client connection.
#[derive(Default)]
pub struct Leases(RefCell<Vec<Weak<Lease>>>);

pub struct Pool {
    /// Each with its expiry time, in the order of their last use.
    idle: RefCell<HashMap<Key, Vec<(Idle, Instant)>>>,
    /// Wakes the sweeper when the pool stops being empty.
    filled: tokio::sync::Notify,
    max_idle_per_endpoint: usize,
    max_header_bytes: usize,
    /// For backends without a `BackendTls`. Each is created when it is first needed.
    tls: RefCell<HashMap<Protocol, Arc<ClientConfig>>>,
}

/// NetworkPolicies on other nodes recognize the ingress by this TTL.
pub fn mark_as_ingress(socket: &socket2::Socket, to: SocketAddr) -> io::Result<()> {
    let ttl = skiff_proto::model::INGRESS_TTL.into();
    match to {
        SocketAddr::V4(_) => socket.set_ttl_v4(ttl),
        SocketAddr::V6(_) => socket.set_unicast_hops_v6(ttl),
    }
}

pub async fn connect(addr: SocketAddr) -> io::Result<TcpStream> {
    let socket = if addr.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() };
    let socket = within_share(socket?)?;
    mark_as_ingress(&socket2::SockRef::from(&socket), addr)?;
    let stream = skiff_kit::tcp::connect_socket(socket, addr).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn alpn(protocol: Protocol) -> &'static str {
    if protocol.is_http2() { "h2" } else { "http/1.1" }
}

impl Pool {
    pub fn new(limits: &Limits) -> Rc<Self> {
        let pool = Rc::new(Self {
            idle: RefCell::default(),
            filled: Default::default(),
            max_idle_per_endpoint: limits.max_idle_per_endpoint,
            max_header_bytes: limits.max_header_bytes,
            tls: RefCell::default(),
        });
        tokio::task::spawn_local(pool.clone().sweep());
        pool
    }

    /// An open connection that can take another request of this client.
    pub fn take(self: &Rc<Self>, key: Key, leases: &Leases) -> Option<Channel> {
        let fits = |lease: &Rc<Lease>| {
            lease.key == key && lease.connection.has_capacity_for(Rc::strong_count(lease))
        };
        if let Some(lease) = leases.0.borrow().iter().filter_map(Weak::upgrade).find(fits) {
            return Some(Channel::Http2(lease));
        }
        let (mut all, now) = (self.idle.borrow_mut(), Instant::now());
        let idle = all.get_mut(&key)?;
        let (found, _) = std::iter::from_fn(|| idle.pop())
            .find(|(idle, expiry)| now < *expiry && idle.is_usable())?;
        Some(self.lend(key, found, leases))
    }

    fn lend(self: &Rc<Self>, key: Key, idle: Idle, leases: &Leases) -> Channel {
        let connection = match idle {
            Idle::Http1(connection) => return Channel::Http1(connection),
            Idle::Http2(connection) => connection,
        };
        let lease =
            Rc::new(Lease { connection, keep_for: Cell::default(), key, pool: self.clone() });
        let mut leases = leases.0.borrow_mut();
        leases.retain(|lease| lease.strong_count() > 0);
        leases.push(Rc::downgrade(&lease));
        Channel::Http2(lease)
    }

    pub fn put(&self, key: Key, connection: Idle, keep_for: Duration) {
        if keep_for.is_zero() || !connection.is_usable() {
            return;
        }
        let mut all = self.idle.borrow_mut();
        if all.is_empty() {
            self.filled.notify_one();
        }
        let idle = all.entry(key).or_default();
        if idle.len() < self.max_idle_per_endpoint {
            idle.push((connection, Instant::now() + keep_for));
        }
    }

    async fn sweep(self: Rc<Self>) {
        loop {
            self.filled.notified().await;
            while !self.idle.borrow().is_empty() {
                tokio::time::sleep(SWEEP_INTERVAL).await;
                let now = Instant::now();
                self.idle.borrow_mut().retain(|_, idle| {
                    idle.retain(|(connection, expiry)| now < *expiry && connection.is_usable());
                    !idle.is_empty()
                });
            }
        }
    }

    pub async fn open(
        self: &Rc<Self>,
        key: Key,
        tls: Option<&BackendTls>,
        leases: &Leases,
    ) -> io::Result<Channel> {
        let stream = connect(key.addr).await?;
        let io: Box<dyn Io> = match tls {
            _ if !key.protocol.is_secure() => Box::new(stream),
            Some(tls) => Box::new(tls.connect(stream, Some(alpn(key.protocol))).await?),
            None => {
                let connector = TlsConnector::from(self.tls(key.protocol)?);
                Box::new(connector.connect(key.addr.ip().into(), stream).await?)
            }
        };
        if !key.protocol.is_http2() {
            return Ok(Channel::Http1(http1::Connection::new(io)));
        }
        let handshake = h2::client::Builder::new()
            .enable_push(false)
            // Until the backend has stated its limit.
            .initial_max_send_streams(1)
            .initial_window_size(STREAM_WINDOW_BYTES)
            // Unread streams can never use it up.
            .initial_connection_window_size(2 * MAX_STREAMS * STREAM_WINDOW_BYTES)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .max_header_list_size(u32::try_from(self.max_header_bytes).unwrap_or(u32::MAX))
            .handshake(io);
        let (sender, connection) = handshake.await.map_err(io::Error::other)?;
        let _task = AbortOnDropHandle::new(tokio::task::spawn_local(connection));
        Ok(self.lend(key, Idle::Http2(Rc::new(Http2 { sender, _task })), leases))
    }

    /// Pods have certificates for other names than their address, if any that could be checked.
    fn tls(&self, protocol: Protocol) -> io::Result<Arc<ClientConfig>> {
        if let Some(known) = self.tls.borrow().get(&protocol) {
            return Ok(known.clone());
        }
        let mut config = unverified::client().map_err(io::Error::other)?;
        config.alpn_protocols = vec![alpn(protocol).into()];
        let config = Arc::new(config);
        self.tls.borrow_mut().insert(protocol, config.clone());
        Ok(config)
    }
}
