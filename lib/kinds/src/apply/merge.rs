//! Putting a configuration on an object, and taking fields away from one.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Map, Value};

use super::compare::is_empty;
use super::schema::{Form, Schema};
use super::set::{Element, FieldSet, Node};

/// Puts what `config` says on `live`. Nothing goes by that; a null is a value like others.
pub fn merge(schema: Schema<'_>, live: &mut Value, config: &Value) {
    let form = schema.form(config);
    if form != schema.form(live) || (is_empty(Some(live)) && is_empty(Some(config))) {
        *live = config.clone();
        return;
    }
    match (form, &mut *live, config) {
        (Form::Map, Value::Object(live), Value::Object(config)) => {
            for (name, value) in config {
                match live.get_mut(name) {
                    Some(live) => merge(schema.below(name), live, value),
                    None => drop(live.insert(name.clone(), value.clone())),
                }
            }
        }
        (Form::List, Value::Array(live), Value::Array(config)) => {
            *live = merge_lists(schema, std::mem::take(live), config);
        }
        // Of something and a null, something stays.
        (Form::Map | Form::List, _, Value::Null) => {}
        _ => *live = config.clone(),
    }
}

/// The configuration's elements come in its order. Those of the object alone stand before the
/// shared element that they stood before, or at the end.
///
/// ```text
/// live    a X b Y      config  N b a      merged  X N b Y a
/// ```
fn merge_lists(schema: Schema<'_>, live: Vec<Value>, config: &[Value]) -> Vec<Value> {
    let items = schema.items();
    let wanted: Vec<Option<Element>> =
        config.iter().map(|item| schema.element(item).ok()).collect();
    let in_config: BTreeSet<&Element> = wanted.iter().flatten().collect();
    let mut shared: BTreeMap<Element, Shared> = BTreeMap::new();
    // What only the object has, each at its place.
    let mut own: Vec<Option<Value>> = Vec::with_capacity(live.len());
    for (at, item) in live.into_iter().enumerate() {
        match schema.element(&item).ok().filter(|element| in_config.contains(element)) {
            None => own.push(Some(item)),
            Some(element) => {
                own.push(None);
                shared
                    .entry(element)
                    .and_modify(|twice| twice.item = None)
                    .or_insert(Shared { at, item: Some(item) });
            }
        }
    }
    let mut own = own.into_iter();
    let mut merged = Vec::with_capacity(config.len() + own.len());
    // Those of the configuration alone wait for the next shared one.
    let mut waiting: Vec<Value> = Vec::new();
    let mut walked = 0;
    for (element, item) in wanted.iter().zip(config) {
        let Some(place) = element.as_ref().and_then(|element| shared.get_mut(element)) else {
            waiting.push(item.clone());
            continue;
        };
        // One that was passed already lies behind all that is left.
        let steps = if place.at < walked { own.len() } else { place.at + 1 - walked };
        walked += steps;
        merged.extend(own.by_ref().take(steps).flatten());
        merged.append(&mut waiting);
        merged.push(match place.item.take() {
            Some(mut live) => {
                merge(items, &mut live, item);
                live
            }
            // An element that stood there twice is replaced.
            None => item.clone(),
        });
    }
    merged.extend(own.flatten());
    merged.append(&mut waiting);
    merged
}

/// An element that both lists have.
struct Shared {
    at: usize,
    /// `None`: it stands there more than once.
    item: Option<Value>,
}

/// `value` without the fields of `gone`. What loses all that it had becomes null.
pub fn remove(schema: Schema<'_>, value: Value, gone: &FieldSet) -> Value {
    match (schema.form(&value), value) {
        (Form::Map, Value::Object(object)) => {
            let kept: Map<String, Value> = object
                .into_iter()
                .filter_map(|(name, value)| {
                    let value = match gone.field(&name) {
                        None => value,
                        Some(node) if node.member => return None,
                        Some(node) => remove(schema.below(&name), value, &node.below),
                    };
                    Some((name, value))
                })
                .collect();
            if kept.is_empty() { Value::Null } else { Value::Object(kept) }
        }
        (Form::List, Value::Array(list)) => {
            let kept: Vec<Value> = list
                .into_iter()
                .filter_map(|item| {
                    let node = schema.element(&item).ok().and_then(|element| gone.get(&element));
                    match node {
                        None => Some(item),
                        Some(node) if node.member => None,
                        Some(node) => Some(remove(schema.items(), item, &node.below)),
                    }
                })
                .collect();
            if kept.is_empty() { Value::Null } else { Value::Array(kept) }
        }
        // Something in a whole is gone: so is the whole.
        (_, Value::Object(_) | Value::Array(_)) => Value::Null,
        (_, scalar) => scalar,
    }
}

/// What of `value` is in the set. What the set has whole stays so.
pub fn only(schema: Schema<'_>, value: &Value, set: &FieldSet) -> Value {
    let part = |node: &Node, schema: Schema<'_>, value: &Value| match node.below.is_empty() {
        true => value.clone(),
        false => only(schema, value, &node.below),
    };
    match (schema.form(value), value) {
        (Form::Map, Value::Object(object)) => {
            let kept = object.iter().filter_map(|(name, value)| {
                let node = set.field(name)?;
                Some((name.clone(), part(node, schema.below(name), value)))
            });
            kept.collect()
        }
        (Form::List, Value::Array(list)) => {
            let kept = list.iter().filter_map(|item| {
                Some(part(set.get(&schema.element(item).ok()?)?, schema.items(), item))
            });
            kept.collect()
        }
        _ => value.clone(),
    }
}
