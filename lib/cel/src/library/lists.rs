//! Functions of lists and sets.

use std::cmp::Ordering;

use super::Cost::{Items, Pairs, Square};
use super::{Function, UNIT, operators};
use crate::context::Context;
use crate::error::{EvalError, Result};
use crate::value::{List, Value, equal, order};

pub(super) const FUNCTIONS: &[Function] = &[
    ("list<T>.isSorted() -> bool for ordered", Items, is_sorted),
    ("list<T>.min() -> T for ordered", Items, |cx, a| extreme(cx, &a[0], "min", Ordering::Less)),
    ("list<T>.max() -> T for ordered", Items, |cx, a| extreme(cx, &a[0], "max", Ordering::Greater)),
    ("list<int>.sum() -> int", Items, |cx, a| sum(cx, &a[0], Value::Int(0))),
    ("list<uint>.sum() -> uint", Items, |cx, a| sum(cx, &a[0], Value::Uint(0))),
    ("list<double>.sum() -> double", Items, |cx, a| sum(cx, &a[0], Value::Double(0.0))),
    ("list<duration>.sum() -> duration", Items, |cx, a| sum(cx, &a[0], Value::Duration(0))),
    ("list<A>.indexOf(A) -> int", Items, |cx, a| index_of(cx, a, 0..a[0].size())),
    ("list<A>.lastIndexOf(A) -> int", Items, |cx, a| index_of(cx, a, (0..a[0].size()).rev())),
    ("list<A>.first() -> optional<A>", UNIT, |cx, a| item(cx, &a[0], (0..a[0].size()).next())),
    ("list<A>.last() -> optional<A>", UNIT, |cx, a| item(cx, &a[0], a[0].size().checked_sub(1))),
    ("list<optional<A>>.unwrapOpt() -> list<A>", UNIT, present),
    ("optional.unwrap(list<optional<A>>) -> list<A>", UNIT, present),
    ("list<A>.slice(int, int) -> list<A>", UNIT, slice),
    ("list<list<A>>.flatten() -> list<A>", Items, flatten),
    ("list<dyn>.flatten(int) -> list<dyn>", UNIT, flatten),
    ("list<A>.reverse() -> list<A>", Items, |cx, a| {
        Value::list(a[0].as_list()?.to_vec(cx)?.into_iter().rev().collect())
    }),
    ("list<A>.distinct() -> list<A>", Square, distinct),
    ("list<T>.sort() -> list<T> for ordered", Square, |cx, a| {
        let items = a[0].as_list()?.to_vec(cx)?;
        sort_by(cx, items.clone(), &items)
    }),
    ("lists.range(int) -> list<int>", UNIT, |cx, a| {
        let length = a[0].as_int()?.max(0);
        cx.cost(length.unsigned_abs())?;
        Value::list((0..length).map(Value::Int).collect())
    }),
    ("sets.contains(list<A>, list<A>) -> bool", Pairs(1), |cx, a| {
        Ok((!any_item(cx, &a[1], &a[0], false)?).into())
    }),
    ("sets.equivalent(list<A>, list<A>) -> bool", Pairs(2), |cx, a| {
        Ok((!any_item(cx, &a[1], &a[0], false)? && !any_item(cx, &a[0], &a[1], false)?).into())
    }),
    ("sets.intersects(list<A>, list<A>) -> bool", Pairs(1), |cx, a| {
        Ok(any_item(cx, &a[0], &a[1], true)?.into())
    }),
];

fn position<'a>(
    cx: &mut Context,
    list: &List<'a>,
    wanted: &Value<'a>,
    indexes: impl Iterator<Item = usize>,
) -> Result<Option<usize>> {
    for index in indexes {
        let item = list.get(cx, index)?;
        if equal(cx, &item, wanted)? {
            return Ok(Some(index));
        }
    }
    Ok(None)
}

pub(super) fn contains<'a>(cx: &mut Context, list: &List<'a>, wanted: &Value<'a>) -> Result<bool> {
    Ok(position(cx, list, wanted, 0..list.len())?.is_some())
}

fn index_of<'a>(
    cx: &mut Context,
    args: &[Value<'a>],
    indexes: impl Iterator<Item = usize>,
) -> Result<Value<'a>> {
    let found = position(cx, args[0].as_list()?, &args[1], indexes)?;
    Ok(Value::Int(found.map_or(-1, |index| index as i64)))
}

/// Whether any of `items` is in `list`, or if `is_in` is false, missing from it.
fn any_item<'a>(
    cx: &mut Context,
    items: &Value<'a>,
    list: &Value<'a>,
    is_in: bool,
) -> Result<bool> {
    for index in 0..items.size() {
        let item = items.as_list()?.get(cx, index)?;
        if contains(cx, list.as_list()?, &item)? == is_in {
            return Ok(true);
        }
    }
    Ok(false)
}

fn item<'a>(cx: &mut Context, list: &Value<'a>, index: Option<usize>) -> Result<Value<'a>> {
    let list = list.as_list()?;
    Value::optional(index.map(|index| list.get(cx, index)).transpose()?)
}

fn present<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let mut values = Vec::new();
    for item in args[0].as_list()?.to_vec(cx)? {
        values.extend(item.as_optional()?.cloned());
    }
    Value::list(values)
}

/// The items of a list, after accounting for comparing each of them once. Each has a type with an
/// order, but a pair may still have none, such as 1 and NaN. Callers skip such pairs.
fn comparable_items<'a>(cx: &mut Context, list: &Value<'a>) -> Result<Vec<Value<'a>>> {
    let items = list.as_list()?.to_vec(cx)?;
    cx.scan(items.iter().map(Value::size).sum())?;
    for item in items.iter().filter(|item| !matches!(item, Value::Double(_))) {
        order(item, item)?;
    }
    Ok(items)
}

fn is_sorted<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    for pair in comparable_items(cx, &args[0])?.windows(2) {
        if order(&pair[0], &pair[1]).is_ok_and(Ordering::is_gt) {
            return Ok(false.into());
        }
    }
    Ok(true.into())
}

fn extreme<'a>(
    cx: &mut Context,
    list: &Value<'a>,
    name: &str,
    wins: Ordering,
) -> Result<Value<'a>> {
    let mut items = comparable_items(cx, list)?.into_iter();
    let first =
        items.next().ok_or_else(|| EvalError::new(format!("{name} called on empty list")))?;
    Ok(items.fold(first, |best, next| if order(&next, &best) == Ok(wins) { next } else { best }))
}

fn sum<'a>(cx: &mut Context, list: &Value<'a>, zero: Value<'a>) -> Result<Value<'a>> {
    let items = list.as_list()?.to_vec(cx)?;
    items.into_iter().try_fold(zero, |total, item| operators::add(cx, &[total, item]))
}

fn slice<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let (list, start, end) = (args[0].as_list()?, args[1].as_int()?, args[2].as_int()?);
    let problem = if start < 0 || end < 0 {
        "negative indexes not supported".to_owned()
    } else if start > end {
        "start index must be less than or equal to end index".to_owned()
    } else if end > list.len() as i64 {
        format!("list is length {}", list.len())
    } else {
        cx.cost(start.abs_diff(end))?;
        let items = (start as usize..end as usize).map(|index| list.get(cx, index));
        return Value::list(items.collect::<Result<_>>()?);
    };
    Err(EvalError::new(format!("cannot slice({start}, {end}), {problem}")))
}

fn flatten<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    fn add<'a>(
        cx: &mut Context,
        list: &List<'a>,
        levels: i64,
        to: &mut Vec<Value<'a>>,
    ) -> Result<()> {
        for item in list.to_vec(cx)? {
            match item {
                Value::List(inner) if levels > 0 => add(cx, &inner, levels - 1, to)?,
                other => to.push(other),
            }
        }
        Ok(())
    }
    let (levels, mut items) = (args.get(1).map_or(Ok(1), Value::as_int)?, Vec::new());
    if levels < 0 {
        return Err(EvalError::new("level must be non-negative"));
    }
    add(cx, args[0].as_list()?, levels, &mut items)?;
    Value::list(items)
}

fn distinct<'a>(cx: &mut Context, args: &[Value<'a>]) -> Result<Value<'a>> {
    let (list, mut items) = (args[0].as_list()?, Vec::new());
    for (index, item) in list.to_vec(cx)?.into_iter().enumerate() {
        if position(cx, list, &item, 0..index)?.is_none() {
            items.push(item);
        }
    }
    Value::list(items)
}

/// Sorts `items` by the `keys` at the same positions. Equal ones keep their order.
pub(crate) fn sort_by<'a>(
    cx: &mut Context,
    items: Vec<Value<'a>>,
    keys: &[Value<'a>],
) -> Result<Value<'a>> {
    for key in keys {
        if key.type_name() != keys[0].type_name() {
            return Err(EvalError::new("list elements must have the same type"));
        }
        order(key, key).map_err(|_| EvalError::new("list elements must be comparable"))?;
        cx.work((1 + key.size() / 32) * keys.len().ilog2() as usize)?;
    }
    let mut pairs: Vec<_> = keys.iter().zip(items).collect();
    pairs.sort_by(|(a, _), (b, _)| order(a, b).unwrap_or(Ordering::Equal));
    Value::list(pairs.into_iter().map(|(_, item)| item).collect())
}
