//! Protobuf to JSON. `None` means that the message is malformed, too deep or too large.

use serde_json::{Map, Number, Value};

use crate::custom::definition::decode::is_zero;
use crate::custom::definition::fields::{DEFINITION, SCHEMA, Shape, Table};
use crate::field_table::Scalar;
use crate::protobuf::wire::{Wire, fields};
use crate::protobuf::{list, map_entry, one};
use crate::size::{self, MAX_DEPTH, Size};

/// The `spec` and `status` of a CRD.
pub fn read(message: &[u8], size: &mut Size) -> Option<Map<String, Value>> {
    Reader { size, depth: 0 }.message(&DEFINITION, message)
}

struct Reader<'a> {
    size: &'a mut Size,
    depth: usize,
}

impl Reader<'_> {
    fn message(&mut self, table: &Table, bytes: &[u8]) -> Option<Map<String, Value>> {
        self.size.objects += 1;
        self.size.check().ok()?;
        if self.depth == MAX_DEPTH {
            return None;
        }
        self.depth += 1;
        let mut object = Map::new();
        for (number, wire) in fields(bytes)? {
            let field = table.fields.iter().find(|field| u64::from(field.number) == number);
            let Some(field) = field else { continue };
            let (name, shape) = (field.name, field.shape);
            match shape {
                Shape::Anys | Shape::Texts | Shape::Objects(_) => {
                    list(&mut object, name)?.push(self.value(shape, wire)?);
                }
                Shape::MapOf(_) | Shape::MapOfSchemaOrTexts => {
                    map_entry(&mut object, name, wire, |value| self.value(shape, value))?;
                }
                _ => {
                    let value = self.value(shape, wire)?;
                    // Go sends all zero values, which would multiply the size of a schema.
                    let keeps_zero = field.pointer || value.is_object();
                    if !value.is_null() && (keeps_zero || !is_zero(&value)) {
                        object.insert(name.into(), value);
                    }
                }
            }
        }
        self.depth -= 1;
        Some(object)
    }

    /// The value of a field, or one element of its list or map.
    fn value(&mut self, shape: Shape, wire: Wire<'_>) -> Option<Value> {
        match (shape, wire) {
            (Shape::Text | Shape::Texts, wire) => one(Scalar::String, wire),
            (Shape::Bool, wire) => one(Scalar::Bool, wire),
            (Shape::Int32 | Shape::Int64, wire) => one(Scalar::Int64, wire),
            (Shape::Bytes, wire) => one(Scalar::Bytes, wire),
            (Shape::Time, wire) => one(Scalar::Time, wire),
            (Shape::Float, Wire::Fixed64(bits)) => number(f64::from_bits(bits)),
            (Shape::Any | Shape::Anys, Wire::Bytes(bytes)) => self.json(bytes),
            (
                Shape::Object(table) | Shape::Objects(table) | Shape::MapOf(table),
                Wire::Bytes(bytes),
            ) => self.message(table, bytes).map(Value::Object),
            (Shape::MapOfSchemaOrTexts, Wire::Bytes(bytes)) => {
                self.schema_or_list(Shape::Texts, bytes)
            }
            (Shape::SchemaOrSchemas, Wire::Bytes(bytes)) => {
                self.schema_or_list(Shape::Objects(&SCHEMA), bytes)
            }
            (Shape::SchemaOrBool, Wire::Bytes(bytes)) => self.schema_or_bool(bytes),
            _ => None,
        }
    }

    fn json(&mut self, message: &[u8]) -> Option<Value> {
        match fields(message)?.into_iter().rfind(|(number, _)| *number == 1) {
            None | Some((_, Wire::Bytes([]))) => Some(Value::Null),
            Some((_, Wire::Bytes(raw))) => {
                self.size.objects += size::objects(raw);
                self.size.check().ok()?;
                serde_json::from_slice(raw).ok()
            }
            Some(_) => None,
        }
    }

    fn schema_or_list(&mut self, element: Shape, message: &[u8]) -> Option<Value> {
        let (mut schema, mut list) = (Value::Null, Vec::new());
        for (number, wire) in fields(message)? {
            match number {
                1 => schema = self.value(Shape::Object(&SCHEMA), wire)?,
                2 => list.push(self.value(element, wire)?),
                _ => {}
            }
        }
        Some(if list.is_empty() { schema } else { list.into() })
    }

    fn schema_or_bool(&mut self, message: &[u8]) -> Option<Value> {
        let (mut allows, mut schema) = (Value::Bool(false), None);
        for (number, wire) in fields(message)? {
            match number {
                1 => allows = one(Scalar::Bool, wire)?,
                2 => schema = Some(self.value(Shape::Object(&SCHEMA), wire)?),
                _ => {}
            }
        }
        Some(schema.unwrap_or(allows))
    }
}

/// A whole number has no fraction, as in Go's JSON. Otherwise writing back an unchanged CRD would
/// change its spec.
fn number(value: f64) -> Option<Value> {
    if value.fract() == 0.0 && value.abs() < i64::MAX as f64 {
        return Some((value as i64).into());
    }
    Number::from_f64(value).map(Value::Number)
}
