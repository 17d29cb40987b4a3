//! The pooled client for `http` and `https` URLs.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use http::Uri;
use http_body_util::Empty;
use hyper::body::Body;
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rustls::{ClientConfig, RootCertStore};
use tokio::net::TcpStream;
use tower::{BoxError, Service, ServiceExt};

use crate::tcp;

/// Sends requests and reuses connections. It does not follow redirects.
pub type Client<B = Empty<Bytes>> = legacy::Client<HttpsConnector<Dialer>, B>;

pub struct ClientOptions {
    /// Usually [`host_tls`]. With `None`, no server certificate is trusted.
    pub tls: Option<ClientConfig>,
    /// Tunnel through the proxy that `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` select.
    pub use_proxy: bool,
    pub connect_timeout: Option<Duration>,
}

pub fn client(options: ClientOptions) -> Client {
    client_with_body(options)
}

/// Like [`client`], for requests that have a body.
pub fn client_with_body<B: Body<Data = Bytes> + Send>(options: ClientOptions) -> Client<B> {
    let route = Route::new(options.use_proxy, options.connect_timeout);
    client_with_dialer(options.tls, Dialer(Arc::new(move |to| route.connect(to))))
}

/// A client whose TCP connections come from `dialer`.
pub fn client_with_dialer<B: Body<Data = Bytes> + Send>(
    tls: Option<ClientConfig>,
    dialer: Dialer,
) -> Client<B> {
    crate::tls::install_provider();
    let tls = tls.unwrap_or_else(|| {
        ClientConfig::builder().with_root_certificates(RootCertStore::empty()).with_no_client_auth()
    });
    let https = HttpsConnectorBuilder::new().with_tls_config(tls).https_or_http().enable_http1();
    legacy::Client::builder(TokioExecutor::new()).build(https.wrap_connector(dialer))
}

/// Trusts the host's CAs. Every call reads them again, so a new CA needs no restart.
pub fn host_tls() -> io::Result<ClientConfig> {
    crate::tls::bundle::host_client(None, None).map_err(io::Error::other)
}

type Connecting = Pin<Box<dyn Future<Output = Result<TcpStream, BoxError>> + Send>>;

/// Opens a TCP connection for a URL.
#[derive(Clone)]
pub struct Dialer(pub Arc<dyn Fn(Uri) -> Connecting + Send + Sync>);

impl Service<Uri> for Dialer {
    type Response = TokioIo<TcpStream>;
    type Error = BoxError;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, BoxError>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, to: Uri) -> Self::Future {
        let connecting = self.0(to);
        Box::pin(async move { connecting.await.map(TokioIo::new) })
    }
}

/// Connects directly, through a proxy's `CONNECT` tunnel, or through a SOCKS5 proxy.
pub struct Route {
    direct: HttpConnector,
    proxies: Option<Matcher>,
    no_proxy: String,
}

impl Route {
    pub fn new(use_proxy: bool, timeout: Option<Duration>) -> Self {
        let mut direct = HttpConnector::new();
        direct.enforce_http(false);
        direct.set_nodelay(true);
        direct.set_keepalive(Some(tcp::KEEPALIVE_IDLE));
        direct.set_keepalive_interval(Some(tcp::KEEPALIVE_INTERVAL));
        direct.set_keepalive_retries(Some(tcp::KEEPALIVE_PROBES));
        direct.set_connect_timeout(timeout);
        let no_proxy = std::env::var("NO_PROXY").or_else(|_| std::env::var("no_proxy"));
        let no_proxy = no_proxy.unwrap_or_default();
        Self { direct, proxies: use_proxy.then(Matcher::from_env), no_proxy }
    }

    /// Uses one proxy for all hosts. Check with [`has_proxy`](Self::has_proxy) that its URL is valid.
    pub fn through(proxy_url: &str) -> Self {
        let proxies = Some(Matcher::builder().all(proxy_url).build_lossy());
        Self { proxies, no_proxy: String::new(), ..Self::new(false, None) }
    }

    /// Whether connections to `to` use a proxy of a supported kind.
    pub fn has_proxy(&self, to: &Uri) -> bool {
        let is_supported = |uri: &Uri| uri.scheme_str() == Some("http") || is_socks5(uri);
        self.proxy(to).is_some_and(|proxy| is_supported(proxy.uri()))
    }

    fn proxy(&self, to: &Uri) -> Option<Intercept> {
        let (host, port) = host_and_port(to);
        self.proxies.as_ref()?.intercept(to).filter(|_| !is_exempt(&self.no_proxy, &host, port))
    }

    pub fn connect(&self, to: Uri) -> Connecting {
        let (direct, proxy) = (self.direct.clone(), self.proxy(&to));
        Box::pin(async move {
            let Some(proxy) = proxy else { return Ok(direct.oneshot(to).await?.into_inner()) };
            // The tunnel's default port is 443 for every scheme.
            let (host, port) = host_and_port(&to);
            let to: Uri = format!("{host}:{port}").parse()?;
            if is_socks5(proxy.uri()) {
                let mut socks = SocksV5::new(proxy.uri().clone(), direct);
                if let Some((user, password)) = proxy.raw_auth() {
                    socks = socks.with_auth(user.into(), password.into());
                }
                return Ok(socks.oneshot(to).await?.into_inner());
            }
            let mut tunnel = Tunnel::new(proxy.uri().clone(), direct);
            if let Some(login) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(login.clone());
            }
            Ok(tunnel.oneshot(to).await?.into_inner())
        })
    }
}

fn is_socks5(proxy: &Uri) -> bool {
    matches!(proxy.scheme_str(), Some("socks5" | "socks5h"))
}

fn host_and_port(to: &Uri) -> (String, u16) {
    let port = to.port_u16().unwrap_or(if to.scheme_str() == Some("http") { 80 } else { 443 });
    (to.host().unwrap_or_default().to_ascii_lowercase(), port)
}

/// Matches the `NO_PROXY` entries that Go accepts and [`Matcher`] does not: wildcards and ports.
fn is_exempt(no_proxy: &str, host: &str, port: u16) -> bool {
    no_proxy.to_ascii_lowercase().split(',').map(str::trim).any(|entry| {
        let name = entry.strip_suffix(&format!(":{port}")).unwrap_or(entry);
        let domain = name.trim_start_matches("*.").trim_start_matches('.');
        name == "*" || name == host || (!domain.is_empty() && host.ends_with(&format!(".{domain}")))
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_proxy_accepts_wildcards_and_ports() {
        let list = "*.A.test, b.test:443,c.test:5000,,10.0.0.1:443,[fd00::1]:443";
        for host in ["x.a.test", "b.test", "x.b.test", "10.0.0.1", "[fd00::1]"] {
            assert!(super::is_exempt(list, host, 443), "{host}");
        }
        for host in ["a.test", "xb.test", "c.test", "d.test.", "110.0.0.1"] {
            assert!(!super::is_exempt(list, host, 443), "{host}");
            assert!(super::is_exempt("*", host, 443), "{host}");
        }
    }
}
