//! The API's one port: TLS, HTTP/1.1 and HTTP/2, gRPC and plain requests together. The
//! connection says who speaks; a request says what to do.

mod audit;
mod expiring;
mod flow;

use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::BoxFuture;
use http::{Request, Response, header};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use skiff_client::election::{Holder, TERM_HEADER};
pub use skiff_kit::connections;
use skiff_kit::cork::cork;
use skiff_kit::{panics, tls};
use skiff_proto::Status;
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tonic::body::Body;

use crate::audit::Record;
use crate::authn::{self, User};
use crate::caught_body::CaughtBody;
use crate::context::RequestContext;
use crate::core::Core;
use crate::flowcontrol::{Client, Running, Seat};
use crate::metrics::Labels;
use crate::rest::client_socket::ClientSocket;
use crate::storage::fence::Fence;
use crate::{grpc, join, rest};
use connections::{Connection, Connections};
use join::revoked::Shown;

/// Between two requests as well: a client that closes its idle connections after 90 seconds, as Go's
/// do, never writes to one that is closed here. Strangers have less; see `connections`.
const HEADER_TIMEOUT: Duration = Duration::from_secs(95);
/// A peer that vanished is noticed after one interval and one timeout.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(20);
/// Streams of one connection: a client may watch many collections over one.
const MAX_STREAMS: u32 = 1000;
/// An agent of an earlier release has one connection. Its kubelet and its ingress watch up to 4,896
/// single objects that tenants name, which must leave streams for its Lease.
const MAX_NODE_STREAMS: u32 = 8192;
/// For each stream. It is the memory that a list takes while the client is not reading it.
const MAX_SEND_BUFFER_BYTES: usize = 128 << 10;
/// The largest HTTP/2 frame that a client may send. Each frame of an upload is forwarded on its own.
const FRAME_BYTES: u32 = 128 << 10;
/// How long running requests may take once the server stops.
const DRAIN: Duration = Duration::from_secs(5);
/// The same, on a connection whose client is believed no more.
const LAST_REQUESTS: Duration = Duration::from_secs(30);
/// The same, after the client's certificate has expired. kube-apiserver also lets watches continue,
/// and by default ends each within this time.
const EXPIRED_REQUESTS: Duration = Duration::from_secs(3600);

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("listening for API clients: {0}")]
    Listener(#[from] io::Error),
}

/// Serves until `shutdown`, then lets running requests finish for a moment.
/// Boxed: see "Build time" in ARCHITECTURE.md.
pub fn serve(
    core: Arc<Core>,
    listener: TcpListener,
    acceptor: tls::Acceptor,
    shutdown: CancellationToken,
) -> BoxFuture<'static, Result<(), ServeError>> {
    Box::pin(async move {
        let server = Server {
            faces: Arc::new(Faces { grpc: grpc::services(core.clone()), core: core.clone() }),
            acceptor,
            shutdown: shutdown.clone(),
        };
        let tasks = TaskTracker::new();
        let connections = Connections::new(core.config().connections);
        tracing::info!(address = %listener.local_addr()?, "serving the Kubernetes API");
        loop {
            let (stream, peer) = tokio::select! {
                () = shutdown.cancelled() => break,
                accepted = skiff_kit::accept::next("API", &listener) => accepted,
            };
            let Some(connection) = connections.admit(peer.ip().to_canonical()) else {
                tracing::debug!(%peer, "too many connections, closing a new one");
                continue;
            };
            let server = server.clone();
            tasks.spawn(async move {
                if let Err(error) = server.connection(stream, connection).await {
                    tracing::debug!(%peer, "connection ended: {error}");
                }
            });
        }
        tasks.close();
        if tokio::time::timeout(DRAIN, tasks.wait()).await.is_err() {
            tracing::debug!(
                left = tasks.len(),
                "closing connections that are still open after the drain timeout"
            );
        }
        if let Some(audit) = &core.config().audit {
            audit.flush().await;
        }
        Ok(())
    })
}

#[derive(Clone)]
struct Server {
    faces: Arc<Faces>,
    acceptor: tls::Acceptor,
    shutdown: CancellationToken,
}

/// Who answers requests; shared by all connections.
struct Faces {
    core: Arc<Core>,
    grpc: grpc::Services,
}

/// Who answers one request, with what its head says.
enum Face {
    Grpc(Seat),
    Rest(rest::RequestInfo),
}

/// The connection's client certificate failed verification or has expired since, so each request
/// needs a token.
struct UntrustedCertificate {
    error: rustls::Error,
    is_component: bool,
    close: CancellationToken,
}

impl UntrustedCertificate {
    /// Closes the connection too, so that the client's next request can use a renewed certificate.
    fn reject(&self) -> Status {
        self.close.cancel();
        if self.is_component {
            // Not 401, on which an agent deletes its key.
            return Status::unavailable("the client certificate has expired: connect again");
        }
        let message = format!(
            "the client certificate is not accepted ({}). It may have expired, belong to another \
             cluster, or predate `skiff cert rotate-ca`: run `skiff kubeconfig` on a server to \
             create a new kubeconfig",
            self.error
        );
        Status { message, ..authn::unauthorized() }
    }
}

type ConnectionError = Box<dyn std::error::Error + Send + Sync>;

impl Server {
    async fn connection(
        self,
        stream: TcpStream,
        connection: Connection,
    ) -> Result<(), ConnectionError> {
        let connection = Arc::new(connection);
        tokio::select! {
            result = self.serve(stream, connection.clone()) => result,
            why = connection.outstayed() => Err(why.into()),
        }
    }

    async fn serve(
        self,
        stream: TcpStream,
        connection: Arc<Connection>,
    ) -> Result<(), ConnectionError> {
        stream.set_nodelay(true)?;
        let opened = SystemTime::now();
        let (stream, verified) = self.acceptor.accept(stream).await?;
        connection.hear();
        let (socket, session) = stream.get_ref();
        let is_http2 = session.alpn_protocol() == Some(b"h2");
        let socket = if is_http2 { None } else { Some(ClientSocket::new(socket)?) };
        let close = self.shutdown.child_token();
        let (chain, failure) = match verified {
            Ok(chain) => (chain, None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let certificate = chain.first();
        let expiry = tls::Expiry::of(&chain, opened);
        let is_component = certificate.is_some_and(tls::is_component);
        let has_failed = failure.is_some();
        let untrusted = Arc::new(UntrustedCertificate {
            error: failure.unwrap_or_else(|| rustls::CertificateError::Expired.into()),
            is_component,
            close: close.clone(),
        });
        let peer = certificate.map(tls::peer).transpose()?;
        let shown = certificate.map(Shown::read).transpose()?.map(Arc::new);
        let certificate = authn::of_certificate(peer);
        let is_node = certificate.as_deref().and_then(User::node).is_some();
        match &certificate {
            // A node shares its address with its pods, and behind a NAT with other clients.
            Some(user) if is_node => connection.prove_with_reserve(user.tenant()),
            Some(user) => connection.prove_as(user.tenant()),
            None => {}
        }

        let max_streams = if is_node { MAX_NODE_STREAMS } else { MAX_STREAMS };
        let mut builder = auto::Builder::new(TokioExecutor::new());
        builder.http1().timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
        builder
            .http2()
            .timer(TokioTimer::new())
            .max_concurrent_streams(max_streams)
            // Under overload, a client may time out and cancel all its requests at once.
            .max_pending_accept_reset_streams(max_streams as usize)
            .keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(4 << 20)
            .max_frame_size(FRAME_BYTES)
            .max_send_buf_size(MAX_SEND_BUFFER_BYTES);
        let faces = self.faces;
        let (revoked, checked) = (faces.core.revoked().clone(), shown.clone());
        let revocation = async {
            match &shown {
                Some(shown) => revoked.revocation(shown).await,
                None => std::future::pending().await,
            }
        };
        let trust = faces.core.config().trust.clone();
        let lost = async {
            match &trust {
                Some(trust) => trust.lost(&chain).await,
                None => std::future::pending().await,
            }
        };
        let renewal_nonce = chain.is_empty().then(Arc::<join::RenewalNonce>::default);
        let expiring = chain.first().and_then(expiring::Notice::of);
        let detector = grpc::legacy::Detector::default();
        let stream = detector.inspect(stream);
        let service = service_fn(move |mut request: Request<Incoming>| {
            detector.mark(&mut request);
            let faces = faces.clone();
            let is_trusted = !has_failed && !expiry.has_passed();
            let certificate = certificate.clone().filter(|_| is_trusted);
            request.extensions_mut().insert(connection.clone());
            if let Some(nonce) = renewal_nonce.as_ref().filter(|_| is_grpc(&request)) {
                request.extensions_mut().insert(nonce.clone());
            }
            let warning = expiring.as_ref().filter(|_| is_trusted).and_then(expiring::Notice::due);
            if let Some(socket) = &socket {
                request.extensions_mut().insert(socket.clone());
            }
            if !is_trusted {
                request.extensions_mut().insert(untrusted.clone());
            }
            // Nodes are checked against its key, and an upgraded connection, which leaves this
            // function, watches for its revocation.
            if let Some(shown) = checked.as_ref().filter(|_| is_trusted) {
                request.extensions_mut().insert(shown.clone());
                faces.core.requests().observe_certificate(shown.not_after);
            }
            async move {
                let mut response = Box::pin(faces.answer(request, certificate)).await;
                rest::warn(response.headers_mut(), warning.as_slice());
                Ok::<_, Infallible>(flow::paced(response).await)
            }
        });
        let (stream, outlet) = cork(stream);
        let mut served =
            outlet.run(builder.serve_connection_with_upgrades(TokioIo::new(stream), service));
        let closing = async {
            // A component has renewed its certificate by then, and uses it on its next connection.
            let renewal = if is_component { expiry.with_notice() } else { tls::Expiry::default() };
            close.run_until_cancelled(renewal.passed()).await;
        };
        let overdue = async {
            expiry.passed().await;
            tokio::time::sleep(EXPIRED_REQUESTS).await;
        };
        tokio::pin!(revocation, lost, closing, overdue);
        let mut is_closing = false;
        loop {
            tokio::select! {
                result = &mut served => return result,
                // With all that is open: the next connection hears why.
                () = &mut revocation => return Err("the client certificate was revoked".into()),
                () = &mut overdue => return Err("the client certificate has expired".into()),
                () = &mut lost => break,
                () = &mut closing, if !is_closing => {
                    served.connection().graceful_shutdown();
                    is_closing = true;
                }
            }
        }
        // What runs may end, and what is new comes with another certificate.
        served.connection().graceful_shutdown();
        match tokio::time::timeout(LAST_REQUESTS, served).await {
            Ok(result) => result,
            Err(_) => Err("the client certificate's CA is no longer trusted".into()),
        }
    }
}

impl Faces {
    /// A panic in a request, wherever it comes, ends no more than the request.
    async fn answer(
        &self,
        mut request: Request<Incoming>,
        certificate: Option<Arc<User>>,
    ) -> Response<Body> {
        let (asked, grpc, begun) = (request.uri().clone(), is_grpc(&request), Instant::now());
        let (face, mut labels, noted) = if grpc {
            let (verb, seat) = grpc::method(asked.path());
            let noted = grpc::Noted::default();
            request.extensions_mut().insert(noted.clone());
            (Face::Grpc(seat), Labels::grpc(verb), Some(noted))
        } else {
            let info = rest::RequestInfo::of(&request);
            let labels = info.labels(asked.path());
            (Face::Rest(info), labels, None)
        };
        let info = if let Face::Rest(info) = &face { Some(info) } else { None };
        let record = audit::begin(&self.core, &mut request, info);
        let routing = self.route(request, face, certificate, record.as_deref());
        let response = match panics::caught(routing).await {
            Ok((response, running)) => {
                response.map(|body| Body::new(CaughtBody::new(asked, body, running)))
            }
            Err(panicked) => {
                panicked.tell("apiserver", asked.path());
                let why =
                    format!("this request caused the API server to panic: {}", panicked.message);
                refuse(Status::panicked(why), grpc)
            }
        };
        if let Some(noted) = noted.as_ref().and_then(|noted| noted.get()) {
            labels = noted.clone();
        }
        let code = if grpc { grpc::code(&response) } else { response.status().as_u16() };
        let is_served = |resource: &_| self.core.storage().serves(resource);
        self.core.requests().count(labels, code, begun.elapsed(), is_served);
        match record {
            Some(record) => audit::finish(record, response),
            None => response,
        }
    }

    /// The user that the request acts as.
    async fn identify(
        &self,
        request: &Request<Incoming>,
        certificate: Option<&Arc<User>>,
        record: Option<&Record>,
    ) -> Result<Arc<User>, Status> {
        if let Some(shown) = request.extensions().get::<Arc<Shown>>() {
            self.core.revoked().check(shown)?;
        }
        let found = self.core.gate().authenticate(certificate, request.headers()).await?;
        if let Some(untrusted) = request.extensions().get::<Arc<UntrustedCertificate>>()
            && found.user.is_anonymous()
        {
            return Err(untrusted.reject());
        }
        if let Some(record) = record {
            record.set_stale_token(found.stale_token);
            audit::authenticated(record, &found.user, request.uri().path());
        }
        self.core.gate().impersonate(found.user, request.headers()).await
    }

    async fn route(
        &self,
        mut request: Request<Incoming>,
        face: Face,
        certificate: Option<Arc<User>>,
        record: Option<&Record>,
    ) -> (Response<Body>, Option<Running>) {
        let (grpc, seat) = match &face {
            Face::Grpc(seat) => (true, *seat),
            Face::Rest(info) => (false, info.seat()),
        };
        let connection = request.extensions().get::<Arc<Connection>>().cloned();
        authn::subprotocol::move_token(request.headers_mut());
        let user = match self.identify(&request, certificate.as_ref(), record).await {
            Ok(user) => user,
            Err(status) => return (refuse(status, grpc), None),
        };
        let context = match record {
            Some(record) => record.context(user.clone()),
            None => Arc::new(RequestContext::new(user.clone())),
        };
        if let Some(term) = request.headers().get(TERM_HEADER) {
            let Some(holder) = str::from_utf8(term.as_bytes()).ok().and_then(Holder::parse) else {
                let why = format!("{TERM_HEADER} must be NAMESPACE/NAME/TRANSITIONS/IDENTITY");
                return (refuse(Status::bad_request(why), grpc), None);
            };
            context.set_fence(Fence::Lease(Box::new(holder)));
        }
        if let Some(node) = certificate.as_deref().and_then(User::node)
            && let Some(shown) = request.extensions().get::<Arc<Shown>>().cloned()
            && let Err(status) = check_node_key(&self.core, node, &shown).await
        {
            return (refuse(status, grpc), None);
        }
        if let Some(connection) = &connection {
            match user.is_anonymous() {
                true => connection.hear(),
                false => connection.prove_as(user.tenant()),
            }
        }
        // A machine that joins has nothing to show yet.
        if grpc && user.is_anonymous() && !join::is_for_strangers(request.uri().path()) {
            return (refuse(authn::unauthorized(), grpc), None);
        }
        let address = connection.map_or(IpAddr::from([0, 0, 0, 0]), |known| known.address);
        request.extensions_mut().insert(context.clone());
        let (flow, client) = (flow::Gate::new(&self.core, seat), Client { user: &user, address });
        let served = match face {
            Face::Grpc(_) => {
                request.extensions_mut().insert(user.clone());
                flow.grpc(client, request, |request| self.grpc.answer(request)).await
            }
            Face::Rest(info) => {
                let answer = |request, info| rest::answer(&self.core, request, info, user.clone());
                flow.rest(client, request, info, answer).await
            }
        };
        let (mut response, running) = served.unwrap_or_else(|status| (refuse(status, grpc), None));
        // A successful write has returned its warnings. These are of failures and of other verbs.
        rest::warn(response.headers_mut(), &context.take_warnings());
        (response, running)
    }
}

async fn check_node_key(core: &Core, node: &str, shown: &Shown) -> Result<(), Status> {
    match core.gate().authenticators.check_node_key(node, &shown.leaf).await {
        Err(status) if status.is(skiff_proto::status::reason::FORBIDDEN) => {
            let api = core.as_user(User::server());
            // Boxed, because it is rare and every request holds this future.
            let readmit = Box::pin(join::replaced::readmit(&*api, core.revoked(), node, shown));
            if readmit.await? { Ok(()) } else { Err(status) }
        }
        checked => checked,
    }
}

fn refuse(status: Status, grpc: bool) -> Response<Body> {
    if grpc { tonic::Status::from(status).into_http() } else { rest::failure(&status) }
}

fn is_grpc<B>(request: &Request<B>) -> bool {
    let kind = request.headers().get(header::CONTENT_TYPE);
    kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
