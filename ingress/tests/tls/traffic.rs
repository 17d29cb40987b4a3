//! Rate limits, hashing, redirects of backends, TLS passthrough and ACME challenges.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::Full;
use hyper::Response;
use serde_json::json;
use skiff_proto::resource;
use skiff_test_support::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::authentication::{annotations, serve};
use super::edge::*;
use crate::fixture::*;

fn config_map(edge: &Edge, name: &str, data: serde_json::Value) {
    let metadata = json!({"namespace": "kube-system", "name": name});
    let object =
        json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data});
    edge.api.put(&resource::CONFIG_MAPS, object);
}

#[tokio::test]
async fn a_rate_limit_rejects_requests_beyond_the_burst() {
    let (edge, pod) = (Edge::start().await, Upstream::saying("ok").await);
    let limit =
        [("limit-rpm", "1"), ("limit-burst-multiplier", "2"), ("limit-allowlist", "127.0.0.0/8")];
    serve(&edge, "limited", ("limited.test", "/"), &[&pod], &limit[..2]).await;
    serve(&edge, "exempt", ("exempt.test", "/"), &[&pod], &limit).await;
    for (host, expected) in [("limited.test", [200, 200, 200, 503]), ("exempt.test", [200; 4])] {
        for status in expected {
            assert_eq!(edge.get(false, host, "/", "").await.status, status, "{host}");
        }
    }
    config_map(&edge, "skiff-ingress", json!({"limit-req-status-code": "429"}));
    until("429", async || edge.get(false, "limited.test", "/", "").await.status == 429).await;
    edge.stop().await;
}

#[tokio::test]
async fn a_connection_limit_counts_requests_until_they_end() {
    let (arrived, released) = (Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0)));
    let signals = (arrived.clone(), released.clone());
    let pod = Upstream::start(move |request| {
        let (arrived, released) = signals.clone();
        async move {
            if request.uri() == "/wait" {
                arrived.add_permits(1);
                drop(released.acquire().await);
            }
            Response::new(Full::from("ok"))
        }
    });
    let (edge, pod) = (Edge::start().await, pod.await);
    serve(&edge, "web", ("web.test", "/"), &[&pod], &[("limit-connections", "1")]).await;
    let second = async {
        drop(arrived.acquire().await);
        let answer = edge.get(false, "web.test", "/", "").await;
        released.add_permits(1);
        answer
    };
    let (first, second) = tokio::join!(edge.get(false, "web.test", "/wait", ""), second);
    assert_eq!((first.status, second.status), (200, 503));
    until("a free slot", async || edge.get(false, "web.test", "/", "").await.status == 200).await;
    edge.stop().await;
}

#[tokio::test]
async fn a_hash_keeps_its_endpoint_when_another_one_goes() {
    let edge = Edge::start().await;
    let (a, b, c) =
        tokio::join!(Upstream::saying("a"), Upstream::saying("b"), Upstream::saying("c"));
    let hash_by = [("upstream-hash-by", "$http_x_user$arg_room")];
    serve(&edge, "web", ("web.test", "/"), &[&a, &b, &c], &hash_by).await;
    let pods = async || {
        let mut pods = Vec::new();
        for user in 0..60 {
            pods.push(
                edge.get(false, "web.test", "/?room=1", &format!("X-User: {user}\r\n")).await.body,
            );
        }
        pods
    };
    until("all pods", async || pods().await.iter().collect::<HashSet<_>>().len() == 3).await;
    let before = pods().await;
    assert_eq!(pods().await, before);
    edge.api.remove(&resource::ENDPOINT_SLICES, "default", &format!("web-{}", c.addr.port()));
    until("c's removal", async || !pods().await.contains(&"c".to_owned())).await;
    assert!(before.iter().zip(pods().await).all(|(old, new)| old == "c" || *old == new));
    edge.stop().await;
}

#[tokio::test]
async fn a_backends_redirects_are_rewritten() {
    let pod = Upstream::start(|request| async move {
        let url = format!("http://{}", request.uri().query().unwrap_or("x"));
        let response = Response::builder().header("refresh", format!("1; URL={url}"));
        response.header("location", url).body(Full::default()).expect("a response")
    });
    let (edge, pod) = (Edge::start().await, pod.await);
    let pairs = [
        ("proxy-redirect-from", "http://inner:8080/"),
        ("proxy-redirect-to", "https://$host/app/"),
    ];
    serve(&edge, "web", ("web.test", "/"), &[&pod], &pairs).await;
    for (query, url) in [("inner:8080/a", "https://web.test/app/a"), ("other/a", "http://other/a")]
    {
        let head = edge.get(false, "web.test", &format!("/?{query}"), "").await.head + "\r";
        assert!(head.contains(&format!("location: {url}\r")), "{head}");
        assert!(head.contains(&format!("refresh: 1; url={url}\r")), "{head}");
    }
    edge.stop().await;
}

#[tokio::test]
async fn passthrough_leaves_tls_to_the_pod() {
    let edge = Edge::start().await;
    let identity = edge.issue("*.pass.test", Duration::from_secs(3600));
    let live = skiff_kit::tls::Live::new(&identity).expect("a certificate");
    let config = skiff_ingress::tls::server_config(live, None, None).expect("a configuration");
    let acceptor = TlsAcceptor::from(Arc::new(config));
    let pod = raw_upstream(move |stream| {
        let accepted = acceptor.accept(stream);
        async move {
            let mut stream = accepted.await.expect("the client's own hello");
            let byte = stream.read_u8().await.unwrap_or(0);
            let _ = stream.write_u8(byte + 1).await;
        }
    });
    let (pod, pass) = (pod.await, ("ssl-passthrough", "true"));
    for (name, pairs) in [
        ("far", &[pass, ("allowlist-source-range", "10.0.0.0/8")][..]),
        ("login", &[pass, ("auth-url", "http://login.default.svc/")]),
        ("web", &[pass]),
    ] {
        edge.service(name, "", &[pod]);
        edge.ingress(name, &[&format!("{name}.pass.test")], "/", json!([]), annotations(pairs));
    }
    let ca = &edge.public.cert_pem;
    until("the pod's certificate", async || {
        edge.shown("web.pass.test", ca).await == der(&identity)
    })
    .await;
    let mut stream = edge.connect("web.pass.test", ca, "http/1.1").await.expect("connects");
    stream.write_u8(1).await.expect("writes");
    assert_eq!(stream.read_u8().await.expect("reads"), 2);
    for host in ["far.pass.test", "login.pass.test"] {
        assert_eq!(
            (edge.shown(host, ca).await, edge.shown(host, &edge.cluster_ca_pem).await),
            (None, None)
        );
    }
    drop(stream);
    edge.stop().await;
}

#[tokio::test]
async fn acme_challenges_are_answered_before_any_rule() {
    let (edge, pod) = (Edge::start().await, Upstream::saying("ok").await);
    serve(&edge, "web", ("web.test", "/"), &[&pod], &[]).await;
    let challenge = json!({"host": "web.test", "keyAuthorization": "token.key"}).to_string();
    config_map(&edge, "skiff-acme-challenges", json!({"token": challenge, "broken": "{"}));
    let path = "/.well-known/acme-challenge/token";
    until("HTTP-01", async || edge.get(false, "web.test", path, "").await.body == "token.key")
        .await;
    assert_eq!(edge.get(false, "other.test", path, "").await.status, 404);
    assert_eq!(edge.get(false, "web.test", &format!("{path}2"), "").await.body, "ok");

    // rustls rejects the critical extension that a challenge's certificate must have.
    let mut config = skiff_kit::tls::unverified::client().expect("a client");
    config.alpn_protocols = vec![b"acme-tls/1".to_vec()];
    let stream = TcpStream::connect(edge.https).await.expect("connects");
    let connector = TlsConnector::from(Arc::new(config));
    let error = connector.connect("web.test".try_into().expect("a name"), stream).await;
    let error = error.expect_err("a critical extension").to_string();
    assert!(error.contains("UnsupportedCriticalExtension"), "{error}");
    edge.stop().await;
}
