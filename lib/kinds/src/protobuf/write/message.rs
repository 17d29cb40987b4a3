//! Where each member of a document goes in its message, worked out when the first of its kind is
//! written.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use skiff_proto::json::{Reader, Syntax};

use crate::field_table::{Field, FieldTable, Scalar, Shape};
use crate::protobuf::EXTRA;

/// A message whose fields are found by their names in JSON.
pub struct Message {
    fields: Vec<MessageField>,
    /// The `fingerprint` of each field, in ascending order.
    fingerprints: Vec<u32>,
    /// The position of the field that the last object began with.
    likely_first: AtomicUsize,
}

pub struct MessageField {
    name: &'static str,
    pub number: u64,
    /// The number of the message around it that JSON does not have; 0: none.
    pub inside: u64,
    field: &'static Field,
    /// Made when the first value comes: messages may hold themselves.
    holds: OnceLock<Holds>,
    /// The position of the field that followed this one in the last object.
    likely_next: AtomicUsize,
}

/// What a value becomes.
#[derive(Clone, Copy)]
pub enum Holds {
    One(Scalar),
    Scalars(Scalar),
    Map(Scalar),
    /// Lists of texts by name.
    Lists,
    Message(&'static Message),
    Messages(&'static Message),
    MessageMap(&'static Message),
}

/// Made once and kept, as tables are: there are some hundred if every kind is asked for.
static MESSAGES: Mutex<Vec<(&FieldTable, &Message)>> = Mutex::new(Vec::new());

impl Message {
    pub fn of(table: &'static FieldTable) -> &'static Self {
        let mut messages = MESSAGES.lock();
        if let Some((_, known)) = messages.iter().find(|(of, _)| std::ptr::eq(*of, table)) {
            return known;
        }
        let numbered = table.fields.iter().filter(|field| field.number > 0);
        let mut fields: Vec<MessageField> = numbered.map(MessageField::new).collect();
        fields.sort_unstable_by_key(|field| fingerprint(field.name));
        let fingerprints = fields.iter().map(|field| fingerprint(field.name)).collect();
        let message = Self { fields, fingerprints, likely_first: AtomicUsize::new(0) };
        let message: &'static Self = Box::leak(Box::new(message));
        messages.push((table, message));
        message
    }

    /// Reads the key of the object's next known field, and skips unknown ones. `previous` is the last
    /// result for this object. Objects of one kind mostly have the same keys, so it tries a guess first.
    #[inline]
    pub fn next_field(
        &self,
        previous: Option<&MessageField>,
        text: &mut Reader<'_>,
    ) -> Result<Option<&MessageField>, Syntax> {
        let mut first = previous.is_none();
        let likely = previous.map_or(&self.likely_first, |previous| &previous.likely_next);
        let guess = likely.load(Ordering::Relaxed);
        if let Some(field) = self.fields.get(guess)
            && text.take_key(first, field.name)
        {
            return Ok(Some(field));
        }
        while let Some(key) = text.key(first)? {
            first = false;
            if let Some(position) = self.position(&key) {
                if position != guess {
                    likely.store(position, Ordering::Relaxed);
                }
                return Ok(Some(&self.fields[position]));
            }
            text.skip()?;
        }
        Ok(None)
    }

    fn position(&self, name: &str) -> Option<usize> {
        let wanted = fingerprint(name);
        let first = self.fingerprints.partition_point(|known| *known < wanted);
        let alike = self.fingerprints[first..].iter().take_while(|known| **known == wanted);
        (first..).zip(alike).map(|(position, _)| position).find(|at| self.fields[*at].name == name)
    }
}

/// Tells almost all names of a message apart.
fn fingerprint(name: &str) -> u32 {
    let name = name.as_bytes();
    let byte = |index: usize| name.get(index).copied().unwrap_or(0);
    u32::from_le_bytes([
        name.len() as u8,
        byte(0),
        byte(name.len() / 2),
        byte(name.len().wrapping_sub(1)),
    ])
}

impl MessageField {
    fn new(field: &'static Field) -> Self {
        Self {
            name: field.name,
            number: field.number.into(),
            inside: field.inside.into(),
            field,
            holds: OnceLock::new(),
            likely_next: AtomicUsize::new(0),
        }
    }

    pub fn holds(&self) -> Holds {
        *self.holds.get_or_init(|| {
            match self.field.shape {
                // A map of lists, and the only one.
                Shape::One(Scalar::Any) if self.field.name == EXTRA => Holds::Lists,
                Shape::One(scalar) => Holds::One(scalar),
                Shape::Scalars(scalar) => Holds::Scalars(scalar),
                Shape::Map(scalar) => Holds::Map(scalar),
                Shape::Object(table) => Holds::Message(Message::of(table)),
                Shape::ObjectMap(table) => Holds::MessageMap(Message::of(table)),
                Shape::Objects(table) => Holds::Messages(Message::of(table)),
            }
        })
    }
}

impl Holds {
    /// What the elements of a list become; `None`: no list belongs here.
    pub fn element(self) -> Option<Self> {
        match self {
            Self::Scalars(scalar) => Some(Self::One(scalar)),
            Self::Messages(message) => Some(Self::Message(message)),
            _ => None,
        }
    }
}
