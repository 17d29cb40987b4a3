//! The other side of strategic merge: the patch that leads from a live object to a manifest,
//! as `kubectl apply` makes it. Three objects decide: what was applied last, what is wanted
//! now, and what is live.
//!
//! - What is wanted and not live is set; what others set stays.
//! - What was applied last and is wanted no more is deleted; defaults and what others set were
//!   never applied, and so are never deleted.
//!
//! The patch is the sum of two: the additions from live to wanted, and the deletions from last
//! to wanted. Lists merge by the merge keys of the very tables that the server merges with.
//! Where two elements of a list share a merge key, no patch of elements can say which is meant:
//! there the list is sent whole (`duplicates`).
//!
//! ```text
//! last   {containers: [{name: a, args: [x]}, {name: b}]}
//! wanted {containers: [{name: a, image: i}]}
//! live   {containers: [{name: a, args: [x], tty: true}, {name: b}, {name: injected}]}
//! patch  {$setElementOrder/containers: [{name: a}],
//!         containers: [{name: a, image: i, args: null}, {$patch: delete, name: b}]}
//! ```

mod additions;
mod combine;
mod deletions;
mod derived;
mod duplicates;

use serde_json::{Map, Value};

use crate::field_table::{Field, FieldTable, Shape};
use crate::strategic_merge::RETAIN_KEYS;
use crate::{Kind, strategic_merge};

type Object = Map<String, Value>;

impl Kind {
    /// The strategic merge patch that makes `live` what `wanted` says, `last` being what was
    /// applied before. Empty: there is nothing to change. Values that are no objects count as
    /// empty ones.
    pub fn three_way(&self, last: &Value, wanted: &Value, live: &Value) -> Value {
        let wanted = derived::without_write_only(self, wanted);
        let last = derived::with_old_names(derived::without_write_only(self, last), &wanted);
        patch(&last, &wanted, live, Some(self.fields))
    }
}

/// The same as a JSON merge patch, for kinds whose tables are not known here: lists are
/// replaced. A null in the manifest is a key that is not there.
pub fn json_merge(last: &Value, wanted: &Value, live: &Value) -> Value {
    patch(last, &without_nulls(wanted), live, None)
}

fn patch(last: &Value, wanted: &Value, live: &Value, table: Option<&'static FieldTable>) -> Value {
    let empty = Object::new();
    let wanted = wanted.as_object().unwrap_or(&empty);
    let sides = Sides { last: last.as_object(), wanted, live: live.as_object().or(Some(&empty)) };
    Value::Object(objects(sides, Rules { table, retain_keys: false }))
}

fn objects(sides: Sides<'_>, rules: Rules) -> Object {
    combine::objects(deletions::object(sides, rules), additions::object(sides, rules), rules)
}

/// One object as it was applied, as it is wanted, and as it is.
#[derive(Clone, Copy)]
struct Sides<'a> {
    last: Option<&'a Object>,
    wanted: &'a Object,
    live: Option<&'a Object>,
}

/// A list of objects seen the same three ways; what is no list counts as empty.
#[derive(Clone, Copy)]
struct Lists<'a> {
    last: &'a [Value],
    wanted: &'a [Value],
    live: &'a [Value],
}

impl<'a> Sides<'a> {
    fn lists(self, key: &str) -> Lists<'a> {
        let list = |object: Option<&'a Object>| -> &'a [Value] {
            object.and_then(|o| o.get(key)).and_then(Value::as_array).map_or(&[], Vec::as_slice)
        };
        Lists { last: list(self.last), wanted: list(Some(self.wanted)), live: list(self.live) }
    }

    fn below(self, key: &str, wanted: &'a Object) -> Self {
        let object =
            |side: Option<&'a Object>| side.and_then(|o| o.get(key)).and_then(Value::as_object);
        Self { last: object(self.last), wanted, live: object(self.live) }
    }
}

/// How an object merges.
#[derive(Clone, Copy)]
struct Rules {
    /// `None`: nothing is known of its fields.
    table: Option<&'static FieldTable>,
    /// A patch of it names the keys that stay.
    retain_keys: bool,
}

impl Rules {
    fn field(self, key: &str) -> Option<&'static Field> {
        self.table?.get(key)
    }

    /// Of the object, or of the elements of the list, at `field`.
    fn below(field: Option<&'static Field>) -> Self {
        let table = field.and_then(|field| match field.shape {
            Shape::Object(table) | Shape::Objects(table) => Some(table),
            _ => None,
        });
        Self { table, retain_keys: field.is_some_and(|field| field.retain_keys) }
    }
}

/// How a list merges.
enum ListRule {
    Replaced,
    Set,
    ByKey(&'static Field),
}

fn list_rule(field: Option<&'static Field>) -> ListRule {
    match field {
        Some(field) if field.merge => match field.shape {
            Shape::Objects(_) => ListRule::ByKey(field),
            _ => ListRule::Set,
        },
        _ => ListRule::Replaced,
    }
}

/// Where the union changes sides, keys that only the server has must go: a patch of such an
/// object, and an object with keys to drop, names the keys that stay.
fn name_retained(patch: &mut Object, wanted: &Object, before: &Object) {
    let kept = || wanted.iter().filter(|(_, value)| !value.is_null()).map(|(key, _)| key.clone());
    let dropped = before.iter().any(|(key, value)| !value.is_null() && !wanted.contains_key(key));
    if (dropped || !patch.is_empty()) && kept().next().is_some() {
        // The keys of a JSON object here are in order already, as upstream sorts them.
        patch.insert(RETAIN_KEYS.to_owned(), kept().map(Value::String).collect());
    }
}

fn find<'a>(list: &'a [Value], key: &str, value: &Value) -> Option<&'a Object> {
    list.iter()
        .filter_map(Value::as_object)
        .find(|element| element.get(key).is_some_and(|own| strategic_merge::same(own, value)))
}

fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(object) => {
            let kept = object.iter().filter(|(_, value)| !value.is_null());
            kept.map(|(key, value)| (key.clone(), without_nulls(value))).collect()
        }
        other => other.clone(),
    }
}

#[cfg(test)]
pub(crate) mod tests;
