//! When a failed request is sent to another pod.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

use http_body_util::{BodyExt, Full};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::Notify;

use super::*;
use crate::fixture::{Upstream, ask, parse, refusing};

const UNAVAILABLE: &str = "HTTP/1.1 503 \r\nConnection: close\r\nContent-Length: 0\r\n\r\n";

/// Routes `/NAME` to these pods.
async fn expose_all(edge: &Edge, name: &str, pods: &[SocketAddr], annotations: &[(&str, &str)]) {
    edge.service(name, "", pods);
    expose(edge, name, &format!("/{name}"), pods[0], annotations).await;
}

/// The statuses of two requests, in ascending order. Each of two pods gets one of them first.
async fn two_statuses(edge: &Edge, method: &str, name: &str) -> [u16; 2] {
    let request = format!("{method} /{name} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n\r\n");
    let mut statuses =
        [ask(edge.http, &request).await.status, ask(edge.http, &request).await.status];
    statuses.sort();
    statuses
}

async fn metric(edge: &Edge, family: &str, ingress: &str) -> usize {
    let page = ask(edge.health, "GET /metrics HTTP/1.0\r\n\r\n").await.body;
    let start = format!("skiff_ingress_{family}{{namespace=\"default\",ingress=\"{ingress}\"}} ");
    page.lines().find_map(|line| line.strip_prefix(&start)?.parse().ok()).expect("a sample")
}

#[tokio::test]
async fn the_conditions_and_the_method_decide() {
    let (edge, good) = (Edge::start().await, Upstream::saying("ok").await);
    let closes = scripted(|_| String::new()).await;
    let hangs = scripted(|_| "HTTP/1.1 ".into()).await;
    let garbles = scripted(|_| "nonsense\r\n\r\n".into()).await;
    let is_busy = scripted(|_| UNAVAILABLE.into()).await;
    let when = |conditions| vec![("proxy-next-upstream", conditions)];
    let impatient = ("proxy-read-timeout", "1");
    let cases = [
        (closes, "GET", vec![], 200),
        (closes, "DELETE", vec![], 200),
        (closes, "POST", vec![], 502),
        (closes, "POST", when("error non_idempotent"), 200),
        (closes, "GET", when("timeout"), 502),
        (closes, "GET", vec![("proxy-next-upstream-tries", "1")], 502),
        (refusing().await, "POST", vec![], 200),
        (refusing().await, "GET", when("off"), 502),
        (hangs, "GET", vec![impatient], 200),
        (hangs, "GET", vec![impatient, ("proxy-next-upstream-timeout", "1")], 504),
        (garbles, "GET", vec![], 502),
        (garbles, "GET", when("invalid_header"), 200),
        (is_busy, "GET", vec![], 503),
        (is_busy, "GET", when("http_503"), 200),
    ];
    for (n, (bad, method, annotations, expected)) in cases.into_iter().enumerate() {
        let name = format!("case{n}");
        expose_all(&edge, &name, &[good.addr, bad], &annotations).await;
        assert_eq!(two_statuses(&edge, method, &name).await, [200, expected], "{name}");
        assert_eq!(
            metric(&edge, "retries_total", &name).await,
            usize::from(expected == 200),
            "{name}"
        );
    }
    assert_eq!(edge.events(), [""; 0]);
}

#[tokio::test]
async fn the_global_settings_are_defaults() {
    let settings = json!({"proxy-next-upstream": "http_503", "retry-non-idempotent": "true"});
    let (edge, good) = (edge_with(settings).await, Upstream::saying("ok").await);
    let pods = [good.addr, scripted(|_| UNAVAILABLE.into()).await];
    expose_all(&edge, "plain", &pods, &[]).await;
    expose_all(&edge, "own", &pods, &[("proxy-next-upstream", "error")]).await;
    assert_eq!(two_statuses(&edge, "POST", "plain").await, [200, 200]);
    assert_eq!(two_statuses(&edge, "POST", "own").await, [200, 503]);
}

#[tokio::test]
async fn a_client_with_a_session_stays_with_its_pod() {
    let edge = Edge::start().await;
    let fails_on_request =
        |head: &str| if head.contains("/fail") { String::new() } else { OK.into() };
    let pods = [scripted(fails_on_request).await, scripted(fails_on_request).await];
    expose_all(&edge, "web", &pods, &[("affinity", "cookie"), ("session-cookie-name", "id")]).await;
    let head = edge.get(false, HOST, "/web", "").await.head;
    let cookie = head.lines().find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next());
    let header = format!("Cookie: {}\r\n", cookie.expect("a cookie"));
    assert_eq!(edge.get(false, HOST, "/web/fail", &header).await.status, 502);
    assert_eq!(metric(&edge, "retries_total", "web").await, 0);
}

#[tokio::test]
async fn a_body_is_sent_again_whole_or_not_at_all() {
    let (edge, has_failed) = (Edge::start().await, Arc::new(Notify::new()));
    let fail = has_failed.clone();
    // It closes the connection when it reads an exclamation mark.
    let bad = raw_upstream(move |mut stream| {
        let fail = fail.clone();
        async move {
            let mut reader = tokio::io::BufReader::new(&mut stream);
            while reader.read_u8().await.is_ok_and(|byte| byte != b'!') {}
            fail.notify_one();
        }
    });
    let good = Upstream::start(|request| async {
        let body = request.into_body().collect().await.expect("a whole body");
        Response::new(Full::new(body.to_bytes()))
    })
    .await;
    let (pods, large) = ([good.addr, bad.await], "a".repeat(70_000) + "!");
    let chunk = |data: &str| format!("{:x}\r\n{data}\r\n", data.len());
    let (chunked, end) = ("Transfer-Encoding: chunked", chunk(""));
    // The second part is only sent once the first pod has failed.
    let cases = [
        ("Content-Length: 3", "ab!".to_owned(), String::new(), Some("ab!")),
        ("Content-Length: 5", "ab!".to_owned(), "cd".to_owned(), Some("ab!cd")),
        (chunked, chunk("a") + &chunk("b!") + &end, String::new(), Some("ab!")),
        (chunked, chunk("ab!"), chunk("cd") + &end, Some("ab!cd")),
        (chunked, chunk(&large) + &end, String::new(), None),
        ("Content-Length: 70001", large.clone(), String::new(), None),
    ];
    for (n, (framing, first, second, expected)) in cases.into_iter().enumerate() {
        let name = format!("case{n}");
        expose_all(&edge, &name, &pods, &[]).await;
        // The pods take turns in the order of their addresses.
        if pods[0] < pods[1] {
            assert_eq!(edge.get(false, HOST, &format!("/{name}"), "").await.status, 200);
        }
        let mut stream = TcpStream::connect(edge.http).await.expect("connects");
        let head = format!(
            "PUT /{name} HTTP/1.1\r\nHost: {HOST}\r\nConnection: close\r\n{framing}\r\n\r\n"
        );
        stream.write_all((head + &first).as_bytes()).await.expect("sends");
        soon(&name, has_failed.notified()).await;
        stream.write_all(second.as_bytes()).await.expect("sends");
        let mut response = String::new();
        soon(&name, stream.read_to_string(&mut response)).await.expect("a response");
        let response = parse(&response);
        let body = (response.status != 502).then_some(&*response.body);
        assert_eq!(body, expected, "{name}");
    }
}

#[tokio::test]
async fn a_request_to_an_http2_pod_keeps_its_headers_and_body() {
    let edge = Edge::start().await;
    let resets = http2_pod(10, |_, mut responder| async move {
        responder.send_reset(h2::Reason::INTERNAL_ERROR);
    });
    let echoes = http2_pod(10, |mut request, mut responder| async move {
        let body =
            [read_body(request.body_mut()).await, request.headers()["x-end"].as_bytes().into()];
        let mut response = responder.send_response(Response::new(()), false).expect("responds");
        response.send_data(body.concat().into(), true).expect("sends");
    });
    expose_all(&edge, "web", &[resets.await, echoes.await], &[("backend-protocol", "GRPC")]).await;
    let mut client = http2_client(&edge, HOST).await;
    for _ in 0..4 {
        let sent = client.send_request(request("PUT", "/web", &[("x-end", "cd")]), false);
        let (response, mut body) = sent.expect("sends");
        body.send_data("ab".into(), true).expect("sends");
        assert_eq!(read_body(response.await.expect("a response").body_mut()).await, b"abcd");
    }
}

#[tokio::test]
async fn the_budget_stops_retries_that_fail_but_not_those_that_help() {
    const REQUESTS: usize = 400;
    let (edge, attempts) = (Edge::start().await, Arc::new(AtomicUsize::new(0)));
    let counted = attempts.clone();
    let close = move |_: &str| {
        counted.fetch_add(1, SeqCst);
        String::new()
    };
    let pods =
        [scripted(close.clone()).await, scripted(close.clone()).await, scripted(close).await];
    expose_all(&edge, "down", &pods, &[]).await;
    let start = std::time::Instant::now();
    for _ in 0..REQUESTS {
        assert_eq!(edge.get(false, HOST, "/down", "").await.status, 502);
    }
    let retries = attempts.load(SeqCst) - REQUESTS;
    let budget = 100 + REQUESTS / 5 + start.elapsed().as_secs() as usize + 1;
    assert!((100..=budget).contains(&retries), "{retries}");
    assert_eq!(metric(&edge, "retries_total", "down").await, retries);
    assert!(metric(&edge, "retries_denied_total", "down").await > 0);

    let good = Upstream::saying("ok").await;
    expose_all(&edge, "half", &[good.addr, pods[0]], &[]).await;
    for _ in 0..REQUESTS {
        assert_eq!(edge.get(false, HOST, "/half", "").await.status, 200);
    }
}
