//! A kubelet on loopback whose pods are one in-memory HTTP server. It connects to no address.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use serde_json::json;
use skiff_apiserver::Config;
use skiff_kit::pki::{self, Ca, LEAF_LIFETIME};
use skiff_kit::tls::{ClientAuth, client_config, server_config};
use skiff_proto::grpc::api::PortForwardOutput;
use skiff_proto::grpc::node::node_port_forward_input::Input;
use skiff_proto::grpc::node::{NodePortForwardInput, NodeTraceRequest, NodeTraceResponse};
use skiff_proto::resource::{NODES, PODS};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_util::io::ReaderStream;
use tonic::Streaming;
use tonic::body::Body;
use tonic_prost::ProstCodec;

use crate::grpc::TlsServer;
use crate::support::one;

pub const POD_IP: &str = "192.0.2.7";

/// Responds to the requests for pods, and for the kubelet's own pages. For a trace, the body is
/// the JSON of its result.
pub type Handler = fn(&Request<Incoming>) -> Response<Full<Bytes>>;

/// Starts an API server that has the node `n1`, and the pod `web` on it.
pub async fn start(handler: Handler) -> TlsServer {
    let directory = tempfile::tempdir().unwrap();
    let ca = Ca::load_or_create(directory.path(), "kubelet").unwrap();
    let names = pki::Request {
        common_name: "system:node:n1".into(),
        ips: vec![[127, 0, 0, 1].into()],
        ..pki::Request::default()
    };
    let identity = ca.issue(&names, LEAF_LIFETIME).unwrap();
    let tls = server_config(&identity, &ca.cert_pem, ClientAuth::Optional).unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let stream = TokioIo::new(acceptor.accept(stream).await.unwrap());
            let service = service_fn(move |request| respond(request, handler));
            let http = http2::Builder::new(TokioExecutor::new());
            tokio::spawn(http.serve_connection(stream, service));
        }
    });

    let node_client = Some(client_config(&ca.cert_pem, None).unwrap());
    let tls = TlsServer::with(Config { node_client, ..Config::default() }).await;
    let node = json!({"metadata": {"name": "n1"}, "status": {
        "addresses": [{"type": "InternalIP", "address": "127.0.0.1"}],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}});
    tls.server.create(&NODES, "", node).await.unwrap();
    tls.server.pod("web").await;
    tls.server.bind("web", "n1").await.unwrap();
    let status = json!({"status": {"podIP": POD_IP, "podIPs": [{"ip": POD_IP}]}});
    tls.server.merge(&one(&PODS, "web").subresource("status"), status).await.unwrap();
    tls
}

async fn respond(
    request: Request<Incoming>,
    handler: Handler,
) -> Result<Response<Body>, Infallible> {
    if request.uri().path().ends_with("/Trace") {
        let json = handler(&request).into_body().collect().await?.to_bytes();
        let trace = tower::service_fn(move |_: tonic::Request<NodeTraceRequest>| {
            let response = tonic::Response::new(NodeTraceResponse { json: json.clone() });
            std::future::ready(Ok::<_, tonic::Status>(response))
        });
        let codec = ProstCodec::<NodeTraceResponse, NodeTraceRequest>::default();
        return Ok(tonic::server::Grpc::new(codec).unary(trace, request).await);
    }
    if !request.uri().path().ends_with("/PortForward") {
        return Ok(handler(&request).map(Body::new));
    }
    let forward = move |request: tonic::Request<Streaming<NodePortForwardInput>>| {
        let (near, far) = tokio::io::duplex(1 << 16);
        let (reader, mut writer) = tokio::io::split(near);
        let pod =
            service_fn(move |request| std::future::ready(Ok::<_, Infallible>(handler(&request))));
        tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(far), pod));
        tokio::spawn(async move {
            let mut messages = request.into_inner();
            while let Some(Ok(message)) = messages.next().await {
                if let Some(Input::Data(data)) = message.input {
                    let _ = writer.write_all(&data).await;
                }
            }
        });
        let output = ReaderStream::new(reader)
            .map(|data| Ok::<_, tonic::Status>(PortForwardOutput { data: data? }));
        std::future::ready(Ok::<_, tonic::Status>(tonic::Response::new(output)))
    };
    let codec = ProstCodec::<PortForwardOutput, NodePortForwardInput>::default();
    Ok(tonic::server::Grpc::new(codec).streaming(tower::service_fn(forward), request).await)
}
