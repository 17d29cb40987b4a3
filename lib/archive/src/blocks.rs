//! The outer layer of an archive: compressed blocks with a running checksum.

use std::io::{self, ErrorKind, Read, Write};

use crc32fast::Hasher;
use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};

use crate::error::Error;

const MAGIC: &[u8; 8] = b"SKIFFVO1";
const BLOCK_BYTES: usize = 256 << 10;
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
    payload: Vec<u8>,
}

impl<'a> Source<'a> {
    fn new(input: &'a mut dyn Read) -> Result<Self, Error> {
        match read_array::<8>(input)? {
            magic if magic == *MAGIC => {
                Ok(Self { input, checksum: Hasher::new(), payload: Vec::new() })
            }
            magic if magic[..7] == MAGIC[..7] && magic[7] > MAGIC[7] => Err(Error::Newer),
            _ => Err(Error::Corrupt("it is not a volume archive")),
        }
    }

    /// Reads a block into `payload`, and returns its type.
    fn next(&mut self) -> Result<u8, Error> {
        let [kind] = read_array(self.input)?;
        let checksum = u32::from_le_bytes(read_array(self.input)?);
        let length = u32::from_le_bytes(read_array(self.input)?) as usize;
        if length > BLOCK_BYTES {
            return Err(Error::Corrupt("a block is too large"));
        }
        self.payload.resize(length, 0);
        self.input.read_exact(&mut self.payload).map_err(read_error)?;
        self.checksum.update(&[kind]);
        self.checksum.update(&self.payload);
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
                let message = String::from_utf8_lossy(&self.payload);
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
        while let Some((first, rest)) = bytes.split_at_checked(BLOCK_BYTES - self.pending.len()) {
            self.pending.extend_from_slice(first);
            self.write_block()?;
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

    fn write_block(&mut self) -> Result<(), Error> {
        match compress_into(&self.pending, &mut self.compressed) {
            Ok(length) if length < self.pending.len() => {
                self.sink.write(COMPRESSED, &self.compressed[..length])?;
            }
            _ => self.sink.write(PLAIN, &self.pending)?,
        }
        self.pending.clear();
        Ok(())
    }

    pub fn finish(mut self) -> Result<(), Error> {
        if !self.pending.is_empty() {
            self.write_block()?;
        }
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
    block: Vec<u8>,
    position: usize,
}

impl<'a> Reader<'a> {
    pub fn new(input: &'a mut dyn Read) -> Result<Self, Error> {
        Ok(Self { source: Source::new(input)?, block: Vec::new(), position: 0 })
    }

    /// Returns false at the end of the archive.
    fn has_more(&mut self) -> Result<bool, Error> {
        while self.position == self.block.len() {
            match self.source.next()? {
                END => return Ok(false),
                PLAIN => std::mem::swap(&mut self.block, &mut self.source.payload),
                _ => {
                    self.block.resize(BLOCK_BYTES, 0);
                    let length = decompress_into(&self.source.payload, &mut self.block);
                    let invalid = |_| Error::Corrupt("a block cannot be decompressed");
                    self.block.truncate(length.map_err(invalid)?);
                }
            }
            self.position = 0;
        }
        Ok(true)
    }

    fn fill(&mut self, mut buffer: &mut [u8]) -> Result<(), Error> {
        while !buffer.is_empty() {
            if !self.has_more()? {
                return Err(Error::Corrupt("its last entry is incomplete"));
            }
            let count = buffer.len().min(self.block.len() - self.position);
            buffer[..count].copy_from_slice(&self.block[self.position..][..count]);
            self.position += count;
            buffer = &mut buffer[count..];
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

    pub fn string(&mut self, max_bytes: usize) -> Result<Vec<u8>, Error> {
        let length = self.u32()? as usize;
        if length > max_bytes {
            return Err(Error::Corrupt("a field is too long"));
        }
        let mut bytes = vec![0; length];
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
