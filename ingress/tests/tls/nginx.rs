//! What users of ingress-nginx bring along: its annotations, the settings of all, proxies in front, and what it tells.

use std::net::SocketAddr;

use serde_json::{Value, json};
use skiff_proto::resource;
use skiff_test_support::wait::until;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::edge::*;
use crate::fixture::*;

fn annotations(pairs: &[(&str, &str)]) -> Value {
    let full = |(name, value): &(&str, &str)| {
        (format!("nginx.ingress.kubernetes.io/{name}"), json!(value))
    };
    json!(pairs.iter().map(full).collect::<serde_json::Map<_, _>>())
}

fn settings(edge: &Edge, data: Value) {
    edge.api.put(
        &resource::CONFIG_MAPS,
        json!({"apiVersion": "v1", "kind": "ConfigMap", "data": data,
            "metadata": {"namespace": "kube-system", "name": "skiff-ingress"}}),
    );
}

/// Bytes before a request, as a load balancer sends them.
async fn ask_behind(addr: SocketAddr, before: &[u8], fields: &str) -> Answer {
    let request =
        format!("GET / HTTP/1.1\r\nHost: web.example\r\nConnection: close\r\n{fields}\r\n");
    let mut stream = TcpStream::connect(addr).await.expect("listens");
    // Cut in the middle: a header may come in pieces.
    let (first, second) = before.split_at(before.len() / 2);
    stream.write_all(first).await.expect("takes it");
    tokio::time::sleep(std::time::Duration::from_millis(5)).await;
    stream.write_all(&[second, request.as_bytes()].concat()).await.expect("takes it");
    let mut bytes = Vec::new();
    // Who is refused may be reset.
    let _ = tokio::io::AsyncReadExt::read_to_end(&mut stream, &mut bytes).await;
    parse(&String::from_utf8_lossy(&bytes))
}

fn line<'a>(answer: &'a Answer, name: &str) -> &'a str {
    let lines = answer.body.lines().filter_map(|line| line.split_once(": "));
    lines.into_iter().find(|(found, _)| *found == name).map_or("", |(_, value)| value)
}

#[tokio::test]
async fn proxies_in_front_are_believed_when_they_are_trusted() {
    let (edge, pod) = (Edge::start().await, Upstream::echo().await);
    edge.service("web", "", &[pod.addr]);
    let local = annotations(&[("whitelist-source-range", "127.0.0.0/8, 203.0.113.0/24")]);
    edge.ingress("web", &["web.example"], "/", json!([]), local);
    until("the route", async || edge.get(false, "web.example", "/", "").await.status == 200).await;
    let told = "X-Forwarded-For: 203.0.113.9, 127.0.0.2\r\nX-Forwarded-Proto: https\r\n\
                X-Forwarded-Host: outer.example\r\nForwarded: for=203.0.113.9\r\n";
    let answer = edge.get(false, "web.example", "/", told).await;
    assert_eq!(line(&answer, "x-forwarded-for"), "127.0.0.1", "nobody is trusted");
    assert_eq!(line(&answer, "forwarded"), "");

    settings(&edge, json!({"use-forwarded-headers": "true", "proxy-real-ip-cidr": "127.0.0.0/8"}));
    let chain = "203.0.113.9, 127.0.0.2, 127.0.0.1";
    until("the chain", async || {
        line(&edge.get(false, "web.example", "/", told).await, "x-forwarded-for") == chain
    })
    .await;
    let answer = edge.get(false, "web.example", "/", told).await;
    for (name, value) in [
        ("x-real-ip", "203.0.113.9"),
        ("x-forwarded-proto", "https"),
        ("x-forwarded-port", "443"),
        ("x-forwarded-host", "outer.example"),
        ("host", "web.example"),
        ("forwarded", "for=203.0.113.9, for=127.0.0.1"),
    ] {
        assert_eq!(line(&answer, name), value, "{name}");
    }
    let stranger = "X-Forwarded-For: 192.0.2.1\r\n";
    assert_eq!(
        edge.get(false, "web.example", "/", stranger).await.status,
        403,
        "by its real address"
    );

    settings(&edge, json!({"use-proxy-protocol": "true", "proxy-real-ip-cidr": "127.0.0.0/8"}));
    let first = b"PROXY TCP4 203.0.113.7 198.51.100.1 5000 8443\r\n";
    until("a PROXY header", async || ask_behind(edge.http, first, "").await.status == 200).await;
    let mut second = b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c".to_vec();
    second.extend([203, 0, 113, 7, 198, 51, 100, 1, 0x13, 0x88, 0x20, 0xfb]);
    for header in [&first[..], &second] {
        let answer = ask_behind(edge.http, header, "").await;
        assert_eq!(line(&answer, "x-forwarded-for"), "203.0.113.7", "{answer:?}");
        assert_eq!(line(&answer, "x-forwarded-port"), "8443");
    }
    assert_eq!(ask_behind(edge.http, b"PROXY UNKNOWN\r\n", "").await.status, 200, "a health check");
    assert_eq!(ask_behind(edge.http, b"", "").await.status, 0, "nobody else");
    edge.stop().await;
}

#[tokio::test]
async fn annotations_answer_in_the_pods_stead() {
    let (edge, pod) = (Edge::start().await, Upstream::echo().await);
    for (name, pairs) in [
        ("new", &[("permanent-redirect", "https://new.example$request_uri")][..]),
        ("soon", &[("temporal-redirect", "/later")]),
        ("root", &[("app-root", "/app")]),
        ("twin", &[("from-to-www-redirect", "true")]),
        ("alias", &[("server-alias", "other.example"), ("upstream-vhost", "inner.example")]),
        ("denied", &[("denylist-source-range", "127.0.0.0/8")]),
        ("prefixed", &[("x-forwarded-prefix", "/api")]),
        ("cors", &[("enable-cors", "true"), ("cors-allow-origin", "https://a.example")]),
    ] {
        edge.service(name, "", &[pod.addr]);
        edge.ingress(name, &[&format!("{name}.example")], "/", json!([]), annotations(pairs));
    }
    let get =
        async |host: &str, path: &str, fields: &str| edge.get(false, host, path, fields).await;
    until("all", async || get("cors.example", "/", "").await.status == 200).await;
    for (host, path, status, location) in [
        ("new.example", "/a?b", 301, "https://new.example/a?b"),
        ("soon.example", "/a", 302, "/later"),
        ("root.example", "/", 302, "/app"),
        ("www.twin.example", "/a?b", 308, "http://twin.example/a?b"),
    ] {
        let answer = get(host, path, "").await;
        assert_eq!(answer.status, status, "{host}: {answer:?}");
        assert!(answer.head.contains(&format!("location: {location}\r\n")), "{host}: {answer:?}");
    }
    assert_eq!(get("root.example", "/app", "").await.status, 200);
    assert_eq!(get("twin.example", "/", "").await.status, 200);
    assert_eq!(get("denied.example", "/", "").await.status, 403);
    assert_eq!(line(&get("prefixed.example", "/", "").await, "x-forwarded-prefix"), "/api");
    let aliased = get("other.example", "/", "").await;
    assert_eq!(
        (line(&aliased, "host"), line(&aliased, "x-forwarded-host")),
        ("inner.example", "other.example")
    );

    let origin = "access-control-allow-origin: https://a.example\r\n";
    let answer = get("cors.example", "/", "Origin: https://a.example\r\n").await;
    assert!(answer.status == 200 && answer.head.contains(origin), "{answer:?}");
    let strange = get("cors.example", "/", "Origin: https://b.example\r\n").await;
    assert!(!strange.head.contains("access-control"), "{strange:?}");
    let preflight = "OPTIONS / HTTP/1.1\r\nHost: cors.example\r\nOrigin: https://a.example\r\n\
                     Access-Control-Request-Method: PUT\r\nConnection: close\r\n\r\n";
    let answer = ask(edge.http, preflight).await;
    assert!(answer.status == 204 && answer.head.contains(origin), "{answer:?}");
    assert!(answer.head.contains("access-control-max-age: 1728000\r\n"), "{answer:?}");
    edge.stop().await;
}

#[tokio::test]
async fn the_older_ingress_keeps_a_path_and_the_younger_is_told() {
    let (edge, pod) = (Edge::start().await, Upstream::saying("ok").await);
    edge.service("first", "", &[pod.addr]);
    edge.ingress("first", &["web.example"], "/", json!([]), json!({}));
    until("the route", async || edge.get(false, "web.example", "/", "").await.status == 200).await;
    // Both of one second: the name decides.
    edge.ingress("second", &["web.example"], "/", json!([]), json!({}));
    let expected = "PathTaken: host \"web.example\" path \"/\": already used by the older Ingress default/first (1)";
    until("an Event", async || edge.events().iter().any(|event| event == expected)).await;
    assert_eq!(edge.get(false, "web.example", "/", "").await.status, 200);
    settings(&edge, json!({"proxy-real-ip-cidr": "ten"}));
    let expected = "InvalidConfiguration: all other settings apply: proxy-real-ip-cidr contains an invalid CIDR; no proxy \
                    is trusted (1)";
    until("an Event", async || edge.events().iter().any(|event| event == expected)).await;
    edge.stop().await;
}

#[tokio::test]
async fn a_canary_gets_its_part_and_whoever_asks_for_it() {
    let edge = Edge::start().await;
    let (old, new) = (Upstream::saying("old").await, Upstream::saying("new").await);
    edge.service("old", "", &[old.addr]);
    edge.service("new", "", &[new.addr]);
    let canary = [("canary", "true"), ("canary-by-header", "X-Try"), ("canary-weight", "30")];
    // By its name it would be the first.
    edge.ingress("new", &["web.example"], "/", json!([]), annotations(&canary));
    edge.ingress("old", &["web.example"], "/", json!([]), json!({}));
    let get = async |fields: &str| edge.get(false, "web.example", "/", fields).await.body;
    until("the canary", async || get("X-Try: always\r\n").await == "new").await;
    assert_eq!(get("X-Try: never\r\n").await, "old");
    let mut tried = 0;
    for _ in 0..100 {
        tried += usize::from(get("").await == "new");
    }
    // Each thread of the ingress may be anywhere in its turns.
    assert!((20..=40).contains(&tried), "{tried} of 100");
    let slice = format!("new-{}", new.addr.port());
    edge.api.remove(&resource::ENDPOINT_SLICES, "default", &slice);
    until("the old one alone", async || get("X-Try: always\r\n").await == "old").await;
    edge.ingress("lonely", &["other.example"], "/", json!([]), annotations(&canary[..1]));
    let expected = "CanaryAlone: canary: no other Ingress has all of its hosts and paths (1)";
    until("an Event", async || edge.events().iter().any(|event| event == expected)).await;
    assert_eq!(edge.get(false, "other.example", "/", "").await.status, 404);
    edge.stop().await;
}

#[tokio::test]
async fn requests_are_counted_by_ingress() {
    let (edge, pod) = (Edge::start().await, Upstream::saying("ok").await);
    edge.service("web", "", &[pod.addr]);
    edge.service("gone", "", &[refusing().await]);
    edge.ingress("web", &["web.example"], "/", json!([]), json!({}));
    edge.ingress("gone", &["gone.example"], "/", json!([]), json!({}));
    until("the route", async || edge.get(false, "gone.example", "/", "").await.status == 502).await;
    for _ in 0..3 {
        assert_eq!(edge.get(true, "web.example", "/", "").await.status, 200);
    }
    let ask = async |path: &str| {
        ask(edge.health, &format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"))
            .await
    };
    assert_eq!(said(&ask("/healthz").await), (200, "ok"));
    let web = "{namespace=\"default\",ingress=\"web\"";
    let expected = [
        format!("nginx_ingress_controller_requests{web},status=\"2xx\"}} 3\n"),
        format!("nginx_ingress_controller_request_duration_seconds_count{web}}} 3\n"),
        format!("skiff_ingress_sent_bytes_total{web}}} 6\n"),
    ];
    until("the metrics", async || {
        let told = ask("/metrics").await.body;
        expected.iter().all(|line| told.contains(line))
            && told.contains(
                "skiff_ingress_upstream_errors_total{namespace=\"default\",ingress=\"gone\"}",
            )
            && !told.contains("errors_total{namespace=\"default\",ingress=\"gone\"} 0\n")
    })
    .await;
    edge.stop().await;
}
