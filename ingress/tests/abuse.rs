//! Clients that mean no good: floods of slow ones, and of odd requests made from a seed.
//!
//! `SKIFF_INGRESS_SEEDS=2000 ./dev test abuse::odd` runs more seeds,
//! `SKIFF_INGRESS_FIRST` says from which on. A failure names its seed.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::Response;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use skiff_ingress::Limits;
use skiff_test_support::rerun;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::fixture::*;

/// Open sockets of both ends are in this process; the usual limit is 1024.
const SLOW_CLIENTS: usize = 300;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_clients_hold_nobody_up_and_are_let_go() {
    let upstream = Upstream::saying("ok").await;
    let limits = Limits { header_timeout: Duration::from_secs(2), ..Limits::default() };
    let mut ingress = Ingress::start(limits);
    ingress.route(&[upstream.addr]);
    let addr = ingress.addr;
    let mut slow = Vec::new();
    for n in 0..SLOW_CLIENTS {
        let mut stream = TcpStream::connect(addr).await.expect("listens");
        slow.push(tokio::spawn(async move {
            let head = format!("GET /{n} HTTP/1.1\r\nHost: web.example\r\nX: ");
            stream.write_all(head.as_bytes()).await.expect("takes it");
            let mut answer = Vec::new();
            loop {
                tokio::select! {
                    read = stream.read_buf(&mut answer) => {
                        if read.expect("reads") == 0 { return answer; }
                    }
                    () = tokio::time::sleep(Duration::from_millis(100)) => {
                        // The answer is on its way when this fails.
                        let _ = stream.write_all(b"x").await;
                    }
                }
            }
        }));
    }
    for _ in 0..50 {
        assert_eq!(said(&ingress.get("/").await), (200, "ok"));
    }
    for client in slow {
        let ended = tokio::time::timeout(PATIENCE, client).await.expect("is let go");
        let answer = String::from_utf8_lossy(&ended.expect("an answer")).into_owned();
        assert!(answer.starts_with("HTTP/1.1 408 "), "{answer}");
    }
    assert_eq!(said(&ingress.get("/").await), (200, "ok"));
    ingress.stop().await;
}

/// A pod that counts what it cannot read: whatever clients send, it must get plain requests.
async fn strict_pod() -> (SocketAddr, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let addr = listener.local_addr().expect("bound");
    let unreadable = Arc::new(AtomicUsize::new(0));
    let count = unreadable.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let count = count.clone();
            let service = service_fn(|request: hyper::Request<Incoming>| async {
                let smuggled = request.uri().path().contains("smuggled");
                let status = if smuggled { 299 } else { 200 };
                // A body that breaks off is the client's doing.
                let _ = request.into_body().collect().await;
                let response = Response::builder().status(status);
                Ok::<_, Infallible>(response.body(Full::new(Bytes::from("ok"))).expect("builds"))
            });
            let connection = hyper::server::conn::http1::Builder::new()
                .max_headers(2000)
                .serve_connection(TokioIo::new(stream), service);
            tokio::spawn(async move {
                if connection.await.is_err_and(|error| error.is_parse()) {
                    count.fetch_add(1, Ordering::SeqCst);
                }
            });
        }
    });
    (addr, unreadable)
}

struct Random(u64);

impl Random {
    fn below(&mut self, limit: usize) -> usize {
        self.0 =
            self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % limit.max(1)
    }

    fn one<'t>(&mut self, of: &[&'t str]) -> &'t str {
        of[self.below(of.len())]
    }
}

const LINES: [&str; 8] = [
    "GET / HTTP/1.1",
    "POST /a?b HTTP/1.1",
    "HEAD / HTTP/1.1",
    "PUT http://web.example/ HTTP/1.1",
    "GET / HTTP/1.0",
    "OPTIONS * HTTP/1.1",
    "GET / HTTP/3.0",
    "G\u{e9}T / HTTP/1.1",
];
const FIELDS: [&str; 22] = [
    "Content-Length: 5",
    "Content-Length: 0",
    "Content-Length: 5, 5",
    "Content-Length: 0x5",
    "Content-Length : 5",
    "Transfer-Encoding: chunked",
    "Transfer-Encoding: xchunked",
    "Transfer-Encoding:\tchunked",
    "Transfer-Encoding: chunked, chunked",
    "transfer-encoding: \u{b}chunked",
    "Transfer-Encoding\u{0}: chunked",
    "Expect: 100-continue",
    "Connection: close",
    "Connection: keep-alive, upgrade",
    "Upgrade: websocket",
    "Connection: content-length",
    "Host: web.example",
    " folded: x",
    "TE: trailers",
    "Trailer: X",
    "X: \u{ff}",
    "",
];
const BODIES: [&str; 10] = [
    "hello",
    "5\r\nhello\r\n0\r\n\r\n",
    "0\r\n\r\n",
    "0\r\nX: 1\r\n\r\n",
    "5;a=b\r\nhello\r\n0\r\n\r\n",
    "5\nhello\n0\n\n",
    "-5\r\nhello",
    "ffffffffffffffff\r\n",
    "",
    "0\r\n\r\nGET /smuggled HTTP/1.1\r\nHost: web.example\r\n\r\n",
];

/// A few requests behind each other, some of them right, with a few bytes changed.
fn odd(random: &mut Random) -> Vec<u8> {
    let mut bytes = Vec::new();
    for _ in 0..=random.below(3) {
        let end = random.one(&["\r\n", "\r\n", "\r\n", "\n", "\r"]);
        bytes.extend(random.one(&LINES).bytes());
        bytes.extend(end.bytes());
        if random.below(8) > 0 {
            bytes.extend(b"Host: web.example\r\n");
        }
        for _ in 0..random.below(5) {
            bytes.extend(random.one(&FIELDS).bytes());
            bytes.extend(end.bytes());
        }
        bytes.extend(end.bytes());
        bytes.extend(random.one(&BODIES).bytes());
    }
    for _ in 0..random.below(4).saturating_sub(1) {
        let at = random.below(bytes.len());
        match random.below(3) {
            0 => bytes[at] = random.below(256) as u8,
            1 => drop(bytes.remove(at)),
            _ => bytes.insert(at, random.below(256) as u8),
        }
        if bytes.is_empty() {
            bytes.push(b'\n');
        }
    }
    bytes
}

/// Sends the bytes in pieces; what comes back until the end of either side.
async fn send(addr: SocketAddr, bytes: &[u8], random: &mut Random) -> Vec<u8> {
    let mut stream = TcpStream::connect(addr).await.expect("listens");
    let (mut read, mut write) = stream.split();
    let pieces = 1 + random.below(3);
    let send = async {
        for piece in bytes.chunks(bytes.len().div_ceil(pieces)) {
            if write.write_all(piece).await.is_err() {
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    let mut answer = Vec::new();
    let receive = async {
        // What waits for the rest of a request is let go by the header timeout.
        let _ = read.read_to_end(&mut answer).await;
    };
    tokio::join!(send, receive);
    answer
}

/// Every answer's status, if it is nothing but answers.
fn statuses(answer: &[u8]) -> Result<Vec<u16>, String> {
    let mut rest = answer;
    let mut statuses = Vec::new();
    while !rest.is_empty() {
        let end =
            rest.windows(4).position(|four| four == b"\r\n\r\n").ok_or("a head without end")?;
        let head = String::from_utf8_lossy(&rest[..end]).to_ascii_lowercase();
        let code = head.strip_prefix("http/1.").and_then(|text| text.get(2..5));
        let code: u16 = code.and_then(|code| code.parse().ok()).ok_or_else(|| head.clone())?;
        rest = &rest[end + 4..];
        if code >= 200 {
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let length: usize = length.and_then(|text| text.parse().ok()).unwrap_or(0);
            // HEAD has a length and no body; another answer or nothing follows.
            let answer = rest.get(..12).is_some_and(|line| {
                line.starts_with(b"HTTP/1.")
                    && line[8] == b' '
                    && line[9..].iter().all(u8::is_ascii_digit)
            });
            if !answer {
                rest = &rest[length.min(rest.len())..];
            }
        }
        statuses.push(code);
    }
    Ok(statuses)
}

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|text| text.parse().ok()).unwrap_or(default)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn odd_requests_are_answered_refused_or_let_go_and_never_reach_a_pod_broken() {
    const KNOWN: [u16; 11] = [100, 200, 400, 404, 405, 408, 414, 417, 431, 501, 505];
    let (pod, unreadable) = strict_pod().await;
    let limits = Limits {
        header_timeout: Duration::from_millis(150),
        keep_alive_timeout: Duration::from_millis(150),
        idle_timeout: Duration::from_millis(150),
        ..Limits::default()
    };
    let mut ingress = Ingress::start(limits);
    ingress.route(&[pod]);
    let (first, count) = (number("SKIFF_INGRESS_FIRST", 0), number("SKIFF_INGRESS_SEEDS", 400));
    let mut seeds = (first..first + count).peekable();
    while seeds.peek().is_some() {
        let batch: Vec<_> = seeds
            .by_ref()
            .take(50)
            .map(|seed| {
                let addr = ingress.addr;
                tokio::spawn(async move {
                    let mut random = Random(seed);
                    let bytes = odd(&mut random);
                    let sent = send(addr, &bytes, &mut random);
                    let answer = tokio::time::timeout(PATIENCE, sent).await;
                    (seed, bytes, answer)
                })
            })
            .collect();
        for one in batch {
            let (seed, bytes, answer) = one.await.expect("runs");
            let sent = String::from_utf8_lossy(&bytes).into_owned();
            let answer = answer.unwrap_or_else(|_| panic!("seed {seed} hangs: {sent:?}"));
            let text = String::from_utf8_lossy(&answer).into_owned();
            let codes = statuses(&answer)
                .unwrap_or_else(|why| panic!("seed {seed}: {why} in {text:?} to {sent:?}"));
            let odd = codes.iter().find(|code| !KNOWN.contains(code) && **code != 299);
            assert_eq!(odd, None, "seed {seed}: {text:?} to {sent:?}");
            assert_eq!(unreadable.load(Ordering::SeqCst), 0, "seed {seed}: {sent:?}");
        }
    }
    // A busy machine may take longer than these limits allow.
    let begin = Instant::now();
    while said(&ingress.get("/").await) != (200, "ok") {
        assert!(begin.elapsed() < PATIENCE, "nobody is served any more");
    }
    ingress.stop().await;
}

#[tokio::test]
async fn a_request_does_not_go_round_for_ever() {
    let (mut one, mut other) =
        (Ingress::start(Limits::default()), Ingress::start(Limits::default()));
    for back_to in [one.addr, other.addr] {
        one.route(&[back_to]);
        other.route(&[one.addr]);
        let answer = one.get("/").await;
        assert_eq!(answer.status, 508, "{answer:?}");
        assert!(
            answer.body.starts_with("Service default/web: the request has passed"),
            "{answer:?}"
        );
    }
    // One behind the other is no circle.
    let upstream = Upstream::echo().await;
    other.route(&[upstream.addr]);
    let answer = one.get("/").await;
    assert!(answer.status == 200 && answer.body.ends_with("x-skiff-hops: 1"), "{answer:?}");
}

/// In a process of its own, which may have 256 files open.
#[tokio::test]
async fn the_last_descriptors_are_left_to_others() {
    if !rerun::is_child() {
        let limited = ["sh", "-c", r#"ulimit -n 256; exec "$0" "$@""#];
        return rerun::assert_passes(&mut rerun::command(&limited));
    }
    let upstream = Upstream::saying("ok").await;
    let mut ingress = Ingress::start(Limits::default());
    ingress.route(&[upstream.addr]);
    // Once it has an answer it has been accepted.
    let mut client = TcpStream::connect(ingress.addr).await.expect("listens");
    client.write_all(b"HEAD / HTTP/1.1\r\nHost: other\r\n\r\n").await.expect("takes it");
    assert_eq!(parse(&read_head(&mut client).await).status, 404);
    let open = |_| std::fs::File::open("/dev/null").expect("opens");
    let taken: Vec<_> = (0..192).map(open).collect();
    // Before the first client leaves, whose number would be free then.
    let mut late = TcpStream::connect(ingress.addr).await.expect("listens");
    let end = tokio::time::timeout(PATIENCE, late.read(&mut [0])).await;
    assert_eq!(end.expect("is sent away").expect("reads"), 0);
    let request = b"GET / HTTP/1.1\r\nHost: web.example\r\nConnection: close\r\n\r\n";
    client.write_all(request).await.expect("takes it");
    assert_eq!(parse(&read_head(&mut client).await).status, 502);
    drop(taken);
    assert_eq!(ingress.get("/").await.status, 200);
}
