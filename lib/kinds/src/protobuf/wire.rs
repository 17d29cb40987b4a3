//! The wire format of protobuf, as far as Kubernetes' messages use it.

/// Before the envelope, `runtime.Unknown`.
const MAGIC: &[u8] = b"k8s\0";

pub enum Wire<'a> {
    Number(u64),
    /// The bits of a double.
    Fixed64(u64),
    Bytes(&'a [u8]),
}

/// The type and the bytes of the object inside the envelope.
pub struct Envelope<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
    pub raw: &'a [u8],
}

impl<'a> Envelope<'a> {
    pub fn read(body: &'a [u8]) -> Option<Self> {
        let envelope = fields(body.strip_prefix(MAGIC)?)?;
        let meta = fields(bytes(&envelope, 1)?)?;
        let text = |number| std::str::from_utf8(bytes(&meta, number)?).ok();
        let (api_version, kind) = (text(1)?, text(2)?);
        Some(Self { api_version, kind, raw: bytes(&envelope, 2).unwrap_or_default() })
    }
}

/// The last of this number counts.
fn bytes<'a>(fields: &[(u64, Wire<'a>)], wanted: u64) -> Option<&'a [u8]> {
    fields.iter().rev().find_map(|(number, value)| match value {
        Wire::Bytes(bytes) if *number == wanted => Some(*bytes),
        _ => None,
    })
}

/// The fields of a message; Kubernetes uses neither groups nor 32-bit fixed numbers.
pub fn fields(mut from: &[u8]) -> Option<Vec<(u64, Wire<'_>)>> {
    let mut fields = Vec::new();
    while !from.is_empty() {
        let tag = varint(&mut from)?;
        let value = match tag & 7 {
            0 => Wire::Number(varint(&mut from)?),
            1 => {
                let (bits, rest) = from.split_first_chunk()?;
                from = rest;
                Wire::Fixed64(u64::from_le_bytes(*bits))
            }
            2 => {
                let length = usize::try_from(varint(&mut from)?).ok()?;
                let (bytes, rest) = from.split_at_checked(length)?;
                from = rest;
                Wire::Bytes(bytes)
            }
            _ => return None,
        };
        fields.push((tag >> 3, value));
    }
    Some(fields)
}

pub fn varint(from: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let (byte, rest) = from.split_first()?;
        *from = rest;
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(number);
        }
    }
    None
}

/// What stands before an object of `length` bytes.
pub fn envelope(api_version: &str, kind: &str, length: usize) -> Vec<u8> {
    let mut head = Vec::with_capacity(enveloped_length(api_version, kind, length) - length);
    put_envelope(&mut head, api_version, kind, length);
    head
}

/// Appends what [`envelope`] returns.
pub fn put_envelope(out: &mut Vec<u8>, api_version: &str, kind: &str, length: usize) {
    out.extend_from_slice(MAGIC);
    put_length(out, 1, field_length(api_version.len()) + field_length(kind.len()));
    put_bytes(out, 1, api_version.as_bytes());
    put_bytes(out, 2, kind.as_bytes());
    put_length(out, 2, length);
}

/// The size of an object of `length` bytes together with its envelope.
pub fn enveloped_length(api_version: &str, kind: &str, length: usize) -> usize {
    let meta = field_length(api_version.len()) + field_length(kind.len());
    MAGIC.len() + field_length(meta) + field_length(length)
}

/// The size of a field of `length` bytes whose number is below 16: a tag, a varint and the bytes.
pub fn field_length(length: usize) -> usize {
    2 + length.max(1).ilog2() as usize / 7 + length
}

/// Begins a field of `length` bytes.
pub fn put_length(out: &mut Vec<u8>, number: u64, length: usize) {
    put_varint(out, (number << 3) | 2);
    put_varint(out, length as u64);
}

pub fn put_bytes(out: &mut Vec<u8>, number: u64, bytes: &[u8]) {
    put_length(out, number, bytes.len());
    out.extend_from_slice(bytes);
}

/// A field whose length is known only once `write` has written it.
pub fn nested<T>(out: &mut Vec<u8>, number: u64, write: impl FnOnce(&mut Vec<u8>) -> T) -> T {
    put_varint(out, (number << 3) | 2);
    let begin = out.len();
    // The length belongs before what it counts. Most lengths take one byte.
    out.push(0);
    let written = write(out);
    let end = out.len();
    if let Ok(length @ ..0x80) = u8::try_from(end - begin - 1) {
        out[begin] = length;
        return written;
    }
    put_varint(out, (end - begin - 1) as u64);
    out.swap_remove(begin);
    let more = out.len() - end;
    out[begin..].rotate_right(more);
    written
}

pub fn put_number(out: &mut Vec<u8>, number: u64, value: u64) {
    put_varint(out, number << 3);
    put_varint(out, value);
}

pub fn put_double(out: &mut Vec<u8>, number: u64, value: f64) {
    put_varint(out, (number << 3) | 1);
    out.extend_from_slice(&value.to_le_bytes());
}

fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}
