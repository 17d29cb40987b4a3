//! Operators, `size` and the functions of optionals.

use std::cmp::Ordering;

use super::Cost::{self, ItemsOfSecond, ScanBoth, ScanShorter};
use super::{Function, UNIT, lists, quantity, times};
use crate::ast::Selection;
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::value::Value::{self, Bytes, Double, Duration, Int, Timestamp, Uint};
use crate::value::{concatenate, equal, order};

pub(super) const FUNCTIONS: &[Function] = &[
    ("_==_(A, A) -> bool", ScanShorter, |cx, a| {
        if quantity::is_compared_to_sum(a) {
            return Err(EvalError::no_overload());
        }
        Ok(equal(cx, &a[0], &a[1])?.into())
    }),
    ("_!=_(A, A) -> bool", ScanShorter, |cx, a| {
        Ok((quantity::is_compared_to_sum(a) || !equal(cx, &a[0], &a[1])?).into())
    }),
    ("!_(bool) -> bool", UNIT, |_, a| Ok((!a[0].as_bool()?).into())),
    ("-_(T) -> T for double int", UNIT, negate),
    ("_<_(T, T) -> bool for ordered", ScanShorter, less),
    ("_<_(int, T) -> bool for uint double", UNIT, less),
    ("_<_(uint, T) -> bool for int double", UNIT, less),
    ("_<_(double, T) -> bool for int uint", UNIT, less),
    ("_<=_(T, T) -> bool for ordered", ScanShorter, at_most),
    ("_<=_(int, T) -> bool for uint double", UNIT, at_most),
    ("_<=_(uint, T) -> bool for int double", UNIT, at_most),
    ("_<=_(double, T) -> bool for int uint", UNIT, at_most),
    ("_>_(T, T) -> bool for ordered", ScanShorter, greater),
    ("_>_(int, T) -> bool for uint double", UNIT, greater),
    ("_>_(uint, T) -> bool for int double", UNIT, greater),
    ("_>_(double, T) -> bool for int uint", UNIT, greater),
    ("_>=_(T, T) -> bool for ordered", ScanShorter, at_least),
    ("_>=_(int, T) -> bool for uint double", UNIT, at_least),
    ("_>=_(uint, T) -> bool for int double", UNIT, at_least),
    ("_>=_(double, T) -> bool for int uint", UNIT, at_least),
    ("_+_(T, T) -> T for bytes string", ScanBoth, add),
    ("_+_(T, T) -> T for double duration int uint list<A>", UNIT, add),
    ("_+_(timestamp, duration) -> timestamp", UNIT, add),
    ("_+_(duration, timestamp) -> timestamp", UNIT, add),
    ("_-_(T, T) -> T for double duration int uint", UNIT, subtract),
    ("_-_(timestamp, duration) -> timestamp", UNIT, subtract),
    ("_-_(timestamp, timestamp) -> duration", UNIT, subtract),
    ("_*_(T, T) -> T for double int uint", UNIT, multiply),
    ("_/_(T, T) -> T for double int uint", UNIT, divide),
    ("_%_(T, T) -> T for int uint", UNIT, remainder),
    ("@in(A, list<A>) -> bool", ItemsOfSecond, is_in),
    ("@in(A, map<A,B>) -> bool", UNIT, is_in),
    ("_[_](list<A>, int) -> A", UNIT, index),
    ("_[_](map<A,B>, A) -> B", UNIT, index),
    ("_[_](optional<list<A>>, int) -> optional<A>", UNIT, index),
    ("_[_](optional<map<A,B>>, A) -> optional<B>", UNIT, index),
    ("_[?_](T, int) -> optional<A> for list<A> optional<list<A>>", UNIT, optional_index),
    ("_[?_](T, A) -> optional<B> for map<A,B> optional<map<A,B>>", UNIT, optional_index),
    ("size(T) -> int for string bytes list<A> map<A,B>", UNIT, size),
    ("T.size() -> int for string bytes list<A> map<A,B>", UNIT, size),
    ("optional.none() -> optional<A>", UNIT, |_, _| Ok(Value::Optional(None))),
    ("optional.of(A) -> optional<A>", UNIT, |_, a| Value::optional(Some(a[0].clone()))),
    ("optional.ofNonZeroValue(A) -> optional<A>", UNIT, |_, a| {
        Value::optional(Some(a[0].clone()).filter(|value| !is_zero(value)))
    }),
    ("optional<A>.hasValue() -> bool", UNIT, |_, a| Ok(a[0].as_optional()?.is_some().into())),
    ("optional<A>.value() -> A", UNIT, |_, a| {
        a[0].as_optional()?.cloned().ok_or_else(|| EvalError::new("optional.none() dereference"))
    }),
    ("_?_:_(bool, A, A) -> A", Cost::Fixed(0), lazy),
    ("optional<A>.or(optional<A>) -> optional<A>", UNIT, lazy),
    ("optional<A>.orValue(A) -> A", UNIT, lazy),
];

/// The checker replaces these calls with nodes that evaluate arguments only as needed.
fn lazy<'a>(_: &mut Context, _: &[Value<'a>]) -> Result<Value<'a>> {
    Err(EvalError::no_overload())
}

fn compare<'a>(
    cx: &mut Context,
    a: &[Value<'a>],
    holds: fn(Ordering) -> bool,
) -> Result<Value<'a>> {
    cx.scan(a[0].size().min(a[1].size()))?;
    Ok(holds(order(&a[0], &a[1])?).into())
}

fn less<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    compare(cx, args, Ordering::is_lt)
}

fn at_most<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    compare(cx, args, Ordering::is_le)
}

fn greater<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    compare(cx, args, Ordering::is_gt)
}

fn at_least<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    compare(cx, args, Ordering::is_ge)
}

pub(super) fn int(result: Option<i64>) -> Result<Value<'static>> {
    result.map(Int).ok_or_else(|| EvalError::new("integer overflow"))
}

pub(super) fn uint(result: Option<u64>) -> Result<Value<'static>> {
    result.map(Uint).ok_or_else(|| EvalError::new("unsigned integer overflow"))
}

fn duration(nanos: Option<i64>) -> Result<Value<'static>> {
    Ok(Duration(int(nanos)?.as_int()?))
}

fn negate<'a>(_: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    match args {
        [Int(a)] => int(a.checked_neg()),
        [Double(a)] => Ok(Double(-a)),
        [Duration(a)] => duration(a.checked_neg()),
        _ => Err(EvalError::no_overload()),
    }
}

pub(super) fn add<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    match args {
        [Int(a), Int(b)] => int(a.checked_add(*b)),
        [Uint(a), Uint(b)] => uint(a.checked_add(*b)),
        [Double(a), Double(b)] => Ok(Double(a + b)),
        [Duration(a), Duration(b)] => duration(a.checked_add(*b)),
        [Timestamp(at), Duration(by)] | [Duration(by), Timestamp(at)] => {
            times::timestamp(at.checked_add(time::Duration::nanoseconds(*by)))
        }
        [Value::String(a), Value::String(b)] => cx.string(&[&**a, &**b].concat()),
        [Bytes(a), Bytes(b)] => cx.bytes(&[&**a, &**b].concat()),
        [Value::List(a), Value::List(b)] => concatenate(cx, a, b),
        _ => Err(EvalError::no_overload()),
    }
}

fn subtract<'a>(_: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    match args {
        [Int(a), Int(b)] => int(a.checked_sub(*b)),
        [Uint(a), Uint(b)] => uint(a.checked_sub(*b)),
        [Double(a), Double(b)] => Ok(Double(a - b)),
        [Duration(a), Duration(b)] => duration(a.checked_sub(*b)),
        [Timestamp(at), Duration(by)] => {
            times::timestamp(at.checked_sub(time::Duration::nanoseconds(*by)))
        }
        [Timestamp(a), Timestamp(b)] => duration((*a - *b).whole_nanoseconds().try_into().ok()),
        _ => Err(EvalError::no_overload()),
    }
}

fn multiply<'a>(_: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    match args {
        [Int(a), Int(b)] => int(a.checked_mul(*b)),
        [Uint(a), Uint(b)] => uint(a.checked_mul(*b)),
        [Double(a), Double(b)] => Ok(Double(a * b)),
        _ => Err(EvalError::no_overload()),
    }
}

fn divide<'a>(_: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    match args {
        [Int(_), Int(0)] | [Uint(_), Uint(0)] => Err(EvalError::new("division by zero")),
        [Int(a), Int(b)] => int(a.checked_div(*b)),
        [Uint(a), Uint(b)] => Ok(Uint(a / b)),
        [Double(a), Double(b)] => Ok(Double(a / b)),
        _ => Err(EvalError::no_overload()),
    }
}

fn remainder<'a>(_: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    match args {
        [Int(_), Int(0)] | [Uint(_), Uint(0)] => Err(EvalError::new("modulus by zero")),
        [Int(a), Int(b)] => int(a.checked_rem(*b)),
        [Uint(a), Uint(b)] => Ok(Uint(a % b)),
        _ => Err(EvalError::no_overload()),
    }
}

fn is_in<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    match &args[1] {
        Value::Map(map) => Ok(map.get(cx, &args[0])?.is_some().into()),
        list => Ok(lists::contains(cx, list.as_list()?, &args[0])?.into()),
    }
}

fn index<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    select(cx, &args[0], &args[1], Selection::Value)
}

fn optional_index<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    select(cx, &args[0], &args[1], Selection::Optional)
}

/// Checks that a value of this type can be a key or an index.
pub(crate) fn check_key(key: &Value<'_>) -> Result<()> {
    match key {
        Value::String(_) | Value::Bool(_) | Int(_) | Uint(_) | Double(_) => Ok(()),
        _ => Err(EvalError::new(format!("invalid qualifier type: {}", key.go_type_name()))),
    }
}

/// A field, or an item by its key or index. Below an optional, everything is optional.
pub(crate) fn select<'a>(
    cx: &mut Context,
    operand: &Value<'a>,
    key: &Value<'_>,
    selection: Selection,
) -> Result<Value<'a>> {
    check_key(key)?;
    let (container, is_optional) = match operand {
        Value::Optional(value) => (value.as_deref(), true),
        other => (Some(other), selection == Selection::Optional),
    };
    let found = match container {
        Some(Value::Map(map)) => map.get(cx, key)?.or_else(|| map.default_value()),
        Some(Value::List(list)) => {
            let index = usize::try_from(list_index(key)?).ok().filter(|index| *index < list.len());
            index.map(|index| list.get(cx, index)).transpose()?
        }
        _ => None,
    };
    match (found, operand) {
        (found, _) if selection == Selection::Presence => Ok(found.is_some().into()),
        (found, _) if is_optional => Value::optional(found),
        (Some(value), _) => Ok(value),
        (None, Value::List(_)) => Err(EvalError::new(format!("index out of bounds: {key}"))),
        (None, _) => Err(EvalError::new(format!("no such key: {key}"))),
    }
}

fn list_index(key: &Value<'_>) -> Result<i64> {
    match key {
        Int(index) => Ok(*index),
        Uint(index) if i64::try_from(*index).is_ok() => Ok(*index as i64),
        Double(index) if *index as i64 as f64 == *index => Ok(*index as i64),
        Uint(_) | Double(_) => {
            Err(EvalError::new(format!("unsupported index value {key} in list")))
        }
        _ => Err(EvalError::new(format!("unsupported index type '{}' in list", key.type_name()))),
    }
}

fn size<'a>(_: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    Ok(Int(match &args[0] {
        Value::String(text) => text.chars().count(),
        other => other.size(),
    } as i64))
}

fn is_zero(value: &Value<'_>) -> bool {
    match value {
        Value::Null | Value::Bool(false) | Int(0) | Uint(0) | Duration(0) | Double(0.0) => true,
        Value::String(_) | Bytes(_) | Value::List(_) | Value::Map(_) => value.size() == 0,
        Timestamp(at) => at.unix_timestamp() == times::FIRST_SECOND && at.nanosecond() == 0,
        _ => false,
    }
}
