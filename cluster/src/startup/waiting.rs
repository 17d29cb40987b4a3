//! The API port of a server that has no quorum yet. It lists the store's members for `skiff status`,
//! and rejects every other request as unavailable.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use http::header::CONTENT_TYPE;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use skiff_apiserver::join::Servers as _;
use skiff_kit::accept;
use skiff_kit::tls::Expiry;
use skiff_proto::Status;
use skiff_proto::grpc::join::{ServersRequest, ServersResponse};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tonic::body::Body;

use crate::members::Members;

const MAX_CONNECTIONS: usize = 64;
/// Clients reconnect after this, so none stays with this server while another has a quorum.
const CONNECTION_LIFETIME: Duration = Duration::from_secs(15);
const MAX_REQUEST_BYTES: usize = 1024;
const MESSAGE: &str =
    "this server is waiting for a quorum: run `skiff status` to see which servers are down";

pub struct WaitingApi {
    pub address: SocketAddr,
    /// Verifies client certificates, if there are any.
    pub tls: Arc<rustls::ServerConfig>,
}

impl WaitingApi {
    /// Dropping the future closes the port and its connections.
    pub(super) async fn serve(self, members: Arc<Members>) -> Infallible {
        // The API server reports a port that is in use.
        let Ok(listener) = TcpListener::bind(self.address).await else {
            std::future::pending::<!>().await
        };
        let acceptor = TlsAcceptor::from(self.tls);
        accept::serve("API", listener, MAX_CONNECTIONS, |stream, _| {
            let served = serve_connection(acceptor.clone(), stream, members.clone());
            async { timeout(CONNECTION_LIFETIME, served).await.unwrap_or(()) }
        })
        .await
    }
}

async fn serve_connection(acceptor: TlsAcceptor, stream: TcpStream, members: Arc<Members>) {
    let opened = SystemTime::now();
    let Ok(stream) = acceptor.accept(stream).await else { return };
    let expiry = stream.get_ref().1.peer_certificates().map(|chain| Expiry::of(chain, opened));
    let service = hyper::service::service_fn(move |request| {
        let members = members.clone();
        let is_authenticated = expiry.is_some_and(|expiry| !expiry.has_passed());
        async move { Ok::<_, Infallible>(respond(request, is_authenticated, members).await) }
    });
    let server = auto::Builder::new(TokioExecutor::new());
    if let Err(error) = server.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!(%error, "a connection ended while waiting for a quorum");
    }
}

async fn respond(
    request: Request<Incoming>,
    is_authenticated: bool,
    members: Arc<Members>,
) -> Response<Body> {
    if is_authenticated && request.uri().path() == "/skiff.join.v1.Join/Servers" {
        let list = tower::service_fn(move |_: tonic::Request<ServersRequest>| {
            let members = members.clone();
            async move { Ok(tonic::Response::new(ServersResponse { servers: members.seen().await })) }
        });
        let grpc = tonic::server::Grpc::new(tonic_prost::ProstCodec::default());
        return grpc.max_decoding_message_size(MAX_REQUEST_BYTES).unary(list, request).await;
    }
    let content_type = request.headers().get(CONTENT_TYPE);
    if content_type.is_some_and(|value| value.as_bytes().starts_with(b"application/grpc")) {
        return tonic::Status::from(Status::unavailable(MESSAGE)).into_http();
    }
    let status = serde_json::json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "reason": "ServiceUnavailable", "code": 503, "message": MESSAGE,
    });
    let mut response = Response::new(Body::new(Full::<bytes::Bytes>::from(status.to_string())));
    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}
