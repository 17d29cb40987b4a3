//! The protobuf wire format. Callers name fields by their numbers in containerd's `.proto` files.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::error::{Code, Result};

/// A decoded message. A missing field has its default value.
#[derive(Debug, Default)]
pub struct Fields<'a>(Vec<(u64, u64, &'a [u8])>);

impl<'a> Fields<'a> {
    pub fn parse(mut input: &'a [u8]) -> Result<Self> {
        let mut fields = Vec::new();
        while !input.is_empty() {
            let invalid = || Code::InvalidArgument.error("invalid protobuf message");
            fields.push(take_field(&mut input).ok_or_else(invalid)?);
        }
        Ok(Self(fields))
    }

    pub fn number(&self, tag: u64) -> u64 {
        self.0.iter().rfind(|field| field.0 == tag).map_or(0, |field| field.1)
    }

    pub fn flag(&self, tag: u64) -> bool {
        self.number(tag) != 0
    }

    pub fn repeated(&self, tag: u64) -> impl Iterator<Item = &'a [u8]> {
        self.0.iter().filter(move |field| field.0 == tag).map(|field| field.2)
    }

    pub fn bytes(&self, tag: u64) -> &'a [u8] {
        self.repeated(tag).last().unwrap_or_default()
    }

    pub fn text(&self, tag: u64) -> String {
        String::from_utf8_lossy(self.bytes(tag)).into_owned()
    }

    /// The value in a `google.protobuf.Any`.
    pub fn any(&self, tag: u64) -> Result<&'a [u8]> {
        Ok(Self::parse(self.bytes(tag))?.bytes(2))
    }
}

fn take_field<'a>(input: &mut &'a [u8]) -> Option<(u64, u64, &'a [u8])> {
    let key = take_varint(input)?;
    let (number, length) = match key & 7 {
        0 => (take_varint(input)?, 0),
        1 => (0, 8),
        2 => (0, usize::try_from(take_varint(input)?).ok()?),
        5 => (0, 4),
        _ => return None,
    };
    Some((key >> 3, number, input.split_off(..length)?))
}

fn take_varint(input: &mut &[u8]) -> Option<u64> {
    let last = input.iter().take(10).position(|byte| *byte < 0x80)?;
    let bytes = input.split_off(..=last)?;
    Some(bytes.iter().rfold(0, |value, byte| value << 7 | u64::from(byte & 0x7f)))
}

/// An encoded message.
#[derive(Debug, Clone)]
pub struct Message(Vec<u8>);

pub fn message() -> Message {
    Message(Vec::new())
}

impl Message {
    pub fn number(self, tag: u64, value: impl Into<u64>) -> Self {
        self.varint(tag << 3).varint(value.into())
    }

    /// Adds bytes, a string or a message.
    pub fn bytes(self, tag: u64, value: impl AsRef<[u8]>) -> Self {
        let mut message = self.varint(tag << 3 | 2).varint(value.as_ref().len() as u64);
        message.0.extend(value.as_ref());
        message
    }

    pub fn any(self, tag: u64, type_url: &str, value: impl AsRef<[u8]>) -> Self {
        self.bytes(tag, message().bytes(1, type_url).bytes(2, value))
    }

    pub fn time(self, tag: u64, time: SystemTime) -> Self {
        let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        self.bytes(tag, message().number(1, time.as_secs()).number(2, time.subsec_nanos()))
    }

    fn varint(mut self, mut value: u64) -> Self {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
        self
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
