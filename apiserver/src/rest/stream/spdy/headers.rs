//! The headers of a stream: name and value pairs, compressed over the whole connection in one
//! zlib stream that begins with a dictionary.

use flate2::{Decompress, FlushDecompress, Status};

use super::dictionary::{CHECKSUM, DICTIONARY};
use super::frame::Fault;

/// Of one header block, unpacked. Kubernetes' clients send some hundred.
const MAX_BYTES: usize = 16 << 10;
/// `FDICT` in the second byte of a zlib stream: a dictionary's checksum follows.
const HAS_DICTIONARY: u8 = 0x20;

/// Names are in lower case.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Headers(pub Vec<(String, String)>);

impl Headers {
    pub fn get(&self, name: &str) -> &str {
        let found = self.0.iter().find(|(known, _)| known == name);
        found.map_or("", |(_, value)| value)
    }
}

/// What is remembered of the header blocks so far.
pub struct Unpacker {
    inflate: Decompress,
    begun: bool,
}

impl Default for Unpacker {
    fn default() -> Self {
        let mut inflate = Decompress::new(false);
        // Not every engine below can be given a dictionary, but all unpack: what is stored in
        // front of the stream is what later parts may refer to.
        let length = DICTIONARY.len() as u16;
        let mut stored = vec![0];
        stored.extend(length.to_le_bytes());
        stored.extend((!length).to_le_bytes());
        stored.extend(DICTIONARY);
        let mut out = Vec::with_capacity(2 * DICTIONARY.len());
        // Cannot fail: the block is whole. If it did, no header would be readable, and told so.
        let _ = inflate.decompress_vec(&stored, &mut out, FlushDecompress::Sync);
        Self { inflate, begun: false }
    }
}

impl Unpacker {
    /// One header block. After a fault nothing on the connection can be read any more.
    pub fn unpack(&mut self, mut packed: &[u8]) -> Result<Headers, Fault> {
        if !self.begun {
            packed = without_zlib_header(packed)?;
            self.begun = true;
        }
        let mut block = Vec::with_capacity(MAX_BYTES);
        while !packed.is_empty() {
            let (taken, made) = (self.inflate.total_in(), block.len());
            let status = self
                .inflate
                .decompress_vec(packed, &mut block, FlushDecompress::Sync)
                .map_err(|_| Fault("header block is not valid SPDY/3 compressed data"))?;
            let taken = (self.inflate.total_in() - taken) as usize;
            packed = packed.get(taken..).unwrap_or_default();
            if block.len() == MAX_BYTES {
                return Err(Fault("header block is too large"));
            }
            if status == Status::StreamEnd || (taken == 0 && block.len() == made) {
                return Err(Fault("header block ends early"));
            }
        }
        parse(&block).ok_or(Fault("header block is malformed"))
    }
}

fn without_zlib_header(packed: &[u8]) -> Result<&[u8], Fault> {
    const FAULT: Fault = Fault("header block has no zlib header");
    const DEFLATE: u8 = 8;
    let (&[method, flags], rest) = packed.split_first_chunk::<2>().ok_or(FAULT)?;
    if method & 0x0f != DEFLATE || u16::from_be_bytes([method, flags]) % 31 != 0 {
        return Err(FAULT);
    }
    if flags & HAS_DICTIONARY == 0 {
        return Ok(rest);
    }
    let (checksum, rest) = rest.split_first_chunk::<4>().ok_or(FAULT)?;
    if u32::from_be_bytes(*checksum) == CHECKSUM { Ok(rest) } else { Err(FAULT) }
}

/// A count, then names and values with their lengths, all of 32 bits.
fn parse(mut block: &[u8]) -> Option<Headers> {
    let count = number(&mut block)?;
    let mut headers = Vec::new();
    for _ in 0..count {
        let name = text(&mut block)?.to_ascii_lowercase();
        headers.push((name, text(&mut block)?));
    }
    Some(Headers(headers))
}

fn number(block: &mut &[u8]) -> Option<u32> {
    let (number, rest) = block.split_first_chunk::<4>()?;
    *block = rest;
    Some(u32::from_be_bytes(*number))
}

fn text(block: &mut &[u8]) -> Option<String> {
    let length = number(block)? as usize;
    let (text, rest) = block.split_at_checked(length)?;
    *block = rest;
    String::from_utf8(text.to_vec()).ok()
}
