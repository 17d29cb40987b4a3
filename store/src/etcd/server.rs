//! Connections: TLS, HTTP/2, and which service a request is for.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use skiff_kit::accept;
use skiff_kit::cork::cork;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use super::EtcdServer;
use super::authority::Mended;
use super::calls::{Beginner, WithCalls};
use super::services::Services;
use crate::WitnessCertificate;
use crate::expiring::Expiring;
use crate::store::Store;

/// Open connections; each costs some 50 KiB with TLS and HTTP/2 buffers. Who comes later waits.
const MAX_CONNECTIONS: usize = 4096;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that vanished is noticed after one interval and one timeout.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Calls at a time on one connection; a load generator's clients share one.
const MAX_STREAMS: u32 = 10_000;
/// How long running calls may take once the server stops.
const DRAIN: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("etcd API: listen for clients")]
    Listener(#[from] io::Error),
    /// The process has to end: nothing more is written or read here.
    #[error("the store failed: {0}; fix the cause, then restart it")]
    Failed(String),
}

/// Serves etcd's clients until `shutdown`, then lets running calls finish for a moment;
/// streams end at once. Every client that `tls` accepts has full access, except a witness.
/// Without TLS every client has, so the listener must be on loopback.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn serve(
    store: Arc<Store>,
    listener: TcpListener,
    tls: Option<Arc<rustls::ServerConfig>>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), ServeError>> {
    // A witness has nothing for clients.
    let serves = if store.identity().witness { Serves::Monitors } else { Serves::Everything };
    listen(serves, store, listener, tls, shutdown)
}

/// Serves monitors alone: metrics and health. Nothing of the data can be read here, so the
/// listener may be anywhere, with or without TLS.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn serve_metrics(
    store: Arc<Store>,
    listener: TcpListener,
    tls: Option<Arc<rustls::ServerConfig>>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), ServeError>> {
    listen(Serves::Monitors, store, listener, tls, shutdown)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Serves {
    Everything,
    Monitors,
}

fn listen(
    serves: Serves,
    store: Arc<Store>,
    listener: TcpListener,
    tls: Option<Arc<rustls::ServerConfig>>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), ServeError>> {
    Box::pin(async move {
        let address = listener.local_addr()?;
        let server = Server {
            serves,
            services: Arc::new(Services::new(EtcdServer {
                store: store.clone(),
                shutdown: shutdown.clone(),
            })),
            acceptor: tls.map(TlsAcceptor::from),
            shutdown: shutdown.clone(),
        };
        match serves {
            Serves::Everything => tracing::info!(%address, "serving the etcd API"),
            Serves::Monitors => tracing::info!(%address, "serving metrics and health checks"),
        }
        let stop = async {
            let fault = shutdown.run_until_cancelled(store.failed()).await;
            fault.map_or(Ok(()), |fault| Err(ServeError::Failed(fault)))
        };
        let handle = |stream, _| server.clone().connection(stream);
        accept::serve_until("etcd", listener, MAX_CONNECTIONS, stop, DRAIN, handle).await
    })
}

#[derive(Clone)]
struct Server {
    serves: Serves,
    services: Arc<Services>,
    acceptor: Option<TlsAcceptor>,
    /// Nothing new is taken on.
    shutdown: CancellationToken,
}

type ConnectionError = Box<dyn std::error::Error + Send + Sync>;

impl Server {
    async fn connection(self, stream: TcpStream) {
        if let Err(error) = self.serve(stream).await {
            tracing::debug!(%error, "a client's connection ended");
        }
    }

    async fn serve(self, stream: TcpStream) -> Result<(), ConnectionError> {
        // An answer is a single small write, which must not wait for more.
        stream.set_nodelay(true)?;
        let Some(acceptor) = self.acceptor.clone() else { return self.http(stream).await };
        let opened = SystemTime::now();
        let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream));
        let stream = tokio::select! {
            stream = handshake => stream.map_err(|_| "the TLS handshake timed out")??,
            () = self.shutdown.cancelled() => return Ok(()),
        };
        let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
        if let Some(witness) = WitnessCertificate::read(chain)? {
            tracing::warn!(witness = witness.name, "rejected a witness on the etcd client port");
            return Ok(());
        }
        self.http(Expiring::new(stream, opened)).await
    }

    async fn http<S>(self, stream: S) -> Result<(), ConnectionError>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        let calls = Beginner::default();
        let mut builder = auto::Builder::new(calls.clone());
        builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
        builder
            .http2()
            .timer(TokioTimer::new())
            // Nor does etcd say the time with every answer.
            .auto_date_header(false)
            .max_concurrent_streams(MAX_STREAMS)
            .keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(4 << 20)
            .max_send_buf_size(1 << 20);
        let (services, serves) = (self.services, self.serves);
        let service = service_fn(move |request| {
            let services = services.clone();
            async move {
                Ok::<_, Infallible>(match serves {
                    Serves::Everything => services.call(request).await,
                    Serves::Monitors => services.monitor(request).await,
                })
            }
        });
        let (stream, outlet) = cork(Mended::new(stream));
        let connection = builder.serve_connection(TokioIo::new(stream), service);
        let mut connection = outlet.run(WithCalls::new(connection, calls));
        tokio::select! {
            result = &mut connection => return result,
            () = self.shutdown.cancelled() => {
                connection.connection().get_mut().connection().graceful_shutdown();
            }
        }
        connection.await
    }
}
