//! Objects in protobuf, as client-go's typed clients and kubectl's `create KIND` send them. They
//! become JSON here, and go the way of every other object from then on. `write` makes the answers.
//!
//! The tables say what a field holds and which number it has. A field that this build does not know
//! is left out, as upstream's decoders do.

mod crd;
#[cfg(test)]
mod fuzz;
pub mod typed;
pub mod wire;
pub mod write;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};
use skiff_proto::{Status, Timestamp};

use crate::eviction::{DELETE_OPTIONS, EVICTION};
use crate::field_table::{Field, FieldTable, Scalar, Shape};
use crate::scale::SCALE;
use crate::size::Size;
use crate::{kinds, reviews};
use wire::{Envelope, Wire, fields, varint};

/// What else is known of a user: lists of texts by name.
const EXTRA: &str = "extra";
/// More than any kind has.
const MAX_DEPTH: usize = 48;

/// The object as JSON has it; `None`: it is of no built-in kind, or broken. Fails if it is too large.
pub fn read(body: &[u8]) -> Result<Option<Value>, Status> {
    let mut size = Size::default();
    let object = document(body, &mut size);
    size.check().map(|()| object)
}

fn document(body: &[u8], size: &mut Size) -> Option<Value> {
    let Envelope { api_version, kind, raw } = Envelope::read(body)?;
    let table = table_of(api_version, kind)?;
    let mut object = Map::new();
    message(table, 0, raw, &mut object, 0, size)?;
    if crd::is_crd(table) {
        object.extend(crd::read(raw, size)?);
    }
    object.insert("apiVersion".into(), api_version.into());
    object.insert("kind".into(), kind.into());
    Some(Value::Object(object))
}

/// Of a version that is not served it is the table of another one: decoding tells what is wrong.
pub fn table_of(api_version: &str, kind: &str) -> Option<&'static FieldTable> {
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let table = match (group, kind) {
        (_, "DeleteOptions") => &DELETE_OPTIONS,
        ("policy", "Eviction") => &EVICTION,
        ("autoscaling", "Scale") => &SCALE,
        ("", "Status") => &write::STATUS,
        ("meta.k8s.io", "PartialObjectMetadata") => &write::PARTIAL_OBJECT_METADATA,
        ("", "Binding") | (reviews::AUTHENTICATION | reviews::AUTHORIZATION, _) => {
            reviews::table_of(group, kind)?
        }
        _ => {
            let named = || kinds().iter().filter(|k| k.kind == kind && k.resource.group == group);
            named().find(|k| k.resource.version == version).or_else(|| named().next())?.fields
        }
    };
    Some(table).filter(|table| table.has_numbers())
}

/// Reads a message into an object of `table`. `inside` is the number of that message if JSON has
/// it inlined into the one around it, and otherwise 0.
fn message(
    table: &'static FieldTable,
    inside: u8,
    bytes: &[u8],
    into: &mut Map<String, Value>,
    depth: usize,
    size: &mut Size,
) -> Option<()> {
    if depth > MAX_DEPTH {
        return None;
    }
    for (number, value) in fields(bytes)? {
        let Ok(number @ 1..) = u8::try_from(number) else { continue };
        let known = table.fields.iter().find(|f| (f.inside, f.number) == (inside, number));
        let inner = (inside << 4) | number;
        let is_inlined =
            || inside.max(number) < 0x10 && table.fields.iter().any(|f| f.inside == inner);
        match (known, value) {
            (Some(known), value) => field(known, value, into, depth, size)?,
            (None, Wire::Bytes(bytes)) if is_inlined() => {
                message(table, inner, bytes, into, depth + 1, size)?;
            }
            (None, _) => {}
        }
    }
    Some(())
}

fn field(
    field: &'static Field,
    value: Wire<'_>,
    into: &mut Map<String, Value>,
    depth: usize,
    size: &mut Size,
) -> Option<()> {
    let mut object = |table: &'static FieldTable, value| {
        let Wire::Bytes(bytes) = value else { return None };
        size.objects += 1;
        size.check().ok()?;
        let mut object = Map::new();
        message(table, 0, bytes, &mut object, depth + 1, size)?;
        Some(Value::Object(object))
    };
    match field.shape {
        // A map of lists, and the only one.
        Shape::One(Scalar::Any) if field.name == EXTRA => {
            let Wire::Bytes(entry) = value else { return None };
            let (mut key, mut texts) = (String::new(), Vec::new());
            for part in fields(entry)? {
                match part {
                    (1, Wire::Bytes(bytes)) => key = text(bytes)?,
                    (2, Wire::Bytes(list)) => {
                        for (_, element) in fields(list)? {
                            texts.push(one(Scalar::String, element)?);
                        }
                    }
                    _ => {}
                }
            }
            let map = into.entry(field.name).or_insert_with(|| json!({}));
            map.as_object_mut()?.insert(key, texts.into());
        }
        Shape::One(scalar) => drop(into.insert(field.name.into(), one(scalar, value)?)),
        Shape::Object(table) => drop(into.insert(field.name.into(), object(table, value)?)),
        Shape::Objects(table) => {
            let element = object(table, value)?;
            list(into, field.name)?.push(element);
        }
        Shape::Scalars(scalar) => match (scalar, value) {
            // Numbers may come packed into one field.
            (Scalar::Int32 | Scalar::Int64, Wire::Bytes(mut packed)) => {
                while !packed.is_empty() {
                    let number = varint(&mut packed)?.cast_signed();
                    list(into, field.name)?.push(number.into());
                }
            }
            (scalar, value) => {
                let element = one(scalar, value)?;
                list(into, field.name)?.push(element);
            }
        },
        Shape::Map(scalar) => map_entry(into, field.name, value, |held| one(scalar, held))?,
        Shape::ObjectMap(table) => map_entry(into, field.name, value, |held| object(table, held))?,
    }
    Some(())
}

/// Adds one entry, a message of key and value, to the map `name`.
fn map_entry<'w>(
    into: &mut Map<String, Value>,
    name: &str,
    entry: Wire<'w>,
    read: impl FnOnce(Wire<'w>) -> Option<Value>,
) -> Option<()> {
    let Wire::Bytes(entry) = entry else { return None };
    let (mut key, mut held) = (String::new(), Wire::Bytes(&[]));
    for (number, part) in fields(entry)? {
        match (number, part) {
            (1, Wire::Bytes(bytes)) => key = text(bytes)?,
            (2, part) => held = part,
            _ => {}
        }
    }
    let map = into.entry(name).or_insert_with(|| json!({}));
    map.as_object_mut()?.insert(key, read(held)?);
    Some(())
}

fn list<'a>(into: &'a mut Map<String, Value>, name: &str) -> Option<&'a mut Vec<Value>> {
    into.entry(name).or_insert_with(|| json!([])).as_array_mut()
}

fn text(bytes: &[u8]) -> Option<String> {
    std::str::from_utf8(bytes).ok().map(str::to_owned)
}

fn one(scalar: Scalar, value: Wire<'_>) -> Option<Value> {
    Some(match (scalar, value) {
        (Scalar::String, Wire::Bytes(bytes)) => text(bytes)?.into(),
        (Scalar::Int32 | Scalar::Int64, Wire::Number(number)) => number.cast_signed().into(),
        (Scalar::Bool, Wire::Number(number)) => (number != 0).into(),
        (Scalar::Bytes, Wire::Bytes(bytes)) => STANDARD.encode(bytes).into(),
        (Scalar::Quantity, Wire::Bytes(message)) => match fields(message)?.pop() {
            Some((1, Wire::Bytes(bytes))) => text(bytes)?.into(),
            _ => "0".into(),
        },
        (Scalar::IntOrString, Wire::Bytes(message)) => int_or_string(message)?,
        (Scalar::Time | Scalar::MicroTime, Wire::Bytes(message)) => time(scalar, message)?,
        // JSON inside a message of one field.
        (Scalar::Any, Wire::Bytes(message)) => match fields(message)?.pop() {
            Some((1, Wire::Bytes(raw))) => serde_json::from_slice(raw).ok()?,
            _ => Value::Null,
        },
        _ => return None,
    })
}

/// `{type, intVal, strVal}`; type 1 is a text.
fn int_or_string(message: &[u8]) -> Option<Value> {
    let (mut is_text, mut number, mut string) = (false, 0, String::new());
    for part in fields(message)? {
        match part {
            (1, Wire::Number(kind)) => is_text = kind == 1,
            (2, Wire::Number(value)) => number = value.cast_signed(),
            (3, Wire::Bytes(bytes)) => string = text(bytes)?,
            _ => {}
        }
    }
    Some(if is_text { string.into() } else { number.into() })
}

/// `{seconds, nanos}`; an empty one is no time.
fn time(scalar: Scalar, message: &[u8]) -> Option<Value> {
    let (mut seconds, mut nanos) = (None, 0);
    for part in fields(message)? {
        match part {
            (1, Wire::Number(value)) => seconds = Some(value.cast_signed()),
            (2, Wire::Number(value)) => nanos = value,
            _ => {}
        }
    }
    if nanos >= 1_000_000_000 {
        return None;
    }
    let Some(seconds) = seconds else { return Some(Value::Null) };
    let whole = Timestamp::from_unix(seconds)?;
    if scalar == Scalar::Time {
        return Some(whole.to_string().into());
    }
    let nanos = std::time::Duration::from_nanos(nanos);
    Some(Timestamp::micros(whole.system_time().checked_add(nanos)?).to_string().into())
}

#[cfg(test)]
mod tests;
