//! What the server answers in protobuf, which Kubernetes' own programs ask for first. A message is
//! written while the document's JSON is read, by the same tables and numbers that `read` goes by, so
//! that a list of thousands needs no tree of each of its objects. What JSON leaves out, the message
//! leaves out as well; its fields come in the order of the text, which no decoder minds.

mod message;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use skiff_proto::Timestamp;
use skiff_proto::json::{Next, Reader, Syntax};

use super::wire::{
    envelope, enveloped_length, field_length, nested, put_bytes, put_envelope, put_length,
    put_number,
};
use super::{crd, table_of};
use crate::builtin::shared::meta::OBJECT_META;
use crate::field_table::{Scalar, tables};
use message::{Holds, Message};

tables! {
    static LIST_META = "ListMeta" {
        2: string("resourceVersion"),
        3: string("continue"),
        4: int64("remainingItemCount"),
    }

    pub(super) static PARTIAL_OBJECT_METADATA = "PartialObjectMetadata" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &OBJECT_META),
    }

    pub(super) static STATUS = "Status" {
        string("apiVersion"),
        string("kind"),
        1: object("metadata", &LIST_META).always(),
        2: string("status"),
        3: string("message"),
        4: string("reason"),
        5: object("details", &STATUS_DETAILS),
        6: int32("code"),
    }

    static STATUS_DETAILS = "StatusDetails" {
        1: string("name"),
        2: string("group"),
        3: string("kind"),
        4: objects("causes", &STATUS_CAUSE),
        5: int32("retryAfterSeconds"),
        6: string("uid"),
    }

    static STATUS_CAUSE = "StatusCause" {
        1: string("reason"),
        2: string("message"),
        3: string("field"),
    }
}

/// A document and what it is. Of a `PartialObjectMetadata` the JSON may be the whole object.
#[derive(Debug, Clone, Copy)]
pub struct Document<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
    pub json: &'a [u8],
}

/// Whether there is a message for documents of this kind.
pub fn is_known(api_version: &str, kind: &str) -> bool {
    table_of(api_version, kind).is_some()
}

/// A document in its envelope; `None`: there is no message for it.
pub fn one(document: Document<'_>) -> Option<Vec<u8>> {
    let message = document.encode()?;
    Some([envelope(document.api_version, document.kind, message.len()), message].concat())
}

/// Appends an encoded document to a list's items.
pub fn put_item(out: &mut Vec<u8>, message: &[u8]) {
    put_bytes(out, 2, message);
}

/// The number of bytes that [`put_item`] appends: a tag, a varint and the message.
pub fn item_length(message: &[u8]) -> usize {
    field_length(message.len())
}

/// What stands before the items of a list, which have so many bytes. `head` is the list without them.
pub fn list_head(head: &Value, items_bytes: usize) -> Vec<u8> {
    let mut metadata = Vec::new();
    if let Some(json) = head.get("metadata") {
        let message = Message::of(&LIST_META);
        // What was just made of parts is JSON.
        nested(&mut metadata, 1, |out| fill(message, json.to_string().as_bytes(), out));
    }
    let text = |key| head[key].as_str().unwrap_or_default();
    let length = metadata.len() + items_bytes;
    [envelope(text("apiVersion"), text("kind"), length), metadata].concat()
}

/// Appends a watch event for an encoded document, after the event's length.
pub fn put_event(
    out: &mut Vec<u8>,
    event_type: &str,
    (api_version, kind): (&str, &str),
    message: &[u8],
) {
    let raw_length = enveloped_length(api_version, kind, message.len());
    let start = out.len();
    out.extend([0; 4]);
    put_bytes(out, 1, event_type.as_bytes());
    put_length(out, 2, field_length(raw_length));
    put_length(out, 1, raw_length);
    put_envelope(out, api_version, kind, message.len());
    out.extend_from_slice(message);
    let length = (out.len() - start - 4) as u32;
    out[start..start + 4].copy_from_slice(&length.to_be_bytes());
}

impl Document<'_> {
    /// The message, without an envelope. `None` if the kind has none.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let mut message = Vec::with_capacity(self.json.len());
        self.write(&mut message).map(|()| message)
    }

    /// `None`: there is no message for it, or it is no JSON.
    fn write(&self, out: &mut Vec<u8>) -> Option<()> {
        let table = table_of(self.api_version, self.kind)?;
        fill(Message::of(table), self.json, out)?;
        if crd::is_crd(table) { crd::write(self.json, out) } else { Some(()) }
    }
}

fn fill(message: &'static Message, json: &[u8], out: &mut Vec<u8>) -> Option<()> {
    let mut text = Reader::new(std::str::from_utf8(json).ok()?);
    let is_object = text.peek().ok()? == Next::Object;
    is_object.then(|| fields(message, &mut text, out).ok())?
}

/// Reads an object of the text, whose members become the fields of a message.
fn fields(
    message: &'static Message,
    text: &mut Reader<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Syntax> {
    // A message that JSON has inlined here: its number, and what was found of it.
    let (mut inlined, mut inside) = (0, Vec::new());
    // The same for a message that is inlined into that one.
    let (mut inner, mut inside_inner) = (0, Vec::new());
    let mut previous = None;
    text.enter()?;
    while let Some(field) = message.next_field(previous, text)? {
        previous = Some(field);
        let out = match field.inside {
            0 => &mut *out,
            1..0x10 => {
                inlined = field.inside;
                &mut inside
            }
            both => {
                (inlined, inner) = (both >> 4, both & 0xf);
                &mut inside_inner
            }
        };
        let holds = field.holds();
        Slot { number: field.number, holds, out }.read(text)?;
    }
    if !inside_inner.is_empty() {
        put_bytes(&mut inside, inner, &inside_inner);
    }
    if !inside.is_empty() {
        put_bytes(out, inlined, &inside);
    }
    Ok(())
}

/// Reads a JSON object. `member` gets each key and must read its value.
pub(super) fn members(
    text: &mut Reader<'_>,
    mut member: impl FnMut(&mut Reader<'_>, &str) -> Result<(), Syntax>,
) -> Result<(), Syntax> {
    let mut first = true;
    text.enter()?;
    while let Some(key) = text.key(first)? {
        first = false;
        member(text, &key)?;
    }
    Ok(())
}

/// Writes the next JSON value as the field `number`.
pub(super) fn put_scalar(
    number: u64,
    scalar: Scalar,
    text: &mut Reader<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Syntax> {
    Slot { number, holds: Holds::One(scalar), out }.read(text)
}

/// Where the next value of the text goes. One of another type than its field has is left out.
struct Slot<'a> {
    number: u64,
    holds: Holds,
    out: &'a mut Vec<u8>,
}

impl Slot<'_> {
    fn message(self, write: impl FnOnce(&mut Vec<u8>)) {
        nested(self.out, self.number, write);
    }

    fn number(self, value: i64) {
        match self.holds {
            Holds::One(Scalar::IntOrString) => self.message(|out| {
                put_number(out, 1, 0);
                put_number(out, 2, value.cast_unsigned());
            }),
            Holds::One(_) => put_number(self.out, self.number, value.cast_unsigned()),
            _ => {}
        }
    }

    fn text(self, text: &str) {
        match self.holds {
            Holds::One(Scalar::Quantity) => self.message(|out| put_bytes(out, 1, text.as_bytes())),
            Holds::One(Scalar::IntOrString) => self.message(|out| {
                put_number(out, 1, 1);
                put_bytes(out, 3, text.as_bytes());
            }),
            Holds::One(Scalar::Time | Scalar::MicroTime) => self.message(|out| {
                let Some(at) = Timestamp::parse(text) else { return };
                let since = at.system_time().duration_since(std::time::UNIX_EPOCH);
                put_number(out, 1, at.unix().cast_unsigned());
                put_number(out, 2, since.map_or(0, |since| since.subsec_nanos()).into());
            }),
            Holds::One(Scalar::Bytes) => {
                put_bytes(self.out, self.number, &STANDARD.decode(text).unwrap_or_default());
            }
            Holds::One(_) => put_bytes(self.out, self.number, text.as_bytes()),
            _ => {}
        }
    }
}

impl Slot<'_> {
    fn read(self, text: &mut Reader<'_>) -> Result<(), Syntax> {
        if let Holds::One(Scalar::Any) = self.holds {
            let raw = text.raw()?;
            if raw != "null" {
                self.message(|out| put_bytes(out, 1, raw.as_bytes()));
            }
            return Ok(());
        }
        match text.peek()? {
            Next::Null => drop(text.literal()?),
            Next::Bool => self.number(i64::from(text.literal()? == Some(true))),
            // No field has a fraction.
            Next::Number => self.number(text.number()?.parse().unwrap_or(0)),
            Next::String => self.text(&text.string()?),
            Next::Array => return self.list(text),
            Next::Object => return self.object(text),
        }
        Ok(())
    }

    fn list(self, text: &mut Reader<'_>) -> Result<(), Syntax> {
        let Some(holds) = self.holds.element() else { return text.skip() };
        let mut first = true;
        text.enter()?;
        while text.element(first)? {
            first = false;
            Slot { number: self.number, holds, out: &mut *self.out }.read(text)?;
        }
        Ok(())
    }

    fn object(self, text: &mut Reader<'_>) -> Result<(), Syntax> {
        match self.holds {
            Holds::Message(message) => {
                nested(self.out, self.number, |out| fields(message, text, out))
            }
            Holds::Map(scalar) => self.entries(text, |text, out| put_scalar(2, scalar, text, out)),
            Holds::MessageMap(message) => self.entries(text, |text, out| {
                Slot { number: 2, holds: Holds::Message(message), out }.read(text)
            }),
            Holds::Lists => self.entries(text, |text, out| {
                let holds = Holds::Scalars(Scalar::String);
                nested(out, 2, |out| Slot { number: 1, holds, out }.read(text))
            }),
            _ => text.skip(),
        }
    }

    /// The entries of a map are messages of key and value.
    fn entries(
        self,
        text: &mut Reader<'_>,
        value: impl Fn(&mut Reader<'_>, &mut Vec<u8>) -> Result<(), Syntax>,
    ) -> Result<(), Syntax> {
        members(text, |text, key| {
            nested(self.out, self.number, |out| {
                put_bytes(out, 1, key.as_bytes());
                value(text, out)
            })
        })
    }
}
