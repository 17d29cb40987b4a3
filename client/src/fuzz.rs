//! The fuzz target for WebSocket frames.

use bytes::BytesMut;

use crate::websocket::{Decoder, Event, Fault, Speaker};

/// The events with the pieces of each frame joined, and the error that ended the connection.
fn decode(speaker: Speaker, pieces: &[&[u8]]) -> (Vec<Event>, Option<Fault>) {
    let (mut decoder, mut buffer, mut events) = (Decoder::new(speaker), BytesMut::new(), vec![]);
    for piece in pieces {
        buffer.extend_from_slice(piece);
        while let Some(event) = decoder.next(&mut buffer).transpose() {
            match (event, events.last_mut()) {
                (Err(fault), _) => return (events, Some(fault)),
                (Ok(Event::Data { data, first: false }), Some(Event::Data { data: start, .. })) => {
                    *start = [&start[..], &data[..]].concat().into();
                }
                (Ok(event), _) => events.push(event),
            }
        }
        assert!(buffer.len() < 14 + 125, "only a control frame is buffered");
    }
    (events, None)
}

/// The events do not depend on how the input is split.
#[test]
fn fuzz_websocket() {
    let seeds = [
        b"\x02\x82abcdef\x89\x81abcdp\x80\x83abcdefg\x88\x80abcd".to_vec(),
        b"\x01\x02ab\x8a\x00\x80\x7f\0\0\0\0\0\0\0\x01c\x88\x02\x03\xe8".to_vec(),
        Speaker::Server.message(&[&[7; 130]]).to_vec(),
    ];
    skiff_fuzz::check(10_000, &seeds, |input| {
        let accepted = [Speaker::Client, Speaker::Server].map(|speaker| {
            let whole = decode(speaker, &[input]);
            assert_eq!(decode(speaker, &skiff_fuzz::pieces(input)), whole);
            whole.1.is_none()
        });
        accepted.contains(&true)
    });
}
