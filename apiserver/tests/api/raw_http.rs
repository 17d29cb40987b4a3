//! HTTP/1.1 requests as the administrator, with any headers.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use skiff_client::grpc::dialer_speaking;

use crate::grpc::TlsServer;

pub const HOST: &str = "cluster.example.com";

pub async fn send(
    server: &TlsServer,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: impl Into<Bytes>,
) -> Response<Incoming> {
    let dialer = dialer_speaking("http/1.1", &server.endpoint("admin", Some("system:masters")));
    let stream = dialer.unwrap().dial().await.unwrap().into_inner();
    let mut request = Request::builder().method(method).uri(path).header("host", HOST);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Full::new(body.into())).unwrap();
    skiff_kit::http::connect(stream).await.unwrap().send_request(request).await.unwrap()
}

pub async fn content(response: Response<Incoming>) -> Bytes {
    response.into_body().collect().await.unwrap().to_bytes()
}
