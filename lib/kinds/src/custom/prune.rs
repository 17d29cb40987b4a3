//! Pruning: what a schema does not name is dropped, and told.

use serde_json::Value;

use super::errors::cut;
use super::schema::{Additional, Type};
use crate::path::Path;

/// Paths of unknown fields told of one object.
const MAX_UNKNOWN: usize = 100;

const META: [&str; 3] = ["apiVersion", "kind", "metadata"];

/// Drops from an object what its type does not name. Returns the paths of what was dropped,
/// sorted, as `spec.list[0].foo`. The root is a resource: its metadata stays.
pub fn prune(object: &mut Value, type_: &Type) -> Vec<String> {
    let mut pruner = Pruner::default();
    pruner.value(object, Some(type_), true, &Path::ROOT);
    pruner.unknown.sort_unstable();
    pruner.unknown
}

/// The same for a value that stands somewhere below a root.
pub(super) fn prune_value(value: &mut Value, type_: &Type) {
    Pruner::default().value(value, Some(type_), false, &Path::ROOT);
}

#[derive(Default)]
struct Pruner {
    unknown: Vec<String>,
}

impl Pruner {
    fn tell(&mut self, path: &Path<'_>) {
        if self.unknown.len() < MAX_UNKNOWN {
            self.unknown.push(cut(path.to_string()));
        }
    }

    /// `root` says that the value is a resource, whether or not the schema says so.
    fn value(&mut self, value: &mut Value, type_: Option<&Type>, root: bool, path: &Path<'_>) {
        match (value, type_) {
            (value, Some(type_)) if type_.keeps_unknown => self.kept(value, type_, root, path),
            (Value::Object(object), None) => {
                object.keys().for_each(|key| self.tell(&path.field(key)));
                object.clear();
            }
            (Value::Array(list), type_) => {
                let items = type_.and_then(|type_| type_.items.as_deref());
                for (at, value) in list.iter_mut().enumerate() {
                    self.value(value, items, false, &path.index(at));
                }
            }
            (Value::Object(object), Some(type_)) => {
                let resource = root || type_.embedded;
                object.retain(|key, value| {
                    if resource && META.contains(&key.as_str()) {
                        return true;
                    }
                    let path = path.field(key);
                    let below = type_.below(key).map(|below| &**below);
                    let known = below.is_some() || type_.additional != Additional::Unset;
                    if known {
                        self.value(value, below, false, &path);
                    } else {
                        self.tell(&path);
                    }
                    known
                });
            }
            _ => {}
        }
    }

    /// Unknown fields stay here; below the named ones the schema counts again.
    fn kept(&mut self, value: &mut Value, type_: &Type, root: bool, path: &Path<'_>) {
        match value {
            Value::Object(object) => {
                for (key, value) in object {
                    if (root || type_.embedded) && META.contains(&key.as_str()) {
                        continue;
                    }
                    let below = type_.below(key).map(|below| &**below);
                    if below.is_some() || type_.additional != Additional::Unset {
                        self.value(value, below, false, &path.field(key));
                    }
                }
            }
            Value::Array(list) => {
                let Some(items) = type_.items.as_deref() else { return };
                for (at, value) in list.iter_mut().enumerate() {
                    self.kept(value, items, false, &path.index(at));
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::build::build;
    use super::*;
    use serde_json::json;

    fn check(schema: Value, mut object: Value, expected: Value, unknown: &[&str]) {
        let type_ = build(&schema);
        assert_eq!(prune(&mut object, &type_), unknown);
        assert_eq!(object, expected);
        assert_eq!(prune(&mut object, &type_), Vec::<String>::new(), "once is enough");
        assert_eq!(object, expected);
    }

    #[test]
    fn unknown_fields_go_and_are_told() {
        check(
            json!({"type": "object", "properties": {"spec": {"type": "object", "properties": {
                "a": {"type": "string"},
                "list": {"type": "array", "items": {"type": "object", "properties": {"x": {"type": "integer"}}}},
                "map": {"type": "object", "additionalProperties": {"type": "object", "properties": {"x": {"type": "integer"}}}},
            }}}}),
            json!({"apiVersion": "v1", "kind": "K", "metadata": {"name": "n"}, "other": 1, "spec": {
                "a": "b", "b": 1, "list": [{"x": 1}, {"x": 1, "y": {"z": 1}}], "map": {"k": {"x": 1, "y": 2}}}}),
            json!({"apiVersion": "v1", "kind": "K", "metadata": {"name": "n"}, "spec": {
                "a": "b", "list": [{"x": 1}, {"x": 1}], "map": {"k": {"x": 1}}}}),
            &["other", "spec.b", "spec.list[1].y", "spec.map.k.y"],
        );
    }

    #[test]
    fn what_is_preserved_stays_and_what_is_named_in_it_is_pruned() {
        check(
            json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true, "properties": {
                "spec": {"type": "object", "properties": {"a": {"x-kubernetes-preserve-unknown-fields": true}}},
            }}),
            json!({"free": {"x": [1]}, "spec": {"a": {"b": {"c": 1}}, "d": 1}}),
            json!({"free": {"x": [1]}, "spec": {"a": {"b": {"c": 1}}}}),
            &["spec.d"],
        );
    }

    #[test]
    fn embedded_resources_keep_their_metadata() {
        let template = json!({"type": "object", "x-kubernetes-embedded-resource": true,
            "properties": {"spec": {"type": "object", "properties": {"a": {"type": "string"}}}}});
        check(
            json!({"type": "object", "properties": {"template": template}}),
            json!({"template": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "n"}, "status": {}, "spec": {"a": "b"}}}),
            json!({"template": {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "n"}, "spec": {"a": "b"}}}),
            &["template.status"],
        );
    }

    #[test]
    fn any_value_in_a_map_loses_the_fields_that_nobody_named() {
        check(
            json!({"type": "object", "properties": {"m": {"type": "object", "additionalProperties": true}}}),
            json!({"m": {"a": 1, "b": {"c": 1}, "l": [{"d": 1}, 2]}}),
            json!({"m": {"a": 1, "b": {}, "l": [{}, 2]}}),
            &["m.b.c", "m.l[0].d"],
        );
    }

    #[test]
    fn the_number_and_length_of_what_is_told_are_bounded() {
        let mut object = json!({"m": {}});
        for n in 0..10_000 {
            object["m"][format!("{n}{}", "k".repeat(50))] = json!({"x": 1});
        }
        let type_ = build(&json!({"type": "object"}));
        assert_eq!(prune(&mut object, &type_), ["m"]);
        let map = json!({"type": "object", "properties": {"m": {"type": "object", "additionalProperties": {"type": "object"}}}});
        object = json!({"m": {}});
        for n in 0..1_000 {
            object["m"][format!("{n}{}", "k".repeat(10_000))] = json!({"x": 1});
        }
        let told = prune(&mut object, &build(&map));
        assert_eq!(told.len(), MAX_UNKNOWN);
        assert!(told.iter().map(String::len).sum::<usize>() < 2_000_000);
    }
}
