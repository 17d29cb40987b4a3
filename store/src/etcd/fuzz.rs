//! The fuzz target for the filter that rewrites `:authority` in HTTP/2 frames.

use std::io::Cursor;

use futures_util::FutureExt;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::authority::Mended;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

fn filter(connection: impl AsyncRead + Unpin) -> Vec<u8> {
    let mut out = Vec::new();
    Mended::new(connection).read_to_end(&mut out).now_or_never().unwrap().unwrap();
    out
}

/// The filter keeps the length, is idempotent, and does not depend on how the input is split.
#[test]
fn fuzz_etcd_authority() {
    let headers = |flags, block: &[u8]| {
        [PREFACE, &[0, 0, block.len() as u8, 1, flags, 0, 0, 0, 1], block, &[0; 9]].concat()
    };
    let seeds = [
        headers(4, b"\x83\x3f\xe1\x1f\x00\x01a\x01b\x41\x0ahttp://a:1"),
        headers(0x2c, b"\x01\0\0\0\0\0\x01\x0bhttps://a:1\0"),
        headers(4, b"\x41\x88\x9d\x29\xae\xe3\x0c\x00\x00\x00"),
    ];
    skiff_fuzz::check(10_000, &seeds, |input| {
        let whole = filter(input);
        assert_eq!(whole.len(), input.len());
        assert_eq!(filter(Cursor::new(&whole)), whole);
        let pieces = skiff_fuzz::pieces(input).into_iter().map(std::io::Result::Ok);
        let pieces = tokio_util::io::StreamReader::new(futures_util::stream::iter(pieces));
        assert_eq!(filter(pieces), whole);
        whole != input
    });
}
