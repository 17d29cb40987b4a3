//! Fuzz targets for requests and responses. hyper and httparse stand for the peer.

use std::cell::Cell;
use std::convert::Infallible;

use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;

use super::*;

const MAX_HEAD_BYTES: usize = 200;

/// A connection on which each read returns one piece.
fn receiving(pieces: &[&[u8]]) -> Connection {
    let pieces: Vec<_> =
        pieces.iter().map(|piece| io::Result::Ok(Bytes::copy_from_slice(piece))).collect();
    let reader = tokio_util::io::StreamReader::new(futures_util::stream::iter(pieces));
    Connection::new(Box::new(tokio::io::join(reader, tokio::io::sink())))
}

fn next_head(connection: &Connection) -> Option<Bytes> {
    std::future::poll_fn(|cx| connection.poll_head(cx, MAX_HEAD_BYTES))
        .now_or_never()
        .expect("no waiting")
        .ok()
}

/// Appends the body to the head in `output`, and returns its data. `None` if it is invalid.
fn forward(mut body: Body, mut framing: Framing, output: &mut Vec<u8>) -> Option<Vec<u8>> {
    let mut data = Vec::new();
    loop {
        let frame = body.frame().now_or_never().expect("no waiting").ok()?;
        encode::frame(&frame, &mut framing, output).expect("it has its length");
        data.extend(frame.data());
        if frame.is_end() {
            return Some(data);
        }
    }
}

/// The head and the data of each valid request. hyper must read the same data, and nothing after it.
fn requests(pieces: &[&[u8]]) -> Vec<(Bytes, Vec<u8>)> {
    let connection = receiving(pieces);
    let next = || {
        let (mut request, framing) = parse::request(next_head(&connection)?).ok()?;
        request.body = connection.body(framing, |_| ());
        let mut sent = Vec::new();
        let framing = encode::request(&request, &mut sent);
        let data = forward(request.body, framing, &mut sent)?;
        if request.uri.path().starts_with('/') {
            assert_eq!(read_with_hyper(&sent), data, "{}", sent.escape_ascii());
        }
        Some((request.raw_head, data))
    };
    std::iter::from_fn(next).collect()
}

fn read_with_hyper(request: &[u8]) -> Bytes {
    let (mut client, server) = tokio::io::duplex(request.len());
    client.write_all(request).now_or_never().expect("it fits").expect("it is open");
    let body = &Cell::new(None);
    let service = service_fn(|request: http::Request<Incoming>| async move {
        body.set(Some(request.into_body().collect().await.expect("a valid body").to_bytes()));
        std::future::pending::<Result<http::Response<String>, Infallible>>().await
    });
    let io = TokioIo::new(tokio::io::join(server, tokio::io::sink()));
    // By default, hyper has lower limits on headers and trailers than the ingress.
    let lines = memchr::memchr_iter(b'\n', request).count();
    let mut connection = hyper::server::conn::http1::Builder::new()
        .max_headers(lines)
        .max_header_size(request.len() + 1)
        .serve_connection(io, service);
    for _ in 0..request.len() {
        let ended = (&mut connection).now_or_never();
        assert!(ended.is_none(), "{ended:?} for {}", request.escape_ascii());
        if let Some(body) = body.take() {
            assert_eq!(connection.into_parts().read_buf, "", "hyper ends it earlier");
            return body;
        }
    }
    panic!("hyper waits for more of {}", request.escape_ascii());
}

/// A backend gets exactly the requests that were parsed, however the input is split.
#[test]
fn fuzz_http_request() {
    let seeds = [
        "\r\nPOST /a HTTP/1.1\r\nContent-Length: 3\r\n\r\nabcGET /b HTTP/1.0\r\n\r\n",
        "PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\nA;x=y\r\n0123456789\r\n0\r\n\r\n",
        "PUT / HTTP/1.1\r\ntransfer-encoding:chunked\r\n\r\n1 \r\na\r\n0\r\nT: 1\r\nU: 2\r\n\r\n",
        "GET / HTTP/1.1\r\nHost: a\r\nConnection: close, upgrade\r\nUpgrade: websocket\r\n\r\n",
    ];
    skiff_fuzz::check(5_000, &seeds, |input| {
        let whole = requests(&[input]);
        assert_eq!(requests(&skiff_fuzz::pieces(input)), whole);
        !whole.is_empty()
    });
}

/// The data of a valid response, and the bytes that a client gets.
fn response(pieces: &[&[u8]]) -> Option<(Vec<u8>, Vec<u8>)> {
    let (connection, mut sent) = (receiving(pieces), Vec::new());
    let (mut response, framing, _) = parse::response(next_head(&connection)?, &Method::GET).ok()?;
    response.body = connection.body(framing, |_| ());
    let framing = encode::response(&mut response, &Method::GET, Version::HTTP_11, &mut sent);
    Some((forward(response.body, framing, &mut sent)?, sent))
}

/// A client ends a backend's response where the ingress does, however it is split.
#[test]
fn fuzz_http_response() {
    let seeds = [
        "HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: keep-alive, x\r\nX: 1\r\n\r\nok",
        "HTTP/1.1 200 OK\r\nConnection: content-type\r\ncontent-length: 1\r\n\r\nab",
        "HTTP/1.1 200 \r\nTransfer-Encoding: chunked\r\n\r\n2;a\r\nok\r\n0\r\nT: 1\r\n\r\n",
        "HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 304 Not Modified\r\nDate: now\r\n\r\n",
        "HTTP/1.0 404 Not Found\r\nConnection: close\r\n\r\nuntil the end",
    ];
    skiff_fuzz::check(10_000, &seeds, |input| {
        let (whole, split) = (response(&[input]), response(&skiff_fuzz::pieces(input)));
        assert_eq!(whole.map(|(data, _)| data).as_ref(), split.as_ref().map(|(data, _)| data));
        let Some((data, sent)) = split else { return false };
        let mut headers = [httparse::EMPTY_HEADER; MAX_HEAD_BYTES];
        let mut parsed = httparse::Response::new(&mut headers);
        let Ok(httparse::Status::Complete(head_bytes)) = parsed.parse(&sent) else {
            panic!("malformed")
        };
        if matches!(parsed.code, Some(..200 | 204 | 304)) {
            assert_eq!(head_bytes, sent.len());
        } else {
            // A request with the same headers has the same framing.
            let fields = &sent[memchr::memchr(b'\n', &sent).expect("a line")..];
            assert_eq!(read_with_hyper(&[b"PUT / HTTP/1.1\r", fields].concat()), data);
        }
        true
    });
}

#[test]
fn each_request_ends_where_the_next_begins() {
    let input = b"\r\nPOST /a HTTP/1.1\r\nContent-Length: 3\r\n\r\nGETGET /\xe9 HTTP/1.1\r\n\r\n\
        PUT /c HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n\
        A;x=\"y\"\r\n0123456789\r\n2 \r\n\r\n\r\n0\r\nT: 1\r\n\r\nGET /d HTTP/1.1\r\n\r\n";
    for size in 1..=input.len() {
        let bodies: Vec<_> = requests(&input.chunks(size).collect::<Vec<_>>())
            .into_iter()
            .map(|(_, data)| data)
            .collect();
        assert_eq!(bodies, ["GET", "", "0123456789\r\n", ""].map(str::as_bytes));
    }
}

#[test]
fn nothing_is_read_after_an_invalid_chunk() {
    for bad in ["x", "\r", "1\r\nab", "-", "1 2", "0\r\n\n", "0\r\nT: 1\n", "0\r\n\r\r", "1;\na"] {
        let text =
            format!("PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{bad}\r\n\r\n0\r\n\r\n");
        assert_eq!(requests(&[text.as_bytes()]), [], "{bad:?}");
    }
}

fn status(text: &str) -> u16 {
    parse::request(text.to_owned().into())
        .map_or_else(|rejection| rejection.status.as_u16(), |_| 200)
}

fn body(fields: &str) -> Result<Framing, u16> {
    let head = format!("POST / HTTP/1.1\r\n{fields}\r\n\r\n");
    parse::request(head.into())
        .map(|(_, framing)| framing)
        .map_err(|rejection| rejection.status.as_u16())
}

#[test]
fn the_body_is_what_the_rfc_says() {
    assert_eq!(body("Host: a"), Ok(Framing::Length(0)));
    assert_eq!(body("content-LENGTH: 0"), Ok(Framing::Length(0)));
    assert_eq!(body("Content-Length:\t17 "), Ok(Framing::Length(17)));
    assert_eq!(body("Transfer-Encoding: Chunked"), Ok(Framing::Chunked));
    for bad in [
        "Content-Length: 1\r\nContent-Length: 1",
        "Content-Length: 1\r\nTransfer-Encoding: chunked",
        "Transfer-Encoding: chunked\r\nContent-Length: 0",
        "Content-Length: +1",
        "Content-Length: 1, 1",
        "Content-Length:",
        "Transfer-Encoding:",
        "Transfer-Encoding: \x0cchunked",
        "Content-Length: 18446744073709551615",
        "Transfer-Encoding: chunked, gzip",
        "Transfer-Encoding: gzip",
        "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
    ] {
        assert_eq!(body(bad), Err(400), "{bad}");
    }
    assert_eq!(body("Transfer-Encoding: gzip, chunked"), Err(501));
}

#[test]
fn lines_are_judged_by_the_grammar() {
    for (text, expected) in [
        ("GET / HTTP/1.1\r\n\r\n", 200),
        ("GET / HTTP/1.0\r\n\r\n", 200),
        ("GET / HTTP/1.0\n\n", 400),
        ("GET / HTTP/1.1\r\nA: 1\nB: 2\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nA: 1\r\n\n", 400),
        ("BREW * HTTP/1.1\r\nA: 1\r\nB: 2\r\nC: \u{fc}\r\n\r\n", 200),
        ("GET / HTTP/2.0\r\n\r\n", 505),
        ("PRI * HTTP/2.0\r\n\r\n", 505),
        ("GET / HTTP/1.10\r\n\r\n", 400),
        ("GET / http/1.1\r\n\r\n", 400),
        ("GET /\r\n\r\n", 400),
        ("GET  / HTTP/1.1\r\n\r\n", 400),
        ("GET / HTTP/1.1 \r\n\r\n", 400),
        ("G(T / HTTP/1.1\r\n\r\n", 400),
        ("GET /\x01 HTTP/1.1\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nA: 1\r\n folded\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\n A: 1\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nA : 1\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\n: 1\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nA\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nA\": 1\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nA: \r1\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\nA: \0\r\n\r\n", 400),
        ("GET / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n", 400),
    ] {
        assert_eq!(status(text), expected, "{text:?}");
    }
}

#[test]
fn trailers_are_limited_by_size_and_not_by_count() {
    let is_accepted = |count| {
        let head = "PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n";
        let input = format!("{head}0\r\n{}\r\n", "T:1234\r\n".repeat(count));
        !requests(&[input.as_bytes()]).is_empty()
    };
    assert!(is_accepted(2_047));
    assert!(!is_accepted(2_048));
}
