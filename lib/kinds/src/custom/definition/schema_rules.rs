//! What upstream allows in the schema of a definition, besides that it is structural.

use serde_json::{Map, Value};

use crate::custom::errors::Errors;
use crate::custom::field_path;
use crate::custom::schema::MAX_DEPTH;
use crate::path::Path;
use crate::validation::{flag, list, map, text};

const TYPES: [&str; 6] = ["array", "boolean", "integer", "number", "object", "string"];

/// What a schema may not have where it stands.
#[derive(Clone, Copy, Default)]
struct Context<'a> {
    root: bool,
    /// Why there may be no default here.
    no_default: Option<&'a str>,
    /// In the metadata of the object or of an embedded resource.
    in_meta: bool,
    depth: usize,
}

/// The rules of a schema and of all below it.
pub(super) fn validate(errors: &mut Errors, schema: &Value, path: &Path<'_>) {
    schema_at(errors, schema, path, Context { root: true, ..Context::default() });
}

fn schema_at(errors: &mut Errors, schema: &Value, path: &Path<'_>, context: Context<'_>) {
    if context.depth > MAX_DEPTH {
        let why = format!("schemas may not be nested deeper than {MAX_DEPTH} levels");
        errors.forbidden(path, &why);
        return;
    }
    unsupported_keys(errors, schema, path, context);
    if flag(schema, "uniqueItems") {
        let why =
            "uniqueItems cannot be set to true since the runtime complexity becomes quadratic";
        errors.forbidden(path.field("uniqueItems"), why);
    }
    below(
        errors,
        schema,
        path,
        Context { root: false, depth: context.depth + 1, ..context },
        context.root,
    );
    extensions(errors, schema, path);
    lists(errors, schema, path);
    rules(errors, schema, path);
}

fn unsupported_keys(errors: &mut Errors, schema: &Value, path: &Path<'_>, context: Context<'_>) {
    let type_ = text(schema, "type");
    if !type_.is_empty() && !TYPES.contains(&type_) {
        errors.not_supported(path.field("type"), &type_.into(), &TYPES);
    }
    if let Some(reason) = context.no_default.filter(|_| schema.get("default").is_some()) {
        errors.forbidden(path.field("default"), &format!("must not be set {reason}"));
    }
    let keys =
        ["id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref"];
    for key in keys.into_iter().filter(|key| schema.get(key).is_some()) {
        errors.forbidden(path.field(key), &format!("{key} is not supported"));
    }
    if type_ == "null" {
        let why = "type cannot be set to null, use nullable as an alternative";
        errors.forbidden(path.field("type"), why);
    }
    if !list(schema, "items").is_empty() {
        errors.forbidden(path.field("items"), "items must be a schema object and not an array");
    }
    if context.in_meta && flag(schema, "x-kubernetes-embedded-resource") {
        let why = "must not be used inside of resource meta";
        errors.forbidden(path.field("x-kubernetes-embedded-resource"), why);
    }
}

/// `here` holds for what stands below; `root` says whether this schema is the root's.
fn below(errors: &mut Errors, schema: &Value, path: &Path<'_>, here: Context<'_>, root: bool) {
    let properties = map(schema, "properties");
    if let Some(additional) = schema.get("additionalProperties") {
        let path = path.field("additionalProperties");
        if properties.is_some_and(|fields| !fields.is_empty()) && *additional != Value::Bool(true) {
            let why = "additionalProperties and properties are mutual exclusive";
            errors.forbidden(path, why);
        }
        if additional.is_object() {
            let reason = "inside additionalProperties applying to object metadata";
            let no_default = if here.in_meta { Some(reason) } else { here.no_default };
            schema_at(errors, additional, &path, Context { no_default, ..here });
        }
    }
    let resource = root || flag(schema, "x-kubernetes-embedded-resource");
    let fields = path.field("properties");
    for (name, field) in properties.into_iter().flatten() {
        let meta = resource && ["metadata", "kind", "apiVersion"].contains(&name.as_str());
        let reason = format!("in top-level {name}");
        let no_default = if meta && root { Some(&*reason) } else { here.no_default };
        let context = Context { in_meta: here.in_meta || meta, no_default, ..here };
        schema_at(errors, field, &fields.key(name), context);
    }
    if let Some(not) = schema.get("not") {
        schema_at(errors, not, &path.field("not"), here);
    }
    for key in ["allOf", "oneOf", "anyOf", "items"] {
        let path = path.field(key);
        for (at, schema) in list(schema, key).iter().enumerate() {
            schema_at(errors, schema, &path.index(at), here);
        }
    }
    for key in ["definitions", "dependencies"] {
        let path = path.field(key);
        let schemas = map(schema, key).into_iter().flatten();
        for (name, schema) in schemas.filter(|(_, schema)| schema.is_object()) {
            schema_at(errors, schema, &path.key(name), here);
        }
    }
    if let Some(items) = schema.get("items").filter(|items| items.is_object()) {
        schema_at(errors, items, &path.field("items"), here);
    }
}

fn extensions(errors: &mut Errors, schema: &Value, path: &Path<'_>) {
    let key = "x-kubernetes-preserve-unknown-fields";
    if schema.get(key) == Some(&Value::Bool(false)) {
        errors.invalid(path.field(key), &false.into(), "must be true or undefined");
    }
    let Some(map_type) = schema.get("x-kubernetes-map-type").and_then(Value::as_str) else {
        return;
    };
    must_be(errors, schema, path, "object", "if x-kubernetes-map-type is specified");
    if !["atomic", "granular"].contains(&map_type) {
        let path = path.field("x-kubernetes-map-type");
        errors.not_supported(path, &map_type.into(), &["atomic", "granular"]);
    }
}

fn must_be(errors: &mut Errors, schema: &Value, path: &Path<'_>, expected: &str, why: &str) {
    let (found, path) = (text(schema, "type"), path.field("type"));
    let why = format!("must be {expected} {why}");
    match found {
        found if found == expected => {}
        "" => errors.required(path, &why),
        found => errors.invalid_text(path, found, &why),
    }
}

fn lists(errors: &mut Errors, schema: &Value, path: &Path<'_>) {
    let list_type = schema.get("x-kubernetes-list-type").and_then(Value::as_str);
    let keys = list(schema, "x-kubernetes-list-map-keys");
    let here = path.field("x-kubernetes-list-type");
    let items = schema.get("items").filter(|items| items.is_object());
    if let Some(list_type) = list_type {
        must_be(errors, schema, path, "array", "if x-kubernetes-list-type is specified");
        if let Some(items) = items.filter(|_| list_type == "set" && text(schema, "type") == "array")
        {
            set_items(errors, items, &path.field("items"));
        }
        if !["atomic", "set", "map"].contains(&list_type) {
            errors.not_supported(here, &list_type.into(), &["atomic", "set", "map"]);
        }
    }
    if !keys.is_empty() {
        let why = "must be map if x-kubernetes-list-map-keys is non-empty";
        match list_type {
            None => errors.required(here, why),
            Some("map") => {}
            Some(other) => errors.invalid_text(here, other, why),
        }
    }
    if list_type == Some("map") {
        list_map(errors, schema, keys, path);
    }
    let items = items.filter(|_| matches!(list_type, Some("set" | "map")));
    if let Some((items, list_type)) = items.zip(list_type) {
        let path = path.field("items");
        if flag(items, "nullable") {
            let why = format!("cannot be nullable when x-kubernetes-list-type is {list_type}");
            errors.forbidden(path.field("nullable"), &why);
        }
        if list_type == "map" {
            key_fields(errors, items, keys, &path.field("properties"));
        }
    }
}

/// Elements of a set are compared whole, so they must be written whole.
fn set_items(errors: &mut Errors, items: &Value, path: &Path<'_>) {
    let found = |key: &str| items.get(key).and_then(Value::as_str);
    let (key, atomic) = match text(items, "type") {
        "array" => {
            let key = "x-kubernetes-list-type";
            (key, found(key).is_none_or(|list| list == "atomic"))
        }
        "object" => ("x-kubernetes-map-type", found("x-kubernetes-map-type") == Some("atomic")),
        _ => return,
    };
    if !atomic {
        let why = "must be atomic as item of a list with x-kubernetes-list-type=set";
        // Upstream shows the list type of both.
        let shown = items.get("x-kubernetes-list-type").unwrap_or(&Value::Null);
        errors.invalid(path.field(key), shown, why);
    }
}

fn list_map(errors: &mut Errors, schema: &Value, keys: &[Value], path: &Path<'_>) {
    let keys_path = path.field("x-kubernetes-list-map-keys");
    let items_path = path.field("items");
    if keys.is_empty() {
        errors.required(keys_path, "must not be empty if x-kubernetes-list-type is map");
    }
    let items = match schema.get("items") {
        None => {
            let why = "must have a schema if x-kubernetes-list-type is map";
            return errors.required(items_path, why);
        }
        Some(items) if !items.is_object() => {
            let why = "must only have a single schema if x-kubernetes-list-type is map";
            return errors.invalid(items_path, items, why);
        }
        Some(items) => items,
    };
    if text(items, "type") != "object" {
        let why = "must be object if parent array's x-kubernetes-list-type is map";
        return errors.invalid_text(items_path.field("type"), text(items, "type"), why);
    }
    let none = Map::new();
    let fields = map(items, "properties").unwrap_or(&none);
    let shown = Value::Array(keys.to_vec());
    for (at, key) in keys.iter().enumerate() {
        let key = key.as_str().unwrap_or("");
        match fields.get(key).map(|field| text(field, "type")) {
            Some("array" | "object") => {
                let why = "must be a scalar type if parent array's x-kubernetes-list-type is map";
                let path = items_path.field("properties");
                errors.invalid_text(path.key(key).field("type"), "object", why);
            }
            Some(_) => {}
            None => {
                errors.invalid(keys_path, &shown, "entries must all be names of item properties")
            }
        }
        if keys[..at].iter().any(|other| other.as_str() == Some(key)) {
            errors.invalid(keys_path, &shown, "must not contain duplicate entries");
        }
    }
}

/// A key must be there in every element.
fn key_fields(errors: &mut Errors, items: &Value, keys: &[Value], path: &Path<'_>) {
    for key in keys.iter().filter_map(Value::as_str) {
        let Some(field) = map(items, "properties").and_then(|fields| fields.get(key)) else {
            continue;
        };
        let required = list(items, "required").iter().any(|name| name.as_str() == Some(key));
        let path = path.key(key);
        if !required && field.get("default").is_none() {
            let why = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
            errors.required(path.field("default"), why);
        }
        if flag(field, "nullable") {
            let why = "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
            errors.forbidden(path.field("nullable"), why);
        }
    }
}

const REASONS: [&str; 4] =
    ["FieldValueDuplicate", "FieldValueForbidden", "FieldValueInvalid", "FieldValueRequired"];

/// The fields of CEL rules. `custom::cel` checks their expressions.
fn rules(errors: &mut Errors, schema: &Value, path: &Path<'_>) {
    let has_break = |text: &str| text.contains(['\n', '\r']);
    let here = path.field("x-kubernetes-validations");
    for (at, rule) in list(schema, "x-kubernetes-validations").iter().enumerate() {
        let path = here.index(at);
        let message = text(rule, "message");
        let message_path = path.field("message");
        if text(rule, "rule").trim().is_empty() {
            errors.required(path.field("rule"), "rule is not specified");
        } else if !message.is_empty() && message.trim().is_empty() {
            errors.invalid_text(message_path, message, "must be non-empty if specified");
        } else if has_break(message.trim()) {
            errors.invalid_text(message_path, message, "must not contain line breaks");
        } else if has_break(text(rule, "rule").trim()) && message.trim().is_empty() {
            let why = "message must be specified if rule contains line breaks";
            errors.required(message_path, why);
        }
        let expression = text(rule, "messageExpression");
        if !expression.is_empty() && expression.trim().is_empty() {
            let why = "messageExpression must be non-empty if specified";
            errors.required(path.field("messageExpression"), why);
        }
        if let Some(reason) =
            rule.get("reason").filter(|r| !REASONS.iter().any(|known| *r == known))
        {
            errors.not_supported(path.field("reason"), reason, &REASONS);
        }
        let field = text(rule, "fieldPath");
        let field_path = path.field("fieldPath");
        if field.is_empty() {
            continue;
        }
        if field.trim().is_empty() {
            errors.invalid_text(field_path, field, "must be non-empty if specified");
        }
        if has_break(field) {
            errors.invalid_text(field_path, field, "must not contain line breaks");
        }
        if field_path::resolve(field, schema, true).is_err() {
            errors.invalid_text(field_path, field, "must be a valid path");
        }
    }
}
