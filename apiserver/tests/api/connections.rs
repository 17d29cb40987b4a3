//! Connections that say nothing, over real sockets: a flood pushes itself out, and those who have
//! something to say are served, after a long silence too.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use skiff_apiserver::Config;
use skiff_apiserver::server::connections::Limits;
use skiff_client::{Api, GrpcApi, ListOptions, Patch, Target, WatchOptions, grpc};
use skiff_kit::pki::Identity;
use skiff_kit::tls::client_config;
use skiff_proto::resource::{PODS, SERVICES};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use crate::grpc::TlsServer;
use crate::support::next;

/// Long enough to distinguish a client that waits for the flood to expire from a busy machine.
const SILENCE: Duration = Duration::from_secs(12);
const STRANGERS: usize = 64;

async fn silent(from: &str, server: SocketAddr) -> std::io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    let from: IpAddr = from.parse().unwrap();
    socket.bind(SocketAddr::new(from, 0))?;
    socket.connect(server).await
}

#[tokio::test]
async fn a_flood_that_says_nothing_starves_nobody() {
    let connections =
        Limits { all: 128, of_one_address: 96, strangers: STRANGERS, silence: SILENCE };
    let face = TlsServer::with(Config { connections, ..Config::default() }).await;
    let server: SocketAddr = face.url.trim_start_matches("https://").parse().unwrap();
    // Somebody who was there before, and who is silent as well.
    let old = face.api("admin", Some("system:masters")).await;
    let pods = Target::all(&PODS, "");
    old.list(&pods, &ListOptions::default()).await.unwrap();

    let mut flood = Vec::new();
    for n in 0..10 * STRANGERS {
        // From the user's own address, too.
        let from = if n % 2 == 0 { "127.0.0.66" } else { "127.0.0.1" };
        flood.extend(silent(from, server).await);
        if n % STRANGERS == 0 {
            let asked = Instant::now();
            let new = face.api("admin", Some("system:masters")).await;
            new.list(&pods, &ListOptions::default()).await.unwrap();
            assert!(asked.elapsed() < SILENCE / 2, "{n} silent connections delay it");
        }
    }
    old.list(&pods, &ListOptions::default()).await.unwrap();

    // All of the flood ends by itself, and nothing was said to it.
    let ends = flood.iter_mut().map(|stream| async {
        let mut said = Vec::new();
        let _ = stream.read_to_end(&mut said).await;
        said.len()
    });
    let ended = tokio::time::timeout(SILENCE * 5, join_all(ends)).await.expect("all are closed");
    assert_eq!(ended.iter().sum::<usize>(), 0);
    assert!(ended.len() > 9 * STRANGERS);
    old.list(&pods, &ListOptions::default()).await.unwrap();
}

#[tokio::test]
async fn a_node_with_many_watches_has_streams_left_for_its_requests() {
    let face = TlsServer::with(Config::default()).await;
    let node = face.api("system:node:n1", Some("system:nodes")).await;
    let services = Target::all(&SERVICES, "kube-public");
    let requests = async {
        let mut watches = Vec::new();
        for _ in 0..1100 {
            watches.push(node.watch(&services, &Default::default()).await.unwrap());
        }
        node.list(&services, &ListOptions::default()).await.unwrap();
    };
    tokio::time::timeout(Duration::from_secs(60), requests).await.expect("no request waits");
}

/// Only a node gets more than 1,000 streams, so this client sees the limit of an earlier server.
#[tokio::test]
async fn a_pooled_client_writes_while_it_has_more_watches_than_a_connection_has_streams() {
    let face = TlsServer::with(Config::default()).await;
    let dialer = grpc::dialer(&face.endpoint("admin", Some("system:masters"))).unwrap();
    let api = GrpcApi::pooled(grpc::channel(dialer.clone()), dialer);
    face.server.pod("web").await;
    let pod = Target::one(&PODS, "default", "web");
    let requests = async {
        let options = WatchOptions::default();
        let watches = join_all((0..1300).map(|_| api.watch(&pod, &options))).await;
        let patch = Patch::Merge(r#"{"status": {"message": "written"}}"#.into());
        api.patch(&pod.clone().subresource("status"), patch, &Default::default()).await.unwrap();
        for watch in watches {
            let mut watch = watch.unwrap();
            assert_eq!(next(&mut watch).await, "ADDED web");
            assert_eq!(next(&mut watch).await, "MODIFIED web");
        }
    };
    tokio::time::timeout(Duration::from_secs(120), requests).await.expect("no request waits");
}

#[tokio::test]
async fn a_rest_watch_without_a_timeout_ends_after_30_to_60_minutes() {
    let face = TlsServer::with(Config::default()).await;
    let mut stream = over_http_1(&face).await;
    let begun = tokio::time::Instant::now();
    let request = "GET /api/v1/pods?watch=1 HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    stream.read_buf(&mut response).await.unwrap();
    assert!(response.starts_with(b"HTTP/1.1 200"));
    tokio::time::pause();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(3660);
    // Without a short timer, the clock would skip ahead while the socket is closing.
    while !response.ends_with(b"\r\n0\r\n\r\n") {
        let _ = tokio::time::timeout(Duration::from_secs(1), stream.read_buf(&mut response)).await;
        assert!(tokio::time::Instant::now() < deadline, "the watch is still open");
    }
    assert!(begun.elapsed() >= Duration::from_secs(1800), "{:?}", begun.elapsed());
}

/// Go's clients keep idle connections for 90 seconds. A write to one that the server has closed is lost.
#[tokio::test]
async fn an_idle_connection_of_http_1_stays_for_the_next_request() {
    let face = TlsServer::with(Config::default()).await;
    let mut stream = over_http_1(&face).await;
    for idle in [Duration::from_secs(90), Duration::ZERO] {
        stream.write_all(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n").await.unwrap();
        let mut answer = vec![0; 4096];
        let length = stream.read(&mut answer).await.unwrap();
        assert!(answer[..length].starts_with(b"HTTP/1.1 200 OK"), "{length} bytes");
        tokio::time::pause();
        tokio::time::advance(idle).await;
        tokio::time::resume();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn a_client_has_32_seconds_for_its_handshake() {
    let face = TlsServer::with(Config::default()).await;
    let begun = tokio::time::Instant::now();
    let mut slow = TcpStream::connect(face.url.trim_start_matches("https://")).await.unwrap();
    // The server accepts connections in order, so it now has the first one.
    over_http_1(&face).await;
    tokio::time::pause();
    // Without a short timer, the clock would skip ahead while the socket is closing.
    while tokio::time::timeout(Duration::from_secs(1), slow.read_u8()).await.is_err() {}
    assert!(begun.elapsed() >= Duration::from_secs(32), "{:?}", begun.elapsed());
}

#[tokio::test]
async fn a_web_socket_ends_when_its_certificate_is_revoked() {
    let face = TlsServer::with(Config::default()).await;
    let mut stream = over_http_1(&face).await;
    let asked = "GET /api/v1/pods?watch=1 HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\n\
                 Upgrade: websocket\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";
    stream.write_all(asked.as_bytes()).await.unwrap();
    let mut answer = vec![0; 4096];
    let length = stream.read(&mut answer).await.unwrap();
    assert!(answer[..length].starts_with(b"HTTP/1.1 101"), "{length} bytes");
    // An event shows that the connection has left HTTP.
    face.server.pod("seen").await;
    assert!(stream.read(&mut answer).await.unwrap() > 0);

    face.server.core.revoked().revoke("admin").await.unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(30), stream.read_to_end(&mut answer));
    ended.await.expect("the server hangs up").unwrap();
}

/// As the administrator.
async fn over_http_1(face: &TlsServer) -> TlsStream<TcpStream> {
    let server: SocketAddr = face.url.trim_start_matches("https://").parse().unwrap();
    let endpoint = face.endpoint("admin", Some("system:masters"));
    let identity = Identity { cert_pem: endpoint.cert_pem, key_pem: endpoint.key_pem };
    let tls = client_config(&endpoint.ca_pem, Some(&identity)).unwrap();
    let stream = TcpStream::connect(server).await.unwrap();
    let name = "127.0.0.1".try_into().unwrap();
    TlsConnector::from(Arc::new(tls)).connect(name, stream).await.unwrap()
}
