//! A client's JSON to a definition: only the fields there are, of the types they have.

use serde_json::{Map, Value};
use skiff_proto::{FieldValidation, Status, Timestamp};

use super::fields::{DEFINITION, SCHEMA, Shape, Table};
use super::{GROUP, KIND};
use crate::custom::metadata::{Document, cannot_be_handled, judge, read_document};
use crate::decode::Identity;
use crate::gojson::json_type;
use crate::path::Path;
use crate::rules::put;

/// Unknown fields told of one document.
const MAX_UNKNOWN: usize = 100;

/// Reads a definition. Wrong types and, when strict, unknown and repeated fields are a
/// `BadRequest` in upstream's words. Returns the object and the warnings.
pub fn decode(bytes: &[u8], validation: FieldValidation) -> Result<(Value, Vec<String>), Status> {
    let identity = Identity { group: GROUP, version: "v1", kind: KIND };
    let Document { mut resource, rest, mut warnings } = read_document(identity, bytes, validation)?;
    let mut reader = Reader::default();
    let read = reader.object(rest, &DEFINITION, &Path::ROOT);
    let read = read.map_err(|wrong| cannot_be_handled(identity, &wrong))?;
    read.into_iter().for_each(|(key, value)| put(&mut resource, &key, Some(value)));
    warnings.extend(reader.unknown);
    judge(identity, resource, warnings, validation)
}

#[derive(Default)]
struct Reader {
    unknown: Vec<String>,
}

/// A type error, in Go's words.
type Wrong = String;

impl Reader {
    fn object(
        &mut self,
        object: Map<String, Value>,
        table: &'static Table,
        path: &Path<'_>,
    ) -> Result<Map<String, Value>, Wrong> {
        let mut out = Map::new();
        for (key, value) in object {
            let here = path.field(&key);
            let Some(field) = table.field(&key) else {
                if self.unknown.len() < MAX_UNKNOWN {
                    self.unknown.push(format!("unknown field \"{here}\""));
                }
                continue;
            };
            if value.is_null() {
                continue;
            }
            let value = self.value(value, field.shape, Owner { table, path: &here })?;
            if field.pointer || !is_zero(&value) || matches!(field.shape, Shape::Object(_)) {
                out.insert(key, value);
            }
        }
        Ok(out)
    }

    fn value(&mut self, value: Value, shape: Shape, owner: Owner<'_>) -> Result<Value, Wrong> {
        let path = owner.path;
        Ok(match (shape, value) {
            (Shape::Any, value) => value,
            (Shape::Text, value @ Value::String(_)) | (Shape::Bool, value @ Value::Bool(_)) => {
                value
            }
            (Shape::Float, value @ Value::Number(_)) => value,
            (Shape::Int32 | Shape::Int64, Value::Number(number)) => {
                let fits = |n: &i64| matches!(shape, Shape::Int64) || i32::try_from(*n).is_ok();
                let Some(number) = number.as_i64().filter(fits) else {
                    return Err(owner.wrong(&format!("number {number}"), shape));
                };
                number.into()
            }
            (Shape::Bytes, Value::String(text)) => {
                use base64::Engine;
                let decoded = base64::engine::general_purpose::STANDARD.decode(text.as_bytes());
                decoded.map_err(|error| format!("illegal base64 data: {error}"))?;
                text.into()
            }
            (Shape::Time, Value::String(text)) => match Timestamp::parse(&text) {
                Some(time) => time.to_string().into(),
                None => {
                    return Err(format!("parsing time {text:?} as \"2006-01-02T15:04:05Z07:00\""));
                }
            },
            (Shape::Anys, value @ Value::Array(_)) => value,
            (Shape::Texts, Value::Array(list)) => texts(list, owner, shape)?,
            (Shape::Object(table), Value::Object(object)) => {
                self.object(object, table, path)?.into()
            }
            (Shape::Objects(table), Value::Array(list)) => self.list(list, table, owner)?,
            (Shape::MapOf(table), Value::Object(map)) => {
                self.map(map, Shape::Object(table), owner)?
            }
            (Shape::MapOfSchemaOrTexts, Value::Object(map)) => {
                self.map(map, Shape::SchemaOrSchemas, owner)?
            }
            (Shape::SchemaOrBool, value @ Value::Bool(_)) => value,
            (Shape::SchemaOrBool | Shape::SchemaOrSchemas, Value::Object(object)) => {
                self.object(object, &SCHEMA, path)?.into()
            }
            (Shape::SchemaOrSchemas, Value::Array(list)) if list.iter().all(Value::is_string) => {
                list.into()
            }
            (Shape::SchemaOrSchemas, Value::Array(list)) => self.list(list, &SCHEMA, owner)?,
            (Shape::SchemaOrBool, _) => return Err("boolean or JSON schema expected".to_owned()),
            (shape, value) => return Err(owner.wrong(json_type(&value), shape)),
        })
    }

    fn list(
        &mut self,
        list: Vec<Value>,
        table: &'static Table,
        owner: Owner<'_>,
    ) -> Result<Value, Wrong> {
        let mut out = Vec::with_capacity(list.len());
        for (at, value) in list.into_iter().enumerate() {
            let path = owner.path.index(at);
            let value = if value.is_null() { Value::Object(Map::new()) } else { value };
            out.push(self.value(value, Shape::Object(table), Owner { table, path: &path })?);
        }
        Ok(out.into())
    }

    fn map(
        &mut self,
        map: Map<String, Value>,
        shape: Shape,
        owner: Owner<'_>,
    ) -> Result<Value, Wrong> {
        let mut out = Map::new();
        for (key, value) in map {
            let path = owner.path.field(&key);
            let value = if value.is_null() { Value::Object(Map::new()) } else { value };
            let value = self.value(value, shape, Owner { table: owner.table, path: &path })?;
            out.insert(key, value);
        }
        Ok(out.into())
    }
}

fn texts(mut list: Vec<Value>, owner: Owner<'_>, shape: Shape) -> Result<Value, Wrong> {
    // Go reads a null in a list as the zero value.
    list.iter_mut().filter(|value| value.is_null()).for_each(|null| *null = "".into());
    match list.iter().find(|value| !value.is_string()) {
        Some(other) => Err(owner.wrong(json_type(other), shape)),
        None => Ok(list.into()),
    }
}

/// What a type error tells of a place.
#[derive(Clone, Copy)]
struct Owner<'p> {
    table: &'static Table,
    path: &'p Path<'p>,
}

impl Owner<'_> {
    fn wrong(self, found: &str, shape: Shape) -> Wrong {
        let expected = match shape {
            Shape::Text | Shape::Time => "string".to_owned(),
            Shape::Texts if found != "object" => "string".to_owned(),
            Shape::Texts => "[]string".to_owned(),
            Shape::Bool => "bool".to_owned(),
            Shape::Int32 => "int32".to_owned(),
            Shape::Int64 => "int64".to_owned(),
            Shape::Float => "float64".to_owned(),
            Shape::Bytes => "[]uint8".to_owned(),
            Shape::Any => "interface {}".to_owned(),
            Shape::Anys => "[]v1.JSON".to_owned(),
            Shape::Object(table) => format!("v1.{}", table.name),
            Shape::Objects(table) => format!("[]v1.{}", table.name),
            Shape::MapOf(table) => format!("map[string]v1.{}", table.name),
            Shape::SchemaOrBool => "v1.JSONSchemaPropsOrBool".to_owned(),
            Shape::SchemaOrSchemas => "v1.JSONSchemaPropsOrArray".to_owned(),
            Shape::MapOfSchemaOrTexts => "v1.JSONSchemaDependencies".to_owned(),
        };
        let (owner, path) = (self.table.name, self.path.without_indices());
        format!(
            "json: cannot unmarshal {found} into Go struct field {owner}.{path} of type {expected}"
        )
    }
}

pub(crate) fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(on) => !on,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        Value::Object(map) => map.is_empty(),
    }
}
