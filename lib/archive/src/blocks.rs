//! The outer layer of an archive: compressed blocks with a running checksum.

use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;

use crc32fast::Hasher;
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

use crate::error::Error;

const MAGIC: &[u8; 8] = b"SKIFFVO1";
const BLOCK_BYTES: usize = 256 << 10;
/// Data of at least this size gets its own blocks, which saves copying it.
const OWN_BLOCK_BYTES: usize = 64 << 10;
const MAX_MESSAGE_BYTES: usize = 4 << 10;

const PLAIN: u8 = 0;
const COMPRESSED: u8 = 1;
const END: u8 = 2;
const FAILED: u8 = 3;

struct Sink<'a> {
    output: &'a mut dyn Write,
    checksum: Hasher,
}

impl<'a> Sink<'a> {
    fn new(output: &'a mut dyn Write) -> Result<Self, Error> {
        output.write_all(MAGIC).map_err(Error::Output)?;
        Ok(Self { output, checksum: Hasher::new() })
    }

    /// Writes a block, compressed in `buffer` if that makes it smaller.
    fn compress(&mut self, block: &[u8], buffer: &mut [u8]) -> Result<(), Error> {
        match compress_into(block, buffer) {
            Ok(length) if length < block.len() => self.write(COMPRESSED, &buffer[..length]),
            _ => self.write(PLAIN, block),
        }
    }

    fn write(&mut self, kind: u8, payload: &[u8]) -> Result<(), Error> {
        self.checksum.update(&[kind]);
        self.checksum.update(payload);
        let mut header = [kind; 9];
        header[1..5].copy_from_slice(&self.checksum.clone().finalize().to_le_bytes());
        header[5..].copy_from_slice(&(payload.len() as u32).to_le_bytes());
        self.output.write_all(&header).map_err(Error::Output)?;
        self.output.write_all(payload).map_err(Error::Output)
    }
}

struct Source<'a> {
    input: &'a mut dyn Read,
    checksum: Hasher,
    /// It starts with the payload of the current block. It never shrinks, so it is cleared only once.
    buffer: Vec<u8>,
    payload_bytes: usize,
}

impl<'a> Source<'a> {
    fn new(input: &'a mut dyn Read) -> Result<Self, Error> {
        match read_array::<8>(input)? {
            magic if magic == *MAGIC => {
                Ok(Self { input, checksum: Hasher::new(), buffer: Vec::new(), payload_bytes: 0 })
            }
            magic if magic[..7] == MAGIC[..7] && magic[7] > MAGIC[7] => Err(Error::Newer),
            _ => Err(Error::Corrupt("it is not a volume archive")),
        }
    }

    fn payload(&self) -> &[u8] {
        &self.buffer[..self.payload_bytes]
    }

    /// Reads a block, and returns its type.
    fn next(&mut self) -> Result<u8, Error> {
        let [kind] = read_array(self.input)?;
        let checksum = u32::from_le_bytes(read_array(self.input)?);
        let length = u32::from_le_bytes(read_array(self.input)?) as usize;
        if length > BLOCK_BYTES {
            return Err(Error::Corrupt("a block is too large"));
        }
        self.buffer.resize(length.max(self.buffer.len()), 0);
        self.payload_bytes = length;
        self.input.read_exact(&mut self.buffer[..length]).map_err(read_error)?;
        self.checksum.update(&[kind]);
        self.checksum.update(&self.buffer[..length]);
        match kind {
            _ if checksum != self.checksum.clone().finalize() => {
                Err(Error::Corrupt("a checksum does not match"))
            }
            PLAIN | COMPRESSED => Ok(kind),
            END => match self.input.read(&mut [0]).map_err(read_error)? {
                0 => Ok(END),
                _ => Err(Error::Corrupt("data follows its end")),
            },
            FAILED => {
                let message = String::from_utf8_lossy(self.payload());
                Err(Error::Writer(message.replace(char::is_control, " ")))
            }
            _ => Err(Error::Corrupt("a block has an unknown type")),
        }
    }
}

fn read_array<const N: usize>(input: &mut dyn Read) -> Result<[u8; N], Error> {
    let mut bytes = [0; N];
    input.read_exact(&mut bytes).map_err(read_error)?;
    Ok(bytes)
}

fn read_error(error: io::Error) -> Error {
    match error.kind() {
        ErrorKind::UnexpectedEof => Error::Truncated,
        _ => Error::Input(error),
    }
}

pub struct Writer<'a> {
    sink: Sink<'a>,
    pending: Vec<u8>,
    compressed: Vec<u8>,
}

impl<'a> Writer<'a> {
    pub fn new(output: &'a mut dyn Write) -> Result<Self, Error> {
        Ok(Self {
            sink: Sink::new(output)?,
            pending: Vec::with_capacity(BLOCK_BYTES),
            compressed: vec![0; get_maximum_output_size(BLOCK_BYTES)],
        })
    }

    pub fn bytes(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        if bytes.len() >= OWN_BLOCK_BYTES {
            self.write_pending()?;
            let mut blocks = bytes.chunks(BLOCK_BYTES);
            return blocks.try_for_each(|block| self.sink.compress(block, &mut self.compressed));
        }
        while let Some((first, rest)) = bytes.split_at_checked(BLOCK_BYTES - self.pending.len()) {
            self.pending.extend_from_slice(first);
            self.write_pending()?;
            bytes = rest;
        }
        self.pending.extend_from_slice(bytes);
        Ok(())
    }

    pub fn u32(&mut self, value: u32) -> Result<(), Error> {
        self.bytes(&value.to_le_bytes())
    }

    pub fn u64(&mut self, value: u64) -> Result<(), Error> {
        self.bytes(&value.to_le_bytes())
    }

    pub fn string(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.u32(bytes.len() as u32)?;
        self.bytes(bytes)
    }

    fn write_pending(&mut self) -> Result<(), Error> {
        if !self.pending.is_empty() {
            self.sink.compress(&self.pending, &mut self.compressed)?;
            self.pending.clear();
        }
        Ok(())
    }

    pub fn finish(mut self) -> Result<(), Error> {
        self.write_pending()?;
        self.sink.write(END, &[])?;
        self.sink.output.flush().map_err(Error::Output)
    }

    /// Passes the error on to the reader, if the output still works.
    pub fn fail(mut self, error: &Error) {
        let message = error.to_string();
        let _ =
            self.sink.write(FAILED, &message.as_bytes()[..message.len().min(MAX_MESSAGE_BYTES)]);
        let _ = self.sink.output.flush();
    }
}

pub struct Reader<'a> {
    source: Source<'a>,
    decompressed: Vec<u8>,
    /// If false, the current block is the payload of `source`.
    is_compressed: bool,
    /// The part of the current block that has not been read.
    unread: Range<usize>,
}

impl<'a> Reader<'a> {
    pub fn new(input: &'a mut dyn Read) -> Result<Self, Error> {
        let source = Source::new(input)?;
        Ok(Self { source, decompressed: Vec::new(), is_compressed: false, unread: 0..0 })
    }

    /// Returns false at the end of the archive.
    fn has_more(&mut self) -> Result<bool, Error> {
        while self.unread.is_empty() {
            let kind = self.source.next()?;
            self.is_compressed = kind == COMPRESSED;
            let length = match kind {
                END => return Ok(false),
                PLAIN => self.source.payload().len(),
                _ => {
                    self.decompressed.resize(BLOCK_BYTES, 0);
                    decompress_into(self.source.payload(), &mut self.decompressed)
                        .map_err(|_| Error::Corrupt("a block cannot be decompressed"))?
                }
            };
            self.unread = 0..length;
        }
        Ok(true)
    }

    /// The next bytes, without a copy: at least one, and at most `max_bytes`.
    pub fn piece(&mut self, max_bytes: usize) -> Result<&[u8], Error> {
        if !self.has_more()? {
            return Err(Error::Corrupt("its last entry is incomplete"));
        }
        let start = self.unread.start;
        self.unread.start += max_bytes.min(self.unread.len());
        let block = if self.is_compressed { &self.decompressed } else { self.source.payload() };
        Ok(&block[start..self.unread.start])
    }

    fn fill(&mut self, mut buffer: &mut [u8]) -> Result<(), Error> {
        while !buffer.is_empty() {
            let piece = self.piece(buffer.len())?;
            buffer[..piece.len()].copy_from_slice(piece);
            buffer = &mut buffer[piece.len()..];
        }
        Ok(())
    }

    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut bytes = [0; N];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    pub fn u32(&mut self) -> Result<u32, Error> {
        self.array().map(u32::from_le_bytes)
    }

    pub fn u64(&mut self) -> Result<u64, Error> {
        self.array().map(u64::from_le_bytes)
    }

    /// The length of the string that follows.
    pub fn length(&mut self, max_bytes: usize) -> Result<usize, Error> {
        let length = self.u32()? as usize;
        if length > max_bytes {
            return Err(Error::Corrupt("a field is too long"));
        }
        Ok(length)
    }

    pub fn string(&mut self, max_bytes: usize) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; self.length(max_bytes)?];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    pub fn finish(mut self) -> Result<(), Error> {
        match self.has_more()? {
            true => Err(Error::Corrupt("data follows its last entry")),
            false => Ok(()),
        }
    }
}
