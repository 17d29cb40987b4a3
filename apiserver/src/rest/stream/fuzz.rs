//! Fuzz targets for the streams of exec, attach and port-forward.

use bytes::{Bytes, BytesMut};
use flate2::{Compress, Compression, FlushCompress};

use super::channels::{Reader, Said};
use super::spdy::frame::{Decoder, Event, Fault, Replies, data_header, ping, reset};

/// The events with consecutive data joined, and the error that ended the connection.
fn decode_spdy(pieces: &[&[u8]]) -> (Vec<Event>, Option<Fault>) {
    let (mut decoder, mut buffer, mut events) = (Decoder::default(), BytesMut::new(), vec![]);
    for piece in pieces {
        buffer.extend_from_slice(piece);
        while let Some(event) = decoder.next(&mut buffer).transpose() {
            match (event, events.last_mut()) {
                (Err(fault), _) => return (events, Some(fault)),
                (
                    Ok(Event::Data { stream, data, fin }),
                    Some(Event::Data { stream: same, data: start, fin: ended @ false }),
                ) if stream == *same => {
                    (*start, *ended) = ([&start[..], &data[..]].concat().into(), fin);
                }
                (Ok(event), _) => events.push(event),
            }
        }
    }
    (events, None)
}

/// Opens two streams, whose header blocks share one zlib stream.
fn open_streams(level: Compression) -> Vec<u8> {
    let headers = b"\0\0\0\x02\0\0\0\x0astreamType\0\0\0\x04data\0\0\0\x04port\0\0\0\x0280";
    let (mut zlib, mut frames) = (Compress::new(level, true), Vec::new());
    for stream in [1, 3] {
        let mut block = Vec::with_capacity(200);
        zlib.compress_vec(headers, &mut block, FlushCompress::Sync).expect("it compresses");
        frames.extend([0x80, 3, 0, 1, 0, 0, 0, 10 + block.len() as u8]);
        frames.extend([0, 0, 0, stream, 0, 0, 0, 0, 0, 0]);
        frames.extend(block);
    }
    frames
}

/// The events do not depend on how the input is split.
#[test]
fn fuzz_spdy() {
    let seeds = [
        open_streams(Compression::none()),
        [&open_streams(Compression::best())[..], &data_header(3, 2, true), b"hi"].concat(),
        [Replies::default().accept(1), ping(1), reset(1, 1)].concat(),
    ];
    skiff_fuzz::check(3_000, &seeds, |input| {
        let whole = decode_spdy(&[input]);
        assert_eq!(decode_spdy(&skiff_fuzz::pieces(input)), whole);
        whole.1.is_none()
    });
}

/// Standard input arrives unchanged, and no message disturbs the next one.
#[test]
fn fuzz_exec_channels() {
    let seeds: [&[u8]; 5] = [
        b"\0echo hello\n",
        b"\xff\0",
        b"\x04{\"Width\":80,\"Height\":24}\n{\"Width\":1,\"Height\":2}",
        b"0ZWNobyBo\r\nZWxsbwo=",
        b"4eyJXaWR0aCI6ODAsIkhlaWdodCI6MjR9",
    ];
    skiff_fuzz::check(20_000, &seeds, |input| {
        let is_base64 = input.first().is_some_and(u8::is_ascii_digit);
        let mut reader = Reader::new(is_base64);
        let (mut stdin, mut accepted) = (Vec::<u8>::new(), false);
        for (number, piece) in skiff_fuzz::pieces(input).into_iter().enumerate() {
            let event = reader.read(Bytes::copy_from_slice(piece), number == 0);
            accepted |= event.is_some();
            if let Some(Said::Stdin(data)) = event {
                stdin.extend(data);
            }
        }
        if !is_base64 {
            assert_eq!(stdin, input.strip_prefix(b"\0").unwrap_or_default());
        }
        let next = if is_base64 { "0b2s=" } else { "\0ok" };
        assert_eq!(reader.read(next.into(), true), Some(Said::Stdin("ok".into())));
        accepted
    });
}
