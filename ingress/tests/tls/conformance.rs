//! What kubernetes-sigs/ingress-controller-conformance asks of every ingress controller, feature by feature, and each
//! scenario by its name there (without the words that all share).

use serde_json::{Value, json};
use skiff_proto::resource;
use skiff_test_support::wait::until;

use super::edge::*;
use crate::fixture::*;

fn path(path: &str, path_type: &str, service: &str) -> Value {
    let backend = json!({"service": {"name": service, "port": {"number": 80}}});
    json!({"path": path, "pathType": path_type, "backend": backend})
}

fn put(edge: &Edge, name: &str, class: &str, spec: &Value) {
    let mut spec = spec.clone();
    spec["ingressClassName"] = class.into();
    edge.api.put(
        &resource::INGRESSES,
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "spec": spec,
            "metadata": {"namespace": "default", "name": name}}),
    );
}

/// Its background: "The Ingress status shows the IP address or FQDN where it is exposed".
async fn exposed(edge: &Edge, name: &str) {
    let status = || edge.api.value(&resource::INGRESSES, "default", name)["status"].clone();
    until("the address", async || status()["loadBalancer"]["ingress"][0]["ip"] == "192.0.2.1")
        .await;
}

/// Each Service has a pod that answers with the Service's name.
async fn services(edge: &Edge, names: &[&'static str]) -> Vec<Upstream> {
    let mut pods = Vec::new();
    for name in names {
        let pod = Upstream::saying(name).await;
        edge.service(name, "", &[pod.addr]);
        pods.push(pod);
    }
    pods
}

/// Scenario, host, path, and the Service that answers; none: 404.
type Scenario = (&'static str, &'static str, &'static str, Option<&'static str>);

async fn check(edge: &Edge, scenarios: &[Scenario]) {
    for (scenario, host, path, service) in scenarios {
        let answer = edge.get(false, host, path, "").await;
        match service {
            Some(service) => assert_eq!(said(&answer), (200, *service), "{scenario}"),
            None => assert_eq!(answer.status, 404, "{scenario}: {answer:?}"),
        }
    }
}

#[tokio::test]
async fn path_rules() {
    let edge = Edge::start().await;
    let names = ["foo-exact", "foo-prefix", "aaa-slash-bbb-prefix", "aaa-prefix"];
    let _pods = services(&edge, &names).await;
    let more = services(&edge, &["aaa-slash-bbb-slash-prefix", "foo-slash-exact"]).await;
    let rule = |host: &str, paths: Value| json!({"host": host, "http": {"paths": paths}});
    let rules = json!([
        rule("exact-path-rules", json!([path("/foo", "Exact", "foo-exact")])),
        rule(
            "prefix-path-rules",
            json!([
                path("/foo", "Prefix", "foo-prefix"),
                path("/aaa/bbb", "Prefix", "aaa-slash-bbb-prefix"),
                path("/aaa", "Prefix", "aaa-prefix"),
            ])
        ),
        rule(
            "mixed-path-rules",
            json!([path("/foo", "Prefix", "foo-prefix"), path("/foo", "Exact", "foo-exact"),])
        ),
        rule(
            "trailing-slash-path-rules",
            json!([
                path("/aaa/bbb/", "Prefix", "aaa-slash-bbb-slash-prefix"),
                path("/foo/", "Exact", "foo-slash-exact"),
            ])
        ),
    ]);
    put(&edge, "path-rules", "skiff", &json!({"rules": rules}));
    exposed(&edge, "path-rules").await;
    let (exact, prefix) = ("exact-path-rules", "prefix-path-rules");
    let (mixed, slash) = ("mixed-path-rules", "trailing-slash-path-rules");
    check(
        &edge,
        &[
            ("exact: matching backend", exact, "/foo", Some("foo-exact")),
            ("exact: not with trailing slash", exact, "/foo/", None),
            ("exact: case sensitive", exact, "/FOO", None),
            ("exact: no other label", exact, "/bar", None),
            ("prefix: matching backend", prefix, "/foo", Some("foo-prefix")),
            (
                "prefix: the request's trailing slash is ignored",
                prefix,
                "/foo/",
                Some("foo-prefix"),
            ),
            ("prefix: case sensitive", prefix, "/FOO", None),
            ("prefix: longest path", prefix, "/aaa/bbb", Some("aaa-slash-bbb-prefix")),
            ("prefix: subpaths", prefix, "/aaa/bbb/ccc", Some("aaa-slash-bbb-prefix")),
            ("prefix: the shorter path", prefix, "/aaa/ccc", Some("aaa-prefix")),
            ("prefix: whole labels", prefix, "/aaaccc", None),
            ("mixed: Exact is preferred", mixed, "/foo", Some("foo-exact")),
            (
                "prefix with slash, request without",
                slash,
                "/aaa/bbb",
                Some("aaa-slash-bbb-slash-prefix"),
            ),
            (
                "prefix with slash, request with",
                slash,
                "/aaa/bbb/",
                Some("aaa-slash-bbb-slash-prefix"),
            ),
            ("exact with slash, request without", slash, "/foo", None),
        ],
    )
    .await;
    drop(more);
    edge.stop().await;
}

#[tokio::test]
async fn host_rules() {
    let edge = Edge::start().await;
    let _pods = services(&edge, &["wildcard-foo-com", "foo-bar-com"]).await;
    let own = edge.issue("foo.bar.com", std::time::Duration::from_secs(3600));
    edge.secret("conformance-tls", &own.cert_pem, &own.key_pem);
    let rule = |host: &str, service| json!({"host": host, "http": {"paths": [path("/", "Prefix", service)]}});
    let tls = json!([{"hosts": ["foo.bar.com"], "secretName": "conformance-tls"}]);
    let rules = json!([rule("*.foo.com", "wildcard-foo-com"), rule("foo.bar.com", "foo-bar-com")]);
    put(&edge, "host-rules", "skiff", &json!({"tls": tls, "rules": rules}));
    exposed(&edge, "host-rules").await;
    let public = &edge.public.cert_pem;
    until("TLS verifies the hostname", async || {
        edge.shown("foo.bar.com", public).await == der(&own)
    })
    .await;
    // The suite's client follows redirects: a host with TLS is sent there.
    let moved = edge.get(false, "foo.bar.com", "/", "").await;
    assert_eq!(moved.status, 308);
    check(
        &edge,
        &[
            ("not routed when the hostname does not match", "subdomain.bar.com", "/", None),
            ("wildcard: shared suffix", "bar.foo.com", "/", Some("wildcard-foo-com")),
            ("wildcard: not more than a single label", "baz.bar.foo.com", "/", None),
            ("wildcard: not without a label", "foo.com", "/", None),
        ],
    )
    .await;
    edge.stop().await;
}

#[tokio::test]
async fn default_backend() {
    let (edge, pod) = (Edge::start().await, Upstream::echo().await);
    edge.service("echo-service", "", &[pod.addr]);
    let backend = json!({"service": {"name": "echo-service", "port": {"number": 80}}});
    put(&edge, "default-backend", "skiff", &json!({"defaultBackend": backend}));
    exposed(&edge, "default-backend").await;
    for (method, host, path) in [
        ("GET", "my-host", "/"),
        ("GET", "my-host", "/sub-path"),
        ("POST", "some-host", "/"),
        ("PUT", "some-host", "/resource"),
        ("DELETE", "some-host", "/resource"),
        ("PATCH", "my-host", "/resource"),
    ] {
        let head = format!("{method} {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n");
        let answer = ask(edge.http, &format!("{head}User-Agent: Go-http-client/1.1\r\n\r\n")).await;
        assert_eq!(answer.status, 200, "{method} {host}{path}: {answer:?}");
        assert!(answer.body.starts_with(&format!("{method} {path}\n")), "{answer:?}");
        assert!(answer.body.contains("\nuser-agent: Go-http-client/1.1\n"), "{answer:?}");
        assert!(answer.head.contains("\r\ncontent-length: ") && answer.head.contains("\r\ndate: "));
    }
    edge.stop().await;
}

#[tokio::test]
async fn load_balancing() {
    let edge = Edge::start().await;
    let names = ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"];
    let mut pods = Vec::new();
    for name in names {
        pods.push(Upstream::saying(name).await);
    }
    let addresses: Vec<_> = pods.iter().map(|pod| pod.addr).collect();
    edge.service("echo-service", "", &addresses);
    let backend = json!({"service": {"name": "echo-service", "port": {"number": 80}}});
    put(&edge, "load-balancing", "skiff", &json!({"defaultBackend": backend}));
    exposed(&edge, "load-balancing").await;
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..100 {
        let answer = edge.get(false, "load-balancing", "/", "").await;
        assert_eq!(answer.status, 200);
        seen.insert(answer.body);
    }
    assert_eq!(seen.len(), 10, "100 requests reach 10 pods: {seen:?}");
    edge.stop().await;
}

#[tokio::test]
async fn ingress_class() {
    let edge = Edge::start().await;
    let _pods = services(&edge, &["ingress-class-prefix"]).await;
    let rule = json!({"host": "ingress-class",
        "http": {"paths": [path("/", "Prefix", "ingress-class-prefix")]}});
    put(&edge, "strange", "some-invalid-class-name", &json!({"rules": [rule]}));
    put(&edge, "ours", "skiff", &json!({}));
    exposed(&edge, "ours").await;
    let status = edge.api.value(&resource::INGRESSES, "default", "strange")["status"].clone();
    assert_eq!(status, Value::Null, "an invalid class shows no address");
    check(&edge, &[("an invalid class sends no traffic", "ingress-class", "/", None)]).await;
    edge.stop().await;
}
