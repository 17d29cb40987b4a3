//! The HTTP server: the page's files, signing in, calls and subscriptions.

use std::convert::Infallible;
use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{self, HeaderValue};
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::Mutex;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use skiff_client::websocket;
use skiff_kit::accept;
use skiff_proto::Status;
use skiff_proto::status::reason;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};

use crate::cluster::Cluster;
use crate::guard::{self, Token};
use crate::{actions, assets, socket};

const DEFAULT_PORT: u16 = 8090;
const PROTOCOL: &str = "skiff.console";
const MAX_CONNECTIONS: usize = 256;
const MAX_SUBSCRIPTIONS: usize = 256;
/// An edit sends two copies of an object.
const MAX_BODY_BYTES: usize = 8 << 20;
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(30);

type Reply = Response<Full<Bytes>>;

#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(
        "this build has no web console, because the page was not built before it: install Node.js \
         26 or later and npm, run tools/console/build.sh in the source tree, and build again"
    )]
    NotBuilt,
    #[error("cannot listen on 127.0.0.1:{port}: {cause}. Choose another port with --port")]
    Listen { port: u16, cause: io::Error },
    #[error("the system's random number generator failed")]
    Random,
}

pub struct Console {
    listener: TcpListener,
    state: Arc<State>,
}

struct State {
    cluster: Arc<Cluster>,
    port: u16,
    /// The token of the sign-in link. It is replaced when it is used.
    link: Mutex<Token>,
    session: Token,
    signed_in: Notify,
    subscriptions: Arc<Semaphore>,
}

impl Console {
    /// Fails if this binary was built without the page.
    pub fn check_build() -> Result<(), StartError> {
        assets::are_embedded().then_some(()).ok_or(StartError::NotBuilt)
    }

    /// Without a port, uses 8090, or a free one if that is in use.
    pub async fn bind(cluster: Cluster, port: Option<u16>) -> Result<Self, StartError> {
        let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
        let listener = match (bind(port.unwrap_or(DEFAULT_PORT)).await, port) {
            (Err(_), None) => bind(0).await,
            (bound, _) => bound,
        };
        let failed = |cause| StartError::Listen { port: port.unwrap_or(DEFAULT_PORT), cause };
        let listener = listener.map_err(failed)?;
        let state = State {
            cluster: Arc::new(cluster),
            port: listener.local_addr().map_err(failed)?.port(),
            link: Mutex::new(Token::new().map_err(|_| StartError::Random)?),
            session: Token::new().map_err(|_| StartError::Random)?,
            signed_in: Notify::new(),
            subscriptions: Arc::new(Semaphore::new(MAX_SUBSCRIPTIONS)),
        };
        Ok(Self { listener, state: Arc::new(state) })
    }

    pub fn link(&self) -> String {
        self.state.link()
    }

    /// Serves until it is dropped. `on_sign_in` gets the link that replaces a used one.
    pub fn serve(
        self,
        mut on_sign_in: Box<dyn FnMut(&str) + Send>,
    ) -> BoxFuture<'static, Infallible> {
        Box::pin(async move {
            let Self { listener, state } = self;
            let print_links = async {
                loop {
                    state.signed_in.notified().await;
                    on_sign_in(&state.link());
                }
            };
            let handle = |stream, _| state.clone().serve(stream);
            let drain = Duration::ZERO;
            accept::serve_until("console", listener, MAX_CONNECTIONS, print_links, drain, handle)
                .await
        })
    }
}

impl State {
    /// The token is in the fragment, which a browser neither sends nor puts in a Referer.
    fn link(&self) -> String {
        format!("http://127.0.0.1:{}/#token={}", self.port, self.link.lock().as_str())
    }

    async fn serve(self: Arc<Self>, stream: TcpStream) {
        let _ = stream.set_nodelay(true);
        let service =
            service_fn(|request| async { Ok::<_, Infallible>(self.respond(request).await) });
        let mut builder = http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
        // An error means that the browser has gone.
        let _ = builder.serve_connection(TokioIo::new(stream), service).with_upgrades().await;
    }

    async fn respond(&self, request: Request<Incoming>) -> Reply {
        let Some(host) = guard::loopback_host(request.headers()).map(str::to_owned) else {
            return failure(&Status::new(
                reason::FORBIDDEN,
                "open the console as 127.0.0.1 or localhost",
            ));
        };
        let mut reply = self.route(request, &host).await.unwrap_or_else(|status| failure(&status));
        let policy = guard::content_security_policy(&host);
        let headers = [
            ("content-security-policy", policy.as_str()),
            ("x-content-type-options", "nosniff"),
            ("referrer-policy", "same-origin"),
            ("cross-origin-opener-policy", "same-origin"),
            ("cross-origin-resource-policy", "same-origin"),
            ("cache-control", "no-store"),
        ];
        headers.into_iter().for_each(|(name, value)| set(&mut reply, name, value));
        reply
    }

    async fn route(&self, request: Request<Incoming>, host: &str) -> Result<Reply, Status> {
        let (method, path) = (request.method().clone(), request.uri().path());
        let not_found = || Status::new(reason::NOT_FOUND, "no such page");
        let Some(endpoint) = path.strip_prefix("/api/") else {
            let (media_type, content) =
                assets::find(path).filter(|_| method == Method::GET).ok_or_else(not_found)?;
            let mut reply = Response::new(Full::from(content));
            set(&mut reply, "content-type", media_type);
            set(&mut reply, "content-encoding", "gzip");
            return Ok(reply);
        };
        if !guard::is_same_origin(request.headers(), host) {
            return Err(Status::new(
                reason::FORBIDDEN,
                "the request is not from the console's page",
            ));
        }
        match (method, endpoint) {
            (Method::POST, "sign-in") => self.sign_in(request.headers()),
            _ if !self.session.is_in(request.headers()) => {
                Err(Status::new(reason::UNAUTHORIZED, "not signed in"))
            }
            (Method::POST, "session") => Ok(data(Value::Null)),
            (Method::POST, "call") => self.call(request.into_body()).await,
            (Method::GET, "watch") => self.subscribe(request),
            _ => Err(not_found()),
        }
    }

    fn sign_in(&self, headers: &HeaderMap) -> Result<Reply, Status> {
        let mut link = self.link.lock();
        if !link.is_in(headers) {
            return Err(Status::new(
                reason::UNAUTHORIZED,
                "this link was already used, or is from another run",
            ));
        }
        *link = Token::new().map_err(|_| Status::internal(StartError::Random))?;
        self.signed_in.notify_one();
        Ok(data(self.session.as_str().into()))
    }

    /// An error from the API server is sent with status 200, so that 401 always means that the
    /// console's own session is missing.
    async fn call(&self, body: Incoming) -> Result<Reply, Status> {
        let body = Limited::new(body, MAX_BODY_BYTES).collect().await;
        let body = body.map_err(|_| Status::request_too_large(MAX_BODY_BYTES))?.to_bytes();
        let call = serde_json::from_slice(&body)
            .map_err(|error| Status::bad_request(error.to_string()))?;
        let result = tokio::time::timeout(CALL_TIMEOUT, actions::run(&self.cluster, call)).await;
        let timed_out = || Status::new(reason::TIMEOUT, "the API server did not respond in time");
        Ok(match result.unwrap_or_else(|_| Err(timed_out())) {
            Ok(result) => data(result),
            Err(status) => json_reply(&socket::error_message(&status)),
        })
    }

    fn subscribe(&self, mut request: Request<Incoming>) -> Result<Reply, Status> {
        let query: Vec<u8> =
            percent_decode_str(request.uri().query().unwrap_or_default()).collect();
        let view = serde_json::from_slice(&query)
            .map_err(|error| Status::bad_request(error.to_string()))?;
        let key = request.headers().get(header::SEC_WEBSOCKET_KEY);
        let key = key.ok_or_else(|| Status::bad_request("expected a WebSocket"))?;
        let permit = self.subscriptions.clone().try_acquire_owned();
        let permit =
            permit.map_err(|_| Status::new(reason::TOO_MANY_REQUESTS, "too many open views"))?;
        let mut reply = Response::new(Full::default());
        *reply.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        set(&mut reply, "connection", "upgrade");
        set(&mut reply, "upgrade", "websocket");
        set(&mut reply, "sec-websocket-protocol", PROTOCOL);
        set(&mut reply, "sec-websocket-accept", &websocket::accept(key.as_bytes()));
        let (upgrade, cluster) = (hyper::upgrade::on(&mut request), self.cluster.clone());
        skiff_kit::spawn(async move {
            if let Ok(connection) = upgrade.await {
                crate::views::serve(&cluster, view, TokioIo::new(connection)).await;
            }
            drop(permit);
        });
        Ok(reply)
    }
}

fn set(reply: &mut Reply, name: &'static str, value: &str) {
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        reply.headers_mut().insert(name, value);
    }
}

fn json_reply(body: &Value) -> Reply {
    let mut reply = Response::new(Full::from(body.to_string()));
    set(&mut reply, "content-type", "application/json");
    reply
}

fn data(data: Value) -> Reply {
    json_reply(&json!({"data": data}))
}

fn failure(status: &Status) -> Reply {
    let mut reply = json_reply(&socket::error_message(status));
    *reply.status_mut() = StatusCode::from_u16(status.code).unwrap_or(StatusCode::BAD_REQUEST);
    reply
}
