//! The proxy subresource of a Service whose endpoint is a server of the test.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;
use skiff_apiserver::Config;
use skiff_client::grpc::Said;
use skiff_client::rest::Rest;
use skiff_proto::resource::{ENDPOINT_SLICES, ROLE_BINDINGS, ROLES, SERVICES};
use tokio::net::TcpListener;

use crate::aggregated::own_address;
use crate::grpc::TlsServer;
use crate::raw_http::{HOST, content, send};

const PROXY: &str = "/api/v1/namespaces/default/services/web:80/proxy";

async fn respond(request: Request<Incoming>) -> http::Result<Response<Full<Bytes>>> {
    let response = Response::builder().header("access-control-allow-origin", "*");
    let response = response.header("x-method", request.method().as_str());
    match request.uri().path() {
        "/moved" => {
            let location = format!("https://{HOST}/new?a=b");
            response.status(302).header("location", location).body(Full::default())
        }
        _ => response.header("content-type", "text/html").body(r#"<a href="/next">"#.into()),
    }
}

async fn start() -> TlsServer {
    let listener = TcpListener::bind((own_address(), 0)).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let http = hyper::server::conn::http1::Builder::new();
            tokio::spawn(http.serve_connection(TokioIo::new(stream), service_fn(respond)));
        }
    });
    let tls = TlsServer::with(Config::default()).await;
    let service = json!({"metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}]}});
    tls.server.create(&SERVICES, "default", service).await.unwrap();
    let slice = json!({
        "metadata": {"name": "web", "labels": {"kubernetes.io/service-name": "web"}},
        "addressType": "IPv4", "ports": [{"name": "", "port": address.port()}],
        "endpoints": [{"addresses": [address.ip()]}]});
    tls.server.create(&ENDPOINT_SLICES, "default", slice).await.unwrap();
    tls
}

#[tokio::test]
async fn forwards_methods_and_rewrites_links() {
    let server = start().await;
    for method in ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"] {
        let response = send(&server, method, &format!("{PROXY}/page"), &[], "").await;
        assert_eq!(response.headers()["x-method"], method);
        assert!(!response.headers().contains_key("access-control-allow-origin"));
        let page = format!(r#"<a href="{PROXY}/next">"#);
        assert_eq!(content(response).await, if method == "HEAD" { "" } else { &page });
    }
    let moved = send(&server, "GET", &format!("{PROXY}/moved"), &[], "").await;
    assert_eq!(moved.headers()["location"], format!("https://{HOST}{PROXY}/new?a=b"));
    assert_eq!(send(&server, "TRACE", PROXY, &[], "").await.status(), 405);
}

#[tokio::test]
async fn options_needs_a_rule_for_all_verbs() {
    let tls = start().await;
    for (user, verb, code) in [("reader", "get", 403), ("owner", "*", 200)] {
        let rules = json!([{"apiGroups": [""], "resources": ["services/proxy"], "verbs": [verb]}]);
        let role = json!({"metadata": {"name": user}, "rules": rules});
        tls.server.create(&ROLES, "default", role).await.unwrap();
        let binding = json!({"metadata": {"name": user},
            "roleRef": {"kind": "Role", "name": user}, "subjects": [{"kind": "User", "name": user}]});
        tls.server.create(&ROLE_BINDINGS, "default", binding).await.unwrap();
        let rest = Rest::new(&tls.endpoint(user, None), &Said::default()).unwrap();
        assert_eq!(rest.send("OPTIONS", PROXY, "", Bytes::new()).await.unwrap().code, code);
    }
}
