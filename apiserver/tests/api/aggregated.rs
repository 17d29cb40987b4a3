//! Groups that another server has: a real one, behind a Service, that asks for a certificate.

use std::convert::Infallible;
use std::net::{IpAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt;
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use serde_json::json;
use skiff_apiserver::{Config, join};
use skiff_client::grpc::Said;
use skiff_client::{Api, ListOptions, RestApi, Target, WatchEvent, WatchOptions, WriteOptions};
use skiff_kit::pki::{Ca, LEAF_LIFETIME, Request};
use skiff_kit::tls::{ClientAuth, server_config};
use skiff_proto::Resource;
use skiff_proto::resource::{API_SERVICES, CUSTOM_RESOURCE_DEFINITIONS, ENDPOINT_SLICES, SERVICES};
use tokio::net::{TcpListener, TcpSocket};
use tokio_rustls::TlsAcceptor;

use crate::custom::{certs, define, until};
use crate::grpc::TlsServer;
use crate::proxy::UPGRADE;
use crate::raw_http::{content, send};
use crate::support::{Server, value};

const THINGS: Resource = Resource::new("lab.example.com", "v1", "things");

/// An address of this machine that others reach, too: endpoints have no others. Nothing is sent.
pub fn own_address() -> IpAddr {
    let socket = UdpSocket::bind("0.0.0.0:0").unwrap();
    socket.connect("198.51.100.1:9").expect("a machine with a route");
    socket.local_addr().unwrap().ip()
}

/// Tells one kind, and of each object who has asked for it.
async fn answer(
    request: hyper::Request<Incoming>,
) -> Result<hyper::Response<Full<Bytes>>, Infallible> {
    if let Some(code) = request.headers().get("x-status") {
        let mut response = hyper::Response::builder().status(code.as_bytes());
        if let Some(location) = request.headers().get("x-location") {
            response = response.header("location", location);
        }
        return Ok(response.body(Full::default()).unwrap());
    }
    let said = |name: &str| {
        let all = request.headers().get_all(name).iter();
        all.filter_map(|value| value.to_str().ok()).collect::<Vec<_>>().join(" ")
    };
    let thing = |name: &str| {
        json!({"apiVersion": "lab.example.com/v1", "kind": "Thing", "metadata": {"name": name},
            "user": said("x-remote-user"), "groups": said("x-remote-group"),
            "asked": format!("{} {}", request.method(), request.uri())})
    };
    let told = match request.uri().path() {
        "/apis/lab.example.com/v1" => json!({
            "kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "lab.example.com/v1",
            "resources": [{"name": "things", "singularName": "thing", "namespaced": false,
                "kind": "Thing", "verbs": ["get", "list", "create"]}]}),
        "/apis/lab.example.com/v1/things" if request.method() == "GET" => {
            json!({"apiVersion": "lab.example.com/v1", "kind": "ThingList",
                "metadata": {"resourceVersion": "7"}, "items": [thing("a"), thing("b")]})
        }
        "/openapi/v3" => json!({"paths": {"apis/lab.example.com/v1": {}, "apis/other/v1": {}}}),
        path if path.ends_with("/requests") => json!({"metadata": {}, "items": [thing("a")]}),
        path => thing(path.rsplit('/').next().unwrap()),
    };
    Ok(hyper::Response::new(Full::new(Bytes::from(told.to_string()))))
}

/// Serves until the test ends, on the port that it returns.
async fn backend(ca: &Ca) -> u16 {
    let names = Request { dns_names: vec!["lab.default.svc".into()], ..Request::default() };
    let identity = ca.issue(&names, LEAF_LIFETIME).unwrap();
    let mut tls = server_config(&identity, &ca.cert_pem, ClientAuth::Required).unwrap();
    tls.alpn_protocols.clear();
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind("0.0.0.0:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                let Ok(stream) = acceptor.accept(stream).await else { return };
                let served = hyper::server::conn::http1::Builder::new();
                let _ = served.serve_connection(TokioIo::new(stream), service_fn(answer)).await;
            });
        }
    });
    port
}

/// A version of a group, the Service that it names, and where that leads to.
async fn register(face: &TlsServer, name: &str, port: u16, ca: &Ca) {
    use base64::Engine as _;
    let server = &face.server;
    let ports = json!([{"name": "https", "port": 443}]);
    let service = json!({"metadata": {"name": name}, "spec": {"ports": ports}});
    server.create(&SERVICES, "default", service).await.unwrap();
    let slice = json!({
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4", "ports": [{"name": "https", "port": port}],
        "endpoints": [{"addresses": [own_address()]}]});
    server.create(&ENDPOINT_SLICES, "default", slice).await.unwrap();
    let bundle = base64::engine::general_purpose::STANDARD.encode(&ca.cert_pem);
    let registered = json!({
        "metadata": {"name": format!("v1.{name}.example.com")},
        "spec": {"group": format!("{name}.example.com"), "version": "v1", "caBundle": bundle,
            "groupPriorityMinimum": 100, "versionPriority": 10,
            "service": {"name": name, "namespace": "default"}}});
    server.create(&API_SERVICES, "", registered).await.unwrap();
}

async fn set_available(face: &TlsServer, name: &str, status: &str) {
    let target = Target::one(&API_SERVICES, "", &format!("v1.{name}.example.com"));
    let patch = json!({"status": {"conditions": [{"type": "Available", "status": status}]}});
    face.server.merge(&target.subresource("status"), patch).await.unwrap();
    // Forwarding reads the APIService from the watch cache.
    face.server.core.ready().await.unwrap();
}

async fn face(ca: Arc<Ca>) -> TlsServer {
    let join = join::Config {
        has_initial_tokens: tokio::sync::watch::channel(true).1,
        virtual_ip: tokio::sync::watch::channel(Default::default()).1,
        ca: tokio::sync::watch::channel(ca).1,
        lifetime: LEAF_LIFETIME,
        settings: Default::default(),
        reserved: Default::default(),
        servers: None,
        authorities: None,
    };
    TlsServer::with(Config { join: Some(Arc::new(join)), ..Config::default() }).await
}

#[tokio::test]
async fn groups_of_another_server_are_asked_there() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Arc::new(Ca::load_or_create(dir.path(), "others").unwrap());
    let face = face(ca.clone()).await;
    register(&face, "lab", backend(&ca).await, &ca).await;
    let as_user =
        |user: &str, group| RestApi::new(&face.endpoint(user, group), &Said::default()).unwrap();
    let api = as_user("jane", Some("system:masters"));

    let thing = Target::one(&THINGS, "", "a");
    assert_eq!(api.get(&thing).await.unwrap_err().code, 503);
    set_available(&face, "lab", "False").await;
    assert_eq!(api.get(&thing).await.unwrap_err().code, 503);
    set_available(&face, "lab", "True").await;
    let told = value(&api.get(&thing).await.unwrap());
    assert_eq!(told["user"], "jane");
    assert_eq!(told["groups"], "system:masters system:authenticated");
    let all = Target::all(&THINGS, "");
    let list = api.list(&all, &ListOptions::default()).await.unwrap();
    assert_eq!((list.items.len(), &*list.resource_version), (2, "7"));
    let json = Bytes::from_static(br#"{"metadata": {"name": "c"}}"#);
    let made = api.create(&all, json, &WriteOptions::default()).await.unwrap();
    let asked = value(&made.object)["asked"].clone();
    assert!(asked.as_str().unwrap().starts_with("POST /apis/lab.example.com/v1/things"), "{asked}");
    // The cluster's own parts read them over gRPC.
    let grpc = face.api("hpa", Some("system:masters")).await;
    assert_eq!(value(&grpc.get(&thing).await.unwrap())["user"], "hpa");
    assert_eq!(grpc.list(&all, &ListOptions::default()).await.unwrap().items.len(), 2);
    let below = Target::one(&THINGS, "", "*").subresource("requests");
    let list = grpc.list(&below, &ListOptions::default()).await.unwrap();
    let asked = "GET /apis/lab.example.com/v1/things/*/requests";
    assert_eq!((value(&list.items[0])["asked"].clone(), list.items.len()), (json!(asked), 1));

    let refused = as_user("nobody", None).get(&thing).await.unwrap_err();
    assert_eq!(refused.code, 403, "{refused}");
    let why = r#"things.lab.example.com "a" is forbidden: User "nobody" cannot get resource "things" in API group "lab.example.com" at the cluster scope"#;
    assert_eq!(refused.message, why);
}

#[tokio::test]
async fn openapi_v3_includes_registered_aggregated_apis() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Arc::new(Ca::load_or_create(dir.path(), "others").unwrap());
    let face = face(ca.clone()).await;
    register(&face, "lab", backend(&ca).await, &ca).await;
    set_available(&face, "lab", "True").await;
    let get = async |path: &str| -> serde_json::Value {
        serde_json::from_slice(&content(send(&face, "GET", path, &[], "").await).await).unwrap()
    };
    let index = get("/openapi/v3").await;
    let url = index["paths"]["apis/lab.example.com/v1"]["serverRelativeURL"].as_str().unwrap();
    assert_eq!(get(url).await["asked"], "GET /openapi/v3/apis/lab.example.com/v1");
    assert!(index["paths"]["apis/other/v1"].is_null());
    assert_eq!(get("/openapi/v3/apis/other/v1").await["code"], 404);
}

/// As kubectl asks before all else.
#[tokio::test]
async fn a_server_that_says_nothing_hides_no_other_group() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Arc::new(Ca::load_or_create(dir.path(), "others").unwrap());
    let face = face(ca.clone()).await;
    register(&face, "lab", backend(&ca).await, &ca).await;
    let silent = TcpListener::bind("0.0.0.0:0").await.unwrap();
    register(&face, "silent", silent.local_addr().unwrap().port(), &ca).await;
    // Bound but not listening: connections are refused, and no other test can get the port.
    let unused = TcpSocket::new_v4().unwrap();
    unused.bind(([0, 0, 0, 0], 0).into()).unwrap();
    register(&face, "closed", unused.local_addr().unwrap().port(), &ca).await;
    let api = RestApi::new(&face.endpoint("jane", Some("system:masters")), &Said::default());
    let api = api.unwrap();

    let found = api.discover().await.unwrap();
    let of = |group: &str| found.iter().filter(|kind| kind.resource.group == group).count();
    assert_eq!((of("lab.example.com"), of("silent.example.com"), of("apps") > 3), (1, 0, true));
    // Once the controller has said that they are gone, nobody waits for them.
    for name in ["silent", "closed"] {
        set_available(&face, name, "False").await;
    }
    let began = Instant::now();
    api.discover().await.unwrap();
    // Waiting for the silent server would take its whole timeout of five seconds.
    assert!(began.elapsed() < Duration::from_secs(5), "{:?}", began.elapsed());
    set_available(&face, "closed", "True").await;
    let closed = Target::one(&Resource::new("closed.example.com", "v1", "things"), "", "a");
    let refused = api.get(&closed).await.unwrap_err();
    assert_eq!((refused.code, &*refused.reason), (503, "ServiceUnavailable"), "{refused}");
}

/// As `kubectl get apiservices` shows them.
#[tokio::test]
async fn groups_of_this_server_are_told_with_them() {
    let server = Server::start().await;
    let managed = "kube-aggregator.kubernetes.io/automanaged";
    let apps = until(&server, &Target::one(&API_SERVICES, "", "v1.apps"), |_| true).await;
    assert_eq!(apps["metadata"]["labels"][managed], "onstart");

    define(&server, certs()).await;
    let target = Target::one(&API_SERVICES, "", "v1.certs.example.com");
    let custom = until(&server, &target, |_| true).await;
    assert_eq!(custom["metadata"]["labels"][managed], "true");
    let spec = json!({"group": "certs.example.com", "version": "v1",
        "groupPriorityMinimum": 1000, "versionPriority": 100});
    assert_eq!(custom["spec"], spec);
    server.delete(&target).await.unwrap();
    let uid = &custom["metadata"]["uid"];
    until(&server, &target, |again| again["metadata"]["uid"] != *uid).await;

    let mut events = server.api.watch(&target, &WatchOptions::default()).await.unwrap();
    let name = "certificates.certs.example.com";
    server.delete(&Target::one(&CUSTOM_RESOURCE_DEFINITIONS, "", name)).await.unwrap();
    let gone = async { while !matches!(events.next().await, Some(Ok(WatchEvent::Deleted(_)))) {} };
    tokio::time::timeout(Duration::from_secs(60), gone).await.expect("it goes with its kind");
}

#[tokio::test]
async fn a_redirect_from_an_aggregated_server_becomes_bad_gateway() {
    let dir = tempfile::tempdir().unwrap();
    let ca = Arc::new(Ca::load_or_create(dir.path(), "others").unwrap());
    let tls = face(ca.clone()).await;
    register(&tls, "lab", backend(&ca).await, &ca).await;
    set_available(&tls, "lab", "True").await;
    let elsewhere = ("x-location", "https://elsewhere.invalid/");
    for path in ["/apis/lab.example.com/v1/things", "/apis/lab.example.com/v1"] {
        for code in ["300", "301", "302", "303", "304", "307", "308"] {
            let response = send(&tls, "GET", path, &[("x-status", code), elsewhere], "").await;
            assert_eq!(response.status(), 502, "{path}: {code}");
            assert!(!response.headers().contains_key("location"));
            let expected = "the backend attempted to redirect this request, which is not permitted";
            assert_eq!(content(response).await, expected);
            let without_location = send(&tls, "GET", path, &[("x-status", code)], "").await;
            assert_eq!(without_location.status().as_str(), code);
        }
        let created = send(&tls, "GET", path, &[("x-status", "201"), elsewhere], "").await;
        assert_eq!(created.status(), 201);
        for (code, expected) in [("302", 503), ("200", 503), ("403", 403)] {
            let headers = [UPGRADE, &[("x-status", code), elsewhere][..]].concat();
            assert_eq!(send(&tls, "GET", path, &headers, "").await.status(), expected, "{code}");
        }
    }
}

#[tokio::test]
async fn a_group_prefers_the_best_version_of_all_its_crds_or_api_services() {
    let tls = TlsServer::with(Config::default()).await;
    for (plural, kind, version) in [("ants", "Ant", "v1beta1"), ("bees", "Bee", "v1")] {
        let definition = json!({"metadata": {"name": format!("{plural}.crd.test")}, "spec": {
            "group": "crd.test", "scope": "Cluster", "names": {"plural": plural, "kind": kind},
            "versions": [{"name": version, "served": true, "storage": true,
                "schema": {"openAPIV3Schema": {"type": "object"}}}]}});
        define(&tls.server, definition).await;
    }
    for (version, group_priority, priority) in [("v1", 9, 5), ("v2", 9, 5), ("v3beta1", 1, 6)] {
        let service = json!({"metadata": {"name": format!("{version}.other.test")}, "spec": {
            "group": "other.test", "version": version, "insecureSkipTLSVerify": true,
            "groupPriorityMinimum": group_priority, "versionPriority": priority,
            "service": {"name": "absent", "namespace": "default"}}});
        tls.server.create(&API_SERVICES, "", service).await.unwrap();
    }
    for (name, expected) in [("crd", &["v1", "v1beta1"][..]), ("other", &["v3beta1", "v2", "v1"])] {
        let json = content(send(&tls, "GET", &format!("/apis/{name}.test"), &[], "").await).await;
        let group: serde_json::Value = serde_json::from_slice(&json).unwrap();
        let versions = group["versions"].as_array().unwrap().iter();
        let versions: Vec<_> = versions.filter_map(|one| one["version"].as_str()).collect();
        assert_eq!(versions, expected);
        assert_eq!(group["preferredVersion"]["version"], expected[0]);
    }
}
