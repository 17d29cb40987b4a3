//! SPDY/3.1's frames, as far as Kubernetes' clients use them: they open streams, send data both
//! ways, and close. Their library neither sends nor heeds window updates, so there are none here;
//! who reads slowly holds up the connection.

use bytes::{BufMut, Bytes, BytesMut};

use super::headers::{Headers, Unpacker};

const VERSION: u16 = 3;
const HEADER_BYTES: usize = 8;
/// Control frames are small; data may be as long as the length field allows, and comes in pieces.
const MAX_CONTROL_BYTES: usize = 16 << 10;
const FIN: u8 = 1;

const SYN_STREAM: u16 = 1;
const SYN_REPLY: u16 = 2;
const RST_STREAM: u16 = 3;
const PING: u16 = 6;
const GO_AWAY: u16 = 7;
const HEADERS: u16 = 8;

pub const PROTOCOL_ERROR: u32 = 1;
pub const REFUSED_STREAM: u32 = 3;

/// What came.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// `fin`: the client will send no data on it.
    Open {
        stream: u32,
        headers: Headers,
        fin: bool,
    },
    /// A frame's data, or a piece of it. `fin`: the last on this stream.
    Data {
        stream: u32,
        data: Bytes,
        fin: bool,
    },
    Reset {
        stream: u32,
    },
    Ping {
        id: u32,
    },
    GoAway,
}

/// Why a connection cannot go on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("SPDY: {0}")]
pub struct Fault(pub &'static str);

/// Reads frames out of a buffer that is filled as bytes come.
#[derive(Default)]
pub struct Decoder {
    headers: Unpacker,
    /// The data frame under way.
    data: Option<Data>,
}

struct Data {
    stream: u32,
    left: usize,
    fin: bool,
}

impl Decoder {
    /// The next event; `None`: more bytes are needed.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Event>, Fault> {
        loop {
            if let Some(data) = self.data.take() {
                return Ok(self.piece(data, buffer));
            }
            let Some(&[a, b, c, d, flags, x, y, z]) = buffer.first_chunk::<HEADER_BYTES>() else {
                return Ok(None);
            };
            let length = u32::from_be_bytes([0, x, y, z]) as usize;
            if a & 0x80 == 0 {
                let stream = u32::from_be_bytes([a, b, c, d]);
                let _ = buffer.split_to(HEADER_BYTES);
                self.data = Some(Data { stream, left: length, fin: flags & FIN != 0 });
                continue;
            }
            if u16::from_be_bytes([a & 0x7f, b]) != VERSION {
                return Err(Fault("unsupported SPDY version"));
            }
            if length > MAX_CONTROL_BYTES {
                return Err(Fault("control frame is too large"));
            }
            if buffer.len() < HEADER_BYTES + length {
                return Ok(None);
            }
            let frame = buffer.split_to(HEADER_BYTES + length).split_off(HEADER_BYTES);
            if let Some(event) = self.control(u16::from_be_bytes([c, d]), flags, &frame)? {
                return Ok(Some(event));
            }
        }
    }

    /// What there is of a data frame.
    fn piece(&mut self, mut frame: Data, buffer: &mut BytesMut) -> Option<Event> {
        let data = buffer.split_to(frame.left.min(buffer.len())).freeze();
        frame.left -= data.len();
        let (stream, fin) = (frame.stream, frame.fin && frame.left == 0);
        let nothing_yet = data.is_empty() && frame.left > 0;
        if frame.left > 0 {
            self.data = Some(frame);
        }
        (!nothing_yet).then_some(Event::Data { stream, data, fin })
    }

    /// `None`: a frame that tells us nothing.
    fn control(&mut self, kind: u16, flags: u8, frame: &[u8]) -> Result<Option<Event>, Fault> {
        const SHORT: Fault = Fault("control frame is too short");
        let number = |at: usize| {
            let bytes = frame.get(at..).and_then(|rest| rest.first_chunk::<4>());
            bytes.map(|bytes| u32::from_be_bytes(*bytes)).ok_or(SHORT)
        };
        Ok(match kind {
            SYN_STREAM => {
                // Stream, associated stream, priority and slot.
                let headers = self.headers.unpack(frame.get(10..).ok_or(SHORT)?)?;
                let stream = number(0)? & 0x7fff_ffff;
                Some(Event::Open { stream, headers, fin: flags & FIN != 0 })
            }
            // Of no use here, but later headers may refer to theirs.
            SYN_REPLY | HEADERS => {
                self.headers.unpack(frame.get(4..).ok_or(SHORT)?)?;
                None
            }
            RST_STREAM => Some(Event::Reset { stream: number(0)? & 0x7fff_ffff }),
            PING => Some(Event::Ping { id: number(0)? }),
            GO_AWAY => Some(Event::GoAway),
            _ => None,
        })
    }
}

/// Accepts streams. Its answers have no headers, so the compression of this direction is never
/// more than a stored block, the first behind zlib's own two bytes.
#[derive(Debug, Default)]
pub struct Replies {
    begun: bool,
}

impl Replies {
    pub fn accept(&mut self, stream: u32) -> Bytes {
        const BEGIN: &[u8] = &[0x78, 0x01];
        /// Four bytes that say "no headers", and an empty block that lets the reader see them.
        const NO_HEADERS: &[u8] = &[0, 4, 0, 0xfb, 0xff, 0, 0, 0, 0, 0, 0, 0, 0xff, 0xff];
        let begin = if std::mem::replace(&mut self.begun, true) { &[][..] } else { BEGIN };
        let length = 4 + begin.len() + NO_HEADERS.len();
        let mut frame = control(SYN_REPLY, length);
        frame.put_u32(stream);
        frame.put_slice(begin);
        frame.put_slice(NO_HEADERS);
        frame.freeze()
    }
}

/// The eight bytes in front of `length` bytes of data.
pub fn data_header(stream: u32, length: usize, fin: bool) -> [u8; HEADER_BYTES] {
    let [a, b, c, d] = stream.to_be_bytes();
    let [_, x, y, z] = (length as u32).to_be_bytes();
    [a, b, c, d, u8::from(fin), x, y, z]
}

pub fn reset(stream: u32, status: u32) -> Bytes {
    let mut frame = control(RST_STREAM, 8);
    frame.put_u32(stream);
    frame.put_u32(status);
    frame.freeze()
}

pub fn ping(id: u32) -> Bytes {
    let mut frame = control(PING, 4);
    frame.put_u32(id);
    frame.freeze()
}

fn control(kind: u16, length: usize) -> BytesMut {
    let mut frame = BytesMut::with_capacity(HEADER_BYTES + length);
    frame.put_u16(0x8000 | VERSION);
    frame.put_u16(kind);
    frame.put_u32(length as u32);
    frame
}
