//! Converts between an object's JSON and its typed message.

use serde_json::{Map, Value};
use skiff_proto::Status;
use skiff_proto::json::{Next, Reader, Syntax};

use super::{Cardinality, Item, Service, field_number, field_type};
use crate::field_table::{FieldTable, Scalar};
use crate::protobuf::wire::{Wire, fields, nested, put_bytes, put_double, put_number, varint};
use crate::protobuf::write::{members, put_scalar};
use crate::protobuf::{list, map_entry, one};
use crate::size::{MAX_DEPTH, MAX_OBJECTS};

// The fields of `google.protobuf.Value`.
const NULL: u64 = 1;
const NUMBER: u64 = 2;
const STRING: u64 = 3;
const BOOL: u64 = 4;
const STRUCT: u64 = 5;
const LIST: u64 = 6;

/// Protobuf cannot tell an empty list or map from an absent one, so this undeclared field holds the
/// number of each empty one. Clients keep unknown fields, and thus write back what they have read.
const EMPTY_FIELD: u64 = 99;

/// From here on, one double stands for several integers.
const FIRST_INEXACT_INTEGER: f64 = (1u64 << 53) as f64;

#[derive(Debug, Default, thiserror::Error)]
pub enum DecodeError {
    #[default]
    #[error("the object is not a valid message of the type that this method takes")]
    Malformed,
    #[error("the object has more than {MAX_DEPTH} levels or {MAX_OBJECTS} messages")]
    TooLarge,
    #[error(
        "the integer {0} may have been rounded, because google.protobuf.Value holds only 53 bits: \
         send a patch without it, or use the json field of skiff.api.v1.Api"
    )]
    Rounded(f64),
}

impl Service {
    /// Converts an object of this service from JSON to its message.
    pub fn encode(&self, json: &[u8]) -> Result<Vec<u8>, Status> {
        let text = &mut Reader::new(str::from_utf8(json).map_err(Status::internal)?);
        let mut out = Vec::with_capacity(json.len());
        text.peek().map_err(Status::internal)?;
        let written = match self.table {
            Some(table) => write_message(table, text, &mut out),
            None => write_field(1, (Cardinality::Map, Item::Json), text, &mut out),
        };
        written.map(|()| out).map_err(Status::internal)
    }

    /// Converts a message to JSON. A field with an unknown number N gets the name `#N`, so that the
    /// request's field validation applies to it.
    pub fn decode(&self, message: &[u8]) -> Result<Value, DecodeError> {
        let mut decoder = Decoder::default();
        let Some(table) = self.table else {
            return decoder.json_struct(message, 0).ok_or(decoder.error);
        };
        let mut object = decoder.message(table, message, 0).ok_or(decoder.error)?;
        object.entry("apiVersion").or_insert_with(|| self.api_version.as_str().into());
        object.entry("kind").or_insert_with(|| self.kind.into());
        Ok(object.into())
    }
}

/// Converts a `google.protobuf.Value` to JSON.
pub fn decode_value(message: &[u8]) -> Result<Value, DecodeError> {
    let mut decoder = Decoder::default();
    decoder.json(message, 0).ok_or(decoder.error)
}

type Written = Result<(), Syntax>;

fn write_message(table: &FieldTable, text: &mut Reader<'_>, out: &mut Vec<u8>) -> Written {
    members(text, |text, key| match table.fields.iter().enumerate().find(|(_, f)| f.name == key) {
        _ if text.peek()? == Next::Null => text.skip(),
        Some((at, field)) => {
            let (number, before) = (field_number(at, field), out.len());
            write_field(number, field_type(field), text, out)?;
            if out.len() == before {
                put_number(out, EMPTY_FIELD, number);
            }
            Ok(())
        }
        None => text.skip(),
    })
}

fn write_field(
    number: u64,
    (cardinality, item): (Cardinality, Item),
    text: &mut Reader<'_>,
    out: &mut Vec<u8>,
) -> Written {
    match (cardinality, item, text.peek()?) {
        (Cardinality::List, _, Next::Array) => {
            let mut first = true;
            text.enter()?;
            while text.element(std::mem::take(&mut first))? {
                write_field(number, (Cardinality::One, item), text, out)?;
            }
            Ok(())
        }
        (Cardinality::Map, _, Next::Object) => members(text, |text, key| {
            nested(out, number, |out| {
                put_bytes(out, 1, key.as_bytes());
                write_field(2, (Cardinality::One, item), text, out)
            })
        }),
        (Cardinality::One, Item::Scalar(scalar), _) => put_scalar(number, scalar, text, out),
        (Cardinality::One, Item::Json, _) => nested(out, number, |out| write_json(text, out)),
        (Cardinality::One, Item::Message(table), Next::Object) => {
            nested(out, number, |out| write_message(table, text, out))
        }
        _ => text.skip(),
    }
}

fn write_json(text: &mut Reader<'_>, out: &mut Vec<u8>) -> Written {
    let mut container = |number, cardinality, text: &mut Reader<'_>| {
        nested(out, number, |out| write_field(1, (cardinality, Item::Json), text, out))
    };
    match text.peek()? {
        Next::Object => container(STRUCT, Cardinality::Map, text)?,
        Next::Array => container(LIST, Cardinality::List, text)?,
        Next::String => put_bytes(out, STRING, text.string()?.as_bytes()),
        Next::Number => put_double(out, NUMBER, text.number()?.parse().unwrap_or_default()),
        Next::Null | Next::Bool => match text.literal()? {
            Some(value) => put_number(out, BOOL, value.into()),
            None => put_number(out, NULL, 0),
        },
    }
    Ok(())
}

/// Its methods return `None` on failure, and `error` then has the cause.
#[derive(Default)]
struct Decoder {
    containers: usize,
    error: DecodeError,
}

impl Decoder {
    fn enter<'a>(&mut self, message: &'a [u8], depth: usize) -> Option<Vec<(u64, Wire<'a>)>> {
        self.containers += 1;
        if depth > MAX_DEPTH || self.containers > MAX_OBJECTS {
            self.error = DecodeError::TooLarge;
            return None;
        }
        fields(message)
    }

    fn message(
        &mut self,
        table: &FieldTable,
        message: &[u8],
        depth: usize,
    ) -> Option<Map<String, Value>> {
        let mut object = Map::new();
        for (number, value) in self.enter(message, depth)? {
            let (number, is_empty) = match (number, &value) {
                (EMPTY_FIELD, Wire::Number(empty)) => (*empty, true),
                _ => (number, false),
            };
            let mut known = table.fields.iter().enumerate();
            let Some((_, field)) = known.find(|(at, f)| field_number(*at, f) == number) else {
                object.insert(format!("#{number}"), true.into());
                continue;
            };
            let (cardinality, item) = field_type(field);
            let is_number = matches!(item, Item::Scalar(Scalar::Int32 | Scalar::Int64));
            let mut read = |value| self.item(item, value, depth + 1);
            match (cardinality, value) {
                (Cardinality::List, _) if is_empty => _ = list(&mut object, field.name)?,
                (Cardinality::Map, _) if is_empty => {
                    object.entry(field.name).or_insert_with(|| Map::new().into());
                }
                _ if is_empty => {}
                (Cardinality::One, value) => drop(object.insert(field.name.into(), read(value)?)),
                (Cardinality::Map, entry) => map_entry(&mut object, field.name, entry, read)?,
                (Cardinality::List, Wire::Bytes(mut packed)) if is_number => {
                    // A number can take one byte in the message, and 32 in memory.
                    self.containers += packed.len() / 8;
                    self.enter(&[], depth)?;
                    while !packed.is_empty() {
                        let number = varint(&mut packed)?.cast_signed();
                        list(&mut object, field.name)?.push(number.into());
                    }
                }
                (Cardinality::List, value) => list(&mut object, field.name)?.push(read(value)?),
            }
        }
        Some(object)
    }

    fn item(&mut self, item: Item, value: Wire<'_>, depth: usize) -> Option<Value> {
        match (item, value) {
            // A Timestamp omits `seconds: 0`, which Kubernetes' own message would take for no time.
            (Item::Scalar(time @ (Scalar::Time | Scalar::MicroTime)), Wire::Bytes(bytes)) => {
                one(time, Wire::Bytes(&[&[1 << 3, 0], bytes].concat()))
            }
            (Item::Scalar(scalar), value) => one(scalar, value),
            (Item::Message(table), Wire::Bytes(bytes)) => {
                self.message(table, bytes, depth).map(Value::Object)
            }
            (Item::Json, Wire::Bytes(bytes)) => self.json(bytes, depth),
            _ => None,
        }
    }

    fn json(&mut self, message: &[u8], depth: usize) -> Option<Value> {
        match fields(message)?.pop() {
            None | Some((NULL, _)) => Some(Value::Null),
            Some((NUMBER, Wire::Fixed64(bits))) => self.number(f64::from_bits(bits)),
            Some((STRING, text)) => one(Scalar::String, text),
            Some((BOOL, value)) => one(Scalar::Bool, value),
            Some((STRUCT, Wire::Bytes(bytes))) => self.json_struct(bytes, depth),
            Some((LIST, Wire::Bytes(bytes))) => {
                let elements = self.enter(bytes, depth)?.into_iter();
                elements.map(|(_, element)| self.item(Item::Json, element, depth + 1)).collect()
            }
            _ => None,
        }
    }

    fn json_struct(&mut self, message: &[u8], depth: usize) -> Option<Value> {
        let mut holder = Map::new();
        for (_, entry) in self.enter(message, depth)? {
            map_entry(&mut holder, "", entry, |value| self.item(Item::Json, value, depth + 1))?;
        }
        Some(holder.remove("").unwrap_or_else(|| Map::new().into()))
    }

    fn number(&mut self, number: f64) -> Option<Value> {
        if (FIRST_INEXACT_INTEGER..=u64::MAX as f64).contains(&number.abs()) {
            self.error = DecodeError::Rounded(number);
            return None;
        }
        match number.fract() == 0.0 && number.abs() < FIRST_INEXACT_INTEGER {
            true => Some((number as i64).into()),
            false => serde_json::Number::from_f64(number).map(Value::Number),
        }
    }
}
