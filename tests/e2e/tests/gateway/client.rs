//! Sends one request on a new connection, and reports what came back.

use std::time::{Duration, Instant};

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::{http1, http2};
use hyper::{HeaderMap, Response, Uri};
use hyper_util::rt::{TokioExecutor, TokioIo};
use skiff_kit::pki::Identity;
use skiff_kit::tls::{peer, unverified};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio_rustls::TlsConnector;

use super::api::Result;
use super::facts::Facts;

const TIMEOUT: Duration = Duration::from_secs(30);
const GRPC_HEADERS: &str = "content-type:application/grpc te:trailers";
const WEBSOCKET_HEADERS: &str = "connection:upgrade upgrade:websocket sec-websocket-version:13 \
    sec-websocket-key:c2tpZmYgZ2F0ZXdheSB0ZQ==";
const GRPC_PREFIX_BYTES: usize = 5;

/// `METHOD URL [HEADER:VALUE]... [OPTION=VALUE]...`, where the method may also be `GRPC`,
/// `WEBSOCKET`, `TCP` or `UDP`. The options are `http=2`, `sni=NAME`, `body=TEXT`, `bytes=LENGTH` for
/// a generated body, and `wait=MILLISECONDS` if no response is expected.
pub struct Request {
    pub line: String,
    pub address: String,
    pub identity: Option<Identity>,
}

pub fn option<'l>(line: &'l str, name: &str) -> Option<&'l str> {
    line.split_whitespace().find_map(|word| word.strip_prefix(name)?.strip_prefix('='))
}

impl Request {
    /// Reports `status`, the response's headers and the backend's description, the `certificate`'s
    /// name, `ms` for the duration, and `error` or `timeout`.
    pub async fn send(&self) -> Facts {
        let wait = option(&self.line, "wait").map(|ms| ms.parse().expect("a number"));
        let (mut facts, start) = (Facts::default(), Instant::now());
        let limit = wait.map_or(TIMEOUT, Duration::from_millis);
        match tokio::time::timeout(limit, self.connect(&mut facts)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => facts.add("error", error),
            Err(_) => facts.add("timeout", true),
        }
        facts.add("ms", start.elapsed().as_millis());
        facts
    }

    fn method(&self) -> &str {
        self.line.split_whitespace().next().unwrap_or_default()
    }

    fn is_http2(&self) -> bool {
        self.method() == "GRPC" || option(&self.line, "http") == Some("2")
    }

    fn body(&self) -> Vec<u8> {
        match option(&self.line, "bytes") {
            Some(length) => vec![b'x'; length.parse().expect("a number")],
            None => option(&self.line, "body").unwrap_or_default().into(),
        }
    }

    async fn connect(&self, facts: &mut Facts) -> Result {
        let url: Uri = self.line.split_whitespace().nth(1).expect("a URL").parse().expect("a URL");
        let is_tls = matches!(url.scheme_str(), Some("https" | "tls"));
        let address = (&*self.address, url.port_u16().unwrap_or(if is_tls { 443 } else { 80 }));
        if self.method() == "UDP" {
            let (socket, mut buffer) = (UdpSocket::bind("0.0.0.0:0").await?, [0; 256]);
            socket.connect(address).await?;
            socket.send(&self.body()).await?;
            let length = socket.recv(&mut buffer).await?;
            add_lines(facts, &buffer[..length]);
            return Ok(());
        }
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        if !is_tls {
            return self.exchange(stream, &url, facts).await;
        }
        let identity = self.identity.as_ref();
        let mut config = identity.map_or_else(unverified::client, unverified::client_as)?;
        if self.method() != "TCP" {
            config.alpn_protocols = vec![if self.is_http2() { "h2" } else { "http/1.1" }.into()];
        }
        let name = option(&self.line, "sni").or(url.host()).expect("a host").to_owned();
        let connector = TlsConnector::from(std::sync::Arc::new(config));
        let stream = connector.connect(name.try_into()?, stream).await?;
        let session = stream.get_ref().1;
        let chain = session.peer_certificates().ok_or("no certificate")?;
        facts.add("certificate", peer(&chain[0])?.common_name);
        facts.add("alpn", String::from_utf8_lossy(session.alpn_protocol().unwrap_or(b"none")));
        self.exchange(stream, &url, facts).await
    }

    async fn exchange<S>(&self, stream: S, url: &Uri, facts: &mut Facts) -> Result
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        if self.method() == "TCP" {
            return self.exchange_bytes(stream, facts).await;
        }
        let (stream, request) = (TokioIo::new(stream), self.http_request(url));
        let response = if self.is_http2() {
            let (mut sender, connection) = http2::handshake(TokioExecutor::new(), stream).await?;
            tokio::spawn(connection);
            sender.send_request(request).await?
        } else {
            let (mut sender, connection) = http1::handshake(stream).await?;
            tokio::spawn(connection.with_upgrades());
            sender.send_request(request).await?
        };
        self.read(response, facts).await
    }

    fn http_request(&self, url: &Uri) -> hyper::Request<Full<Bytes>> {
        let (method, headers, body) = match self.method() {
            "GRPC" => ("POST", GRPC_HEADERS, vec![0; GRPC_PREFIX_BYTES]),
            "WEBSOCKET" => ("GET", WEBSOCKET_HEADERS, Vec::new()),
            method => (method, "", self.body()),
        };
        let mut request = hyper::Request::builder().method(method).uri(url);
        let words = self.line.split_whitespace().skip(2).chain(headers.split(' '));
        for (name, value) in words.filter_map(|word| word.split_once(':')) {
            request = request.header(name, value);
        }
        if !self.is_http2() {
            request = request.uri(url.path_and_query().expect("a path").as_str());
            if request.headers_ref().is_some_and(|headers| !headers.contains_key("host")) {
                request = request.header("host", url.authority().expect("a host").as_str());
            }
        }
        request.body(body.into()).expect("a valid request")
    }

    async fn read(&self, response: Response<Incoming>, facts: &mut Facts) -> Result {
        facts.add("status", response.status().as_u16());
        add_headers(facts, response.headers());
        if response.status() == 101 {
            let stream = TokioIo::new(hyper::upgrade::on(response).await?);
            return self.exchange_bytes(stream, facts).await;
        }
        let body = response.into_body().collect().await?;
        add_headers(facts, body.trailers().unwrap_or(&HeaderMap::new()));
        let start = if facts.get("grpc-status").is_some() { GRPC_PREFIX_BYTES } else { 0 };
        add_lines(facts, body.to_bytes().get(start..).unwrap_or_default());
        Ok(())
    }

    /// Sends the body, closes this half of the connection, and reads the response.
    async fn exchange_bytes<S>(&self, mut stream: S, facts: &mut Facts) -> Result
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        stream.write_all(&self.body()).await?;
        stream.shutdown().await?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await?;
        add_lines(facts, &response);
        if response.is_empty() { Err("closed without a response".into()) } else { Ok(()) }
    }
}

fn add_headers(facts: &mut Facts, headers: &HeaderMap) {
    for (name, value) in headers {
        facts.add(name.as_str(), String::from_utf8_lossy(value.as_bytes()));
    }
}

fn add_lines(facts: &mut Facts, body: &[u8]) {
    for line in String::from_utf8_lossy(body).lines() {
        let pair = line.split_once('=').filter(|(key, _)| !key.contains(' '));
        let (key, value) = pair.unwrap_or(("text", line));
        facts.add(key, value);
    }
}
