//! What a front proxy does to long-lived connections.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use http::Response;
use hyper_util::rt::TokioIo;
use skiff_client::grpc::{Said, Server};
use skiff_client::rest::Rest;
use skiff_client::{Api, RestApi, Target, websocket};
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};
use skiff_kit::tls::{ClientAuth, server_config};
use tokio::io::AsyncReadExt;
use tokio::net::TcpListener;

async fn listen(scheme: &str) -> (TcpListener, Server) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("{scheme}://{}", listener.local_addr().expect("an address"));
    (listener, Server { url, ..Server::default() })
}

#[tokio::test]
async fn only_a_write_that_the_server_did_not_process_is_repeated() {
    let dir = tempfile::tempdir().expect("a directory");
    let ca = Ca::load_or_create(dir.path(), "ca").expect("a CA");
    let names = Request { ips: vec![[127, 0, 0, 1].into()], ..Request::default() };
    let identity = ca.issue(&names, LEAF_LIFETIME).expect("a certificate");
    let tls = server_config(&identity, &ca.cert_pem, ClientAuth::Optional).expect("TLS");
    let (listener, server) = listen("https").await;
    tokio::spawn(async move {
        let (stream, _) = listener.accept().await.expect("a client");
        let stream = tokio_rustls::TlsAcceptor::from(Arc::new(tls)).accept(stream).await;
        let mut connection = h2::server::handshake(stream.expect("TLS")).await.expect("HTTP/2");
        let mut resets = [h2::Reason::INTERNAL_ERROR, h2::Reason::REFUSED_STREAM].into_iter();
        while let Some(Ok((_request, mut respond))) = connection.accept().await {
            match resets.next() {
                Some(reason) => respond.send_reset(reason),
                None => drop(respond.send_response(Response::new(()), true)),
            }
        }
    });
    let server = Server { ca_pem: ca.cert_pem.clone(), ..server };
    let rest = Rest::new(&server, &Said::default()).expect("a client");
    rest.ask("POST", "/", "", "".into()).await.expect_err("it may have been processed");
    rest.ask("POST", "/", "", "".into()).await.expect("repeated");
}

#[tokio::test]
async fn a_stream_pings_only_while_it_waits_for_output() {
    let (listener, server) = listen("http").await;
    let accepted = tokio::spawn(async move {
        let service = hyper::service::service_fn(|request: http::Request<_>| {
            let accept = websocket::accept(request.headers()["sec-websocket-key"].as_bytes());
            let response = Response::builder().status(101).header("sec-websocket-accept", accept);
            std::future::ready(response.body(String::new()))
        });
        let io = TokioIo::new(listener.accept().await.expect("a client").0);
        let connection = hyper::server::conn::http1::Builder::new().serve_connection(io, service);
        connection.without_shutdown().await.expect("an upgrade").io.into_inner()
    });
    let api = RestApi::new(&server, &Said::default()).expect("a client");
    let pod = Target::one(&skiff_proto::resource::PODS, "default", "web");
    let mut output =
        api.port_forward(&pod, 80, Box::pin(futures_util::stream::empty())).await.expect("opens");
    let mut socket = accepted.await.expect("a socket");
    tokio::time::pause();
    tokio::time::timeout(Duration::from_secs(60), socket.read_u8()).await.expect_err("no ping yet");
    tokio::time::timeout(Duration::from_secs(6), output.next()).await.expect_err("no output");
    tokio::time::resume();
    let opcode = tokio::time::timeout(Duration::from_secs(30), socket.read_u8()).await;
    assert_eq!(opcode.expect("a frame").expect("a byte"), 0x89);
}
