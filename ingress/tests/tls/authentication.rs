//! Passwords, external authentication and client certificates.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use http_body_util::Full;
use hyper::Response;
use serde_json::{Value, json};
use skiff_kit::pki::{Ca, Identity, Request};
use skiff_proto::resource;
use skiff_test_support::wait::until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::edge::*;
use crate::fixture::*;

// Made by libxcrypt and OpenSSL. The password is "pw", except for `APR1_LONG`.
const BCRYPT: &str = "$2y$05$abcdefghijklmnopqrstuuHIrMEWpUCQe2YqFR3sXwQ75u4od..9q";
const APR1: &str = "$apr1$Ab3.xYz9$tHk9CifwHeGhOq5Dqp/PE1";
const APR1_LONG: &str = "$apr1$Ab3.xYz9$KSGz7DuziXQw.6vPnseuK/";
const SHA1: &str = "{SHA}GpHWL3ymc5liWkNopqtdSjuqYHM=";

pub fn annotations(pairs: &[(&str, &str)]) -> Value {
    let full = |(name, value): &(&str, &str)| {
        (format!("nginx.ingress.kubernetes.io/{name}"), json!(value))
    };
    Value::Object(pairs.iter().map(full).collect())
}

/// Creates an Ingress and its Service, and waits until an Ingress that is created later is served.
pub async fn serve(
    edge: &Edge,
    name: &str,
    at: (&str, &str),
    pods: &[&Upstream],
    pairs: &[(&str, &str)],
) {
    let addrs: Vec<_> = pods.iter().map(|pod| pod.addr).collect();
    edge.service(name, "", &addrs);
    let ready = format!("{name}.ready.test");
    edge.ingress(name, &[&ready], "/", json!([]), json!({}));
    until(name, async || edge.get(false, &ready, "/", "").await.status == 200).await;
    edge.ingress(name, &[at.0], at.1, json!([]), annotations(pairs));
    until(name, async || edge.get(false, &ready, "/", "").await.status == 404).await;
}

fn secret(edge: &Edge, name: &str, data: &[(&str, &str)]) {
    let data = data.iter().map(|(key, value)| ((*key).to_owned(), json!(STANDARD.encode(value))));
    edge.api.put(
        &resource::SECRETS,
        json!({"apiVersion": "v1", "kind": "Secret", "type": "Opaque",
            "metadata": {"namespace": "default", "name": name}, "data": Value::Object(data.collect())}),
    );
}

async fn has_event(edge: &Edge, text: &str) {
    until(text, async || edge.events().iter().any(|event| event.contains(text))).await;
}

async fn log_in(edge: &Edge, host: &str, credentials: &str) -> Answer {
    let header = format!("Authorization: Basic {}\r\n", STANDARD.encode(credentials));
    edge.get(false, host, "/", &header).await
}

#[tokio::test]
async fn basic_authentication_follows_its_secret() {
    let (edge, pod) = (Edge::start().await, Upstream::echo().await);
    let basic = [("auth-type", "basic"), ("auth-secret", "users"), ("auth-realm", "ä \"b\"")];
    serve(&edge, "web", ("web.test", "/"), &[&pod], &basic).await;
    assert_eq!(log_in(&edge, "web.test", "ann:pw").await.status, 503);
    has_event(&edge, "Secret default/users does not exist").await;

    let costly = BCRYPT.replace("$05$", "$31$");
    let file = format!(
        "\u{feff}ann:{BCRYPT}\n# staff\n bob:{APR1}:x\ncy:{SHA1}\r\ndi:{APR1_LONG}\nplain:pw\nslow:{costly}\n"
    );
    secret(&edge, "users", &[("auth", &file)]);
    until("the Secret", async || edge.get(false, "web.test", "/", "").await.status == 401).await;
    let challenge = edge.get(false, "web.test", "/", "").await.head;
    assert!(challenge.contains(r#"www-authenticate: basic realm="ä \"b\"""#), "{challenge}");
    for credentials in ["ann:pw", "bob:pw", "cy:pw", "di:correct horse battery staple", "ann:pw"] {
        let answer = log_in(&edge, "web.test", credentials).await;
        assert_eq!(answer.status, 200, "{credentials}");
        assert!(!answer.body.contains("authorization"), "the pod got the password");
    }
    for credentials in
        ["ann:pW", "ann:", "bob:", "bob:pw ", "cy:p", "eve:pw", "plain:pw", "slow:pw", "ann"]
    {
        assert_eq!(log_in(&edge, "web.test", credentials).await.status, 401, "{credentials}");
    }
    has_event(&edge, "2 of the users in Secret default/users cannot log in").await;

    secret(&edge, "users", &[("auth", &format!("bob:{APR1}"))]);
    until("ann's removal", async || log_in(&edge, "web.test", "ann:pw").await.status == 401).await;
    edge.api.remove(&resource::SECRETS, "default", "users");
    until("closing", async || log_in(&edge, "web.test", "bob:pw").await.status == 503).await;

    secret(&edge, "map", &[("ann", BCRYPT)]);
    let map =
        [("auth-type", "basic"), ("auth-secret", "default/map"), ("auth-secret-type", "auth-map")];
    serve(&edge, "map", ("map.test", "/"), &[&pod], &map).await;
    until("the map", async || log_in(&edge, "map.test", "ann:pw").await.status == 200).await;
    edge.stop().await;
}

#[tokio::test]
async fn wrong_passwords_for_one_ingress_do_not_block_another() {
    let (edge, pod) = (Edge::start().await, Upstream::saying("ok").await);
    for (name, hash) in [("slow", &*BCRYPT.replace("$05$", "$08$")), ("fast", SHA1)] {
        secret(&edge, name, &[("auth", &format!("ann:{hash}"))]);
        let (host, basic) =
            (format!("{name}.test"), [("auth-type", "basic"), ("auth-secret", name)]);
        serve(&edge, name, (&host, "/"), &[&pod], &basic).await;
        until(name, async || edge.get(false, &host, "/", "").await.status == 401).await;
    }
    let mut guesses: FuturesUnordered<_> =
        (0..100).map(|_| log_in(&edge, "slow.test", "ann:x")).collect();
    while guesses.next().await.expect("a guess is rejected").status != 503 {}
    assert_eq!(log_in(&edge, "fast.test", "ann:pw").await.status, 200);
    drop(guesses);
    edge.stop().await;
}

#[tokio::test]
async fn invalid_authentication_settings_close_the_ingress() {
    let (edge, pod) = (Edge::start().await, Upstream::saying("ok").await);
    secret(&edge, "users", &[("auth", &format!("ann:{SHA1}"))]);
    let cases: [(&[(&str, &str)], &str); 8] = [
        (&[("auth-secret", "users")], "auth-type: is required"),
        (&[("auth-type", "digest"), ("auth-secret", "users")], "only basic is supported"),
        (
            &[("auth-type", "basic"), ("auth-secret", "other/users")],
            "must be in the Ingress's namespace",
        ),
        (&[("auth-url", "")], "auth-url: is required"),
        (&[("auth-url", "http://$http_x_target/")], "with a fixed host or $host"),
        (
            &[("auth-url", "http://a/"), ("auth-response-headers", "Content-Length")],
            "is not a header that",
        ),
        (&[("auth-url", "http://a/"), ("auth-snippet", "x")], "auth-snippet: is not supported"),
        (&[("auth-tls-secret", "users")], "it has no ca.crt"),
    ];
    for (number, (pairs, event)) in cases.into_iter().enumerate() {
        let (name, host) = (format!("case{number}"), format!("case{number}.test"));
        serve(&edge, &name, (&host, "/"), &[&pod], pairs).await;
        has_event(&edge, event).await;
        assert_eq!(log_in(&edge, &host, "ann:pw").await.status, 503, "{pairs:?}");
    }
    edge.stop().await;
}

#[tokio::test]
async fn client_certificates_without_a_rule_are_reported() {
    let (edge, pod) = (Edge::start().await, Upstream::saying("ok").await);
    secret(&edge, "ca", &[("ca.crt", &edge.public.cert_pem)]);
    edge.service("web", "", &[pod.addr]);
    let annotations = annotations(&[("auth-tls-secret", "default/ca")]);
    let backend = json!({"service": {"name": "web", "port": {"number": 80}}});
    edge.api.put(
        &resource::INGRESSES,
        json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
            "metadata": {"namespace": "default", "name": "web", "annotations": annotations},
            "spec": {"ingressClassName": "skiff", "defaultBackend": backend}}),
    );
    has_event(&edge, "auth-tls-secret: needs a rule").await;
    assert_ne!(edge.get(false, "any.test", "/", "").await.status, 200);
    edge.stop().await;
}

/// Responds with the status in the request's cookie, and records the last request.
async fn authentication_service() -> (Upstream, Arc<Mutex<String>>) {
    let last = Arc::new(Mutex::new(String::new()));
    let recorded = last.clone();
    let service = Upstream::start(move |request| {
        let text = format!("{} {} {:?}", request.method(), request.uri(), request.headers());
        *recorded.lock().expect("not poisoned") = text;
        let cookie = request.headers().get("cookie").and_then(|value| value.to_str().ok());
        let status: u16 = cookie.and_then(|cookie| cookie.parse().ok()).unwrap_or(200);
        let response = Response::builder().status(status).header("x-user", "ann");
        let response =
            response.header("set-cookie", "session=new").header("www-authenticate", "Bearer");
        std::future::ready(response.body(Full::from("private")).expect("a response"))
    });
    (service.await, last)
}

#[tokio::test]
async fn an_authentication_service_decides_each_request() {
    let (edge, pod) = (Edge::start().await, Upstream::echo().await);
    let (service, last) = authentication_service().await;
    serve(&edge, "login", ("login.test", "/"), &[&service], &[]).await;
    let url = ("auth-url", "http://login.default.svc.cluster.local/verify?host=$host");
    let headers = ("auth-response-headers", "X-User, X-Groups");
    serve(&edge, "web", ("web.test", "/"), &[&pod], &[url, headers]).await;

    let request = "POST /a?b=c HTTP/1.1\r\nHost: web.test\r\nConnection: close, x-user\r\n\
        X-User: root\r\nX_User: root\r\nX-Groups: root\r\nX-Original-URL: root\r\nContent-Length: 2\r\n\r\nhi";
    let answer = ask(edge.http, request).await;
    assert!(
        answer.body.starts_with("POST /a?b=c") && answer.body.contains("x-user: ann"),
        "{answer:?}"
    );
    assert_eq!(answer.body.matches("root").count(), 1, "only X-Original-URL is the client's");
    assert!(answer.head.contains("set-cookie: session=new"), "{answer:?}");
    let seen = last.lock().expect("not poisoned").clone();
    assert!(
        seen.starts_with("GET /verify?host=web.test ") && !seen.contains("content-length"),
        "{seen}"
    );
    for header in [
        r#""host": "login.default.svc.cluster.local""#,
        r#""x-original-url": "http://web.test/a?b=c""#,
        r#""x-original-method": "POST""#,
        r#""x-forwarded-for": "127.0.0.1""#,
    ] {
        assert!(seen.contains(header), "{header} in {seen}");
    }
    for (from_service, expected) in [(204, 200), (401, 401), (403, 403), (302, 500), (404, 500)] {
        let answer = edge.get(false, "web.test", "/", &format!("Cookie: {from_service}\r\n")).await;
        assert_eq!(answer.status, expected, "{from_service}");
        assert_eq!(answer.head.contains("www-authenticate: bearer"), expected == 401);
        assert!(!answer.body.contains("private"));
    }

    let unreachable = format!("http://{}/", refusing().await);
    serve(&edge, "down", ("down.test", "/"), &[&pod], &[("auth-url", &unreachable)]).await;
    assert_eq!(edge.get(false, "down.test", "/", "").await.status, 500);
    edge.stop().await;
}

#[tokio::test]
async fn a_snippet_sets_headers_for_the_authentication_service() {
    let (edge, pod) = (Edge::start().await, Upstream::echo().await);
    let (service, last) = authentication_service().await;
    let url = format!("http://{}/", service.addr);
    let snippet = "proxy_set_header X-Forwarded-Host $http_host; # the application\n\
        proxy_set_header X-Role 'a; b';proxy_set_header X-Token $http_authorization;\n\
        proxy_set_header X-Debug \"\";";
    let pairs = [("auth-url", &*url), ("auth-snippet", snippet)];
    serve(&edge, "web", ("web.test", "/"), &[&pod], &pairs).await;
    let headers = "Authorization: Bearer t\r\nX-Role: root\r\nX-Debug: root\r\n";
    let answer = edge.get(false, "web.test", "/", headers).await;
    assert!(answer.status == 200 && !answer.body.contains("x-token"), "{answer:?}");
    let seen = last.lock().expect("not poisoned").clone();
    for header in
        [r#""x-forwarded-host": "web.test""#, r#""x-role": "a; b""#, r#""x-token": "Bearer t""#]
    {
        assert!(seen.contains(header) && !seen.contains("root"), "{header} in {seen}");
    }
    assert_eq!(edge.get(false, "web.test", "/", "Cookie: 401\r\n").await.status, 401);
    edge.stop().await;
}

#[tokio::test]
async fn a_missing_authentication_service_is_named() {
    let (edge, pod) = (Edge::start().await, Upstream::echo().await);
    let url = ("auth-url", "http://login.default.svc.cluster.local/");
    serve(&edge, "web", ("web.test", "/"), &[&pod], &[url]).await;
    let answer = edge.get(false, "web.test", "/", "").await;
    let is_named = answer.body.contains("Service default/login does not exist");
    assert!(answer.status == 500 && is_named, "{answer:?}");
    edge.stop().await;
}

#[tokio::test]
async fn a_service_on_the_same_host_authenticates_and_signs_in() {
    let (edge, pod) = (Edge::start().await, Upstream::saying("ok").await);
    let (service, _) = authentication_service().await;
    let url = ("auth-url", "https://$host/oauth2/auth");
    let sign_in = ("auth-signin", "https://$host/oauth2/start?rd=$escaped_request_uri");
    serve(&edge, "web", ("web.test", "/"), &[&pod], &[url, sign_in]).await;
    let alone = edge.get(false, "web.test", "/", "").await;
    assert_eq!(alone.status, 500, "the application must not approve its own requests");
    serve(&edge, "admin", ("admin.test", "/admin"), &[&pod], &[url]).await;
    serve(&edge, "wildcard", ("*.test", "/oauth2"), &[&service], &[]).await;
    let other_host = edge.get(false, "admin.test", "/admin", "").await;
    assert_eq!(other_host.status, 500, "a rule for another host must not approve them");
    serve(&edge, "proxy", ("web.test", "/oauth2"), &[&service], &[]).await;
    assert_eq!(said(&edge.get(false, "web.test", "/", "").await), (200, "ok"));

    let direct = format!("http://{}/", service.addr);
    let portal =
        [("auth-url", &*direct), ("auth-signin", "https://login.test/?rm=$request_method")];
    serve(&edge, "portal", ("portal.test", "/"), &[&pod], &portal).await;
    for (host, location) in [
        ("web.test", "https://web.test/oauth2/start?rd=%2fa%3fb%3d1%26c"),
        ("portal.test", "https://login.test/?rm=get&rd=http://portal.test%2fa%3fb%3d1%26c"),
    ] {
        let answer = edge.get(false, host, "/a?b=1&c", "Cookie: 401\r\n").await;
        assert_eq!(answer.status, 302);
        assert!(answer.head.contains(&format!("location: {location}\r")), "{answer:?}");
    }
    edge.stop().await;
}

async fn connect_as(edge: &Edge, client: Option<&Identity>, name: &str) -> TlsStream<TcpStream> {
    let config = skiff_kit::tls::client_config(&edge.cluster_ca_pem, client).expect("a client");
    let stream = TcpStream::connect(edge.https).await.expect("connects");
    let name = name.to_owned().try_into().expect("a name");
    TlsConnector::from(Arc::new(config)).connect(name, stream).await.expect("speaks TLS")
}

/// Connects to the server name `name`, and requests `host` and `path`.
async fn get_as(
    edge: &Edge,
    client: Option<&Identity>,
    name: &str,
    (host, path): (&str, &str),
) -> Answer {
    let mut stream = connect_as(edge, client, name).await;
    let forged = "ssl-client-verify: SUCCESS\r\nssl-client-subject-dn: CN=root";
    let request =
        format!("GET {path} HTTP/1.1\r\nHost: {host}\r\n{forged}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("writes");
    let mut text = String::new();
    stream.read_to_string(&mut text).await.expect("reads");
    parse(&text)
}

#[tokio::test]
async fn client_certificates_are_verified_for_the_requested_host() {
    let (edge, pod) = (Edge::start().await, Upstream::echo().await);
    let other_ca = Ca::load_or_create(edge.dir.path(), "other").expect("a CA");
    let issue = |ca: &Ca, name: &str| {
        let request = Request {
            common_name: name.into(),
            organization: Some("a, b".into()),
            ..Request::default()
        };
        ca.issue(&request, Duration::from_secs(3600)).expect("issues")
    };
    let (ann, bob, eve) =
        (issue(&edge.public, "ann"), issue(&edge.public, "bob"), issue(&other_ca, "ann"));
    secret(&edge, "ca", &[("ca.crt", &edge.public.cert_pem)]);
    secret(&edge, "other", &[("ca.crt", &other_ca.cert_pem)]);
    let ca = ("auth-tls-secret", "default/ca");
    for (name, pairs) in [
        ("open", &[][..]),
        ("on", &[ca, ("auth-tls-pass-certificate-to-upstream", "true")]),
        ("optional", &[ca, ("auth-tls-verify-client", "optional")]),
        ("any", &[ca, ("auth-tls-verify-client", "optional_no_ca")]),
        ("ann", &[ca, ("auth-tls-match-cn", "CN=ann(,|$)")]),
        ("page", &[ca, ("auth-tls-error-page", "https://help.test/")]),
        ("other", &[("auth-tls-secret", "other")]),
    ] {
        let host = format!("{name}.test");
        serve(&edge, name, (&host, "/"), &[&pod], pairs).await;
        until(name, async || edge.get(false, &host, "/", "").await.status != 503).await;
    }
    serve(&edge, "sibling", ("on.test", "/more"), &[&pod], &[]).await;
    serve(&edge, "solver", ("on.test", "/.well-known/acme-challenge/x"), &[&pod], &[]).await;

    for (client, name, target, status, text) in [
        (
            Some(&ann),
            "on.test",
            ("on.test", "/"),
            200,
            "ssl-client-cert: -----BEGIN%20CERTIFICATE-----%0A",
        ),
        (Some(&ann), "on.test", ("on.test", "/more"), 200, "O=a\\, b"),
        (None, "on.test", ("on.test", "/"), 400, "required"),
        (None, "on.test", ("on.test", "/more"), 400, "required"),
        (Some(&eve), "on.test", ("on.test", "/"), 400, "rejected"),
        (None, "optional.test", ("optional.test", "/"), 200, "ssl-client-verify: NONE"),
        (Some(&eve), "optional.test", ("optional.test", "/"), 400, "rejected"),
        (Some(&eve), "any.test", ("any.test", "/"), 200, "ssl-client-verify: FAILED:"),
        (Some(&ann), "ann.test", ("ann.test", "/"), 200, "ssl-client-verify: SUCCESS"),
        (Some(&bob), "ann.test", ("ann.test", "/"), 403, "not allowed"),
        (None, "page.test", ("page.test", "/"), 302, "https://help.test/"),
        (Some(&ann), "open.test", ("on.test", "/"), 421, "connection"),
        (Some(&eve), "other.test", ("on.test", "/"), 400, "rejected"),
    ] {
        let answer = get_as(&edge, client, name, target).await;
        let is_expected = answer.status == status && answer.body.contains(text);
        assert!(is_expected && !answer.body.contains("CN=root"), "{name} {target:?}: {answer:?}");
    }
    let (service, last) = authentication_service().await;
    let url = format!("http://{}/", service.addr);
    serve(&edge, "both", ("both.test", "/"), &[&pod], &[ca, ("auth-url", &url)]).await;
    assert_eq!(get_as(&edge, Some(&bob), "both.test", ("both.test", "/")).await.status, 200);
    let seen = last.lock().expect("not poisoned").clone();
    assert!(seen.contains("CN=bob") && !seen.contains("CN=root"), "{seen}");
    assert_eq!(edge.get(false, "on.test", "/", "").await.status, 400, "over plain HTTP");
    assert_eq!(edge.get(false, "on.test", "/.well-known/acme-challenge/x", "").await.status, 200);

    serve(&edge, "part", ("part.test", "/part"), &[&pod], &[]).await;
    edge.ingress("any", &[""], "/", json!([]), annotations(&[ca]));
    until("the rule without a host", async || {
        edge.get(false, "x.test", "/", "").await.status == 400
    })
    .await;
    // Only hosts with requests that fall through to that rule are asked for a certificate.
    assert_eq!(get_as(&edge, Some(&ann), "part.test", ("part.test", "/")).await.status, 200);
    assert_eq!(get_as(&edge, Some(&ann), "open.test", ("x.test", "/")).await.status, 421);
    edge.stop().await;
}

#[tokio::test]
async fn a_certificate_that_expires_is_rejected_on_its_open_connection() {
    let (edge, pod) = (Edge::start().await, Upstream::echo().await);
    secret(&edge, "ca", &[("ca.crt", &edge.public.cert_pem)]);
    serve(&edge, "on", ("on.test", "/"), &[&pod], &[("auth-tls-secret", "default/ca")]).await;
    until("the rule", async || edge.get(false, "on.test", "/", "").await.status == 400).await;
    let ann = edge.issue("ann", Duration::from_secs(6));
    let stream = connect_as(&edge, Some(&ann), "on.test").await;
    let mut connection = skiff_kit::http::connect(stream).await.expect("HTTP");
    let mut get = async || {
        let request = http::Request::get("/").header("host", "on.test").body(Full::default());
        connection.ready().await.expect("an open connection");
        let response = connection.send_request(request.expect("a request")).await;
        let (head, body) = response.expect("a response").into_parts();
        http_body_util::BodyExt::collect(body).await.expect("a body");
        (head.status.as_u16(), head.headers.get("connection").is_some_and(|it| it == "close"))
    };
    assert_eq!(get().await, (200, false));
    let last_second = skiff_kit::pki::expires_at(&ann.cert_pem).expect("an end");
    skiff_kit::clock::until(last_second + Duration::from_secs(1)).await;
    assert_eq!(get().await, (400, true));
    edge.stop().await;
}
