//! JSON to protobuf, without building a tree. The JSON reader limits the depth.

use skiff_proto::json::{Next, Reader, Syntax};

use crate::custom::definition::fields::{DEFINITION, SCHEMA, Shape, Table};
use crate::field_table::Scalar;
use crate::protobuf::wire::{nested, put_bytes, put_double, put_number};
use crate::protobuf::write::{members, put_scalar};

/// Appends the `spec` and `status` of a CRD to its message.
pub fn write(json: &[u8], out: &mut Vec<u8>) -> Option<()> {
    message(&DEFINITION, &mut Reader::new(std::str::from_utf8(json).ok()?), out).ok()
}

fn message(table: &Table, json: &mut Reader<'_>, out: &mut Vec<u8>) -> Result<(), Syntax> {
    members(json, |json, key| match table.field(key) {
        Some(known) => field(known.number.into(), known.shape, json, out),
        None => json.skip(),
    })
}

/// Writes the next JSON value as the field `number`. A value of the wrong type is left out.
fn field(
    number: u64,
    shape: Shape,
    json: &mut Reader<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Syntax> {
    let schema = Shape::Object(&SCHEMA);
    match (shape, json.peek()?) {
        (Shape::Text, Next::String) => put_scalar(number, Scalar::String, json, out),
        (Shape::Bool, Next::Bool) => put_scalar(number, Scalar::Bool, json, out),
        (Shape::Int32 | Shape::Int64, Next::Number) => put_scalar(number, Scalar::Int64, json, out),
        (Shape::Bytes, Next::String) => put_scalar(number, Scalar::Bytes, json, out),
        (Shape::Time, Next::String) => put_scalar(number, Scalar::Time, json, out),
        (Shape::Float, Next::Number) => {
            json.number().map(|text| put_double(out, number, text.parse().unwrap_or_default()))
        }
        // An enum may list null, which is an empty message.
        (Shape::Any, Next::Null) => nested(out, number, |_| json.skip()),
        (Shape::Any, _) => put_scalar(number, Scalar::Any, json, out),
        (Shape::Anys, Next::Array) => repeated(number, Shape::Any, json, out),
        (Shape::Texts, Next::Array) => repeated(number, Shape::Text, json, out),
        (Shape::Objects(table), Next::Array) => repeated(number, Shape::Object(table), json, out),
        (Shape::Object(table), Next::Object) => {
            nested(out, number, |out| message(table, json, out))
        }
        (Shape::MapOf(table), Next::Object) => {
            entries(number, json, out, |json, out| field(2, Shape::Object(table), json, out))
        }
        (Shape::MapOfSchemaOrTexts, Next::Object) => {
            entries(number, json, out, |json, out| schema_or_list(2, Shape::Text, json, out))
        }
        (Shape::SchemaOrSchemas, Next::Object | Next::Array) => {
            schema_or_list(number, schema, json, out)
        }
        (Shape::SchemaOrBool, Next::Bool) => {
            nested(out, number, |out| field(1, Shape::Bool, json, out))
        }
        (Shape::SchemaOrBool, Next::Object) => nested(out, number, |out| {
            put_number(out, 1, 1);
            field(2, schema, json, out)
        }),
        _ => json.skip(),
    }
}

fn schema_or_list(
    number: u64,
    element: Shape,
    json: &mut Reader<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Syntax> {
    nested(out, number, |out| match json.peek()? {
        Next::Array => repeated(2, element, json, out),
        _ => field(1, Shape::Object(&SCHEMA), json, out),
    })
}

fn repeated(
    number: u64,
    element: Shape,
    json: &mut Reader<'_>,
    out: &mut Vec<u8>,
) -> Result<(), Syntax> {
    let mut first = true;
    json.enter()?;
    while json.element(first)? {
        first = false;
        field(number, element, json, out)?;
    }
    Ok(())
}

fn entries(
    number: u64,
    json: &mut Reader<'_>,
    out: &mut Vec<u8>,
    value: impl Fn(&mut Reader<'_>, &mut Vec<u8>) -> Result<(), Syntax>,
) -> Result<(), Syntax> {
    members(json, |json, key| {
        nested(out, number, |out| {
            put_bytes(out, 1, key.as_bytes());
            value(json, out)
        })
    })
}
