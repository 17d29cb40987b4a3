//! The backend of `tests/gateway`. It describes each request in lines of `key=value`.
//!
//! It serves HTTP/1.1, h2c, gRPC and WebSockets on port 8080, the same with TLS on 8443, and plain
//! TCP and UDP on 7000. These query parameters control it:
//!
//! - `id=NAME` records the request, and `recorded=NAME` returns the last one with their count.
//! - `fail=N` makes the first N requests with that `id` fail. `with` is a status, `close` or `hang`.
//! - `delay=MILLISECONDS` delays the response.

use std::collections::{BTreeMap, HashMap};
use std::convert::Infallible;
use std::error::Error;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::{CONNECTION, CONTENT_TYPE, UPGRADE};
use hyper::service::service_fn;
use hyper::upgrade::OnUpgrade;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use skiff_kit::pki::Identity;
use skiff_kit::tls::{ClientAuth, peer, server_config};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio_rustls::TlsAcceptor;

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

static POD: LazyLock<String> = LazyLock::new(|| env("HOSTNAME"));
/// By `id`, the number of requests and the last one's description.
static RECORDED: Mutex<BTreeMap<String, (u64, String)>> = Mutex::new(BTreeMap::new());

fn env(name: &str) -> String {
    std::env::var(name).expect(name)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let identity = Identity { cert_pem: env("CERT"), key_pem: env("KEY") };
    let config = server_config(&identity, &env("CA"), ClientAuth::Optional)?;
    let acceptor = TlsAcceptor::from(Arc::new(config));
    tokio::try_join!(
        udp(),
        listen(7000, tcp),
        listen(8443, |stream| https(acceptor.clone(), stream)),
        listen(8080, |stream| http(stream, String::new())),
    )?;
    Ok(())
}

async fn listen<F>(port: u16, serve: impl Fn(TcpStream) -> F) -> Result
where
    F: Future<Output = Result> + Send + 'static,
{
    let listener = TcpListener::bind(("0.0.0.0", port)).await?;
    loop {
        let (stream, _) = listener.accept().await?;
        stream.set_nodelay(true)?;
        tokio::spawn(serve(stream));
    }
}

fn describe_body(body: &[u8]) -> String {
    let start = String::from_utf8_lossy(&body[..body.len().min(32)]);
    format!("pod={}\nbytes={}\nbody={start}\n", *POD, body.len())
}

async fn udp() -> Result {
    let (socket, mut buffer) = (UdpSocket::bind("0.0.0.0:7000").await?, vec![0; 1 << 16]);
    loop {
        let (length, client) = socket.recv_from(&mut buffer).await?;
        socket.send_to(describe_body(&buffer[..length]).as_bytes(), client).await?;
    }
}

/// Responds after the client has closed its half of the connection.
async fn tcp(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Result {
    let mut body = Vec::new();
    stream.read_to_end(&mut body).await?;
    Ok(stream.write_all(describe_body(&body).as_bytes()).await?)
}

async fn upgraded(upgrade: OnUpgrade) -> Result {
    tcp(TokioIo::new(upgrade.await?)).await
}

async fn https(acceptor: TlsAcceptor, stream: TcpStream) -> Result {
    let stream = acceptor.accept(stream).await?;
    let session = stream.get_ref().1;
    let mut tls = format!("sni={}\n", session.server_name().unwrap_or("none"));
    if let Some([certificate, ..]) = session.peer_certificates() {
        tls += &format!("client={}\n", peer(certificate)?.common_name);
    }
    http(stream, tls).await
}

async fn http(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static, tls: String) -> Result {
    let service = service_fn(move |request| respond(request, tls.clone()));
    let builder = Builder::new(TokioExecutor::new());
    builder.serve_connection_with_upgrades(TokioIo::new(stream), service).await
}

async fn respond(
    mut request: Request<Incoming>,
    mut text: String,
) -> Result<Response<BoxBody<Bytes, Infallible>>> {
    let mut response = Response::builder().header("x-kept", "pod").header("x-edited", "pod");
    if request.headers().contains_key("sec-websocket-key") {
        tokio::spawn(upgraded(hyper::upgrade::on(&mut request)));
        let response = response.status(101).header(CONNECTION, "upgrade");
        return Ok(response.header(UPGRADE, "websocket").body(BoxBody::default())?);
    }
    let (head, body) = request.into_parts();
    let uri = head.uri.path_and_query().ok_or("no path")?;
    text += &describe_body(&body.collect().await?.to_bytes());
    text += &format!("method={}\nuri={uri}\nversion={:?}\n", head.method, head.version);
    if let Some(authority) = head.uri.authority() {
        text += &format!("got.host={authority}\n");
    }
    for (name, value) in &head.headers {
        text += &format!("got.{name}={}\n", value.to_str()?);
    }

    let query = uri.query().unwrap_or_default().split('&');
    let query: HashMap<_, _> = query.filter_map(|pair| pair.split_once('=')).collect();
    let number = |name: &str| query.get(name).map_or(Ok(0), |value| value.parse::<u64>());
    if let Some(id) = query.get("id").or(query.get("recorded")) {
        let seen = record(id, query.contains_key("id"), &mut text);
        match query.get("with").filter(|_| number("fail").is_ok_and(|fail| seen <= fail)) {
            Some(&"close") => return Err("closing the connection".into()),
            Some(&"hang") => std::future::pending().await,
            Some(status) => response = response.status(*status),
            None => {}
        }
    }
    if query.contains_key("delay") {
        tokio::time::sleep(Duration::from_millis(number("delay")?)).await;
    }

    if head.headers.get(CONTENT_TYPE).is_none_or(|value| value != "application/grpc") {
        return Ok(response.body(Full::from(text).boxed())?);
    }
    let length = u32::try_from(text.len())?.to_be_bytes();
    let message = Full::from([&[0][..], &length, text.as_bytes()].concat());
    let trailers = HeaderMap::from_iter([("grpc-status".parse()?, 0.into())]);
    let body = message.with_trailers(std::future::ready(Some(Ok(trailers))));
    Ok(response.header(CONTENT_TYPE, "application/grpc").body(body.boxed())?)
}

/// Replaces `text` with the record for `id`, after updating that if `is_new`. Returns the count.
fn record(id: &str, is_new: bool, text: &mut String) -> u64 {
    let mut recorded = RECORDED.lock().expect("no panic");
    let (seen, last) = recorded.entry(id.to_owned()).or_default();
    if is_new {
        *seen += 1;
        last.clone_from(text);
    }
    *text = format!("{last}seen={seen}\n");
    *seen
}
