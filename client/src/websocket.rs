//! RFC 6455: the proof in a handshake's answer, and the frames of both sides. Pure.
//!
//! tungstenite parses and writes the frame headers. Its `WebSocket` type is not used, because it
//! buffers whole messages, while [`Decoder`] passes payload on as it arrives.

use std::io::Cursor;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes, BytesMut};
use ring::digest;
use ring::rand::{SecureRandom, SystemRandom};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, Control, Data, OpCode};

const MAX_HEADER_BYTES: usize = 14;
/// What a control frame may carry.
const MAX_CONTROL_BYTES: u64 = 125;

/// Who sends a frame: a client's are masked, a server's are not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Speaker {
    Client,
    Server,
}

/// `Sec-WebSocket-Accept` for a client's `Sec-WebSocket-Key`.
pub fn accept(key: &[u8]) -> String {
    const GUID: &[u8] = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11";
    let mut sha1 = digest::Context::new(&digest::SHA1_FOR_LEGACY_USE_ONLY);
    sha1.update(key);
    sha1.update(GUID);
    STANDARD.encode(sha1.finish())
}

/// What came.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A message, or a piece of one as it arrived.
    Data {
        data: Bytes,
        first: bool,
    },
    Ping(Bytes),
    Close,
}

/// Why a connection cannot go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("WebSocket: {0}")]
pub struct Fault(&'static str);

/// Reads frames out of a buffer that is filled as bytes come. Messages of any length cost no
/// more than the buffer.
#[derive(Debug)]
pub struct Decoder {
    speaker: Speaker,
    payload: Option<Payload>,
    /// A message has begun whose last frame has not come.
    in_message: bool,
}

/// What is left of a data frame.
#[derive(Debug)]
struct Payload {
    left: u64,
    /// Turned so that it begins with the next byte's.
    mask: [u8; 4],
    first: bool,
}

impl Decoder {
    /// Of the frames that `speaker` sends.
    pub fn new(speaker: Speaker) -> Self {
        Self { speaker, payload: None, in_message: false }
    }

    /// The next event; `None`: more bytes are needed.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Event>, Fault> {
        loop {
            if let Some(payload) = self.payload.take() {
                return Ok(self.piece(payload, buffer));
            }
            let Some((header, length, header_bytes)) = peek_header(buffer, self.speaker)? else {
                return Ok(None);
            };
            let key = header.mask.unwrap_or_default();
            if let OpCode::Data(kind) = header.opcode {
                let first = kind != Data::Continue;
                if first == self.in_message {
                    return Err(Fault("the frames of two messages are mixed"));
                }
                buffer.advance(header_bytes);
                self.in_message = !header.is_final;
                self.payload = Some(Payload { left: length, mask: key, first });
                continue;
            }
            if !header.is_final || length > MAX_CONTROL_BYTES {
                return Err(Fault("control frame is too large or in pieces"));
            }
            if buffer.len() < header_bytes + length as usize {
                return Ok(None);
            }
            buffer.advance(header_bytes);
            let mut data = buffer.split_to(length as usize);
            mask(&mut data, key);
            match header.opcode {
                OpCode::Control(Control::Close) => return Ok(Some(Event::Close)),
                OpCode::Control(Control::Ping) => return Ok(Some(Event::Ping(data.freeze()))),
                // An answer to a ping that nobody here sends.
                _ => {}
            }
        }
    }

    /// What there is of a data frame.
    fn piece(&mut self, mut payload: Payload, buffer: &mut BytesMut) -> Option<Event> {
        let there = usize::try_from(payload.left).unwrap_or(usize::MAX).min(buffer.len());
        if there == 0 && payload.left > 0 {
            self.payload = Some(payload);
            return None;
        }
        let mut data = buffer.split_to(there);
        mask(&mut data, payload.mask);
        let first = std::mem::take(&mut payload.first);
        payload.left -= there as u64;
        payload.mask.rotate_left(there % 4);
        if payload.left > 0 {
            self.payload = Some(payload);
        }
        Some(Event::Data { data: data.freeze(), first })
    }
}

/// The header at the start of `buffer`, its payload length and its own size, once it is complete.
fn peek_header(
    buffer: &[u8],
    speaker: Speaker,
) -> Result<Option<(FrameHeader, u64, usize)>, Fault> {
    const UNKNOWN: Fault = Fault("a frame of an unknown kind");
    if buffer.len() < 2 {
        return Ok(None);
    }
    // With zero padding a partial header parses too, so bad flags are rejected without waiting.
    let mut padded = Cursor::new([0; MAX_HEADER_BYTES]);
    let available = buffer.len().min(MAX_HEADER_BYTES);
    padded.get_mut()[..available].copy_from_slice(&buffer[..available]);
    let (header, length) = FrameHeader::parse(&mut padded).ok().flatten().ok_or(UNKNOWN)?;
    let header_bytes = padded.position() as usize;
    match (speaker, header.mask) {
        _ if header.rsv1 || header.rsv2 || header.rsv3 => Err(UNKNOWN),
        (Speaker::Client, None) => Err(Fault("a client's frame is not masked")),
        (Speaker::Server, Some(_)) => Err(Fault("a server's frame is masked")),
        _ if header_bytes > available => Ok(None),
        _ if length >> 63 != 0 => Err(Fault("a frame's length is out of range")),
        _ => Ok(Some((header, length, header_bytes))),
    }
}

/// The same masks and unmasks.
fn mask(data: &mut [u8], mask: [u8; 4]) {
    if mask != [0; 4] {
        data.iter_mut().enumerate().for_each(|(at, byte)| *byte ^= mask[at % 4]);
    }
}

impl Speaker {
    /// One message whose payload is all `parts` in a row.
    pub fn message(self, parts: &[&[u8]]) -> Bytes {
        self.frame(OpCode::Data(Data::Binary), parts)
    }

    /// One message of UTF-8, which a browser hands to its script as a string.
    pub fn text(self, text: &[u8]) -> Bytes {
        self.frame(OpCode::Data(Data::Text), &[text])
    }

    pub fn pong(self, data: &[u8]) -> Bytes {
        self.frame(OpCode::Control(Control::Pong), &[data])
    }

    pub(crate) fn ping(self) -> Bytes {
        self.frame(OpCode::Control(Control::Ping), &[])
    }

    /// The end in good order.
    pub fn close(self) -> Bytes {
        self.frame(OpCode::Control(Control::Close), &[&u16::from(CloseCode::Normal).to_be_bytes()])
    }

    fn frame(self, opcode: OpCode, parts: &[&[u8]]) -> Bytes {
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let key = (self == Self::Client).then(random);
        let header = FrameHeader { opcode, mask: key, ..FrameHeader::default() };
        let mut frame = Vec::with_capacity(header.len(length as u64) + length);
        // Writing to a `Vec` cannot fail.
        let _ = header.format(length as u64, &mut frame);
        let header_bytes = frame.len();
        parts.iter().for_each(|part| frame.extend_from_slice(part));
        mask(&mut frame[header_bytes..], key.unwrap_or_default());
        frame.into()
    }
}

/// What nobody can guess who makes the payload. Without random numbers there is no TLS either, and so no connection.
pub fn random<const BYTES: usize>() -> [u8; BYTES] {
    let mut bytes = [0; BYTES];
    let _ = SystemRandom::new().fill(&mut bytes);
    bytes
}

#[cfg(test)]
mod tests;
