//! Threads that serve: each has a current-thread runtime, its own listening sockets
//! (SO_REUSEPORT spreads clients over them) and its own pool. Nothing is shared by
//! requests but the route table and the endpoints' counters.

mod accept;
mod drain;
mod handshake;
mod http1;
mod http2;
mod proxy_protocol;
mod sockets;
mod udp;

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use skiff_handover::Handover;
use skiff_kit::panics;
use tokio::net::TcpListener;
use tokio::runtime::LocalRuntime;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::task_tracker::TaskTrackerToken;

use self::accept::Acceptor;
use self::drain::Drain;
pub(crate) use self::drain::{Closing, LAST_REQUESTS_TIMEOUT};
use self::handshake::IngressTls;
pub(crate) use self::sockets::GatewaySockets;
use self::sockets::{Listening, Role};
use crate::dataplane::Limits;
use crate::dataplane::descriptors;
use crate::dataplane::error::IngressError;
use crate::dataplane::pipeline::{Common, Proxy};
use crate::model::route::listener::Socket;
use crate::model::routes::Routes;
use crate::tls::{Certificates, Own};

/// Sockets that listen already, one set a worker; clients wait until workers run.
pub struct Server {
    senders: Vec<UnboundedSender<Listening>>,
    sockets: Vec<UnboundedReceiver<Listening>>,
    addrs: Vec<SocketAddr>,
    tls_addrs: Vec<SocketAddr>,
    tls: Option<IngressTls>,
    limits: Limits,
    handover: Handover,
    closing: Closing,
    is_inherited: bool,
}

impl Server {
    /// Takes every address, or says which one cannot be had.
    pub(crate) fn listen(
        http: &[SocketAddr],
        https: Option<(&[SocketAddr], &Own)>,
        workers: usize,
        limits: &Limits,
        handover: &Handover,
    ) -> Result<Self, IngressError> {
        let (senders, sockets): (Vec<_>, Vec<_>) =
            (0..workers).map(|_| unbounded_channel()).unzip();
        let (mut addrs, mut tls_addrs, mut is_inherited) = (Vec::new(), Vec::new(), false);
        let plain = http.iter().map(|addr| (*addr, false));
        let tls = https.iter().flat_map(|(addrs, _)| *addrs).map(|addr| (*addr, true));
        for (addr, is_tls) in plain.chain(tls) {
            let failed = |source| IngressError::Listen { addr, source };
            let port = sockets::listen(handover, addr, workers).map_err(failed)?;
            let addr = port.addr;
            is_inherited |= port.is_inherited;
            port.send(0, &senders, Role::Ingress { is_tls }, &CancellationToken::new());
            let known = if is_tls { &mut tls_addrs } else { &mut addrs };
            known.push(addr);
        }
        let tls = match https.map(|(_, own)| Certificates::new(own.clone())) {
            Some(certificates) => {
                Some(IngressTls { config: Arc::new(certificates.server_config()?), certificates })
            }
            None => None,
        };
        let (limits, handover) = (limits.clone(), handover.clone());
        let closing = Closing::new(handover.clone());
        Ok(Self {
            senders,
            sockets,
            addrs,
            tls_addrs,
            tls,
            limits,
            handover,
            closing,
            is_inherited,
        })
    }

    /// True if the previous process still serves one of the ports.
    pub(crate) fn is_inherited(&self) -> bool {
        self.is_inherited
    }

    /// Tells another listener when to close, so that it ends together with the server's.
    pub(crate) fn closing(&self, shutdown: &CancellationToken) -> Closing {
        self.closing.on(shutdown)
    }

    /// Opens more ports on the same addresses.
    pub(crate) fn gateway_sockets(&self) -> GatewaySockets {
        let own = self.addrs.iter().chain(&self.tls_addrs);
        GatewaySockets {
            addresses: self.addrs.iter().map(SocketAddr::ip).collect(),
            permanent: own.map(|addr| Socket::tcp(addr.port())).collect(),
            workers: self.senders.clone(),
            open: Default::default(),
            handover: self.handover.clone(),
        }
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
        self.tls.as_ref().map(|tls| tls.certificates.clone())
    }

    /// Serves until `shutdown`, and then drains or stops, as the handover says.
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
        let common = Arc::<Common>::default();
        let mut workers = FuturesUnordered::new();
        for (n, sockets) in self.sockets.into_iter().enumerate() {
            let worker = Worker {
                sockets,
                routes: routes.clone(),
                tls: self.tls.clone(),
                https_port,
                limits: self.limits.clone(),
                connections: connections.clone(),
                common: common.clone(),
                closing: self.closing.on(&shutdown),
                busy: self.closing.busy_worker(),
            };
            let ended = worker.start(n)?;
            workers.push(async move { (n, ended.await) });
        }
        let mut outcome = Ok(());
        while let Some((n, ended)) = workers.next().await {
            // A worker that panics drops its sender.
            if !matches!(ended, Ok(Ok(()))) {
                outcome = Err(IngressError::Worker(n));
                shutdown.cancel();
            }
        }
        outcome
    }
}

struct Worker {
    sockets: UnboundedReceiver<Listening>,
    routes: Arc<Routes>,
    tls: Option<IngressTls>,
    https_port: Option<u16>,
    limits: Limits,
    connections: Arc<Semaphore>,
    common: Arc<Common>,
    closing: Closing,
    busy: TaskTrackerToken,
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

    async fn work(mut self) -> io::Result<()> {
        let drain = Drain::new(self.closing);
        let proxy = Proxy::new(self.routes, self.limits.clone(), self.https_port, self.common);
        let acceptor = Rc::new(Acceptor {
            proxy,
            tls: self.tls,
            connections: self.connections,
            drain: drain.clone(),
        });
        loop {
            let listening = tokio::select! {
                biased;
                Some(listening) = self.sockets.recv() => listening,
                () = drain.started() => break,
            };
            let served = serve(acceptor.clone(), listening);
            drain.listeners.spawn_local(async move {
                if let Err(error) = served.await {
                    tracing::error!(%error, "the ingress cannot serve a socket");
                }
            });
        }
        drop(self.sockets);
        let left = drain.finish(self.busy, self.limits.drain_timeout).await;
        if left > 0 {
            tracing::warn!(left, "closed the remaining connections after the drain timeout");
        }
        Ok(())
    }
}

/// Serves a socket until it is to be closed.
async fn serve(acceptor: Rc<Acceptor>, listening: Listening) -> io::Result<()> {
    let Listening { socket, role, removed, registration: _registration } = listening;
    let is_tls = match role {
        Role::Ingress { is_tls } => Some(is_tls),
        Role::GatewayTcp => None,
        Role::GatewayUdp => {
            let served = udp::serve(socket.into(), acceptor.proxy.clone(), acceptor.drain.clone());
            return removed.run_until_cancelled(served).await.unwrap_or(Ok(()));
        }
    };
    let listener = TcpListener::from_std(socket.into())?;
    let port = listener.local_addr()?.port();
    // A listener that is not accepted from would keep its clients waiting for ever.
    while let Err(panicked) = panics::caught_in_place(pin!(
        removed.run_until_cancelled(acceptor.accept(&listener, port, is_tls))
    ))
    .await
    {
        panicked.tell("ingress", format_args!("accepting on port {port}"));
    }
    Ok(())
}
