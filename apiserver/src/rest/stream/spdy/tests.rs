//! Frames as a client with the real zlib makes them, and a session over a pipe.

use bytes::{Bytes, BytesMut};
use skiff_client::upgraded::{self, Wire};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::frame::{Decoder, Event, Replies, data_header, ping};
use super::headers::Headers;
use super::{Input, Session};

/// Two streams of one connection: the second header block refers to the first and the dictionary.
const ERROR_STREAM: &str = "800300010100003c0000000100000000000078bbe3c6a7c202253a703a2b294a4dcc851625aca9a0\
    808614cb45a024cc64610024398b209198094adc8c0600000000ffff";
const DATA_STREAM: &str = "800300010000001800000003000000000000c2aa15540a2512d209000000ffff";

fn bytes(hex: &str) -> Vec<u8> {
    let digits = hex.as_bytes().chunks(2);
    digits
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).expect("text"), 16).expect("hex"))
        .collect()
}

fn headers(stream_type: &str) -> Headers {
    let pairs = [("streamtype", stream_type), ("port", "80"), ("requestid", "0")];
    Headers(pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec())
}

fn decode_all(decoder: &mut Decoder, buffer: &mut BytesMut) -> Vec<Event> {
    std::iter::from_fn(|| decoder.next(buffer).expect("frames")).collect()
}

#[test]
fn what_a_client_sends_in_pieces_of_any_size() {
    let mut sent = bytes(ERROR_STREAM);
    sent.extend(bytes(DATA_STREAM));
    sent.extend(data_header(3, 5, true));
    sent.extend(b"hello");
    sent.extend(ping(7));
    for size in [1, 7, sent.len()] {
        let (mut decoder, mut buffer) = (Decoder::default(), BytesMut::new());
        let mut events = Vec::new();
        for piece in sent.chunks(size) {
            buffer.extend_from_slice(piece);
            events.extend(decode_all(&mut decoder, &mut buffer));
        }
        assert_eq!(events[0], Event::Open { stream: 1, headers: headers("error"), fin: true });
        assert_eq!(events[1], Event::Open { stream: 3, headers: headers("data"), fin: false });
        assert_eq!(events.last(), Some(&Event::Ping { id: 7 }));
        let mut data = Vec::new();
        let mut last = false;
        for event in &events[2..events.len() - 1] {
            let Event::Data { stream: 3, data: piece, fin } = event else { panic!("{event:?}") };
            assert!(!last);
            (last, data) = (*fin, [&data[..], piece].concat());
        }
        assert!(last && data == b"hello");
    }
}

#[test]
fn answers_have_no_headers() {
    let mut replies = Replies::default();
    let first = "80030002000000140000000178010004".to_owned() + "00fbff00000000" + "000000ffff";
    assert_eq!(replies.accept(1)[..], bytes(&first));
    // As its reader unpacks it: a stream that goes on.
    let second = replies.accept(3);
    let mut unpacker = super::headers::Unpacker::default();
    for packed in [&bytes(&first)[12..], &second[12..]] {
        assert_eq!(unpacker.unpack(packed), Ok(Headers::default()));
    }
}

#[test]
fn a_header_block_that_grows_without_end_is_refused() {
    let mut stored = vec![0x78, 0x01];
    for _ in 0..3 {
        stored.extend([0, 0, 0x20, 0xff, 0xdf]);
        stored.extend([0; 0x2000]);
    }
    let why = super::headers::Unpacker::default().unpack(&stored).expect_err("refused");
    assert_eq!(why.to_string(), "SPDY: header block is too large");
}

#[tokio::test]
async fn a_session_gives_streams_and_takes_answers() {
    let (near, mut far) = tokio::io::duplex(1 << 16);
    let (sender, receiver) = upgraded::open(near, Wire::Plain);
    let mut opened = Session::start(sender, receiver);
    far.write_all(&bytes(ERROR_STREAM)).await.expect("sent");
    far.write_all(&bytes(DATA_STREAM)).await.expect("sent");
    far.write_all(&data_header(3, 2, false)).await.expect("sent");
    far.write_all(b"hi").await.expect("sent");
    let mut error = opened.recv().await.expect("the first stream");
    assert_eq!(error.headers, headers("error"));
    assert_eq!(error.input.recv().await, None);
    let mut data = opened.recv().await.expect("the second stream");
    assert_eq!(data.input.recv().await, Some(Input::Data(Bytes::from_static(b"hi"))));
    data.output.write(b"yo").await.expect("a client");
    data.output.finish().await.expect("a client");
    drop((error, opened, data.input));
    let mut answer = Vec::new();
    far.read_to_end(&mut answer).await.expect("an end");
    let mut replies = Replies::default();
    let accepted = [replies.accept(1), replies.accept(3)].concat();
    let expected =
        [&accepted[..], &data_header(3, 2, false), b"yo", &data_header(3, 0, true)].concat();
    assert_eq!(answer, expected);
}
