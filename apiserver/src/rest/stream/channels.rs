//! Exec, attach and port-forward over a WebSocket. A message's first byte says which stream the rest belongs to.
//! Since `v5.channel.k8s.io` a client can end one.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, Bytes};
use skiff_client::upgraded::{Gone, Sender};

pub const STDIN: u8 = 0;
pub const STDOUT: u8 = 1;
pub const STDERR: u8 = 2;
/// The `Status` of the end.
pub const ERROR: u8 = 3;
pub const RESIZE: u8 = 4;
/// Followed by the number of the stream that the client has ended.
const CLOSE: u8 = 255;

/// Sends messages on channels.
#[derive(Clone)]
pub struct Writer {
    pub sender: Sender,
    pub base64: bool,
}

impl Writer {
    pub async fn write(&self, channel: u8, data: &[u8]) -> Result<(), Gone> {
        if !self.base64 {
            return self.sender.send(&[&[channel], data]).await;
        }
        let text = format!("{}{}", char::from(b'0'.wrapping_add(channel)), STANDARD.encode(data));
        self.sender.send_text(text.as_bytes()).await
    }
}

/// What a client says.
#[derive(Debug, PartialEq, Eq)]
pub enum Said {
    Stdin(Bytes),
    CloseStdin,
    Resize(Size),
}

/// A terminal's size, in characters. Go ignores the case of keys, and the JavaScript client relies on it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Size {
    #[serde(alias = "width")]
    pub width: u16,
    #[serde(alias = "height")]
    pub height: u16,
}

/// Puts pieces of messages together as far as that is needed.
#[derive(Debug, Default)]
pub struct Reader {
    /// Of the message under way.
    channel: Option<u8>,
    sizes: Sizes,
    /// In the base64 protocols, the characters of an incomplete group of four.
    base64: Option<Vec<u8>>,
}

impl Reader {
    pub fn new(base64: bool) -> Self {
        Self { base64: base64.then(Vec::new), ..Self::default() }
    }

    /// The channel and its data. `first`: a message begins with this piece.
    pub fn decode(&mut self, mut data: Bytes, first: bool) -> Option<(u8, Bytes)> {
        if first {
            self.channel = None;
            self.base64.iter_mut().for_each(Vec::clear);
        }
        if self.channel.is_none() && !data.is_empty() {
            let zero = if self.base64.is_some() { b'0' } else { 0 };
            self.channel = Some(data.get_u8().wrapping_sub(zero));
        }
        if let Some(held) = &mut self.base64 {
            held.extend(data.iter().filter(|byte| !matches!(byte, b'\r' | b'\n')));
            let complete = held.drain(..held.len() / 4 * 4);
            data = STANDARD.decode(complete.as_slice()).ok()?.into();
        }
        self.channel.filter(|_| !data.is_empty()).map(|channel| (channel, data))
    }

    /// Decodes a piece of the input of exec or attach.
    pub fn read(&mut self, data: Bytes, first: bool) -> Option<Said> {
        let (channel, data) = self.decode(data, first)?;
        match channel {
            STDIN => Some(Said::Stdin(data)),
            RESIZE => self.sizes.read(&data).map(Said::Resize),
            CLOSE if data[0] == STDIN => Some(Said::CloseStdin),
            _ => None,
        }
    }
}

/// Reads `{"Width":80,"Height":24}` out of a stream of them, whole or in pieces.
#[derive(Debug, Default)]
pub struct Sizes {
    held: Vec<u8>,
}

impl Sizes {
    /// The last size that is complete.
    pub fn read(&mut self, data: &[u8]) -> Option<Size> {
        const MAX_BYTES: usize = 4096;
        self.held.extend_from_slice(data);
        let mut sizes = serde_json::Deserializer::from_slice(&self.held).into_iter::<Size>();
        let mut last = None;
        let mut read = 0;
        let mut malformed = false;
        while let Some(size) = sizes.next() {
            match size {
                Ok(size) => (last, read) = (Some(size), sizes.byte_offset()),
                Err(why) => {
                    malformed = !why.is_eof();
                    break;
                }
            }
        }
        if malformed || self.held.len() > MAX_BYTES {
            read = self.held.len();
        }
        self.held.drain(..read);
        last
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_all(pieces: &[(&'static [u8], bool)]) -> Vec<Said> {
        let mut reader = Reader::default();
        let said = |&(data, first)| reader.read(Bytes::from_static(data), first);
        pieces.iter().filter_map(said).collect()
    }

    #[test]
    fn the_first_byte_tells_the_stream() {
        let size = Size { width: 80, height: 24 };
        let said = read_all(&[
            (b"\0hello", true),
            (b" world", false),
            (b"", true),
            (b"\0x", false),
            (b"\x04{\"Width\":80,\"Hei", true),
            (b"ght\":24}", false),
            (b"\x04nonsense", true),
            (b"\x04{\"height\":24,\"width\":80}\n", true),
            (b"\xff\x03", true),
            (b"\xff\0", true),
            (b"\x07?", true),
        ]);
        let text = |text: &'static [u8]| Said::Stdin(Bytes::from_static(text));
        assert_eq!(
            said,
            [
                text(b"hello"),
                text(b" world"),
                text(b"x"),
                Said::Resize(size),
                Said::Resize(size),
                Said::CloseStdin
            ]
        );
    }

    #[test]
    fn base64_may_be_split_anywhere() {
        let message = b"0aGVs\nbG8h/w==";
        for at in 0..message.len() {
            let mut reader = Reader::new(true);
            assert_eq!(reader.read(Bytes::from_static(b"0not base64!"), true), None);
            let mut stdin = Vec::new();
            for (piece, first) in [(&message[..at], true), (&message[at..], false)] {
                if let Some(Said::Stdin(data)) = reader.read(Bytes::copy_from_slice(piece), first) {
                    stdin.extend(data);
                }
            }
            assert_eq!(stdin, b"hello!\xff", "{at}");
        }
    }

    /// No panic, and little is held.
    #[test]
    fn damaged_messages_are_read_or_dropped() {
        let messages: [&[u8]; 3] = [b"\0hello", b"\x04{\"Width\":80,\"Height\":24}", b"\xff\0"];
        skiff_client::testing::random::check_seeds(|random| {
            let mut reader = Reader::default();
            for _ in 0..100 {
                let whole = *random.pick(&messages);
                let mut message = Bytes::from(random.damage(whole, b"\0\x04\xff{}[]\":,-9"));
                let first = message.split_to(random.below(message.len() as u64 + 1) as usize);
                reader.read(first, true);
                reader.read(message, false);
                assert!(reader.sizes.held.len() <= 4096);
            }
            assert_eq!(reader.read(Bytes::from_static(b"\xff\0"), true), Some(Said::CloseStdin));
        });
    }

    #[test]
    fn of_many_sizes_the_last_counts_and_nothing_is_kept() {
        let mut sizes = Sizes::default();
        let two = br#"{"Width":1,"Height":2}{"Width":3,"Height":4}"#;
        assert_eq!(sizes.read(two), Some(Size { width: 3, height: 4 }));
        assert!(sizes.held.is_empty());
        for _ in 0..1000 {
            assert_eq!(sizes.read(b"          "), None);
        }
        assert!(sizes.held.len() <= 4096);
    }
}
