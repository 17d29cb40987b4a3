//! What is wrong with a message, byte by byte over raw sockets: each fault has the status of
//! RFC 9110 and 9112 (nginx' where these leave a choice), is told in words, and ends the
//! connection; and nothing of it reaches a pod.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use skiff_ingress::Limits;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::fixture::*;

const HOST: &str = "Host: web.example\r\n";

/// Takes whole requests and answers each with 200 and "ok"; counts the heads it saw.
async fn pod() -> (SocketAddr, Arc<AtomicUsize>) {
    let heads = Arc::new(AtomicUsize::new(0));
    let count = heads.clone();
    let addr = raw_upstream(move |mut stream| {
        let count = count.clone();
        async move {
            loop {
                let head = read_head(&mut stream).await.to_ascii_lowercase();
                if head.is_empty() {
                    return;
                }
                count.fetch_add(1, Ordering::SeqCst);
                if head.contains("chunked") {
                    let mut body = Vec::new();
                    while !body.ends_with(b"0\r\n\r\n") {
                        let Ok(byte) = stream.read_u8().await else { return };
                        body.push(byte);
                    }
                }
                let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
                let answer =
                    if head.starts_with("head") { &answer[..answer.len() - 2] } else { answer };
                if stream.write_all(answer).await.is_err() {
                    return;
                }
            }
        }
    })
    .await;
    (addr, heads)
}

fn headers(count: usize) -> String {
    (0..count).map(|n| format!("X-{n}: {n}\r\n")).collect()
}

/// Of several answers behind each other.
fn statuses(text: &str) -> Vec<u16> {
    let text = text.to_ascii_lowercase();
    text.split("http/1.1 ").filter_map(|rest| rest.get(..3)?.parse().ok()).collect()
}

/// Requests that are refused: the bytes, the status, and a part of the words.
fn refused() -> Vec<(String, u16, &'static str)> {
    let chunked = format!("POST / HTTP/1.1\r\n{HOST}Transfer-Encoding: chunked\r\n\r\n");
    let get = |fields: &str| format!("GET / HTTP/1.1\r\n{HOST}{fields}\r\n");
    let target = |target: &str| format!("GET {target} HTTP/1.1\r\n{HOST}\r\n");
    let host = |value: &str| format!("GET / HTTP/1.1\r\nHost: {value}\r\n\r\n");
    let long = "x".repeat(70 << 10);
    vec![
        (get("Content-Length: 5\r\nTransfer-Encoding: chunked\r\n"), 400, "mutually exclusive"),
        (get("Transfer-Encoding: chunked\r\nContent-Length: 5\r\n"), 400, "mutually exclusive"),
        (get("Content-Length: 5\r\nContent-Length: 6\r\n"), 400, "more than one Content-Length"),
        (get("Content-Length: five\r\n"), 400, "Content-Length is not a number"),
        (get("Content-Length: -5\r\n"), 400, "Content-Length is not a number"),
        (get("Transfer-Encoding: gzip, chunked\r\n"), 501, "only supported Transfer-Encoding"),
        (get("Transfer-Encoding: chunked, identity\r\n"), 400, "does not end in one \"chunked\""),
        (
            "GET / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n".into(),
            400,
            "HTTP/1.0 does not support",
        ),
        ("GET / HTTP/1.1\nHost: web.example\n\n".into(), 400, "LF without CR"),
        (get("X: 1\nY: 2\r\n"), 400, "LF without CR"),
        (get("X: 1\r\n 2\r\n"), 400, "obsolete header line folding"),
        (get("X : 1\r\n"), 400, "not a valid token"),
        (get("X: a\rb\r\n"), 400, "control character"),
        (get("no colon\r\n"), 400, "no colon"),
        (get(&format!("X: {long}\r\n")), 431, "at most 65536 bytes"),
        (get(&headers(1000)), 431, "at most 1000 headers"),
        (target(&format!("/{long}")), 414, "longer than 65536 bytes"),
        ("GET / HTTP/1.1\r\n\r\n".into(), 400, "one valid Host header"),
        (get("Host: other\r\n"), 400, "one valid Host header"),
        (get(HOST), 400, "one valid Host header"),
        (host(""), 400, "one valid Host header"),
        (host("web.example/x"), 400, "one valid Host header"),
        (host("me@web.example"), 400, "one valid Host header"),
        (host("web example"), 400, "one valid Host header"),
        (target("http://me:secret@web.example/"), 400, "one valid Host header"),
        (target("ftp://web.example/"), 400, "neither a path nor an http URI"),
        (target("web.example:80"), 400, "neither a path nor an http URI"),
        (target("*"), 400, "neither a path nor an http URI"),
        ("GET http://web.example/ HTTP/1.1\r\n\r\n".into(), 400, "one valid Host header"),
        (format!("G(T / HTTP/1.1\r\n{HOST}\r\n"), 400, "not a valid token"),
        (format!(" / HTTP/1.1\r\n{HOST}\r\n"), 400, "not a valid token"),
        (format!("GET /\r\n{HOST}\r\n"), 400, "one space between"),
        (format!("GET / HTTP/1.1 x\r\n{HOST}\r\n"), 400, "one space between"),
        (format!("GET / HTTP/2.0\r\n{HOST}\r\n"), 505, "HTTP/1.0 and HTTP/1.1"),
        ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".into(), 505, "HTTP/1.0 and HTTP/1.1"),
        (format!("GET / HTTP/eleven\r\n{HOST}\r\n"), 400, "does not end in an HTTP version"),
        (format!("TRACE / HTTP/1.1\r\n{HOST}\r\n"), 405, "TRACE is not supported"),
        (format!("CONNECT web.example:80 HTTP/1.1\r\n{HOST}\r\n"), 405, "CONNECT is not supported"),
        (format!("{chunked}x\r\n"), 400, "cannot be read: "),
        (format!("{chunked}\r\n"), 400, "cannot be read: "),
        (format!("{chunked}3\nabc\r\n0\r\n\r\n"), 400, "cannot be read: "),
        (format!("{chunked}3\r\nabcd\r\n0\r\n\r\n"), 400, "cannot be read: "),
        (format!("{chunked}fffffffffffffffff\r\n"), 400, "overflow"),
        (format!("{chunked}1;{long}\r\na\r\n0\r\n\r\n"), 400, "extensions over limit"),
        (format!("{chunked}0\r\nX: {long}\r\n\r\n"), 400, "trailers bytes over limit"),
        (format!("{chunked}0\r\n\n"), 400, "cannot be read: "),
        (format!("{chunked}0\r\nX: 1\n\r\n"), 400, "cannot be read: "),
        (format!("{chunked}0\r\n: x\r\n\r\n"), 400, "cannot be read: "),
    ]
}

/// A second request behind the refused one must not be answered, whatever the first was.
const BEHIND: &str = "GET /behind HTTP/1.1\r\nHost: web.example\r\nConnection: close\r\n\r\n";

#[tokio::test]
async fn each_fault_of_a_request_has_its_status_and_words() {
    let (pod, _) = pod().await;
    let mut ingress = Ingress::start(Limits::default());
    ingress.route(&[pod]);
    for (request, status, words) in refused() {
        let answer = ask(ingress.addr, &format!("{request}{BEHIND}")).await;
        assert_eq!(answer.status, status, "{request:.100?}: {answer:?}");
        assert!(answer.body.contains(words), "{request:.100?}: {answer:?}");
        assert!(answer.head.contains("connection: close"), "{request:.100?}: {answer:?}");
        assert!(!answer.body.contains("date: "), "one answer to {request:.100?}: {answer:?}");
    }
    assert_eq!(ask(ingress.addr, BEHIND).await.body, "ok");
    ingress.stop().await;
}

#[tokio::test]
async fn what_is_odd_but_right_is_served() {
    let (pod, _) = pod().await;
    let mut ingress = Ingress::start(Limits::default());
    ingress.route(&[pod]);
    let close = "Connection: close\r\n";
    let rows = [
        format!("\r\n\r\nGET / HTTP/1.1\r\n{HOST}{close}\r\n"),
        format!("GET http://web.example/x?y HTTP/1.1\r\nHost: other\r\n{close}\r\n"),
        format!("GET https://WEB.example:443/ HTTP/1.1\r\n{HOST}{close}\r\n"),
        format!("BREW /pot HTTP/1.1\r\n{HOST}{close}\r\n"),
        format!("GET / HTTP/1.1\r\n{HOST}{close}X: \u{fc}\tb \r\n\r\n"),
        format!("GET / HTTP/1.1\r\n{HOST}{close}{}\r\n", headers(994)),
        format!("GET / HTTP/1.1\r\n{HOST}{close}X: {}\r\n\r\n", "x".repeat(60 << 10)),
        format!("GET /{} HTTP/1.1\r\n{HOST}{close}\r\n", "x".repeat(60 << 10)),
        format!("GET / HTTP/1.0\r\n{HOST}\r\n"),
        format!("POST / HTTP/1.1\r\n{HOST}{close}Content-Length: 000\r\n\r\n"),
        format!("POST / HTTP/1.1\r\n{HOST}{close}Expect: nothing\r\nContent-Length: 0\r\n\r\n"),
        format!(
            "POST / HTTP/1.1\r\n{HOST}{close}Transfer-Encoding: chunked\r\nTrailer: T\r\n\r\n\
             3 ;a=\"b\"\r\nabc\r\n0\r\nT: 1\r\n\r\n"
        ),
    ];
    for request in rows {
        let answer = ask(ingress.addr, &request).await;
        assert_eq!(said(&answer), (200, "ok"), "{request:.100?}: {answer:?}");
    }
    let head = format!("HEAD / HTTP/1.1\r\n{HOST}{close}\r\n");
    let answer = ask(ingress.addr, &head).await;
    assert_eq!(said(&answer), (200, ""));
    assert!(answer.head.contains("content-length: 2"), "{answer:?}");
    ingress.stop().await;
}

/// Answers come in the order of the requests, also when the last one is refused.
#[tokio::test]
async fn a_refusal_waits_for_the_answers_before_it() {
    let (pod, heads) = pod().await;
    let mut ingress = Ingress::start(Limits::default());
    ingress.route(&[pod]);
    let good = format!("GET / HTTP/1.1\r\n{HOST}\r\n");
    let answers =
        ask(ingress.addr, &format!("{good}{good}{good}GET / HTTP/2.0\r\n\r\n{good}")).await;
    let text = format!("{}\r\n\r\n{}", answers.head, answers.body);
    assert_eq!(statuses(&text), [200, 200, 200, 505], "{text}");
    assert_eq!(heads.load(Ordering::SeqCst), 3);
    ingress.stop().await;
}

#[tokio::test]
async fn a_slow_request_head_times_out() {
    let (pod, heads) = pod().await;
    let limits = Limits { header_timeout: Duration::from_secs(1), ..Limits::default() };
    let mut ingress = Ingress::start(limits);
    ingress.route(&[pod]);
    let slow = ask(ingress.addr, "GET / HTTP/1.1\r\nHost: web").await;
    assert_eq!(said(&slow), (408, "the request headers did not arrive within 1s"));
    assert!(slow.head.contains("connection: close"), "{slow:?}");
    // One byte now and then does not help.
    let mut dripping = TcpStream::connect(ingress.addr).await.expect("listens");
    let (mut read, mut write) = dripping.split();
    let drip = async {
        for byte in format!("GET / HTTP/1.1\r\n{HOST}").into_bytes() {
            if write.write_all(&[byte]).await.is_err() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(60)).await;
        }
    };
    let mut answer = Vec::new();
    tokio::join!(drip, async { read.read_to_end(&mut answer).await.expect("an answer") });
    assert!(answer.starts_with(b"HTTP/1.1 408 "), "{}", String::from_utf8_lossy(&answer));
    assert_eq!(heads.load(Ordering::SeqCst), 0);
    ingress.stop().await;
}

#[tokio::test]
async fn a_client_that_closes_early_gets_no_response() {
    let (pod, heads) = pod().await;
    let mut ingress = Ingress::start(Limits::default());
    ingress.route(&[pod]);
    for part in ["", "G", "GET / HTTP/1.1\r\n", "GET / HTTP/1.1\r\nHost: web.example\r\n"] {
        let mut stream = TcpStream::connect(ingress.addr).await.expect("listens");
        stream.write_all(part.as_bytes()).await.expect("takes it");
        stream.shutdown().await.expect("closes");
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.expect("is closed");
        assert_eq!(answer, "", "{part:?}");
    }
    assert_eq!(heads.load(Ordering::SeqCst), 0);
    ingress.stop().await;
}

/// An idle connection may wait for longer than a head may take.
#[tokio::test]
async fn an_idle_connection_is_closed_without_a_word() {
    let (pod, _) = pod().await;
    let limits = Limits {
        header_timeout: Duration::from_millis(500),
        keep_alive_timeout: Duration::from_secs(5),
        ..Limits::default()
    };
    let mut ingress = Ingress::start(limits);
    ingress.route(&[pod]);
    let mut stream = TcpStream::connect(ingress.addr).await.expect("listens");
    for _ in 0..3 {
        tokio::time::sleep(Duration::from_millis(700)).await;
        let request = format!("GET / HTTP/1.1\r\n{HOST}\r\n");
        stream.write_all(request.as_bytes()).await.expect("takes it");
        assert!(read_head(&mut stream).await.starts_with("HTTP/1.1 200 "));
        let mut body = [0; 2];
        stream.read_exact(&mut body).await.expect("a body");
    }
    let mut rest = String::new();
    let end = tokio::time::timeout(PATIENCE, stream.read_to_string(&mut rest)).await;
    end.expect("is closed").expect("in order");
    assert_eq!(rest, "");
    ingress.stop().await;
}

/// Answers of a pod: the bytes, the status for the client, and a part of the body.
fn answers() -> Vec<(String, u16, &'static str)> {
    let ok = "HTTP/1.1 200 OK\r\n";
    let sized = "Content-Length: 2\r\n\r\nok";
    let long = "x".repeat(70 << 10);
    vec![
        (format!("{ok}{sized}"), 200, "ok"),
        (
            format!("HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 Hints\r\nX: 1\r\n\r\n{ok}{sized}"),
            200,
            "ok",
        ),
        (format!("{ok}{}{sized}", headers(900)), 200, "ok"),
        (format!("{ok}X: {}\r\n{sized}", "x".repeat(60 << 10)), 200, "ok"),
        (format!("{ok}\r\nuntil the end"), 200, "until the end"),
        ("HTTP/1.0 200 OK\r\n\r\nold".into(), 200, "old"),
        ("HTTP/1.1 204 No Content\r\n\r\nunexpected".into(), 204, ""),
        ("HTTP/1.1 304 Not Modified\r\nContent-Length: 10\r\n\r\nunexpected".into(), 304, ""),
        ("HTTP/1.1 599 Own Words\r\nContent-Length: 2\r\n\r\nok".into(), 599, "ok"),
        (format!("{ok}{sized}more than was said"), 200, "ok"),
        (format!("{ok}Transfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nT: 1\r\n\r\n"), 200, "ok"),
        (format!("{ok}{}{sized}", headers(1001)), 502, "too large"),
        (format!("{ok}X: {long}\r\n{sized}"), 502, "too large"),
        (format!("{ok}X: 1\r\n 2\r\n{sized}"), 502, "broke the connection"),
        (format!("{ok}X : 1\r\n{sized}"), 502, "broke the connection"),
        (format!("HTTP/2.0 200 OK\r\n{sized}"), 502, "broke the connection"),
        (format!("HTTP/1.1 20 OK\r\n{sized}"), 502, "broke the connection"),
        ("hello\r\n\r\n".into(), 502, "broke the connection"),
        (String::new(), 502, "broke the connection"),
        ("HTTP/1.1 200".into(), 502, "broke the connection"),
        (
            format!("{ok}Content-Length: 2\r\nContent-Length: 3\r\n\r\nok"),
            502,
            "broke the connection",
        ),
        (
            format!(
                "{ok}Content-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"
            ),
            502,
            "both",
        ),
        (
            format!("{ok}Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n"),
            502,
            "other than \"chunked\"",
        ),
        (format!("{ok}Transfer-Encoding: gzip\r\n\r\nxx"), 502, "other than \"chunked\""),
        (
            "HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n".into(),
            502,
            "without an upgrade request",
        ),
    ]
}

#[tokio::test]
async fn each_fault_of_an_answer_is_a_bad_gateway_and_nothing_else_is() {
    for (bytes, status, words) in answers() {
        let sent = bytes.clone();
        let pod = raw_upstream(move |mut stream| {
            let sent = sent.clone();
            async move {
                read_head(&mut stream).await;
                // Who refuses the answer half-way closes.
                let _ = stream.write_all(sent.as_bytes()).await;
            }
        })
        .await;
        let mut ingress = Ingress::start(Limits::default());
        ingress.route(&[pod]);
        let answer = ingress.get("/").await;
        assert_eq!(answer.status, status, "{bytes:.100?}: {answer:?}");
        assert!(answer.body.contains(words), "{bytes:.100?}: {answer:.300?}");
        if bytes.contains("X-899") && status == 200 {
            assert!(answer.head.contains("x-899: 899"), "all headers go through");
        }
        ingress.stop().await;
    }
}

/// A body that ends too early must not look whole.
#[tokio::test]
async fn an_answer_that_breaks_off_is_broken_off() {
    let ok = "HTTP/1.1 200 OK\r\n";
    for bytes in [
        format!("{ok}Content-Length: 10\r\n\r\nhalf"),
        format!("{ok}Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n"),
        format!("{ok}Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\nx\r\n"),
        format!("{ok}Transfer-Encoding: chunked\r\n\r\nff\r\nhalf"),
    ] {
        let sent = bytes.clone();
        let pod = raw_upstream(move |mut stream| {
            let sent = sent.clone();
            async move {
                read_head(&mut stream).await;
                stream.write_all(sent.as_bytes()).await.expect("takes it");
            }
        })
        .await;
        let mut ingress = Ingress::start(Limits::default());
        ingress.route(&[pod]);
        let mut stream = TcpStream::connect(ingress.addr).await.expect("listens");
        let request = format!("GET / HTTP/1.1\r\n{HOST}\r\n");
        stream.write_all(request.as_bytes()).await.expect("takes it");
        let mut answer = Vec::new();
        let end = tokio::time::timeout(PATIENCE, stream.read_to_end(&mut answer)).await;
        // A reset says as much as an end does.
        let _ = end.expect("is closed");
        let answer = String::from_utf8_lossy(&answer);
        assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 200 OK"), "{answer}");
        assert!(!answer.contains("\r\n0\r\n"), "{bytes:?} became {answer:?}");
        ingress.stop().await;
    }
}

/// What a pod answers after a switch was asked for, and what the connection is then.
#[tokio::test]
async fn a_switch_that_is_refused_leaves_an_ordinary_connection() {
    let pod = raw_upstream(|mut stream| async move {
        loop {
            let head = read_head(&mut stream).await;
            if head.is_empty() {
                return;
            }
            let granted = head.starts_with("GET /yes") && head.contains("upgrade: x");
            let answer: &[u8] = if granted {
                b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\nhi"
            } else {
                b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nno"
            };
            stream.write_all(answer).await.expect("takes it");
            if granted {
                let mut word = [0; 5];
                stream.read_exact(&mut word).await.expect("what came early");
                stream.write_all(&word).await.expect("takes it");
                return;
            }
        }
    })
    .await;
    let mut ingress = Ingress::start(Limits::default());
    ingress.route(&[pod]);
    let ask_for = |path: &str| {
        format!("GET {path} HTTP/1.1\r\n{HOST}Connection: Upgrade\r\nUpgrade: x\r\n\r\n")
    };
    let plain = format!("GET /plain HTTP/1.1\r\n{HOST}\r\n");
    // All at once: what stands behind a request to switch waits for the decision.
    let all = format!("{plain}{}{plain}{}early", ask_for("/no"), ask_for("/yes"));
    let answer = ask(ingress.addr, &all).await;
    let text = format!("{}\r\n\r\n{}", answer.head, answer.body);
    assert_eq!(statuses(&text), [200, 200, 200, 101], "{text}");
    assert!(text.ends_with("hiearly"), "{text}");
    // With a body a switch is not offered to the pod.
    let head = "POST /yes HTTP/1.1\r\nConnection: Upgrade, close\r\nUpgrade: x\r\n";
    let body = ask(ingress.addr, &format!("{head}{HOST}Content-Length: 0\r\n\r\n")).await;
    assert_eq!(said(&body), (200, "no"));
    ingress.stop().await;
}

/// Upgraded connections count as connections, and end when nothing passes.
#[tokio::test]
async fn tunnels_are_bounded_in_number_and_in_idle_time() {
    let pod = raw_upstream(|mut stream| async move {
        let head = read_head(&mut stream).await;
        let switched: &[u8] = if head.contains("upgrade: x") {
            b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n"
        } else {
            b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
        };
        stream.write_all(switched).await.expect("takes it");
        let mut end = Vec::new();
        stream.read_to_end(&mut end).await.expect("ends");
    })
    .await;
    let limits = Limits {
        max_connections: 1,
        tunnel_timeout: Duration::from_millis(400),
        ..Limits::default()
    };
    let mut ingress = Ingress::start(limits);
    ingress.route(&[pod]);
    let began = tokio::time::Instant::now();
    let mut tunnel = TcpStream::connect(ingress.addr).await.expect("listens");
    let request = format!("GET / HTTP/1.1\r\n{HOST}Connection: upgrade\r\nUpgrade: x\r\n\r\n");
    tunnel.write_all(request.as_bytes()).await.expect("takes it");
    assert!(read_head(&mut tunnel).await.starts_with("HTTP/1.1 101 "));

    // The second client is served once the first one's tunnel has been idle for long enough.
    let answer = ingress.get("/").await;
    assert_eq!(said(&answer), (200, "ok"));
    assert!(began.elapsed() > Duration::from_millis(300), "{:?}", began.elapsed());
    let mut rest = Vec::new();
    tunnel.read_to_end(&mut rest).await.expect("was closed");
    ingress.stop().await;
}
