//! The WebSocket handshake of the log subresource.

use hyper_util::rt::TokioIo;
use skiff_apiserver::Config;
use tokio::io::AsyncReadExt;

use crate::grpc::TlsServer;
use crate::raw_http::send;

#[tokio::test]
async fn logs_negotiate_a_subprotocol() {
    let tls = TlsServer::with(Config::default()).await;
    // A pod without a node has an empty log.
    tls.server.pod("web").await;
    let open = async |pod: &str, protocol: Option<&str>| {
        let key = ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ==");
        let mut headers = vec![("connection", "Upgrade"), ("upgrade", "websocket"), key];
        headers.extend(protocol.map(|name| ("sec-websocket-protocol", name)));
        send(&tls, "GET", &format!("/api/v1/namespaces/default/pods/{pod}/log"), &headers, "").await
    };
    const BINARY_FRAME: u8 = 0x82;
    const TEXT_FRAME: u8 = 0x81;
    const CLOSE_FRAME: u8 = 0x88;
    for (protocol, first) in [
        (None, BINARY_FRAME),
        (Some("binary.k8s.io"), BINARY_FRAME),
        (Some("base64.binary.k8s.io"), TEXT_FRAME),
    ] {
        let response = open("web", protocol).await;
        let chosen = response.headers().get("sec-websocket-protocol");
        assert_eq!(chosen.map(|name| name.to_str().unwrap()), protocol);
        let mut socket = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
        let mut frames = [0; 3];
        socket.read_exact(&mut frames).await.unwrap();
        assert_eq!(frames, [first, 0, CLOSE_FRAME]);
    }
    assert_eq!(open("web", Some("other")).await.status(), 403);
    assert_eq!(open("missing", None).await.status(), 404);
}
