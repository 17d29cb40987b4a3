//! The fuzz target for the HTTP/2 server that device plugins register with.

use std::cell::Cell;

use futures_util::FutureExt;
use tonic::Status;

use super::unary::serve;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

fn frame(kind: u8, flags: u8, stream: u8, payload: &[u8]) -> Vec<u8> {
    [&[0, 0, payload.len() as u8, kind, flags, 0, 0, 0, stream], payload].concat()
}

/// The server writes whole frames, and ends a stream for each request that it handles.
#[test]
fn fuzz_device_plugin() {
    let headers = |stream| frame(1, 4, stream, b"\x83\x86");
    let seeds = [
        [
            frame(4, 0, 0, b""),
            headers(1),
            frame(0, 1, 1, b"\0\0\0\0\x02ok"),
            frame(6, 0, 0, &[0; 8]),
        ],
        [headers(1), headers(3), frame(3, 0, 1, &[0; 4]), frame(0, 9, 3, b"\x01\0\0\0\0\x01!\0")],
    ];
    skiff_fuzz::check(20_000, &seeds.map(|frames| frames.concat()), |input| {
        let (request, calls) = ([PREFACE, input].concat(), Cell::new(0));
        let mut written = Vec::<u8>::new();
        let handle = |message: Vec<u8>| {
            calls.set(calls.get() + 1);
            let error = Status::unknown(String::from_utf8_lossy(&message));
            std::future::ready(if message == b"ok" { Ok(()) } else { Err(error) })
        };
        let served = serve(tokio::io::join(&request[..], &mut written), handle).now_or_never();
        assert!(served.is_some(), "the server ends with its input");
        let (mut rest, mut responses) = (&written[..], 0);
        while let &[a, b, c, kind, flags, ..] = rest {
            let length = u32::from_be_bytes([0, a, b, c]) as usize;
            assert!(length <= 16_384);
            responses += usize::from(kind == 1 && flags & 1 != 0);
            rest = &rest[9 + length..];
        }
        assert!(rest.is_empty() && responses >= calls.get());
        calls.get() > 0
    });
}
