//! The phases of a request, over each protocol.

mod connections;
mod protocols;
mod responses;
mod restarts;
mod restrictions;
mod retries;

use std::net::SocketAddr;

use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use h2::server::SendResponse;
use http::{Request, Response};
use serde_json::{Map, Value, json};
use skiff_proto::resource;
use skiff_test_support::wait::until;
use tokio::io::AsyncWriteExt;

use crate::fixture::{PATIENCE, raw_upstream, read_head};
use crate::tls::edge::Edge;

const HOST: &str = "web.example";
const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";

/// Routes a path of `HOST` to a pod, and waits until that is in effect. An annotation without a
/// prefix gets that of ingress-nginx.
async fn expose(
    edge: &Edge,
    name: &str,
    path: &str,
    pod: SocketAddr,
    annotations: &[(&str, &str)],
) {
    let prefixed = annotations.iter().map(|(key, value)| {
        let prefix = if key.contains('/') { "" } else { "nginx.ingress.kubernetes.io/" };
        (format!("{prefix}{key}"), json!(value))
    });
    edge.service(name, "", &[pod]);
    edge.ingress(name, &[HOST], path, json!([]), prefixed.collect::<Map<_, _>>().into());
    // Each kind's changes arrive in order, so the objects above are known once these are.
    let marker = format!("{name}-marker");
    edge.service(&marker, "", &[scripted(|_| OK.into()).await]);
    edge.ingress(&marker, &[&marker], "/", json!([]), json!({}));
    until(&marker, async || edge.get(false, &marker, "/", "").await.status == 200).await;
}

/// An ingress with these global settings.
async fn edge_with(settings: Value) -> Edge {
    let api = skiff_client::testing::FakeApi::new();
    let metadata = json!({"namespace": "kube-system", "name": "skiff-ingress"});
    api.put(
        &resource::CONFIG_MAPS,
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": settings}),
    );
    Edge::on(api, ([127, 0, 0, 1], 0).into(), Default::default()).await
}

/// A pod that maps each request head to the bytes of its response. It closes after an empty one.
async fn scripted(respond: impl Fn(&str) -> String + Clone + Send + 'static) -> SocketAddr {
    raw_upstream(move |mut stream| {
        let respond = respond.clone();
        async move {
            loop {
                let head = read_head(&mut stream).await;
                let response = if head.is_empty() { head } else { respond(&head) };
                if response.is_empty() || stream.write_all(response.as_bytes()).await.is_err() {
                    return;
                }
            }
        }
    })
    .await
}

/// A pod that responds with the exact head of the request.
async fn echo() -> SocketAddr {
    scripted(|head| format!("HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{head}", head.len()))
        .await
}

/// An HTTP/2 pod that allows `max_streams` on each connection.
async fn http2_pod<F>(
    max_streams: u32,
    respond: fn(Request<RecvStream>, SendResponse<Bytes>) -> F,
) -> SocketAddr
where
    F: Future<Output = ()> + Send + 'static,
{
    raw_upstream(move |stream| async move {
        let handshake =
            h2::server::Builder::new().max_concurrent_streams(max_streams).handshake(stream);
        let Ok(mut connection) = handshake.await else { return };
        while let Some(Ok((request, responder))) = connection.accept().await {
            tokio::spawn(respond(request, responder));
        }
    })
    .await
}

async fn http2_client(edge: &Edge, name: &str) -> SendRequest<Bytes> {
    let stream = edge.connect(name, &edge.cluster_ca_pem, "h2").await.expect("connects");
    stream.get_ref().0.set_nodelay(true).expect("a TCP socket");
    let (sender, connection) = h2::client::handshake(stream).await.expect("HTTP/2");
    tokio::spawn(connection);
    sender
}

fn request(method: &str, path: &str, headers: &[(&str, &str)]) -> Request<()> {
    let builder = Request::builder().method(method).uri(format!("https://{HOST}{path}"));
    let builder =
        headers.iter().fold(builder, |builder, (name, value)| builder.header(*name, *value));
    builder.body(()).expect("a request")
}

async fn soon<T>(what: &str, work: impl Future<Output = T>) -> T {
    tokio::time::timeout(PATIENCE, work).await.unwrap_or_else(|_| panic!("timed out: {what}"))
}

async fn read_body(stream: &mut RecvStream) -> Vec<u8> {
    let mut body = Vec::new();
    while let Some(data) = soon("the body", stream.data()).await {
        let data = data.expect("the stream is not reset");
        stream.flow_control().release_capacity(data.len()).expect("releases");
        body.extend(data);
    }
    body
}

async fn fetch(client: &SendRequest<Bytes>, request: Request<()>) -> Response<Vec<u8>> {
    let (response, _) = client.clone().send_request(request, true).expect("sends");
    let (head, mut body) = soon("the response", response).await.expect("a response").into_parts();
    Response::from_parts(head, read_body(&mut body).await)
}
