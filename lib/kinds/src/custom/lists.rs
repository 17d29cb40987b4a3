//! `x-kubernetes-list-type`: the elements of a set differ, those of a map differ by their keys.

use std::collections::HashMap;
use std::hash::Hash;

use serde_json::{Map, Value};

use super::errors::Errors;
use super::schema::{ListType, Type};
use crate::FieldError;
use crate::path::Path;

/// The lists at and below an object that hold an element twice.
pub fn validate(object: &Value, type_: &Type) -> Vec<FieldError> {
    let mut errors = Errors::default();
    value(&mut errors, &Path::ROOT, object, type_);
    errors.into_vec()
}

fn value(errors: &mut Errors, path: &Path<'_>, value_: &Value, type_: &Type) {
    if !type_.has_unique_lists {
        return;
    }
    match value_ {
        Value::Object(object) => {
            for (key, inner) in object {
                if let Some(below) = type_.field(key) {
                    value(errors, &path.field(key), inner, below);
                } else if let Some(below) = type_.additional_type() {
                    value(errors, &path.key(key), inner, below);
                }
            }
        }
        Value::Array(list) => {
            match type_.list {
                ListType::Set => set(errors, path, list),
                ListType::Map => map(errors, path, list, type_.list_keys()),
                ListType::Unset | ListType::Atomic => {}
            }
            if let Some(items) = &type_.items {
                for (at, inner) in list.iter().enumerate() {
                    value(errors, &path.index(at), inner, items);
                }
            }
        }
        _ => {}
    }
}

/// Where something stands for the second time. A third time is not told.
fn repeated<T: Hash + Eq>(elements: impl Iterator<Item = T>) -> Vec<usize> {
    let mut seen: HashMap<T, usize> = HashMap::new();
    let mut found = Vec::new();
    for (at, element) in elements.enumerate() {
        let times = seen.entry(element).or_default();
        *times += 1;
        if *times == 2 {
            found.push(at);
        }
    }
    found
}

fn set(errors: &mut Errors, path: &Path<'_>, list: &[Value]) {
    for at in repeated(list.iter()) {
        errors.duplicate(path.index(at), &list[at]);
    }
}

fn map(errors: &mut Errors, path: &Path<'_>, list: &[Value], keys: &[Box<str>]) {
    let wrong = list.iter().position(|element| !element.is_object() && !element.is_null());
    if let Some(at) = wrong {
        let why = "must be an object for an array of list-type map";
        errors.invalid(path.index(at), &list[at], why);
        return;
    }
    let key_of = |element: &'_ Value| -> Vec<Option<Value>> {
        keys.iter().map(|key| element.get(&**key).cloned()).collect()
    };
    for at in repeated(list.iter().map(key_of)) {
        let present = |key: &str| Some((key.to_owned(), list[at].get(key)?.clone()));
        let shown: Map<String, Value> = keys.iter().filter_map(|key| present(key)).collect();
        errors.duplicate(path.index(at), &Value::Object(shown));
    }
}

#[cfg(test)]
mod tests {
    use super::super::build::build;
    use super::*;
    use serde_json::json;

    fn check(schema: Value, object: Value, expected: &[&str]) {
        let errors = validate(&object, &build(&schema));
        let errors: Vec<String> =
            errors.iter().map(|e| format!("{}: {}", e.field, e.message)).collect();
        assert_eq!(errors, expected);
    }

    fn in_spec(list: Value) -> Value {
        json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {"list": list}}}})
    }

    #[test]
    fn sets() {
        let set =
            json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "string"}});
        check(
            in_spec(set.clone()),
            json!({"spec": {"list": ["a", "b", "a", "a"]}}),
            &["spec.list[2]: Duplicate value: \"a\""],
        );
        check(
            in_spec(json!({"type": "object", "additionalProperties": set})),
            json!({"spec": {"list": {"k": [{"x": 1}, {"x": 1}], "l": [1, 2]}}}),
            &["spec.list[k][1]: Duplicate value: {\"x\":1}"],
        );
    }

    #[test]
    fn maps() {
        let map = |keys: Value| {
            json!({"type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": keys,
                   "items": {"type": "object", "properties": {"name": {"type": "string"}, "port": {"type": "integer"}}}})
        };
        check(
            in_spec(map(json!(["name"]))),
            json!({"spec": {"list": [{"name": "a"}, {"name": "b"}, {"name": "a", "port": 1}, {}, {}]}}),
            &[
                "spec.list[2]: Duplicate value: {\"name\":\"a\"}",
                "spec.list[4]: Duplicate value: {}",
            ],
        );
        check(
            in_spec(map(json!(["name", "port"]))),
            json!({"spec": {"list": [{"name": "a", "port": 1}, {"name": "a", "port": 2}, {"name": "a", "port": 1}]}}),
            &["spec.list[2]: Duplicate value: {\"name\":\"a\",\"port\":1}"],
        );
        check(
            in_spec(map(json!(["name"]))),
            json!({"spec": {"list": [{"name": "a"}, "x"]}}),
            &[
                "spec.list[1]: Invalid value: \"x\": must be an object for an array of list-type map",
            ],
        );
    }

    #[test]
    fn a_list_of_many_takes_linear_time() {
        let set =
            json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "integer"}});
        let many: Vec<usize> = (0..300_000).collect();
        check(in_spec(set), json!({"spec": {"list": many}}), &[]);
    }
}
