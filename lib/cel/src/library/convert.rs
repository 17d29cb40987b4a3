//! Conversions between types.

use skiff_proto::go_duration;
use time::format_description::well_known::Rfc3339;

use super::Cost::Scan;
use super::operators::{int, uint};
use super::{Function, UNIT, times};
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::syntax::format_float;
use crate::syntax::time::parse_rfc3339;
use crate::value::{Opaque, Value};

pub(super) const FUNCTIONS: &[Function] = &[
    ("dyn(A) -> dyn", UNIT, same),
    ("type(A) -> type<A>", UNIT, |_, a| Ok(Value::Type(a[0].type_name().into()))),
    ("bool(bool) -> bool", UNIT, same),
    ("bool(string) -> bool", UNIT, |_, a| match a[0].as_str()? {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true.into()),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false.into()),
        _ => Err(invalid("bool")),
    }),
    ("bytes(bytes) -> bytes", UNIT, same),
    ("bytes(string) -> bytes", Scan(1), |cx, a| cx.bytes(a[0].as_str()?.as_bytes())),
    ("int(T) -> int for int uint double string timestamp duration", UNIT, to_int),
    ("uint(T) -> uint for int uint double string", UNIT, to_uint),
    ("double(T) -> double for int uint double string", UNIT, to_double),
    ("string(string) -> string", UNIT, same),
    ("string(bytes) -> string", Scan(1), to_string),
    ("string(T) -> string for bool int uint double timestamp duration IP CIDR", UNIT, to_string),
    ("duration(duration) -> duration", UNIT, same),
    ("duration(string) -> duration", UNIT, |_, a| {
        let nanos = go_duration::parse_nanos(a[0].as_str()?);
        nanos.map(Value::Duration).ok_or_else(|| invalid("google.protobuf.Duration"))
    }),
    ("timestamp(timestamp) -> timestamp", UNIT, same),
    ("timestamp(int) -> timestamp", UNIT, |_, a| {
        times::timestamp(time::OffsetDateTime::from_unix_timestamp(a[0].as_int()?).ok())
    }),
    ("timestamp(string) -> timestamp", UNIT, |_, a| {
        let at =
            parse_rfc3339(a[0].as_str()?).ok_or_else(|| invalid("google.protobuf.Timestamp"))?;
        times::timestamp(Some(at))
    }),
];

fn same<'a>(_: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    Ok(args[0].clone())
}

fn invalid(type_name: &str) -> EvalError {
    EvalError::new(format!("type conversion error from 'string' to '{type_name}'"))
}

fn to_int<'a>(_: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    int(match &args[0] {
        Value::Int(value) | Value::Duration(value) => Some(*value),
        Value::Uint(value) => i64::try_from(*value).ok(),
        Value::Double(value) => (value.abs() < i64::MAX as f64).then_some(*value as i64),
        Value::Timestamp(at) => Some(at.unix_timestamp()),
        text => Some(text.as_str()?.parse().map_err(|_| invalid("int"))?),
    })
}

fn to_uint<'a>(_: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    uint(match &args[0] {
        Value::Uint(value) => Some(*value),
        Value::Int(value) => u64::try_from(*value).ok(),
        Value::Double(value) => (0.0..u64::MAX as f64).contains(value).then_some(*value as u64),
        text => {
            let digits = Some(text.as_str()?).filter(|text| !text.starts_with('+'));
            Some(digits.and_then(|digits| digits.parse().ok()).ok_or_else(|| invalid("uint"))?)
        }
    })
}

fn to_double<'a>(_: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    Ok(Value::Double(match &args[0] {
        Value::Double(value) => *value,
        Value::Int(value) => *value as f64,
        Value::Uint(value) => *value as f64,
        text => {
            let text = text.as_str()?;
            let fits = |value: &f64| value.is_finite() || !text.contains(char::is_numeric);
            text.parse().ok().filter(fits).ok_or_else(|| invalid("double"))?
        }
    }))
}

fn to_string<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    cx.string(&to_text(&args[0])?)
}

/// What `string(value)` returns.
pub(crate) fn to_text(value: &Value<'_>) -> Result<String> {
    Ok(match value {
        Value::String(_) | Value::Bool(_) | Value::Int(_) | Value::Uint(_) => value.to_string(),
        Value::Double(value) => format_float(*value),
        Value::Bytes(bytes) => String::from_utf8(bytes.to_vec())
            .map_err(|_| EvalError::new("invalid UTF-8 in bytes, cannot convert to string"))?,
        Value::Duration(nanos) => {
            format!("{}s", (nanos / 1_000_000_000) as f64 + (nanos % 1_000_000_000) as f64 / 1e9)
        }
        Value::Timestamp(at) => at.format(&Rfc3339).map_err(|_| times::overflow())?,
        other => match other.as_opaque()? {
            Opaque::Ip(address) => address.to_string(),
            Opaque::Cidr(network) => network.to_string(),
            _ => return Err(EvalError::no_overload()),
        },
    })
}
