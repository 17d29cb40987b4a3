//! Deletions and additions as one patch.

use serde_json::Value;

use super::{ListRule, Object, Rules, list_rule};
use crate::strategic_merge::{self, PATCH, SET_ORDER, same};

/// Both patches are about the same wanted object: what additions set is never what deletions
/// delete, and the directives that both have are the same.
pub(super) fn objects(mut deletions: Object, additions: Object, rules: Rules) -> Object {
    for (key, added) in &additions {
        let (key, added) = (key.clone(), added.clone());
        let field = rules.field(&key);
        let order_key = format!("{SET_ORDER}{key}");
        let order = additions.get(&order_key).or(deletions.get(&order_key)).cloned();
        let combined = match (deletions.remove(&key), added) {
            (Some(Value::Object(gone)), Value::Object(added)) => {
                Value::Object(objects(gone, added, Rules::below(field)))
            }
            (Some(Value::Array(gone)), Value::Array(added)) => match list_rule(field) {
                ListRule::ByKey(field) if !is_replacement(&added) => {
                    let all = elements(gone, added, field.merge_key, Rules::below(Some(field)));
                    Value::Array(in_order(all, order.as_ref(), field.merge_key))
                }
                // `$setElementOrder/FIELD`, too, is the same in both.
                _ => Value::Array(added),
            },
            (_, added) => added,
        };
        if is_replaced(&combined) {
            deletions.remove(&order_key);
        }
        deletions.insert(key, combined);
    }
    deletions
}

fn is_replaced(value: &Value) -> bool {
    value.as_array().is_some_and(|list| is_replacement(list))
}

fn is_replacement(list: &[Value]) -> bool {
    list.first().is_some_and(|first| first.get(PATCH).is_some_and(|d| d == "replace"))
}

fn elements(gone: Vec<Value>, added: Vec<Value>, key: &str, rules: Rules) -> Vec<Value> {
    let is_same = |a: &Value, b: &Value| match (a.get(key), b.get(key)) {
        (Some(a), Some(b)) => same(a, b),
        _ => false,
    };
    let mut merged = gone;
    for element in added {
        match merged.iter_mut().find(|other| is_same(other, &element)) {
            Some(Value::Object(other)) => {
                if let Value::Object(element) = element {
                    *other = objects(std::mem::take(other), element, rules);
                }
            }
            _ => merged.push(element),
        }
    }
    merged
}

/// The elements stand as `$setElementOrder` names them, which the server insists on, and
/// deletions after them. Upstream merges the two lists by where they stood, and its patch is
/// refused where an element of the deletions follows one of the additions.
fn in_order(mut elements: Vec<Value>, order: Option<&Value>, key: &str) -> Vec<Value> {
    let order = order.and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    elements.sort_by_key(|element| {
        let place = strategic_merge::place(order, element, key);
        (element.get(PATCH).is_some(), place.unwrap_or(order.len()))
    });
    elements
}
