//! `/healthz` and `/metrics`, on a port of their own and in plain HTTP, as ingress-nginx has them.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use http::StatusCode;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use skiff_handover::{Handover, Protocol};
use skiff_kit::accept;
use skiff_kit::health::text;
use tokio::net::{TcpListener, TcpStream};

use crate::dataplane::server::{Closing, LAST_REQUESTS_TIMEOUT};
use crate::model::metrics::Metrics;

const MAX_CONNECTIONS: usize = 32;
const MAX_HEADER_BYTES: usize = 16 << 10;
const HEADER_TIMEOUT: Duration = Duration::from_secs(5);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);

/// Opens the port. The future serves it, and closes it together with the ingress's other ports.
pub fn listen(
    addr: SocketAddr,
    handover: &Handover,
    closing: Closing,
    metrics: Arc<Metrics>,
) -> io::Result<impl Future<Output = Vec<()>> + use<>> {
    let listening = handover.listen(Protocol::Tcp, addr, || {
        let listener = std::net::TcpListener::bind(addr)?;
        listener.set_nonblocking(true)?;
        Ok(vec![listener.into()])
    })?;
    let (registration, mut servers) = (Arc::new(listening.registration), Vec::new());
    for socket in listening.sockets {
        let listener = TcpListener::from_std(socket.try_clone()?.into())?;
        let (closing, registration, metrics) =
            (closing.clone(), registration.clone(), metrics.clone());
        let closed = async move {
            closing.wait(Some(socket.as_fd())).await;
            drop(registration);
        };
        servers.push(accept::serve_until(
            "ingress health",
            listener,
            MAX_CONNECTIONS,
            closed,
            LAST_REQUESTS_TIMEOUT,
            move |stream, _| respond(stream, metrics.clone()),
        ));
    }
    Ok(join_all(servers))
}

/// Serves one request.
async fn respond(stream: TcpStream, metrics: Arc<Metrics>) {
    let service = service_fn(move |request: http::Request<hyper::body::Incoming>| {
        std::future::ready(Ok::<_, Infallible>(match request.uri().path() {
            "/healthz" | "/readyz" | "/livez" => text(StatusCode::OK, "ok"),
            "/metrics" => text(StatusCode::OK, metrics.render()),
            _ => text(StatusCode::NOT_FOUND, "not found: try /healthz or /metrics\n"),
        }))
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(MAX_HEADER_BYTES)
        .keep_alive(false)
        .half_close(true)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service);
    // An error means that the client was too slow or has gone.
    let _ = tokio::time::timeout(CONNECTION_TIMEOUT, connection).await;
}
