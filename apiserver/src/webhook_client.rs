//! The HTTPS client for admission and conversion webhooks. It keeps connections open between calls.

use std::io;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::header::{ACCEPT, CONTENT_TYPE, USER_AGENT};
use http::{Request, StatusCode, Uri};
use http_body_util::{Full, LengthLimitError};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use parking_lot::Mutex;
use rustls::pki_types::ServerName;
use serde::de::DeserializeOwned;
use skiff_kinds::builtin::admissionregistration::client_config::{ClientConfig, ServiceReference};
use skiff_kit::tls::bundle;
use skiff_proto::Status;
use skiff_proto::status::with_causes;
use tokio::sync::OnceCell;
use tokio_rustls::TlsConnector;
use tower::BoxError;

use crate::egress::{Egress, Io};

/// Ends a connection attempt that has outlived its call.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const IDLE_TIMEOUT: Duration = Duration::from_secs(90);
const MAX_IDLE_CONNECTIONS: usize = 32;
/// How much of an error response's body the message quotes.
const MAX_QUOTED_BYTES: usize = 2048;

/// Why a call has no usable response. The messages follow those of Go's client, which tools match.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("unable to load root certificates: {0}")]
    Roots(String),
    #[error("Post {url:?}: {reason}")]
    Transport { url: String, reason: String },
    #[error("Post {url:?}: context deadline exceeded")]
    Timeout { url: String },
    #[error("the server responded with {code}: {body:?}")]
    Status { code: StatusCode, body: String },
    #[error("the response is larger than {0} bytes")]
    TooLarge(usize),
    #[error("the response cannot be decoded: {0}")]
    Decode(String),
}

#[derive(Clone, Copy)]
pub struct CallLimits {
    pub timeout: Duration,
    pub max_response_bytes: usize,
}

type Pool = legacy::Client<Connector, Full<Bytes>>;

/// The client of one webhook. It allocates nothing more until its first call.
pub struct WebhookClient {
    config: ClientConfig,
    egress: Weak<Egress>,
    tls: OnceCell<TlsConnector>,
    pool: Mutex<Option<Arc<Pool>>>,
}

impl WebhookClient {
    pub fn new(config: ClientConfig, egress: Weak<Egress>) -> Self {
        Self { config, egress, tls: OnceCell::new(), pool: Mutex::default() }
    }

    pub fn config(&self) -> &ClientConfig {
        &self.config
    }

    /// Posts a JSON document and decodes the response.
    pub async fn post<T: DeserializeOwned>(
        &self,
        body: Bytes,
        limits: CallLimits,
    ) -> Result<T, CallError> {
        let url =
            format!("{}?timeout={}s", clean_path(&self.config.url()), limits.timeout.as_secs());
        let exchange = self.exchange(&url, body, limits.max_response_bytes);
        let result = tokio::time::timeout(limits.timeout, exchange).await;
        let result = result.unwrap_or(Err(CallError::Timeout { url }));
        if matches!(result, Err(CallError::Transport { .. } | CallError::Timeout { .. })) {
            // The idle connections probably lead to the same dead endpoint.
            *self.pool.lock() = None;
        }
        let json = result?;
        skiff_kinds::size::check_objects(&json).map_err(|e| CallError::Decode(e.message))?;
        serde_json::from_slice(&json).map_err(|error| CallError::Decode(error.to_string()))
    }

    async fn exchange(&self, url: &str, body: Bytes, max_bytes: usize) -> Result<Bytes, CallError> {
        let transport = |error: &(dyn std::error::Error + 'static)| CallError::Transport {
            url: url.to_owned(),
            reason: with_causes(&error.to_string(), error.source()),
        };
        let request = Request::post(url)
            .header(CONTENT_TYPE, "application/json")
            .header(ACCEPT, "application/json, */*")
            .header(USER_AGENT, "kube-apiserver-admission")
            .body(Full::new(body))
            .map_err(|error| transport(&error))?;
        let response = self.pool().await?.request(request).await;
        // The outermost error says only "client error".
        let response =
            response.map_err(|e| transport(std::error::Error::source(&e).unwrap_or(&e)))?;
        let code = response.status();
        let body = skiff_kit::http::read_body(response.into_body(), max_bytes).await;
        let body = body.map_err(|error| match error.is::<LengthLimitError>() {
            true => CallError::TooLarge(max_bytes),
            false => transport(&*error),
        })?;
        if !code.is_success() {
            let body = String::from_utf8_lossy(&body[..body.len().min(MAX_QUOTED_BYTES)]);
            return Err(CallError::Status { code, body: body.trim().to_owned() });
        }
        Ok(body)
    }

    async fn pool(&self) -> Result<Arc<Pool>, CallError> {
        let tls = self.tls.get_or_try_init(|| tls_connector(&self.config.ca_bundle)).await;
        let tls = tls.map_err(|error| CallError::Roots(error.to_string()))?;
        let mut pool = self.pool.lock();
        let pool = pool.get_or_insert_with(|| {
            let service = self.config.service.clone();
            let connector = Connector { tls: tls.clone(), service, egress: self.egress.clone() };
            let mut builder = legacy::Client::builder(TokioExecutor::new());
            builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT);
            Arc::new(builder.pool_max_idle_per_host(MAX_IDLE_CONNECTIONS).build(connector))
        });
        Ok(pool.clone())
    }
}

/// Removes empty and dot segments, as Go's client does. envtest's URLs have a double slash, which
/// Go's server would redirect. A trailing slash stays, because redirects are not followed.
fn clean_path(url: &str) -> String {
    /// The scheme, the empty string between its slashes, and the host.
    const ORIGIN: usize = 3;
    let mut parts: Vec<&str> = url.split('/').take(ORIGIN).collect();
    for segment in url.split('/').skip(ORIGIN) {
        match segment {
            "" | "." => {}
            ".." => parts.truncate(ORIGIN.max(parts.len() - 1)),
            _ => parts.push(segment),
        }
    }
    parts.extend(url.ends_with('/').then_some(""));
    parts.join("/")
}

/// Trusts the base64-encoded PEM bundle, or the host's CAs if it is blank.
async fn tls_connector(ca_bundle: &str) -> Result<TlsConnector, BoxError> {
    let pem = String::from_utf8(STANDARD.decode(ca_bundle)?)?;
    let config = match pem.trim() {
        "" => tokio::task::spawn_blocking(|| bundle::host_client(None, None)).await??,
        _ => bundle::client(&pem, None)?,
    };
    Ok(TlsConnector::from(Arc::new(config)))
}

#[derive(Clone)]
struct Connector {
    tls: TlsConnector,
    service: Option<ServiceReference>,
    egress: Weak<Egress>,
}

impl Connector {
    async fn connect(self, url: Uri) -> Result<Stream, BoxError> {
        let host = url.host().unwrap_or_default().trim_matches(['[', ']']).to_owned();
        let io = match self.service {
            Some(service) => connect_to_service(&self.egress, &service).await?,
            None => connect_tcp(&host, url.port_u16().unwrap_or(443)).await?,
        };
        let io = self.tls.connect(ServerName::try_from(host)?, io).await;
        let io: Box<dyn Io> = Box::new(io.map_err(|error| format!("tls: {error}"))?);
        Ok(TokioIo::new(io))
    }
}

async fn connect_to_service(
    egress: &Weak<Egress>,
    service: &ServiceReference,
) -> Result<Box<dyn Io>, BoxError> {
    let ServiceReference { namespace, name, port, .. } = service;
    let egress = egress.upgrade().ok_or("the API server is shutting down")?;
    let message = |status: Status| status.message;
    Ok(match egress.external_name(namespace, name).await.map_err(message)? {
        Some(host) => connect_tcp(&host, *port).await?,
        None => egress.connect_to_service(namespace, name, *port).await.map_err(message)?,
    })
}

async fn connect_tcp(host: &str, port: u16) -> io::Result<Box<dyn Io>> {
    let stream = skiff_kit::tcp::connect((host, port)).await.map_err(|error| {
        io::Error::new(error.kind(), format!("dial tcp {host}:{port}: {error}"))
    })?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

impl tower::Service<Uri> for Connector {
    type Response = Stream;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Stream, BoxError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        let connecting = tokio::time::timeout(CONNECT_TIMEOUT, self.clone().connect(url));
        Box::pin(async move { connecting.await? })
    }
}

type Stream = TokioIo<Box<dyn Io>>;

/// Lets hyper's pool use any byte stream.
impl Connection for Box<dyn Io> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn paths_are_cleaned() {
        for (path, clean) in [("", ""), ("/", "/"), ("//a", "/a"), ("/../a/./b/..//c/", "/a/c/")] {
            assert_eq!(super::clean_path(&format!("https://h{path}")), format!("https://h{clean}"));
        }
    }
}
