//! HTTP/2 with clients and with pods.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body, Frame, Incoming};
use hyper::client::conn::http2::SendRequest;
use hyper::service::service_fn;
use hyper::{HeaderMap, Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use skiff_ingress::Limits;
use skiff_kit::tls::{ClientAuth, server_config};
use skiff_test_support::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::edge::*;
use crate::fixture::*;

static PIECE: [u8; 64 << 10] = [b'x'; 64 << 10];

async fn client<B>(edge: &Edge, host: &str) -> SendRequest<B>
where
    B: Body + Send + Unpin + 'static,
    B::Data: Send,
    B::Error: std::error::Error + Send + Sync + 'static,
{
    client_taking(edge, host, 1 << 20).await
}

/// Takes so much of a response before it has read anything.
async fn client_taking<B>(edge: &Edge, host: &str, bytes: u32) -> SendRequest<B>
where
    B: Body + Send + Unpin + 'static,
    B::Data: Send,
    B::Error: std::error::Error + Send + Sync + 'static,
{
    let stream = edge.connect(host, &edge.cluster_ca_pem, "h2").await.expect("speaks TLS");
    assert_eq!(stream.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
    let io = TokioIo::new(stream);
    let mut builder = hyper::client::conn::http2::Builder::new(TokioExecutor::new());
    let connected = builder.initial_stream_window_size(bytes).handshake(io).await;
    let (sender, connection) = connected.expect("speaks HTTP/2");
    tokio::spawn(connection);
    sender
}

fn get(host: &str, path: &str) -> Request<Full<Bytes>> {
    let request = Request::get(format!("https://{host}{path}"));
    request
        .header("cookie", "a=b")
        .header("cookie", "c=d")
        .body(Full::default())
        .expect("a request")
}

async fn text(response: Response<Incoming>) -> String {
    let body = response.into_body().collect().await.expect("a body").to_bytes();
    String::from_utf8_lossy(&body).into_owned()
}

#[tokio::test]
async fn requests_share_a_connection_and_reach_pods_in_http1() {
    let (edge, pod) = (Edge::start().await, Upstream::echo().await);
    edge.service("web", "", &[pod.addr]);
    edge.ingress("web", &["web.example"], "/", json!([]), json!({}));
    until("the route", async || edge.get(false, "web.example", "/", "").await.status == 200).await;
    let mut sender = client(&edge, "web.example").await;
    let mut answers = Vec::new();
    for n in 0..50 {
        answers.push(sender.send_request(get("web.example", &format!("/{n}"))));
    }
    for (n, answer) in answers.into_iter().enumerate() {
        let answer = text(answer.await.expect("an answer")).await;
        let port = edge.https.port();
        let expected = format!(
            "GET /{n}\ncookie: a=b; c=d\nhost: web.example\nx-forwarded-for: 127.0.0.1\n\
             x-forwarded-host: web.example\nx-forwarded-port: {port}\n\
             x-forwarded-proto: https\nx-real-ip: 127.0.0.1"
        );
        assert_eq!(answer, expected);
    }
    let strange = Request::get("https://web.example/").header("host", "other.example");
    let strange = strange.body(Full::default()).expect("a request");
    let refused = sender.send_request(strange).await.expect("an answer");
    assert_eq!(refused.status(), 400, "two hosts");
    edge.stop().await;
}

#[tokio::test]
async fn a_connection_that_stands_still_is_closed() {
    let keep_alive_timeout = Duration::from_secs(3);
    let edge = Edge::with(Limits { keep_alive_timeout, ..Limits::default() }).await;
    let pod = Upstream::saying("more than the client ever takes").await;
    edge.service("web", "", &[pod.addr]);
    edge.ingress("web", &["web.example"], "/", json!([]), json!({}));
    until("the route", async || edge.get(false, "web.example", "/", "").await.status == 200).await;
    let idle: SendRequest<Full<Bytes>> = client(&edge, "web.example").await;
    until("idle, closed", async || idle.is_closed()).await;
    let mut holding = client_taking(&edge, "web.example", 0).await;
    let held = holding.send_request(get("web.example", "/")).await.expect("an answer");
    assert_eq!(held.status(), 200);
    until("held, closed", async || holding.is_closed()).await;
    assert!(held.into_body().collect().await.is_err(), "nothing came of it");
    edge.stop().await;
}

/// Bytes of this process in memory: now, and at most so far.
fn memory() -> (usize, usize) {
    let status = std::fs::read_to_string("/proc/self/status").expect("reads");
    let kib = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("a line");
        line.trim().trim_end_matches(" kB").parse::<usize>().expect("a number")
    };
    (kib("VmRSS:") << 10, kib("VmHWM:") << 10)
}

#[tokio::test]
async fn a_large_upload_streams_through_little_memory() {
    let edge = Edge::start().await;
    let taken = Arc::new(AtomicUsize::new(0));
    let count = taken.clone();
    let pod = Upstream::start(move |request| {
        let count = count.clone();
        async move {
            let mut body = request.into_body();
            while let Some(Ok(frame)) = body.frame().await {
                count.fetch_add(frame.data_ref().map_or(0, Bytes::len), Ordering::Relaxed);
            }
            Response::new(Full::from("taken"))
        }
    })
    .await;
    edge.service("web", "", &[pod.addr]);
    edge.ingress("web", &["web.example"], "/", json!([]), json!({}));
    until("the route", async || edge.get(false, "web.example", "/", "").await.status == 200).await;
    let mut sender = client(&edge, "web.example").await;
    let (pieces, (before, _)) = (2048, memory());
    let piece = |_| Ok::<_, Infallible>(Frame::data(Bytes::from_static(&PIECE)));
    let body = StreamBody::new(futures_util::stream::iter((0..pieces).map(piece)));
    let request = Request::post("https://web.example/").body(body).expect("a request");
    let answer = sender.send_request(request).await.expect("an answer");
    assert_eq!(text(answer).await, "taken");
    assert_eq!(taken.load(Ordering::Relaxed), pieces * PIECE.len());
    let grown = memory().1.saturating_sub(before);
    assert!(grown < 48 << 20, "{grown} bytes more for a body of {}", pieces * PIECE.len());
    edge.stop().await;
}

/// A server as gRPC ones are: HTTP/2 without TLS, and what matters is in the trailers.
async fn grpc_pod() -> std::net::SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let addr = listener.local_addr().expect("bound");
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let service = service_fn(|request: Request<Incoming>| async move {
                assert_eq!(request.headers()["te"], "trailers");
                let mut trailers = HeaderMap::new();
                trailers.insert("grpc-status", "0".parse().expect("a value"));
                let body = Full::<Bytes>::from(request.uri().to_string());
                let body = body.with_trailers(async move { Some(Ok::<_, Infallible>(trailers)) });
                Ok::<_, Infallible>(Response::new(body))
            });
            let builder = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(builder.serve_connection(TokioIo::new(stream), service));
        }
    });
    addr
}

/// Its certificate is for a name that nobody calls it by.
async fn https_pod(edge: &Edge) -> std::net::SocketAddr {
    let identity = edge.issue("pod.example", Duration::from_secs(3600));
    let tls = server_config(&identity, &edge.public.cert_pem, ClientAuth::Optional);
    let acceptor = TlsAcceptor::from(Arc::new(tls.expect("a server")));
    raw_upstream(move |stream| {
        let acceptor = acceptor.clone();
        async move {
            let Ok(mut stream) = acceptor.accept(stream).await else { return };
            read_head(&mut stream).await;
            let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 8\r\n\r\nby HTTPS";
            stream.write_all(answer).await.expect("takes the answer");
            // Until the ingress lets the connection go.
            let _ = stream.read_u8().await;
        }
    })
    .await
}

#[tokio::test]
async fn pods_may_speak_grpc_or_https() {
    let (edge, grpc) = (Edge::start().await, grpc_pod().await);
    edge.service("port", "kubernetes.io/h2c", &[grpc]);
    edge.service("told", "", &[grpc]);
    edge.ingress("port", &["port.example"], "/", json!([]), json!({}));
    let told = json!({"nginx.ingress.kubernetes.io/backend-protocol": "GRPC"});
    edge.ingress("told", &["told.example"], "/", json!([]), told);
    edge.service("secure", "https", &[https_pod(&edge).await]);
    edge.ingress("secure", &["secure.example"], "/", json!([]), json!({}));
    for host in ["port.example", "told.example", "secure.example"] {
        until(host, async || edge.get(false, host, "/", "").await.status == 200).await;
    }
    for host in ["port.example", "told.example"] {
        let mut sender = client(&edge, host).await;
        let answer = sender.send_request(get(host, "/echo.Echo/Say")).await.expect("an answer");
        let answer = answer.into_body().collect().await.expect("a body");
        let status = answer.trailers().map(|trailers| trailers["grpc-status"].clone());
        assert_eq!(status, Some("0".parse().expect("a value")));
        assert_eq!(answer.to_bytes(), format!("http://{host}/echo.Echo/Say"));
    }
    assert_eq!(edge.get(true, "secure.example", "/", "").await.body, "by HTTPS");
    edge.stop().await;
}
