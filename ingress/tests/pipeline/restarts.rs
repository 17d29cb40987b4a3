//! One ingress takes over the sockets of another, which drains.

use std::sync::Arc;
use std::time::Duration;

use skiff_client::testing::FakeApi;
use skiff_handover::Ending;
use skiff_ingress::Config;
use skiff_test_support::wait::until;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::fixture::{Upstream, ask, inherit, parse, private_loopback, shared_listeners};

const DRAIN: Ending = Ending::Drain(Duration::from_secs(3600));
const GET: &str = "GET / HTTP/1.1\r\nHost: web.example\r\n\r\n";

/// For HTTP, HTTPS and the health checks.
type Ports = [(SocketAddr, Vec<socket2::Socket>); 3];

async fn start(api: &Arc<FakeApi>, ports: &Ports, workers: usize) -> Edge {
    Edge::configured(api.clone(), private_loopback(), |config| {
        ports.iter().for_each(|port| inherit(config, port));
        config.listen = vec![ports[0].0];
        config.tls.as_mut().expect("TLS").listen = vec![ports[1].0];
        (config.health, config.workers) = (Some(ports[2].0), workers);
    })
    .await
}

async fn connect(address: SocketAddr, first_bytes: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.expect("connects");
    stream.write_all(first_bytes.as_bytes()).await.expect("sends");
    stream
}

async fn rest(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut text = String::new();
    soon("the end of the connection", stream.read_to_string(&mut text)).await.expect("no reset");
    text
}

/// Sends requests on a connection until a response announces its end.
async fn until_closing(stream: &mut TcpStream) {
    until("a response that closes", async || {
        stream.write_all(GET.replace("GET", "HEAD").as_bytes()).await.expect("sends");
        let head = read_head(stream).await;
        assert!(head.starts_with("HTTP/1.1 200"), "{head:?}");
        head.contains("connection: close")
    })
    .await;
}

#[tokio::test]
async fn a_drain_serves_every_accepted_connection_with_current_routes() {
    let (api, ports) = (FakeApi::new(), [1; 3].map(shared_listeners));
    let (edge, pod) = (start(&api, &ports, 1).await, Upstream::saying("ok").await);
    expose(&edge, "web", "/", pod.addr, &[]).await;
    let (start_of_head, end_of_head) = GET.split_at(20);
    let (silent, half_sent) =
        (connect(edge.http, "").await, connect(edge.http, start_of_head).await);
    let (mut busy, mut idle) = (connect(edge.http, "").await, connect(edge.http, GET).await);
    let (before_tls, mut unused_http2) =
        (connect(edge.https, "").await, http2_client(&edge, HOST).await);
    // A socket's clients are accepted in order, so all of these are once the last ones are served.
    assert!(read_head(&mut idle).await.starts_with("HTTP/1.1 200"));

    edge.begin(DRAIN);
    until_closing(&mut busy).await;
    let (response, _) = unused_http2.send_request(request("GET", "/", &[]), true).expect("sends");
    assert_eq!(soon("HTTP/2", response).await.expect("a response").status(), 200);
    let config = skiff_kit::tls::client_config(&edge.cluster_ca_pem, None).expect("a client");
    let tls =
        TlsConnector::from(Arc::new(config)).connect(HOST.try_into().expect("a name"), before_tls);
    let mut tls = tls.await.expect("a handshake");
    tls.write_all(GET.as_bytes()).await.expect("sends");
    assert_eq!(parse(&rest(&mut tls).await).body, "ok");

    let mut for_successor = connect(edge.http, GET).await;
    let next_pod = Upstream::saying("next").await;
    api.remove(&resource::ENDPOINT_SLICES, "default", &format!("web-{}", pod.addr.port()));
    edge.service("web", "", &[next_pod.addr]);
    // This takes the idle timeout, which does not apply before a connection's first request.
    assert_eq!(rest(&mut idle).await, "ok");
    for (mut stream, unsent) in [(silent, GET), (half_sent, end_of_head)] {
        stream.write_all(unsent.as_bytes()).await.expect("sends");
        let response = parse(&rest(&mut stream).await);
        assert!(
            response.body == "next" && response.head.contains("connection: close"),
            "{response:?}"
        );
    }
    edge.stop().await;
    let successor = start(&api, &ports, 1).await;
    assert!(!read_head(&mut for_successor).await.contains("connection: close"));
    successor.stop().await;
}

#[tokio::test]
async fn upgraded_connections_and_streams_continue_until_the_limit() {
    let edge = Edge::start().await;
    let websocket = raw_upstream(|mut stream| async move {
        read_head(&mut stream).await;
        let head = "HTTP/1.1 101 \r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n";
        stream.write_all(head.as_bytes()).await.expect("responds");
        let (mut reader, mut writer) = stream.split();
        let _ = tokio::io::copy(&mut reader, &mut writer).await;
    });
    expose(&edge, "web", "/", websocket.await, &[]).await;
    let grpc = http2_pod(10, |mut request, mut responder| async move {
        let mut response = responder.send_response(Response::new(()), false).expect("responds");
        response.send_data(read_body(request.body_mut()).await.into(), true).expect("sends");
    });
    expose(&edge, "grpc", "/grpc", grpc.await, &[("backend-protocol", "GRPC")]).await;
    let upgrade = GET.replace("\r\n\r\n", "\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n");
    let (mut tunnel, mut client) =
        (connect(edge.http, &upgrade).await, http2_client(&edge, HOST).await);
    assert!(read_head(&mut tunnel).await.starts_with("HTTP/1.1 101"));
    let (response, mut body) =
        client.send_request(request("POST", "/grpc", &[]), false).expect("sends");
    let mut response = response.await.expect("a response");

    edge.begin(DRAIN);
    until("GOAWAY", async || client.clone().ready().await.is_err_and(|error| error.is_go_away()))
        .await;
    body.send_data("late".into(), true).expect("the stream is open");
    assert_eq!(read_body(response.body_mut()).await, b"late");
    tunnel.write_u8(7).await.expect("sends");
    assert_eq!(tunnel.read_u8().await.expect("an echo"), 7);
    drop(tunnel);
    let api = edge.api.clone();
    edge.stop().await;

    // Neither waits for the tunnel's own timeout of an hour.
    for ending in [Ending::Drain(Duration::from_millis(1)), Ending::Stop] {
        let edge = Edge::on(api.clone(), private_loopback(), Default::default()).await;
        let mut tunnel = connect(edge.http, &upgrade).await;
        assert!(read_head(&mut tunnel).await.starts_with("HTTP/1.1 101"));
        edge.begin(ending);
        edge.stop().await;
        assert_eq!(rest(&mut tunnel).await, "");
    }
}

#[tokio::test]
async fn no_request_fails_while_ingresses_with_different_numbers_of_workers_take_over() {
    let (api, ports) = (FakeApi::new(), [2; 3].map(shared_listeners));
    let (mut edge, pod) = (start(&api, &ports, 2).await, Upstream::saying("ok").await);
    expose(&edge, "web", "/", pod.addr, &[]).await;
    let (http, health, done) = (edge.http, edge.health, CancellationToken::new());
    let get = "GET /healthz HTTP/1.1\r\nHost: web.example\r\nConnection: close\r\n\r\n";
    let client = async |address| {
        while !done.is_cancelled() {
            assert_eq!(ask(address, get).await.body, "ok");
        }
    };
    let restarts = async {
        for workers in [1, 3, 2, 1] {
            edge.handover.retire();
            let successor = start(&api, &ports, workers).await;
            edge.begin(DRAIN);
            std::mem::replace(&mut edge, successor).stop().await;
            for _ in 0..20 {
                assert_eq!(ask(http, get).await.body, "ok");
            }
        }
        done.cancel();
    };
    tokio::join!(client(http), client(http), client(health), restarts);
    edge.stop().await;
}

#[tokio::test]
async fn no_client_is_served_before_the_gateways_are_known() {
    for is_inherited in [true, false] {
        start_with_slow_gateways(is_inherited).await;
    }
}

async fn start_with_slow_gateways(is_inherited: bool) {
    let (api, port, shutdown) = (FakeApi::new(), shared_listeners(1), CancellationToken::new());
    let address = if is_inherited { port.0 } else { (port.0.ip(), 0).into() };
    let config = Config { listen: vec![address], workers: 1, ..Config::default() };
    inherit(&config, &port);
    api.hold(Some(&resource::GATEWAYS));
    let (sender, mut ready) = tokio::sync::oneshot::channel();
    let on_ready = Box::new(move || sender.send(()).expect("the test waits"));
    let task = tokio::spawn(skiff_ingress::run(api.clone(), config, shutdown.clone(), on_ready));
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(600)).await;
    tokio::time::resume();
    assert!(ready.try_recv().is_err());
    api.hold(None);
    soon("ready", ready).await.expect("the ingress runs");
    shutdown.cancel();
    task.await.expect("no panic").expect("a clean end");
}

#[tokio::test]
async fn a_retired_ingress_follows_routes_and_writes_nothing() {
    let edge = Edge::start().await;
    edge.handover.retire();
    let pod = Upstream::saying("ok").await;
    expose(&edge, "web", "/", pod.addr, &[("limit-rps", "many")]).await;
    assert_eq!(edge.get(false, HOST, "/", "").await.body, "ok");
    let api = edge.api.clone();
    edge.stop().await;
    assert_eq!(api.calls("patch status", &resource::INGRESSES), 0);
    assert_eq!(api.count(&resource::EVENTS), 0);
}
