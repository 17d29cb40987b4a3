//! Exec and port-forward as client libraries request them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Response;
use hyper_util::rt::TokioIo;
use skiff_client::upgraded::{self, Wire};
use skiff_client::websocket::Speaker;

use crate::mock_kubelet;
use crate::proxy::UPGRADE;
use crate::raw_http::{content, send};

const POD: &str = "/api/v1/namespaces/default/pods/web";

#[tokio::test]
async fn port_forward_works_in_each_channel_protocol() {
    let tls = mock_kubelet::start(|_| Response::new("hello".into())).await;
    for protocol in [None, Some("v4.channel.k8s.io"), Some("v4.base64.channel.k8s.io")] {
        let mut headers = [UPGRADE, &[("sec-websocket-key", "AAAAAAAAAAAAAAAAAAAAAA==")]].concat();
        headers.extend(protocol.map(|name| ("sec-websocket-protocol", name)));
        let path = format!("{POD}/portforward?ports=1,2,3,4,5,80");
        let response = send(&tls, "GET", &path, &headers, "").await;
        assert_eq!(response.status(), 101, "{protocol:?}");
        let io = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
        let (sender, mut receiver) = upgraded::open(io, Wire::WebSocket(Speaker::Client));
        // The sixth port has channel 10, which is the character after `9` in base64.
        let message = |data: &[u8]| match protocol.is_some_and(|name| name.contains("base64")) {
            true => format!(":{}", STANDARD.encode(data)).into_bytes(),
            false => [&[10], data].concat(),
        };
        sender.send(&[&message(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")]).await.unwrap();
        let mut received = Vec::new();
        while received.len() < 13 {
            received.push(receiver.next().await.unwrap().unwrap().data);
        }
        assert_eq!(received[10], message(&[80, 0]), "{protocol:?}");
        assert!(received[12].starts_with(&message(b"HTTP/1.1 200")), "{received:?}");
    }
}

#[tokio::test]
async fn exec_reads_the_booleans_of_python() {
    let tls = mock_kubelet::start(|_| Response::default()).await;
    let path = format!("{POD}/exec?command=ls&stdin=False&stdout=False&stderr=False");
    let status = content(send(&tls, "GET", &path, UPGRADE, "").await).await;
    assert!(String::from_utf8_lossy(&status).contains("at least 1 of stdin, stdout, stderr"));
}
