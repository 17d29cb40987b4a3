//! Authenticated requests to any API server, over the version of HTTP that it offers.

use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use skiff_kit::causes;
use skiff_proto::Status;
use socket2::{SockRef, TcpKeepalive};
use tokio::sync::Mutex;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

use crate::dial::{self, Dialer};
use crate::grpc::{self, Channel, ConnectError, GrpcApi, Said, Server};
use crate::proxy::Proxy;
use crate::tunnel::Link;

const USER_AGENT: &str = concat!("skiff/", env!("CARGO_PKG_VERSION"));
/// HTTP/1.1 has no pings, so only TCP notices a server that vanishes during a watch.
const TCP_KEEPALIVE: Duration = Duration::from_secs(30);
const MAX_RETRIES: usize = 10;

/// The settings of a kubeconfig that [`Server`] does not have.
#[derive(Clone, Default)]
#[non_exhaustive]
pub struct Options {
    /// An `http://` or `socks5://` proxy.
    pub proxy_url: String,
    /// Without a `proxy_url`, use `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY` for a single server.
    pub proxy_from_env: bool,
    /// Accept any server certificate.
    pub insecure_skip_tls_verify: bool,
    /// The interval of TCP keep-alive probes for REST. The default is 30 seconds.
    pub keepalive: Option<Duration>,
    /// Returns new headers after a REST request got a 401, as when a token has expired. It may block.
    pub refresh: Option<Arc<dyn Fn() -> Option<Said> + Send + Sync>>,
}
skiff_kit::debug_only!(Options: proxy_from_env insecure_skip_tls_verify);

type Pool = Client<BoxCloneSyncService<Uri, TokioIo<Link>, io::Error>, Body>;

/// The connections to one cluster. They are opened when needed.
pub struct Transport {
    server: Server,
    url: Uri,
    options: Options,
    headers: Mutex<Said>,
    grpc: Arc<Dialer>,
    requests: Pool,
    /// Always HTTP/1.1.
    upgrades: Pool,
}
skiff_kit::debug_only!(Transport: server options);

impl Transport {
    pub fn new(server: &Server, said: &Said, options: Options) -> Result<Arc<Self>, ConnectError> {
        let is_single = !server.url.contains(',');
        let parse = |url: &str| dial::Server::parse(url.trim(), &server.tls_name, is_single);
        let servers: Result<Vec<_>, _> = server.url.split(',').map(parse).collect();
        let (servers, url) = (servers.map_err(|why| server.error(why))?, server.place()?);
        let invalid = || server.error("proxy-url must be an http:// or socks5:// URL".into());
        let proxy = match options.proxy_url.as_str() {
            "" if options.proxy_from_env && is_single => Proxy::from_env(&url).map(Arc::new),
            "" => None,
            proxy_url => Some(Arc::new(Proxy::at(proxy_url, &url).ok_or_else(invalid)?)),
        };
        let is_plain = url.scheme_str() == Some("http");
        let mut tls = server.tls(!is_plain && !options.insecure_skip_tls_verify)?;
        let mut dialer = |protocols: &[&str]| {
            tls.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
            Dialer::of(servers.clone(), tls.clone(), proxy.clone())
        };
        let keepalive = options.keepalive.unwrap_or(TCP_KEEPALIVE).max(Duration::from_secs(1));
        let requests = pool(dialer(&["h2", "http/1.1"]), keepalive);
        let (grpc, upgrades) = (dialer(&["h2"]), pool(dialer(&["http/1.1"]), keepalive));
        let (server, headers) = (server.clone(), Mutex::new(said.clone()));
        Ok(Arc::new(Self { server, url, options, headers, grpc, requests, upgrades }))
    }

    /// The path of the server's URL, such as `/k8s/clusters/c-1`.
    pub fn prefix(&self) -> &str {
        self.url.path().trim_end_matches('/')
    }

    /// Opens HTTP/2 connections.
    pub fn dialer(&self) -> &Dialer {
        &self.grpc
    }

    /// A channel for any gRPC service. It authenticates only with the client certificate.
    pub fn channel(&self) -> Channel {
        grpc::channel(self.grpc.clone())
    }

    /// Connects to skiff's gRPC API.
    pub async fn connect_grpc(&self) -> Result<Arc<GrpcApi>, ConnectError> {
        let headers = self.headers.lock().await.clone();
        GrpcApi::connect_by(self.grpc.clone(), &self.server, headers).await
    }

    /// Sends a request once. Its URI is a path, including the prefix.
    pub async fn send(&self, request: Request<Body>) -> Result<Response<Incoming>, Status> {
        self.attempt(request).await.0
    }

    /// Like [`send`](Self::send), and repeats a request that the server has not processed.
    pub(crate) async fn call(&self, request: Request<Bytes>) -> Result<Response<Incoming>, Status> {
        let (mut retries, mut refreshed) = (0..MAX_RETRIES, false);
        loop {
            let copy = request.clone().map(|body| Body::new(Full::new(body)));
            match self.attempt(copy).await {
                (Err(_), true) if retries.next().is_some() => {}
                (Ok(_), true) if !refreshed => refreshed = true,
                (result, _) => return result,
            }
        }
    }

    /// Also returns whether a retry is safe and may succeed.
    async fn attempt(&self, request: Request<Body>) -> (Result<Response<Incoming>, Status>, bool) {
        let (mut head, body) = request.into_parts();
        let mut url = self.url.clone().into_parts();
        url.path_and_query = head.uri.path_and_query().cloned();
        let Ok(url) = Uri::from_parts(url) else {
            return (Err(Status::bad_request(format!("{} is not a path", head.uri))), false);
        };
        head.uri = url;
        let credentials = header_map(&*self.headers.lock().await);
        head.headers.extend(credentials.clone());
        head.headers.entry(header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));
        let is_upgrade = head.headers.contains_key(header::UPGRADE);
        let pool = if is_upgrade { &self.upgrades } else { &self.requests };
        match pool.request(Request::from_parts(head, body)).await {
            Ok(response) => {
                let is_rejected = response.status() == StatusCode::UNAUTHORIZED;
                (Ok(response), is_rejected && self.refresh(&credentials).await)
            }
            Err(error) => {
                let cause = causes::text(error.source().unwrap_or(&error));
                (Err(Status::unavailable(cause)), is_unprocessed(&error))
            }
        }
    }

    /// Returns whether the headers now differ from the `rejected` ones.
    async fn refresh(&self, rejected: &HeaderMap) -> bool {
        let mut headers = self.headers.lock().await;
        if let Some(refresh) = self.options.refresh.clone()
            && header_map(&headers) == *rejected
            && let Ok(Some(new)) = tokio::task::spawn_blocking(move || refresh()).await
        {
            *headers = new;
        }
        header_map(&headers) != *rejected
    }
}

fn header_map(said: &Said) -> HeaderMap {
    let parse =
        |(name, value)| HeaderName::try_from(name).ok().zip(HeaderValue::from_bytes(value).ok());
    said.headers().filter_map(parse).collect()
}

/// A proxy closes an HTTP/2 connection after some number of requests, and rejects those in transit.
fn is_unprocessed(error: &legacy::Error) -> bool {
    causes::iter(error).filter_map(|cause| cause.downcast_ref::<h2::Error>()).any(|error| {
        let code =
            if error.is_go_away() { h2::Reason::NO_ERROR } else { h2::Reason::REFUSED_STREAM };
        error.is_remote() && error.reason() == Some(code)
    })
}

fn pool(dialer: Arc<Dialer>, keepalive: Duration) -> Pool {
    let connector = tower::service_fn(move |_| {
        let link = tokio::time::timeout(grpc::CONNECT_TIMEOUT, connect(dialer.clone(), keepalive));
        async move { link.await?.map(TokioIo::new) }
    });
    Client::builder(TokioExecutor::new())
        .timer(TokioTimer::new())
        .http2_keep_alive_interval(grpc::KEEPALIVE_INTERVAL)
        .http2_keep_alive_timeout(grpc::KEEPALIVE_TIMEOUT)
        .http2_keep_alive_while_idle(true)
        .http2_initial_stream_window_size(grpc::STREAM_WINDOW_BYTES)
        .http2_initial_connection_window_size(grpc::CONNECTION_WINDOW_BYTES)
        .http2_max_frame_size(grpc::FRAME_BYTES)
        .http2_max_header_list_size(grpc::FAILURE_BYTES)
        // Each warning is a header.
        .http1_max_headers(1024)
        .build(BoxCloneSyncService::new(connector))
}

async fn connect(dialer: Arc<Dialer>, keepalive: Duration) -> io::Result<Link> {
    let keepalive = TcpKeepalive::new().with_time(keepalive).with_interval(keepalive);
    if let Some(socket) = dialer.dial_plain().await.transpose()? {
        SockRef::from(&socket).set_tcp_keepalive(&keepalive)?;
        return Ok(Link::new(socket));
    }
    let stream = dialer.dial().await?.into_inner();
    let (socket, session) = stream.get_ref();
    SockRef::from(socket.get_ref()).set_tcp_keepalive(&keepalive)?;
    Ok(Link { is_http2: session.alpn_protocol() == Some(b"h2"), io: Box::new(stream) })
}

impl Connection for Link {
    fn connected(&self) -> Connected {
        if self.is_http2 { Connected::new().negotiated_h2() } else { Connected::new() }
    }
}
