//! What was applied last and is wanted no more. Nothing is set here.

use serde_json::{Value, json};

use super::{ListRule, Lists, Object, Rules, Sides, duplicates, list_rule, name_retained};
use crate::field_table::Field;
use crate::strategic_merge::{DELETE_FROM_LIST, PATCH, SET_ORDER, same};

pub(super) fn object(sides: Sides<'_>, rules: Rules) -> Object {
    let mut patch = Object::new();
    let Some(last) = sides.last else { return patch };
    for (key, wanted) in sides.wanted {
        let field = rules.field(key);
        match (last.get(key), wanted) {
            (Some(Value::Object(_)), Value::Object(wanted)) if field.is_none_or(|f| !f.replace) => {
                let gone = object(sides.below(key, wanted), Rules::below(field));
                if !gone.is_empty() {
                    patch.insert(key.clone(), Value::Object(gone));
                }
            }
            (Some(Value::Array(before)), Value::Array(wanted)) => match list_rule(field) {
                ListRule::Replaced => {}
                ListRule::Set => set(&mut patch, key, before, wanted),
                ListRule::ByKey(field) => elements(&mut patch, key, sides.lists(key), field),
            },
            _ => {}
        }
    }
    for key in last.keys().filter(|key| !sides.wanted.contains_key(*key)) {
        patch.insert(key.clone(), Value::Null);
    }
    if rules.retain_keys {
        name_retained(&mut patch, sides.wanted, last);
    }
    patch
}

fn set(patch: &mut Object, key: &str, before: &[Value], wanted: &[Value]) {
    let mut gone: Vec<Value> =
        before.iter().filter(|value| !wanted.contains(value)).cloned().collect();
    gone.sort_by_key(text);
    gone.dedup();
    if gone.is_empty() {
        return;
    }
    patch.insert(format!("{DELETE_FROM_LIST}{key}"), Value::Array(gone));
    if !wanted.is_empty() {
        patch.insert(format!("{SET_ORDER}{key}"), Value::Array(wanted.to_vec()));
    }
}

fn elements(patch: &mut Object, key: &str, lists: Lists<'_>, field: &'static Field) {
    // A list that is sent whole is without what is gone.
    if duplicates::stand_in(lists, field) {
        return;
    }
    let merge_key = field.merge_key;
    let mut changed = Vec::new();
    for wanted in lists.wanted.iter().filter_map(Value::as_object) {
        let Some(value) = wanted.get(merge_key) else { continue };
        let last = super::find(lists.last, merge_key, value);
        let sides = Sides { last, wanted, live: None };
        let mut below = object(sides, Rules::below(Some(field)));
        if !below.is_empty() {
            below.insert(merge_key.to_owned(), value.clone());
            changed.push(Value::Object(below));
        }
    }
    changed.extend(gone(lists, merge_key));
    if changed.is_empty() {
        return;
    }
    let order: Vec<Value> = lists
        .wanted
        .iter()
        .filter_map(|element| Some(json!({merge_key: element.get(merge_key)?})))
        .collect();
    if !order.is_empty() {
        patch.insert(format!("{SET_ORDER}{key}"), Value::Array(order));
    }
    patch.insert(key.to_owned(), Value::Array(changed));
}

/// A directive for each element that is wanted no more, sorted by its key as upstream sorts.
fn gone(lists: Lists<'_>, merge_key: &str) -> Vec<Value> {
    let wanted = |value: &Value| super::find(lists.wanted, merge_key, value).is_some();
    let mut gone: Vec<Value> = lists
        .last
        .iter()
        .filter_map(|element| element.get(merge_key))
        .filter(|value| !wanted(value))
        .cloned()
        .collect();
    gone.sort_by_key(text);
    gone.dedup_by(|a, b| same(a, b));
    gone.into_iter().map(|value| json!({PATCH: "delete", merge_key: value})).collect()
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}
