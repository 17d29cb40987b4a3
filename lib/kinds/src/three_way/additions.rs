//! What is wanted and not live. Nothing is deleted here.

use serde_json::Value;

use super::{ListRule, Lists, Object, Rules, Sides, duplicates, find, list_rule, name_retained};
use crate::field_table::Field;
use crate::strategic_merge::{PATCH, SET_ORDER, same};

pub(super) fn object(sides: Sides<'_>, rules: Rules) -> Object {
    let Some(live) = sides.live else { return sides.wanted.clone() };
    let mut patch = Object::new();
    for (key, wanted) in sides.wanted {
        let field = rules.field(key);
        match (live.get(key), wanted) {
            (Some(Value::Object(_)), Value::Object(wanted)) if field.is_none_or(|f| !f.replace) => {
                let changed = object(sides.below(key, wanted), Rules::below(field));
                if !changed.is_empty() {
                    patch.insert(key.clone(), Value::Object(changed));
                }
            }
            (Some(Value::Array(now)), Value::Array(wanted)) => match list_rule(field) {
                ListRule::Replaced if now != wanted => {
                    patch.insert(key.clone(), Value::Array(wanted.clone()));
                }
                ListRule::Replaced => {}
                ListRule::Set => set(&mut patch, key, wanted, now),
                ListRule::ByKey(field) => elements(&mut patch, key, sides.lists(key), field),
            },
            (Some(now), wanted) if now == wanted => {}
            (_, wanted) => drop(patch.insert(key.clone(), wanted.clone())),
        }
    }
    if rules.retain_keys {
        name_retained(&mut patch, sides.wanted, live);
    }
    patch
}

/// A list of scalars that merges as a set.
fn set(patch: &mut Object, key: &str, wanted: &[Value], now: &[Value]) {
    let new: Vec<Value> = wanted.iter().filter(|value| !now.contains(value)).cloned().collect();
    if !new.is_empty() {
        patch.insert(key.to_owned(), Value::Array(new));
    }
    if now != wanted && !now.is_empty() && !wanted.is_empty() {
        patch.insert(format!("{SET_ORDER}{key}"), Value::Array(wanted.to_vec()));
    }
}

fn elements(patch: &mut Object, key: &str, lists: Lists<'_>, field: &'static Field) {
    if duplicates::stand_in(lists, field) {
        let whole = duplicates::resolve(lists, field);
        if whole != lists.live {
            let replace = Object::from_iter([(PATCH.to_owned(), Value::from("replace"))]);
            let list = std::iter::once(Value::Object(replace)).chain(whole).collect();
            patch.insert(key.to_owned(), list);
        }
        return;
    }
    let merge_key = field.merge_key;
    let mut changed = Vec::new();
    for wanted in lists.wanted.iter().filter_map(Value::as_object) {
        let Some(value) = wanted.get(merge_key) else { continue };
        let Some(live) = find(lists.live, merge_key, value) else {
            changed.push(Value::Object(wanted.clone()));
            continue;
        };
        let sides = Sides { last: find(lists.last, merge_key, value), wanted, live: Some(live) };
        let mut below = object(sides, Rules::below(Some(field)));
        if !below.is_empty() {
            below.insert(merge_key.to_owned(), value.clone());
            changed.push(Value::Object(below));
        }
    }
    let keys = |list: &[Value]| -> Vec<Value> {
        list.iter().filter_map(|element| element.get(merge_key)).cloned().collect()
    };
    let (wanted, live) = (keys(lists.wanted), keys(lists.live));
    let same_order =
        wanted.len() == live.len() && wanted.iter().zip(&live).all(|(a, b)| same(a, b));
    let differs = !changed.is_empty() || !same_order;
    if differs && !wanted.is_empty() && !live.is_empty() {
        let order =
            wanted.into_iter().map(|value| Object::from_iter([(merge_key.to_owned(), value)]));
        patch.insert(format!("{SET_ORDER}{key}"), order.map(Value::Object).collect());
    }
    if !changed.is_empty() {
        patch.insert(key.to_owned(), Value::Array(changed));
    }
}
