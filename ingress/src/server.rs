//! Threads that serve: each has a current-thread runtime, its own listening sockets
//! (SO_REUSEPORT spreads clients over them) and its own pool. Nothing is shared by
//! requests but the route table and the endpoints' counters.

use std::convert::Infallible;
use std::io;
use std::net::{SocketAddr, TcpListener as StdListener};
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use skiff_kit::panics;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::LocalRuntime;
use tokio::sync::{Semaphore, oneshot};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::access_log::AccessLog;
use crate::certificates::Certificates;
use crate::config::{Config, Limits, MAX_HEADERS};
use crate::descriptors;
use crate::edge::framing::HeadLimits;
use crate::edge::proxy_protocol::{self, Addresses, Header};
use crate::edge::{Guard, Shared};
use crate::error::IngressError;
use crate::http2;
use crate::proxy::headers::Client;
use crate::proxy::io::WriteTimeout;
use crate::proxy::{Proxy, direct};
use crate::routes::Routes;

/// Clients that wait to be accepted, per socket; what the kernel allows by default.
const BACKLOG: i32 = 4096;
/// hyper refuses a head that fills its buffer to the last byte.
const HEAD_SLACK_BYTES: usize = 8 << 10;
/// Of TLS, from the client's first byte to the end.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// After a failed accept (no file descriptors left), before the next.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Sockets that listen already, one set a worker; clients wait until workers run.
pub struct Server {
    sockets: Vec<Vec<Listener>>,
    addrs: Vec<SocketAddr>,
    tls_addrs: Vec<SocketAddr>,
    tls: Option<(Arc<Certificates>, TlsAcceptor)>,
    limits: Limits,
}

struct Listener {
    socket: StdListener,
    is_tls: bool,
}

impl Server {
    /// Takes every address, or says which one cannot be had.
    pub fn bind(config: &Config) -> Result<Self, IngressError> {
        let workers = config.worker_count();
        let mut sockets: Vec<Vec<Listener>> = (0..workers).map(|_| Vec::new()).collect();
        let (mut addrs, mut tls_addrs) = (Vec::new(), Vec::new());
        let plain = config.listen.iter().map(|addr| (addr, false));
        let tls = config.tls.iter().flat_map(|tls| &tls.listen).map(|addr| (addr, true));
        for (addr, is_tls) in plain.chain(tls) {
            let failed = |source| IngressError::Listen { addr: *addr, source };
            let mut addr = *addr;
            for (n, of_worker) in sockets.iter_mut().enumerate() {
                let socket = listen(addr, n > 0).map_err(failed)?;
                // The first takes a free port, the others join it.
                addr = socket.local_addr().map_err(failed)?;
                of_worker.push(Listener { socket, is_tls });
            }
            let known = if is_tls { &mut tls_addrs } else { &mut addrs };
            known.push(addr);
        }
        let certificates = config.tls.as_ref().map(|tls| Certificates::new(tls.own.clone()));
        let tls = match certificates {
            Some(certificates) => {
                let acceptor = TlsAcceptor::from(Arc::new(certificates.server_config()?));
                Some((certificates, acceptor))
            }
            None => None,
        };
        Ok(Self { sockets, addrs, tls_addrs, tls, limits: config.limits.clone() })
    }

    /// The addresses with their real ports.
    pub fn local_addrs(&self) -> &[SocketAddr] {
        &self.addrs
    }

    /// The same of those for HTTPS.
    pub fn tls_addrs(&self) -> &[SocketAddr] {
        &self.tls_addrs
    }

    /// What is shown to clients, to be exchanged while they are served.
    pub fn certificates(&self) -> Option<Arc<Certificates>> {
        self.tls.as_ref().map(|(certificates, _)| certificates.clone())
    }

    /// Serves until `shutdown`, then ends the requests under way within the drain time.
    pub async fn serve(
        self,
        routes: Arc<Routes>,
        shutdown: CancellationToken,
    ) -> Result<(), IngressError> {
        let most = self.limits.max_connections.min(descriptors::max_clients());
        if most < self.limits.max_connections {
            tracing::info!(
                "the open file limit restricts the ingress to {most} concurrent clients"
            );
        }
        let connections = Arc::new(Semaphore::new(most));
        let https_port = self.tls_addrs.first().map(SocketAddr::port);
        let tls = self.tls.map(|(_, acceptor)| acceptor);
        let access_log = Arc::<AccessLog>::default();
        let mut workers = Vec::new();
        for (n, sockets) in self.sockets.into_iter().enumerate() {
            let worker = Worker {
                sockets,
                routes: routes.clone(),
                tls: tls.clone(),
                https_port,
                limits: self.limits.clone(),
                connections: connections.clone(),
                access_log: access_log.clone(),
                // Each request looks at it: one that all workers share would slow each of them down.
                shutdown: shutdown.child_token(),
            };
            workers.push(worker.start(n)?);
        }
        let mut outcome = Ok(());
        for (n, ended) in workers.into_iter().enumerate() {
            // A worker that panics drops its sender.
            if !matches!(ended.await, Ok(Ok(()))) {
                outcome = Err(IngressError::Worker(n));
                shutdown.cancel();
            }
        }
        outcome
    }
}

/// The first on an address shares it only once it has it: SO_REUSEPORT from the start would
/// join the socket of another ingress of the same user.
fn listen(addr: SocketAddr, joins: bool) -> io::Result<StdListener> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    if addr.is_ipv6() {
        // [::]:80 and 0.0.0.0:80 can both be listened on.
        socket.set_only_v6(true)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(joins)?;
    socket.set_nonblocking(true)?;
    socket.bind(&addr.into())?;
    socket.set_reuse_port(true)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

struct Worker {
    sockets: Vec<Listener>,
    routes: Arc<Routes>,
    tls: Option<TlsAcceptor>,
    https_port: Option<u16>,
    limits: Limits,
    connections: Arc<Semaphore>,
    access_log: Arc<AccessLog>,
    shutdown: CancellationToken,
}

impl Worker {
    fn start(self, n: usize) -> Result<oneshot::Receiver<io::Result<()>>, IngressError> {
        let (sender, ended) = oneshot::channel();
        let thread = std::thread::Builder::new().name(format!("ingress-{n}"));
        let body = move || {
            let result = self.run();
            if let Err(error) = &result {
                tracing::error!(worker = n, %error, "ingress worker failed");
            }
            // Nobody waits if the whole ingress has been dropped.
            let _ = sender.send(result);
        };
        thread.spawn(body).map_err(IngressError::Thread)?;
        Ok(ended)
    }

    fn run(self) -> io::Result<()> {
        LocalRuntime::new()?.block_on(self.work())
    }

    async fn work(self) -> io::Result<()> {
        let tracker = TaskTracker::new();
        let proxy = Proxy::new(
            self.routes,
            self.limits.clone(),
            self.https_port,
            tracker.clone(),
            self.access_log,
        );
        let acceptor = Rc::new(Acceptor {
            proxy: Rc::new(proxy),
            tls: self.tls,
            limits: self.limits.clone(),
            connections: self.connections,
            shutdown: self.shutdown.clone(),
            tracker: tracker.clone(),
        });
        for Listener { socket, is_tls } in self.sockets {
            let (listener, acceptor) = (TcpListener::from_std(socket)?, acceptor.clone());
            let port = listener.local_addr()?.port();
            tracker.spawn_local(async move {
                // A listener that is not accepted from would keep its clients waiting for ever.
                while let Err(panicked) =
                    panics::caught_in_place(pin!(acceptor.accept(&listener, port, is_tls))).await
                {
                    panicked.tell("ingress", format_args!("accepting on port {port}"));
                }
            });
        }
        self.shutdown.cancelled().await;
        tracker.close();
        if tokio::time::timeout(self.limits.drain_timeout, tracker.wait()).await.is_err() {
            tracing::warn!(
                left = tracker.len(),
                "closed the remaining connections after the drain timeout"
            );
        }
        Ok(())
    }
}

struct Acceptor {
    proxy: Rc<Proxy>,
    tls: Option<TlsAcceptor>,
    limits: Limits,
    connections: Arc<Semaphore>,
    shutdown: CancellationToken,
    tracker: TaskTracker,
}

impl Acceptor {
    async fn accept(self: &Rc<Self>, listener: &TcpListener, port: u16, is_tls: bool) {
        while let Some(accepted) = self.shutdown.run_until_cancelled(listener.accept()).await {
            let accepted =
                accepted.and_then(|(stream, peer)| Ok((descriptors::within_share(stream)?, peer)));
            let (stream, peer) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "accepting a client failed");
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            // Accepted first: a socket that waited with a permit in hand would keep it from
            // the other workers.
            let permit = self.connections.clone().acquire_owned();
            let Some(Ok(permit)) = self.shutdown.run_until_cancelled(permit).await else { return };
            // Without it small responses wait for the client's acknowledgement.
            if let Err(error) = stream.set_nodelay(true) {
                tracing::debug!(%error, "client disconnected immediately");
                continue;
            }
            let client = Client::new(peer.ip(), port, is_tls);
            let (acceptor, shared) = (self.clone(), Shared::new(Some(permit)));
            self.tracker.spawn_local(async move {
                let served = pin!(acceptor.client(stream, client, shared));
                if let Err(panicked) = panics::caught_in_place(served).await {
                    panicked.tell("ingress", format_args!("the connection of {peer}"));
                }
            });
        }
    }

    /// Serves one client, who chooses the protocol in the handshake.
    async fn client(&self, mut stream: TcpStream, client: Client, shared: Arc<Shared>) {
        let Some(client) = self.behind(&mut stream, client).await else { return };
        let tls = match &self.tls {
            Some(tls) if client.is_secure() => tls,
            _ => return self.http1(stream, client, shared).await,
        };
        let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream));
        let stream = match self.shutdown.run_until_cancelled(handshake).await {
            Some(Ok(Ok(stream))) => stream,
            Some(Ok(Err(error))) => {
                return tracing::debug!(%error, "TLS handshake with a client failed");
            }
            Some(Err(_)) | None => return,
        };
        let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
        if is_http2 {
            let io = WriteTimeout::new(TokioIo::new(stream), self.limits.idle_timeout);
            let (proxy, limits) = (self.proxy.clone(), &self.limits);
            http2::serve(io, proxy, client, shared, limits, &self.shutdown).await;
        } else {
            self.http1(stream, client, shared).await;
        }
    }

    /// Whom a load balancer connects for; nobody if it does not say so as it should.
    async fn behind(&self, stream: &mut TcpStream, peer: Client) -> Option<Client> {
        let settings = self.proxy.table().settings.clone();
        if !settings.proxy_protocol || !settings.trusts(peer.ip) {
            return Some(peer);
        }
        let told = tokio::time::timeout(HANDSHAKE_TIMEOUT, proxy_header(stream));
        match self.shutdown.run_until_cancelled(told).await? {
            Ok(Ok(Some(Addresses { client, server }))) => Some(peer.behind(client, server)),
            Ok(Ok(None)) => Some(peer),
            Ok(Err(error)) => {
                tracing::debug!(peer = %peer.ip, "connection refused: {error}");
                None
            }
            Err(_) => None,
        }
    }

    async fn http1<I>(&self, mut io: I, client: Client, shared: Arc<Shared>)
    where
        I: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let direct = direct::serve(&mut io, &self.proxy, &client, &self.shutdown);
        let Some(early) = direct.await else { return };
        let limits = &self.limits;
        let head = HeadLimits { max_bytes: limits.max_header_bytes, max_headers: MAX_HEADERS };
        let io = WriteTimeout::new(TokioIo::new(io), limits.idle_timeout);
        let io = Guard::new(io, early, head, limits.header_timeout, shared.clone());
        let (proxy, client, shared) = (&self.proxy, &client, &*shared);
        let service = service_fn(|request| async move {
            Ok::<_, Infallible>(proxy.serve(client, shared, request).await)
        });
        let connection = http1::Builder::new()
            .max_headers(MAX_HEADERS)
            .timer(TokioTimer::new())
            .header_read_timeout(limits.keep_alive_timeout)
            // The guard has counted already; a head that it let through must fit.
            .max_buf_size(limits.max_header_bytes + HEAD_SLACK_BYTES)
            .serve_connection(io, service)
            .with_upgrades();
        let mut connection = pin!(connection);
        let ended = tokio::select! {
            ended = &mut connection => ended,
            () = self.shutdown.cancelled() => {
                // The request under way is the last; an idle connection closes now.
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "client connection ended");
        }
    }
}

/// Takes the PROXY header from a connection, and not a byte of what is behind it.
async fn proxy_header(stream: &mut TcpStream) -> io::Result<Option<Addresses>> {
    let (mut bytes, mut taken) = (vec![0; proxy_protocol::MAX_BYTES], 0);
    loop {
        let seen = taken + stream.peek(&mut bytes[taken..]).await?;
        if seen == taken {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (end, addresses) = match proxy_protocol::read(&bytes[..seen]) {
            Header::Whole(length, addresses) => (length, Some(addresses)),
            // All of it belongs to the header.
            Header::More => (seen, None),
            Header::Wrong(why) => return Err(io::Error::new(io::ErrorKind::InvalidData, why)),
        };
        stream.read_exact(&mut bytes[taken..end]).await?;
        taken = end;
        if let Some(addresses) = addresses {
            return Ok(addresses);
        }
    }
}
