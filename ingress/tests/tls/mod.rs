//! TLS, HTTP/2 and the annotations, with real clients: rustls and hyper here, OpenSSL and curl as
//! their users call them; `strangers` has more of them.

mod annotations;
mod authentication;
mod checklist;
mod conformance;
pub mod edge;
mod http2;
mod nginx;
mod strangers;
mod traffic;

use std::process::Command;
use std::time::Duration;

use edge::*;
use serde_json::json;
use skiff_test_support::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::fixture::*;

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn certificates_follow_their_secrets_and_connections_stay() {
    let (edge, pod) = (Edge::start().await, Upstream::saying("ok").await);
    let (a, wild) = (edge.issue("a.example", HOUR), edge.issue("*.wild.example", HOUR));
    edge.secret("a", &a.cert_pem, &a.key_pem);
    edge.secret("wild", &wild.cert_pem, &wild.key_pem);
    edge.service("web", "", &[pod.addr]);
    let tls = json!([{"hosts": ["a.example"], "secretName": "a"}, {"secretName": "wild"}]);
    edge.ingress("web", &["a.example", "own.example"], "/", tls, json!({}));
    let public = &edge.public.cert_pem;
    until("a.example", async || edge.shown("a.example", public).await == der(&a)).await;
    assert_eq!(edge.shown("x.wild.example", public).await, der(&wild));
    assert!(edge.shown("own.example", &edge.cluster_ca_pem).await.is_some(), "issued for it");
    assert!(edge.shown("127.0.0.1", &edge.cluster_ca_pem).await.is_some(), "the default one");
    assert_eq!(edge.shown("own.example", public).await, None);

    let mut open = edge.connect("a.example", public, "http/1.1").await.expect("connects");
    let request = b"GET / HTTP/1.1\r\nHost: a.example\r\n\r\n";
    let new = edge.issue("a.example", HOUR);
    for step in ["before", "after"] {
        open.write_all(request).await.expect("takes the request");
        assert!(read_head(&mut open).await.starts_with("HTTP/1.1 200 "), "{step}");
        assert_eq!(open.read_u16().await.expect("a body"), u16::from_be_bytes(*b"ok"));
        edge.secret("a", &new.cert_pem, &new.key_pem);
        until("the new one", async || edge.shown("a.example", public).await == der(&new)).await;
    }
    drop(open);
    edge.stop().await;
}

#[tokio::test]
async fn no_certificate_is_issued_for_the_api_server_or_a_node() {
    let edge = Edge::start().await;
    let hosts = ["kubernetes.default", "n2.lan.example", "own.example"];
    edge.ingress("web", &hosts, "/", json!([]), json!({}));
    let is_issued = async |host: &str| edge.shown(host, &edge.cluster_ca_pem).await.is_some();
    until("the Ingress", async || is_issued("n2.lan.example").await).await;
    assert!(!is_issued("kubernetes.default").await);
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2.lan.example"}});
    edge.api.put(&skiff_proto::resource::NODES, node);
    until("a Node has the name", async || !is_issued("n2.lan.example").await).await;
    assert!(is_issued("own.example").await);
    edge.stop().await;
}

#[tokio::test]
async fn what_is_wrong_with_a_secret_is_told_once_and_the_others_go_on() {
    let (edge, pod) = (Edge::start().await, Upstream::saying("ok").await);
    let (good, other) = (edge.issue("good.example", HOUR * 24 * 90), edge.issue("x.example", HOUR));
    let ended = edge.issue("ended.example", Duration::ZERO);
    edge.secret("good", &good.cert_pem, &good.key_pem);
    edge.secret("strange-key", &other.cert_pem, &good.key_pem);
    edge.secret("wrong-order", &(edge.public.cert_pem.clone() + &good.cert_pem), &good.key_pem);
    edge.secret("ended", &ended.cert_pem, &ended.key_pem);
    edge.service("web", "", &[pod.addr]);
    let names = ["strange-key", "ended", "gone", "wrong-order", "good"];
    let tls = names.map(|name| json!({"secretName": name}));
    let snippet = json!({"nginx.ingress.kubernetes.io/configuration-snippet": "return 200;"});
    edge.ingress("web", &["good.example"], "/", json!(tls), snippet);
    let public = &edge.public.cert_pem;
    let has = |start: &str| edge.events().iter().any(|event| event.starts_with(start));
    for expected in [
        "AnnotationsNotServed: nginx.ingress.kubernetes.io/configuration-snippet: is not supported",
        "CertificateExpired: Secret default/ended has a certificate that expired at ",
        "CertificateInvalid: Secret default/strange-key cannot be used: tls.key does not match the certificate",
        "CertificateMended: Secret default/wrong-order has its certificates in the wrong order",
        "CertificateMissing: Secret default/gone does not exist",
    ] {
        until(expected, async || has(expected)).await;
    }
    assert_eq!(edge.shown("good.example", public).await, der(&good));
    let told = edge.events();
    edge.secret("ended", &other.cert_pem, &other.key_pem);
    until("the mended one", async || edge.shown("x.example", public).await == der(&other)).await;
    until("a warning", async || has("CertificateExpiring: Secret default/ended")).await;
    let again = edge.events();
    assert!(told.iter().all(|event| again.contains(event)), "told twice: {told:?} {again:?}");
    edge.stop().await;
}

#[tokio::test]
async fn annotations_hold_for_real_requests() {
    let (edge, one, two) = (Edge::start().await, Upstream::echo().await, Upstream::echo().await);
    let nginx = |pairs: &[(&str, &str)]| {
        let full = |(name, value): &(&str, &str)| {
            (format!("nginx.ingress.kubernetes.io/{name}"), json!(value))
        };
        json!(pairs.iter().map(full).collect::<serde_json::Map<_, _>>())
    };
    let tls = || json!([{"hosts": ["*.example"]}]);
    for (name, path, annotations) in [
        ("moved", "/", nginx(&[])),
        ("plain", "/", nginx(&[("ssl-redirect", "false")])),
        ("far", "/", nginx(&[("ssl-redirect", "false"), ("whitelist-source-range", "10.0.0.0/8")])),
        ("small", "/", nginx(&[("proxy-body-size", "4"), ("ssl-redirect", "false")])),
        ("sticky", "/", nginx(&[("affinity", "cookie"), ("ssl-redirect", "false")])),
        ("cut", "/app(/|$)(.*)", nginx(&[("rewrite-target", "/$2"), ("ssl-redirect", "false")])),
    ] {
        edge.service(name, "", &[one.addr, two.addr]);
        edge.ingress(name, &[&format!("{name}.example")], path, tls(), annotations);
    }
    let get = async |host: &str, path: &str| edge.get(false, host, path, "").await;
    until("all", async || get("cut.example", "/app").await.status == 200).await;

    let moved = get("moved.example:80", "/a?b").await;
    let url = format!("location: https://moved.example:{}/a?b\r\n", edge.https.port());
    assert!(moved.status == 308 && moved.head.contains(&url), "{moved:?}");
    let secure = edge.get(true, "moved.example", "/a?b", "").await;
    assert!(secure.body.contains("\nx-forwarded-proto: https"), "{secure:?}");
    assert!(secure.body.contains(&format!("\nx-forwarded-port: {}\n", edge.https.port())));
    let two_lengths = "Content-Length: 5\r\nTransfer-Encoding: chunked\r\n";
    let refused = edge.get(true, "plain.example", "/", two_lengths).await;
    assert!(refused.status == 400 && refused.body.contains("mutually exclusive"), "{refused:?}");
    assert_eq!(get("plain.example", "/").await.status, 200);
    let said = get("far.example", "/").await;
    assert_eq!((said.status, &*said.body), (403, "the Ingress does not allow your IP address\n"));
    assert!(get("cut.example", "/app/deep?q").await.body.starts_with("GET /deep?q\n"));

    let post = async |fields: &str| {
        let head = "POST / HTTP/1.1\r\nHost: small.example\r\nConnection: close\r\n";
        ask(edge.http, &format!("{head}{fields}")).await.status
    };
    assert_eq!(post("Content-Length: 4\r\n\r\nabcd").await, 200);
    assert_eq!(post("Content-Length: 5\r\n\r\nabcde").await, 413);
    assert_eq!(post("Transfer-Encoding: chunked\r\n\r\n5\r\nabcde\r\n0\r\n\r\n").await, 413);

    let first = get("sticky.example", "/").await;
    let cookie = first.head.lines().find_map(|line| line.strip_prefix("set-cookie: "));
    let cookie = cookie.and_then(|cookie| cookie.split(';').next()).expect("a cookie");
    // Heads are compared in lower case here; names of cookies are not.
    let field = format!("Cookie: {}\r\n", cookie.replace("ingresscookie", "INGRESSCOOKIE"));
    let before = (one.connections(), two.connections());
    for _ in 0..6 {
        let again = edge.get(false, "sticky.example", "/", &field).await;
        assert!(again.status == 200 && !again.head.contains("set-cookie"), "{again:?}");
    }
    // Each worker has its own connections, two at most to the one pod.
    let opened = (one.connections() - before.0, two.connections() - before.1);
    assert!(opened.0 == 0 || opened.1 == 0, "{opened:?}");
    edge.stop().await;
}

/// Runs a client of somebody else; what it says.
async fn run(program: &str, args: Vec<String>) -> String {
    let mut command = Command::new(program);
    command.args(args).stdin(std::process::Stdio::null());
    let ran = tokio::task::spawn_blocking(move || command.output()).await.expect("does not panic");
    let ran = ran.unwrap_or_else(|error| panic!("{program} does not start: {error}"));
    String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()).into_owned()
}

#[tokio::test]
async fn openssl_and_curl_are_content() {
    let (edge, pod) = (Edge::start().await, Upstream::saying("ok").await);
    edge.service("web", "", &[pod.addr]);
    edge.ingress("web", &["web.example"], "/", json!([]), json!({}));
    until("the route", async || edge.get(false, "web.example", "/", "").await.status == 200).await;
    let ca = edge.dir.path().join("cluster.crt").display().to_string();
    let words = |line: String| line.split(' ').map(str::to_owned).collect::<Vec<_>>();
    for (version, told) in [("tls1_2", "TLSv1.2"), ("tls1_3", "TLSv1.3")] {
        let line = format!(
            "s_client -connect {} -servername web.example -verify_hostname web.example \
             -verify_return_error -CAfile {ca} -alpn h2 -{version}",
            edge.https
        );
        let said = run("openssl", words(line)).await;
        assert!(said.contains("Verification: OK") && said.contains(told), "{said}");
        assert!(said.contains("ALPN protocol: h2"), "{said}");
    }
    let line =
        format!("s_client -connect {} -servername web.example -tls1_2 -reconnect", edge.https);
    let said = run("openssl", words(line)).await;
    assert_eq!(
        said.matches("Reused, TLSv1.2").count(),
        5,
        "who was here comes back faster: {said}"
    );
    let port = edge.https.port();
    for (flag, version) in [("--http1.1", "1.1"), ("--http2", "2")] {
        let line = format!(
            "-sS --cacert {ca} {flag} --resolve web.example:{port}:127.0.0.1 \
             -w /%{{http_code}}/%{{http_version}} https://web.example:{port}/"
        );
        assert_eq!(run("curl", words(line)).await, format!("ok/200/{version}"));
    }
    edge.stop().await;
}
