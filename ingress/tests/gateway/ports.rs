//! Gateways share the node's ports with Ingresses, each other, and other programs.

use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

use skiff_proto::resource::INGRESSES;
use skiff_test_support::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;
use crate::fixture::parse;
use crate::tls::edge::der;

#[tokio::test]
async fn hosts_are_divided_between_ingresses_and_gateways() {
    let (edge, _pods) = start().await;
    let hosts = ["both.test", "ingress.wild.test", "*.tie.test", "*.apps.test", ""];
    edge.ingress("blue", &hosts, "/", json!([]), json!({}));
    let listeners = [listener("any", "HTTP", 80, ""), listener("own", "HTTP", 80, "own.apps.test")];
    gateway(&edge.api, "web", 2020, json!(listeners));
    route(&edge.api, "both", "web", &["both.test"], "green");
    route(&edge.api, "green", "web", &["*.wild.test", "*.tie.test", "route.apps.test"], "green");
    becomes(edge.http, "route.apps.test", "green").await;
    becomes(edge.http, "x.apps.test", "blue").await;
    for (host, expected) in [
        ("both.test", "blue"),
        ("ingress.wild.test", "blue"),
        ("own.apps.test", "404"),
        ("x.tie.test", "blue"),
        ("x.wild.test", "green"),
        ("unknown.test", "blue"),
    ] {
        assert_eq!(get(edge.http, host, "/").await, expected, "{host}");
    }

    let shadowed = "True Accepted: Accepted, but an Ingress serves the host both.test";
    route_has(&edge.api, "both", "Accepted", shadowed).await;
    edge.api.remove(&INGRESSES, "default", "blue");
    let has_moved = async || match &*get(edge.http, "both.test", "/").await {
        "blue" => false,
        "green" => true,
        other => panic!("{other} while the host moves to the Gateway"),
    };
    until("the host moves", has_moved).await;
    route_has(&edge.api, "both", "Accepted", "True Accepted: Accepted by skiff").await;
    edge.stop().await;
}

#[tokio::test]
async fn the_https_port_is_shared_by_server_name() {
    let (edge, _pods) = start().await;
    let issue = || edge.issue("*.tls.test", Duration::from_secs(3600));
    let (first, second, public) = (issue(), issue(), &edge.public.cert_pem);
    edge.secret("certificate", &first.cert_pem, &first.key_pem);
    edge.ingress("blue", &["old.tls.test"], "/", json!([]), json!({}));
    gateway(&edge.api, "web", 2020, json!([listener("https", "HTTPS", 443, "*.tls.test")]));
    route(&edge.api, "green", "web", &[], "green");
    listener_has(&edge.api, "web", 0, "Programmed", "True").await;
    route_has(&edge.api, "green", "Accepted", OK).await;
    becomes(edge.http, "old.tls.test", "blue").await;

    let get = async |name: &str, ca: &str, host: &str| {
        let mut stream = edge.connect(name, ca, "http/1.1").await.expect("a trusted certificate");
        let request = format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("writes");
        let mut response = String::new();
        stream.read_to_string(&mut response).await.expect("reads");
        outcome(parse(&response))
    };
    assert_eq!(get("new.tls.test", public, "new.tls.test").await, "green");
    assert_eq!(get("old.tls.test", &edge.cluster_ca_pem, "old.tls.test").await, "blue");
    // Otherwise a client could avoid the listener's TLS settings.
    assert_eq!(get("old.tls.test", &edge.cluster_ca_pem, "new.tls.test").await, "421");
    assert_eq!(super::get(edge.http, "new.tls.test", "/").await, "404");

    edge.secret("certificate", &second.cert_pem, &second.key_pem);
    let is_renewed = async || edge.shown("new.tls.test", public).await == der(&second);
    until("the renewed certificate", is_renewed).await;
    edge.stop().await;
}

#[tokio::test]
async fn the_older_gateway_keeps_a_port_and_hostname() {
    let (edge, _pods) = start().await;
    let (api, port) = (&edge.api, fixed_port(21_001));
    let shop = listener("shop", "HTTP", port.port(), "shop.test");
    gateway(api, "new", 2021, json!([shop, listener("blog", "HTTP", port.port(), "blog.test")]));
    gateway(api, "newest", 2022, json!([listener("raw", "TCP", port.port(), "")]));
    gateway(api, "old", 2020, json!([shop]));
    route(api, "blue", "old", &[], "blue");
    route(api, "green", "new", &[], "green");
    listener_has(api, "new", 0, "Conflicted", "True HostnameConflict").await;
    listener_has(api, "newest", 0, "Conflicted", "True ProtocolConflict").await;
    listener_has(api, "old", 0, "Programmed", "True").await;
    becomes(port, "blog.test", "green").await;
    becomes(port, "shop.test", "blue").await;
    let addresses = &api.value(&GATEWAYS, "default", "old")["status"]["addresses"];
    assert_eq!(*addresses, json!([{"type": "IPAddress", "value": "192.0.2.1"}]));

    api.remove(&GATEWAYS, "default", "old");
    listener_has(api, "new", 0, "Conflicted", "False NoConflicts").await;
    assert_eq!(get(port, "shop.test", "/").await, "green");
    edge.stop().await;
}

#[tokio::test]
async fn an_unavailable_port_is_reported_and_used_once_it_is_free() {
    let (edge, _pods) = start().await;
    let (api, port) = (&edge.api, fixed_port(21_002));
    let held = (TcpListener::bind(port).expect("a port"), UdpSocket::bind(port).expect("a port"));
    let listeners = [
        listener("http", "HTTP", 80, ""),
        listener("held", "HTTP", port.port(), ""),
        listener("held-udp", "UDP", port.port(), ""),
        listener("of-ingresses", "TCP", 443, ""),
        listener("of-pools", "HTTP", 61_000, ""),
    ];
    gateway(api, "web", 2020, json!(listeners));
    route(api, "blue", "web", &[], "blue");
    for index in 1..listeners.len() {
        listener_has(api, "web", index, "Accepted", "False PortUnavailable").await;
        listener_has(api, "web", index, "Programmed", "False").await;
    }
    assert!(condition(api, &GATEWAYS, "web", "", "Accepted").starts_with("True ListenersNotValid"));
    becomes(edge.http, "any.test", "blue").await;

    assert!(edge.problem.borrow().as_ref().is_some_and(|why| why.contains("port 21002")));

    drop(held);
    listener_has(api, "web", 1, "Programmed", "True").await;
    listener_has(api, "web", 2, "Programmed", "True").await;
    assert_eq!(get(port, "any.test", "/").await, "blue");
    assert_eq!(*edge.problem.borrow(), None);
    edge.stop().await;
}
