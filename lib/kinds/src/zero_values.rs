//! Go's JSON encoder writes some fields even if they are not set, such as `"lastTimestamp":null` and
//! `"lastState":{}`, and clients rely on those keys. Stored objects lack them, so they are added
//! when an object is sent.

use skiff_proto::Object;
use skiff_proto::json::{Next, Reader, Syntax};

use crate::field_table::{Field, FieldTable, Presence, Scalar, Shape};
use crate::protobuf::table_of;

/// Returns a built-in object's JSON with the fields that Go always writes. `None` means that `json`
/// is to be sent as it is.
pub fn add(api_version: &str, kind: &str, json: &[u8]) -> Option<Vec<u8>> {
    insert(json, &find(api_version, kind, json))
}

/// Like [`add`], but a large object is parsed only the first time. `json` is the object's.
pub fn add_to_object(object: &Object, json: &[u8]) -> Option<Vec<u8>> {
    let index = &object.index;
    insert(json, &object.json.insertions(|| find(&index.api_version, &index.kind, json)))
}

/// Each insertion is an offset in the JSON (`u32`), a text, and a zero byte.
fn find(api_version: &str, kind: &str, json: &[u8]) -> Vec<u8> {
    let mut found = Vec::new();
    if let Some(table) = table_of(api_version, kind).filter(|table| table.lacks_zero_values)
        && let Ok(text) = str::from_utf8(json)
        && find_in_object(table, &mut Reader::new(text), &mut found).is_err()
    {
        found.clear();
    }
    found
}

fn insert(json: &[u8], mut insertions: &[u8]) -> Option<Vec<u8>> {
    if insertions.is_empty() {
        return None;
    }
    let (mut out, mut copied) = (Vec::with_capacity(json.len() + insertions.len()), 0);
    while let Some((offset, rest)) = insertions.split_first_chunk() {
        let offset = usize::try_from(u32::from_ne_bytes(*offset)).ok()?;
        let (text, rest) = rest.split_at(rest.iter().position(|byte| *byte == 0)?);
        out.extend_from_slice(json.get(copied..offset)?);
        out.extend_from_slice(text);
        (copied, insertions) = (offset, &rest[1..]);
    }
    out.extend_from_slice(&json[copied..]);
    Some(out)
}

fn find_in_object(
    table: &FieldTable,
    text: &mut Reader<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Syntax> {
    if text.peek()? != Next::Object {
        return text.skip();
    }
    text.enter()?;
    let (mut missing, mut first) = (table.always_written, true);
    while let Some(key) = text.key(first)? {
        first = false;
        let Some(index) = table.fields.iter().position(|field| field.name == key) else {
            text.skip()?;
            continue;
        };
        missing &= !(1 << index);
        match table.fields[index].shape {
            Shape::Object(inner) if inner.lacks_zero_values => find_in_object(inner, text, out)?,
            Shape::Objects(inner) if inner.lacks_zero_values => find_in_list(inner, text, out)?,
            _ => text.skip()?,
        }
    }
    if missing != 0 {
        let closing_brace =
            u32::try_from(text.position() - 1).map_err(|error| error.to_string())?;
        out.extend(closing_brace.to_ne_bytes());
        put_fields(table, missing, first, out);
        out.push(0);
    }
    Ok(())
}

fn find_in_list(
    table: &FieldTable,
    text: &mut Reader<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Syntax> {
    if text.peek()? != Next::Array {
        return text.skip();
    }
    text.enter()?;
    let mut first = true;
    while text.element(std::mem::take(&mut first))? {
        find_in_object(table, text, out)?;
    }
    Ok(())
}

/// `missing` has one bit for each field to write.
fn put_fields(table: &FieldTable, mut missing: u64, mut first: bool, out: &mut Vec<u8>) {
    while missing != 0 {
        let field = &table.fields[missing.trailing_zeros() as usize];
        missing &= missing - 1;
        let comma = if std::mem::take(&mut first) { "" } else { "," };
        for part in [comma, "\"", field.name, "\":"] {
            out.extend_from_slice(part.as_bytes());
        }
        put_zero(field, out);
    }
}

fn put_zero(field: &Field, out: &mut Vec<u8>) {
    let zero = match field.shape {
        _ if field.presence == Presence::Pointer => "null",
        Shape::Object(table) => {
            out.push(b'{');
            put_fields(table, table.always_written, true, out);
            "}"
        }
        Shape::One(Scalar::String) => "\"\"",
        Shape::One(Scalar::Int32 | Scalar::Int64 | Scalar::IntOrString) => "0",
        Shape::One(Scalar::Bool) => "false",
        Shape::One(Scalar::Quantity) => "\"0\"",
        _ => "null",
    };
    out.extend_from_slice(zero.as_bytes());
}
