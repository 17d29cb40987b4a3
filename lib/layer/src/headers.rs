//! Reads tar headers. It rejects whatever Go's reader, and so containerd or an image scanner, might
//! read differently. The `tar` crate differs from Go in sizes, repeated records and binary values.

use std::io::{self, BufRead, Write};

use rustix::fs::{Timespec, Timestamps, makedev};

use crate::{Error, reject_if};

const BLOCK_BYTES: usize = 512;
const EXTENSION_MAX_BYTES: u64 = 256 << 10;
/// Go counts nanoseconds in 63 bits.
const TIME_MAX_SECONDS: i64 = 9_000_000_000;
const INVALID: Error = Error::Unsupported("an invalid or unusual tar header");

#[derive(Default)]
pub struct Header {
    /// tar's type flag.
    pub kind: u8,
    pub path: Vec<u8>,
    pub link: Vec<u8>,
    pub size_bytes: u64,
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    pub device: u64,
    pub attributes: Vec<(String, Vec<u8>)>,
    modified: Timespec,
    accessed: Timespec,
}

impl Header {
    pub fn times(&self) -> Timestamps {
        let last_access = self.accessed.max(self.modified);
        Timestamps { last_access, last_modification: self.modified }
    }

    /// Reads the entry's content and its padding.
    pub fn copy_content(&self, input: &mut impl BufRead, to: &mut dyn Write) -> Result<(), Error> {
        let mut left_bytes = self.size_bytes;
        while left_bytes > 0 {
            let data = input.fill_buf()?;
            reject_if(data.is_empty(), "a truncated file")?;
            let length = left_bytes.min(data.len() as u64) as usize;
            to.write_all(&data[..length])?;
            input.consume(length);
            left_bytes -= length as u64;
        }
        let padding = self.size_bytes.wrapping_neg() as usize % BLOCK_BYTES;
        Ok(input.read_exact(&mut [0; BLOCK_BYTES][..padding])?)
    }

    fn parse(block: &[u8; BLOCK_BYTES]) -> Option<Self> {
        let summed = block[..148].iter().chain(&[b' '; 8]).chain(&block[156..]);
        let sum: u32 = summed.map(|byte| u32::from(*byte)).sum();
        let time = |field| Some(Timespec { tv_sec: octal(field)?, tv_nsec: 0 });
        let mut header = Self {
            kind: block[156],
            path: text(&block[..100]).to_vec(),
            link: text(&block[157..257]).to_vec(),
            size_bytes: octal(&block[124..136])?,
            mode: octal::<u32>(&block[100..108])? & 0o7777,
            uid: octal(&block[108..116])?,
            gid: octal(&block[116..124])?,
            device: makedev(octal(&block[329..337])?, octal(&block[337..345])?),
            modified: time(&block[136..148])?,
            ..Self::default()
        };
        match (&block[257..265], text(&block[345..500])) {
            (b"ustar  \0", _) => {
                header.accessed = time(&block[357..369]).and(time(&block[345..357]))?
            }
            (b"ustar\x0000", []) => {}
            (b"ustar\x0000", prefix) => header.path = [prefix, b"/", &header.path].concat(),
            _ => return None,
        }
        (octal(&block[148..156]) == Some(sum) && !block.ends_with(b"tar\0")).then_some(header)
    }

    /// A record is `LENGTH KEY=VALUE\n`.
    fn apply_pax(&mut self, mut records: &[u8]) -> Option<()> {
        while !records.is_empty() {
            let record = records.split_off(..decimal::<usize>(split(records, b' ')?.0)?)?;
            let (key, value) = split(split(record, b' ')?.1.strip_suffix(b"\n")?, b'=')?;
            let key = str::from_utf8(key).ok().filter(|key| !key.contains('\0'))?;
            if let Some(name) = key.strip_prefix("SCHILY.xattr.") {
                self.attributes.push((name.to_owned(), value.to_vec()));
                continue;
            }
            match key {
                _ if key.is_empty() || key.starts_with("GNU.sparse.") => return None,
                _ if value.is_empty() || value.contains(&0) => return None,
                "path" => self.path = value.to_vec(),
                "linkpath" => self.link = value.to_vec(),
                "size" => self.size_bytes = decimal(value)?,
                "uid" => self.uid = decimal(value)?,
                "gid" => self.gid = decimal(value)?,
                "mtime" => self.modified = pax_time(value)?,
                "atime" => self.accessed = pax_time(value)?,
                _ => {}
            }
        }
        Some(())
    }
}

/// The next entry, or `None` at the end of the archive.
pub fn next(input: &mut impl BufRead) -> Result<Option<Header>, Error> {
    let [mut pax, mut path, mut link] = [const { Vec::new() }; 3];
    let mut header = loop {
        let Some(block) = read_block(input)? else {
            return read_block(input)?.map_or(Ok(None), |_| Err(INVALID));
        };
        let header = Header::parse(&block).ok_or(INVALID)?;
        let extension = match header.kind {
            b'x' => &mut pax,
            b'L' => &mut path,
            b'K' => &mut link,
            _ => break header,
        };
        reject_if(!extension.is_empty(), "a repeated header")?;
        reject_if(header.size_bytes > EXTENSION_MAX_BYTES, "a very long header")?;
        header.copy_content(input, extension)?;
    };
    header.apply_pax(&pax).ok_or(INVALID)?;
    for (field, long) in [(&mut header.path, text(&path)), (&mut header.link, text(&link))] {
        if !long.is_empty() {
            *field = long.to_vec();
        }
    }
    if header.kind == 0 {
        header.kind = if header.path.ends_with(b"/") { b'5' } else { b'0' };
    }
    let is_valid = matches!((header.kind, header.size_bytes), (b'0', _) | (b'1'..=b'6', 0))
        && header.uid.max(header.gid) < u32::MAX
        && header.times().last_access.tv_sec < TIME_MAX_SECONDS;
    is_valid.then_some(Some(header)).ok_or(INVALID)
}

/// `None` for zeros, and at the end of the input.
fn read_block(input: &mut impl BufRead) -> io::Result<Option<[u8; BLOCK_BYTES]>> {
    let mut block = [0; BLOCK_BYTES];
    if !input.fill_buf()?.is_empty() {
        input.read_exact(&mut block)?;
    }
    Ok((block != [0; BLOCK_BYTES]).then_some(block))
}

fn split(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let at = bytes.iter().position(|byte| *byte == separator)?;
    Some((&bytes[..at], &bytes[at + 1..]))
}

fn text(field: &[u8]) -> &[u8] {
    split(field, 0).map_or(field, |(text, _)| text)
}

fn number<T: TryFrom<u64>>(digits: &[u8], radix: u32) -> Option<T> {
    let append = |sum: u64, digit: &u8| {
        sum.checked_mul(radix.into())?.checked_add(char::from(*digit).to_digit(radix)?.into())
    };
    digits.iter().try_fold(0, append)?.try_into().ok()
}

fn octal<T: TryFrom<u64>>(field: &[u8]) -> Option<T> {
    number(str::from_utf8(field).ok()?.trim_matches([' ', '\0']).as_bytes(), 8)
}

fn decimal<T: TryFrom<u64>>(digits: &[u8]) -> Option<T> {
    number(digits, 10).filter(|_| !digits.is_empty())
}

fn pax_time(value: &[u8]) -> Option<Timespec> {
    let (seconds, fraction) = split(value, b'.').unwrap_or((value, b""));
    let nanoseconds = &[fraction, b"000000000"].concat()[..9];
    Some(Timespec { tv_sec: decimal(seconds)?, tv_nsec: decimal(nanoseconds)? })
}
