//! What the ingress adds to requests and responses.

use std::io::Write;

use skiff_test_support::wait::until;

use super::*;
use crate::fixture::{ask, refusing};

#[tokio::test]
async fn each_request_has_an_id() {
    let id = async |edge: &Edge, headers| {
        let seen = edge.get(false, HOST, "/", headers).await.body.to_ascii_lowercase();
        seen.lines().find_map(|line| line.strip_prefix("x-request-id: ")).map(str::to_owned)
    };
    let (edge, without) =
        (Edge::start().await, edge_with(json!({"generate-request-id": "false"})).await);
    for edge in [&edge, &without] {
        expose(edge, "web", "/", echo().await, &[]).await;
    }
    let first = id(&edge, "").await.expect("an ID");
    assert!(first.len() == 32 && first.bytes().all(|byte| byte.is_ascii_hexdigit()), "{first}");
    assert_ne!(id(&edge, "").await, Some(first));
    assert_eq!(id(&edge, "X-Request-ID: own\r\n").await.as_deref(), Some("own"));
    assert_eq!(id(&without, "").await, None);
}

#[tokio::test]
async fn hsts_needs_a_setting_and_https() {
    let custom = json!({"hsts": "true", "hsts-max-age": "60", "hsts-include-subdomains": "false", "hsts-preload": "true"});
    for (settings, expected) in [
        (json!({"hsts-max-age": "60"}), None),
        (json!({"hsts": "true"}), Some("max-age=31536000; includesubdomains")),
        (custom, Some("max-age=60; preload")),
        (json!({"hsts": "true", "hsts-max-age": "1m"}), None),
    ] {
        let edge = edge_with(settings).await;
        for https in [true, false] {
            let head = edge.get(https, "node-1", "/", "").await.head;
            let value =
                head.lines().find_map(|line| line.strip_prefix("strict-transport-security: "));
            assert_eq!(value, expected.filter(|_| https));
        }
    }
}

#[tokio::test]
async fn response_headers_come_from_the_settings_and_the_ingress() {
    let edge = edge_with(json!({"response-headers": "X-Frame-Options: DENY\nX-Tier: all"})).await;
    let pod = scripted(|_| "HTTP/1.1 200 OK\r\nServer: old\r\nContent-Length: 0\r\n\r\n".into());
    let headers = "X-Tier: café\r\n\nServer:\nContent-Length: 9\nLink: <a>\nLink: <b>";
    expose(&edge, "web", "/", pod.await, &[("skiff.dev/response-headers", headers)]).await;
    let head = edge.get(false, HOST, "/", "").await.head;
    let mut lines: Vec<_> = head.lines().skip(1).filter(|line| !line.starts_with("date")).collect();
    lines.sort();
    assert_eq!(
        lines,
        [
            "connection: close",
            "content-length: 0",
            "link: <a>",
            "link: <b>",
            "x-frame-options: deny",
            "x-tier: café"
        ]
    );
    until("the Event", async || edge.events().concat().contains("response-headers: has a line"))
        .await;
}

/// What can be decompressed of a body, which need not be complete.
fn decompress(coding: &str, body: &[u8]) -> String {
    let mut text = Vec::new();
    let mut decoder: Box<dyn Write> = match coding {
        "gzip" => Box::new(flate2::write::GzDecoder::new(&mut text)),
        "zstd" => Box::new(zstd::stream::write::Decoder::new(&mut text).expect("a decoder")),
        _ => Box::new(&mut text),
    };
    decoder.write_all(body).and_then(|()| decoder.flush()).expect("decompresses");
    drop(decoder);
    String::from_utf8(text).expect("text")
}

#[tokio::test]
async fn only_suitable_responses_are_compressed() {
    let text = |path: &str| -> String {
        (0..if path == "/small" { 9 } else { 40_000 }).map(|n| format!("{n} ")).collect()
    };
    let pod = scripted(move |head| {
        let path = head.split(' ').nth(1).expect("a path");
        let rest = match path {
            "/events" => "200 OK\r\nContent-Type: text/event-stream",
            "/photo" => "200 OK\r\nContent-Type: image/png",
            "/encoded" => "200 OK\r\nContent-Type: text/html\r\nContent-Encoding: br",
            "/exact" => "200 OK\r\nContent-Type: text/html\r\nCache-Control: private, no-transform",
            "/range" => "206 Partial\r\nContent-Type: text/html",
            _ => "200 OK\r\nContent-Type: Text/HTML; charset=utf-8",
        };
        format!(
            "HTTP/1.1 {rest}\r\nETag: \"1\"\r\nContent-Length: {}\r\n\r\n{}",
            text(path).len(),
            text(path)
        )
    });
    let edge = edge_with(json!({"use-gzip": "true", "use-zstd": "true", "gzip-types": "*"})).await;
    expose(&edge, "web", "/", pod.await, &[]).await;
    let client = http2_client(&edge, HOST).await;
    let unsuitable =
        ["/small", "/events", "/photo", "/exact", "/range"].map(|path| (path, "gzip", ""));
    let others = [
        ("/", "gzip, br", "gzip"),
        ("/", "gzip, zstd", "zstd"),
        ("/", "GZIP, zstd; q=0.5", "gzip"),
        ("/", "gzip;q=0", ""),
        ("/encoded", "gzip", "br"),
    ];
    for (path, accepted, coding) in others.into_iter().chain(unsuitable) {
        let response = fetch(&client, request("GET", path, &[("accept-encoding", accepted)])).await;
        let header =
            |name| response.headers().get(name).map_or("", |value| value.to_str().expect("text"));
        assert_eq!(header("content-encoding"), coding, "{path} {accepted}");
        assert!(decompress(coding, response.body()) == text(path), "{path} {accepted}");
        assert_eq!(header("etag") == "W/\"1\"", ["gzip", "zstd"].contains(&coding));
        assert_eq!(header("vary") == "Accept-Encoding", path == "/");
    }
}

#[tokio::test]
async fn head_gets_the_headers_of_get_and_http_1_0_no_compression() {
    let pod = scripted(|head| {
        let length = if head.contains("/small") { 9 } else { 999 };
        let body = "a".repeat(if head.starts_with("HEAD") { 0 } else { length });
        let headers = "Content-Type: text/html\r\nETag: \"1\"\r\nAccept-Ranges: bytes";
        format!("HTTP/1.1 200 OK\r\n{headers}\r\nContent-Length: {length}\r\n\r\n{body}")
    });
    let edge = edge_with(json!({"use-gzip": "true", "use-zstd": "true"})).await;
    expose(&edge, "web", "/", pod.await, &[]).await;
    for (target, accepted, is_compressed) in [
        ("/ HTTP/1.1", "gzip", true),
        ("/ HTTP/1.1", "zstd", true),
        ("/ HTTP/1.1", "identity", false),
        ("/small HTTP/1.1", "gzip", false),
        ("/ HTTP/1.0", "gzip, zstd", false),
    ] {
        let headers = async |method: &str| {
            let fields =
                format!("Host: {HOST}\r\nAccept-Encoding: {accepted}\r\nConnection: close");
            let response = ask(edge.http, &format!("{method} {target}\r\n{fields}\r\n\r\n")).await;
            assert_eq!(response.body.is_empty(), method == "HEAD");
            let lines = response.head.lines().map(str::to_owned);
            let lines =
                lines.filter(|line| !line.starts_with("date") && !line.starts_with("transfer-"));
            lines.collect::<std::collections::BTreeSet<_>>()
        };
        let get = headers("GET").await;
        assert_eq!(headers("HEAD").await, get, "{target} {accepted}");
        assert_eq!(
            get.iter().any(|line| line.starts_with("content-encoding")),
            is_compressed,
            "{target}"
        );
        assert_eq!(get.contains("vary: accept-encoding"), !target.contains("small"));
    }
}

#[tokio::test]
async fn announced_trailers_reach_the_client() {
    let edge = Edge::start().await;
    let http1 = scripted(|_| {
        let head = "HTTP/1.1 200 OK\r\nTrailer: x-sum\r\nTransfer-Encoding: chunked";
        format!("{head}\r\n\r\n2\r\nok\r\n0\r\nx-sum: 1\r\n\r\n")
    });
    let http2 = http2_pod(10, |_, mut responder| async move {
        let head = Response::builder().header("trailer", "x-sum").header("content-length", 2);
        let mut body =
            responder.send_response(head.body(()).expect("a head"), false).expect("responds");
        body.send_data("ok".into(), false).expect("sends");
        let sum = (http::HeaderName::from_static("x-sum"), http::HeaderValue::from(1));
        body.send_trailers([sum].into_iter().collect()).expect("sends");
    });
    expose(&edge, "one", "/one", http1.await, &[]).await;
    expose(&edge, "two", "/two", http2.await, &[("backend-protocol", "GRPC")]).await;
    let client = http2_client(&edge, HOST).await;
    for path in ["/one", "/two"] {
        let response = edge.get(false, HOST, path, "").await;
        assert!(response.head.contains("trailer: x-sum"), "{response:?}");
        assert_eq!(response.body, "2\r\nok\r\n0\r\nx-sum: 1\r\n\r\n");
        assert_eq!(fetch(&client, request("GET", path, &[])).await.headers()["trailer"], "x-sum");
    }
}

#[tokio::test]
async fn compression_does_not_hold_back_a_streamed_response() {
    let edge = edge_with(json!({"use-gzip": "true", "use-zstd": "true"})).await;
    let pod = scripted(|_| "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n\r\nfirst".into());
    expose(&edge, "web", "/", pod.await, &[]).await;
    for coding in ["gzip", "zstd"] {
        let mut client = http2_client(&edge, HOST).await;
        let sent = client.send_request(request("GET", "/", &[("accept-encoding", coding)]), true);
        let (mut response, mut body) =
            (sent.expect("sends").0.await.expect("a response"), Vec::new());
        assert_eq!(response.headers()["content-encoding"], coding);
        while body.is_empty() || decompress(coding, &body) != "first" {
            body.extend(
                soon(coding, response.body_mut().data()).await.expect("more").expect("data"),
            );
        }
    }
}

#[tokio::test]
async fn error_pages_come_from_the_default_backend() {
    let edge = Edge::start().await;
    edge.service("errors", "", &[echo().await]);
    let pod =
        scripted(|head| format!("HTTP/1.1 {} X\r\nContent-Length: 3\r\n\r\nown", &head[5..8]))
            .await;
    let pages = [("custom-http-errors", "404, 500,502"), ("default-backend", "errors")];
    expose(&edge, "web", "/", pod, &pages).await;
    expose(&edge, "down", "/down", refusing().await, &pages).await;
    let auth = format!("http://{pod}/404");
    expose(&edge, "auth", "/200/auth", pod, &[pages[0], pages[1], ("auth-url", &auth)]).await;
    expose(&edge, "lost", "/404/lost", pod, &[pages[0], ("default-backend", "missing")]).await;
    for (path, status, is_replaced) in [
        ("/404?a", 404, true),
        ("/down", 502, true),
        ("/200/auth", 500, true),
        ("/403", 403, false),
        ("/404/lost", 404, false),
    ] {
        let response = edge
            .get(false, HOST, path, "Accept: text/html\r\nCookie: secret\r\nX-Code: 1\r\n")
            .await;
        assert_eq!((response.status, response.body != "own"), (status, is_replaced), "{path}");
        for line in [
            &format!("x-code: {status}"),
            &format!("x-original-uri: {path}"),
            "x-format: text/html",
            "GET / ",
        ] {
            assert_eq!(response.body.contains(line), is_replaced, "{response:?}");
        }
        assert!(!response.body.contains("secret"));
    }
    let fallback = json!({"nginx.ingress.kubernetes.io/default-backend": "errors"});
    edge.ingress("empty", &["empty.example"], "/", json!([]), fallback);
    until("the fallback", async || {
        edge.get(false, "empty.example", "/a", "").await.body.starts_with("GET /a ")
    })
    .await;
}
