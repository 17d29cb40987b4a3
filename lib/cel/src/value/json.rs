//! Conversion from and to JSON.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE};
use serde_json::Value as Json;

use super::{List, Map, Value};
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::library::convert;
use crate::syntax::time;
use crate::types::Type;

/// Reads one level of `json`. What does not fit `type_` is read as if it had no type.
pub(crate) fn from_json<'a>(
    cx: &mut Context,
    json: &'a Json,
    type_: &'a Type,
) -> Result<Value<'a>> {
    Ok(match json {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => match (number.as_i64(), number.as_f64().unwrap_or(0.0), type_) {
            (_, float, Type::Double) => Value::Double(float),
            (Some(int), ..) => Value::Int(int),
            (None, float, Type::Int) if float as i64 as f64 == float => Value::Int(float as i64),
            (None, float, _) => Value::Double(float),
        },
        Json::String(text) if matches!(type_, Type::Bytes | Type::Timestamp | Type::Duration) => {
            return formatted(cx, text, type_);
        }
        Json::String(text) => Value::borrowed(text),
        Json::Array(items) => Value::List(List::Json(items, type_)),
        Json::Object(members) => Value::Map(Map::Json(members, type_)),
    })
}

fn formatted(cx: &mut Context, text: &str, type_: &Type) -> Result<Value<'static>> {
    cx.allocate(text.len())?;
    let (value, format) = match type_ {
        Type::Duration => (time::parse_schema_duration(text).map(Value::Duration), "duration"),
        Type::Timestamp => (time::parse_schema_time(text).map(Value::Timestamp), "date-time"),
        _ => {
            let bytes = STANDARD.decode(text).or_else(|_| URL_SAFE.decode(text));
            (bytes.ok().map(|bytes| Value::Bytes(bytes.into())), "byte")
        }
    };
    value.ok_or_else(|| EvalError::new(format!("Invalid {format} formatted string {text}")))
}

/// `expected` is the type name that an object in this place must have.
pub(crate) fn to_json(cx: &mut Context, value: &Value<'_>, expected: Option<&str>) -> Result<Json> {
    match value {
        Value::Optional(Some(value)) => to_json(cx, value, expected),
        Value::List(list) => {
            let items = list.to_vec(cx)?;
            items.iter().map(|item| to_json(cx, item, expected)).collect()
        }
        Value::Map(map) => map_to_json(cx, map, expected),
        scalar => scalar_to_json(cx, scalar),
    }
}

fn scalar_to_json(cx: &mut Context, value: &Value<'_>) -> Result<Json> {
    let text = match value {
        Value::Null | Value::Optional(_) => return Ok(Json::Null),
        Value::Bool(value) => return Ok((*value).into()),
        Value::Int(value) => return Ok((*value).into()),
        Value::Uint(value) => return Ok((*value).into()),
        Value::Double(value) if value.is_finite() => return Ok((*value).into()),
        Value::Bytes(bytes) => STANDARD.encode(bytes),
        Value::String(_) | Value::Timestamp(_) | Value::Duration(_) => convert::to_text(value)?,
        other => return Err(EvalError::new(format!("cannot convert {other} to JSON"))),
    };
    cx.allocate(text.len())?;
    Ok(text.into())
}

fn map_to_json(cx: &mut Context, map: &Map<'_>, expected: Option<&str>) -> Result<Json> {
    let name = map.object_name().filter(|name| *name != "JSONPatch");
    if let (Some(name), Some(expected)) = (name, expected)
        && name != expected
    {
        return Err(EvalError::new(format!(
            "type mismatch: unexpected type name {name:?}, expected {expected:?}, which matches \
             field name path from root Object type"
        )));
    }
    // The first node of a `serde_json::Map` has room for 11 entries.
    cx.allocate(640)?;
    let mut members = serde_json::Map::new();
    for (key, value) in map.members(cx)? {
        let Value::String(key) = key else {
            let found = key.type_name();
            return Err(EvalError::new(format!("map key {key} is of type {found}, not string")));
        };
        cx.allocate(key.len() + name.map_or(0, str::len) + 64)?;
        let field = name.map(|name| format!("{name}.{}", &*key));
        members.insert(key.to_string(), to_json(cx, &value, field.as_deref().or(expected))?);
    }
    Ok(Json::Object(members))
}
