//! The kubelet's port. The API server, identified by its client certificate, may use everything:
//! the gRPC service `skiff.node.v1` and the HTTP `pages`. Other clients can only GET pages, and only
//! those that `auth` allows them.

use std::convert::Infallible;
use std::error::Error;
use std::net::Ipv4Addr;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use http::request::Parts;
use http::{Request, Response, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use skiff_client::Api;
use skiff_client::tunnel::Link;
use skiff_kit::connections::{Connection, Connections, Limits};
use skiff_kit::tls::{Acceptor, Expiry};
use skiff_proto::grpc::node::node_server;
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tonic::Status;
use tonic::body::Body;
use tower::ServiceExt;

use crate::config::Config;
use crate::image::gc::ImageGc;
use crate::ports::Runtime;
use crate::static_pod::StaticPods;
use crate::stats::Stats;
use crate::stats::history::UsageHistory;
use auth::{AuthError, Authorizer, ClientCertificate};
use metrics::{IngressPage, ServicesPage};
use pages::{Pages, failure};
use trace::Tracer;
use volumes::VolumeEndpoint;

mod auth;
mod backups;
mod configz;
mod csi;
pub mod exec;
mod images;
mod log_files;
mod log_watch;
pub mod logs;
pub mod metrics;
mod moves;
pub mod pages;
pub mod port_forward;
pub mod trace;
mod trash;
pub mod volumes;

/// A connection counts as a stranger until one of its requests is allowed. The API server's
/// connections count only during their handshake. The timeout is upstream's for idle connections.
const CONNECTION_LIMITS: Limits =
    Limits { all: 256, of_one_address: 64, strangers: 64, silence: Duration::from_secs(90) };

/// The streams of all pods share it, so input that some do not read must not use it up.
const API_SERVER_WINDOW_BYTES: u32 = 1 << 30;
/// With the default of 16 KiB, an archive wakes its reader sixteen times as often.
const API_SERVER_FRAME_BYTES: u32 = 256 << 10;

// These limits do not apply to the API server.
const MAX_STREAMS: u32 = 16;
const MAX_BUFFER_BYTES: u32 = 64 << 10;
/// Responses that are being produced or sent. One can take a few megabytes.
const MAX_RESPONSES: usize = 32;
/// A new handshake checks the client's certificate against the current CAs.
const MAX_CONNECTION_AGE: Duration = Duration::from_secs(600);
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);

type ConnectionError = Box<dyn Error + Send + Sync>;

/// Where the API server reaches this node for logs and exec.
pub struct NodeServer {
    pub listener: TcpListener,
    /// Connections that come another way, as where nobody can call the node.
    pub links: Option<mpsc::Receiver<Link>>,
    /// Must verify client certificates against the cluster's CA, and should not require one.
    pub tls: Acceptor,
    /// What the node says of the way of a packet; `None`: nothing.
    pub tracer: Option<Tracer>,
    /// How many connections there were to Services; `None`: nobody knows.
    pub services: Option<ServicesPage>,
    /// `None` if the ingress does not run in this process.
    pub ingress: Option<IngressPage>,
}

/// Everything that the port serves.
pub struct Endpoints {
    pub grpc: Service,
    pub pages: Pages,
    pub volumes: Arc<VolumeEndpoint>,
    pub image_gc: Arc<ImageGc>,
}

struct Server {
    runtime: Arc<dyn Runtime>,
    image_gc: Arc<ImageGc>,
    volumes: Arc<VolumeEndpoint>,
    acceptor: Acceptor,
    grpc: node_server::NodeServer<Service>,
    pages: Pages,
    authorizer: Authorizer,
    responses: Arc<Semaphore>,
    shutdown: CancellationToken,
}

/// The other end of a connection.
enum Client {
    ApiServer,
    Other { connection: Connection, certificate: Option<ClientCertificate> },
}

/// Serves until shutdown.
pub async fn serve(endpoints: Endpoints, node: NodeServer, shutdown: CancellationToken) {
    let Endpoints { grpc, pages, volumes, image_gc } = endpoints;
    let server = Arc::new(Server {
        acceptor: node.tls,
        runtime: grpc.runtime.clone(),
        authorizer: Authorizer::new(grpc.api.clone(), grpc.config.node_name.clone()),
        grpc: node_server::NodeServer::new(grpc),
        pages,
        volumes,
        image_gc,
        responses: Arc::new(Semaphore::new(MAX_RESPONSES)),
        shutdown: shutdown.clone(),
    });
    let (connections, mut links) = (Connections::new(CONNECTION_LIMITS), node.links);
    loop {
        let (link, address) = tokio::select! {
            (stream, peer) = skiff_kit::accept::next("kubelet", &node.listener) => {
                let _ = stream.set_nodelay(true);
                (Link::new(stream), peer.ip().to_canonical())
            }
            Some(link) = next(&mut links) => (link, Ipv4Addr::UNSPECIFIED.into()),
            () = shutdown.cancelled() => return,
        };
        let Some(connection) = connections.admit(address) else {
            tracing::debug!(%address, "node server: too many connections, closing a new one");
            continue;
        };
        let server = server.clone();
        skiff_kit::spawn(async move {
            if let Err(why) = server.connection(link, connection).await {
                tracing::debug!(%address, "node server: connection ended: {why}");
            }
        });
    }
}

impl Server {
    async fn connection(
        self: Arc<Self>,
        link: Link,
        connection: Connection,
    ) -> Result<(), ConnectionError> {
        let opened = SystemTime::now();
        let (stream, chain) = tokio::select! {
            accepted = self.acceptor.accept(link) => accepted?,
            why = connection.outstayed() => return Err(why.into()),
        };
        // A client with an untrusted certificate needs a token, like one without a certificate.
        let chain = chain.unwrap_or_default();
        let expiry = Expiry::of(&chain, opened);
        let certificate = chain.first().and_then(ClientCertificate::read);
        // Only the common name counts: a signing request can choose its organizations.
        let allowed = &self.pages.config.allowed_clients;
        let mut builder = auto::Builder::new(TokioExecutor::new());
        let client = if certificate.as_ref().is_some_and(|c| allowed.contains(&c.common_name)) {
            drop(connection);
            builder
                .http2()
                .max_concurrent_streams(None)
                .max_frame_size(API_SERVER_FRAME_BYTES)
                .initial_connection_window_size(API_SERVER_WINDOW_BYTES);
            Client::ApiServer
        } else {
            builder.http1().max_buf_size(MAX_BUFFER_BYTES as usize);
            builder
                .http2()
                .max_concurrent_streams(MAX_STREAMS)
                .initial_connection_window_size(MAX_BUFFER_BYTES);
            Client::Other { connection, certificate }
        };
        let (server, client) = (self.clone(), Arc::new(client));
        let caller = client.clone();
        let close = self.shutdown.child_token();
        let closer = close.clone();
        let service = hyper::service::service_fn(move |request| {
            let has_expired = expiry.has_passed();
            if has_expired {
                // The client's next request can then use a renewed certificate.
                closer.cancel();
            }
            server.route(&caller, has_expired, request)
        });
        let mut served = pin!(builder.serve_connection(TokioIo::new(stream), service));
        let Client::Other { connection, .. } = &*client else {
            tokio::select! {
                result = &mut served => return result,
                () = close.cancelled() => {}
                () = expiry.with_notice().passed() => {}
            }
            served.as_mut().graceful_shutdown();
            return served.await;
        };
        tokio::select! {
            result = &mut served => return result,
            why = connection.outstayed() => return Err(why.into()),
            () = close.cancelled() => {}
            () = tokio::time::sleep(MAX_CONNECTION_AGE) => {}
        }
        served.as_mut().graceful_shutdown();
        tokio::time::timeout(DRAIN_TIMEOUT, served).await?
    }

    fn route(
        self: &Arc<Self>,
        client: &Arc<Client>,
        has_expired: bool,
        request: Request<Incoming>,
    ) -> BoxFuture<'static, Result<Response<Body>, Infallible>> {
        if has_expired && matches!(**client, Client::ApiServer) {
            let why = "the client certificate has expired: connect again";
            return std::future::ready(Ok(failure(StatusCode::SERVICE_UNAVAILABLE, why))).boxed();
        }
        if request.uri().path().split('/').nth(1) == Some(node_server::SERVICE_NAME) {
            if matches!(**client, Client::ApiServer) {
                return self.grpc.clone().oneshot(request.map(Body::new)).boxed();
            }
            let denied = Status::permission_denied("only the API server may use this service");
            return std::future::ready(Ok(denied.into_http())).boxed();
        }
        if matches!(**client, Client::ApiServer) && images::is_import(&request) {
            return images::import(
                self.runtime.clone(),
                self.image_gc.clone(),
                request.map(Body::new),
            )
            .map(Ok)
            .boxed();
        }
        if matches!(**client, Client::ApiServer) && volumes::is_request(&request) {
            return self.volumes.clone().respond(request.map(Body::new)).map(Ok).boxed();
        }
        let (server, client, (head, _)) = (self.clone(), client.clone(), request.into_parts());
        Box::pin(async move {
            let page = server.page(&client, has_expired, &head).await;
            // hyper omits the body only for HTTP/1.
            Ok(if head.method == http::Method::HEAD { page.map(|_| Body::empty()) } else { page })
        })
    }

    async fn page(&self, client: &Client, has_expired: bool, head: &Parts) -> Response<Body> {
        let Client::Other { connection, certificate } = client else {
            return match images::exported_name(head) {
                Some(name) => images::export(&*self.runtime, &name).await,
                None => self.pages.answer(head).await,
            };
        };
        let certificate = certificate.as_ref().filter(|_| !has_expired);
        if let Err(error) = self.authorizer.authorize(certificate, head).await {
            if let AuthError::Review(status) = &error {
                tracing::debug!("node server: access review failed: {status}");
            }
            return failure(error.status_code(), error);
        }
        connection.prove();
        let Ok(permit) = self.responses.clone().try_acquire_owned().map(Arc::new) else {
            return failure(StatusCode::TOO_MANY_REQUESTS, "too many concurrent requests");
        };
        let hold = move |data| Bytes::from_owner(Unsent { data, _permit: permit.clone() });
        let response = self.pages.answer(head).await;
        response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&hold))))
    }
}

/// Holds a response's permit while the connection still buffers its data.
struct Unsent {
    data: Bytes,
    _permit: Arc<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Unsent {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

async fn next(links: &mut Option<mpsc::Receiver<Link>>) -> Option<Link> {
    match links {
        Some(links) => links.recv().await,
        None => None,
    }
}

/// The gRPC service.
pub struct Service {
    pub api: Arc<dyn Api>,
    pub runtime: Arc<dyn Runtime>,
    pub config: Arc<Config>,
    pub stats: Arc<Stats>,
    pub usage: Arc<UsageHistory>,
    pub static_pods: Arc<StaticPods>,
    pub tracer: Option<Tracer>,
}
