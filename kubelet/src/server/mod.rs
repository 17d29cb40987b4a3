//! What the node serves to the API server: logs, exec, attach, port-forward and what is used, by `skiff.node.v1`, to
//! clients whose certificate the configuration names, and to nobody else. Plain HTTP gets the `pages`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use skiff_client::tunnel::Link;
use skiff_proto::grpc::node::node_server;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::transport::server::TlsConnectInfo;
use tonic::{Request, Status};
use tower::ServiceExt;

use crate::pod::context::Context;
use crate::run::NodeServer;
use pages::Pages;
use trace::Tracer;

pub mod cri_log;
mod csi;
pub mod exec;
mod log_files;
pub mod logs;
pub mod pages;
pub mod port_forward;
pub mod trace;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Accepted connections that wait for the server; the API server keeps one.
const WAITING_CONNECTIONS: usize = 16;
/// After a failed accept, which mostly means that descriptors ran out.
const ACCEPT_RETRY: Duration = Duration::from_millis(200);

type Incoming = Result<TlsStream<Link>, std::io::Error>;

/// Serves until shutdown.
pub async fn serve(ctx: Arc<Context>, server: NodeServer, shutdown: CancellationToken) {
    let (sender, connections) = mpsc::channel(WAITING_CONNECTIONS);
    let (accepting, tracer) = (shutdown.clone(), server.tracer.clone());
    let services = server.services.clone();
    skiff_kit::spawn(async move {
        accepting.run_until_cancelled(accept(server, sender)).await;
    });
    let allowed = ctx.config.allowed_clients.clone();
    let pages = Pages { ctx: ctx.clone(), services };
    let service = node_server::NodeServer::with_interceptor(
        Service { ctx, tracer },
        move |request: Request<()>| check_client(request, &allowed),
    );
    let route = tower::service_fn(move |request: http::Request<Body>| {
        if request.uri().path().split('/').nth(1) == Some(node_server::SERVICE_NAME) {
            let answer = service.clone().oneshot(request);
            answer.map(|answer| answer.map(|response| response.map(Body::new))).boxed()
        } else {
            pages.clone().answer(request).map(Ok::<_, Infallible>).boxed()
        }
    });
    let served = tonic::transport::Server::builder()
        // For those who ask for pages.
        .accept_http1(true)
        .serve_with_incoming_shutdown(route, ReceiverStream::new(connections), shutdown.cancelled())
        .await;
    if let Err(why) = served {
        tracing::error!("the node server stopped; logs and exec are unavailable: {why}");
    }
}

async fn accept(server: NodeServer, connections: mpsc::Sender<Incoming>) {
    let acceptor = TlsAcceptor::from(server.tls);
    let mut links = server.links;
    loop {
        let link = tokio::select! {
            called = call(&server.listener) => called,
            Some(link) = next(&mut links) => link,
        };
        let (acceptor, connections) = (acceptor.clone(), connections.clone());
        skiff_kit::spawn(async move {
            match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(link)).await {
                Ok(Ok(stream)) => {
                    // The server is gone at shutdown only.
                    let _ = connections.send(Ok(stream)).await;
                }
                Ok(Err(why)) => tracing::debug!("node server: handshake: {why}"),
                Err(_) => tracing::debug!("node server: handshake timed out"),
            }
        });
    }
}

async fn call(listener: &TcpListener) -> Link {
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let _ = stream.set_nodelay(true);
                return Link::new(stream);
            }
            Err(why) => {
                tracing::warn!("node server: accept: {why}");
                tokio::time::sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn next(links: &mut Option<mpsc::Receiver<Link>>) -> Option<Link> {
    match links {
        Some(links) => links.recv().await,
        None => None,
    }
}

/// The common name must be allowed. Organisations are users' groups, which signing requests choose.
pub fn check_client(request: Request<()>, allowed: &[String]) -> Result<Request<()>, Status> {
    let info = request.extensions().get::<TlsConnectInfo<()>>();
    let certs = info.and_then(|info| info.peer_certs());
    let Some(cert) = certs.as_ref().and_then(|certs| certs.first()) else {
        return Err(Status::unauthenticated("the node server requires a client certificate"));
    };
    let peer = skiff_kit::tls::peer(cert)
        .map_err(|why| Status::unauthenticated(format!("client certificate: {why}")))?;
    if allowed.contains(&peer.common_name) {
        return Ok(request);
    }
    Err(Status::permission_denied(format!(
        "{:?} may not use the node server: only {} may",
        peer.common_name,
        allowed.join(", ")
    )))
}

/// The gRPC service.
pub struct Service {
    pub ctx: Arc<Context>,
    pub tracer: Option<Tracer>,
}
