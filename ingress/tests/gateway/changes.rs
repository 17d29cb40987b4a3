//! Objects that are invalid, change or are deleted.

use std::net::{TcpListener, UdpSocket};

use skiff_proto::resource::{GATEWAY_CLASSES, GRPC_ROUTES, REFERENCE_GRANTS, TCP_ROUTES};
use skiff_test_support::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::fixture::read_head;

/// The Gateway `web` on port 80, with the route `blue` for `blue.test`.
async fn start_with_route() -> (Edge, [Upstream; 2]) {
    let (edge, pods) = start().await;
    gateway(&edge.api, "web", 2020, json!([listener("http", "HTTP", 80, "")]));
    route(&edge.api, "blue", "web", &["blue.test"], "blue");
    becomes(edge.http, "blue.test", "blue").await;
    (edge, pods)
}

#[tokio::test]
async fn an_invalid_rule_affects_only_itself() {
    let (edge, _pods) = start_with_route().await;
    let api = &edge.api;
    let set = |name: &str, value: &str| {
        let headers = json!({"set": [{"name": name, "value": value}]});
        json!([{"type": "RequestHeaderModifier", "requestHeaderModifier": headers}])
    };
    let redirect = |to: Value| json!([{"type": "RequestRedirect", "requestRedirect": to}]);
    let regex = |text: &str| json!([{"path": {"type": "RegularExpression", "value": text}}]);
    for (field, value) in [
        ("matches", regex("/(")),
        ("matches", regex("/((a{1000}){1000}){1000}")),
        ("matches", json!([{"path": {"type": "Glob", "value": "/"}}])),
        ("matches", json!([{"headers": [{"type": "Suffix", "name": "a", "value": "b"}]}])),
        ("matches", json!([{"queryParams": [{"type": "Suffix", "name": "a", "value": "b"}]}])),
        ("filters", set("x-tag", "a\r\nx-injected: b")),
        ("filters", set("Content-Length", "0")),
        ("filters", set("Connection", "close")),
        ("filters", redirect(json!({"statusCode": 200}))),
        ("filters", redirect(json!({"scheme": "ftp"}))),
        ("timeouts", json!({"request": "soon"})),
        ("retry", json!({"attempts": 101})),
        ("sessionPersistence", json!({"type": "Cookie"})),
    ] {
        let mut invalid = rule("/", "green");
        invalid[field] = value;
        // It is older than the route `blue`, so its rules would win.
        let apply = |rules: Value| {
            apply(api, &HTTP_ROUTES, "bad", 2019, route_spec("web", &["blue.test"], rules));
        };
        apply(json!([invalid, rule("/valid", "green")]));
        route_has(api, "bad", "PartiallyInvalid", "True UnsupportedValue: Dropped Rule").await;
        route_has(api, "bad", "Accepted", OK).await;
        assert_eq!(get(edge.http, "blue.test", "/valid").await, "green", "{invalid}");
        assert_eq!(get(edge.http, "blue.test", "/").await, "blue", "{invalid}");

        apply(json!([invalid]));
        route_has(api, "bad", "Accepted", "False UnsupportedValue").await;
        let status = api.value(&HTTP_ROUTES, "default", "bad")["status"].to_string();
        assert!(!status.contains("PartiallyInvalid"), "{status}");
        assert_eq!(get(edge.http, "blue.test", "/valid").await, "blue", "{invalid}");
    }
    edge.stop().await;
}

#[tokio::test]
async fn a_route_without_retry_still_tries_a_second_endpoint() {
    let (edge, pods) = start().await;
    let closes = crate::fixture::raw_upstream(|mut stream| async move {
        crate::fixture::read_head(&mut stream).await;
    });
    edge.service("blue", "", &[closes.await, pods[0].addr]);
    gateway(&edge.api, "web", 2020, json!([listener("http", "HTTP", 80, "")]));
    route(&edge.api, "blue", "web", &[], "blue");
    becomes(edge.http, "any.test", "blue").await;
    for _ in 0..10 {
        assert_eq!(get(edge.http, "any.test", "/").await, "blue");
    }
    edge.stop().await;
}

#[tokio::test]
async fn the_oldest_route_wins_and_then_the_first_by_name() {
    let (edge, _pods) = start_with_route().await;
    let routes = [("z", 2001, "green"), ("a", 2002, "blue"), ("b", 2002, "green")];
    for (name, year, service) in routes.into_iter().rev() {
        let spec = route_spec("web", &["tie.test"], json!([rule("/", service)]));
        apply(&edge.api, &HTTP_ROUTES, name, year, spec);
        route_has(&edge.api, name, "Accepted", OK).await;
    }
    for (name, _, service) in routes {
        becomes(edge.http, "tie.test", service).await;
        edge.api.remove(&HTTP_ROUTES, "default", name);
    }
    becomes(edge.http, "tie.test", "404").await;
    edge.stop().await;
}

#[tokio::test]
async fn open_connections_outlive_changes_and_removed_listeners_free_their_ports() {
    let (edge, _pods) = start().await;
    let (api, http, tcp) = (&edge.api, fixed_port(21_011), fixed_port(21_012));
    let mut listeners =
        vec![listener("http", "HTTP", http.port(), ""), listener("tcp", "TCP", tcp.port(), "")];
    gateway(api, "web", 2020, json!(listeners));
    let to_blue = json!([{"backendRefs": [{"name": "blue", "port": 80}]}]);
    apply(api, &TCP_ROUTES, "raw", 2020, route_spec("web", &[], to_blue));
    route(api, "site", "web", &[], "blue");
    listener_has(api, "web", 1, "Programmed", "True").await;
    let is_attached =
        |api: &FakeApi| !condition(api, &TCP_ROUTES, "raw", "/parents/0", "Accepted").is_empty();
    api.until("the TCPRoute is attached", is_attached).await;
    becomes(http, "any.test", "blue").await;

    let mut to_http = TcpStream::connect(http).await.expect("connects");
    let mut to_tcp = TcpStream::connect(tcp).await.expect("connects");
    let expect = async |stream: &mut TcpStream, pod: &str| {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: any.test\r\n\r\n").await.expect("writes");
        assert!(read_head(stream).await.starts_with("HTTP/1.1 200 "));
        let mut body = vec![0; pod.len()];
        stream.read_exact(&mut body).await.expect("a body");
        assert_eq!(body, pod.as_bytes());
    };
    expect(&mut to_http, "blue").await;
    expect(&mut to_tcp, "blue").await;
    route(api, "site", "web", &[], "green");
    listeners.push(listener("udp", "UDP", tcp.port(), ""));
    gateway(api, "web", 2020, json!(listeners));
    listener_has(api, "web", 2, "Programmed", "True").await;
    becomes(http, "any.test", "green").await;
    expect(&mut to_http, "green").await;
    expect(&mut to_tcp, "blue").await;
    assert!(UdpSocket::bind(tcp).is_err());
    drop((to_http, to_tcp));

    gateway(api, "web", 2020, json!([listeners[0]]));
    let is_free = async || TcpListener::bind(tcp).is_ok() && UdpSocket::bind(tcp).is_ok();
    until("the removed listeners' ports are free", is_free).await;
    assert_eq!(get(http, "any.test", "/").await, "green");
    api.remove(&GATEWAYS, "default", "web");
    until("the Gateway's port is free", async || TcpListener::bind(http).is_ok()).await;
    edge.stop().await;
}

#[tokio::test]
async fn a_gateway_is_served_only_with_its_class_and_its_own_service() {
    let (edge, _pods) = start_with_route().await;
    let (api, listeners) = (&edge.api, json!([listener("http", "HTTP", 80, "")]));
    api.remove(&GATEWAYS, "default", "web");
    apply(
        api,
        &GATEWAYS,
        "web",
        2021,
        json!({"gatewayClassName": "skiff", "listeners": listeners}),
    );
    listener_has(api, "web", 0, "Programmed", "False Pending").await;
    assert_eq!(get(edge.http, "blue.test", "/").await, "404");
    gateway(api, "web", 2021, listeners);
    becomes(edge.http, "blue.test", "blue").await;

    api.remove(&GATEWAY_CLASSES, "", "skiff");
    becomes(edge.http, "blue.test", "404").await;
    let parents =
        |api: &FakeApi| api.value(&HTTP_ROUTES, "default", "blue")["status"]["parents"].clone();
    api.until("the route has no parents", |api| parents(api) == json!([])).await;
    edge.stop().await;
}

#[tokio::test]
async fn unchanged_statuses_are_not_written_again() {
    let (edge, pods) = start_with_route().await;
    let api = edge.api.clone();
    // Statuses are written in order, so this one comes after any that earlier changes caused.
    let flush = async |name: &str| {
        let spec = json!({"parentRefs": [{"name": "web", "sectionName": "absent"}]});
        apply(&api, &GRPC_ROUTES, name, 2020, spec);
        let has_status = |api: &FakeApi| {
            !api.value(&GRPC_ROUTES, "default", name)["status"]["parents"].is_null()
        };
        api.until("a status", has_status).await;
    };
    route_has(&api, "blue", "Accepted", OK).await;
    let is_settled = |api: &FakeApi| {
        let (class, gateway) =
            (api.value(&GATEWAY_CLASSES, "", "skiff"), api.value(&GATEWAYS, "default", "web"));
        class["status"]["conditions"].is_array()
            && gateway["status"]["listeners"][0]["attachedRoutes"] == 1
    };
    api.until("all statuses are written", is_settled).await;
    listener_has(&api, "web", 0, "Programmed", "True").await;
    edge.stop().await;
    let writes =
        || [GATEWAY_CLASSES, GATEWAYS, HTTP_ROUTES].map(|of| api.calls("patch status", &of));
    let before = writes();
    assert!(before.iter().all(|count| *count > 0), "{before:?}");

    let edge = start_on(api.clone()).await;
    flush("after-restart").await;
    edge.service("blue", "", &[pods[1].addr]);
    edge.ingress("green", &["green.test"], "/", json!([]), json!({}));
    apply(&api, &REFERENCE_GRANTS, "unused", 2020, json!({"from": [], "to": []}));
    for (resource, name) in [(GATEWAYS, "web"), (HTTP_ROUTES, "blue")] {
        let label = |object: &mut Value| object["metadata"]["labels"] = json!({"team": "blue"});
        api.edit(&Target::one(&resource, "default", name), label);
    }
    becomes(edge.http, "blue.test", "green").await;
    becomes(edge.http, "green.test", "green").await;
    flush("after-changes").await;
    assert_eq!(writes(), before);
    edge.stop().await;
}
