//! The entries of an archive. `blocks` compresses them.

use std::io::{Read, Write};

use crate::blocks::{Reader, Writer};
use crate::error::Error;
use crate::limits::{
    MAX_ALL_XATTRS_BYTES, MAX_EXTENT_BYTES, MAX_NAME_BYTES, MAX_TARGET_BYTES, MAX_XATTR_BYTES,
};
use crate::sink::{Entry, Kind, Metadata, Sink, Stamp, Time, Version};

const END: u8 = 0;
const DIRECTORY: u8 = b'd';
const FILE: u8 = b'f';
const SYMLINK: u8 = b'l';
const SPECIAL: u8 = b's';
const HARD_LINK: u8 = b'h';
const UNCHANGED: u8 = b'u';
const STAMP: u8 = b'i';
/// In the mode.
const HAS_CHANGED: u32 = 1 << 31;

/// Writes the tree that `produce` provides to `output`. The archive also carries an error of `produce`.
pub fn encode(
    output: &mut dyn Write,
    produce: impl FnOnce(&mut dyn Sink) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut encoder = Encoder { writer: Writer::new(output)?, open: Vec::new() };
    match produce(&mut encoder) {
        Ok(()) => encoder.writer.finish(),
        Err(error) => {
            encoder.writer.fail(&error);
            Err(error)
        }
    }
}

struct Encoder<'a> {
    writer: Writer<'a>,
    /// The types of the entries that have not ended.
    open: Vec<u8>,
}

impl Encoder<'_> {
    fn time(&mut self, time: Time) -> Result<(), Error> {
        self.writer.u64(time.seconds.cast_unsigned())?;
        self.writer.u32(time.nanos)
    }
}

impl Sink for Encoder<'_> {
    fn begin(&mut self, entry: &Entry<'_>) -> Result<(), Error> {
        if self.open.is_empty() {
            self.open.push(DIRECTORY);
            return Ok(());
        }
        if let Some(Stamp { inode, links, changed }) = entry.stamp {
            self.writer.bytes(&[STAMP])?;
            self.writer.u64(inode)?;
            self.writer.u64(links)?;
            self.time(changed.unwrap_or_default())?;
        }
        let kind = match entry.kind {
            Kind::Directory => DIRECTORY,
            Kind::File => FILE,
            Kind::Unchanged(_) => UNCHANGED,
            Kind::Symlink(_) => SYMLINK,
            Kind::Special { .. } => SPECIAL,
            Kind::HardLink => HARD_LINK,
        };
        self.writer.bytes(&[kind])?;
        self.writer.string(entry.name)?;
        self.writer.u64(entry.link_id)?;
        self.open.extend((kind != HARD_LINK).then_some(kind));
        match &entry.kind {
            Kind::Unchanged(version) => self.writer.bytes(&version.0),
            Kind::Symlink(target) => self.writer.string(target),
            Kind::Special { file_type, device } => {
                self.writer.u32(*file_type)?;
                self.writer.u64(*device)
            }
            Kind::Directory | Kind::File | Kind::HardLink => Ok(()),
        }
    }

    fn data(&mut self, offset: u64, bytes: &[u8]) -> Result<(), Error> {
        for (number, extent) in bytes.chunks(MAX_EXTENT_BYTES).enumerate() {
            self.writer.u64(offset + (number * MAX_EXTENT_BYTES) as u64)?;
            self.writer.string(extent)?;
        }
        Ok(())
    }

    fn end(&mut self, metadata: &Metadata) -> Result<(), Error> {
        match self.open.pop() {
            Some(DIRECTORY) => self.writer.bytes(&[END])?,
            Some(FILE | UNCHANGED) => {
                self.writer.u64(metadata.size)?;
                self.writer.string(&[])?;
            }
            _ => {}
        }
        let mode = metadata.mode | if metadata.has_changed { HAS_CHANGED } else { 0 };
        [mode, metadata.uid, metadata.gid].into_iter().try_for_each(|n| self.writer.u32(n))?;
        self.time(metadata.accessed)?;
        self.time(metadata.modified)?;
        for (name, value) in &metadata.xattrs {
            self.writer.string(name)?;
            self.writer.string(value)?;
        }
        self.writer.string(&[])
    }
}

/// Passes the entries of an archive, which may be damaged or hostile, to `sink`. Fails unless it is complete.
pub fn decode(input: &mut dyn Read, sink: &mut dyn Sink) -> Result<(), Error> {
    let mut decoder = Decoder { reader: Reader::new(input)?, sink };
    decoder.entry(&Entry::ROOT, 0)?;
    decoder.reader.finish()
}

struct Decoder<'a, 's> {
    reader: Reader<'a>,
    sink: &'s mut dyn Sink,
}

impl Decoder<'_, '_> {
    fn entry(&mut self, entry: &Entry<'_>, depth: usize) -> Result<(), Error> {
        entry.check(depth)?;
        self.sink.begin(entry)?;
        let size = match entry.kind {
            Kind::HardLink => return Ok(()),
            Kind::Directory => self.directory(depth).map(|()| 0)?,
            Kind::File | Kind::Unchanged(_) => self.extents()?,
            Kind::Symlink(_) | Kind::Special { .. } => 0,
        };
        let metadata = self.metadata(size)?;
        metadata.check()?;
        self.sink.end(&metadata)
    }

    fn directory(&mut self, depth: usize) -> Result<(), Error> {
        let mut stamp = None;
        loop {
            let kind = match self.reader.array()? {
                [END] => return Ok(()),
                [STAMP] => {
                    let (inode, links) = (self.reader.u64()?, self.reader.u64()?);
                    let changed = Some(self.time()?).filter(|time| *time != Time::default());
                    stamp = Some(Stamp { inode, links, changed });
                    continue;
                }
                [kind] => kind,
            };
            let (name, link_id) = (self.reader.string(MAX_NAME_BYTES)?, self.reader.u64()?);
            let kind = match kind {
                DIRECTORY => Kind::Directory,
                FILE => Kind::File,
                UNCHANGED => Kind::Unchanged(Version(self.reader.array()?)),
                SYMLINK => Kind::Symlink(self.reader.string(MAX_TARGET_BYTES)?),
                SPECIAL => {
                    Kind::Special { file_type: self.reader.u32()?, device: self.reader.u64()? }
                }
                HARD_LINK => Kind::HardLink,
                _ => return Err(Error::Corrupt("an entry has an unknown type")),
            };
            self.entry(&Entry { name: &name, kind, link_id, stamp: stamp.take() }, depth + 1)?;
        }
    }

    /// Returns the size of the file.
    fn extents(&mut self) -> Result<u64, Error> {
        let mut end = 0;
        loop {
            let mut offset = self.reader.u64()?;
            let length = self.reader.length(MAX_EXTENT_BYTES)?;
            if offset < end || i64::try_from(offset).is_err() {
                return Err(Error::Corrupt("the extents of a file are out of order"));
            }
            if length == 0 {
                return Ok(offset);
            }
            end = offset + length as u64;
            while offset < end {
                let piece = self.reader.piece((end - offset) as usize)?;
                self.sink.data(offset, piece)?;
                offset += piece.len() as u64;
            }
        }
    }

    fn metadata(&mut self, size: u64) -> Result<Metadata, Error> {
        let (mode, uid, gid) = (self.reader.u32()?, self.reader.u32()?, self.reader.u32()?);
        let (accessed, modified) = (self.time()?, self.time()?);
        let (mut xattrs, mut bytes) = (Vec::new(), 0);
        loop {
            let name = self.reader.string(MAX_NAME_BYTES)?;
            if name.is_empty() {
                break;
            }
            let value = self.reader.string(MAX_XATTR_BYTES)?;
            bytes += name.len() + value.len();
            if bytes > MAX_ALL_XATTRS_BYTES {
                return Err(Error::Corrupt("an entry has too many attributes"));
            }
            xattrs.push((name, value));
        }
        let (mode, has_changed) = (mode & 0o7777, mode & HAS_CHANGED != 0);
        Ok(Metadata { size, mode, uid, gid, accessed, modified, xattrs, has_changed })
    }

    fn time(&mut self) -> Result<Time, Error> {
        Ok(Time { seconds: self.reader.u64()?.cast_signed(), nanos: self.reader.u32()? })
    }
}
