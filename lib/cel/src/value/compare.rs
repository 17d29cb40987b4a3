//! Equality and order, and the operations on lists that depend on their kind.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::{Key, List, Map, Opaque, Value};
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::escape::escape;
use crate::types::ListKind;

/// Orders two scalars of one type, or two numbers.
pub(crate) fn order(left: &Value<'_>, right: &Value<'_>) -> Result<Ordering> {
    use Value::{Bool, Bytes, Double, Duration, Int, String, Timestamp, Uint};
    let floats = |a: f64, b: f64| {
        a.partial_cmp(&b).ok_or_else(|| EvalError::new("NaN values cannot be ordered"))
    };
    match (left, right) {
        (Int(a), Int(b)) | (Duration(a), Duration(b)) => Ok(a.cmp(b)),
        (String(a), String(b)) => Ok(str::cmp(a, b)),
        (Uint(a), Uint(b)) => Ok(a.cmp(b)),
        (Bool(a), Bool(b)) => Ok(a.cmp(b)),
        (Bytes(a), Bytes(b)) => Ok(a.cmp(b)),
        (Timestamp(a), Timestamp(b)) => Ok(a.cmp(b)),
        (Int(a), Uint(b)) => Ok(i128::from(*a).cmp(&i128::from(*b))),
        (Double(a), Double(b)) => floats(*a, *b),
        (Int(a), Double(b)) => floats(*a as f64, *b),
        (Uint(a), Double(b)) => floats(*a as f64, *b),
        (Uint(_) | Double(_), Int(_) | Uint(_)) => order(right, left).map(Ordering::reverse),
        _ => Err(EvalError::no_overload()),
    }
}

pub(crate) fn equal<'a>(cx: &mut Context, left: &Value<'a>, right: &Value<'a>) -> Result<bool> {
    cx.work(1)?;
    match (left, right) {
        (Value::String(_), Value::String(_)) | (Value::Bytes(_), Value::Bytes(_)) => {
            if left.size() != right.size() {
                return Ok(false);
            }
            cx.scan(left.size())?;
            Ok(order(left, right)?.is_eq())
        }
        (Value::Null, Value::Null) | (Value::Optional(None), Value::Optional(None)) => Ok(true),
        (Value::Optional(Some(a)), Value::Optional(Some(b))) => equal(cx, a, b),
        (Value::List(a), Value::List(b)) => equal_lists(cx, a, b),
        (Value::Map(a), Value::Map(b)) => equal_maps(cx, a, b),
        (Value::Type(a), Value::Type(b)) => Ok(a == b),
        (Value::Opaque(a), Value::Opaque(b)) => cx.scan(a.bytes()).map(|()| a == b),
        _ => Ok(order(left, right).is_ok_and(Ordering::is_eq)),
    }
}

impl Opaque {
    /// Roughly the size of the text in it.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Url(url) => url.bytes(),
            Self::Version(version) => version.pre.len(),
            Self::Authz(step) => step.bytes(),
            _ => 0,
        }
    }
}

fn equal_maps<'a>(cx: &mut Context, left: &Map<'a>, right: &Map<'a>) -> Result<bool> {
    if left.len() != right.len() || left.object_name() != right.object_name() {
        return Ok(false);
    }
    for (a, b) in left.members(cx)?.iter().zip(&right.members(cx)?) {
        if !equal(cx, &a.0, &b.0)? || !equal(cx, &a.1, &b.1)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The order of the items counts only if the left list is atomic.
fn equal_lists<'a>(cx: &mut Context, left: &List<'a>, right: &List<'a>) -> Result<bool> {
    if left.len() != right.len() {
        return Ok(false);
    }
    if *left.kind() != ListKind::Atomic {
        return Index::new(cx, left)?.contains_all(cx, right);
    }
    for index in 0..left.len() {
        let (a, b) = (left.get(cx, index)?, right.get(cx, index)?);
        if !equal(cx, &a, &b)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// `left + right`: a union for a set, and a merge by key for a list of kind map.
pub(crate) fn concatenate<'a>(
    cx: &mut Context,
    left: &List<'a>,
    right: &List<'a>,
) -> Result<Value<'a>> {
    if *left.kind() == ListKind::Atomic {
        let mut items = left.to_vec(cx)?;
        items.append(&mut right.to_vec(cx)?);
        return Value::list(items);
    }
    let mut index = Index::new(cx, left)?;
    for item in right.to_vec(cx)? {
        match index.find(cx, &item)? {
            Some(position) => index.items[position] = item,
            None => index.push(cx, item)?,
        }
    }
    Value::list_of_kind(index.items, index.kind)
}

/// The items of a list of kind set or map, found by their identity.
struct Index<'a> {
    kind: ListKind,
    items: Vec<Value<'a>>,
    /// The items of a set that are not scalars all have the same key.
    positions: BTreeMap<Vec<Option<Key<'a>>>, Vec<usize>>,
}

impl<'a> Index<'a> {
    fn new(cx: &mut Context, list: &List<'a>) -> Result<Self> {
        let kind = list.kind().clone();
        let mut index = Self { kind, items: Vec::new(), positions: BTreeMap::new() };
        for item in list.to_vec(cx)? {
            index.push(cx, item)?;
        }
        Ok(index)
    }

    fn key(&self, cx: &mut Context, item: &Value<'a>) -> Result<Vec<Option<Key<'a>>>> {
        let (ListKind::Map(names), Value::Map(fields)) = (&self.kind, item) else {
            return Ok(vec![Key::new(cx, item.clone()).ok()]);
        };
        let mut key = Vec::new();
        for name in names.iter() {
            let field = fields.get(cx, &Value::borrowed(&escape(name)))?;
            key.push(Key::new(cx, field.unwrap_or(Value::Null)).ok());
        }
        Ok(key)
    }

    fn push(&mut self, cx: &mut Context, item: Value<'a>) -> Result<()> {
        let key = self.key(cx, &item)?;
        self.positions.entry(key).or_default().push(self.items.len());
        self.items.push(item);
        Ok(())
    }

    fn find(&self, cx: &mut Context, item: &Value<'a>) -> Result<Option<usize>> {
        let key = self.key(cx, item)?;
        cx.work(1)?;
        for position in self.positions.get(&key).into_iter().flatten() {
            if self.kind != ListKind::Set || equal(cx, &self.items[*position], item)? {
                return Ok(Some(*position));
            }
        }
        Ok(None)
    }

    fn contains_all(&self, cx: &mut Context, list: &List<'a>) -> Result<bool> {
        for item in list.to_vec(cx)? {
            match self.find(cx, &item)? {
                Some(_) if self.kind == ListKind::Set => {}
                Some(position) if equal(cx, &self.items[position], &item)? => {}
                _ => return Ok(false),
            }
        }
        Ok(true)
    }
}
