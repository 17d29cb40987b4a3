//! Lists in which a merge key does not tell the elements apart: a Service with 53/UDP and
//! 53/TCP (upstream's merge key is `port`), a variable that stands twice. A strategic merge
//! patch of their elements would change the first of a kind for the other, so the list that
//! shall be is worked out here and sent whole, with `$patch: replace`.
//!
//! Elements are told apart by the keys of the list as a map (`port` and `protocol`), absent
//! ones at their default, and where those are the same, too, by how many went before.

use serde_json::Value;

use super::{Lists, Object, Rules, Sides, objects};
use crate::field_table::{Field, FieldDefault, ListType, Scalar, Shape};
use crate::strategic_merge::{self, same};

/// Whether elements must be found otherwise than by their merge key.
pub(super) fn stand_in(lists: Lists<'_>, field: &'static Field) -> bool {
    let key = field.merge_key;
    let unclear = |list: &[Value]| {
        list.iter().enumerate().any(|(at, element)| match element.get(key) {
            None => true,
            Some(value) => {
                list[..at].iter().filter_map(|e| e.get(key)).any(|other| same(other, value))
            }
        })
    };
    unclear(lists.wanted) || unclear(lists.live) || unclear(lists.last)
}

/// The list as it shall be: what is wanted, each element merged into its live one, then those
/// of others.
pub(super) fn resolve(lists: Lists<'_>, field: &'static Field) -> Vec<Value> {
    let (last, wanted, live) =
        (named(lists.last, field), named(lists.wanted, field), named(lists.live, field));
    let at = |list: &[Named<'_>], element: &Named<'_>| -> Option<usize> {
        list.iter().position(|other| other.nth == element.nth && other.keys == element.keys)
    };
    let mut result = Vec::new();
    for element in &wanted {
        let before = at(&last, element).and_then(|n| last[n].value.as_object());
        let now = at(&live, element).and_then(|n| live[n].value.as_object());
        result.extend(merged(before, element.value, now, field));
    }
    let ours =
        |element: &&Named<'_>| last.iter().chain(&wanted).any(|other| other.keys == element.keys);
    let others = live.iter().filter(|element| !ours(element));
    result.extend(others.map(|element| element.value.clone()));
    result
}

struct Named<'a> {
    keys: Vec<Value>,
    /// How many elements with these keys stand before it.
    nth: usize,
    value: &'a Value,
}

fn named<'a>(list: &'a [Value], field: &'static Field) -> Vec<Named<'a>> {
    let mut named: Vec<Named<'a>> = Vec::with_capacity(list.len());
    for value in list {
        let keys = keys(value, field);
        let nth = named.iter().filter(|other| other.keys == keys).count();
        named.push(Named { keys, nth, value });
    }
    named
}

fn keys(element: &Value, field: &'static Field) -> Vec<Value> {
    let table = Rules::below(Some(field)).table;
    let default = |key: &str| match table.and_then(|t| t.get(key)) {
        Some(Field { default: FieldDefault::Text(text), .. }) => Value::from(*text),
        Some(Field { default: FieldDefault::Int(number), .. }) => Value::from(*number),
        // The server writes the zero of what must be there and drops that of what need not.
        Some(Field { shape: Shape::One(Scalar::Int32 | Scalar::Int64), .. }) => Value::from(0),
        Some(Field { shape: Shape::One(Scalar::String), .. }) => Value::from(""),
        _ => Value::Null,
    };
    let key = |key: &&str| element.get(key).cloned().unwrap_or_else(|| default(key));
    match field.list {
        ListType::Map(names) => names.iter().map(key).collect(),
        _ => vec![key(&field.merge_key)],
    }
}

fn merged(
    last: Option<&Object>,
    wanted: &Value,
    live: Option<&Object>,
    field: &'static Field,
) -> Option<Value> {
    if let (Value::Object(wanted), Some(live)) = (wanted, live) {
        let rules = Rules::below(Some(field));
        let patch = objects(Sides { last, wanted, live: Some(live) }, rules);
        let mut result = live.clone();
        if strategic_merge::merge_object(&mut result, &patch, rules.table).is_ok() {
            return Some(Value::Object(result));
        }
    }
    strategic_merge::without_directives(wanted)
}
