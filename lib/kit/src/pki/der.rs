//! Reads and writes single elements of DER, the encoding of certificates and keys.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

pub const BIT_STRING: u8 = 0x03;
pub const OCTET_STRING: u8 = 0x04;
const SEQUENCE: u8 = 0x30;
const PEM_LINE_BYTES: usize = 64;

pub fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    tagged(SEQUENCE, parts)
}

/// Encodes an element whose contents are the concatenated `parts`.
pub fn tagged(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let mut out = vec![tag];
    match u8::try_from(length) {
        Ok(short @ 0..=0x7f) => out.push(short),
        _ => {
            let bytes = length.to_be_bytes();
            let first = bytes.iter().position(|byte| *byte != 0).unwrap_or(0);
            out.push(0x80 | (bytes.len() - first) as u8);
            out.extend_from_slice(&bytes[first..]);
        }
    }
    parts.iter().for_each(|part| out.extend_from_slice(part));
    out
}

/// Returns the contents of the first element, and the bytes after it.
pub fn split(der: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&[_, first], rest) = der.split_first_chunk::<2>()?;
    if first < 0x80 {
        return rest.split_at_checked(first.into());
    }
    let (length, rest) = rest.split_at_checked((first & 0x7f).into())?;
    let length = length.iter().try_fold(0_usize, |length, byte| {
        length.checked_mul(256)?.checked_add(usize::from(*byte))
    })?;
    rest.split_at_checked(length)
}

/// Returns the first element with its tag and length, and the bytes after it.
pub fn split_whole(der: &[u8]) -> Option<(&[u8], &[u8])> {
    der.split_at_checked(der.len() - split(der)?.1.len())
}

pub fn pem(label: &str, der: &[u8]) -> String {
    let lines = der.chunks(PEM_LINE_BYTES / 4 * 3).map(|line| STANDARD.encode(line) + "\n");
    format!("-----BEGIN {label}-----\n{}-----END {label}-----\n", lines.collect::<String>())
}
