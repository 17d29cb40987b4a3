//! Each form of an annotation, with a request and its response. Unless a comment says otherwise,
//! the expected responses of the path, rewrite, redirect, source range and CORS cases are those of
//! nginx 1.22 with the configuration that ingress-nginx's template generates.

use std::sync::{Arc, Mutex};

use http_body_util::Full;
use hyper::Response;
use serde_json::{Value, json};
use skiff_client::testing::random::Random;
use skiff_proto::resource;
use skiff_test_support::wait::until;
use tokio::io::AsyncWriteExt;

use super::edge::*;
use crate::fixture::*;

/// A path with its type, and annotations. A name without a `/` gets ingress-nginx's prefix.
type Spec<'s> = (&'s str, &'s str, &'s [(&'s str, &'s str)]);

const ANY: &str = "ImplementationSpecific";
const PRIVATE: (&str, &str) = ("whitelist-source-range", "10.0.0.0/8");
const REGEX: (&str, &str) = ("use-regex", "true");

/// An ingress with the Services `s0` and `s1`, whose pods respond with their name and the request.
struct Lab {
    edge: Edge,
    _pods: Vec<Upstream>,
    hosts: usize,
    failures: Vec<String>,
}

fn object(name: &str, host: &str, service: &str, (path, path_type, pairs): Spec<'_>) -> Value {
    let annotation = |(name, value): &(&str, &str)| match name.contains('/') {
        true => ((*name).to_owned(), json!(value)),
        false => (format!("nginx.ingress.kubernetes.io/{name}"), json!(value)),
    };
    let annotations: serde_json::Map<_, _> = pairs.iter().map(annotation).collect();
    let backend = json!({"service": {"name": service, "port": {"number": 80}}});
    let paths = json!([{"path": path, "pathType": path_type, "backend": backend}]);
    json!({"apiVersion": "networking.k8s.io/v1", "kind": "Ingress",
        "metadata": {"namespace": "default", "name": name, "annotations": annotations},
        "spec": {"ingressClassName": "skiff", "rules": [{"host": host, "http": {"paths": paths}}]}})
}

impl Lab {
    async fn start() -> Self {
        let (edge, mut pods) = (Edge::start().await, Vec::new());
        for name in ["s0", "s1"] {
            let pod = Upstream::start(move |request| async move {
                let mut text = format!("{name} {}", request.uri());
                for header in ["host", "x-forwarded-prefix"] {
                    let value = request.headers().get(header).map(|v| v.to_str().expect("ASCII"));
                    text.extend(value.filter(|v| !v.ends_with(".test")).map(|v| format!(" {v}")));
                }
                Response::new(Full::from(text))
            });
            let pod = pod.await;
            edge.service(name, "", &[pod.addr]);
            edge.ingress(name, &[name], "/", json!([]), json!({}));
            until(name, async || edge.get(false, name, "/", "").await.status == 200).await;
            pods.push(pod);
        }
        Self { edge, _pods: pods, hosts: 0, failures: Vec::new() }
    }

    /// Creates the Ingresses, and waits until one that is created after them is served.
    async fn put(&mut self, objects: impl IntoIterator<Item = Value>) {
        self.hosts += 1;
        let last = format!("last{}", self.hosts);
        for object in objects.into_iter().chain([object(&last, &last, "s0", ("/", ANY, &[]))]) {
            self.edge.api.put(&resource::INGRESSES, object);
        }
        until(&last, async || self.edge.get(false, &last, "/", "").await.status != 404).await;
    }

    /// Creates the Ingresses on a new host, the first for `s0` and the second for `s1`.
    async fn host(&mut self, specs: &[Spec<'_>]) -> String {
        let host = format!("h{}.test", self.hosts);
        let ingress = |(n, spec): (usize, &Spec<'_>)| {
            object(&format!("{host}-{n}"), &host, &format!("s{n}"), *spec)
        };
        self.put(specs.iter().enumerate().map(ingress)).await;
        host
    }

    async fn check(&mut self, specs: &[Spec<'_>], requests: &[(&str, &str)]) {
        let host = self.host(specs).await;
        for (path, expected) in requests {
            self.expect(&host, path, expected, &format!("{specs:?}")).await;
        }
    }

    /// `expected` is the body of a 200 response, or else the status code and any `Location`.
    async fn expect(&mut self, host: &str, path: &str, expected: &str, case: &str) {
        let response = self.edge.get(false, host, path, "").await;
        let found = match (response.status, header(&response, "location")) {
            (200, _) => response.body.clone(),
            (status, Some(location)) => format!("{status} {location}"),
            (status, None) => status.to_string(),
        };
        if found != expected {
            self.failures.push(format!("{case} {host}{path}: {found:?}, expected {expected:?}"));
        }
    }

    /// Waits for an Event. Stops earlier if a check failed, since the Event may then never come.
    async fn event(&self, text: &str) {
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n"));
        until(text, async || self.edge.events().iter().any(|event| event.contains(text))).await;
    }

    async fn finish(self) {
        assert!(self.failures.is_empty(), "{}", self.failures.join("\n"));
        self.edge.stop().await;
    }
}

fn header<'r>(response: &'r Answer, name: &str) -> Option<&'r str> {
    response.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

#[tokio::test]
async fn rewrite_target_has_the_forms_of_nginx() {
    let mut lab = Lab::start().await;
    for (path, target, request, expected) in [
        ("/api(/.*)", "$1", "/api/x", "s0 /x"),
        ("/api(/.*)", "$1", "/API/X?q=1", "s0 /X?q=1"),
        ("/api(/.*)", "$1", "/api", "404"),
        ("/api(/.*)", "$1", "/x/../%61pi/a%20b%3F%25%FF[c]", "s0 /a%20b%3F%25%FF[c]"),
        ("/app(/|$)(.*)", "/$2", "/app", "s0 /"),
        ("/dog", "/cat", "/DOGMA/x?y", "s0 /cat?y"),
        ("/v1.0", "/x", "/v1x0", "s0 /x"),
        ("/", "/", "/a/b?c", "s0 /a/b?c"),
        ("/", "", "/a/b", "s0 /a/b"),
        ("/(.*)", "/i.php?p=$1", "/a%26b+c?d=e", "s0 /i.php?p=a%26b%2Bc&d=e"),
        ("/(.*)", "/n/$1?", "/a?b=c", "s0 /n/a"),
        ("/(.{3})", "/$1", "/a%20bc", "s0 /a%20b"),
        ("/café/(.*)", "/$1", "/caf%C3%A9/x", "s0 /x"),
        ("/(a)/(b)", "/$2/$1/$3/$10", "/a/b", "s0 /b/a//a0"),
        ("/", "/$namespace$uri", "/a%20b?c", "s0 /default/a%20b?c"),
        ("/old/(.*)", "https://new.test/$1", "/old/a?b=c", "302 https://new.test/a?b=c"),
        ("/old/(.*)", "$scheme://new.test/$1?", "/old/a?b=c", "302 http://new.test/a"),
        // nginx sends a request without a leading slash, which is invalid.
        ("/api(/|$)(.*)", "$2", "/api/x", "s0 /x"),
        // nginx has more variables, including named groups.
        ("/(?<user>.*)", "/home/$user", "/x", "503"),
    ] {
        lab.check(&[(path, ANY, &[("rewrite-target", target)])], &[(request, expected)]).await;
    }
    lab.finish().await;
}

#[tokio::test]
async fn one_expression_makes_all_paths_of_a_host_case_insensitive() {
    let mut lab = Lab::start().await;
    let all: Spec<'_> = ("/(.*)", ANY, &[("rewrite-target", "/$1")]);
    let requests = [("/api/x", "s1 /api/x"), ("/API/x", "s1 /API/x"), ("/apis", "s0 /apis")];
    lab.check(&[all, ("/api", "Prefix", &[])], &requests).await;
    lab.check(&[all, ("/img/.*png", ANY, &[])], &[("/img/a.png", "s1 /img/a.png")]).await;
    let admin: Spec<'_> = ("/admin", "Prefix", &[PRIVATE]);
    lab.check(&[("/", ANY, &[REGEX]), admin], &[("/ADMIN/x", "403")]).await;
    let tie: [Spec<'_>; 2] = [("/[a-z]", ANY, &[REGEX]), ("/[b-z]", ANY, &[REGEX])];
    lab.check(&tie, &[("/b", "s1 /b")]).await;
    // In nginx, an Exact path becomes a prefix. Kubernetes specifies that it matches the whole path.
    lab.check(&[("/e", "Exact", &[REGEX])], &[("/E", "s0 /E"), ("/e/x", "404")]).await;
    lab.finish().await;
}

#[tokio::test]
async fn redirects_and_headers_expand_variables() {
    let mut lab = Lab::start().await;
    let url = ("permanent-redirect", "https://n.test");
    for (pairs, request, expected) in [
        (
            &[("permanent-redirect", "https://n.test/$1"), REGEX][..],
            "/o/a?b",
            "301 https://n.test/o",
        ),
        (&[("temporal-redirect", "/n$uri$is_args$args"), REGEX], "/o/a?b", "302 /n/o/a?b"),
        (&[url, ("temporal-redirect-code", "307"), REGEX], "/o/a", "301 https://n.test"),
        (&[url, ("permanent-redirect-code", "399"), REGEX], "/o/a", "301 https://n.test"),
        (&[("app-root", "/o/a"), REGEX], "/", "302 /o/a"),
        (&[("rewrite-target", "/$2"), ("x-forwarded-prefix", "/$1")], "/o/a", "s0 /a /o"),
        (
            &[("upstream-vhost", "$service_name.$namespace.svc:$service_port"), REGEX],
            "/o/a",
            "s0 /o/a s0.default.svc:80",
        ),
    ] {
        lab.check(&[("/(o)/(.*)", ANY, pairs)], &[(request, expected)]).await;
    }
    let host = lab.host(&[("/", ANY, &[("from-to-www-redirect", "true")])]).await;
    let expected = format!("308 http://{host}:8080/a");
    lab.expect(&format!("www.{host}:8080"), "/a", &expected, "the port is kept").await;
    let forced: &[_] = &[("force-ssl-redirect", "true")];
    let challenge = "/.well-known/acme-challenge/x";
    lab.check(&[(challenge, ANY, forced)], &[(challenge, &format!("s0 {challenge}"))]).await;
    lab.finish().await;
}

#[tokio::test]
async fn an_alias_has_all_rules_of_its_host_and_never_replaces_a_host() {
    let mut lab = Lab::start().await;
    let aliases = [("server-alias", "alias.test, taken.test")];
    lab.host(&[("/", ANY, &aliases), ("/admin", "Prefix", &[PRIVATE])]).await;
    let mut secure = object("secure", "tls.test", "s0", ("/", ANY, &[("server-alias", "b.test")]));
    secure["spec"]["tls"] = json!([{"hosts": ["tls.test"]}]);
    lab.put([object("younger", "taken.test", "s1", ("/", ANY, &[])), secure]).await;
    let moved = format!("308 https://tls.test:{}/", lab.edge.https.port());
    for (host, path, expected) in [
        ("alias.test", "/", "s0 /"),
        ("alias.test", "/admin", "403"),
        ("taken.test", "/", "s1 /"),
        ("tls.test", "/", &moved),
        ("b.test", "/", "s0 /"),
    ] {
        lab.expect(host, path, expected, "alias").await;
    }
    lab.event("server-alias: host \"taken.test\" is already in use").await;
    lab.finish().await;
}

#[tokio::test]
async fn unsupported_restrictions_close_the_ingress() {
    let mut lab = Lab::start().await;
    let closing = [
        ("server-snippet", "location /admin { deny all; }"),
        ("configuration-snippet", "deny all;"),
        ("modsecurity-snippet", "SecRuleEngine On"),
        ("enable-modsecurity", "true"),
        ("enable-owasp-core-rules", "true"),
        ("enable-global-auth", "true"),
        ("proxy-ssl-verify", "on"),
        ("whitelist-source-ranges", "10.0.0.0/8"),
        ("ingress.kubernetes.io/auth-type", "basic"),
        ("traefik.ingress.kubernetes.io/router.middlewares", "default-login@kubernetescrd"),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "vpn"),
        ("nginx.org/location-snippets", "deny all;"),
        ("haproxy.org/allow-list", "10.0.0.0/8"),
        ("konghq.com/plugins", "login"),
        ("alb.ingress.kubernetes.io/scheme", "internal"),
    ];
    let reported = [
        ("limit-rate", "1"),
        ("auth-cache-key", "$remote_addr"),
        ("enable-modsecurity", "false"),
        ("no-such-annotation", "x"),
        ("proxy-http-version", "1.0"),
        ("proxy-request-buffering", "on"),
        ("session-cookie-name", "route"),
        ("cors-max-age", "1"),
        ("canary-weight", "1"),
        ("permanent-redirect-code", "308"),
        ("traefik.ingress.kubernetes.io/router.entrypoints", "web, websecure"),
        ("haproxy.org/cors-allow-origin", "*"),
    ];
    for (pairs, expected) in [(&closing[..], "503"), (&reported, "s0 /admin")] {
        for pair in pairs {
            lab.check(&[("/", ANY, &[*pair])], &[("/admin", expected)]).await;
        }
    }
    let local = "127.0.0.0/8";
    let harmless = [
        ("configuration-snippet", ""),
        ("cert-manager.io/private-key-algorithm", "ECDSA"),
        ("whitelist-source-range", local),
        ("ingress.kubernetes.io/whitelist-source-range", local),
    ];
    lab.check(&[("/", ANY, &harmless)], &[("/", "s0 /")]).await;
    for (name, _) in closing {
        lab.event(&format!("{name}: is not supported and may restrict access")).await;
    }
    for (name, _) in reported {
        lab.event(&format!("{name}: has no effect")).await;
    }
    lab.finish().await;
}

#[tokio::test]
async fn other_rules_do_not_bypass_a_restriction() {
    let mut lab = Lab::start().await;
    let open: Spec<'_> = ("/", ANY, &[]);
    let certificates: Spec<'_> = ("/a", ANY, &[("auth-tls-secret", "default/ca")]);
    lab.check(&[open, certificates], &[("/", "503")]).await;
    lab.check(&[open, ("/a", ANY, &[("auth-url", "http://a")])], &[("/", "s0 /")]).await;
    // An Ingress in another namespace cannot close the routes of an older one.
    let host = lab.host(&[open]).await;
    let mut other = object("other", &host, "s0", certificates);
    other["metadata"]["namespace"] = json!("other");
    lab.put([other]).await;
    lab.expect(&host, "/", "s0 /", "another namespace").await;
    // Look-ahead is not supported.
    let admin: Spec<'_> = ("/admin(?!/public)", ANY, &[REGEX, PRIVATE]);
    lab.check(&[open, admin], &[("/admin", "503"), ("/shop", "s0 /shop")]).await;
    let canary: Spec<'_> = ("/", ANY, &[("canary", "true"), ("canary-weight", "100"), PRIVATE]);
    lab.check(&[open, canary], &[("/", "s0 /")]).await;
    lab.check(&[("/", ANY, &[("whitelist-source-range", "::/0")])], &[("/", "403")]).await;
    let both = [("allowlist-source-range", "10.0.0.0/8"), ("whitelist-source-range", "0.0.0.0/0")];
    lab.check(&[("/", ANY, &both)], &[("/", "403")]).await;
    lab.event("HostClosed").await;
    lab.event("canary: gets no requests").await;
    lab.finish().await;
}

#[tokio::test]
async fn an_unsupported_restriction_in_the_settings_closes_all_ingresses() {
    let lab = Lab::start().await;
    for (key, status) in [("block-cidrs", 503), ("allow-snippet-annotations", 200)] {
        lab.edge.api.put(
            &resource::CONFIG_MAPS,
            json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {key: "x"},
                "metadata": {"namespace": "kube-system", "name": "skiff-ingress"}}),
        );
        until(key, async || lab.edge.get(false, "s0", "/", "").await.status == status).await;
        lab.event(key).await;
    }
    lab.finish().await;
}

#[tokio::test]
async fn an_invalid_cors_origin_does_not_allow_all_origins() {
    let mut lab = Lab::start().await;
    let cors = [
        ("enable-cors", "true"),
        ("cors-allow-origin", "https://a.test, b.test, null"),
        ("cors-allow-credentials", "False"),
        PRIVATE,
    ];
    // The headers are also set on the ingress's own 403 response.
    for pairs in [&cors[..3], &cors] {
        let host = lab.host(&[("/", ANY, pairs)]).await;
        for (origin, allowed) in
            [("https://c.test", false), ("https://a.test", true), ("null", true)]
        {
            let response = lab.edge.get(false, &host, "/", &format!("Origin: {origin}\r\n")).await;
            assert_eq!(header(&response, "access-control-allow-origin"), allowed.then_some(origin));
            assert_eq!(header(&response, "access-control-allow-credentials"), None);
        }
    }
    lab.finish().await;
}

#[tokio::test]
async fn the_affinity_cookie_has_the_rules_path_and_outranks_a_canary_header() {
    let mut lab = Lab::start().await;
    let sticky =
        [("affinity", "cookie"), ("session-cookie-name", "r"), ("session-cookie-secure", "1")];
    let canary = [("canary", "true"), ("canary-by-header", "try")];
    let host = lab.host(&[("/shop", "Prefix", &sticky), ("/shop", "Prefix", &canary)]).await;
    let first = lab.edge.get(false, &host, "/shop", "Try: always\r\n").await;
    let (cookie, attributes) =
        header(&first, "set-cookie").and_then(|c| c.split_once("; ")).expect("a cookie");
    assert_eq!((&*first.body, attributes), ("s1 /shop", "path=/shop; secure; httponly"));
    let fields = format!("Try: never\r\nCookie: {cookie}\r\n");
    assert_eq!(lab.edge.get(false, &host, "/shop", &fields).await.body, "s1 /shop");
    lab.finish().await;
}

#[tokio::test]
async fn auto_http_uses_the_clients_scheme() {
    let mut lab = Lab::start().await;
    let host = lab.host(&[("/", ANY, &[("backend-protocol", "AUTO_HTTP")])]).await;
    assert_eq!(lab.edge.get(false, &host, "/", "").await.status, 200);
    assert_eq!(lab.edge.get(true, &host, "/", "").await.status, 502, "the pod has no TLS");
    lab.finish().await;
}

/// Property: no annotation value and no request path can add a header line or a cookie attribute,
/// in the request to the pod or in the response to the client.
#[tokio::test]
async fn user_text_stays_inside_its_header() {
    const SINKS: [(&str, &str); 13] = [
        ("app-root", "/"),
        ("cors-allow-headers", "a"),
        ("cors-allow-methods", "GET"),
        ("cors-expose-headers", "a"),
        ("cors-max-age", "1"),
        ("permanent-redirect", "https://a.test/"),
        ("rewrite-target", "/"),
        ("rewrite-target", "https://a.test/"),
        ("session-cookie-domain", "a"),
        ("session-cookie-name", "a"),
        ("session-cookie-path", "/"),
        ("upstream-vhost", "a"),
        ("x-forwarded-prefix", "/"),
    ];
    const VALUES: [&str; 12] = [
        "\r\nevil: 1",
        "\nevil: 1",
        "\revil: 1",
        "\0",
        "; evil=1",
        " HTTP/1.1",
        "é",
        "?",
        "$1",
        "$uri",
        "$args",
        "$request_uri",
    ];
    const PATHS: [&str; 7] = ["", "%0devil:%201", "%0d%0aevil:%201", "%00", "%20", "%ff", "?%0a"];
    fn check_head(head: &str, case: &str) {
        for line in head.trim_end().split("\r\n") {
            assert!(line.bytes().all(|byte| (b' '..=b'~').contains(&byte)), "{case}: {head:?}");
            let is_cookie = line.starts_with("set-cookie");
            assert!(!(line.starts_with("evil") || is_cookie && line.contains("evil")), "{case}");
        }
    }
    let mut lab = Lab::start().await;
    let heads = Arc::new(Mutex::new(Vec::new()));
    let seen = heads.clone();
    let pod = raw_upstream(move |mut stream| {
        let seen = seen.clone();
        async move {
            let head = read_head(&mut stream).await;
            seen.lock().expect("not poisoned").push(head);
            let _ = stream.write_all(b"HTTP/1.1 204 OK\r\nConnection: close\r\n\r\n").await;
        }
    });
    lab.edge.service("raw", "", &[pod.await]);
    lab.edge.ingress("raw", &["raw"], "/", json!([]), json!({}));
    until("the pod", async || lab.edge.get(false, "raw", "/", "").await.status == 204).await;
    let (mut forwarded, mut redirected) = (0, 0);
    for seed in 0..300 {
        let mut random = Random::new(seed);
        let (name, start) = *random.pick(&SINKS);
        let tail: String = (0..random.below(3)).map(|_| *random.pick(&VALUES)).collect();
        let (value, host) = (format!("{start}{tail}"), format!("p{seed}.test"));
        let pairs = [(name, &*value), ("affinity", "cookie"), ("enable-cors", "true"), REGEX];
        lab.put([object(&host, &host, "raw", ("/((?s).*)", ANY, &pairs))]).await;
        for path in PATHS {
            let case = format!("seed {seed}: {name}: {value:?}, path /{path}");
            let response = lab.edge.get(false, &host, &format!("/{path}"), "").await;
            assert!([204, 301, 302, 400, 503].contains(&response.status), "{case}: {response:?}");
            check_head(&response.head, &case);
            redirected += usize::from(header(&response, "location").is_some());
            for head in heads.lock().expect("not poisoned").drain(..) {
                check_head(&head, &case);
                assert_eq!(head.lines().next().map(|l| l.split(' ').count()), Some(3), "{case}");
                forwarded += 1;
            }
        }
    }
    assert!(forwarded > 500 && redirected > 50, "{forwarded} forwarded, {redirected} redirected");
    lab.finish().await;
}
