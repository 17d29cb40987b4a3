//! `kubectl proxy`, or `skiff api-proxy`: the API on a local port, in the user's name, for programs
//! that cannot prove who they are; and files beside it.

mod filter;
mod pages;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use clap::Args;
use http::header::{self, HeaderName, HeaderValue};
use http::{Request, Response, StatusCode, Uri};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use skiff_client::dial::Dialer;
use skiff_client::grpc::dialer_speaking;
use skiff_kit::accept;
use skiff_kit::http::SendRequest;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::sync::Mutex;

use crate::duration::GoDuration;
use crate::kubeconfig::credentials::Caller;
use crate::out::{flush, outln};
use filter::Filter;
use pages::Pages;

type Body = BoxBody<Bytes, hyper::Error>;

#[derive(Debug, Args)]
pub struct Proxy {
    /// Port to listen on. 0 picks a free port
    #[arg(short = 'p', long, default_value_t = 8001)]
    port: u16,
    /// Address to listen on
    #[arg(long, default_value = "127.0.0.1")]
    address: String,
    /// Listen on this Unix socket instead of a port
    #[arg(short = 'u', long, value_name = "PATH")]
    unix_socket: Option<PathBuf>,
    /// URL prefix under which the API is served
    #[arg(long, default_value = "/", value_name = "PATH")]
    api_prefix: String,
    /// Also serve static files from this directory
    #[arg(short = 'w', long, value_name = "DIR")]
    www: Option<PathBuf>,
    /// URL prefix under which the static files are served
    #[arg(short = 'P', long, default_value = "/static/", value_name = "PATH")]
    www_prefix: String,
    /// Prefix each request's path with the path in the server's URL
    #[arg(long)]
    append_server_path: bool,
    /// Keep-alive interval for connections to the API server. 0 disables it
    #[arg(long, default_value = "0s", value_name = "DURATION")]
    keepalive: GoDuration,
    #[command(flatten)]
    filter: filter::Flags,
}

/// What each connection needs.
struct Gate {
    dialer: Arc<Dialer>,
    /// Beside the certificate: who asks.
    said: Vec<(HeaderName, HeaderValue)>,
    host: HeaderValue,
    /// What the server's own paths begin with.
    base: String,
    keepalive: Option<Duration>,
    prefix: String,
    filter: Option<Filter>,
    pages: Option<Pages>,
}

impl Proxy {
    pub async fn run(self, caller: Caller) -> anyhow::Result<i32> {
        let gate = Arc::new(self.gate(&caller)?);
        if let Some(path) = &self.unix_socket {
            let listener = crate::platform::listen_on_socket(path)
                .with_context(|| format!("cannot listen on {}", path.display()))?;
            outln!("Starting to serve on {}", path.display());
            flush();
            match accept::serve("proxy", listener, usize::MAX, |stream, _| {
                serve(gate.clone(), stream)
            })
            .await {}
        }
        let address = format!("{}:{}", self.address, self.port);
        let listener = TcpListener::bind((self.address.as_str(), self.port))
            .await
            .with_context(|| format!("cannot listen on {address}"))?;
        outln!("Starting to serve on {}", listener.local_addr()?);
        flush();
        match accept::serve("proxy", listener, usize::MAX, |stream, _| serve(gate.clone(), stream))
            .await {}
    }

    fn gate(&self, caller: &Caller) -> anyhow::Result<Gate> {
        let server = &caller.server;
        // Streams such as exec's begin as requests of HTTP/1.1.
        let dialer = dialer_speaking("http/1.1", server)?;
        let said = caller.said.headers().map(|(name, value)| {
            Ok((HeaderName::from_bytes(name.as_bytes())?, HeaderValue::from_bytes(value)?))
        });
        let first: Uri = server.url.split(',').next().unwrap_or_default().parse()?;
        let host = first.authority().context("the server's URL has no host")?;
        let base = if self.append_server_path { first.path().trim_end_matches('/') } else { "" };
        Ok(Gate {
            dialer,
            said: said.collect::<anyhow::Result<_>>()?,
            host: HeaderValue::from_str(host.as_str())?,
            base: base.to_owned(),
            keepalive: self.keepalive.positive().filter(|interval| !interval.is_zero()),
            prefix: prefix(&self.api_prefix),
            filter: self.filter.filter()?,
            pages: self
                .www
                .clone()
                .map(|folder| Pages { folder, prefix: prefix(&self.www_prefix) }),
        })
    }
}

/// With a slash at both ends.
fn prefix(text: &str) -> String {
    match text.trim_matches('/') {
        "" => "/".to_owned(),
        inner => format!("/{inner}/"),
    }
}

async fn serve(gate: Arc<Gate>, stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) {
    // A connection of the client has one to the server, which is made with its first request.
    let link = Mutex::new(None);
    let answer = service_fn(|request| async {
        Ok::<_, std::convert::Infallible>(gate.answer(&link, request).await)
    });
    let connection =
        hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), answer);
    // One that breaks off has got what it wanted.
    let _ = connection.with_upgrades().await;
}

type Link = Mutex<Option<SendRequest<Incoming>>>;

impl Gate {
    async fn answer(&self, link: &Link, request: Request<Incoming>) -> Response<Body> {
        if self.filter.as_ref().is_some_and(|filter| !filter.accepts(&request)) {
            return told(StatusCode::FORBIDDEN, "Forbidden");
        }
        let path = request.uri().path();
        if let Some(pages) = self.pages.as_ref().filter(|pages| path.starts_with(&pages.prefix)) {
            return pages.answer(path);
        }
        // `/prefix/api` is `/api` there.
        let Some(page) = path.strip_prefix(&self.prefix) else {
            return told(StatusCode::NOT_FOUND, "404 page not found");
        };
        let query = request.uri().query().map(|query| format!("?{query}")).unwrap_or_default();
        let uri = format!("{}/{page}{query}", self.base);
        match self.pass_on(link, request, &uri).await {
            Ok(response) => response,
            Err(why) => told(StatusCode::BAD_GATEWAY, &format!("{why:#}")),
        }
    }

    async fn pass_on(
        &self,
        link: &Link,
        mut request: Request<Incoming>,
        uri: &str,
    ) -> anyhow::Result<Response<Body>> {
        *request.uri_mut() = uri.parse()?;
        *request.version_mut() = http::Version::HTTP_11;
        let client = request
            .headers()
            .contains_key(header::UPGRADE)
            .then(|| hyper::upgrade::on(&mut request));
        let headers = request.headers_mut();
        headers.insert(header::HOST, self.host.clone());
        for (name, value) in &self.said {
            headers.insert(name, value.clone());
        }
        let mut link = link.lock().await;
        let mut sender = match link.take().filter(|sender| !sender.is_closed()) {
            Some(sender) => sender,
            None => self.connect().await?,
        };
        sender.ready().await?;
        let mut response = sender.send_request(request).await?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS {
            let client =
                client.context("the server switched protocols without an upgrade request")?;
            let server = hyper::upgrade::on(&mut response);
            skiff_kit::spawn(async move {
                let (Ok(client), Ok(server)) = tokio::join!(client, server) else { return };
                let (mut client, mut server) = (TokioIo::new(client), TokioIo::new(server));
                // Whoever breaks off ends it.
                let _ = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            });
        } else {
            *link = Some(sender);
        }
        Ok(response.map(BodyExt::boxed))
    }

    async fn connect(&self) -> anyhow::Result<SendRequest<Incoming>> {
        let stream = self.dialer.dial().await.context("the API server cannot be reached")?;
        if let Some(interval) = self.keepalive {
            let socket = stream.inner().get_ref().0.get_ref();
            let interval = interval.max(Duration::from_secs(1));
            let keepalive = TcpKeepalive::new().with_time(interval).with_interval(interval);
            SockRef::from(socket).set_tcp_keepalive(&keepalive)?;
        }
        Ok(skiff_kit::http::connect(stream.into_inner()).await?)
    }
}

fn told(code: StatusCode, text: &str) -> Response<Body> {
    page(code, "text/plain; charset=utf-8", format!("{text}\n").into())
}

fn page(code: StatusCode, kind: &'static str, bytes: Bytes) -> Response<Body> {
    let mut response = Response::new(Full::new(bytes).map_err(|never| match never {}).boxed());
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_have_slashes_at_both_ends() {
        for (given, whole) in [("/", "/"), ("", "/"), ("k8s", "/k8s/"), ("/a/b/", "/a/b/")] {
            assert_eq!(prefix(given), whole);
        }
    }
}
