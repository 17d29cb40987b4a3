//! The whole ingress against an API: class, routes, status.

use serde_json::{Value, json};
use skiff_client::testing::FakeApi;
use skiff_ingress::{Config, Server, run, run_on};
use skiff_proto::resource;
use skiff_test_support::wait::until;
use tokio_util::sync::CancellationToken;

use crate::fixture::*;

fn named(name: &str, kind: &str, more: Value) -> Value {
    let mut value = json!({
        "apiVersion": "v1", "kind": kind, "metadata": {"namespace": "default", "name": name},
    });
    for (key, part) in more.as_object().expect("an object") {
        value[key] = part.clone();
    }
    value
}

fn slice(endpoints: &[std::net::SocketAddr]) -> Value {
    let port = endpoints.first().map_or(1, |addr| addr.port());
    let endpoints: Vec<Value> =
        endpoints.iter().map(|addr| json!({"addresses": [addr.ip()]})).collect();
    let mut slice = named(
        "web-1",
        "EndpointSlice",
        json!({
            "addressType": "IPv4", "ports": [{"port": port}], "endpoints": endpoints,
        }),
    );
    slice["metadata"]["labels"] = json!({"kubernetes.io/service-name": "web"});
    slice
}

#[tokio::test]
async fn objects_become_routes_and_the_status_tells_the_address() {
    let api = FakeApi::new();
    let shutdown = CancellationToken::new();
    let config = Config {
        listen: vec!["127.0.0.1:0".parse().expect("an address")],
        node_addresses: vec!["192.0.2.1".parse().expect("an address")],
        workers: 1,
        special_endpoints: true,
        ..Config::default()
    };
    let server = Server::bind(&config).expect("a free port");
    let addr = server.local_addrs()[0];
    let (sender, ready) = tokio::sync::oneshot::channel();
    let on_ready = Box::new(move || sender.send(()).expect("the test waits"));
    let task = tokio::spawn(run_on(server, api.clone(), config, shutdown.clone(), on_ready));
    ready.await.expect("becomes ready");

    let class = || api.value(&resource::INGRESS_CLASSES, "", "skiff");
    until("a class", async || !class().is_null()).await;
    let class = class();
    assert_eq!(class["spec"]["controller"], "skiff.dev/ingress");
    let default = &class["metadata"]["annotations"]["ingressclass.kubernetes.io/is-default-class"];
    assert_eq!(default, "true");

    let get = async || {
        let request = "GET / HTTP/1.1\r\nHost: web.example\r\nConnection: close\r\n\r\n";
        let answer = ask(addr, request).await;
        (answer.status, answer.body.trim_end().to_owned())
    };
    assert_eq!(get().await.0, 404);
    let rules = json!({"spec": {"rules": [{"host": "web.example", "http": {"paths": [
        {"path": "/", "pathType": "Prefix", "backend":
            {"service": {"name": "web", "port": {"number": 80}}}},
    ]}}]}});
    api.put(&resource::INGRESSES, named("web", "Ingress", rules));
    let missing = "Service default/web does not exist";
    until("503", async || get().await == (503, missing.to_owned())).await;
    let ports = json!({"spec": {"ports": [{"port": 80}]}});
    api.put(&resource::SERVICES, named("web", "Service", ports));
    let (blue, green) = (Upstream::saying("blue").await, Upstream::saying("green").await);
    api.put(&resource::ENDPOINT_SLICES, slice(&[blue.addr]));
    until("blue", async || get().await == (200, "blue".to_owned())).await;
    api.put(&resource::ENDPOINT_SLICES, slice(&[green.addr]));
    until("green", async || get().await == (200, "green".to_owned())).await;

    let written = || api.value(&resource::INGRESSES, "default", "web")["status"].clone();
    let told = json!({"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}});
    until("the address is told", async || written() == told).await;
    assert_eq!(api.calls("patch status", &resource::INGRESSES), 1, "what is told is told once");
    shutdown.cancel();
    task.await.expect("does not panic").expect("ends well");
}

/// What an endpoint by hand could reach on the node itself.
#[tokio::test]
async fn nothing_is_sent_to_the_nodes_own_loopback() {
    let api = FakeApi::new();
    let shutdown = CancellationToken::new();
    let listen = vec!["127.0.0.1:0".parse().expect("an address")];
    let config = Config { listen, workers: 1, ..Config::default() };
    let server = Server::bind(&config).expect("a free port");
    let addr = server.local_addrs()[0];
    let secret = Upstream::saying("the node's own").await;
    api.put(&resource::ENDPOINT_SLICES, slice(&[secret.addr]));
    let ports = json!({"spec": {"ports": [{"port": 80}]}});
    api.put(&resource::SERVICES, named("web", "Service", ports));
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    let class = json!({"spec": {"ingressClassName": "skiff", "defaultBackend": backend}});
    api.put(&resource::INGRESSES, named("web", "Ingress", class));
    let task = tokio::spawn(run_on(server, api.clone(), config, shutdown.clone(), Box::new(|| ())));
    let get = async || {
        let request = "GET / HTTP/1.1\r\nHost: web.example\r\nConnection: close\r\n\r\n";
        let answer = ask(addr, request).await;
        (answer.status, answer.body.trim_end().to_owned())
    };
    let nobody = "Service default/web has no ready endpoints";
    until("503", async || get().await == (503, nobody.to_owned())).await;
    assert_eq!(secret.connections(), 0);
    shutdown.cancel();
    task.await.expect("does not panic").expect("ends well");
}

#[tokio::test]
async fn a_port_of_another_program_is_waited_for() {
    let other = std::net::TcpListener::bind(private_loopback()).expect("a free port");
    let addr = other.local_addr().expect("it listens");
    let config = Config { listen: vec![addr], workers: 1, ..Config::default() };
    let mut problem = config.problem.subscribe();
    let shutdown = CancellationToken::new();
    let (sender, mut ready) = tokio::sync::oneshot::channel();
    let on_ready = Box::new(move || sender.send(()).expect("the test waits"));
    let ingress = tokio::spawn(run(FakeApi::new(), config, shutdown.clone(), on_ready));
    problem.changed().await.expect("the ingress runs");
    assert!(problem.borrow().as_ref().is_some_and(|why| why.contains("another program is using")));
    assert!(!ingress.is_finished() && ready.try_recv().is_err());
    drop(other);
    tokio::time::timeout(PATIENCE, ready).await.expect("in time").expect("the port is taken");
    assert_eq!(*problem.borrow(), None);
    shutdown.cancel();
    ingress.await.expect("no panic").expect("a clean end");
}

#[tokio::test]
async fn only_the_holder_of_the_lease_writes_statuses() {
    let api = FakeApi::new();
    let start = async |address: &str| {
        let config = Config {
            listen: vec![private_loopback()],
            node_addresses: vec![address.parse().expect("an address")],
            election: Some(skiff_client::election::Config::new("skiff-ingress", address)),
            workers: 1,
            ..Config::default()
        };
        let (stop, (sender, ready)) = (CancellationToken::new(), tokio::sync::oneshot::channel());
        let on_ready = Box::new(move || sender.send(()).expect("the test waits"));
        let task = tokio::spawn(run(api.clone(), config, stop.clone(), on_ready));
        ready.await.expect("becomes ready");
        async move || {
            stop.cancel();
            task.await.expect("no panic").expect("a clean end");
        }
    };
    let shows = async |name: &str, address: &str| {
        let status = || api.value(&resource::INGRESSES, "default", name)["status"].to_string();
        until(address, async || status().contains(address)).await;
    };
    let mut stops = Vec::new();
    for (name, address) in [("a", "192.0.2.1"), ("b", "192.0.2.2")] {
        stops.push(start(address).await);
        api.put(&resource::INGRESSES, named(name, "Ingress", json!({"spec": {}})));
        shows(name, "192.0.2.1").await;
    }
    stops.remove(0)().await;
    shows("a", "192.0.2.2").await;
    shows("b", "192.0.2.2").await;
    assert_eq!(["a", "b"].map(|name| api.writes(&resource::INGRESSES, name)), [3, 3]);
    stops.remove(0)().await;
}
