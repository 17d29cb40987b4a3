//! What a change of an object did to its fields.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use super::schema::{Form, Schema};
use super::set::{Element, FieldSet};

/// No field is in both of the sets, but an element of a list that came to stand there twice, or
/// does so no more.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// What came, and what has another value.
    pub written: FieldSet,
    pub removed: FieldSet,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mark {
    Written,
    Removed,
}

/// How `new` differs from `old`. Their `managedFields` are left out.
pub fn compare(schema: Schema<'_>, old: &Value, new: &Value) -> Changes {
    let mut changes = Changes::default();
    place(&mut changes, schema, Some(old), Some(new));
    changes
}

impl Changes {
    /// Without the fields of `set` and all below them.
    pub fn without(self, set: &FieldSet) -> Self {
        Self { written: self.written.without(set), removed: self.removed.without(set) }
    }

    fn put(&mut self, element: &Element, mark: Option<Mark>, below: Changes) {
        let add = |set: &mut FieldSet, own: Mark, below: FieldSet| {
            if mark == Some(own) || !below.is_empty() {
                set.add(element.clone(), mark == Some(own), below);
            }
        };
        add(&mut self.written, Mark::Written, below.written);
        add(&mut self.removed, Mark::Removed, below.removed);
    }
}

/// What became of a place itself; what became of all below it comes into `changes`.
fn place(
    changes: &mut Changes,
    schema: Schema<'_>,
    old: Option<&Value>,
    new: Option<&Value>,
) -> Option<Mark> {
    if old == new {
        return None;
    }
    let before = old.map(|value| schema.form(value));
    // A value of another form goes, and one comes.
    let after = new.map(|value| schema.form(value)).filter(|after| Some(*after) != before);
    let mut mark = match (old, new) {
        (None, _) => Some(Mark::Written),
        (_, None) => Some(Mark::Removed),
        _ => None,
    };
    for form in before.into_iter().chain(after) {
        if form == Form::Leaf || (is_empty(old) && is_empty(new)) {
            mark = mark.or(Some(Mark::Written));
        } else if form == Form::Map {
            fields(changes, schema, old, new);
        } else {
            elements(changes, schema, old, new);
        }
    }
    mark
}

/// Null and what has no fields or elements: as a whole, so that they stay apart.
pub fn is_empty(value: Option<&Value>) -> bool {
    match value {
        None | Some(Value::Null) => true,
        Some(Value::Object(map)) => map.is_empty(),
        Some(Value::Array(list)) => list.is_empty(),
        Some(_) => false,
    }
}

fn fields(changes: &mut Changes, schema: Schema<'_>, old: Option<&Value>, new: Option<&Value>) {
    let (before, after) = (old.and_then(Value::as_object), new.and_then(Value::as_object));
    let is_new = |name: &&String| before.is_none_or(|before| !before.contains_key(*name));
    let known = before.into_iter().flat_map(Map::keys);
    let fresh = after.into_iter().flat_map(Map::keys).filter(is_new);
    for name in known.chain(fresh) {
        if name == "managedFields" && schema.is_metadata() {
            continue;
        }
        let inner = schema.below(name);
        let mut below = Changes::default();
        let mark = place(&mut below, inner, side(old, name, inner), side(new, name, inner));
        if mark.is_some() || below != Changes::default() {
            changes.put(&Element::field(name), mark, below);
        }
    }
}

/// A field on one side of a comparison.
fn side<'v>(object: Option<&'v Value>, name: &str, schema: Schema<'_>) -> Option<&'v Value> {
    object?.get(name).or_else(|| schema.standing())
}

fn elements(changes: &mut Changes, schema: Schema<'_>, old: Option<&Value>, new: Option<&Value>) {
    // More than one where a list that may not have it holds an element twice.
    let mut found: BTreeMap<Element, [Vec<&Value>; 2]> = BTreeMap::new();
    for (at, list) in [old, new].into_iter().enumerate() {
        for item in list.and_then(Value::as_array).into_iter().flatten() {
            if let Ok(element) = schema.element(item) {
                found.entry(element).or_default()[at].push(item);
            }
        }
    }
    let items = schema.items();
    for (element, [old, new]) in &found {
        let mut below = Changes::default();
        let (first_old, first_new) = (old.first().copied(), new.first().copied());
        let mark = match (old.len() > 1, new.len() > 1) {
            (false, false) => place(&mut below, items, first_old, first_new),
            (true, true) => (old != new).then_some(Mark::Written),
            (true, false) => {
                changes.put(element, Some(Mark::Removed), Changes::default());
                first_new.and_then(|new| place(&mut below, items, None, Some(new)))
            }
            (false, true) => {
                changes.put(element, Some(Mark::Written), Changes::default());
                first_old.and_then(|old| place(&mut below, items, Some(old), None))
            }
        };
        changes.put(element, mark, below);
    }
}
