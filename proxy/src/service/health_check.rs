//! Tells load balancers whether this node has endpoints of a Service that is served only where it has some, at the
//! Service's `healthCheckNodePort`. Status, headers and body are kube-proxy's.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::{pending, ready};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use http::header::{CONTENT_TYPE, HeaderValue, X_CONTENT_TYPE_OPTIONS};
use http::{Request, Response, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use skiff_client::Cache;
use skiff_client::event::Recorder;
use skiff_handover::Protocol;
use skiff_kit::backoff::Backoff;
use skiff_kit::health;
use skiff_proto::ObjectKey;
use socket2::{Domain, Socket, Type};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{sleep, timeout};

use super::node_health::NodeHealth;
use crate::config::Config;
use crate::listeners::{Listeners, Port};
use crate::model::ServiceInfo;
use crate::model::mode::Mode;
use crate::model::status::{Source, Status};
use crate::model::table::HealthChecks;

/// Before a port that somebody else has is tried again.
const LISTEN_AGAIN_FIRST: Duration = Duration::from_millis(100);
const LISTEN_AGAIN_LAST: Duration = Duration::from_secs(30);
const BACKLOG: i32 = 1024;
/// For each socket.
const MAX_CONNECTIONS: usize = 32;
const MAX_HEADER_BYTES: usize = 16 << 10;
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the response for a path.
type Handler = Arc<dyn Fn(&str) -> Response<String> + Send + Sync>;

pub struct HealthCheckServer {
    listeners: Listeners,
    status: Status,
    recorder: Recorder,
    services: Arc<Cache<ServiceInfo>>,
    /// Whether the rules are as they should be.
    healthy: watch::Sender<bool>,
    open: HashMap<u16, Open>,
}

struct Open {
    check: Arc<Check>,
    /// Owns the ports.
    task: JoinHandle<()>,
}

impl Drop for Open {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl HealthCheckServer {
    pub fn new(
        listeners: Listeners,
        status: Status,
        recorder: Recorder,
        services: Arc<Cache<ServiceInfo>>,
    ) -> HealthCheckServer {
        let healthy = watch::Sender::default();
        HealthCheckServer { listeners, status, recorder, services, healthy, open: HashMap::new() }
    }

    /// Serves the node's health and metrics until the result is dropped. Services work without
    /// these ports, so one that is in use is only logged.
    pub fn serve_node(&self, config: &Config, mode: Mode, node: &Arc<NodeHealth>) -> JoinSet<()> {
        let (healthy, status) = (self.healthy.subscribe(), config.status.clone());
        let is_healthy =
            move || *healthy.borrow() && !status.has_problem(Source::Rules) && !status.is_stale();
        let (health, metrics) = (node.clone(), node.clone());
        let health: Handler = Arc::new(move |path| health.health(path, is_healthy()));
        let metrics: Handler = Arc::new(move |path| metrics.metrics(path, mode));
        let mut tasks = JoinSet::new();
        for (flag, addresses, handler) in [
            ("--proxy-health-address", &config.health_addresses, health),
            ("--proxy-metrics-address", &config.metrics_addresses, metrics),
        ] {
            for &address in addresses {
                let (listeners, healthy) = (self.listeners.clone(), self.healthy.subscribe());
                let handler = handler.clone();
                let open = move || Ok(vec![open_port(&listeners, address, &healthy, &handler)?]);
                tasks.spawn(keep(open(), open, move |error| {
                    tracing::warn!(%error, "cannot listen on {address}: free the port, or set {flag}");
                }));
            }
        }
        tasks
    }

    /// Tells this from now on. Must be called within a tokio runtime.
    pub fn follow(&mut self, wanted: HealthChecks, healthy: bool) {
        self.healthy.send_replace(healthy);
        let is_wanted = |port: &u16, open: &mut Open| {
            wanted.get(port).is_some_and(|(service, _)| *service == open.check.service)
        };
        self.open.retain(is_wanted);
        for (port, (service, endpoints)) in wanted {
            if let Some(open) = self.open.get(&port) {
                open.check.endpoints.store(endpoints, Ordering::Relaxed);
                continue;
            }
            let (endpoints, healthy) = (AtomicUsize::new(endpoints), self.healthy.subscribe());
            let check =
                Arc::new(Check { service, endpoints, healthy, status: self.status.clone() });
            let (listeners, served) = (self.listeners.clone(), check.clone());
            let open = move || listen(&listeners, port, &served);
            // The first attempt must not wait: the predecessor's sockets are closed once the proxy is ready.
            let task = skiff_kit::spawn(keep(open(), open, self.teller(&check.service, port)));
            self.open.insert(port, Open { check, task });
        }
    }

    fn teller(&self, service: &ObjectKey, port: u16) -> impl Fn(&io::Error) + Send + 'static {
        let (recorder, services, key) =
            (self.recorder.clone(), self.services.clone(), service.clone());
        move |error| {
            let why = format!("cannot listen on healthCheckNodePort {port}: {error}");
            if let Some(entry) = services.get_key(&key) {
                let about = entry.value.reference(&key);
                recorder.warning(&about, "FailedToStartServiceHealthcheck", why);
            }
        }
    }
}

/// What is told of one Service.
struct Check {
    service: ObjectKey,
    endpoints: AtomicUsize,
    healthy: watch::Receiver<bool>,
    status: Status,
}

impl Check {
    fn answer(&self) -> Response<String> {
        let endpoints = self.endpoints.load(Ordering::Relaxed);
        let healthy = *self.healthy.borrow() && !self.status.is_stale();
        let ObjectKey { namespace, name } = &self.service;
        let body = format!(
            "{{\n\t\"service\": {{\n\t\t\"namespace\": \"{namespace}\",\n\t\t\"name\": \"{name}\"\n\t}},\n\
             \t\"localEndpoints\": {endpoints},\n\t\"serviceProxyHealthy\": {healthy}\n}}"
        );
        let status = match healthy && endpoints > 0 {
            true => StatusCode::OK,
            false => StatusCode::SERVICE_UNAVAILABLE,
        };
        let mut response = health::text(status, body);
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert("x-load-balancing-endpoint-weight", endpoints.into());
        response
    }
}

/// Retries until the ports are open, and holds them until its task is aborted.
async fn keep(
    mut opened: io::Result<Vec<Port>>,
    open: impl Fn() -> io::Result<Vec<Port>>,
    tell: impl Fn(&io::Error),
) {
    let (mut backoff, mut failures) = (Backoff::new(LISTEN_AGAIN_FIRST, LISTEN_AGAIN_LAST), 0);
    while let Err(error) = &opened {
        failures += 1;
        // At first it may be the Service before this one, which is letting go.
        if failures == 2 {
            tell(error);
        }
        sleep(backoff.next()).await;
        opened = open();
    }
    pending().await
}

/// At every address of the node, of both families where the kernel has both.
fn listen(listeners: &Listeners, port: u16, check: &Arc<Check>) -> io::Result<Vec<Port>> {
    let served = check.clone();
    let handler: Handler = Arc::new(move |_| served.answer());
    let open = |any: IpAddr| open_port(listeners, (any, port).into(), &check.healthy, &handler);
    let ipv4 = open(Ipv4Addr::UNSPECIFIED.into())?;
    match open(Ipv6Addr::UNSPECIFIED.into()) {
        Err(error) if error.kind() != io::ErrorKind::AddrInUse => Ok(vec![ipv4]),
        ipv6 => Ok(vec![ipv4, ipv6?]),
    }
}

fn open_port(
    listeners: &Listeners,
    address: SocketAddr,
    healthy: &watch::Receiver<bool>,
    handler: &Handler,
) -> io::Result<Port> {
    let start = |socket: Socket, is_inherited| {
        let listener = TcpListener::from_std(socket.into())?;
        Ok(serve(listeners.clone(), listener, is_inherited, healthy.clone(), handler.clone()))
    };
    listeners.open(Protocol::Tcp, address, || bind(address), start)
}

fn bind(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM.nonblocking(), None)?;
    socket.set_reuse_address(true)?;
    if address.is_ipv6() {
        socket.set_only_v6(true)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket)
}

async fn serve(
    listeners: Listeners,
    listener: TcpListener,
    is_inherited: bool,
    mut healthy: watch::Receiver<bool>,
    handler: Handler,
) {
    // The predecessor's answer stays true until this process has written its rules.
    let start = async move {
        if is_inherited && healthy.wait_for(|healthy| *healthy).await.is_err() {
            pending().await
        }
    };
    let limit = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    listeners.accept(listener, start, limit, |stream, _| respond(stream, handler.clone())).await;
}

async fn respond(stream: TcpStream, handler: Handler) {
    let service = service_fn(move |request: Request<_>| {
        ready(Ok::<_, Infallible>(handler(request.uri().path())))
    });
    let connection = http1::Builder::new()
        .max_buf_size(MAX_HEADER_BYTES)
        .keep_alive(false)
        .half_close(true)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(stream), service);
    // An error means that the client was too slow or has gone.
    let _ = timeout(CONNECTION_TIMEOUT, connection).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_endpoints_is_not_to_be_used() {
        let check = |endpoints, healthy| Check {
            service: ObjectKey::new("shop", "web"),
            endpoints: AtomicUsize::new(endpoints),
            healthy: watch::channel(healthy).1,
            status: Status::default(),
        };
        for (endpoints, healthy, status) in [(2, true, "200"), (0, true, "503"), (2, false, "503")]
        {
            let answer = check(endpoints, healthy).answer();
            assert_eq!(answer.status().as_str(), status);
            let told: serde_json::Value = serde_json::from_str(answer.body()).unwrap();
            assert_eq!(told["service"]["name"], "web");
            assert_eq!(told["localEndpoints"], endpoints);
            assert_eq!(told["serviceProxyHealthy"], healthy);
        }
    }
}
