//! Frames as RFC 6455 shows them, and damaged ones.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

const MASKED: u8 = 0x80;

fn decode(sent: &[u8], size: usize) -> Vec<Event> {
    let (mut decoder, mut buffer) = (Decoder::new(Speaker::Client), BytesMut::new());
    let mut events = Vec::new();
    for piece in sent.chunks(size) {
        buffer.extend_from_slice(piece);
        while let Some(event) = decoder.next(&mut buffer).expect("frames") {
            events.push(event);
        }
    }
    events
}

fn masked(first: u8, data: &[u8]) -> Vec<u8> {
    let key = [0x37, 0xfa, 0x21, 0x3d];
    let mut frame = vec![first];
    match data.len() {
        short @ 0..=125 => frame.push(MASKED | short as u8),
        long => {
            frame.push(MASKED | 126);
            frame.extend((long as u16).to_be_bytes());
        }
    }
    frame.extend(key);
    let mut data = data.to_vec();
    mask(&mut data, key);
    frame.extend(data);
    frame
}

#[test]
fn a_clients_frames_in_pieces_of_any_size() {
    // The masked "Hello" of the RFC, section 5.7.
    let hello = [0x81, 0x85, 0x37, 0xfa, 0x21, 0x3d, 0x7f, 0x9f, 0x4d, 0x51, 0x58];
    assert_eq!(masked(0x81, b"Hello"), hello);
    let long = vec![7; 1000];
    let sent = [
        masked(0x02, b"two "),
        masked(0x89, b"ping"),
        masked(0x80, b"pieces"),
        masked(0x82, b""),
        masked(0x82, &long),
        masked(0x88, &[3, 232]),
    ]
    .concat();
    for size in [1, 3, 64, sent.len()] {
        let events = decode(&sent, size);
        let mut messages: Vec<Vec<u8>> = Vec::new();
        for event in &events {
            let Event::Data { data, first } = event else { continue };
            if *first {
                messages.push(Vec::new());
            }
            messages.last_mut().expect("a message has begun").extend(data);
        }
        assert_eq!(messages, [b"two pieces".to_vec(), Vec::new(), long.clone()], "{size}");
        assert!(events.contains(&Event::Ping(Bytes::from_static(b"ping"))));
        assert_eq!(events.last(), Some(&Event::Close));
    }
}

#[test]
fn payload_is_passed_on_before_its_frame_is_complete() {
    let header = [0x82, 0xff, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let events = decode(&[&header[..], b"ab"].concat(), 1);
    let piece = |data: &'static str, first| Event::Data { data: data.into(), first };
    assert_eq!(events, [piece("a", true), piece("b", false)]);
}

#[test]
fn a_servers_frames() {
    let server = Speaker::Server;
    assert_eq!(server.message(&[b"\x01", b"hi"])[..], *b"\x82\x03\x01hi");
    assert_eq!(server.message(&[&[0; 126]])[..4], [0x82, 126, 0, 126]);
    assert_eq!(server.message(&[&[0; 65536]])[..10], [0x82, 127, 0, 0, 0, 0, 0, 1, 0, 0]);
    assert_eq!(server.close()[..], [0x88, 2, 3, 232]);
}

#[test]
fn each_side_reads_the_other() {
    for (speaker, head) in [(Speaker::Client, 14), (Speaker::Server, 10)] {
        for length in [0, 125, 126, 65536] {
            let data = vec![7; length];
            let sent = speaker.message(&[&data]);
            assert!(sent.len() <= head + length);
            let mut buffer = BytesMut::from(&sent[..]);
            let event = Decoder::new(speaker).next(&mut buffer).expect("a frame");
            assert_eq!(event, Some(Event::Data { data: data.into(), first: true }));
            assert!(buffer.is_empty());
        }
    }
    let masked = Speaker::Client.message(&[b"x"]);
    let fault = Decoder::new(Speaker::Server).next(&mut BytesMut::from(&masked[..]));
    assert_eq!(fault, Err(Fault("a server's frame is masked")));
}

#[test]
fn the_handshake_of_the_rfc() {
    assert_eq!(accept(b"dGhlIHNhbXBsZSBub25jZQ=="), "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=");
}

#[test]
fn what_no_client_may_send() {
    for (sent, why) in [
        (&[0x82, 0x01, 0][..], "a client's frame is not masked"),
        (&[0xc2, 0x80][..], "a frame of an unknown kind"),
        (&[0x83, 0x80][..], "a frame of an unknown kind"),
        (
            &[0x82, 0xff, 0x80, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0][..],
            "a frame's length is out of range",
        ),
        (&[0x89, 0xfe, 0, 126, 0, 0, 0, 0][..], "control frame is too large or in pieces"),
        (&[0x80, 0x80, 0, 0, 0, 0][..], "the frames of two messages are mixed"),
        (&[0x09, 0x80, 0, 0, 0, 0][..], "control frame is too large or in pieces"),
    ] {
        let fault = Decoder::new(Speaker::Client).next(&mut BytesMut::from(sent)).expect_err(why);
        assert_eq!(fault, Fault(why));
    }
}

/// No panic, and no event without bytes.
#[test]
fn random_bytes_are_an_event_or_a_fault() {
    let seed = 0x5eed;
    let mut random = StdRng::seed_from_u64(seed);
    let whole = [masked(0x02, b"two "), masked(0x89, b""), masked(0x80, b"pieces")].concat();
    for _ in 0..50_000 {
        let mut sent = whole.clone();
        for _ in 0..random.random_range(0..4) {
            let at = random.random_range(0..sent.len());
            sent[at] = random.random();
        }
        let (mut decoder, mut buffer) = (Decoder::new(Speaker::Client), BytesMut::from(&sent[..]));
        let mut count = 0;
        while let Ok(Some(_)) = decoder.next(&mut buffer) {
            count += 1;
            assert!(count <= sent.len(), "seed {seed:#x}: {sent:?}");
        }
    }
}
