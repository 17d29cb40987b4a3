//! The HTTP or SOCKS5 proxy between a client and the API server.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use http::Uri;
use skiff_kit::http::Route;
use tokio::net::TcpStream;

const TIMEOUT: Duration = Duration::from_secs(5);

pub struct Proxy {
    route: Route,
    /// Connect directly if the proxy fails. Earlier releases ignored the environment, so their users
    /// may not have listed the cluster in `NO_PROXY`.
    is_optional: bool,
}

impl Proxy {
    /// `None` if the URL is invalid or has an unsupported scheme.
    pub fn at(proxy_url: &str, server: &Uri) -> Option<Self> {
        let route = Route::through(proxy_url);
        route.has_proxy(server).then_some(Self { route, is_optional: false })
    }

    /// The proxy that the environment selects. As in Go, a loopback address has none.
    pub fn from_env(server: &Uri) -> Option<Self> {
        let (host, route) = (server.host()?.trim_matches(['[', ']']), Route::new(true, None));
        let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        (!is_local && route.has_proxy(server)).then_some(Self { route, is_optional: true })
    }

    pub async fn connect(
        &self,
        server: &Uri,
        direct: impl Future<Output = io::Result<TcpStream>>,
    ) -> io::Result<TcpStream> {
        let limit = if self.is_optional { TIMEOUT } else { Duration::MAX };
        let failure = match tokio::time::timeout(limit, self.route.connect(server.clone())).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => format!("proxy: {}", skiff_kit::causes::text(&*error)),
            Err(_) => "proxy: timed out".to_owned(),
        };
        if !self.is_optional {
            return Err(io::Error::other(failure));
        }
        direct.await.map_err(|error| io::Error::other(format!("{failure}; direct: {error}")))
    }
}
