//! Structural defaults. A null where none may stand counts as absent: it takes the default,
//! or goes when there is none.

use serde_json::Value;
use skiff_proto::Status;

use super::schema::Type;
use crate::size::Size;

fn forbidden_null(value: &Value, type_: Option<&Type>) -> bool {
    value.is_null() && type_.is_some_and(|type_| !type_.nullable)
}

/// Drops the nulls that are neither allowed nor have a default.
pub fn prune_nulls(value: &mut Value, type_: &Type) {
    match value {
        Value::Object(object) => object.retain(|key, value| {
            let Some(below) = type_.below(key) else { return true };
            if forbidden_null(value, Some(below)) && below.default.is_none() {
                return false;
            }
            prune_nulls(value, below);
            true
        }),
        Value::Array(list) => {
            if let Some(items) = &type_.items {
                list.iter_mut().for_each(|value| prune_nulls(value, items));
            }
        }
        _ => {}
    }
}

/// Fills in the defaults at and below a value. Stops when they alone are more than an object may
/// be (413): a short list of `{}` and a long default of its items would take any amount of memory.
pub fn apply(value: &mut Value, type_: &Type) -> Result<(), Status> {
    fill(value, type_, &mut Size::default())
}

fn fill(value: &mut Value, type_: &Type, added: &mut Size) -> Result<(), Status> {
    if !type_.has_defaults {
        return Ok(());
    }
    match value {
        Value::Object(object) => {
            for field in &type_.fields {
                let Some(default) = &field.type_.default else { continue };
                let present = object.get(&*field.name);
                if present.is_none_or(|value| forbidden_null(value, Some(&field.type_))) {
                    added.bytes += field.name.len() + r#""":"#.len();
                    object.insert(field.name.to_string(), copy(default, added)?);
                }
            }
            for (key, value) in object {
                let Some(below) = type_.below(key) else { continue };
                fill_null(value, below, added)?;
                fill(value, below, added)?;
            }
        }
        Value::Array(list) => {
            let Some(items) = &type_.items else { return Ok(()) };
            for value in list {
                fill_null(value, items, added)?;
                fill(value, items, added)?;
            }
        }
        _ => {}
    }
    Ok(())
}

/// What a field becomes that is not there.
pub fn of_field(type_: &Type, name: &str) -> Option<Value> {
    let field = type_.field(name)?;
    let mut value = (**field.default.as_ref()?).clone();
    apply(&mut value, field).ok()?;
    Some(value)
}

/// A null that may not stand becomes the default, if there is one.
fn fill_null(value: &mut Value, type_: &Type, added: &mut Size) -> Result<(), Status> {
    if let Some(default) = &type_.default
        && forbidden_null(value, Some(type_))
    {
        *value = copy(default, added)?;
    }
    Ok(())
}

fn copy(default: &Value, added: &mut Size) -> Result<Value, Status> {
    added.add(default);
    added.check().map(|()| default.clone())
}

#[cfg(test)]
mod tests {
    use super::super::build::build;
    use super::*;
    use serde_json::json;

    fn check(schema: Value, object: Value, expected: Value) {
        let type_ = build(&schema);
        let mut object = object;
        for _ in 0..2 {
            prune_nulls(&mut object, &type_);
            apply(&mut object, &type_).expect("it is small");
            assert_eq!(object, expected);
        }
    }

    #[test]
    fn defaults_at_every_level() {
        let port = json!({"type": "object", "properties": {"protocol": {"type": "string", "default": "TCP"}}});
        check(
            json!({"type": "object", "properties": {
                "replicas": {"type": "integer", "default": 1},
                "ports": {"type": "array", "items": port},
                "named": {"type": "object", "additionalProperties": port},
                "nested": {"type": "object", "default": {}, "properties": {"on": {"type": "boolean", "default": true}}},
                "absent": {"type": "object", "properties": {"on": {"type": "boolean", "default": true}}},
            }}),
            json!({"ports": [{}, {"protocol": "UDP"}], "named": {"a": {}}}),
            json!({"replicas": 1, "ports": [{"protocol": "TCP"}, {"protocol": "UDP"}],
                   "named": {"a": {"protocol": "TCP"}}, "nested": {"on": true}}),
        );
    }

    #[test]
    fn defaults_do_not_multiply_without_bound() {
        let many = json!(vec![json!({"a": 1}); 1_000]);
        for default in [json!("x".repeat(50_000)), many] {
            let item = json!({"type": "object", "properties": {"large": {"default": default}}});
            let type_ = build(&json!({"type": "array", "items": item}));
            let mut list = json!(vec![json!({}); 2_000]);
            assert_eq!(apply(&mut list, &type_).map_err(|status| status.code), Err(413));
            assert_eq!(list[200], json!({}), "it has stopped early");
        }
    }

    /// The table of upstream's documentation: nullable or not, with a default or without.
    #[test]
    fn nulls_as_upstream_documents_them() {
        check(
            json!({"type": "object", "properties": {
                "foo": {"type": "string", "nullable": false, "default": "default"},
                "bar": {"type": "string", "nullable": true},
                "baz": {"type": "string"},
                "qux": {"type": "string", "nullable": true, "default": "default"},
                "list": {"type": "array", "items": {"type": "string"}},
                "kept": {"x-kubernetes-preserve-unknown-fields": true, "nullable": true},
            }}),
            json!({"foo": null, "bar": null, "baz": null, "qux": null, "list": [null], "kept": {"a": null}}),
            json!({"foo": "default", "bar": null, "qux": null, "list": [null], "kept": {"a": null}}),
        );
    }
}
