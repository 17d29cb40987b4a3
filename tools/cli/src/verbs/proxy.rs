//! `kubectl proxy`, or `skiff api-proxy`: the API on a local port, in the user's name, for programs
//! that cannot prove who they are; and files beside it.

mod filter;
mod pages;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context;
use clap::Args;
use http::header::{self, HeaderValue};
use http::{Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use skiff_client::transport::Transport;
use skiff_kit::accept;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;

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
    /// Keep-alive interval for connections to the API server. 0 means 30s
    #[arg(long, default_value = "0s", value_name = "DURATION")]
    keepalive: GoDuration,
    #[command(flatten)]
    filter: filter::Flags,
}

/// What each connection needs.
struct Gate {
    transport: Arc<Transport>,
    /// What the server's own paths begin with.
    base: String,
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
        let mut caller = caller.clone();
        caller.options.keepalive = self.keepalive.positive().filter(|interval| !interval.is_zero());
        let transport = caller.transport()?;
        Ok(Gate {
            base: if self.append_server_path { transport.prefix() } else { "" }.to_owned(),
            transport,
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
    let answer = service_fn(|request| async {
        Ok::<_, std::convert::Infallible>(gate.answer(request).await)
    });
    let connection =
        hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), answer);
    // One that breaks off has got what it wanted.
    let _ = connection.with_upgrades().await;
}

impl Gate {
    async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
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
        match self.pass_on(request, &uri).await {
            Ok(response) => response,
            Err(why) => told(StatusCode::BAD_GATEWAY, &format!("{why:#}")),
        }
    }

    async fn pass_on(
        &self,

        mut request: Request<Incoming>,
        uri: &str,
    ) -> anyhow::Result<Response<Body>> {
        *request.uri_mut() = uri.parse()?;
        *request.version_mut() = http::Version::HTTP_11;
        let client = request
            .headers()
            .contains_key(header::UPGRADE)
            .then(|| hyper::upgrade::on(&mut request));
        request.headers_mut().remove(header::HOST);
        let response = self.transport.send(request.map(tonic::body::Body::new)).await;
        let mut response = response.context("the API server cannot be reached")?;
        *response.version_mut() = http::Version::HTTP_11;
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
        }
        Ok(response.map(BodyExt::boxed))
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
